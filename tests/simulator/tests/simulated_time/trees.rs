//! Walks and removals of trees, and where their directories are placed.

use std::collections::BTreeSet;

use forebay_client::{ClientError, Filesystem};
use forebay_testbed::directories::{directory, leader, make, names, read};
use forebay_testbed::files::pattern;
use forebay_testbed::{Plan, Testbed};
use forebay_types::{Cred, Errno, FileKind, InodeId};

use crate::requests::{RPCS, costs, find};

const ROOT: Cred = Cred::ROOT;
const DIRECTORIES: u64 = 1 + 6 + 36 + 216;
const FILES_EACH: u32 = 4;

async fn fill(fs: &Filesystem, dir: InodeId, levels: u32) {
    for n in 0..FILES_EACH {
        make(fs, dir, &format!("f{n}"), pattern(100, n)).await;
    }
    for n in (0..6).filter(|_| levels > 0) {
        let below = fs.mkdir(&ROOT, dir, format!("d{n}").as_bytes(), 0o755).await.unwrap().ino;
        Box::pin(fill(fs, below, levels - 1)).await;
    }
}

/// A tree of three levels whose writer has unmounted.
async fn tree(world: &Testbed) -> InodeId {
    let writer = world.mount_delegating("writer").await;
    let top = directory(&writer, b"tree").await;
    fill(&writer, top, 3).await;
    writer.unmount().await.unwrap();
    top
}

/// Makes the calls of `rm -rf`.
async fn remove(fs: &Filesystem, parent: InodeId, name: &[u8]) -> Result<(), ClientError> {
    let dir = fs.lookup(&ROOT, parent, name).await?.ino;
    let (entries, end) = fs.readdir(&ROOT, dir, 0, 1024, true).await?;
    assert!(end);
    fs.record_access(dir);
    for entry in &entries[2..] {
        if entry.kind == FileKind::Directory {
            Box::pin(remove(fs, dir, &entry.name)).await?;
        } else {
            fs.lookup(&ROOT, dir, &entry.name).await?;
            fs.unlink(&ROOT, dir, &entry.name).await?;
        }
    }
    fs.rmdir(&ROOT, parent, name).await
}

async fn at(fs: &Filesystem, path: &str) -> InodeId {
    fs.resolve(&ROOT, path).await.unwrap().ino
}

#[test]
fn a_tree_is_walked_and_removed_in_batches() {
    crate::simulate(async || {
        let world = Testbed::start(Plan::THREE).await;
        let (top, fs) = (tree(&world).await, world.mount_delegating("reader").await);
        let bytes = DIRECTORIES * u64::from(FILES_EACH) * 100;
        for most in [0.25, 0.05] {
            costs(&world, (RPCS, most, DIRECTORIES), async { assert_eq!(find(&fs, top).await, bytes) }).await;
        }
        let other = world.mount("other").await;
        make(&other, at(&other, "tree/d5/d5/d5").await, "new", pattern(1, 0)).await;
        other.unlink(&ROOT, at(&other, "tree/d3/d0").await, b"f0").await.unwrap();
        assert_eq!(find(&fs, top).await, bytes + 1 - 100);
        for fs in [fs, other] {
            fs.unmount().await.unwrap();
        }
        let fs = world.mount_delegating("remover").await;
        costs(&world, (RPCS, 0.5, DIRECTORIES), async {
            remove(&fs, fs.root(), b"tree").await.unwrap();
            fs.sync_all().await.unwrap();
        })
        .await;
        let last = world.mount("last").await;
        assert!(names(&last, last.root()).await.is_empty());
    });
}

#[test]
fn other_nodes_keep_working_in_a_tree_that_is_being_removed() {
    crate::simulate(async || {
        let world = Testbed::start(Plan::THREE).await;
        let (top, fs, other) =
            (tree(&world).await, world.mount_delegating("remover").await, world.mount_delegating("other").await);
        let (busy, open) = (at(&other, "tree/d1/d4").await, at(&other, "tree/d1/d3/f1").await);
        make(&other, busy, "unsent", pattern(5, 5)).await;
        other.open(&ROOT, open, true, false).await.unwrap();
        fs.list(&ROOT, top).await.unwrap();
        remove(&fs, top, b"d0").await.unwrap();
        // The remover has taken these directories along.
        let (mirrored, untouched) = (fs.mirror_bytes(), at(&other, "tree/d1/d0/d0").await);
        assert!(mirrored > 0);
        assert!(read(&other, untouched, "f2").await == pattern(100, 2));
        make(&other, untouched, "late", pattern(7, 7)).await;
        assert!(read(&fs, untouched, "late").await == pattern(7, 7));
        assert!(read(&fs, busy, "unsent").await == pattern(5, 5));
        remove(&fs, fs.root(), b"tree").await.unwrap();
        assert!(other.read(open, 0, 100).await.unwrap() == pattern(100, 1));
        assert!(matches!(other.lookup(&ROOT, busy, b"unsent").await, Err(ClientError::Posix(Errno::NoEntry))));
        other.release(open).await.unwrap();
        fs.unmount().await.unwrap();
    });
}

#[test]
fn the_first_directories_of_a_jobs_scratch_use_many_shards() {
    crate::simulate(async || {
        let world = Testbed::start(Plan { shards: 16, ..Plan::THREE }).await;
        let fs = world.mount_delegating("node").await;
        let work = directory(&fs, b"work").await;
        fs.spread_subdirectories(work);
        make(&fs, work, "log", pattern(1, 1)).await;
        let mut shards = Vec::new();
        for n in 0..300 {
            shards.push(fs.mkdir(&ROOT, work, n.to_string().as_bytes(), 0o755).await.unwrap().ino.shard());
        }
        assert!(BTreeSet::from_iter(&shards[..64]).len() >= 12, "{shards:?}");
        assert!(shards[260..].iter().all(|shard| *shard == work.shard()), "{shards:?}");
    });
}

#[test]
fn a_removal_outlives_its_shards_leader() {
    crate::simulate(async || {
        let mut world = Testbed::start(Plan::THREE).await;
        let (top, fs) = (tree(&world).await, world.mount_delegating("remover").await);
        let (first_leader, _) = leader(&fs, top.shard()).await;
        fs.list(&ROOT, top).await.unwrap();
        remove(&fs, top, b"d0").await.unwrap();
        assert!(fs.operations_not_sent() > 0);
        world.kill(first_leader);
        remove(&fs, top, b"d1").await.unwrap();
        fs.unmount().await.unwrap();
        world.restart(first_leader).await;
        let other = world.mount("other").await;
        assert_eq!(find(&other, top).await, (1 + 4 * 43) * u64::from(FILES_EACH) * 100);
        world.assert_sound().await;
    });
}
