//! Costs that must not grow with the number of nodes, the size of a file or the number of records.

use std::time::Duration;

use bytes::Bytes;
use forebay_client::Filesystem;
use forebay_testbed::directories::{directory, directory_of, make, read};
use forebay_testbed::{FILESYSTEM, Plan, Testbed, until};
use forebay_types::{ByteRange, Cred, InodeId, ShardId};
use forebay_wire::frame::Service;
use forebay_wire::meta::{NewNode, SetAttr};
use forebay_wire::stats;
use futures::future::join_all;

use crate::stats::{sum, told};

const ROOT: Cred = Cred::ROOT;
const SOON: Duration = Duration::from_secs(60);
const MIB: u64 = 1 << 20;
/// One host, so that no change of leader empties a lease table.
const ONE: Plan = Plan { hosts: 1, geometry: forebay_types::Geometry { data: 1, parity: 0 }, ..Plan::THREE };

async fn count(world: &Testbed, name: &str) -> u64 {
    sum(&told(world).await, name)
}

async fn meta_requests(world: &Testbed) -> u64 {
    count(world, stats::requests(Service::Meta)[0]).await
}

async fn open_new(fs: &Filesystem, dir: InodeId, name: &str) -> InodeId {
    fs.create_open(&ROOT, dir, name.as_bytes(), 0o644.into(), true).await.unwrap().attr.ino
}

/// Lists a directory with attributes, which takes a lease on each file.
async fn list(fs: &Filesystem, dir: InodeId) -> usize {
    let (mut after, mut count) = (0, 0);
    loop {
        let (entries, end) = fs.readdir(&ROOT, dir, after, 512, true).await.unwrap();
        (after, count) = (entries.last().map_or(after, |last| last.cookie), count + entries.len());
        if end {
            return count;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_of_three_times_the_lease_limit_do_not_stop_a_writer() {
    let world = Testbed::start(Plan { most_leases: 10_000, ..ONE }).await;
    let maker = world.mount_delegating("maker").await;
    let dir = directory(&maker, b"env").await;
    for n in 0..2000 {
        maker.create(&ROOT, dir, n.to_string().as_bytes(), NewNode::File, 0o644, true).await.unwrap();
    }
    maker.unmount().await.unwrap();
    let mut readers = Vec::new();
    for n in 0..15 {
        readers.push(world.mount(&format!("reader{n}")).await);
        assert_eq!(list(&readers[n], dir).await, 2002);
    }
    let writer = world.mount("writer").await;
    let (data, log) = (open_new(&writer, dir, "data").await, open_new(&writer, dir, "log").await);
    let before = meta_requests(&world).await;
    for n in 0..200 {
        writer.write(data, n * 4096, vec![7; 4096].into()).await.unwrap();
    }
    writer.release(data).await.unwrap();
    assert!(meta_requests(&world).await - before <= 20);
    assert_eq!(writer.append(log, Bytes::from("line\n")).await.unwrap(), 0);
    until("the table has room", SOON, async || count(&world, stats::LEASES).await <= 9100).await;
    assert!(count(&world, stats::LEASES_EVICTED).await > 0);

    // A reader that has lost leases still sees every change.
    let first = writer.lookup(&ROOT, dir, b"0").await.unwrap().ino;
    writer.set(&ROOT, first, SetAttr { mode: Some(0o600), ..SetAttr::default() }).await.unwrap();
    for reader in &readers {
        assert_eq!(reader.getattr(first).await.unwrap().mode, 0o600);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_wakes_only_the_nodes_whose_leases_it_revokes() {
    let world = Testbed::start(ONE).await;
    let writer = world.mount("writer").await;
    let dir = directory(&writer, b"d").await;
    let (shared, own) =
        (make(&writer, dir, "shared", Bytes::from("a")).await, make(&writer, dir, "own", Bytes::new()).await);
    let mut idle = Vec::new();
    // A connection carries at most 256 polls.
    for cluster in (0..5).map(|n| world.cluster(&format!("nodes{n}"))) {
        idle.extend(
            join_all((0..100).map(|_| async { Filesystem::mount(&cluster, FILESYSTEM, "idle").await.unwrap() })).await,
        );
    }
    join_all(idle.iter().map(|fs| async { fs.getattr(shared).await.unwrap() })).await;
    idle[0].getattr(own).await.unwrap();
    let before = count(&world, stats::LEASE_POLL_WAKEUPS).await;
    for mode in 0..100 {
        writer.set(&ROOT, own, SetAttr { mode: Some(mode), ..SetAttr::default() }).await.unwrap();
    }
    assert!(count(&world, stats::LEASE_POLL_WAKEUPS).await - before <= 1, "only the holder's poll wakes");
    writer.set(&ROOT, shared, SetAttr { mode: Some(0o600), ..SetAttr::default() }).await.unwrap();
    assert!(idle.iter().all(|fs| !fs.has_lease(shared)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_reads_of_256_gib_rarely_ask_the_shard_or_wake_a_drive() {
    const SIZE: u64 = 256 << 30;
    let world =
        Testbed::start(Plan { hosts: 3, geometry: forebay_types::Geometry { data: 2, parity: 1 }, ..ONE }).await;
    let writer = world.mount("writer").await;
    // Stripes of 2+1 hold 512 KiB, so holes of the same size give the 262,144 extents of a 4+2 file.
    let (ino, block) = (open_new(&writer, writer.root(), "huge").await, |n: u64| vec![(n % 16) as u8 + 1; 512 << 10]);
    for n in 0..16 {
        writer.write(ino, n * MIB, block(n).into()).await.unwrap();
    }
    writer.set(&ROOT, ino, SetAttr { size: Some(16 * MIB), ..SetAttr::default() }).await.unwrap();
    for size in (0..14).map(|doublings| (16 * MIB) << doublings) {
        let mut done = 0;
        while done < size {
            done += writer.copy_range(ino, ByteRange::between(done, size), (ino, size + done), false).await.unwrap();
        }
    }
    writer.release(ino).await.unwrap();

    let reader = world.mount("reader").await;
    reader.open(&ROOT, ino, true, false).await.unwrap();
    let before = (meta_requests(&world).await, count(&world, stats::INLINE_CHUNK_READS).await);
    join_all((0..8_u64).map(async |lane| {
        for n in (lane..20_000).step_by(8) {
            let at = n.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(32) % (SIZE / 4096) * 4096;
            let expected = if at % MIB < MIB / 2 { (at / MIB % 16) as u8 + 1 } else { 0 };
            assert!(reader.read(ino, at, 4096).await.unwrap() == [expected; 4096][..], "at {at}");
        }
    }))
    .await;
    let requests = meta_requests(&world).await - before.0;
    assert!(requests <= 20_000 / 50, "{requests} requests");
    assert!(reader.extent_cache_usage() <= 64 * MIB);
    if forebay_storage::drive::ReadRings::start().is_ok() {
        assert!(count(&world, stats::INLINE_CHUNK_READS).await - before.1 >= 9000);
    }
}

/// Threads that wait for the blocked shard's lock must not use up the runtime.
#[tokio::test(flavor = "multi_thread", worker_threads = 24)]
async fn a_blocked_shard_does_not_stop_the_shards_of_other_threads() {
    let world = Testbed::start(Plan { metadata_threads: 4, ..Plan::THREE }).await;
    let (stuck, free) = (world.mount("stuck").await, world.mount("free").await);
    let (blocked_dir, free_dir) = (directory_of(&stuck, ShardId(1)).await, directory_of(&free, ShardId(2)).await);
    make(&free, free_dir, "first", Bytes::new()).await;
    let runtime = tokio::runtime::Handle::current();
    let waiting = tokio::task::block_in_place(|| {
        world.with_shard_blocked(ShardId(1), || {
            let late = stuck.clone();
            let waiting = runtime.spawn(async move { make(&late, blocked_dir, "late", Bytes::from("late")).await });
            for n in 0..20 {
                runtime.block_on(make(&free, free_dir, &n.to_string(), Bytes::from("on time")));
            }
            assert!(!waiting.is_finished());
            waiting
        })
    });
    waiting.await.unwrap();
    assert_eq!(read(&free, blocked_dir, "late").await, "late");
}

/// The CPU time of each metadata thread, in nanoseconds. The kernel lists threads in the order of their start, so each
/// host's are consecutive.
fn metadata_threads_ns() -> Vec<u64> {
    let threads = std::fs::read_dir("/proc/self/task").unwrap().flatten().map(|thread| thread.path());
    let read = |path: std::path::PathBuf| std::fs::read_to_string(path).unwrap_or_default();
    let drivers = threads.filter(|thread| read(thread.join("comm")).starts_with("metadata-"));
    drivers.map(|thread| read(thread.join("schedstat")).split(' ').next().unwrap().parse().unwrap()).collect()
}

/// With as many hosts as threads, a division by remainder would put all of a host's leaders on one thread.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_busiest_of_four_threads_does_at_most_two_fifths_of_a_hosts_metadata_work() {
    let world = Testbed::start(Plan { hosts: 4, shards: 64, metadata_threads: 4, ..Plan::THREE }).await;
    let fs = world.mount("maker").await;
    let dirs = join_all((0..64).map(|shard| directory_of(&fs, ShardId(shard)))).await;
    let before = metadata_threads_ns();
    for n in 0..40 {
        join_all(dirs.iter().map(async |dir| make(&fs, *dir, &n.to_string(), Bytes::from("x")).await)).await;
    }
    let used: Vec<u64> = metadata_threads_ns().iter().zip(before).map(|(after, before)| after - before).collect();
    assert_eq!(used.len(), 16);
    for host in used.chunks(4) {
        assert!(host.iter().max().unwrap() * 5 <= host.iter().sum::<u64>() * 2, "{used:?}");
    }
}
