//! A node is paused for longer than its leases, and then stores its work.

use std::time::Duration;

use bytes::Bytes;
use forebay_client::{ClientError, Filesystem, Loss};
use forebay_testbed::directories::{directory, directory_of, leader, make, names, read};
use forebay_testbed::{Plan, TIMEOUT, Testbed, until};
use forebay_types::{Cred, InodeId, ShardId};
use forebay_wire::meta::{RenameHow, SetAttr, XattrWhen};
use forebay_wire::xattr::INCOMPLETE;
use tokio::time::sleep;

use crate::late_commits::PausedNode;

const ROOT: &Cred = &Cred::ROOT;
const RECORD: usize = 2048;

#[derive(Clone, Copy, Debug)]
enum Way {
    Write,
    /// Pages that no other node has changed since the kernel read them.
    OwnPages,
    MergedPages,
}

/// Puts a letter into one column of each record of an open file that was all dots.
async fn mark(fs: &Filesystem, (ino, size): (InodeId, usize), way: Way, (column, letter): (usize, u8)) {
    let (before, mut after) = (Bytes::from(vec![b'.'; size]), vec![b'.'; size]);
    for at in (column..size).step_by(RECORD) {
        after[at] = letter;
        if matches!(way, Way::Write) {
            fs.write(ino, at as u64, vec![letter].into()).await.unwrap();
        }
    }
    match way {
        Way::Write => {}
        Way::OwnPages => fs.write_pages(ino, 0, (before, after.into()), std::future::pending()).await.unwrap(),
        Way::MergedPages => fs.merge_pages(ino, 0, (before, after.into()), std::future::pending()).await.unwrap(),
    }
    fs.until_merged(ino).await;
}

#[test]
fn only_the_stored_bytes_of_mapped_pages_conflict() {
    use Way::*;
    crate::simulate(async || {
        let world = Testbed::start(Plan { shards: 1, ..Plan::THREE }).await;
        let (node, other) = (PausedNode::mount(&world), world.mount("other").await);
        let (dir, mut files) = (directory(&other, b"dir").await, Vec::new());
        for size in [2 * RECORD, 32 * RECORD] {
            for ways in [(OwnPages, Write), (MergedPages, Write), (Write, MergedPages), (OwnPages, MergedPages)] {
                let name = format!("{ways:?} {size}");
                files.push(((node.run(make(&node.fs, dir, &name, vec![b'.'; size].into())), size), ways, name));
            }
        }
        node.run(async {
            node.fs.sync_all().await.unwrap();
            for (file, (way, _), _) in &files {
                node.fs.open(ROOT, file.0, true, true).await.unwrap();
                let dirty = node.fs.dirty_bytes();
                mark(&node.fs, *file, *way, (10, b'a')).await;
                assert!(node.fs.dirty_bytes() > dirty);
            }
        });
        for (file, (_, way), _) in &files {
            other.open(ROOT, file.0, true, true).await.unwrap();
            mark(&other, *file, *way, (11, b'b')).await;
            other.release(file.0).await.unwrap();
        }
        for ((ino, size), _, name) in files {
            assert!(node.run(node.fs.fsync(ino)).is_ok(), "{name}");
            let record = format!("{:.<RECORD$}", "..........ab");
            assert!(read(&other, dir, &name).await == record.repeat(size / RECORD), "{name}");
        }
        node.sync();
    });
}

#[test]
fn a_file_that_another_node_has_rewritten_is_not_marked_incomplete() {
    crate::simulate(async || {
        let world = Testbed::start(Plan { shards: 1, ..Plan::THREE }).await;
        let (node, other) = (PausedNode::mount(&world), world.mount("other").await);
        let (dir, fs) = (directory(&other, b"dir").await, &node.fs);
        let files =
            [("emptied", 0), ("cut", 1)].map(|(name, size)| (node.run(make(fs, dir, name, "old".into())), size));
        node.run(async {
            fs.sync_all().await.unwrap();
            for (ino, _) in files {
                fs.open(ROOT, ino, true, true).await.unwrap();
                fs.write(ino, 0, "late".into()).await.unwrap();
            }
        });
        for (ino, size) in files {
            other.truncate(ROOT, ino, SetAttr { size: Some(size), ..SetAttr::default() }).await.unwrap();
        }
        for (ino, size) in files {
            assert!(node.run(fs.fsync(ino)).is_err());
            let error = ClientError::LeaseLost { ino };
            let marker = Loss { ino: Some(ino), entry: None, is_data: true, uid: None, error }.marker();
            let marked = node.run(fs.setxattr(&marker, ino, INCOMPLETE.as_bytes(), b"lost", XattrWhen::Always));
            assert_eq!(marked.is_ok(), size > 0);
        }
        node.sync();
    });
}

#[test]
fn a_directory_is_split_only_after_the_replay_of_its_changes() {
    rename_before_a_split(None);
}

#[test]
fn a_new_leader_that_never_saw_the_leases_awaits_the_replay_before_a_split() {
    rename_before_a_split(Some(Duration::ZERO));
}

#[test]
fn a_new_leader_learns_from_the_log_which_directories_await_a_replay() {
    rename_before_a_split(Some(Duration::from_secs(40)));
}

fn rename_before_a_split(failover_after: Option<Duration>) {
    crate::simulate(async move || {
        let mut world = Testbed::start(Plan { shards: 4, split_above: 32, ..Plan::THREE }).await;
        let (node, other) = (PausedNode::mount(&world), world.mount("other").await);
        let (dir, fs) = (directory(&other, b"dir").await, &node.fs);
        node.run(async {
            fs.reopen_ended_sessions("writer").await.unwrap();
            for n in 0..8 {
                make(fs, dir, &format!("old{n}"), "a".into()).await;
            }
            fs.sync_names().await.unwrap();
            for n in 0..8 {
                let [old, new] = ["old", "new"].map(|name| format!("{name}{n}"));
                fs.rename(ROOT, (dir, old.as_bytes()), (dir, new.as_bytes()), RenameHow::Replace).await.unwrap();
            }
            assert!(fs.operations_not_sent() >= 8);
        });
        if let Some(delay) = failover_after {
            // The node leaves the shard after 30 s.
            sleep(delay).await;
            let (host, _) = leader(&other, dir.shard()).await;
            world.kill(host);
            world.restart(host).await;
        }
        for n in 0..64 {
            make(&other, dir, &n.to_string(), "b".into()).await;
        }
        node.sync();
        until("the directory is split", TIMEOUT, async || {
            make(&other, dir, &names(&other, dir).await.len().to_string(), "b".into()).await;
            other.is_spread(dir).await.unwrap()
        })
        .await;
        assert_eq!(names(&other, dir).await.iter().filter(|name| name.starts_with("new")).count(), 8);
    });
}

#[test]
fn leadership_returns_to_a_restarted_host_only_after_the_replay() {
    crate::simulate(async || {
        let mut world = Testbed::start(Plan { shards: 1, ..Plan::THREE }).await;
        let (node, other) = (PausedNode::mount(&world), world.mount("other").await);
        let (dir, fs) = (directory(&other, b"dir").await, &node.fs);
        let ino = make(&other, dir, "file", "....".into()).await;
        node.run(async {
            fs.reopen_ended_sessions("writer").await.unwrap();
            fs.open(ROOT, ino, true, true).await.unwrap();
            fs.write(ino, 0, "aa".into()).await.unwrap();
        });
        other.open(ROOT, ino, true, true).await.unwrap();
        other.write(ino, 2, "bb".into()).await.unwrap();
        other.fsync(ino).await.unwrap();
        let (host, _) = leader(&other, dir.shard()).await;
        world.kill(host);
        let has_failed_over = async || leader(&other, dir.shard()).await.0 != host;
        until("another host leads", TIMEOUT, has_failed_over).await;
        world.restart(host).await;
        // Longer than a leader waits before it hands over.
        sleep(Duration::from_secs(60)).await;
        node.run(fs.fsync(ino)).unwrap();
        assert_eq!(read(&other, dir, "file").await, "aabb");
        node.sync();
        until("the host leads again", TIMEOUT, async || leader(&other, dir.shard()).await.0 == host).await;
    });
}

#[test]
fn a_new_directory_survives_the_removal_of_its_parent_right_after_the_replay() {
    remove_the_parent_after_a_replay(true);
}

#[test]
fn a_new_directory_without_a_parent_reaches_lost_and_found_on_another_shard() {
    remove_the_parent_after_a_replay(false);
}

fn remove_the_parent_after_a_replay(shares_shard: bool) {
    crate::simulate(async move || {
        let world = Testbed::start(Plan { shards: 2, ..Plan::THREE }).await;
        let (node, other) = (PausedNode::mount(&world), world.mount("other").await);
        let found = directory(&other, b"lost+found").await;
        let shard = ShardId(found.shard().0 ^ u16::from(!shares_shard));
        let (dir, fs) = (directory_of(&other, shard).await, &node.fs);
        let tree = node.run(async {
            for n in 0..8 {
                make(fs, dir, &n.to_string(), "a".into()).await;
            }
            fs.sync_all().await.unwrap();
            let tree = fs.mkdir(ROOT, dir, b"tree", 0o755).await.unwrap().ino;
            fs.mkdir(ROOT, tree, b"leaf", 0o755).await.unwrap();
            assert!(fs.operations_not_sent() >= 2);
            tree
        });
        // With both names taken, the shard creates it without one.
        let aside = format!("tree.conflict-{}", tree.0);
        for name in ["tree", &aside] {
            make(&other, dir, name, "b".into()).await;
        }
        while other.getattr(tree).await.is_err() {
            // The node runs for at most one request at a time.
            node.run(tokio::task::yield_now());
            sleep(Duration::from_millis(5)).await;
        }
        for name in names(&other, dir).await {
            other.unlink(ROOT, dir, name.as_bytes()).await.unwrap();
        }
        for name in names(&other, other.root()).await.iter().filter(|name| *name != "lost+found") {
            other.rmdir(ROOT, other.root(), name.as_bytes()).await.unwrap();
        }
        assert!(node.run(fs.sync_all()).is_err());
        assert_eq!(names(&other, found).await, [aside]);
        assert_eq!(names(&other, tree).await, ["leaf"]);
        assert_eq!(other.origin_of(tree).await.unwrap(), found);
        node.sync();
    });
}
