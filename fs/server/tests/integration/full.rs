//! A filesystem with full drives: writers get `ENOSPC` promptly, and no acknowledged data is lost.

use std::time::Instant;

use bytes::Bytes;
use forebay_client::{Allocation, ClientError, Filesystem};
use forebay_testbed::directories::leader;
use forebay_testbed::files::pattern;
use forebay_testbed::{FILESYSTEM, Plan, TIMEOUT, Testbed};
use forebay_types::{ByteRange, Cred, Errno, InodeId, ShardId};
use forebay_wire::cluster::{AdminRequest, ClusterReply, ClusterStatus};
use forebay_wire::map::Settings;
use forebay_wire::meta::NewNode;

const ROOT: Cred = Cred::ROOT;
const DRIVE_BYTES: u64 = 64 << 20;
const PIECE: usize = 1 << 20;

/// Returns an incompressible piece of data.
fn piece(seed: usize) -> Bytes {
    pattern(PIECE, seed as u32)
}

async fn create(fs: &Filesystem, name: &str) -> InodeId {
    let ino = fs.create(&ROOT, fs.root(), name.as_bytes(), NewNode::File, 0o644, true).await.unwrap().attr.ino;
    fs.open(&ROOT, ino, true, true).await.unwrap();
    ino
}

/// Writes a piece and makes it durable.
async fn append(fs: &Filesystem, ino: InodeId, number: usize) -> Result<(), ClientError> {
    fs.write(ino, (number * PIECE) as u64, piece(number)).await?;
    fs.fsync(ino).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_filesystem_returns_enospc_and_keeps_synced_data() {
    let world = Testbed::start(Plan { drive_bytes: DRIVE_BYTES, ..Plan::THREE }).await;
    let fs = world.mount("writer").await;
    let ino = create(&fs, "fill").await;
    let mut durable = 0;
    let (error, took) = loop {
        assert!((durable * PIECE) as u64 <= 3 * DRIVE_BYTES, "the drives take more than they hold");
        let begun = Instant::now();
        match append(&fs, ino, durable).await {
            Ok(()) => durable += 1,
            Err(error) => break (error, begun.elapsed()),
        }
    };
    assert_eq!(error.errno(), Errno::NoSpace, "{error}");
    assert!(took < TIMEOUT, "reported after {took:?} instead of immediately");
    assert!(durable > 8, "{durable} MiB of {} were taken", 2 * (DRIVE_BYTES >> 20));
    let other = Filesystem::mount(fs.cluster(), FILESYSTEM, "reader").await.unwrap();
    let seen = other.lookup(&ROOT, other.root(), b"fill").await.unwrap().ino;
    other.open(&ROOT, seen, true, false).await.unwrap();
    let all = other.read_all(seen, 256 << 20).await.unwrap();
    for number in 0..durable {
        assert!(all[number * PIECE..(number + 1) * PIECE] == piece(number), "MiB {number} is not what was written");
    }
    other.release(seen).await.unwrap();
    // Metadata does not need drive space, so a user can still rename and remove files.
    fs.mkdir(&ROOT, fs.root(), b"room", 0o755).await.unwrap();
    fs.unlink(&ROOT, fs.root(), b"fill").await.unwrap();
    other.unmount().await.unwrap();
    fs.abandon().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writers_cannot_use_the_rebuild_reserve() {
    const SPARE_PERCENT: u8 = 40;
    let world = Testbed::start(Plan { drive_bytes: DRIVE_BYTES, ..Plan::THREE }).await;
    let world = &world;
    let configure = |spare_percent| {
        let settings = Settings { spare_percent, ..Settings::default() };
        let cluster = world.cluster("administrator");
        async move {
            let reply = cluster.administer(AdminRequest::Configure(settings)).await.unwrap();
            let ClusterReply::Done { epoch } = reply else { panic!("{reply:?}") };
            world.wait_known(epoch).await;
        }
    };
    configure(SPARE_PERCENT).await;
    let fs = world.mount("writer").await;
    let ino = create(&fs, "fill").await;
    let mut durable = 0;
    let error = loop {
        match append(&fs, ino, durable).await {
            Ok(()) => durable += 1,
            Err(error) => break error,
        }
    };
    assert_eq!(error.errno(), Errno::NoSpace, "{error}");
    // The code is 2+1, so two of the three drives' worth of space holds data.
    let room = 2 * DRIVE_BYTES / 100 * u64::from(100 - SPARE_PERCENT);
    assert!((durable * PIECE) as u64 <= room, "{durable} MiB of {room} bytes");
    let is_told = |status: &ClusterStatus| status.drives.iter().all(|drive| drive.live_bytes >= DRIVE_BYTES / 2);
    world.wait_status("the drives report their usage", TIMEOUT, is_told).await;
    let left = fs.statfs().await.unwrap();
    assert!(left.free_bytes < 8 * PIECE as u64 && left.total_bytes < room + PIECE as u64, "{left:?}");
    configure(0).await;
    append(&fs, ino, durable).await.unwrap();
    fs.abandon().await;
}

/// Otherwise `fallocate` would fail with `ENOSPC` just after the leader's host died.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn capacity_is_stable_across_cluster_group_failover() {
    let mut world = Testbed::start(Plan::SIX).await;
    let fs = world.mount("one").await;
    let ino = create(&fs, "f").await;
    let before = fs.statfs().await.unwrap();
    world.kill(leader(&fs, ShardId(0)).await.0);
    let longer = Allocation { zero: false, keep_size: false };
    for n in 1..=20 {
        fs.fallocate(ino, ByteRange::new(0, n * PIECE as u64), longer, false).await.unwrap();
        let now = fs.statfs().await.unwrap();
        // Five hosts take stripes of 3+2, so three drives' worth in place of four.
        assert!(now.total_bytes >= before.total_bytes / 100 * 74, "{now:?} with one host of six less than {before:?}");
    }
}
