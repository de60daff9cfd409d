//! How the work of one job spreads over the shards.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use forebay_client::Filesystem;
use forebay_testbed::directories::{directory, leader, make, names_by};
use forebay_testbed::{Plan, Testbed};
use forebay_types::{Cred, InodeId, ShardId};
use forebay_wire::frame::Service;
use forebay_wire::meta::NewNode;
use forebay_wire::stats;
use futures::future::join_all;
use tokio::time::sleep;

use crate::requests::{RPCS, costs};

const ROOT: Cred = Cred::ROOT;
const PLAN: Plan = Plan { shards: 64, metadata_threads: 1, ..Plan::THREE };

async fn mkdir(fs: &Filesystem, parent: InodeId, name: impl ToString) -> InodeId {
    fs.mkdir(&ROOT, parent, name.to_string().as_bytes(), 0o755).await.unwrap().ino
}

async fn create(fs: &Filesystem, parent: InodeId, name: impl ToString) -> InodeId {
    fs.create(&ROOT, parent, name.to_string().as_bytes(), NewNode::File, 0o644, true).await.unwrap().attr.ino
}

/// Makes a tree, depth first. `shape` has the entries of a directory on each level, and the last level has files.
async fn unpack(fs: &Filesystem, dir: InodeId, shape: &[u64], files: &mut BTreeMap<ShardId, u64>) {
    for n in 0..shape[0] {
        if shape.len() == 1 {
            *files.entry(create(fs, dir, n).await.shard()).or_default() += 1;
        } else {
            Box::pin(unpack(fs, mkdir(fs, dir, n).await, &shape[1..], files)).await;
        }
    }
}

async fn check_tree(shape: &[u64], most_rpcs: f64) {
    let world = Testbed::start(PLAN).await;
    let fs = world.mount_delegating("node").await;
    let (top, count, mut files) = (directory(&fs, b"tree").await, shape.iter().product(), BTreeMap::new());
    costs(&world, (RPCS, most_rpcs, count), async {
        unpack(&fs, top, shape, &mut files).await;
        fs.sync_all().await.unwrap();
    })
    .await;
    println!("{files:?}");
    assert!(files.values().all(|files| *files <= count / 8));
    let other = world.mount("other").await;
    assert_eq!(names_by(&other, top, 1024).await.len() as u64, shape[0]);
}

#[test]
fn no_shard_has_over_an_eighth_of_a_wide_tree() {
    crate::simulate(async || check_tree(&[1000, 100], 0.02).await);
}

#[test]
fn long_no_shard_has_over_an_eighth_of_a_deep_tree() {
    crate::simulate(async || check_tree(&[10, 10, 10, 100], 0.02).await);
}

#[test]
fn long_no_shard_has_over_an_eighth_of_a_tree_of_small_directories() {
    crate::simulate(async || check_tree(&[10_000, 10], 0.02).await);
}

#[test]
fn only_a_large_tree_leaves_its_shard() {
    crate::simulate(async || {
        let world = Testbed::start(Plan { shards: 16, ..PLAN }).await;
        let fs = world.mount_delegating("node").await;
        let (top, mut files) = (directory(&fs, b"tree").await, BTreeMap::new());
        create(&fs, top, "first").await;
        unpack(&fs, mkdir(&fs, top, "small").await, &[6, 10, 60], &mut files).await;
        assert_eq!(files.len(), 1);
        unpack(&fs, mkdir(&fs, top, "large").await, &[10, 600], &mut files).await;
        assert!(files.len() >= 5 && files[&top.shard()] <= 6000, "{files:?}");
        fs.unmount().await.unwrap();
        world.assert_sound().await;
    });
}

async fn mount_all(world: &Testbed, count: usize) -> Vec<Filesystem> {
    join_all((0..count).map(async |n| world.mount_delegating(&format!("node{n}")).await)).await
}

#[test]
fn the_directories_of_the_ranks_of_four_nodes_use_many_shards() {
    crate::simulate(async || {
        let world = Testbed::start(Plan { shards: 16, ..PLAN }).await;
        let nodes = mount_all(&world, 4).await;
        let job = directory(&nodes[0], b"job").await;
        let of_nodes = join_all(nodes.iter().enumerate().map(async |(node, fs)| {
            let mut shards = Vec::new();
            for rank in 0..16 {
                shards.push(mkdir(fs, job, node * 16 + rank).await.shard());
            }
            shards
        }));
        let shards = of_nodes.await.concat();
        assert!(shards.iter().filter(|shard| **shard == job.shard()).count() <= 64 / 4, "{shards:?}");
    });
}

#[test]
fn sixteen_nodes_that_write_large_files_in_one_directory_use_eight_shards() {
    crate::simulate(async || {
        let world = Testbed::start(Plan { shards: 16, ..PLAN }).await;
        let nodes = mount_all(&world, 16).await;
        let save = async |name: &str, bytes: usize| {
            let dir = directory(&nodes[0], name.as_bytes()).await;
            let saved = nodes.iter().enumerate().map(async |(node, fs)| {
                let ino = make(fs, dir, &format!("rank{node}"), vec![7; bytes].into()).await;
                fs.sync_all().await.unwrap();
                ino.shard()
            });
            let shards = BTreeSet::from_iter(join_all(saved).await);
            assert_eq!(names_by(&nodes[1], dir, 100).await.len(), 16);
            shards.len()
        };
        assert_eq!(save("logs", 100).await, 1);
        // Nothing tells yet that these files will be large.
        save("step1", 8 << 20).await;
        let shards = save("step2", 100).await;
        assert!(shards >= 8, "{shards}");
        assert_eq!(save("more logs", 100).await, 1);
        world.assert_sound().await;
    });
}

#[test]
fn a_directory_has_its_exact_size_and_link_count_while_it_is_split() {
    crate::simulate(async || {
        const FILES: u64 = 4000;
        let world = Testbed::start(Plan { shards: 8, split_above: FILES + 100, ..PLAN }).await;
        let (fs, watcher) = (world.mount_delegating("node").await, world.mount("watcher").await);
        let dir = directory(&fs, b"d").await;
        for n in 0..FILES {
            create(&fs, dir, n).await;
        }
        for n in 0..101 {
            mkdir(&fs, dir, format!("{n}d")).await;
        }
        let mut while_split = 0;
        loop {
            let attr = watcher.getattr(dir).await.unwrap();
            assert_eq!((attr.size, attr.nlink), (FILES + 101, 103));
            if watcher.is_spread(dir).await.unwrap() {
                break;
            }
            while_split += u32::from(attr.parts > 0);
        }
        assert!(while_split >= 2, "{while_split}");
        assert_eq!(watcher.getattr(dir).await.unwrap().size, FILES + 101);
    });
}

#[test]
fn idle_shards_share_five_heartbeats_a_second_and_keep_their_leaders() {
    crate::simulate(async || {
        let world = Testbed::start(PLAN).await;
        let fs = world.mount("node").await;
        sleep(Duration::from_secs(10)).await;
        let before = leader(&fs, ShardId(1)).await;
        // Each of three hosts sends heartbeats and replies to the two others, for 10 s.
        let frames = (stats::requests(Service::Raft)[1], 11.0, 3 * 2 * 10);
        costs(&world, frames, sleep(Duration::from_millis(9500))).await;
        assert_eq!(leader(&fs, ShardId(1)).await, before);
    });
}
