//! Page cache write-back of data changed through `mmap`, where there is no system call in which to block the
//! application.

use bytes::Bytes;
use forebay_client::{ClientOptions, Filesystem};
use forebay_testbed::directories::directory;
use forebay_testbed::files::pattern;
use forebay_testbed::{Plan, TIMEOUT, Testbed};
use forebay_types::{Cred, InodeId};
use futures::StreamExt;

const ROOT: Cred = Cred::ROOT;
/// The client's dirty limit.
const LIMIT: u64 = 4 << 20;
const REQUEST: usize = 256 << 10;
const REQUESTS: usize = 192;
/// Write-back requests that the kernel keeps in flight.
const AT_ONCE: usize = 8;

fn options() -> ClientOptions {
    ClientOptions { dirty_limit_bytes: LIMIT, ..ClientOptions::default() }
}

/// Sends write-back requests, [`AT_ONCE`] at a time. Returns the client's peak dirty bytes.
async fn write_back(fs: &Filesystem, ino: InodeId, content: &Bytes, requests: impl Iterator<Item = usize>) -> u64 {
    let write = |n: usize| {
        let part = content.slice(n * REQUEST..(n + 1) * REQUEST);
        async move {
            let pages = (vec![0; REQUEST].into(), part);
            fs.write_pages(ino, (n * REQUEST) as u64, pages, std::future::pending()).await.unwrap();
            fs.dirty_bytes()
        }
    };
    futures::stream::iter(requests).map(write).buffer_unordered(AT_ONCE).fold(0, async |most, one| most.max(one)).await
}

/// Whether another client reads the expected contents.
async fn is_there(world: &Testbed, ino: InodeId, content: &Bytes) -> bool {
    let fs = world.mount("reader").await;
    fs.open(&ROOT, ino, true, false).await.unwrap();
    for n in 0..REQUESTS {
        let part = content.slice(n * REQUEST..(n + 1) * REQUEST);
        if fs.read(ino, (n * REQUEST) as u64, REQUEST as u32).await.unwrap() != part {
            return false;
        }
    }
    true
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn page_write_back_is_throttled_at_the_dirty_limit() {
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let fs = world.mount_delegating_with("one", options()).await;
    let dir = directory(&fs, b"d").await;
    let ino = fs.create_open(&ROOT, dir, b"f", 0o644.into(), true).await.unwrap().attr.ino;
    let content = pattern(REQUESTS * REQUEST, 1);
    let most = write_back(&fs, ino, &content, 0..REQUESTS).await;
    assert!(most > 0 && most <= LIMIT + (AT_ONCE * REQUEST) as u64, "{most} bytes were dirty, {LIMIT} may be");
    assert!(is_there(&world, ino, &content).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_clients_over_the_dirty_limit_do_not_deadlock() {
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let one = world.mount_delegating_with("one", options()).await;
    let other = world.mount_delegating_with("other", options()).await;
    let dir = directory(&one, b"d").await;
    let ino = one.create_open(&ROOT, dir, b"f", 0o644.into(), true).await.unwrap().attr.ino;
    assert_eq!(other.lookup(&ROOT, dir, b"f").await.unwrap().ino, ino);
    other.open(&ROOT, ino, true, true).await.unwrap();
    let content = pattern(REQUESTS * REQUEST, 2);
    let both = async {
        tokio::join!(
            write_back(&one, ino, &content, (0..REQUESTS).step_by(2)),
            write_back(&other, ino, &content, (1..REQUESTS).step_by(2))
        )
    };
    tokio::time::timeout(TIMEOUT, both).await.expect("neither waits for the other");
    one.fsync(ino).await.unwrap();
    other.fsync(ino).await.unwrap();
    assert!(is_there(&world, ino, &content).await);
}
