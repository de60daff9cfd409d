//! Directory delegation: a client works locally, and other clients see no difference.

use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_client::{ClientOptions, Filesystem};
use forebay_testbed::directories::{directory, leader, make, names, read};
use forebay_testbed::{Plan, Testbed, until};
use forebay_types::{Attr, Cred, Errno, InodeId, Timestamp};
use forebay_wire::meta::{NewNode, RenameHow, SetAttr, SetTime};

const ROOT: Cred = Cred::ROOT;
const FILES: usize = 300;

fn content(n: usize) -> Bytes {
    Bytes::from(vec![n as u8; 1 + n * 7])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn local_operations_are_visible_to_other_clients() {
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let (one, other) = (world.mount_delegating("one").await, world.mount_delegating("other").await);
    let dir = directory(&one, b"d").await;
    for n in 0..FILES {
        make(&one, dir, &format!("f{n}"), content(n)).await;
    }
    assert!(one.operations_not_sent() > 0, "nothing ran locally");
    // Remove, rename and change some of the files, all before any shard has seen them.
    for n in (0..FILES).step_by(3) {
        one.unlink(&ROOT, dir, format!("f{n}").as_bytes()).await.unwrap();
    }
    for n in (1..FILES).step_by(3) {
        let (from, to) = (format!("f{n}"), format!("g{n}"));
        one.rename(&ROOT, (dir, from.as_bytes()), (dir, to.as_bytes()), RenameHow::NoReplace).await.unwrap();
    }
    let mut seen: Vec<Attr> = Vec::new();
    for n in (2..FILES).step_by(3) {
        let ino = one.lookup(&ROOT, dir, format!("f{n}").as_bytes()).await.unwrap().ino;
        let set = SetAttr { mode: Some(0o600), mtime: Some(SetTime::Now), uid: Some(n as u32), ..SetAttr::default() };
        one.set(&ROOT, ino, set).await.unwrap();
        // Its data may still be queued for a shared stripe, and the write-back changes the attributes again.
        one.flush(ino).await.unwrap();
        seen.push(one.getattr(ino).await.unwrap());
    }
    let listed = names(&one, dir).await;
    assert_eq!(names(&other, dir).await, listed, "the same names in the same order");
    assert_eq!(one.operations_not_sent(), 0, "they were asked for");
    for attr in seen {
        assert_eq!(other.getattr(attr.ino).await.unwrap(), attr);
    }
    for n in 0..FILES {
        match n % 3 {
            0 => {
                let found = other.lookup(&ROOT, dir, format!("f{n}").as_bytes()).await;
                assert_eq!(found.err().map(|error| error.errno()), Some(Errno::NoEntry));
            }
            1 => assert_eq!(read(&other, dir, &format!("g{n}")).await, content(n)),
            _ => assert_eq!(read(&other, dir, &format!("f{n}")).await, content(n)),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_alternating_in_a_directory_always_agree() {
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let (one, other) = (world.mount_delegating("one").await, world.mount_delegating("other").await);
    let dir = directory(&one, b"d").await;
    let mut expected = Vec::new();
    for round in 0..30 {
        let (here, there) = if round % 2 == 0 { (&one, &other) } else { (&other, &one) };
        for n in 0..=round % 4 {
            let name = format!("f{round}-{n}");
            make(here, dir, &name, content(n + 1)).await;
            expected.push(name);
        }
        if round % 5 == 4 {
            let place = expected.iter().position(|name| name.starts_with('f')).unwrap();
            let name = expected.remove(place);
            there.unlink(&ROOT, dir, name.as_bytes()).await.unwrap();
        }
        let sub = format!("d{round}");
        here.mkdir(&ROOT, dir, sub.as_bytes(), 0o755).await.unwrap();
        expected.push(sub);
        assert_eq!(names(there, dir).await, expected, "round {round}");
        assert_eq!(names(here, dir).await, expected, "round {round}");
    }
}

/// Without time slices, a contended directory is never leased, and each file costs four RPCs and a commit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_creators_get_time_slices_of_a_directory() {
    const EACH: u32 = 3000;
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let (one, other) = (world.mount_delegating("one").await, world.mount_delegating("other").await);
    let dir = directory(&one, b"d").await;
    let asked = || one.cluster().answers() + other.cluster().answers();
    let before = asked();
    let work = async |fs: &Filesystem, who: &str| {
        for n in 0..EACH {
            let name = format!("{who}{n}");
            fs.lookup(&ROOT, dir, name.as_bytes()).await.unwrap_err();
            fs.create(&ROOT, dir, name.as_bytes(), NewNode::File, 0o644, true).await.unwrap();
        }
    };
    tokio::join!(work(&one, "a"), work(&other, "b"));
    let asked = asked() - before;
    assert!(asked < u64::from(EACH), "{asked} requests for {} files", 2 * EACH);
    let found = names(&one, dir).await;
    assert_eq!((found.len(), names(&other, dir).await == found), (2 * EACH as usize, true));
}

/// Reads a file as an application would. Returns its previous access time.
async fn access(fs: &Filesystem, ino: InodeId) -> Timestamp {
    let before = fs.getattr(ino).await.unwrap().atime;
    fs.open(&ROOT, ino, true, false).await.unwrap();
    fs.accessed(ino);
    fs.read(ino, 0, 1 << 20).await.unwrap();
    fs.release(ino).await.unwrap();
    assert!(fs.getattr(ino).await.unwrap().atime > before);
    before
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn access_times_are_sent_lazily() {
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let (one, other) = (world.mount_delegating("one").await, world.mount_delegating("other").await);
    let dir = directory(&one, b"d").await;
    let mut files = Vec::new();
    for name in ["left", "changed", "moved", "removed"] {
        files.push(make(&one, dir, name, content(9)).await);
    }
    one.sync_all().await.unwrap();
    let mut before = Vec::new();
    for ino in &files {
        before.push(access(&one, *ino).await);
    }
    assert_eq!(one.operations_not_sent(), 0, "access times are being sent");
    one.set(&ROOT, files[1], SetAttr { mode: Some(0o600), ..SetAttr::default() }).await.unwrap();
    one.rename(&ROOT, (dir, b"moved"), (dir, b"there"), RenameHow::Replace).await.unwrap();
    one.unlink(&ROOT, dir, b"removed").await.unwrap();
    for (ino, before) in files.iter().zip(before).take(3) {
        assert!(one.getattr(*ino).await.unwrap().atime > before);
        // The access time is sent after the lease is released, and no request waits for it.
        let end = Instant::now() + Duration::from_secs(20);
        other.getattr(*ino).await.unwrap();
        let uncached =
            world.mount_delegating_with("uncached", ClientOptions { leases: false, ..ClientOptions::default() }).await;
        while uncached.getattr(*ino).await.unwrap().atime <= before {
            assert!(Instant::now() < end, "{ino} was not read as far as others know");
            // Poll, because a shard does not notify clients of a new access time.
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_file_survives_unlink_by_another_client() {
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let (one, other) = (world.mount_delegating("one").await, world.mount_delegating("other").await);
    let dir = directory(&one, b"d").await;
    let made = one.create_open(&ROOT, dir, b"f", 0o600.into(), true).await.unwrap().attr.ino;
    one.write(made, 0, "kept".into()).await.unwrap();
    other.unlink(&ROOT, dir, b"f").await.unwrap();
    assert_eq!(one.read(made, 0, 100).await.unwrap(), "kept");
    assert_eq!(one.getattr(made).await.unwrap().nlink, 0);
    one.write(made, 4, " on".into()).await.unwrap();
    one.fsync(made).await.unwrap();
    assert_eq!(one.read(made, 0, 100).await.unwrap(), "kept on");
    one.release(made).await.unwrap();
    // The same if the client itself unlinks a file that is open only locally.
    let made = one.create_open(&ROOT, dir, b"g", 0o600.into(), true).await.unwrap().attr.ino;
    one.unlink(&ROOT, dir, b"g").await.unwrap();
    one.write(made, 0, "kept".into()).await.unwrap();
    one.fsync(made).await.unwrap();
    assert_eq!(one.read(made, 0, 100).await.unwrap(), "kept");
    one.release(made).await.unwrap();
    assert!(names(&other, dir).await.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rmdir_sees_entries_that_are_still_local() {
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let (one, other) = (world.mount_delegating("one").await, world.mount_delegating("other").await);
    let dir = directory(&one, b"d").await;
    make(&one, dir, "f", content(1)).await;
    for fs in [&one, &other] {
        let removed = fs.rmdir(&ROOT, fs.root(), b"d").await;
        assert_eq!(removed.err().map(|error| error.errno()), Some(Errno::NotEmpty));
    }
    assert_eq!(names(&other, dir).await, ["f"]);
    // Moved with what is in it, and emptied, it goes.
    other.rename(&ROOT, (one.root(), b"d"), (one.root(), b"e"), RenameHow::Replace).await.unwrap();
    make(&one, dir, "g", content(2)).await;
    for name in [b"f", b"g"] {
        one.unlink(&ROOT, dir, name).await.unwrap();
    }
    other.rmdir(&ROOT, one.root(), b"e").await.unwrap();
}

/// The same for a subdirectory on its parent's shard, where the operation needs no cross-shard transaction.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn same_shard_rmdir_and_rename_revoke_the_delegation() {
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let (one, other) = (world.mount_delegating("one").await, world.mount_delegating("other").await);
    let dir = directory(&one, b"d").await;
    make(&one, dir, "first", content(1)).await;
    let below = one.mkdir(&ROOT, dir, b"sub", 0o755).await.unwrap().ino;
    assert_eq!(below.shard(), dir.shard(), "it was created locally");
    // This revokes the parent's delegation, but not the subdirectory's.
    assert_eq!(names(&other, dir).await, ["first", "sub"]);
    assert_eq!(one.operations_not_sent(), 0);
    make(&one, below, "f", content(2)).await;
    assert!(one.operations_not_sent() > 0, "it is delegated still");
    let removed = other.rmdir(&ROOT, dir, b"sub").await;
    assert_eq!(removed.err().map(|error| error.errno()), Some(Errno::NotEmpty));
    make(&one, below, "g", content(3)).await;
    other.rename(&ROOT, (dir, b"sub"), (dir, b"moved"), RenameHow::Replace).await.unwrap();
    make(&one, below, "h", content(4)).await;
    assert_eq!(one.getattr(below).await.unwrap(), other.getattr(below).await.unwrap());
    assert_eq!(names(&other, below).await, ["f", "g", "h"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_crash_keeps_synced_operations_and_their_order() {
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let (one, other) = (world.mount_delegating("one").await, world.mount_delegating("other").await);
    let dir = directory(&one, b"d").await;
    for n in 0..50 {
        make(&one, dir, &format!("f{n}"), content(n)).await;
    }
    let last = one.lookup(&ROOT, dir, b"f49").await.unwrap().ino;
    one.fsync(last).await.unwrap();
    for n in 50..100 {
        make(&one, dir, &format!("f{n}"), content(n)).await;
    }
    one.abandon().await;
    drop(one);
    let found = names(&other, dir).await;
    assert!(found.len() >= 50, "{found:?}");
    let expected: Vec<String> = (0..found.len()).map(|n| format!("f{n}")).collect();
    assert_eq!(found, expected, "without gaps");
    for (n, name) in found.iter().enumerate() {
        assert_eq!(read(&other, dir, name).await, content(n));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_failure_loses_no_local_operations() {
    let mut world = Testbed::start(Plan::SIX).await;
    let one = world.mount_delegating("one").await;
    let dir = directory(&one, b"d").await;
    for round in 0..3 {
        for n in 0..100 {
            make(&one, dir, &format!("f{round}-{n}"), content(n)).await;
        }
        let (leader, _) = leader(&one, dir.shard()).await;
        let sync = one.clone();
        let syncing = tokio::spawn(async move { sync.sync_names().await });
        world.kill(leader);
        for n in 100..200 {
            make(&one, dir, &format!("f{round}-{n}"), content(n)).await;
        }
        syncing.await.unwrap().unwrap();
        one.sync_names().await.unwrap();
        world.restart(leader).await;
    }
    let other = world.mount("other").await;
    assert_eq!(names(&other, dir).await.len(), 600);
    for (round, n) in [(0, 0), (1, 150), (2, 199)] {
        assert_eq!(read(&other, dir, &format!("f{round}-{n}")).await, content(n));
    }
    tokio::time::timeout(Duration::from_secs(60), one.unmount()).await.unwrap().unwrap();
}

/// A long poll that waits for its full time leaves a lease at most 6.5 s, so more than that takes an explicit renewal.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lease_is_renewed_while_dentries_are_handed_out() {
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let one = world.mount_delegating("one").await;
    let dir = directory(&one, b"d").await;
    make(&one, dir, "f", content(1)).await;
    let file = one.lookup(&ROOT, dir, b"f").await.unwrap();
    let (target, long, within) = (Some((file.ino, file.kind)), Duration::from_secs(7), Duration::from_secs(30));
    until("the lease is not new any more", within, async || one.entry_ttl(dir, b"f", target) < long).await;
    until("it is renewed", within, async || one.delegated_entry_ttl(dir, b"f", Some(file.ino)) > Some(long)).await;
}
