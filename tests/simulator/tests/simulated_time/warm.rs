//! Data moves to warm drives and back, and keeps its bytes and its sharing.

use std::time::Duration;

use forebay_admin::status::{Health, collect_hosts};
use forebay_client::{Cluster, Filesystem};
use forebay_net::call_cluster;
use forebay_testbed::directories::{directory_of, make, read};
use forebay_testbed::files::{pattern, write_file, write_files};
use forebay_testbed::{FILESYSTEM, Plan, TIMEOUT, Testbed};
use forebay_tier::evict::policy::{Policy, REPORT_XATTR, Report, Watermarks, XATTR};
use forebay_types::{ByteRange, Cred, InodeId, ShardId};
use forebay_wire::access::AccessChange;
use forebay_wire::cluster::{AdminRequest, ClusterReply, ClusterRequest};
use forebay_wire::map::DriveClass::{self, Hot, Warm};
use forebay_wire::meta::XattrWhen;
use forebay_wire::meta::dedup::DedupMode;
use forebay_wire::tier::{TaskSpec, WarmStep};
use tokio::time::sleep;

use crate::growth::{assert_sound, change, mount_named, wait_for};

const ROOT: Cred = Cred::ROOT;

/// Gives each host a warm drive.
pub async fn add_warm_drives(bed: &Testbed, size_bytes: u64) {
    add_warm_drives_named(bed, "warm", size_bytes).await;
}

async fn add_warm_drives_named(bed: &Testbed, name: &str, size_bytes: u64) {
    let (cluster, hosts) = (bed.cluster("admin"), bed.status().await.map.hosts);
    for (n, host) in hosts.iter().enumerate() {
        let path = bed.drive(n).with_file_name(name).display().to_string();
        let request = ClusterRequest::PrepareDrive { host: host.id, path, size_bytes };
        let reply = call_cluster(&cluster.peer(&host.address), &request, TIMEOUT).await.unwrap();
        let ClusterReply::Drive { uuid, size_bytes } = reply else { panic!("{reply:?}") };
        change(bed, AdminRequest::AddWarmDrives { host: host.name.clone(), drives: vec![(uuid, size_bytes)] }).await;
    }
    let status = bed
        .wait_status("warm drives", TIMEOUT, |it| it.map.drives_of(Warm).all(|drive| it.map.drive_is_up(drive.id)))
        .await;
    bed.wait_known(status.map.epoch).await;
}

/// A policy that only moves files to the warm drives.
pub fn warm_after(seconds: u64) -> Policy {
    let (tier, move_after_s, watermarks, paths) = Default::default();
    Policy { tier, warm_after_s: Some(seconds), move_after_s, min_size_bytes: 0, watermarks, paths }
}

pub async fn set_policy(fs: &Filesystem, policy: &Policy) {
    let value = serde_json::to_vec(policy).unwrap();
    fs.setxattr(&ROOT, fs.root(), XATTR.as_bytes(), &value, XattrWhen::Always).await.unwrap();
    fs.sync_all().await.unwrap();
}

async fn clear_policy(fs: &Filesystem) {
    fs.removexattr(&ROOT, fs.root(), XATTR.as_bytes()).await.unwrap();
    fs.sync_all().await.unwrap();
}

async fn policy_error(fs: &Filesystem) -> Option<String> {
    serde_json::from_slice::<Report>(&fs.getxattr(&ROOT, fs.root(), REPORT_XATTR.as_bytes()).await.ok()?).ok()?.error
}

pub async fn raw_bytes_on(bed: &Testbed, class: DriveClass) -> u64 {
    let status = bed.status().await;
    status.drives.iter().filter(|it| status.map.drive_class(it.drive) == class).map(|it| it.live_bytes).sum()
}

/// Whether all of a file is on one class of drives, or else in a cold tier.
async fn is_on(fs: &Filesystem, ino: InodeId, class: Option<DriveClass>) -> bool {
    let map = fs.cluster().current_map().await.unwrap();
    let (_, extents) = fs.mover().extents_of(ino, ByteRange::new(0, 1 << 30)).await.unwrap();
    !extents.is_empty() && extents.iter().all(|extent| map.extent_class(extent) == class)
}

/// The content of a file in the root directory.
async fn read_whole(fs: &Filesystem, name: &str) -> bytes::Bytes {
    let ino = fs.lookup(&ROOT, fs.root(), name.as_bytes()).await.unwrap().ino;
    fs.open(&ROOT, ino, true, false).await.unwrap();
    let data = fs.read_all(ino, 64 << 20).await.unwrap();
    fs.release(ino).await.unwrap();
    data
}

async fn run(fs: &Filesystem, spec: TaskSpec) -> Result<u64, String> {
    let ended = fs.cluster().run_task(Cluster::new_task_id().unwrap(), spec, |_| {}).await;
    ended.map(|progress| progress.moved_bytes).map_err(|error| error.to_string())
}

async fn demote(fs: &Filesystem, root: InodeId) -> Result<u64, String> {
    run(fs, TaskSpec::Warm { fs: fs.id(), step: WarmStep::Demote(root) }).await
}

async fn recall(fs: &Filesystem, root: InodeId) -> u64 {
    run(fs, TaskSpec::Recall { fs: fs.id(), root, range: None }).await.unwrap()
}

#[test]
fn idle_and_shared_data_moves_to_warm_drives_once_and_a_recall_brings_it_back() {
    crate::simulate(async || {
        const BYTES: u64 = 100 * 40_000;
        let mut bed = Testbed::start(Plan::THREE).await;
        add_warm_drives(&bed, 64 << 20).await;
        let dedup = AccessChange::SetDedup { fs: FILESYSTEM.into(), mode: DedupMode::Filesystem };
        change(&bed, AdminRequest::Access(dedup)).await;
        let (fs, content) = (mount_named(&bed, FILESYSTEM).await, |n| pattern(40_000, n));
        let dirs = [directory_of(&fs, ShardId(1)).await, directory_of(&fs, ShardId(2)).await];
        for dir in dirs {
            for n in 0..100 {
                make(&fs, dir, &n.to_string(), content(n)).await;
            }
            fs.sync_all().await.unwrap();
        }
        let (open, gone) =
            (make(&fs, dirs[0], "open", content(100)).await, make(&fs, dirs[0], "gone", pattern(1 << 20, 1)).await);
        fs.sync_all().await.unwrap();
        let snapshot = fs.cluster().create_snapshot(fs.id(), "before").await.unwrap().id;
        fs.unlink(&ROOT, dirs[0], b"gone").await.unwrap();
        fs.unmount().await.unwrap();
        let fs = bed.mount("reader").await;
        assert!(demote(&fs, dirs[1]).await.unwrap_err().contains("other files share"));
        fs.open(&ROOT, open, true, false).await.unwrap();
        set_policy(&fs, &warm_after(20)).await;
        wait_for("nearly empty hot drives", 240, async || (1..200_000).contains(&raw_bytes_on(&bed, Hot).await)).await;
        assert!(is_on(&fs, open, Some(Hot)).await);
        assert!(raw_bytes_on(&bed, Warm).await < (BYTES + (1 << 20)) * 3 / 2 * 12 / 10, "shared data is stored once");
        assert_eq!((policy_error(&fs).await, collect_hosts(fs.cluster()).await.health), (None, Health::Ok));
        clear_policy(&fs).await;

        let check = async || {
            for (dir, n) in dirs.into_iter().flat_map(|dir| (0..100).map(move |n| (dir, n))) {
                assert!(read(&fs, dir, &n.to_string()).await == content(n), "file {n}");
            }
            assert!(fs.snapshot(snapshot).read(gone, 0, 4 << 20).await.unwrap().concat() == pattern(1 << 20, 1));
        };
        check().await;
        let first = fs.lookup(&ROOT, dirs[1], b"0").await.unwrap();
        assert!(is_on(&fs, first.ino, Some(Warm)).await, "a read moves nothing");
        assert!((BYTES..BYTES * 11 / 10).contains(&recall(&fs, dirs[0]).await));
        assert!(is_on(&fs, first.ino, Some(Hot)).await, "the copy on the other shard still shares the data");
        assert_eq!(fs.getattr(first.ino).await.unwrap().ctime, first.ctime);
        assert_sound(&fs).await;
        bed.kill(0);
        check().await;
    });
}

#[test]
fn a_recall_makes_warm_data_hot_while_a_host_is_down() {
    crate::simulate(async || {
        let mut bed = Testbed::start(Plan::THREE).await;
        add_warm_drives(&bed, 64 << 20).await;
        let fs = bed.mount("writer").await;
        let ino = make(&fs, fs.root(), "f", pattern(6 << 20, 1)).await;
        fs.sync_all().await.unwrap();
        assert_eq!(demote(&fs, ino).await, Ok(6 << 20));
        bed.kill(2);
        let is_narrow = |it: &forebay_wire::map::PlacementGroup| it.writable && it.geometry.data == 1;
        bed.wait_status("narrow stripes", TIMEOUT, |it| it.map.groups.iter().any(is_narrow)).await;
        assert_eq!(recall(&fs, ino).await, 6 << 20);
        assert!(is_on(&fs, ino, Some(Hot)).await && read_whole(&fs, "f").await == pattern(6 << 20, 1));
        assert!(demote(&fs, ino).await.unwrap_err().contains("fewer than 3 hosts have a working warm drive"));
    });
}

#[test]
fn a_recall_with_a_host_down_does_not_copy_what_a_snapshot_shares() {
    crate::simulate(async || {
        let mut bed = Testbed::start(Plan::THREE).await;
        add_warm_drives(&bed, 64 << 20).await;
        let fs = bed.mount("writer").await;
        let shared = make(&fs, fs.root(), "shared", pattern(6 << 20, 1)).await;
        fs.sync_all().await.unwrap();
        fs.cluster().create_snapshot(fs.id(), "before").await.unwrap();
        let own = make(&fs, fs.root(), "own", pattern(2 << 20, 2)).await;
        fs.sync_all().await.unwrap();
        assert_eq!(demote(&fs, fs.root()).await, Ok(8 << 20));
        // The recall begins before the failure is known.
        bed.kill(2);
        assert_eq!(recall(&fs, fs.root()).await, 2 << 20);
        assert!(is_on(&fs, own, Some(Hot)).await && is_on(&fs, shared, Some(Warm)).await);
        bed.restart(2).await;
        bed.wait_redundant(3 * TIMEOUT).await;
        assert_eq!(recall(&fs, fs.root()).await, 6 << 20);
        wait_for("empty warm drives", 120, async || raw_bytes_on(&bed, Warm).await == 0).await;
        assert!(read_whole(&fs, "shared").await == pattern(6 << 20, 1));
    });
}

/// Each host has two warm drives that are over half full, so that neither can take the other's slots.
fn give_up_warm_drives(one_by_one: bool) {
    crate::simulate(async move || {
        let mut bed = Testbed::start(Plan { shards: 2, ..Plan::THREE }).await;
        add_warm_drives(&bed, 20 << 20).await;
        add_warm_drives_named(&bed, "second", 20 << 20).await;
        let fs = bed.mount("writer").await;
        for n in 0..8 {
            make(&fs, fs.root(), &n.to_string(), pattern(4 << 20, n)).await;
        }
        fs.sync_all().await.unwrap();
        assert_eq!(demote(&fs, fs.root()).await, Ok(32 << 20));
        bed.kill(1);
        std::fs::remove_file(bed.drive(1).with_file_name("warm")).unwrap();
        bed.restart(1).await;
        let drives = Vec::from_iter(bed.status().await.map.drives_of(Warm).map(|drive| drive.id));
        let remove = async |drive| {
            let began = std::time::Instant::now();
            while let Err(error) = fs.cluster().administer(AdminRequest::RemoveDrive { drive, force: false }).await {
                assert!(began.elapsed().as_secs() < 300, "{error}: {:?}", bed.status().await);
                // Nothing announces that a drive is empty.
                sleep(Duration::from_secs(1)).await;
            }
        };
        for &drive in &drives {
            change(&bed, AdminRequest::DrainDrive { drive, drain: true }).await;
            if one_by_one {
                remove(drive).await;
            } else {
                // The drive's slots begin to move before the next one drains.
                sleep(Duration::from_secs(1)).await;
            }
        }
        for drive in drives.into_iter().filter(|_| !one_by_one) {
            remove(drive).await;
        }
        wait_for("health", 30, async || collect_hosts(fs.cluster()).await.health == Health::Ok).await;
        bed.wait_redundant(TIMEOUT).await;
        for n in 0..8 {
            assert!(read_whole(&fs, &n.to_string()).await == pattern(4 << 20, n), "file {n}");
        }
        assert_sound(&fs).await;
    });
}

#[test]
fn warm_drives_of_which_one_has_failed_are_given_up_together() {
    give_up_warm_drives(false);
}

#[test]
fn warm_drives_of_which_one_has_failed_are_given_up_one_by_one() {
    give_up_warm_drives(true);
}

#[test]
fn full_warm_drives_fail_no_write_and_can_be_given_up() {
    crate::simulate(async || {
        let bed = Testbed::start(Plan::THREE).await;
        add_warm_drives(&bed, 32 << 20).await;
        let fs = bed.mount("writer").await;
        for n in 0..20 {
            make(&fs, fs.root(), &n.to_string(), pattern(3 << 20, n)).await;
        }
        set_policy(&fs, &warm_after(5)).await;
        let is_full = |error: String| error.contains("the warm drives are full");
        wait_for("the policy's error", 240, async || policy_error(&fs).await.is_some_and(is_full)).await;
        write_files(&fs, 10).await;
        clear_policy(&fs).await;
        let drives = Vec::from_iter(bed.status().await.map.drives_of(Warm).map(|drive| drive.id));
        for &drive in &drives {
            change(&bed, AdminRequest::DrainDrive { drive, drain: true }).await;
        }
        wait_for("empty warm drives", 240, async || raw_bytes_on(&bed, Warm).await == 0).await;
        for drive in drives {
            let remove = async || fs.cluster().administer(AdminRequest::RemoveDrive { drive, force: false }).await;
            wait_for("the removal", 20, async || remove().await.is_ok()).await;
        }
        wait_for("health", 20, async || collect_hosts(fs.cluster()).await.health == Health::Ok).await;
        set_policy(&fs, &warm_after(5)).await;
        let has_none = |error: String| error.contains("has no warm drives");
        wait_for("the policy's error", 60, async || policy_error(&fs).await.is_some_and(has_none)).await;
        write_file(&fs, 10).await;
        bed.check_files(11).await;
        for n in 0..20 {
            assert!(read_whole(&fs, &n.to_string()).await == pattern(3 << 20, n), "file {n}");
        }
        assert_sound(&fs).await;
    });
}

#[test]
fn data_leaves_full_hot_drives() {
    crate::simulate(async || {
        let bed = Testbed::start(Plan { drive_bytes: 32 << 20, ..Plan::THREE }).await;
        add_warm_drives(&bed, 128 << 20).await;
        let fs = bed.mount_within("writer", Duration::from_secs(8)).await;
        let (ino, mut size) = (fs.create_open(&ROOT, fs.root(), b"f", 0o644.into(), true).await.unwrap().attr.ino, 0);
        while fs.write(ino, size, pattern(1 << 20, 1)).await.is_ok() && fs.fsync(ino).await.is_ok() {
            size += 1 << 20;
        }
        assert!(size > 16 << 20 && demote(&fs, ino).await.unwrap() >= size);
        assert!(is_on(&fs, ino, Some(Warm)).await);
    });
}

#[test]
fn hot_watermarks_demote_the_coldest_files_and_warm_watermarks_evict_them() {
    crate::simulate(async || {
        let bed = Testbed::start(Plan { drive_bytes: 64 << 20, ..Plan::THREE }).await;
        add_warm_drives(&bed, 64 << 20).await;
        let (tier, fs, mut files) = (bed.attach_cold().await.0, bed.mount("writer").await, Vec::new());
        let marks = Watermarks { high_percent: 20, low_percent: 10 };
        for n in 0..14 {
            files.push(make(&fs, fs.root(), &n.to_string(), pattern(3 << 20, n)).await);
            fs.sync_all().await.unwrap();
            // Ages count in seconds.
            sleep(Duration::from_secs(2)).await;
        }
        fs.unmount().await.unwrap();
        let fs = bed.mount("reader").await;
        set_policy(&fs, &Policy { tier: Some(tier), watermarks: Some(marks), ..warm_after(86_400) }).await;
        wait_for("an eviction", 120, async || is_on(&fs, files[0], None).await).await;
        // The drives report the freed space late, and the policy must not act on that.
        sleep(Duration::from_secs(100)).await;
        let mut places = String::new();
        for &ino in &files {
            let (is_hot, is_warm) = (is_on(&fs, ino, Some(Hot)).await, is_on(&fs, ino, Some(Warm)).await);
            places.push(if is_hot {
                'h'
            } else if is_warm {
                'w'
            } else {
                'c'
            });
        }
        let mut order: Vec<char> = places.chars().collect();
        order.dedup();
        assert_eq!(order, ['c', 'w', 'h'], "{places}");
        for n in 0..14 {
            assert!(read_whole(&fs, &n.to_string()).await == pattern(3 << 20, n), "file {n}");
        }
    });
}

#[test]
fn long_failovers_while_data_moves_between_classes_lose_and_leak_nothing() {
    crate::simulate(async || {
        let mut bed = Testbed::start(Plan { hosts: 4, ..Plan::THREE }).await;
        add_warm_drives(&bed, 128 << 20).await;
        let fs = bed.mount("writer").await;
        write_files(&fs, 40).await;
        for round in 0..12 {
            let (mover, root) = (fs.clone(), fs.root());
            let task = tokio::spawn(async move {
                if round % 2 == 0 { drop(demote(&mover, root).await) } else { _ = recall(&mover, root).await }
            });
            // Strikes at another step of the move each time.
            sleep(Duration::from_millis(forebay_simulated_os::random::below(60) as u64)).await;
            bed.kill(round % 4);
            bed.restart(round % 4).await;
            task.await.unwrap();
            bed.wait_redundant(Duration::from_secs(120)).await;
            bed.check_files(40).await;
        }
        assert_sound(&fs).await;
        for n in 0..40 {
            fs.unlink(&ROOT, fs.root(), format!("f{n}").as_bytes()).await.unwrap();
        }
        wait_for("empty drives", 240, async || crate::growth::raw_bytes(&bed).await == 0).await;
    });
}
