//! The client's reads of a snapshot: names, attributes, hot and cold data, and space.

use std::collections::BTreeSet;
use std::time::Duration;

use forebay_client::{Cluster, Listing, SnapshotReader};
use forebay_testbed::directories::{directory, directory_of, make};
use forebay_testbed::files::pattern;
use forebay_testbed::{Plan, Testbed, until};
use forebay_types::{ByteRange, Cred, Errno, InodeId, ShardId};
use forebay_wire::meta::{NewNode, XattrWhen};
use forebay_wire::tier::TaskSpec;
use futures::TryStreamExt;

const ROOT: Cred = Cred::ROOT;
const MIB: u64 = 1 << 20;

async fn read(reader: &SnapshotReader, ino: InodeId, offset: u64) -> Vec<u8> {
    reader.read(ino, offset, 16 << 20).await.unwrap().concat()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_keeps_names_attributes_data_and_holes() {
    let bed = Testbed::start(Plan::THREE).await;
    let fs = bed.mount("one").await;
    let (dir, data) = (directory_of(&fs, ShardId(1)).await, pattern(300_000, 1));
    let ino = fs.create_open(&ROOT, dir, b"sparse", 0o600.into(), true).await.unwrap().attr.ino;
    fs.setxattr(&ROOT, ino, b"user.colour", b"blue", XattrWhen::Always).await.unwrap();
    let link = fs.create(&ROOT, dir, b"link", NewNode::Symlink("sparse".into()), 0o777, true).await.unwrap().attr.ino;
    // The file stays open and unsynced. Its second part lies beyond the first window of extents.
    fs.write(ino, 0, data.clone()).await.unwrap();
    fs.write(ino, 200 * MIB, data.clone()).await.unwrap();
    let id = fs.cluster().create_snapshot(fs.id(), "first").await.unwrap().id;
    let later = make(&fs, dir, "later", data.clone()).await;
    assert_eq!(fs.shared_with_snapshots(&[ino, later]).await.unwrap(), BTreeSet::from([ino]));
    assert!(fs.snapshot_space().await.unwrap().is_empty());

    let reader = fs.snapshot(id);
    assert_eq!(reader.lookup(&ROOT, dir, b"sparse").await.unwrap().size, 200 * MIB + 300_000);
    // Reading the snapshot has not ended the session's hold on the live file.
    fs.write(ino, 0, pattern(300_000, 2)).await.unwrap();
    fs.write(ino, 200 * MIB, pattern(300_000, 3)).await.unwrap();
    fs.fsync(ino).await.unwrap();
    fs.removexattr(&ROOT, ino, b"user.colour").await.unwrap();
    fs.release(ino).await.unwrap();
    fs.unlink(&ROOT, dir, b"link").await.unwrap();

    assert_eq!(reader.lookup(&ROOT, dir, b"later").await.unwrap_err().errno(), Errno::NoEntry);
    assert_eq!(reader.lookup(&ROOT, dir, b"..").await.unwrap().ino, InodeId::ROOT);
    assert_eq!(reader.readlink(link).await.unwrap(), "sparse");
    assert_eq!(reader.listxattr(&ROOT, ino).await.unwrap(), ["user.colour"]);
    assert_eq!(reader.getxattr(&ROOT, ino, b"user.colour").await.unwrap(), "blue");
    let other = Cred { uid: 7, gid: 7, groups: Vec::new() };
    assert!(reader.getxattr(&other, ino, b"user.colour").await.is_err());

    let head = read(&reader, ino, 0).await;
    assert!(head.len() as u64 == 16 * MIB && head[..300_000] == data[..]);
    assert!(head[300_000..].iter().all(|byte| *byte == 0));
    assert!(read(&reader, ino, 200 * MIB).await == data);
    assert!(read(&reader, ino, 300 * MIB).await.is_empty());
    assert_eq!(reader.seek(ino, 0, true).await.unwrap(), 300_000);
    assert_eq!(reader.seek(ino, 300_000, false).await.unwrap(), 200 * MIB);
    assert_eq!(reader.seek(ino, 200 * MIB, true).await.unwrap(), 200 * MIB + 300_000);
    assert_eq!(reader.seek(ino, 300 * MIB, false).await.unwrap_err().errno(), Errno::NoDevice);
    let extents = reader.extents(ino, ByteRange::new(0, u64::MAX)).await.unwrap();
    assert_eq!(extents.iter().map(|extent| extent.range.len).sum::<u64>(), 600_000);
    assert!(reader.read_extents(ino, &extents, ByteRange::new(200 * MIB, 300_000)).await.unwrap() == data);
    assert!(fs.snapshot_space().await.unwrap()[&id] >= 600_000);

    fs.cluster().delete_snapshot(id, false).await.unwrap();
    assert_eq!(reader.getattr(ino).await.unwrap_err().errno(), Errno::Stale);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_split_directory_is_whole_in_a_snapshot() {
    let bed = Testbed::start(Plan { split_above: 16, ..Plan::THREE }).await;
    let fs = bed.mount("one").await;
    let dir = directory(&fs, b"wide").await;
    let names: BTreeSet<String> = (0..40).map(|n| format!("file-{n}")).collect();
    for name in &names {
        fs.create(&ROOT, dir, name.as_bytes(), NewNode::File, 0o644, true).await.unwrap();
    }
    until("the directory is split", Duration::from_secs(60), async || fs.is_spread(dir).await.unwrap()).await;
    let id = fs.cluster().create_snapshot(fs.id(), "first").await.unwrap().id;
    for name in &names {
        fs.unlink(&ROOT, dir, name.as_bytes()).await.unwrap();
    }

    let reader = fs.snapshot(id);
    for name in &names {
        reader.lookup(&ROOT, dir, name.as_bytes()).await.unwrap();
    }
    assert_eq!(reader.lookup(&ROOT, InodeId::ROOT, b"wide").await.unwrap().size, 40);
    let (reader, mut listed, mut after) = (fs.snapshot(id), Vec::new(), 0);
    loop {
        let (entries, end) = reader.readdir(&ROOT, dir, after, 7, true).await.unwrap();
        after = entries.last().map_or(after, |entry| entry.cookie);
        listed.extend(entries.iter().map(|entry| String::from_utf8_lossy(&entry.name).into_owned()));
        if end {
            break;
        }
    }
    // The first page has only `.` and `..`.
    let paged = reader.tree().pages(Listing::with_attrs(dir, 2)).try_concat().await.unwrap();
    assert_eq!(Vec::from_iter(paged.iter().map(|entry| String::from_utf8_lossy(&entry.name))), listed[2..]);
    listed.sort();
    assert_eq!(listed[..2], [".", ".."]);
    assert_eq!(listed[2..], Vec::from_iter(names));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cold_data_of_a_snapshot_is_read_without_a_recall() {
    let bed = Testbed::start(Plan::THREE).await;
    let ((tier, _), fs) = (bed.attach_cold().await, bed.mount("one").await);
    let data = pattern(5 << 20, 1);
    let ino = make(&fs, InodeId::ROOT, "cold", data.clone()).await;
    let evict = TaskSpec::Evict { fs: fs.id(), root: ino, range: None, tier };
    fs.cluster().run_task(Cluster::new_task_id().unwrap(), evict, |_| {}).await.unwrap();
    let reader = fs.snapshot(fs.cluster().create_snapshot(fs.id(), "first").await.unwrap().id);

    assert!(read(&reader, ino, 0).await == data);
    assert!(read(&reader, ino, 3 * MIB + 1).await == data[(3 << 20) + 1..]);
    assert_eq!(fs.getattr(ino).await.unwrap().cold_bytes, 5 * MIB);
    fs.unlink(&ROOT, InodeId::ROOT, b"cold").await.unwrap();
    let mut cold = Vec::new();
    reader.cold_files(|file| cold.push((file.ino, file.tier))).await.unwrap();
    assert_eq!(cold, [(ino, tier)]);
}
