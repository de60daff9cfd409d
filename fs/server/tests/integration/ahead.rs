//! Prefetch of opens, directory listings and attributes.

use std::time::Duration;

use forebay_client::Filesystem;
use forebay_testbed::directories::{directory, make, names_by};
use forebay_testbed::files::pattern;
use forebay_testbed::{Plan, Testbed};
use forebay_types::{Cred, InodeId};
use forebay_wire::meta::{NewNode, RenameHow, SetAttr};
use tokio::time::Instant;

const ROOT: Cred = Cred::ROOT;
const FILES: usize = 400;
/// Entries per `readdir`, as a mount requests them.
const PAGE: u32 = 1024;
/// Shorter than the timeout of a deferred close, and much longer than a revocation takes.
const SOON: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(20);

/// Opens, reads and closes a file. Returns whether the lookup or the open needed an RPC.
async fn look(fs: &Filesystem, dir: InodeId, n: usize) -> bool {
    let before = fs.cluster().answers();
    let file = fs.lookup(&ROOT, dir, n.to_string().as_bytes()).await.unwrap();
    fs.open(&ROOT, file.ino, true, false).await.unwrap();
    let asked = fs.cluster().answers() > before;
    let content = pattern(100 + n, n as u32);
    assert!(fs.read(file.ino, 0, 1 << 20).await.unwrap() == content, "{n} is not what was written");
    fs.release(file.ino).await.unwrap();
    asked
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn opens_are_prefetched_and_do_not_pin_removed_files() {
    let world = Testbed::start(Plan::SIX).await;
    let writer = world.mount("writer").await;
    let empty = writer.statfs().await.unwrap().used_inodes;
    let dir = directory(&writer, b"pictures").await;
    for n in 0..FILES {
        make(&writer, dir, &n.to_string(), pattern(100 + n, n as u32)).await;
    }
    writer.sync_all().await.unwrap();
    let reader = world.mount("reader").await;
    let mut asked = 0;
    for n in 0..FILES {
        asked += usize::from(look(&reader, dir, n).await);
    }
    assert!(asked < FILES / 2, "{asked} of {FILES} files needed an RPC");
    // This includes prefetched files, which the shard considers open although no application opened them.
    for n in 0..FILES {
        writer.unlink(&ROOT, dir, n.to_string().as_bytes()).await.unwrap();
    }
    writer.rmdir(&ROOT, writer.root(), b"pictures").await.unwrap();
    let until = Instant::now() + SOON;
    while writer.statfs().await.unwrap().used_inodes > empty {
        assert!(Instant::now() < until, "removed files are not kept open");
        // Poll, because clients are not notified when an inode is freed.
        tokio::time::sleep(PAUSE).await;
    }
    reader.unmount().await.unwrap();
    writer.unmount().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prefetched_listings_reflect_later_changes() {
    let world = Testbed::start(Plan::SIX).await;
    let (writer, reader) = (world.mount("writer").await, world.mount("reader").await);
    let top = directory(&writer, b"tree").await;
    let mut below = Vec::new();
    for n in 0..60 {
        let dir = writer.mkdir(&ROOT, top, n.to_string().as_bytes(), 0o755).await.unwrap().ino;
        make(&writer, dir, "old", pattern(10, n)).await;
        below.push(dir);
    }
    writer.sync_all().await.unwrap();
    assert_eq!(names_by(&reader, top, PAGE).await.len(), below.len());
    for (n, dir) in below.iter().enumerate() {
        // By now the listings of this directory and its next siblings are prefetched.
        let expected = match n % 4 {
            0 => {
                make(&writer, *dir, "new", pattern(10, 7)).await;
                vec!["old", "new"]
            }
            1 => {
                writer.unlink(&ROOT, *dir, b"old").await.unwrap();
                vec![]
            }
            2 => {
                reader.rename(&ROOT, (*dir, b"old"), (*dir, b"mine"), RenameHow::Replace).await.unwrap();
                vec!["mine"]
            }
            _ => vec!["old"],
        };
        assert_eq!(names_by(&reader, *dir, PAGE).await, expected, "{n}");
    }
    reader.unmount().await.unwrap();
    writer.unmount().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn prefetched_attributes_are_current() {
    let world = Testbed::start(Plan::SIX).await;
    let (one, other) = (world.mount_delegating("one").await, world.mount("other").await);
    let dir = directory(&one, b"d").await;
    for n in 0..300 {
        one.create(&ROOT, dir, format!("f{n}").as_bytes(), NewNode::File, 0o600 + n as u16 % 8, true).await.unwrap();
    }
    let (listed, _) = other.readdir(&ROOT, dir, 2, 1000, false).await.unwrap();
    assert!(listed.len() == 300 && listed.iter().all(|entry| entry.attr.is_none()));
    // The prefetch batch will include a removed file.
    one.unlink(&ROOT, dir, b"f200").await.unwrap();
    for (n, entry) in listed.iter().enumerate() {
        match other.getattr(entry.ino).await {
            Ok(attr) => assert_eq!((attr.ino, attr.mode & 0o777), (entry.ino, 0o600 + n as u16 % 8), "{n}"),
            Err(error) => assert!(n == 200, "{n}: {error}"),
        }
    }
    let set = SetAttr { mode: Some(0o444), ..SetAttr::default() };
    one.set(&ROOT, listed[299].ino, set).await.unwrap();
    assert_eq!(other.getattr(listed[299].ino).await.unwrap().mode & 0o777, 0o444);
    assert!(other.getattr(listed[200].ino).await.is_err());
}
