//! A node changes the data of files that an earlier mount has made.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use bytes::Bytes;
use forebay_client::{Allocation, ClientError, Cluster, Filesystem};
use forebay_testbed::directories::{directory, make, names_by, read};
use forebay_testbed::files::pattern;
use forebay_testbed::{Plan, TIMEOUT, Testbed, until};
use forebay_types::{ByteRange, Cred, Errno, InodeId, Limits, Owner, Quota, Timestamp};
use forebay_wire::frame::Service;
use forebay_wire::level::Level;
use forebay_wire::meta::{QuotaChange, SetAttr, SetTime};
use forebay_wire::stats;
use forebay_wire::tier::TaskSpec;
use tokio::time::sleep;

use crate::counted;
use crate::killed_clients::Client;
use crate::late_commits::PausedNode;
use crate::requests::{RPCS, costs};

const ROOT: &Cred = &Cred::ROOT;
const ONE_SHARD: Plan = Plan { shards: 1, ..Plan::THREE };
const CHUNK_RPCS: &str = stats::requests(Service::Chunk)[0];
const FILES: usize = 400;
const SIZE: usize = 4096;

fn old(n: usize) -> Bytes {
    pattern(SIZE, n as u32)
}

/// Every fourth file needs a stripe.
fn new(n: usize) -> Bytes {
    pattern([100, SIZE, 2000, 50_000][n % 4], 1000 + n as u32)
}

/// Makes files that share stripes, and names them by their numbers.
async fn earlier(world: &Testbed, count: usize) -> (InodeId, Vec<InodeId>) {
    let fs = world.mount_delegating("earlier").await;
    let (dir, mut files) = (directory(&fs, b"dir").await, Vec::new());
    for n in 0..count {
        files.push(make(&fs, dir, &n.to_string(), old(n)).await);
    }
    fs.unmount().await.unwrap();
    (dir, files)
}

async fn truncate(fs: &Filesystem, ino: InodeId, size: u64) {
    fs.set(ROOT, ino, SetAttr { size: Some(size), ..SetAttr::default() }).await.unwrap();
}

async fn allocate(fs: &Filesystem, ino: InodeId, offset: u64, len: u64) -> Result<(), ClientError> {
    fs.fallocate(ino, ByteRange::new(offset, len), Allocation { zero: false, keep_size: false }, false).await
}

/// Runs `work` between an open for writing and its close.
async fn with_open<T>(fs: &Filesystem, ino: InodeId, work: impl Future<Output = T>) -> T {
    fs.open(ROOT, ino, false, true).await.unwrap();
    let result = work.await;
    fs.close(ino).await.unwrap();
    fs.release(ino).await.unwrap();
    result
}

async fn rewrite(fs: &Filesystem, ino: InodeId, data: Bytes) {
    let work = async {
        truncate(fs, ino, 0).await;
        fs.write(ino, 0, data).await.unwrap();
    };
    with_open(fs, ino, Box::pin(work)).await;
}

async fn append(fs: &Filesystem, ino: InodeId, text: &'static str) {
    with_open(fs, ino, Box::pin(fs.append(ino, text.into()))).await.unwrap();
}

async fn content(fs: &Filesystem, dir: InodeId, n: usize) -> Bytes {
    read(fs, dir, &n.to_string()).await
}

/// A new mount lists `dir`, makes `calls` calls for each file and syncs, with at most 0.05 requests for each call.
async fn is_local(world: &Testbed, dir: InodeId, calls: usize, work: impl AsyncFn(&Filesystem, usize)) {
    let fs = world.mount_delegating("node").await;
    names_by(&fs, dir, 1024).await;
    let all = async {
        for n in 0..FILES {
            work(&fs, n).await;
        }
        fs.sync_all().await.unwrap();
    };
    costs(world, (RPCS, 0.05, (calls * FILES) as u64), Box::pin(all)).await;
    fs.unmount().await.unwrap();
}

async fn assert_contents(world: &Testbed, dir: InodeId, wanted: impl Fn(usize) -> Vec<u8>) {
    let other = world.mount("other").await;
    for n in (0..FILES).step_by(37) {
        assert!(content(&other, dir, n).await == wanted(n), "file {n}");
    }
    other.unmount().await.unwrap();
}

#[test]
fn files_are_rewritten_appended_to_and_truncated_without_requests() {
    crate::simulate(async || {
        let world = Testbed::start(ONE_SHARD).await;
        let (dir, files) = earlier(&world, FILES).await;
        is_local(&world, dir, 3, async |fs, n| rewrite(fs, files[n], new(n)).await).await;
        is_local(&world, dir, 3, async |fs, n| append(fs, files[n], "end").await).await;
        assert_contents(&world, dir, |n| [&new(n)[..], b"end"].concat()).await;
        is_local(&world, dir, 1, async |fs, n| truncate(fs, files[n], 50).await).await;
        is_local(&world, dir, 3, async |fs, n| with_open(fs, files[n], allocate(fs, files[n], 0, 60)).await.unwrap())
            .await;
        assert_contents(&world, dir, |n| [&new(n)[..50], &[0; 10]].concat()).await;
        // Each has a reservation now.
        is_local(&world, dir, 3, async |fs, n| rewrite(fs, files[n], old(n)).await).await;
        assert_contents(&world, dir, |n| old(n).into()).await;
        world.assert_sound().await;
    });
}

#[test]
fn open_files_are_changed_and_copied_without_requests() {
    crate::simulate(async || {
        let world = Testbed::start(ONE_SHARD).await;
        let (dir, files) = earlier(&world, FILES).await;
        is_local(&world, dir, 3, async |fs, n| {
            fs.lookup(ROOT, dir, n.to_string().as_bytes()).await.unwrap();
            fs.open(ROOT, files[n], true, false).await.unwrap();
            let mtime = Some(SetTime::At(Timestamp { secs: 7, nanos: 0 }));
            fs.set(ROOT, files[n], SetAttr { mtime, ..SetAttr::default() }).await.unwrap();
            fs.release(files[n]).await.unwrap();
        })
        .await;
        is_local(&world, dir, 7, async |fs, n| {
            make(fs, dir, "copy", content(fs, dir, n).await).await;
            fs.unlink(ROOT, dir, b"copy").await.unwrap();
        })
        .await;
        let stored = |n: usize| [&old(n)[..9], b"store", &old(n)[14..]].concat();
        is_local(&world, dir, 4, async |fs, n| {
            fs.open(ROOT, files[n], true, true).await.unwrap();
            fs.write_pages(files[n], 0, (old(n), stored(n).into()), std::future::pending()).await.unwrap();
            fs.release(files[n]).await.unwrap();
        })
        .await;
        assert_contents(&world, dir, stored).await;
        is_local(&world, dir, 3, async |fs, n| {
            if n == 0 {
                fs.open(ROOT, files[0], true, true).await.unwrap();
            }
            allocate(fs, files[0], 100 * n as u64, 100).await.unwrap();
            fs.write(files[0], 100 * n as u64, pattern(100, 1)).await.unwrap();
            assert!(fs.read(files[0], 100 * n as u64, 100).await.unwrap() == pattern(100, 1));
        })
        .await;
        world.assert_sound().await;
    });
}

#[test]
fn reads_of_acquired_files_are_prefetched_or_answered_from_dirty_data() {
    crate::simulate(async || {
        let world = Testbed::start(ONE_SHARD).await;
        let ((dir, files), fs) = (earlier(&world, FILES).await, world.mount_delegating("node").await);
        names_by(&fs, dir, 1024).await;
        for (n, &ino) in files[..4].iter().enumerate() {
            fs.open(ROOT, ino, true, true).await.unwrap();
            fs.write(ino, 0, old(n + 1)).await.unwrap();
            costs(&world, (CHUNK_RPCS, 0.0, 1), async {
                assert!(fs.read(ino, 0, 1 << 17).await.unwrap() == old(n + 1))
            })
            .await;
            fs.write(ino, 0, old(n)).await.unwrap();
            fs.release(ino).await.unwrap();
        }
        for &ino in &files {
            fs.set(ROOT, ino, SetAttr { mode: Some(0o600), ..SetAttr::default() }).await.unwrap();
        }
        let read_all = async {
            for n in 0..FILES {
                assert!(content(&fs, dir, n).await == old(n));
            }
        };
        let counts_chunks = costs(&world, (CHUNK_RPCS, 0.1, FILES as u64), Box::pin(read_all));
        costs(&world, (RPCS, 0.05, FILES as u64), counts_chunks).await;
    });
}

#[test]
fn other_nodes_see_each_change_at_once_and_free_no_open_file() {
    crate::simulate(async || {
        let world = Testbed::start(ONE_SHARD).await;
        let (dir, files) = earlier(&world, 8).await;
        let (fs, other) = (world.mount_delegating("node").await, world.mount("other").await);
        for (n, &ino) in files.iter().enumerate() {
            rewrite(&fs, ino, new(n)).await;
            assert!(fs.operations_not_sent() > 0);
            assert!(content(&other, dir, n).await == new(n));
        }
        // This one enters the mirror a second time.
        append(&fs, files[0], "a").await;
        fs.open(ROOT, files[0], false, true).await.unwrap();
        assert!(fs.is_delegated_file(files[0]));
        other.unlink(ROOT, dir, b"0").await.unwrap();
        assert!(fs.read(files[0], 0, 200).await.unwrap() == [&new(0)[..], b"a"].concat());
        fs.release(files[0]).await.unwrap();
        fs.sync_all().await.unwrap();
        world.assert_sound().await;
    });
}

#[test]
fn two_nodes_that_alternate_send_no_more_requests_than_without_delegations() {
    crate::simulate(async || {
        let world = Testbed::start(ONE_SHARD).await;
        let ((dir, files), mut counts) = (earlier(&world, 2).await, Vec::new());
        let plain = [world.mount("one").await, world.mount("two").await];
        let delegating = [world.mount_delegating("three").await, world.mount_delegating("four").await];
        for (n, nodes) in [plain, delegating].iter().enumerate() {
            let before = counted(&world, RPCS).await;
            for turn in 0..100 {
                rewrite(&nodes[turn % 2], files[n], "x".into()).await;
                append(&nodes[1 - turn % 2], files[n], "y").await;
            }
            counts.push(counted(&world, RPCS).await - before);
            assert_eq!(content(&nodes[0], dir, n).await, "xy");
        }
        assert!(counts[1] * 100 <= counts[0] * 105, "{counts:?}");
    });
}

/// The node falls silent just after its log was sent, as if it had crashed.
#[test]
fn a_closed_file_is_not_left_empty() {
    crate::simulate(async || {
        let world = Testbed::start(ONE_SHARD).await;
        let (dir, files) = earlier(&world, 8).await;
        let (node, other) = (PausedNode::mount(&world), world.mount("other").await);
        node.run(async {
            let created = make(&node.fs, node.fs.root(), "created", old(0)).await;
            node.fs.sync_all().await.unwrap();
            for (n, &ino) in files.iter().chain([&created]).enumerate() {
                rewrite(&node.fs, ino, new(n + 1)).await;
            }
            node.fs.sync_names().await.unwrap();
        });
        for n in 0..files.len() {
            assert!(content(&other, dir, n).await == new(n + 1), "file {n}");
        }
        assert!(read(&other, other.root(), "created").await == new(9));
        node.sync();
    });
}

#[test]
fn a_replay_stores_all_of_a_rewrite_or_none() {
    crate::simulate(async || {
        let world = Testbed::start(ONE_SHARD).await;
        let (dir, files) = earlier(&world, 5).await;
        let (node, other) = (PausedNode::mount(&world), world.mount("other").await);
        let fs = &node.fs;
        node.run(async {
            for (n, &ino) in files.iter().enumerate() {
                rewrite(fs, ino, new(n)).await;
            }
            with_open(fs, files[2], allocate(fs, files[2], 0, 9000)).await.unwrap();
            // It caches the extents of a version that the other node's rewrite gets too.
            fs.open(ROOT, files[4], true, false).await.unwrap();
            assert!(fs.read(files[4], 0, 200).await.unwrap() == new(4));
            assert_eq!(fs.operations_not_sent(), 11);
        });
        append(&other, files[0], "other").await;
        assert!(content(&other, dir, 3).await == old(3));
        for n in [2, 4] {
            rewrite(&other, files[n], "other".into()).await;
        }
        assert!(matches!(node.run(fs.sync_names()), Err(ClientError::DelegationLost { ops: 7 })));
        let wanted = [[&old(0)[..], b"other"].concat().into(), new(1), "other".into(), new(3), "other".into()];
        assert_eq!(node.run(fs.read(files[4], 0, 200)).unwrap(), "other");
        for (n, wanted) in wanted.into_iter().enumerate() {
            assert!(node.run(content(fs, dir, n)) == wanted, "file {n}");
        }
        node.sync();
        world.assert_sound().await;
    });
}

#[test]
fn a_kill_within_or_after_a_rewrite_loses_nothing() {
    crate::simulate(async || {
        let world = Testbed::start(ONE_SHARD).await;
        // Three steps for each of four files. The last kills come while the log is sent.
        let mut kills = Vec::from_iter((1..=12).map(|steps| (steps, 0)));
        kills.extend([(11, 1500), (11, 2500), (12, 250_000), (12, 251_000), (12, 253_000)]);
        let ((dir, all), other) = (earlier(&world, 4 * kills.len()).await, world.mount("other").await);
        for (round, (steps, delay_us)) in kills.into_iter().enumerate() {
            let files = all[4 * round..][..4].to_vec();
            let client = Client::start(&world, async move |fs, done| {
                let count = async || {
                    done.fetch_add(1, SeqCst);
                    // A kill comes only while the client waits.
                    sleep(Duration::from_millis(2)).await;
                };
                for (n, ino) in files.into_iter().enumerate() {
                    let work = async {
                        truncate(fs, ino, 0).await;
                        count().await;
                        fs.write(ino, 0, new(n)).await.unwrap();
                        count().await;
                    };
                    with_open(fs, ino, Box::pin(work)).await;
                    count().await;
                }
            });
            let client = client.kill_after(steps, Duration::from_micros(delay_us)).await;
            let losses = client.recover(&world).await;
            assert!(losses.is_empty(), "{losses:?}");
            for n in 0..4 {
                let after = |steps: usize| match steps.saturating_sub(3 * n) {
                    0 => old(4 * round + n),
                    1 => Bytes::new(),
                    _ => new(n),
                };
                let found = content(&other, dir, 4 * round + n).await;
                assert!(found == after(steps) || found == after(steps + 1), "file {n} after {steps} steps");
            }
        }
        world.assert_sound().await;
    });
}

#[test]
fn snapshots_copies_and_evicted_files_keep_their_bytes() {
    crate::simulate(async || {
        let world = Testbed::start(ONE_SHARD).await;
        let ((dir, files), (tier, _)) = (earlier(&world, 12).await, world.attach_cold().await);
        let (fs, other) = (world.mount_delegating("node").await, world.mount("other").await);
        let evict = async |root| {
            let spec = TaskSpec::Evict { fs: fs.id(), root, range: None, tier };
            other.cluster().run_task(Cluster::new_task_id().unwrap(), spec, |_| {}).await.unwrap();
        };
        let snapshot = async |name| other.snapshot(other.cluster().create_snapshot(fs.id(), name).await.unwrap().id);
        let copy = make(&other, dir, "copy", "x".into()).await;
        other.share_range(files[0], ByteRange::new(0, SIZE as u64), (copy, 0), false).await.unwrap();
        evict(files[1]).await;
        assert!(other.getattr(files[1]).await.unwrap().cold_bytes > 0);
        let before = snapshot("before").await;
        for n in (0..12).step_by(2) {
            rewrite(&fs, files[n], new(n)).await;
        }
        append(&fs, files[1], "end").await;
        append(&fs, files[3], "end").await;
        assert!(fs.operations_not_sent() > 0);
        let after = snapshot("after").await;
        append(&fs, files[5], "end").await;
        evict(files[5]).await;
        for (n, &ino) in files.iter().enumerate() {
            let wanted = |last_appended| match n {
                _ if n.is_multiple_of(2) => new(n).into(),
                _ if n <= last_appended => [&old(n)[..], b"end"].concat(),
                _ => Vec::from(old(n)),
            };
            assert!(before.read(ino, 0, 1 << 20).await.unwrap().concat() == old(n), "file {n}");
            assert!(after.read(ino, 0, 1 << 20).await.unwrap().concat() == wanted(3), "file {n}");
            assert!(content(&fs, dir, n).await == wanted(5), "file {n}");
        }
        assert!(read(&fs, dir, "copy").await == old(0));
        world.assert_sound().await;
    });
}

#[test]
fn quotas_hold_for_writes_and_reservations() {
    crate::simulate(async || {
        const LIMIT: u64 = 1 << 20;
        let world = Testbed::start(ONE_SHARD).await;
        let ((_, files), admin, owner) = (earlier(&world, 8).await, world.mount("admin").await, Owner::Group(6));
        for &ino in &files {
            admin.set(ROOT, ino, SetAttr { gid: Some(6), ..SetAttr::default() }).await.unwrap();
        }
        let quota = Quota { hard: Limits { bytes: Some(LIMIT), inodes: None }, ..Quota::default() };
        admin.quota().update(QuotaChange::Set { owner, quota }).await.unwrap();
        until("the shard enforces it", TIMEOUT, async || admin.quota().usage(&[owner]).await.unwrap()[0].1).await;
        let (fs, mut fitted) = (world.mount_delegating("node").await, [0, 0]);
        let fits = |result| match result {
            Err(ClientError::Posix(Errno::Quota)) => 0,
            other => other.map(|()| 1).unwrap(),
        };
        for &ino in &files {
            fitted[0] += fits(with_open(&fs, ino, allocate(&fs, ino, 0, LIMIT / 2)).await);
        }
        for &ino in &files {
            fitted[1] += fits(with_open(&fs, ino, fs.write(ino, LIMIT, pattern(200_000, 1))).await);
        }
        assert_eq!(fitted, [1, 2]);
        // A rewrite can use the space that it frees.
        rewrite(&fs, files[0], pattern(600_000, 2)).await;
        fs.sync_all().await.unwrap();
        world.assert_sound().await;
    });
}

#[test]
fn below_level_five_the_shard_makes_these_changes() {
    crate::simulate(async || {
        let world = Testbed::form_at(ONE_SHARD, Level::SERVING).await;
        world.create_filesystem().await;
        let ((dir, files), fs) = (earlier(&world, 4).await, world.mount_delegating("node").await);
        for (n, &ino) in files.iter().enumerate() {
            rewrite(&fs, ino, new(n)).await;
            assert_eq!(fs.operations_not_sent(), 0);
            assert!(content(&fs, dir, n).await == new(n));
        }
    });
}
