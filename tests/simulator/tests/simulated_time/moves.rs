//! A node moves files across shards, and renames, changes and examines directories, that an earlier mount has made.

use std::time::Duration;

use forebay_client::{ClientError, Filesystem};
use forebay_testbed::directories::{directory_of, make, names, names_by, read};
use forebay_testbed::files::pattern;
use forebay_testbed::{Plan, TIMEOUT, Testbed, until};
use forebay_types::{Cred, Errno, FileKind, InodeId, ShardId, Timestamp};
use forebay_wire::level::Level;
use forebay_wire::meta::{NewNode, RenameHow, SetAttr, SetTime};

use crate::killed_clients::Client;
use crate::late_commits::PausedNode;
use crate::requests::{RPCS, costs};

const ROOT: &Cred = &Cred::ROOT;
const TWO_SHARDS: Plan = Plan { shards: 2, ..Plan::THREE };
const MANY: u32 = 600;

/// Makes `count` files in `dir`, named by their numbers.
async fn fill(fs: &Filesystem, dir: InodeId, count: u32) {
    for n in 0..count {
        make(fs, dir, &n.to_string(), pattern(10, n)).await;
    }
}

async fn mkdir(fs: &Filesystem, parent: InodeId, name: &str) -> InodeId {
    fs.mkdir(ROOT, parent, name.as_bytes(), 0o777).await.unwrap().ino
}

/// A directory with files on one shard, and an empty one on the other.
async fn source_and_far(world: &Testbed, files: u32) -> (InodeId, InodeId) {
    let fs = world.mount_delegating("earlier").await;
    let dirs = (directory_of(&fs, ShardId(0)).await, directory_of(&fs, ShardId(1)).await);
    fill(&fs, dirs.0, files).await;
    fs.unmount().await.unwrap();
    dirs
}

/// Makes the calls that the kernel does.
async fn mv(fs: &Filesystem, from: (InodeId, &str), to: (InodeId, &str)) {
    fs.getattr(from.0).await.unwrap();
    fs.lookup(ROOT, from.0, from.1.as_bytes()).await.unwrap();
    assert!(is_missing(fs, to.0, to.1).await);
    fs.rename(ROOT, (from.0, from.1.as_bytes()), (to.0, to.1.as_bytes()), RenameHow::NoReplace).await.unwrap();
}

async fn is_missing(fs: &Filesystem, dir: InodeId, name: &str) -> bool {
    matches!(fs.lookup(ROOT, dir, name.as_bytes()).await, Err(ClientError::Posix(Errno::NoEntry)))
}

async fn chmod(fs: &Filesystem, ino: InodeId, mode: u16) {
    fs.set(ROOT, ino, SetAttr { mode: Some(mode), ..SetAttr::default() }).await.unwrap();
}

/// A new mount works and syncs, with at most 0.05 requests for each of `calls`.
async fn is_local(world: &Testbed, calls: u32, work: impl AsyncFnOnce(&Filesystem)) {
    let fs = world.mount_delegating("node").await;
    costs(world, (RPCS, 0.05, calls.into()), async {
        work(&fs).await;
        fs.sync_all().await.unwrap();
    })
    .await;
    fs.unmount().await.unwrap();
}

#[test]
fn files_move_across_shards_without_requests() {
    crate::simulate(async || {
        let world = Testbed::start(TWO_SHARDS).await;
        let (source, far) = source_and_far(&world, MANY).await;
        // In the second and third round, the inodes are on another shard than their entries.
        for (from, to, suffix) in [(source, far, ""), (far, far, ".new"), (far, source, "")] {
            is_local(&world, MANY, async |fs| {
                for name in names_by(fs, from, 1024).await {
                    mv(fs, (from, &name), (to, &format!("{name}{suffix}"))).await;
                }
            })
            .await;
        }
        let other = world.mount("other").await;
        assert!(names(&other, far).await.is_empty() && read(&other, source, "599.new").await == pattern(10, 599));
        world.assert_sound().await;
    });
}

#[test]
fn directories_are_renamed_and_changed_without_requests() {
    crate::simulate(async || {
        let world = Testbed::start(TWO_SHARDS).await;
        let (fs, plain) = (world.mount_delegating("earlier").await, world.mount("plain").await);
        let top = directory_of(&fs, ShardId(0)).await;
        fill(&fs, top, 1).await;
        let (near, into, spread) =
            (mkdir(&fs, top, "near").await, mkdir(&fs, top, "into").await, mkdir(&fs, top, "spread").await);
        for n in 0..MANY {
            mkdir(&fs, near, &n.to_string()).await;
        }
        fs.unmount().await.unwrap();
        // A mount without delegations places them by hash.
        for n in 0..MANY {
            mkdir(&plain, spread, &n.to_string()).await;
        }
        plain.unmount().await.unwrap();
        let time = Timestamp { secs: 7, nanos: 0 };
        let set = SetAttr { mode: Some(0o750), mtime: Some(SetTime::At(time)), ..SetAttr::default() };
        is_local(&world, MANY, async |fs| {
            for name in (0..MANY).map(|n| n.to_string()) {
                fs.set(ROOT, fs.lookup(ROOT, near, name.as_bytes()).await.unwrap().ino, set.clone()).await.unwrap();
            }
        })
        .await;
        for (from, to) in [(near, near), (near, into)] {
            is_local(&world, MANY, async |fs| {
                fs.getattr(top).await.unwrap();
                for name in names_by(fs, from, 1024).await {
                    mv(fs, (from, &name), (to, &format!("{name}+"))).await;
                }
            })
            .await;
        }
        is_local(&world, 2 * MANY, async |fs| {
            for name in names_by(fs, spread, 1024).await {
                mv(fs, (spread, &name), (spread, "new")).await;
                mv(fs, (spread, "new"), (spread, &name)).await;
            }
        })
        .await;
        let other = world.mount("other").await;
        let attr = other.lookup(ROOT, into, b"599++").await.unwrap();
        assert_eq!(
            (attr.mode, attr.mtime, other.lookup(ROOT, attr.ino, b"..").await.unwrap().ino),
            (0o750, time, into)
        );
        world.assert_sound().await;
    });
}

/// Makes the calls of `chmod -R`.
async fn chmod_tree(fs: &Filesystem, dir: InodeId) {
    chmod(fs, dir, 0o750).await;
    for entry in &fs.readdir(ROOT, dir, 0, 1024, true).await.unwrap().0[2..] {
        match fs.lookup(ROOT, dir, &entry.name).await.unwrap().kind {
            FileKind::Directory => Box::pin(chmod_tree(fs, entry.ino)).await,
            _ => chmod(fs, entry.ino, 0o640).await,
        }
    }
}

#[test]
fn a_tree_of_small_directories_is_examined_by_name_and_changed_without_requests() {
    crate::simulate(async || {
        let world = Testbed::start(TWO_SHARDS).await;
        let fs = world.mount_delegating("earlier").await;
        let top = directory_of(&fs, ShardId(0)).await;
        fill(&fs, top, 1).await;
        for a in 0..20 {
            let middle = mkdir(&fs, top, &format!("d{a}")).await;
            for b in 0..15 {
                fill(&fs, mkdir(&fs, middle, &format!("d{b}")).await, 5).await;
            }
        }
        fs.unmount().await.unwrap();
        let find = async |fs: &Filesystem, dir, name: String| fs.lookup(ROOT, dir, name.as_bytes()).await.unwrap();
        // As `git status` does, and `rsync` in its destination.
        let sweep = async |fs: &Filesystem, mode: u16| {
            for (a, b) in (0..20).flat_map(|a| (0..15).map(move |b| (a, b))) {
                let dir = find(fs, find(fs, top, format!("d{a}")).await.ino, format!("d{b}")).await.ino;
                for n in 0..5 {
                    assert_eq!(find(fs, dir, n.to_string()).await.mode & 0o7, mode);
                }
                assert!(is_missing(fs, dir, ".gitignore").await);
            }
        };
        is_local(&world, 1800, async |fs| sweep(fs, 4).await).await;
        is_local(&world, 1821, async |fs| chmod_tree(fs, top).await).await;
        let other = world.mount("other").await;
        sweep(&other, 0).await;
        other.unmount().await.unwrap();
        is_local(&world, 1500, async |fs| {
            let into = directory_of(fs, ShardId(1)).await;
            for a in names_by(fs, top, 1024).await.into_iter().skip(1) {
                let middle = find(fs, top, a.clone()).await.ino;
                for b in names_by(fs, middle, 1024).await {
                    let dir = find(fs, middle, b.clone()).await.ino;
                    for name in names_by(fs, dir, 1024).await {
                        mv(fs, (dir, &name), (into, &format!("{a}.{b}.{name}"))).await;
                    }
                }
            }
        })
        .await;
        world.assert_sound().await;
    });
}

async fn listings_answer_for_missing_names(files: u64, split_above: u64) {
    let world = Testbed::start(Plan { split_above, ..TWO_SHARDS }).await;
    let writer = world.mount_delegating("writer").await;
    let dir = directory_of(&writer, ShardId(0)).await;
    for n in 0..files {
        writer.create(ROOT, dir, n.to_string().as_bytes(), NewNode::File, 0o644, true).await.unwrap();
    }
    writer.sync_all().await.unwrap();
    until("it is split", TIMEOUT, async || files < split_above || writer.is_spread(dir).await.unwrap()).await;
    // The split has made it contended, and nothing announces the end of that.
    tokio::time::sleep(Duration::from_secs(40)).await;
    let fs = world.mount_delegating("node").await;
    costs(&world, (RPCS, 0.05, 1000), async {
        for n in 0..1000 {
            assert!(is_missing(&fs, dir, &format!("{n}.missing")).await);
        }
    })
    .await;
    assert_eq!(names_by(&fs, dir, 4096).await.len() as u64, files);
    for name in (0..8).map(|n| format!("{n}.missing")) {
        assert!(!is_missing(&fs, dir, &name[..1]).await);
        make(&writer, dir, &name, pattern(1, 0)).await;
        assert!(!is_missing(&fs, dir, &name).await);
    }
}

#[test]
fn a_listing_of_several_pages_answers_for_missing_names() {
    crate::simulate(async || listings_answer_for_missing_names(5000, 10_000).await);
}

#[test]
fn the_listings_of_partitions_answer_for_missing_names() {
    crate::simulate(async || listings_answer_for_missing_names(300, 100).await);
}

/// Moves the files 0 to 3 from `source` to `far`, and makes a subdirectory that it renames.
async fn work(fs: &Filesystem, (source, far): (InodeId, InodeId), round: u32) {
    make(fs, source, &format!("own{round}"), pattern(1, 0)).await;
    mkdir(fs, source, "old").await;
    for name in (4 * round..4 * round + 4).map(|n| n.to_string()) {
        mv(fs, (source, &name), (far, &name)).await;
    }
    mv(fs, (source, "old"), (source, &format!("new{round}"))).await;
}

#[test]
fn other_nodes_see_each_move_at_once() {
    crate::simulate(async || {
        let world = Testbed::start(TWO_SHARDS).await;
        let other = world.mount("other").await;
        for looks_at in 0..3 {
            let fs = world.mount_delegating("node").await;
            let source = mkdir_on(&other, 0, &format!("source{looks_at}")).await;
            let far = mkdir_on(&other, 1, &format!("far{looks_at}")).await;
            fill(&other, source, 4).await;
            let before = other.lookup(ROOT, source, b"3").await.unwrap();
            work(&fs, (source, far), 0).await;
            assert!(fs.operations_not_sent() >= 2);
            match looks_at {
                0 => assert!(is_missing(&other, source, "3").await && !is_missing(&other, source, "new0").await),
                1 => assert!(read(&other, far, "3").await == pattern(10, 3)),
                _ => assert!(other.getattr(before.ino).await.unwrap().ctime > before.ctime),
            }
            // The old name is taken again, and the file moves back, before the shards know.
            mv(&fs, (far, "0"), (source, "0")).await;
            make(&fs, far, "0", pattern(10, 9)).await;
            mv(&fs, (source, "0"), (far, "again")).await;
            assert!(
                read(&other, far, "again").await == pattern(10, 0) && read(&other, far, "0").await == pattern(10, 9)
            );
            fs.unmount().await.unwrap();
        }
        world.assert_sound().await;
    });
}

/// A new directory of the given shard.
async fn mkdir_on(fs: &Filesystem, shard: u16, name: &str) -> InodeId {
    for n in 0.. {
        let dir = mkdir(fs, fs.root(), &format!("{name}.{n}")).await;
        if dir.shard() == ShardId(shard) {
            return dir;
        }
    }
    unreachable!()
}

#[test]
fn two_nodes_that_alternate_on_a_directory_send_one_request_for_each_call() {
    crate::simulate(async || {
        let world = Testbed::start(TWO_SHARDS).await;
        let dir = source_and_far(&world, 1).await.0;
        let nodes = [world.mount_delegating("one").await, world.mount_delegating("two").await];
        costs(&world, (RPCS, 1.1, 200), async {
            for n in 0..200 {
                chmod(&nodes[n % 2], dir, n as u16).await;
            }
        })
        .await;
    });
}

#[test]
fn moves_are_replayed_after_an_outage() {
    crate::simulate(async || {
        let world = Testbed::start(TWO_SHARDS).await;
        let dirs @ (source, far) = source_and_far(&world, 4).await;
        let (node, other) = (PausedNode::mount(&world), world.mount("other").await);
        node.run(work(&node.fs, dirs, 0));
        assert!(node.fs.operations_not_sent() >= 5);
        make(&other, far, "1", pattern(1, 9)).await;
        other.unlink(ROOT, source, b"2").await.unwrap();
        assert!(matches!(node.run(node.fs.sync_names()), Err(ClientError::DelegationLost { .. })));
        let mut found = names(&other, far).await;
        found.sort();
        assert!(found.len() == 4 && read(&other, far, &found[2]).await == pattern(10, 1), "{found:?}");
        assert!(node.run(is_missing(&node.fs, far, "2")) && node.run(read(&node.fs, far, "1")) == pattern(1, 9));
        assert!(!is_missing(&other, source, "new0").await && names(&other, source).await.len() == 2);
        node.sync();
        world.assert_sound().await;
    });
}

#[test]
fn a_killed_client_loses_no_move() {
    crate::simulate(async || {
        let world = Testbed::start(TWO_SHARDS).await;
        let dirs @ (source, far) = source_and_far(&world, 28).await;
        // The kill comes before, while and after the log is sent.
        for (round, delay_us) in (0..).zip([0, 250_000, 250_500, 251_000, 252_000, 254_000, 300_000]) {
            let client = Client::start(&world, async move |fs, _| {
                work(fs, dirs, round).await;
                assert!(fs.operations_not_sent() >= 2);
            });
            let losses = client.kill_after(1, Duration::from_micros(delay_us)).await.recover(&world).await;
            assert!(losses.is_empty(), "{losses:?}");
            let other = world.mount("other").await;
            assert_eq!(names(&other, far).await.len() as u32, 4 * (round + 1));
            assert!(!is_missing(&other, source, &format!("new{round}")).await);
            other.unmount().await.unwrap();
        }
        world.assert_sound().await;
    });
}

#[test]
fn below_level_five_the_shards_make_these_moves() {
    crate::simulate(async || {
        let world = Testbed::form_at(TWO_SHARDS, Level::SERVING).await;
        world.create_filesystem().await;
        let (dirs, fs) = (source_and_far(&world, 4).await, world.mount_delegating("node").await);
        work(&fs, dirs, 0).await;
        assert_eq!((fs.operations_not_sent(), names(&fs, dirs.1).await.len()), (0, 4));
    });
}
