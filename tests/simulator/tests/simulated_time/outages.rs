//! A node is paused for longer than its leases, and then stores its work.

use bytes::Bytes;
use forebay_client::{ClientError, Filesystem, Loss};
use forebay_testbed::directories::{directory, make, names, read};
use forebay_testbed::{Plan, TIMEOUT, Testbed, until};
use forebay_types::{Cred, InodeId};
use forebay_wire::meta::{RenameHow, SetAttr, XattrWhen};
use forebay_wire::xattr::INCOMPLETE;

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
    crate::simulate(async || {
        let world = Testbed::start(Plan { shards: 4, split_above: 32, ..Plan::THREE }).await;
        let (node, other) = (PausedNode::mount(&world), world.mount("other").await);
        let (dir, fs) = (directory(&other, b"dir").await, &node.fs);
        node.run(async {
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
