//! Write-back after close: it is invisible to other clients, quotas hold within their bound, and data that cannot be
//! written yet is kept.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use forebay_client::{Allocation, ClientError, ClientOptions, Filesystem};
use forebay_testbed::directories::{directory, names, read};
use forebay_testbed::files::pattern;
use forebay_testbed::{Plan, TIMEOUT, Testbed};
use forebay_types::{ByteRange, Cred, Errno, InodeId, Limits, Owner, Quota, Timestamp};
use forebay_wire::meta::{QuotaChange, RenameHow, SetAttr, SetTime};
use tokio::time::Instant;

const ROOT: Cred = Cred::ROOT;
const FILES: u32 = 120;
const BYTES: usize = 100 << 10;
/// Timeout for erasing unreferenced chunks. Much longer than the grace period for readers.
const ERASED_WITHIN: Duration = Duration::from_secs(4 * forebay_meta::ERASE_GRACE_SECS as u64);
/// A closed file reaches its shard within this time, even if no client requests it.
const BEHIND: Duration = Duration::from_secs(5);
/// Polling interval. Every polling loop has a deadline.
const PAUSE: Duration = Duration::from_millis(20);

/// Creates a small file as an application would: open, write, close.
async fn make(fs: &Filesystem, cred: &Cred, dir: InodeId, name: &str, content: Bytes) -> Result<InodeId, ClientError> {
    let ino = fs.create_open(cred, dir, name.as_bytes(), 0o644.into(), true).await?.attr.ino;
    let written = fs.write(ino, 0, content).await;
    let closed = fs.close(ino).await;
    fs.release(ino).await?;
    written.and(closed).map(|()| ino)
}

async fn wait_clean(fs: &Filesystem) {
    let until = Instant::now() + TIMEOUT;
    while fs.dirty_bytes() > 0 {
        assert!(Instant::now() < until, "{} bytes are not written back", fs.dirty_bytes());
        tokio::time::sleep(PAUSE).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closed_files_are_visible_to_all_clients() {
    let world = Testbed::start(Plan::SIX).await;
    let (one, other) = (world.mount_delegating("one").await, world.mount_delegating("other").await);
    let dir = directory(&one, b"d").await;
    for n in 0..FILES {
        make(&one, &ROOT, dir, &format!("f{n}"), pattern(BYTES, n)).await.unwrap();
    }
    assert!(one.dirty_bytes() > 0, "every file was waited for");
    // Remove, replace and rewrite some of the files while their data is in flight.
    for n in (0..FILES).step_by(4) {
        one.unlink(&ROOT, dir, format!("f{n}").as_bytes()).await.unwrap();
    }
    for n in (1..FILES).step_by(4) {
        let (from, to) = (format!("f{n}"), format!("f{}", n + 1));
        one.rename(&ROOT, (dir, from.as_bytes()), (dir, to.as_bytes()), RenameHow::Replace).await.unwrap();
    }
    for n in (3..FILES).step_by(4) {
        let ino = one.lookup(&ROOT, dir, format!("f{n}").as_bytes()).await.unwrap().ino;
        one.open(&ROOT, ino, true, true).await.unwrap();
        one.write(ino, 10, "anew".into()).await.unwrap();
        one.close(ino).await.unwrap();
        one.release(ino).await.unwrap();
    }
    for n in 0..FILES {
        let expected = match n % 4 {
            0 | 1 => continue,
            2 => pattern(BYTES, n - 1),
            _ => {
                let mut content = pattern(BYTES, n).to_vec();
                content[10..14].copy_from_slice(b"anew");
                content.into()
            }
        };
        for fs in [&one, &other] {
            assert!(read(fs, dir, &format!("f{n}")).await == expected, "f{n}");
        }
    }
    assert_eq!(names(&other, dir).await.len(), FILES as usize / 2);
    wait_clean(&one).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tiny_files_are_cached_by_their_writer_and_never_stale() {
    const SMALL: usize = 3901;
    let world = Testbed::start(Plan::SIX).await;
    let options = ClientOptions { read_around_bytes: 64 << 20, ..ClientOptions::default() };
    let (one, other) = (world.mount_delegating_with("one", options).await, world.mount("other").await);
    let dir = directory(&one, b"d").await;
    for n in 0..=FILES {
        make(&one, &ROOT, dir, &format!("f{n}"), pattern(SMALL, n)).await.unwrap();
    }
    wait_clean(&one).await;
    assert!(one.read_around_usage() > 0);
    let last = other.lookup(&ROOT, dir, format!("f{FILES}").as_bytes()).await.unwrap().ino;
    other.open(&ROOT, last, true, true).await.unwrap();
    other.write(last, 0, pattern(SMALL, 0)).await.unwrap();
    other.release(last).await.unwrap();
    for n in 0..=FILES {
        assert!(read(&one, dir, &format!("f{n}")).await == pattern(SMALL, n % FILES), "f{n}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_closed_together_share_stripes() {
    let world = Testbed::start(Plan::SIX).await;
    let (one, other) = (world.mount_delegating("one").await, world.mount("other").await);
    let dir = directory(&one, b"d").await;
    let mut files = Vec::new();
    // Generated first: files share a stripe only if they are closed faster than drives store them.
    let contents: Vec<_> = (0..FILES).map(|n| pattern(BYTES, n)).collect();
    for (n, content) in contents.into_iter().enumerate() {
        files.push(make(&one, &ROOT, dir, &format!("f{n}"), content).await.unwrap());
    }
    wait_clean(&one).await;
    let mut stripes = BTreeSet::new();
    for ino in files {
        let (_, extents) = one.mover().extents_of(ino, ByteRange::new(0, BYTES as u64)).await.unwrap();
        stripes.extend(extents.iter().filter_map(|extent| extent.location.stripe()).map(|at| at.stripe));
    }
    assert!(stripes.len() < FILES as usize / 2, "{FILES} files are in {} stripes", stripes.len());
    for n in 0..FILES {
        assert!(read(&other, dir, &format!("f{n}")).await == pattern(BYTES, n), "f{n}");
    }
}

/// Watches the shards' usage counters, because looking at the file itself would force a flush.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closed_file_reaches_its_shard_within_five_seconds() {
    let world = Testbed::start(Plan::SIX).await;
    let (one, watcher) = (world.mount_delegating("one").await, world.mount("watcher").await);
    let dir = directory(&one, b"d").await;
    for (n, bytes) in [100, BYTES, 3 << 20].into_iter().enumerate() {
        let before = watcher.usage().await.unwrap();
        make(&one, &ROOT, dir, &format!("f{n}"), pattern(bytes, n as u32)).await.unwrap();
        let closed = Instant::now();
        loop {
            let now = watcher.usage().await.unwrap();
            if now.inodes > before.inodes && now.bytes >= before.bytes + bytes as u64 {
                break;
            }
            assert!(closed.elapsed() < BEHIND, "{bytes} bytes: {now:?} after {:?}", closed.elapsed());
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// This happens when the page cache writes back a mapped page late.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dirty_data_of_a_removed_file_does_not_fail_sync() {
    let world = Testbed::start(Plan::SIX).await;
    for fs in [world.mount_delegating("one").await, world.mount("other").await] {
        let dir = directory(&fs, fs.session().0.to_string().as_bytes()).await;
        let ino = make(&fs, &ROOT, dir, "gone", pattern(BYTES, 1)).await.unwrap();
        wait_clean(&fs).await;
        fs.write(ino, 0, pattern(BYTES, 2)).await.unwrap();
        fs.unlink(&ROOT, dir, b"gone").await.unwrap();
        fs.sync_all().await.unwrap();
        assert_eq!(fs.dirty_bytes(), 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attributes_set_before_close_survive_write_back() {
    let world = Testbed::start(Plan::SIX).await;
    let (one, other) = (world.mount_delegating("one").await, world.mount_delegating("other").await);
    let dir = directory(&one, b"d").await;
    let then = Timestamp { secs: 1_000_000_000, nanos: 7 };
    for n in 0..FILES {
        let name = format!("f{n}");
        let ino = one.create_open(&ROOT, dir, name.as_bytes(), 0o600.into(), true).await.unwrap().attr.ino;
        one.write(ino, 0, pattern(BYTES, n)).await.unwrap();
        let before = one.dirty_bytes();
        let set = SetAttr { mtime: Some(SetTime::At(then)), mode: Some(0o4750), uid: Some(77), ..SetAttr::default() };
        let set = one.set(&ROOT, ino, set).await.unwrap();
        assert!(n > 0 || one.dirty_bytes() == before, "it was waited for");
        assert_eq!((set.mtime, set.mode, set.uid, set.size), (then, 0o4750, 77, BYTES as u64));
        one.close(ino).await.unwrap();
        one.release(ino).await.unwrap();
    }
    for n in 0..FILES {
        let name = format!("f{n}");
        let attr = other.lookup(&ROOT, dir, name.as_bytes()).await.unwrap();
        assert_eq!((attr.mtime, attr.mode, attr.uid, attr.size), (then, 0o4750, 77, BYTES as u64), "{name}");
        assert!(read(&other, dir, &name).await == pattern(BYTES, n), "{name}");
    }
}

/// Copying tools preallocate a file under a temporary name, write and close it, set its time and rename it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn preallocated_copies_stay_in_the_delegation() {
    let world = Testbed::start(Plan::SIX).await;
    let (one, other) = (world.mount_delegating("one").await, world.mount("other").await);
    let dir = directory(&one, b"d").await;
    let then = Timestamp { secs: 1_000_000_000, nanos: 7 };
    // This waits for the drives to report their space.
    one.statfs().await.unwrap();
    let (before, mut files) = (one.cluster().answers(), Vec::new());
    for n in 0..FILES {
        let ino = one.create_open(&ROOT, dir, format!("t{n}").as_bytes(), 0o644.into(), true).await.unwrap().attr.ino;
        let keep = Allocation { zero: false, keep_size: true };
        one.fallocate(ino, ByteRange::new(0, BYTES as u64), keep, false).await.unwrap();
        let attr = one.getattr(ino).await.unwrap();
        assert_eq!((attr.size, attr.allocated_bytes), (0, BYTES as u64));
        files.push(ino);
    }
    // On the shard, each reservation would take a log batch, a query of every shard and a commit.
    let asked = one.cluster().answers() - before;
    assert!(asked < u64::from(FILES), "{asked} requests for {FILES} files");
    for (n, ino) in (0..).zip(files) {
        one.write(ino, 0, pattern(BYTES, n)).await.unwrap();
        one.close(ino).await.unwrap();
        assert_eq!(one.dirty_bytes(), BYTES as u64, "close waited for f{n}");
        one.release(ino).await.unwrap();
        one.set(&ROOT, ino, SetAttr { mtime: Some(SetTime::At(then)), ..SetAttr::default() }).await.unwrap();
        let (from, to) = (format!("t{n}"), format!("f{n}"));
        one.rename(&ROOT, (dir, from.as_bytes()), (dir, to.as_bytes()), RenameHow::Replace).await.unwrap();
        assert_eq!(one.dirty_bytes(), 0, "f{n} was renamed without its data");
    }
    for n in 0..FILES {
        let name = format!("f{n}");
        let attr = other.lookup(&ROOT, dir, name.as_bytes()).await.unwrap();
        assert_eq!((attr.mtime, attr.allocated_bytes), (then, BYTES as u64), "{name}");
        assert!(read(&other, dir, &name).await == pattern(BYTES, n), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_is_stored_before_a_rename_and_then_before_the_time_is_set() {
    let world = Testbed::start(Plan::THREE).await;
    let (one, other) = (world.mount_delegating("one").await, world.mount("other").await);
    let dir = directory(&one, b"d").await;
    // The kernel's release follows `close` in the background, so a rename can overtake it.
    let ino = one.create_open(&ROOT, dir, b"new", 0o644.into(), true).await.unwrap().attr.ino;
    one.write(ino, 0, pattern(BYTES, 1)).await.unwrap();
    one.close(ino).await.unwrap();
    assert_eq!(one.dirty_bytes(), BYTES as u64);
    one.rename(&ROOT, (dir, b"new"), (dir, b"first"), RenameHow::Replace).await.unwrap();
    assert_eq!(one.dirty_bytes(), 0, "it was renamed without its data");
    one.release(ino).await.unwrap();
    // The next rename will have nothing to wait for.
    let ino = make(&one, &ROOT, dir, "second", pattern(BYTES, 2)).await.unwrap();
    let then = Timestamp { secs: 1_000_000_000, nanos: 7 };
    one.set(&ROOT, ino, SetAttr { mtime: Some(SetTime::At(then)), ..SetAttr::default() }).await.unwrap();
    assert_eq!(one.dirty_bytes(), 0);
    assert!(read(&other, dir, "first").await == pattern(BYTES, 1));
    assert!(read(&other, dir, "second").await == pattern(BYTES, 2));
    assert_eq!(other.getattr(ino).await.unwrap().mtime, then);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn synced_and_replacing_files_survive_a_client_crash() {
    let world = Testbed::start(Plan::SIX).await;
    let (one, other) = (world.mount_delegating("one").await, world.mount("other").await);
    let dir = directory(&one, b"d").await;
    for n in 0..20 {
        let synced = make(&one, &ROOT, dir, &format!("synced{n}"), pattern(BYTES, n)).await.unwrap();
        make(&one, &ROOT, dir, &format!("old{n}"), pattern(BYTES, 1000 + n)).await.unwrap();
        make(&one, &ROOT, dir, &format!("new{n}"), pattern(BYTES, 2000 + n)).await.unwrap();
        let (from, to) = (format!("new{n}"), format!("old{n}"));
        one.rename(&ROOT, (dir, from.as_bytes()), (dir, to.as_bytes()), RenameHow::Replace).await.unwrap();
        one.fsync(synced).await.unwrap();
    }
    one.abandon().await;
    drop(one);
    for n in 0..20 {
        assert!(read(&other, dir, &format!("synced{n}")).await == pattern(BYTES, n), "synced{n}");
        assert!(read(&other, dir, &format!("old{n}")).await == pattern(BYTES, 2000 + n), "old{n}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_in_flight_data_exceeds_a_quota_and_none_is_lost() {
    let world = Testbed::start(Plan::SIX).await;
    let (fs, other) = (world.mount_delegating("one").await, world.mount("other").await);
    let dir = directory(&fs, b"d").await;
    let alice = Cred { uid: 1000, gid: 1000, groups: Vec::new() };
    let owner = Owner::User(alice.uid);
    // The client gets the delegation before the quota exists.
    make(&fs, &ROOT, dir, "first", pattern(BYTES, 0)).await.unwrap();
    let quota = Quota { hard: Limits { bytes: Some(3 << 20), inodes: None }, ..Quota::default() };
    fs.quota().update(QuotaChange::Set { owner, quota }).await.unwrap();
    let until = Instant::now() + TIMEOUT;
    while !fs.quota().usage(&[owner]).await.unwrap()[0].1 {
        assert!(Instant::now() < until, "no shard limits it");
        tokio::time::sleep(PAUSE).await;
    }
    let mut made = Vec::new();
    let refused = loop {
        let name = format!("f{}", made.len());
        match make(&fs, &alice, dir, &name, pattern(BYTES, made.len() as u32)).await {
            Ok(_) => made.push(name),
            Err(error) => break error,
        }
        assert!(made.len() < 2_000, "there is no end to it");
    };
    assert!(matches!(refused, ClientError::Posix(Errno::Quota)), "{refused}");
    wait_clean(&fs).await;
    for (n, name) in (0..).zip(&made) {
        assert!(read(&other, dir, name).await == pattern(BYTES, n), "{name}");
    }
    let used = fs.quota().usage(&[owner]).await.unwrap()[0].0.bytes;
    assert!(used >= (made.len() * BYTES) as u64, "{used} for {}", made.len());
    // From now on the quota is enforced strictly.
    for n in 0..5 {
        let refused = make(&fs, &alice, dir, &format!("more{n}"), pattern(BYTES, n)).await;
        assert!(matches!(refused, Err(ClientError::Posix(Errno::Quota))), "{refused:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_filesystem_fails_writers_soon_and_keeps_closed_files() {
    const DRIVE_BYTES: u64 = 64 << 20;
    let world = Testbed::start(Plan { drive_bytes: DRIVE_BYTES, ..Plan::THREE }).await;
    let fs = world.mount_delegating("one").await;
    let dir = directory(&fs, b"d").await;
    let mut closed = 0;
    let refused = loop {
        assert!(u64::from(closed) * BYTES as u64 <= 4 * DRIVE_BYTES, "there is no end to it");
        match make(&fs, &ROOT, dir, &format!("f{closed}"), pattern(BYTES, closed)).await {
            Ok(_) => closed += 1,
            Err(error) => break error,
        }
    };
    assert_eq!(refused.errno(), Errno::NoSpace, "{refused}");
    for n in 0..closed {
        let ino = fs.lookup(&ROOT, dir, format!("f{n}").as_bytes()).await.unwrap().ino;
        assert!(fs.read(ino, 0, 1 << 20).await.unwrap() == pattern(BYTES, n), "f{n} of {closed}");
    }
    // The chunks of failed writes are freed even though this client's session continues.
    for name in names(&fs, dir).await {
        fs.unlink(&ROOT, dir, name.as_bytes()).await.unwrap();
    }
    let until = Instant::now() + ERASED_WITHIN;
    for n in 0..3 {
        while !world.chunks(n).await.is_empty() {
            assert!(Instant::now() < until, "{} chunks of nothing are on host {n}", world.chunks(n).await.len());
            tokio::time::sleep(PAUSE).await;
        }
    }
    fs.abandon().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn host_failures_during_write_back_lose_nothing() {
    let mut world = Testbed::start(Plan::SIX).await;
    let (one, other) = (world.mount_delegating("one").await, world.mount("other").await);
    let dir = directory(&one, b"d").await;
    for n in 0..FILES {
        if n == FILES / 3 {
            world.kill(2);
            world.kill(5);
        }
        make(&one, &ROOT, dir, &format!("f{n}"), pattern(BYTES, n)).await.unwrap();
    }
    one.sync_all().await.unwrap();
    for n in 0..FILES {
        assert!(read(&other, dir, &format!("f{n}")).await == pattern(BYTES, n), "f{n}");
    }
}
