//! Prefetch of names, opens, directory listings and attributes.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use forebay_client::{ClientError, Filesystem, InvalidationListener};
use forebay_testbed::directories::{directory, make, names_by};
use forebay_testbed::files::pattern;
use forebay_testbed::{Plan, Testbed, until};
use forebay_types::{Cred, Errno, InodeId};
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

/// Creates empty files named by their numbers.
async fn numbered(fs: &Filesystem, dir: InodeId, count: usize) -> Vec<InodeId> {
    let mut made = Vec::new();
    for n in 0..count {
        made.push(fs.create(&ROOT, dir, n.to_string().as_bytes(), NewNode::File, 0o644, true).await.unwrap().attr.ino);
    }
    fs.sync_all().await.unwrap();
    made
}

/// Looks up the files that [`numbered`] created, and returns the number of RPCs.
async fn stat_all(fs: &Filesystem, cred: &Cred, dir: InodeId, made: &[InodeId]) -> u64 {
    let before = fs.cluster().answers();
    for (n, ino) in made.iter().enumerate() {
        assert_eq!(fs.lookup(cred, dir, n.to_string().as_bytes()).await.unwrap().ino, *ino, "{n}");
    }
    fs.cluster().answers() - before
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lookups_without_a_listing_share_rpcs_and_see_later_changes() {
    let world = Testbed::start(Plan::THREE).await;
    let writer = world.mount_delegating("writer").await;
    let dir = directory(&writer, b"d").await;
    let made = numbered(&writer, dir, 1000).await;
    // For the first reader, the writer still holds every file exclusively.
    let readers = [world.mount("first").await, world.mount("second").await];
    for reader in &readers {
        let asked = stat_all(reader, &ROOT, dir, &made[..900]).await;
        assert!(asked <= 90, "{asked} RPCs for 900 files");
    }
    assert!(readers[1].has_lease(made[990]), "the files changed below are prefetched");
    writer.set(&ROOT, made[990], SetAttr { mode: Some(0o600), ..SetAttr::default() }).await.unwrap();
    for reader in &readers {
        assert_eq!(reader.lookup(&ROOT, dir, b"990").await.unwrap().mode, 0o600);
    }
    writer.rename(&ROOT, (dir, b"991"), (dir, b"992"), RenameHow::Replace).await.unwrap();
    for reader in &readers {
        assert_eq!(reader.lookup(&ROOT, dir, b"992").await.unwrap().ino, made[991]);
        assert!(matches!(reader.lookup(&ROOT, dir, b"991").await, Err(ClientError::Posix(Errno::NoEntry))));
    }
}

/// Stands in for a kernel that checks search permissions and caches nothing.
struct CheckingKernel;

impl InvalidationListener for CheckingKernel {
    fn forget(&self, _: InodeId) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(async {})
    }

    fn forget_names(&self, _: InodeId) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(async {})
    }

    fn checks_permissions(&self) -> bool {
        true
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn name_prefetch_needs_the_callers_permissions() {
    let world = Testbed::start(Plan::THREE).await;
    let (writer, user) = (world.mount_delegating("writer").await, Cred { uid: 1000, gid: 1000, groups: Vec::new() });
    let mount = world.mount("mount").await;
    mount.set_invalidation_listener(Arc::new(CheckingKernel));
    for (name, mode, is_readable) in [("readable", 0o755, true), ("searchable", 0o711, false)] {
        let dir = writer.mkdir(&ROOT, writer.root(), name.as_bytes(), mode).await.unwrap().ino;
        let made = numbered(&writer, dir, 60).await;
        let asked = stat_all(&mount, &user, dir, &made).await;
        assert_eq!(asked < 60, is_readable, "{asked} RPCs in {name}");
    }
    // Without a kernel above the client, entries prefetched for one user do not answer another.
    let dir = writer.mkdir(&ROOT, writer.root(), b"private", 0o700).await.unwrap().ino;
    let (made, plain) = (numbered(&writer, dir, 60).await, world.mount("plain").await);
    assert!(stat_all(&plain, &ROOT, dir, &made[..50]).await < 50);
    assert!(matches!(plain.lookup(&user, dir, b"55").await, Err(ClientError::Posix(Errno::Access))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_prefetch_stays_ahead_of_its_reader() {
    let world = Testbed::start(Plan::THREE).await;
    let (writer, reader) = (world.mount_delegating("writer").await, world.mount("reader").await);
    let dir = directory(&writer, b"d").await;
    let mut made = Vec::new();
    for n in 0..FILES {
        made.push(make(&writer, dir, &n.to_string(), pattern(100 + n, n as u32)).await);
    }
    writer.unmount().await.unwrap();
    // A batch has 128 files. The reader never reaches the end of one before the next has arrived.
    for (read, prefetched) in [(0..2, 100), (2..100, 200), (100..200, 330)] {
        for n in read {
            if look(&reader, dir, n).await {
                // The client has a batch's leases before it has recorded its opens, and no event announces those.
                tokio::time::sleep(PAUSE).await;
            }
        }
        until("the next batch is prefetched", SOON, async || reader.has_lease(made[prefetched])).await;
    }
}
