//! Large sequential writes: batches of stripes, stripes in flight, and commits overlapped with the next stripes.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use forebay_client::Filesystem;
use forebay_net::{call_chunk, call_cluster};
use forebay_testbed::directories::leader;
use forebay_testbed::files::pattern;
use forebay_testbed::{Plan, TIMEOUT, Testbed, until};
use forebay_types::{Cred, DriveId, Epoch, Errno, InodeId, LifetimeClass, ShardId, StripeId, limits};
use forebay_wire::chunk::{ChunkError, ChunkReply, ChunkRequest, GetChunk, PutChunk};
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::frame::Service;
use forebay_wire::meta::SetAttr;
use forebay_wire::stats;

const MIB: usize = 1 << 20;
const LONG: Duration = Duration::from_secs(120);

async fn create(fs: &Filesystem, name: &str) -> InodeId {
    fs.create_open(&Cred::ROOT, fs.root(), name.as_bytes(), 0o644.into(), true).await.unwrap().attr.ino
}

/// Returns `count` distinct, incompressible pieces of 1 MiB.
fn mebibytes(count: usize) -> Vec<Bytes> {
    let source = pattern(MIB + 8 * count, 1);
    (0..count).map(|n| source.slice(8 * n..8 * n + MIB)).collect()
}

async fn stream(fs: &Filesystem, ino: InodeId, pieces: &[Bytes]) {
    let mut at = 0;
    for piece in pieces {
        fs.write(ino, at, piece.clone()).await.unwrap();
        at += piece.len() as u64;
    }
}

/// Checks the file's contents and length through another client.
async fn check(world: &Testbed, ino: InodeId, expected: &[u8]) {
    let reader = world.mount_within("reader", LONG).await;
    reader.open(&Cred::ROOT, ino, true, false).await.unwrap();
    for (n, expected) in expected.chunks(4 * MIB).chain([&[][..]]).enumerate() {
        let at = n * 4 * MIB;
        assert!(reader.read(ino, at as u64, 4 << 20).await.unwrap() == expected, "other data from byte {at} on");
    }
    reader.unmount().await.unwrap();
}

/// A counter, summed over all hosts.
async fn counted(world: &Testbed, name: &str) -> u64 {
    let (cluster, mut sum) = (world.cluster("counter"), 0);
    for address in world.addresses() {
        match call_cluster(&cluster.peer(address), &ClusterRequest::HostStats, TIMEOUT).await {
            Ok(ClusterReply::HostStats(stats)) => sum += stats.get(name),
            other => panic!("{address}: {other:?}"),
        }
    }
    sum
}

/// The first blocks of the data chunks on these hosts of a 2+1 cluster.
async fn first_blocks(world: &Testbed, hosts: &[usize]) -> BTreeSet<Vec<u8>> {
    let mut blocks = BTreeSet::new();
    for &host in hosts {
        let peer = world.cluster("inspector").peer(&world.addresses()[host]);
        for (stripe, index) in world.chunks(host).await.into_iter().filter(|(_, index)| *index < 2) {
            let get = GetChunk { drive: DriveId(host as u32 + 1), stripe, index, first_block: 0, blocks: 1 };
            let (reply, block) = call_chunk(&peer, &ChunkRequest::Get(get), Bytes::new(), TIMEOUT).await.unwrap();
            blocks.extend(matches!(reply, ChunkReply::Got { .. }).then(|| block.to_vec()));
        }
    }
    blocks
}

/// Stalls the writer's connections to a host that it needs only for chunks, and returns the other two hosts.
async fn stall_one_drive(world: &Testbed, fs: &Filesystem, ino: InodeId) -> Vec<usize> {
    let leaders = [leader(fs, ino.shard()).await.0, leader(fs, ShardId(0)).await.0];
    let stalled = (0..3).find(|host| !leaders.contains(host)).unwrap();
    world.stall("writer", stalled);
    (0..3).filter(|host| *host != stalled).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_is_batched_and_written_once() {
    const MIBS: usize = 96;
    let world = Testbed::start(Plan::SIX).await;
    let fs = world.mount_within("writer", LONG).await;
    let (ino, pieces) = (create(&fs, "checkpoint").await, mebibytes(MIBS));
    stream(&fs, ino, &pieces).await;
    fs.fsync(ino).await.unwrap();
    let per_gib = counted(&world, stats::requests(Service::Chunk)[0]).await * 1024 / MIBS as u64;
    let (payload, written) = ((MIBS * MIB / 4 * 6) as u64, counted(&world, stats::DRIVE_WRITTEN_BYTES).await);
    assert!((1536..=2000).contains(&per_gib), "{per_gib} requests per GiB");
    assert!(written < payload / 10 * 11, "{written} bytes on drives for {payload}: stripes were written twice");
    assert_eq!(fs.dirty_bytes(), 0);
    check(&world, ino, &pieces.concat()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_keeps_32_stripes_in_flight() {
    let world = Testbed::start_wired(Plan::THREE).await;
    let fs = world.mount_within("writer", LONG).await;
    let ino = create(&fs, "checkpoint").await;
    // Both data chunks of a stripe are equal, so either one identifies its part of the file, even after a retry.
    let source = pattern(limits::CHUNK_MAX_BYTES + 56, 4);
    let stripes: Vec<Bytes> = (0..56).map(|n| source[n..n + limits::CHUNK_MAX_BYTES].repeat(2).into()).collect();
    // A 2+1 stripe needs all three drives, so none of them finishes.
    let others = stall_one_drive(&world, &fs, ino).await;
    stream(&fs, ino, &stripes).await;
    until("32 stripes are in flight", LONG, async || first_blocks(&world, &others).await.len() >= 32).await;
    let first_32: BTreeSet<Vec<u8>> = stripes[..32].iter().map(|data| data[..limits::BLOCK_BYTES].to_vec()).collect();
    assert!(first_blocks(&world, &others).await == first_32);
    world.stall("no client", 0);
    fs.fsync(ino).await.unwrap();
    check(&world, ino, &stripes.concat()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_to_data_in_flight_are_kept() {
    let world = Testbed::start_wired(Plan::THREE).await;
    let fs = world.mount_within("writer", LONG).await;
    let pieces = mebibytes(10);
    for (name, cut_to) in [("overwritten", None), ("truncated", Some(5 * MIB + 7))] {
        let (ino, mut expected) = (create(&fs, name).await, pieces.concat());
        let others = stall_one_drive(&world, &fs, ino).await;
        let before: BTreeSet<_> = world.chunks(others[0]).await.into_iter().collect();
        stream(&fs, ino, &pieces).await;
        let new = async || world.chunks(others[0]).await.iter().filter(|chunk| !before.contains(chunk)).count();
        until("stripes are in flight", LONG, async || new().await >= 16).await;
        fs.write(ino, 3 * MIB as u64 - 2, "header".into()).await.unwrap();
        expected[3 * MIB - 2..][..6].copy_from_slice(b"header");
        let finish = async {
            if let Some(size) = cut_to {
                fs.truncate(&Cred::ROOT, ino, SetAttr { size: Some(size as u64), ..SetAttr::default() }).await.unwrap();
                expected.truncate(size);
            }
            fs.fsync(ino).await.unwrap();
        };
        tokio::join!(finish, async { world.stall("no client", 0) });
        assert_eq!(fs.dirty_bytes(), 0);
        check(&world, ino, &expected).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_that_fills_the_drives_is_stopped_with_enospc() {
    let world = Testbed::start(Plan { drive_bytes: 64 << 20, ..Plan::THREE }).await;
    let fs = world.mount_within("writer", LONG).await;
    let (ino, piece) = (create(&fs, "fill").await, pattern(MIB, 2));
    let mut taken = 0;
    let error = loop {
        match fs.write(ino, taken, piece.clone()).await {
            Ok(()) => taken += MIB as u64,
            Err(error) => break error,
        }
        assert!(fs.dirty_bytes() <= 128 << 20, "the writer goes on with {} dirty bytes", fs.dirty_bytes());
    };
    assert_eq!(error.errno(), Errno::NoSpace, "{error}");
    fs.fsync(ino).await.unwrap();
    let reader = world.mount_within("reader", LONG).await;
    assert_eq!(reader.getattr(ino).await.unwrap().size, taken);
    assert!(reader.read(ino, taken - MIB as u64, MIB as _).await.unwrap() == piece);
    fs.abandon().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_batches_are_rejected_and_each_chunk_has_its_own_result() {
    let world = Testbed::start(Plan::THREE).await;
    let cluster = world.cluster("writer");
    let (map, peer) = (cluster.map().await.unwrap(), cluster.peer(&world.addresses()[0]));
    let (group, drive, block) = (&map.groups[0], DriveId(1), pattern(limits::BLOCK_BYTES, 3));
    let index = group.drives.iter().position(|holder| *holder == drive).unwrap() as u8;
    let put = |number: u64| {
        let stripe = StripeId::new(group.id, ShardId(0), LifetimeClass::Job, number);
        let crcs = forebay_erasure::crc::block_crcs(&block);
        PutChunk { drive, stripe, index, geometry: group.geometry, epoch: Epoch(0), crcs }
    };
    let send = async |chunks: Vec<PutChunk>, blocks: usize| {
        let request = ChunkRequest::PutBatch { chunks, spare: false };
        call_chunk(&peer, &request, Bytes::from(block.repeat(blocks)), TIMEOUT).await.unwrap().0
    };
    for (chunks, blocks) in [(0, 0), (2, 1), (2, 3), (5, 5)] {
        let reply = send((0..chunks).map(put).collect(), blocks).await;
        assert!(matches!(reply, ChunkReply::Error(ChunkError::Invalid { .. })), "{chunks}, {blocks}: {reply:?}");
    }
    assert!(world.chunks(0).await.is_empty());
    let reply = send(vec![put(1), PutChunk { crcs: vec![0], ..put(2) }, put(3)], 3).await;
    let ChunkReply::PutBatch(results) = reply else { panic!("{reply:?}") };
    let stored: Vec<_> = results.iter().map(|result| result.as_ref().ok().map(|receipt| receipt.stripe)).collect();
    assert_eq!(stored, [Some(put(1).stripe), None, Some(put(3).stripe)]);

    let get = async |numbers: &[u64], blocks: u32| {
        let range = |n: &u64| GetChunk { drive, stripe: put(*n).stripe, index, first_block: 0, blocks };
        let request = ChunkRequest::GetBatch(numbers.iter().map(range).collect());
        call_chunk(&peer, &request, Bytes::new(), TIMEOUT).await.unwrap()
    };
    for (numbers, blocks) in [(&[][..], 1), (&[1; 65], 1), (&[1; 5], 64)] {
        assert!(matches!(get(numbers, blocks).await.0, ChunkReply::Error(ChunkError::Invalid { .. })));
    }
    let (found, missing) = (Ok(put(1).crcs), Err(ChunkError::NotFound { drive, stripe: put(2).stripe, index }));
    let both = Bytes::from(block.repeat(2));
    assert!(get(&[1, 3], 1).await == (ChunkReply::GotBatch(vec![found.clone(); 2]), both.clone()));
    assert!(get(&[1, 2, 3], 1).await == (ChunkReply::GotBatch(vec![found.clone(), missing, found]), both));
}
