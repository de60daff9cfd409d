//! The rewrite of stripes keeps all bytes and all sharing, and frees what it should.

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use bytes::Bytes;
use forebay_client::Filesystem;
use forebay_testbed::directories::{directory_of, leader, make, read};
use forebay_testbed::files::pattern;
use forebay_testbed::{FILESYSTEM, Plan, Testbed};
use forebay_types::{ByteRange, Compression, Cred, Errno, Extent, FsId, InodeId, ShardId};
use forebay_wire::access::{AccessChange, NewFilesystem};
use forebay_wire::cluster::AdminRequest;
use forebay_wire::details::BackgroundWork;
use forebay_wire::map::Settings;
use forebay_wire::meta::SetAttr;
use forebay_wire::meta::dedup::DedupMode;
use forebay_wire::stats;
use tokio::time::sleep;

use crate::counted;
use crate::growth::{assert_sound, change, mount_named, raw_bytes, set_code, wait_converted, wait_for};

const ROOT: Cred = Cred::ROOT;

/// Makes the files with these numbers, which share stripes.
async fn make_all(fs: &Filesystem, dir: InodeId, numbers: impl Iterator<Item = u32>, content: impl Fn(u32) -> Bytes) {
    for n in numbers {
        make(fs, dir, &n.to_string(), content(n)).await;
    }
    fs.sync_all().await.unwrap();
}

async fn remove_all(fs: &Filesystem, dir: InodeId, numbers: impl Iterator<Item = u32>) {
    for n in numbers {
        fs.unlink(&ROOT, dir, n.to_string().as_bytes()).await.unwrap();
    }
    fs.sync_all().await.unwrap();
}

async fn pause(bed: &Testbed, is_paused: bool) {
    change(bed, AdminRequest::SetPaused(vec![(BackgroundWork::Rewrite, is_paused)])).await;
}

/// A quarter of many small files, which a snapshot, a clone and a deduplicated copy on another shard share.
struct Shared {
    fs: Filesystem,
    dirs: [InodeId; 2],
    snapshot: FsId,
}

impl Shared {
    const FILES: u32 = 400;
    const BYTES: usize = 40_000;
    /// With the parity of 2+1.
    const IDEAL_BYTES: u64 = Self::FILES as u64 / 4 * Self::BYTES as u64 * 3 / 2;

    fn content(n: u32) -> Bytes {
        pattern(Self::BYTES, n)
    }

    fn kept() -> impl Iterator<Item = u32> {
        (0..Self::FILES).step_by(4)
    }

    async fn make(bed: &Testbed, name: &str) -> Self {
        pause(bed, true).await;
        change(bed, AdminRequest::Access(AccessChange::SetDedup { fs: name.into(), mode: DedupMode::Filesystem }))
            .await;
        let fs = mount_named(bed, name).await;
        let dirs = [directory_of(&fs, ShardId(1)).await, directory_of(&fs, ShardId(2)).await];
        make_all(&fs, dirs[0], 0..Self::FILES, Self::content).await;
        make_all(&fs, dirs[1], Self::kept(), Self::content).await;
        remove_all(&fs, dirs[0], (0..Self::FILES).filter(|n| n % 4 > 0)).await;
        let snapshot = fs.cluster().create_snapshot(fs.id(), "before").await.unwrap().id;
        fs.cluster().clone_snapshot(snapshot, "clone").await.unwrap();
        // Only the snapshot and the clone have this one.
        remove_all(&fs, dirs[0], 0..1).await;
        Self { fs, dirs, snapshot }
    }

    async fn check(&self, bed: &Testbed, reader: &forebay_client::SnapshotReader) {
        let clone = mount_named(bed, "clone").await;
        for (dir, n) in self.dirs.into_iter().flat_map(|dir| Self::kept().map(move |n| (dir, n))) {
            let ino = reader.lookup(&ROOT, dir, n.to_string().as_bytes()).await.unwrap().ino;
            assert!(reader.read(ino, 0, 1 << 20).await.unwrap().concat() == Self::content(n), "snapshot's {n}");
            assert!(read(&clone, dir, &n.to_string()).await == Self::content(n), "clone's {n}");
            assert!(n == 0 || read(&self.fs, dir, &n.to_string()).await == Self::content(n), "file {n}");
        }
        assert_sound(&clone).await;
        clone.unmount().await.unwrap();
    }
}

async fn shared_files_are_compacted(bed: &mut Testbed, name: &str) {
    let shared = Shared::make(bed, name).await;
    let reader = shared.fs.snapshot(shared.snapshot);
    shared.check(bed, &reader).await;
    // Nothing announces that a paused rewrite has not begun.
    sleep(Duration::from_secs(25)).await;
    assert!(raw_bytes(bed).await > 4 * Shared::IDEAL_BYTES && counted(bed, stats::REWRITE_SPARSE_BYTES).await > 0);
    pause(bed, false).await;
    wait_for("compaction", 120, async || raw_bytes(bed).await < Shared::IDEAL_BYTES * 13 / 10).await;
    assert!(counted(bed, stats::MOVED_BYTES).await <= Shared::IDEAL_BYTES * 2 / 3, "shared data is copied once");
    assert_sound(&shared.fs).await;
    bed.kill(0);
    shared.check(bed, &reader).await;
}

#[test]
fn compaction_keeps_the_sharing_of_snapshots_clones_and_deduplication() {
    crate::simulate(async || shared_files_are_compacted(&mut Testbed::start(Plan::THREE).await, FILESYSTEM).await);
}

#[test]
fn compaction_keeps_that_sharing_with_encryption() {
    crate::simulate(async || {
        let mut bed = Testbed::start(Plan::THREE).await;
        for file in (0..3).map(|n| bed.store(n).with_file_name("master.key")) {
            std::fs::write(&file, "5a".repeat(32)).unwrap();
            std::fs::set_permissions(file, std::fs::Permissions::from_mode(0o600)).unwrap();
        }
        let (name, organization, group, compression, capacity_bytes) = ("secret".into(), None, None, None, None);
        let new = NewFilesystem { name, organization, group, compression, capacity_bytes, encrypt: true, key: None };
        change(&bed, AdminRequest::CreateOwnedFs(Box::new(new))).await;
        shared_files_are_compacted(&mut bed, "secret").await;
    });
}

/// A recovery from that replica needs the old stripes.
#[test]
fn compaction_and_defragmentation_wait_while_a_replica_of_the_shard_is_down() {
    crate::simulate(async || {
        let mut bed = Testbed::start(Plan::THREE).await;
        let shared = Shared::make(&bed, FILESYSTEM).await;
        let ragged = make(&shared.fs, shared.dirs[0], "ragged", Bytes::new()).await;
        for n in 0..300 {
            shared.fs.write(ragged, u64::from(n) * 500, pattern(500, n)).await.unwrap();
            shared.fs.sync_all().await.unwrap();
        }
        bed.kill(2);
        // This returns once the other hosts can write without it.
        make_all(&shared.fs, shared.dirs[0], 1000..1001, Shared::content).await;
        pause(&bed, false).await;
        // Nothing announces that a rewrite has not begun.
        sleep(Duration::from_secs(60)).await;
        pause(&bed, true).await;
        bed.restart(2).await;
        assert_eq!(counted(&bed, stats::MOVED_BYTES).await, 0);
        assert_eq!(counted(&bed, stats::PACKED_BYTES).await, 0);
        pause(&bed, false).await;
        wait_for("defragmentation", 120, async || counted(&bed, stats::PACKED_BYTES).await > 0).await;
        wait_for("compaction", 120, async || raw_bytes(&bed).await < Shared::IDEAL_BYTES * 13 / 10).await;
    });
}

/// The index of a host that has a replica of `shard`, does not lead it, and has none of `other`.
async fn follower(bed: &Testbed, shard: ShardId, other: Option<ShardId>) -> usize {
    let map = bed.status().await.map;
    let is_in_other = |id| other.is_some_and(|other| map.replicas(other).any(|host| host.id == id));
    let host = map.replicas(shard).skip(1).find(|host| !is_in_other(host.id)).unwrap();
    bed.addresses().iter().position(|address| *address == host.address).unwrap()
}

#[test]
fn compaction_waits_while_a_replica_of_a_borrowing_shard_is_down() {
    crate::simulate(async || {
        let mut bed = Testbed::start(Plan { hosts: 5, ..Plan::THREE }).await;
        let shared = Shared::make(&bed, FILESYSTEM).await;
        let host = follower(&bed, ShardId(2), Some(ShardId(1))).await;
        bed.kill(host);
        make_all(&shared.fs, shared.dirs[0], 1000..1001, Shared::content).await;
        // Nothing announces that a rewrite has not begun.
        sleep(Duration::from_secs(10)).await;
        pause(&bed, false).await;
        sleep(Duration::from_secs(40)).await;
        pause(&bed, true).await;
        bed.restart(host).await;
        assert_eq!(counted(&bed, stats::MOVED_BYTES).await, 0);
        pause(&bed, false).await;
        wait_for("compaction", 120, async || counted(&bed, stats::MOVED_BYTES).await > 0).await;
    });
}

/// Kills `host` as soon as the file's first extent has moved, and returns the old extent with its data. The host may have
/// failed earlier, for all that the leader knows.
async fn kill_during_the_move(bed: &mut Testbed, host: usize, fs: &Filesystem, ino: InodeId) -> (Extent, Bytes) {
    let first = async || fs.mover().extents_of(ino, ByteRange::new(0, 1)).await.unwrap().1.remove(0);
    let old = first().await;
    let data = fs.mover().read_extent(&old).await.unwrap();
    pause(bed, false).await;
    wait_for("the rewrite", 120, async || first().await != old).await;
    bed.kill(host);
    // Nothing announces that an erasure has not begun.
    sleep(Duration::from_secs(90)).await;
    (old, data)
}

async fn is_readable(bed: &Testbed, (extent, data): &(Extent, Bytes)) -> bool {
    let reader = bed.mount_within("reader", Duration::from_secs(10)).await;
    reader.mover().read_extent(extent).await.is_ok_and(|read| read == *data)
}

async fn old_stripe_is_kept(bed: &mut Testbed, host: usize, fs: &Filesystem, ino: InodeId) {
    let old = kill_during_the_move(bed, host, fs, ino).await;
    assert!(is_readable(bed, &old).await, "the first leader has erased the stripe");
    for other in (0..bed.addresses().len()).filter(|other| *other != host) {
        bed.kill(other);
        bed.restart(other).await;
    }
    sleep(Duration::from_secs(90)).await;
    assert!(is_readable(bed, &old).await, "a later leader has erased the stripe");
    let kept_bytes = raw_bytes(bed).await;
    bed.restart(host).await;
    wait_for("the erasure", 120, async || raw_bytes(bed).await < kept_bytes * 3 / 4).await;
    assert!(!is_readable(bed, &old).await);
}

/// Returns a file in a sparse stripe of shard 1.
async fn make_sparse(fs: &Filesystem) -> InodeId {
    let dir = directory_of(fs, ShardId(1)).await;
    make_all(fs, dir, 0..Shared::FILES, Shared::content).await;
    remove_all(fs, dir, (0..Shared::FILES).filter(|n| n % 4 > 0)).await;
    fs.lookup(&ROOT, dir, b"0").await.unwrap().ino
}

async fn make_fragmented(fs: &Filesystem, dir: InodeId) -> InodeId {
    let ino = make(fs, dir, "ragged", Bytes::new()).await;
    for n in 0..100 {
        fs.write(ino, u64::from(n) * 24_000, pattern(24_000, n)).await.unwrap();
        fs.sync_all().await.unwrap();
    }
    ino
}

#[test]
fn compacted_stripes_stay_until_a_replica_that_failed_meanwhile_returns() {
    crate::simulate(async || {
        let mut bed = Testbed::start(Plan::THREE).await;
        pause(&bed, true).await;
        let fs = bed.mount_delegating("writer").await;
        let (ino, host) = (make_sparse(&fs).await, follower(&bed, ShardId(1), None).await);
        old_stripe_is_kept(&mut bed, host, &fs, ino).await;
    });
}

#[test]
fn defragmented_stripes_stay_until_a_replica_that_failed_meanwhile_returns() {
    crate::simulate(async || {
        let mut bed = Testbed::start(Plan::THREE).await;
        pause(&bed, true).await;
        let fs = bed.mount("writer").await;
        let ino = make_fragmented(&fs, directory_of(&fs, ShardId(1)).await).await;
        let host = follower(&bed, ShardId(1), None).await;
        old_stripe_is_kept(&mut bed, host, &fs, ino).await;
    });
}

#[test]
fn lender_keeps_defragmented_stripes_for_a_replica_of_the_borrower() {
    crate::simulate(async || {
        let mut bed = Testbed::start(Plan { hosts: 5, ..Plan::THREE }).await;
        pause(&bed, true).await;
        let fs = bed.mount("writer").await;
        let (lender, borrower) = (ShardId(1), ShardId(2));
        let dir = directory_of(&fs, lender).await;
        let source = make_fragmented(&fs, dir).await;
        let copy = make(&fs, directory_of(&fs, borrower).await, "copy", Bytes::new()).await;
        assert_eq!(fs.copy_range(source, ByteRange::new(0, 2_400_000), (copy, 0), false).await.unwrap(), 2_400_000);
        fs.unlink(&ROOT, dir, b"ragged").await.unwrap();
        fs.sync_all().await.unwrap();
        let (_, extents) = fs.mover().extents_of(copy, ByteRange::new(0, 1)).await.unwrap();
        assert_eq!(extents[0].location.stripe().unwrap().stripe.shard(), lender);
        assert_ne!(leader(&fs, lender).await.0, leader(&fs, borrower).await.0);
        let host = follower(&bed, borrower, Some(lender)).await;
        old_stripe_is_kept(&mut bed, host, &fs, copy).await;
    });
}

#[test]
fn kept_stripes_are_erased_when_writers_need_their_space() {
    crate::simulate(async || {
        let mut bed = Testbed::start(Plan { drive_bytes: 64 << 20, ..Plan::THREE }).await;
        pause(&bed, true).await;
        let fs = bed.mount_delegating("writer").await;
        let (ino, host) = (make_sparse(&fs).await, follower(&bed, ShardId(1), None).await);
        let old = kill_during_the_move(&mut bed, host, &fs, ino).await;
        assert!(is_readable(&bed, &old).await);
        // With one host down, each of the other two stores all of this. It fits only without the kept stripes.
        let dir = directory_of(&fs, ShardId(2)).await;
        for n in 0..40 {
            make_all(&fs, dir, n..n + 1, |n| pattern(1 << 20, n)).await;
            // The collector looks at the free space once a second.
            sleep(Duration::from_secs(1)).await;
        }
        assert!(!is_readable(&bed, &old).await);
    });
}

#[test]
fn long_failovers_during_a_rewrite_lose_and_leak_nothing() {
    crate::simulate(async || {
        let restart = async |bed: &mut Testbed, victim| {
            bed.kill(victim);
            bed.restart(victim).await;
        };
        rewrite_under_faults(Testbed::start(Plan { hosts: 5, ..Plan::THREE }).await, restart).await;
    });
}

/// This runs in real time, because the testbed's forwarders need real sockets.
#[tokio::test(flavor = "multi_thread")]
async fn long_cuts_during_a_rewrite_lose_and_leak_nothing() {
    let cut = async |bed: &mut Testbed, victim| {
        bed.cut_off(&[victim]);
        // Long enough for another host to take over its shards, while it goes on with its batch.
        sleep(Duration::from_secs(8)).await;
        bed.cut_off(&[]);
    };
    rewrite_under_faults(Testbed::start_wired(Plan { hosts: 5, ..Plan::THREE }).await, cut).await;
}

async fn rewrite_under_faults(mut bed: Testbed, strike: impl AsyncFn(&mut Testbed, usize)) {
    let shared = Shared::make(&bed, FILESYSTEM).await;
    bed.configure(Settings { pack_bytes_per_sec: 2 << 20, ..Settings::default() }).await;
    pause(&bed, false).await;
    let mut extra = None;
    for round in 0..12 {
        if round % 4 == 0 {
            set_code(&bed, ["2+1", "3+1", "3+2"][round / 4]).await;
        }
        // Strike while a batch is in flight, if one is due soon.
        let before = counted(&bed, stats::CHUNK_WRITTEN_BYTES).await;
        for _ in 0..1500 {
            if counted(&bed, stats::CHUNK_WRITTEN_BYTES).await > before {
                break;
            }
            sleep(Duration::from_millis(15)).await;
        }
        let (leader, _) = forebay_testbed::directories::leader(&shared.fs, ShardId(1 + round as u16 % 2)).await;
        let victim = if round % 3 == 2 { round * 2 % 5 } else { leader };
        strike(&mut bed, victim).await;
        match extra.take() {
            Some(id) => shared.fs.cluster().delete_snapshot(id, false).await.unwrap(),
            None => extra = Some(shared.fs.cluster().create_snapshot(shared.fs.id(), "extra").await.unwrap().id),
        }
        bed.wait_redundant(Duration::from_secs(120)).await;
    }
    wait_converted(&bed, 300).await;
    shared.check(&bed, &shared.fs.snapshot(shared.snapshot)).await;
    assert_sound(&shared.fs).await;
    let clone = mount_named(&bed, "clone").await;
    shared.fs.cluster().delete_snapshot(shared.snapshot, false).await.unwrap();
    for (fs, dir) in [&shared.fs, &clone].into_iter().flat_map(|fs| shared.dirs.map(|dir| (fs, dir))) {
        let names = forebay_testbed::directories::names(fs, dir).await;
        remove_all(fs, dir, names.iter().filter_map(|name| name.parse().ok())).await;
    }
    wait_for("empty drives", 180, async || raw_bytes(&bed).await == 0).await;
}

#[test]
fn compressed_frames_move_whole() {
    crate::simulate(async || {
        let bed = Testbed::start(Plan { hosts: 4, ..Plan::THREE }).await;
        change(&bed, AdminRequest::UpdateFs { name: FILESYSTEM.into(), compression: Compression::Lz4 }).await;
        let fs = bed.mount("writer").await;
        let mut content: Vec<u8> = pattern(100_000, 1).iter().flat_map(|byte| [*byte; 10]).collect();
        let ino = make(&fs, fs.root(), "f", content.clone().into()).await;
        fs.sync_all().await.unwrap();
        content[70_000..200_000].copy_from_slice(&pattern(130_000, 2));
        fs.open(&ROOT, ino, true, true).await.unwrap();
        fs.write(ino, 70_000, pattern(130_000, 2)).await.unwrap();
        fs.fsync(ino).await.unwrap();
        let before = fs.getattr(ino).await.unwrap();
        assert!(before.saved_bytes > 0);
        set_code(&bed, "3+1").await;
        wait_converted(&bed, 120).await;
        assert!(fs.read(ino, 0, 1 << 20).await.unwrap() == content);
        let after = fs.getattr(ino).await.unwrap();
        assert_eq!((after.saved_bytes, after.mtime, after.ctime), (before.saved_bytes, before.mtime, before.ctime));
        assert_sound(&fs).await;
    });
}

#[test]
fn compaction_moves_no_data_into_the_metadata() {
    crate::simulate(async || {
        let bed = Testbed::start(Plan::THREE).await;
        let fs = bed.mount_delegating("writer").await;
        let (dir, content) = (directory_of(&fs, ShardId(1)).await, |n| pattern(40_000, n));
        make_all(&fs, dir, 0..200, content).await;
        for n in 0..200 {
            let ino = fs.lookup(&ROOT, dir, n.to_string().as_bytes()).await.unwrap().ino;
            fs.set(&ROOT, ino, SetAttr { size: Some(15_000), ..SetAttr::default() }).await.unwrap();
        }
        fs.sync_all().await.unwrap();
        wait_for("a report", 5, async || raw_bytes(&bed).await >= 200 * 40_000 * 3 / 2).await;
        wait_for("compaction", 120, async || (1..200 * 15_000 * 2).contains(&raw_bytes(&bed).await)).await;
        for n in 0..200 {
            let ino = fs.lookup(&ROOT, dir, n.to_string().as_bytes()).await.unwrap().ino;
            let (_, extents) = fs.mover().extents_of(ino, ByteRange::new(0, 15_000)).await.unwrap();
            assert!(extents.iter().all(|extent| extent.location.stripe().is_some()), "{n}: {extents:?}");
            assert!(read(&fs, dir, &n.to_string()).await == content(n)[..15_000]);
        }
    });
}

#[test]
fn deleting_small_files_makes_room_on_full_drives() {
    crate::simulate(async || {
        let bed = Testbed::start(Plan { drive_bytes: 64 << 20, ..Plan::THREE }).await;
        let (fs, filler) =
            (bed.mount_delegating("writer").await, bed.mount_within("filler", Duration::from_secs(8)).await);
        let dir = directory_of(&fs, ShardId(1)).await;
        make_all(&fs, dir, 0..1400, |n| pattern(32_000, n)).await;
        let append = async |name: String, len: usize| {
            let ino = filler.create_open(&ROOT, fs.root(), name.as_bytes(), 0o644.into(), true).await?.attr.ino;
            let written = async { filler.write(ino, 0, pattern(len, 0)).await.and(filler.fsync(ino).await) }.await;
            let _ = filler.release(ino).await;
            if written.is_err() {
                filler.unlink(&ROOT, fs.root(), name.as_bytes()).await?;
            }
            written
        };
        for len in [4 << 20, 128 << 10] {
            let mut n = 0;
            let refusal = loop {
                n += 1;
                if let Err(error) = append(format!("{len}.{n}"), len).await {
                    break error;
                }
            };
            assert_eq!(refusal.errno(), Errno::NoSpace);
        }
        remove_all(&fs, dir, (0..1400).filter(|n| [1, 3, 7, 9].contains(&(n % 10)))).await;
        let began = tokio::time::Instant::now();
        while append("new".into(), 12 << 20).await.is_err() {
            assert!(began.elapsed().as_secs() < 100, "{} bytes have moved", counted(&bed, stats::MOVED_BYTES).await);
            // Nothing announces free space, and a failed try's chunks fill the drives until their grace period ends.
            sleep(Duration::from_secs(45)).await;
        }
        assert!(read(&fs, dir, "2").await == pattern(32_000, 2));
    });
}
