//! How many requests, device reads and commits the hosts' work takes.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use forebay_client::{ClientError, Cluster, Filesystem};
use forebay_net::call_chunk;
use forebay_testbed::directories::{directory, make};
use forebay_testbed::files::pattern;
use forebay_testbed::{Plan, TIMEOUT, Testbed};
use forebay_types::{Cred, DriveId, Errno, InodeId};
use forebay_wire::chunk::{ChunkError, ChunkReply, ChunkRequest, GetChunk};
use forebay_wire::frame::Service;
use forebay_wire::meta::NewNode;
use forebay_wire::stats;
use forebay_wire::tier::TaskSpec;
use futures::future::join_all;
use tokio::time::sleep;

use crate::requests::costs;

const ROOT: Cred = Cred::ROOT;

async fn ask(world: &Testbed, client: &str, host: usize, request: &ChunkRequest) -> ChunkReply {
    let cluster = world.cluster(client);
    call_chunk(&cluster.peer(&world.addresses()[host]), request, Bytes::new(), TIMEOUT).await.unwrap().0
}

async fn device_reads(world: &Testbed) -> u64 {
    let mut sum = 0;
    for host in 0..world.addresses().len() {
        let ChunkReply::Stats(drives) = ask(world, "asker", host, &ChunkRequest::Stats).await else {
            panic!("no stats")
        };
        sum += drives.iter().map(|drive| drive.times.reads).sum::<u64>();
    }
    sum
}

#[test]
fn many_readers_of_a_file_cost_twice_the_device_reads_of_one() {
    crate::simulate(async || {
        const BYTES: u32 = 2 << 20;
        let (world, content) = (Testbed::start(Plan::THREE).await, pattern(BYTES as usize, 1));
        let writer = world.mount("writer").await;
        let nodes = join_all((0..64).map(async |n| world.mount(&format!("node{n}")).await)).await;
        let mut costs: Vec<u64> = Vec::new();
        for (readers, at_once) in [(1_usize, 1_usize), (5, 1), (64, 64)] {
            let ino = make(&writer, writer.root(), &readers.to_string(), content.clone()).await;
            let before = device_reads(&world).await;
            for group in nodes[..readers].chunks(at_once) {
                for read in join_all(group.iter().map(|node| node.read(ino, 0, BYTES))).await {
                    assert!(read.unwrap() == content);
                }
            }
            costs.push(device_reads(&world).await - before);
        }
        assert!(costs[0] > 0 && costs.iter().all(|cost| cost * 10 <= costs[0] * 22), "{costs:?}");
    });
}

#[test]
fn a_cached_chunk_hides_neither_its_drive_nor_its_deletion() {
    crate::simulate(async || {
        let world = Testbed::start(Plan::THREE).await;
        let fs = world.mount("writer").await;
        make(&fs, fs.root(), "file", pattern(1 << 20, 1)).await;
        let (drive, (stripe, index)) = (DriveId(1), world.chunks(0).await[0]);
        let blocks = GetChunk { drive, stripe, index, first_block: 0, blocks: 1 };
        let (get, checked) = (ChunkRequest::Get(blocks.clone()), ChunkRequest::GetChecked(blocks));
        for (client, request, reads) in [("a", &get, 1), ("b", &get, 1), ("c", &get, 0), ("c", &checked, 1)] {
            let before = device_reads(&world).await;
            assert!(matches!(ask(&world, client, 0, request).await, ChunkReply::Got { .. }));
            assert_eq!(device_reads(&world).await - before, reads, "{client}: {request:?}");
        }
        ask(&world, "a", 0, &ChunkRequest::Delete { drive, chunks: vec![(stripe, index)] }).await;
        assert!(matches!(ask(&world, "c", 0, &get).await, ChunkReply::Error(ChunkError::NotFound { .. })));
    });
}

#[test]
fn small_reads_at_depth_32_take_a_request_for_every_four() {
    crate::simulate(async || {
        const BLOCKS: usize = 2048;
        let (world, content) = (Testbed::start(Plan { drives: 2, ..Plan::THREE }).await, pattern(BLOCKS * 4096, 1));
        let (writer, reader) = (world.mount("writer").await, world.mount("reader").await);
        let ino = make(&writer, writer.root(), "file", content.clone()).await;
        let read = async |n: usize| {
            let at = n * 773 % BLOCKS * 4096;
            assert!(reader.read(ino, at as u64, 4096).await.unwrap() == content[at..at + 4096]);
        };
        let rounds = async |rounds: std::ops::Range<usize>| {
            for round in rounds {
                join_all((round * 32..(round + 1) * 32).map(read)).await;
            }
        };
        // The first reads fetch the extents and measure the drives.
        rounds(0..16).await;
        costs(&world, (stats::requests(Service::Chunk)[0], 0.25, 32 * 32), rounds(16..48)).await;
    });
}

/// The log entries of all shards.
async fn commits(world: &Testbed) -> u64 {
    // Hosts report their replicas with their heartbeats.
    sleep(Duration::from_secs(2)).await;
    let mut applied = BTreeMap::new();
    for replica in world.status().await.replicas.into_iter().flat_map(|(_, replicas)| replicas) {
        let most = applied.entry(replica.shard).or_insert(0_u64);
        *most = replica.applied.max(*most);
    }
    applied.values().sum()
}

/// Creates the directory `tree` with empty files.
async fn tree(world: &Testbed, files: u64) -> InodeId {
    let writer = world.mount_delegating("writer").await;
    let dir = directory(&writer, b"tree").await;
    for n in 0..files {
        writer.create(&ROOT, dir, n.to_string().as_bytes(), NewNode::File, 0o644, true).await.unwrap();
    }
    writer.unmount().await.unwrap();
    dir
}

/// Has a mover remove `tree`, and returns the number of its files.
async fn remove(fs: &Filesystem) -> u64 {
    let spec = TaskSpec::Remove { fs: fs.id(), parent: fs.root(), name: "tree".into() };
    let progress = fs.cluster().run_task(Cluster::new_task_id().unwrap(), spec, |_| {}).await.unwrap();
    assert!(matches!(fs.lookup(&ROOT, fs.root(), b"tree").await, Err(ClientError::Posix(Errno::NoEntry))));
    progress.done_files
}

#[test]
fn the_mover_unlinks_a_large_directory_in_batches() {
    crate::simulate(async || {
        const FILES: u64 = 3000;
        let world = Testbed::start(Plan::THREE).await;
        tree(&world, FILES).await;
        let fs = world.mount("one").await;
        let before = commits(&world).await;
        assert_eq!(remove(&fs).await, FILES);
        let cost = commits(&world).await - before;
        assert!(cost <= FILES / 50, "{cost} commits");
        assert!(world.status().await.sessions.iter().all(|session| !format!("{session:?}").contains("remover@")));
    });
}

#[test]
fn removal_of_a_split_directory_spares_open_files_and_other_links() {
    crate::simulate(async || {
        let world = Testbed::start(Plan { split_above: 300, ..Plan::THREE }).await;
        let (dir, fs) = (tree(&world, 1200).await, world.mount("one").await);
        let open = make(&fs, dir, "open", pattern(100_000, 1)).await;
        let linked = make(&fs, dir, "linked", pattern(100_000, 2)).await;
        fs.open(&ROOT, open, true, false).await.unwrap();
        fs.link(&ROOT, linked, fs.root(), b"link").await.unwrap();
        assert_eq!(remove(&fs).await, 1202);
        for (ino, seed) in [(open, 1), (linked, 2)] {
            assert!(fs.read(ino, 0, 100_000).await.unwrap() == pattern(100_000, seed));
        }
        fs.release(open).await.unwrap();
        // Shards notify each other of the last unlinks in the background.
        sleep(Duration::from_secs(5)).await;
        world.assert_sound().await;
    });
}
