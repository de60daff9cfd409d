//! Cache coherence: each client of a cluster sees the changes of all others.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use forebay_client::Filesystem;
use forebay_testbed::directories::make;
use forebay_testbed::{Plan, Testbed};
use forebay_types::{ByteRange, Cred, Errno, InodeId, limits};
use forebay_wire::meta::{NewNode, RenameHow, SetAttr};
use tokio::task::JoinSet;

const ROOT: Cred = Cred::ROOT;

async fn file(fs: &Filesystem, name: &[u8]) -> InodeId {
    let ino = fs.create(&ROOT, fs.root(), name, NewNode::File, 0o644, true).await.unwrap().attr.ino;
    fs.open(&ROOT, ino, true, true).await.unwrap();
    ino
}

fn errno<T>(result: Result<T, forebay_client::ClientError>) -> Option<Errno> {
    result.err().map(|error| error.errno())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_are_visible_to_another_client_at_once() {
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let (one, other) = (world.mount("one").await, world.mount("other").await);
    let ino = file(&one, b"f").await;
    other.open(&ROOT, ino, true, true).await.unwrap();
    let mut expected = Vec::new();
    for round in 0..40_u8 {
        // The writer does not flush, close or sync.
        let (writer, reader) = if round % 2 == 0 { (&one, &other) } else { (&other, &one) };
        let piece = vec![round; 1000];
        writer.write(ino, expected.len() as u64, piece.clone().into()).await.unwrap();
        expected.extend_from_slice(&piece);
        assert_eq!(reader.getattr(ino).await.unwrap().size, expected.len() as u64, "round {round}");
        assert!(reader.read(ino, 0, 1 << 20).await.unwrap() == expected, "round {round}");
        assert!(writer.read(ino, 0, 1 << 20).await.unwrap() == expected, "round {round}");
    }
    other.set(&ROOT, ino, SetAttr { size: Some(10), ..SetAttr::default() }).await.unwrap();
    assert_eq!(one.read(ino, 0, 1 << 20).await.unwrap().len(), 10);
}

/// Runs a read until it first waits. It goes on only when the result is awaited.
async fn begin_reading(fs: &Filesystem, ino: InodeId) -> impl Future<Output = Bytes> {
    let mut read = Box::pin(futures::future::maybe_done(fs.read(ino, 0, 1000)));
    let _ = futures::poll!(&mut read);
    async move {
        read.as_mut().await;
        read.as_mut().take_output().unwrap().unwrap()
    }
}

/// The reader's task gets its extents, and runs again only after both clients have appended.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_read_sees_no_hole_before_a_later_local_append() {
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let (one, other) = (world.mount("one").await, world.mount("other").await);
    let ino = file(&one, b"log").await;
    other.open(&ROOT, ino, true, true).await.unwrap();
    let mut log = Vec::new();
    for round in 0..10 {
        other.append(ino, "first ".into()).await.unwrap();
        other.flush(ino).await.unwrap();
        let read = begin_reading(&one, ino).await;
        // This is answered after the read's request.
        one.getattr(ino).await.unwrap();
        other.append(ino, "remote ".into()).await.unwrap();
        one.append(ino, "local ".into()).await.unwrap();
        log.extend(b"first remote local ");
        let found = read.await;
        assert!(log.starts_with(&found), "round {round}: {found:?}");
    }
}

/// The reader's task sees buffered data, and asks for the extents only after another client has emptied the file.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_read_sees_no_hole_after_a_remote_truncation() {
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let (one, other) = (world.mount("one").await, world.mount("other").await);
    let ino = file(&one, b"log").await;
    one.append(ino, "stored ".into()).await.unwrap();
    one.flush(ino).await.unwrap();
    one.append(ino, "buffered".into()).await.unwrap();
    // One task at a time fetches a window of extents, so the second read waits for the first.
    let (first, second) = (begin_reading(&one, ino).await, begin_reading(&one, ino).await);
    other.set(&ROOT, ino, SetAttr { size: Some(0), ..SetAttr::default() }).await.unwrap();
    drop(first);
    let found = second.await;
    assert!(found.is_empty() || found == "stored buffered", "{found:?}");
}

/// Writes under range leases outdate every attempt of a read, so it must make them wait.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_end_and_see_no_holes_while_both_clients_keep_writing() {
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let clients = [world.mount("one").await, world.mount("other").await];
    let ino = file(&clients[0], b"log").await;
    clients[1].open(&ROOT, ino, true, true).await.unwrap();
    clients[0].append(ino, "ab".into()).await.unwrap();
    let (mut writers, mut readers, is_over) = (JoinSet::new(), JoinSet::new(), Arc::new(AtomicBool::new(false)));
    for (number, fs) in (0..).zip(clients) {
        let (writer, is_over) = (fs.clone(), is_over.clone());
        writers.spawn(async move {
            for round in (1..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                writer.write(ino, number, "x".into()).await.unwrap();
                if round % 200 == 0 {
                    writer.append(ino, "line".into()).await.unwrap();
                }
                tokio::task::yield_now().await;
            }
        });
        readers.spawn(async move {
            for _ in 0..200 {
                let found = fs.read(ino, 0, 1 << 20).await.unwrap();
                assert!(found.len() >= 2 && !found.contains(&0), "{found:?}");
                tokio::task::yield_now().await;
            }
        });
    }
    readers.join_all().await;
    is_over.store(true, Ordering::Relaxed);
    writers.join_all().await;
}

/// The writer's lease is revoked twice: for a read and then, during the resulting flush, for a change. Both must wait
/// for the flush, or the reader would see old data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_revocation_waits_for_the_flush_in_flight() {
    const BYTES: usize = 1 << 20;
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let (writer, reader) = (world.mount("writer").await, world.mount("reader").await);
    for round in 0..40 {
        // Use a new file each time, because a contended file gets no write-back.
        let ino = file(&writer, format!("f{round}").as_bytes()).await;
        writer.write(ino, 0, vec![round; BYTES].into()).await.unwrap();
        let (cred, mode) = (ROOT, SetAttr { mode: Some(0o600), ..SetAttr::default() });
        let (found, set) = tokio::join!(reader.getattr(ino), reader.set(&cred, ino, mode));
        assert_eq!((found.unwrap().size, set.unwrap().size), (BYTES as u64, BYTES as u64), "round {round}");
    }
}

/// Nodes read a job's control file like this, while the stager replaces it with every update.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeatedly_replaced_file_is_always_readable() {
    const REPLACED: u32 = 200;
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let (writer, reader) = (world.mount("writer").await, world.mount("reader").await);
    let root = writer.root();
    make(&writer, root, "said", "0".into()).await;
    let replacing = tokio::spawn(async move {
        for version in 1..=REPLACED {
            make(&writer, root, "next", version.to_string().into()).await;
            writer.rename(&ROOT, (root, b"next"), (root, b"said"), RenameHow::Replace).await.unwrap();
        }
    });
    let mut last = 0;
    while !replacing.is_finished() {
        let said = reader.read_named(&ROOT, root, b"said", 100).await.unwrap().expect("it is always there");
        let version: u32 = std::str::from_utf8(&said).unwrap().parse().unwrap();
        assert!(version >= last, "{version} after {last}");
        last = version;
        // A read served from the cache never yields, and would starve the other tasks.
        tokio::task::yield_now().await;
    }
    replacing.await.unwrap();
    let said = reader.read_named(&ROOT, root, b"said", 100).await.unwrap();
    assert_eq!(said, Some(REPLACED.to_string().into()));
    assert_eq!(reader.read_named(&ROOT, root, b"never", 100).await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn namespace_changes_are_visible_to_another_client() {
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let (one, other) = (world.mount("one").await, world.mount("other").await);
    let dir = one.mkdir(&ROOT, one.root(), b"d", 0o755).await.unwrap().ino;
    for round in 0..20 {
        let (here, there) = if round % 2 == 0 { (&one, &other) } else { (&other, &one) };
        let (first, second) = (format!("a{round}"), format!("b{round}"));
        assert_eq!(errno(there.lookup(&ROOT, dir, first.as_bytes()).await), Some(Errno::NoEntry));
        let made = here.create(&ROOT, dir, first.as_bytes(), NewNode::File, 0o644, true).await.unwrap().attr;
        assert_eq!(there.lookup(&ROOT, dir, first.as_bytes()).await.unwrap().ino, made.ino);
        let again = there.create(&ROOT, dir, first.as_bytes(), NewNode::File, 0o644, true).await;
        assert_eq!(errno(again), Some(Errno::Exists));
        there
            .rename(&ROOT, (dir, first.as_bytes()), (one.root(), second.as_bytes()), RenameHow::Replace)
            .await
            .unwrap();
        assert_eq!(errno(here.lookup(&ROOT, dir, first.as_bytes()).await), Some(Errno::NoEntry));
        assert_eq!(here.lookup(&ROOT, one.root(), second.as_bytes()).await.unwrap().ino, made.ino);
        here.set(&ROOT, made.ino, SetAttr { mode: Some(0o600), ..SetAttr::default() }).await.unwrap();
        assert_eq!(there.getattr(made.ino).await.unwrap().mode, 0o600);
        here.unlink(&ROOT, one.root(), second.as_bytes()).await.unwrap();
        assert_eq!(errno(there.lookup(&ROOT, one.root(), second.as_bytes()).await), Some(Errno::NoEntry));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn appends_of_three_clients_neither_overlap_nor_get_lost() {
    const EACH: usize = 40;
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let fs = world.mount("maker").await;
    let ino = file(&fs, b"log").await;
    let mut writers = JoinSet::new();
    for n in 0..3_u8 {
        let writer = world.mount(&format!("w{n}")).await;
        writers.spawn(async move {
            writer.open(&ROOT, ino, true, true).await.unwrap();
            for line in 0..EACH {
                writer.append(ino, Bytes::from(format!("{n}:{line:04}\n"))).await.unwrap();
            }
            writer.release(ino).await.unwrap();
        });
    }
    while let Some(done) = writers.join_next().await {
        done.unwrap();
    }
    let text = fs.read(ino, 0, 1 << 20).await.unwrap();
    let mut lines: Vec<&str> = std::str::from_utf8(&text).unwrap().lines().collect();
    for n in 0..3 {
        let own: Vec<&str> = lines.iter().copied().filter(|line| line.starts_with(&format!("{n}:"))).collect();
        assert!(own.is_sorted(), "the lines of one writer are in its order");
    }
    lines.sort_unstable();
    let expected: Vec<String> = (0..3).flat_map(|n| (0..EACH).map(move |line| format!("{n}:{line:04}"))).collect();
    assert_eq!(lines, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_clients_write_disjoint_ranges_of_one_file() {
    const PART: usize = 3000;
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let fs = world.mount("maker").await;
    let ino = file(&fs, b"shared").await;
    let mut writers = JoinSet::new();
    for n in 0..3_usize {
        let writer = world.mount(&format!("w{n}")).await;
        writers.spawn(async move {
            writer.open(&ROOT, ino, true, true).await.unwrap();
            for round in 0..20 {
                let at = (round * 3 + n) * PART;
                writer.write(ino, at as u64, vec![n as u8 + 1; PART].into()).await.unwrap();
                let back = writer.read(ino, at as u64, PART as u32).await.unwrap();
                assert!(back.iter().all(|byte| usize::from(*byte) == n + 1));
            }
            writer.release(ino).await.unwrap();
        });
    }
    while let Some(done) = writers.join_next().await {
        done.unwrap();
    }
    let bytes = fs.read(ino, 0, 1 << 20).await.unwrap();
    assert_eq!(bytes.len(), 60 * PART);
    for (part, bytes) in bytes.chunks(PART).enumerate() {
        assert!(bytes.iter().all(|byte| usize::from(*byte) == part % 3 + 1), "part {part}");
    }
}

/// When a client dies, others wait only until its lease expires, and then see the data that it had synced.
#[test]
fn dead_client_blocks_others_only_until_its_lease_expires() {
    let runtime = || tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let (own, dying) = (runtime(), runtime());
    let world = own.block_on(Testbed::start(Plan::EIGHT_SHARDS));
    let ino = dying.block_on(async {
        let fs = world.mount("dying").await;
        let ino = file(&fs, b"f").await;
        fs.write(ino, 0, Bytes::from_static(b"kept")).await.unwrap();
        fs.fsync(ino).await.unwrap();
        fs.write(ino, 0, Bytes::from_static(b"lost")).await.unwrap();
        ino
    });
    dying.shutdown_background();
    own.block_on(async {
        let other = world.mount("other").await;
        let soon = Duration::from_millis(2 * limits::LEASE_MS);
        let read = tokio::time::timeout(soon, other.read(ino, 0, 100)).await.expect("no hang").unwrap();
        assert_eq!(&read[..], b"kept");
        other.write(ino, 0, Bytes::from_static(b"else")).await.unwrap();
        assert_eq!(&other.read(ino, 0, 100).await.unwrap()[..], b"else");
    });
}

/// Leaders die while two clients take turns incrementing a counter. No update is lost, even if it was still dirty.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn coherence_outlives_leaders() {
    let mut world = Testbed::start(Plan::SIX).await;
    let clients = [Arc::new(world.mount("one").await), Arc::new(world.mount("other").await)];
    let ino = file(&clients[0], b"counter").await;
    clients[1].open(&ROOT, ino, true, true).await.unwrap();
    clients[0].write(ino, 0, Bytes::from_static(b"000000")).await.unwrap();
    let mut count = 0_u32;
    for host in 0..2 {
        for _ in 0..10 {
            let fs = &clients[count as usize % 2];
            let now = fs.read(ino, 0, 6).await.unwrap();
            assert_eq!(std::str::from_utf8(&now).unwrap(), format!("{count:06}"));
            count += 1;
            fs.write(ino, 0, Bytes::from(format!("{count:06}"))).await.unwrap();
        }
        world.kill(host);
    }
    assert_eq!(&clients[0].read(ino, 0, 6).await.unwrap()[..], format!("{count:06}").as_bytes());
}

/// Dirty data beyond the new size must be kept until the shard has accepted the truncation.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_truncation_that_fails_loses_nothing() {
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let (one, other) = (world.mount("one").await, world.mount("other").await);
    let stranger = Cred { uid: 7, gid: 7, groups: Vec::new() };
    for size in [0, 4] {
        let ino = file(&one, size.to_string().as_bytes()).await;
        one.write(ino, 0, "all of it".into()).await.unwrap();
        assert_eq!(one.dirty_bytes(), 9);
        let cut = SetAttr { size: Some(size), uid: Some(7), ..SetAttr::default() };
        assert_eq!(errno(one.set(&stranger, ino, cut).await), Some(Errno::NotPermitted));
        assert_eq!(other.read(ino, 0, 100).await.unwrap(), "all of it");
    }
}

/// A concurrent reader must never see zeros, or the data from before the last write.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_during_truncation_sees_the_old_or_new_file() {
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let one = world.mount("one").await;
    let ino = file(&one, b"f").await;
    for _ in 0..50 {
        one.write(ino, 0, "stored old".into()).await.unwrap();
        one.fsync(ino).await.unwrap();
        one.write(ino, 7, "new".into()).await.unwrap();
        let reads = async {
            while let Some(found) = Some(one.read(ino, 0, 100).await.unwrap()).filter(|found| !found.is_empty()) {
                assert_eq!(found, "stored new");
                tokio::task::yield_now().await;
            }
        };
        let cut = async { one.set(&ROOT, ino, SetAttr { size: Some(0), ..SetAttr::default() }).await.unwrap() };
        tokio::join!(cut, reads);
    }
    assert_eq!(one.dirty_bytes(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn contended_file_is_leased_only_for_the_page_cache() {
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let (one, other) = (world.mount("one").await, world.mount("other").await);
    let (ino, mut refused) = (file(&one, b"f").await, 0);
    for n in 0..10 {
        one.write(ino, 0, vec![n].into()).await.unwrap();
        assert!(!other.has_lease(ino), "a write completes once the lease is released");
        assert_eq!(other.read(ino, 0, 1).await.unwrap()[..], [n]);
        refused += u32::from(!other.has_lease(ino));
        assert!(other.lease_to_keep(ino, ByteRange::new(0, 1)).await.unwrap() && other.has_lease(ino));
    }
    assert!(refused > 0);
}

/// Otherwise a client that enters a tree just after its creator has unmounted would wait for a heartbeat.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_has_unmounted_has_no_leases() {
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let (one, other) = (world.mount_delegating("one").await, world.mount("other").await);
    let dir = one.mkdir(&ROOT, one.root(), b"d", 0o755).await.unwrap().ino;
    one.create(&ROOT, dir, b"f", NewNode::File, 0o644, true).await.unwrap();
    let below = one.mkdir(&ROOT, dir, b"below", 0o755).await.unwrap().ino;
    // A listing does not wait for subdirectories, and returns no attributes for one that is delegated to another
    // client.
    let is_told = async || {
        let (entries, _) = other.readdir(&ROOT, dir, 0, 10, true).await.unwrap();
        entries.iter().find(|entry| entry.ino == below).unwrap().attr.is_some()
    };
    assert!(!is_told().await);
    one.unmount().await.unwrap();
    assert!(is_told().await);
}

/// Has two clients write alternating records from record `first` on, and returns the file's expected new bytes.
async fn interleave(writers: [&Filesystem; 2], ino: InodeId, first: usize) -> Vec<u8> {
    const RECORD: usize = 20_011;
    let mut written = Vec::new();
    for number in first..first + 60 {
        let record = vec![number as u8; RECORD];
        writers[number % 2].write(ino, (number * RECORD) as u64, record.clone().into()).await.unwrap();
        written.extend(record);
    }
    assert!(writers.iter().all(|fs| fs.dirty_bytes() > 0), "both clients buffer their records");
    written
}

/// Each of these holds a lock that a flush might need while it waits for both clients' range leases.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn range_holders_can_open_and_truncate_at_the_same_time() {
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let (one, other) = (world.mount("one").await, world.mount("other").await);
    let (ino, cred) = (file(&one, b"f").await, ROOT);
    other.open(&cred, ino, true, true).await.unwrap();
    let mut expected = interleave([&one, &other], ino, 0).await;
    tokio::try_join!(one.open(&cred, ino, true, true), other.open(&cred, ino, true, true)).unwrap();
    assert_eq!((one.dirty_bytes(), other.dirty_bytes()), (0, 0));
    expected.extend(interleave([&one, &other], ino, 60).await);
    expected.truncate(expected.len() - 50_000);
    let cut = SetAttr { size: Some(expected.len() as u64), ..SetAttr::default() };
    tokio::try_join!(one.set(&cred, ino, cut.clone()), other.set(&cred, ino, cut)).unwrap();
    for fs in [&one, &other] {
        assert!(fs.read(ino, 0, 4 << 20).await.unwrap() == expected);
    }
}
