//! The snapshot coordinator: cuts, deletions, clones, restores and schedules, also across changes of the leader.

use std::time::Duration;

use bytes::Bytes;
use forebay_client::{ClientError, Filesystem};
use forebay_testbed::directories::{directory_of, leader, make, names, read};
use forebay_testbed::files::pattern;
use forebay_testbed::{Plan, Testbed, until};
use forebay_tier::evict::policy;
use forebay_types::{Cred, Errno, FsId, InodeId, ShardId};
use forebay_wire::meta::XattrWhen;
use forebay_wire::snapshot::{Schedule, SnapshotAdmin, SnapshotState};

const ROOT: Cred = Cred::ROOT;
const SOON: Duration = Duration::from_secs(60);

async fn read_in(fs: &Filesystem, snapshot: FsId, ino: InodeId) -> Result<Bytes, ClientError> {
    Ok(fs.snapshot(snapshot).read(ino, 0, 1 << 20).await?.concat().into())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_is_cloned_restored_and_deleted() {
    let bed = Testbed::start(Plan::THREE).await;
    let (cluster, fs) = (bed.cluster("admin"), bed.mount("one").await);
    let (dir, data) = (directory_of(&fs, ShardId(1)).await, pattern(300_000, 1));
    let ino = make(&fs, dir, "old", data.clone()).await;
    let report = policy::REPORT_XATTR.as_bytes();
    fs.setxattr(&ROOT, InodeId::ROOT, report, b"{}", XattrWhen::Always).await.unwrap();
    let id = cluster.create_snapshot(fs.id(), "before").await.unwrap().id;
    fs.unlink(&ROOT, dir, b"old").await.unwrap();
    make(&fs, dir, "new", pattern(100, 2)).await;
    assert!(read_in(&fs, id, ino).await.unwrap() == data);

    let cloned = cluster.clone_snapshot(id, "copy").await.unwrap();
    let copy = Filesystem::mount(&cluster, "copy", "two").await.unwrap();
    assert_eq!(copy.id(), cloned);
    assert_eq!(names(&copy, dir).await, ["old"]);
    assert_eq!(copy.getxattr(&ROOT, InodeId::ROOT, report).await.unwrap_err().errno(), Errno::NoData);
    make(&copy, dir, "own", pattern(100, 3)).await;

    let refusal = cluster.change_snapshots(SnapshotAdmin::Restore { id }).await.unwrap_err().to_string();
    assert!(refusal.contains("in use by one"), "{refusal}");
    fs.unmount().await.unwrap();
    cluster.restore_snapshot(id).await.unwrap();
    let fs = bed.mount("again").await;
    assert_eq!(names(&fs, dir).await, ["old"]);

    cluster.delete_snapshot(id, false).await.unwrap();
    assert!(cluster.snapshots(fs.id()).await.unwrap().snapshots.is_empty());
    assert_eq!(read_in(&fs, id, ino).await.unwrap_err().errno(), Errno::Stale);
    assert!(read(&fs, dir, "old").await == data);
    assert!(read(&copy, dir, "old").await == data);
    bed.assert_sound().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_settles_an_interrupted_cut() {
    let mut bed = Testbed::start(Plan::THREE).await;
    let (cluster, fs) = (bed.cluster("admin"), bed.mount("one").await);
    let (dir, data) = (directory_of(&fs, ShardId(1)).await, pattern(100, 1));
    let (host, _) = leader(&fs, ShardId(0)).await;
    cluster.change_snapshots(SnapshotAdmin::Create { fs: fs.id(), name: "interrupted".into() }).await.unwrap();
    bed.kill(host);
    let is_settled = async || {
        let all = cluster.snapshots(fs.id()).await.unwrap().snapshots;
        all.iter().all(|entry| entry.state == SnapshotState::Ready)
    };
    until("the cut is finished or removed", SOON, is_settled).await;
    let ino = make(&fs, dir, "later", data.clone()).await;
    let id = cluster.create_snapshot(fs.id(), "next").await.unwrap().id;
    assert!(read_in(&fs, id, ino).await.unwrap() == data);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_schedule_replaces_its_old_snapshots() {
    let bed = Testbed::start(Plan::THREE).await;
    let (cluster, fs) = (bed.cluster("admin"), bed.mount("one").await);
    let schedule = Schedule { fs: fs.id(), name: "often".into(), every_s: 1, keep: 1 };
    cluster.change_snapshots(SnapshotAdmin::SetSchedule(schedule)).await.unwrap();
    let has_replaced_the_first = async || {
        let all = cluster.snapshots(fs.id()).await.unwrap().snapshots;
        all.iter().all(|entry| entry.id.snapshot_number() > 1)
            && all.iter().any(|entry| entry.state == SnapshotState::Ready && entry.name.starts_with("often-"))
    };
    until("a later snapshot has replaced the first", SOON, has_replaced_the_first).await;
}
