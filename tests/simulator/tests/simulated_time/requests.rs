//! How many requests everyday work takes.

use std::time::Duration;

use bytes::Bytes;
use forebay_client::{ClientError, ClientOptions, Filesystem, Writer};
use forebay_testbed::directories::{directory, make, names_by, read};
use forebay_testbed::files::pattern;
use forebay_testbed::{Plan, Testbed, until};
use forebay_types::{ByteRange, Cred, Errno, FileKind, InodeId, Timestamp};
use forebay_wire::frame::Service;
use forebay_wire::meta::{FsckRead, FsckReply, NewNode, SetAttr, SetTime};
use forebay_wire::stats;
use futures::future::join_all;
use tokio::time::sleep;

use crate::counted;
use crate::store::{SLOW_NAME, SLOW_READ};

const ROOT: Cred = Cred::ROOT;
pub const RPCS: &str = stats::requests(Service::Meta)[0];
const RECORD: u64 = 47_008;

/// Requires that the work raises a counter of the hosts by at most `most` for each of `units`.
pub async fn costs(world: &Testbed, (name, most, units): (&str, f64, u64), work: impl Future<Output = ()>) {
    // Requests in the background count for the work that has caused them.
    let settled = async || {
        sleep(Duration::from_millis(500)).await;
        counted(world, name).await
    };
    let before = settled().await;
    work.await;
    let cost = (settled().await - before) as f64 / units as f64;
    println!("{name}: {cost:.3} for each of {units}");
    assert!(cost <= most, "{name}: {cost:.3} for each of {units}, and not {most}");
}

async fn tree(fs: &Filesystem, directories: u32, files: u32) -> InodeId {
    let top = directory(fs, b"tree").await;
    for n in 0..directories {
        let dir = fs.mkdir(&ROOT, top, n.to_string().as_bytes(), 0o755).await.unwrap().ino;
        for n in 0..files {
            make(fs, dir, &format!("{n}.py"), pattern(500, n)).await;
        }
    }
    fs.sync_all().await.unwrap();
    top
}

async fn is_missing(fs: &Filesystem, dir: InodeId, name: &str) -> bool {
    matches!(fs.lookup(&ROOT, dir, name.as_bytes()).await, Err(ClientError::Posix(Errno::NoEntry)))
}

/// Makes Python's calls for half the modules of each package.
async fn import(fs: &Filesystem, top: InodeId, link: Option<InodeId>) {
    for package in names_by(fs, top, 1024).await {
        let dir = fs.lookup(&ROOT, top, package.as_bytes()).await.unwrap().ino;
        for name in ["__init__.cpython-311.so", "__init__.abi3.so", "__init__.so", "__pycache__"] {
            assert!(is_missing(fs, dir, name).await);
        }
        for n in (0..20).step_by(2) {
            if let Some(link) = link {
                assert_eq!(fs.readlink(&ROOT, link).await.unwrap(), "tree");
            }
            assert!(read(fs, dir, &format!("{n}.py")).await == pattern(500, n));
            assert!(n > 0 || names_by(fs, dir, 1024).await.len() == 20);
        }
    }
}

#[test]
fn imports_use_listings_and_link_targets_that_are_leased() {
    crate::simulate(async || {
        let world = Testbed::start(Plan { shards: 1, ..Plan::THREE }).await;
        let (writer, fs) = (world.mount_delegating("writer").await, world.mount_delegating("reader").await);
        let top = tree(&writer, 12, 20).await;
        let link = writer
            .create(&ROOT, writer.root(), b"link", NewNode::Symlink("tree".into()), 0o777, true)
            .await
            .unwrap()
            .attr
            .ino;
        writer.unmount().await.unwrap();
        costs(&world, (RPCS, 0.3, 120), import(&fs, top, None)).await;
        costs(&world, (RPCS, 0.03, 120), import(&fs, top, Some(link))).await;
        costs(&world, (RPCS, 0.03, 100), async {
            for n in 0..100 {
                assert!(is_missing(&fs, top, &format!("new{n}")).await);
            }
        })
        .await;
        assert!(matches!(fs.lookup(&ROOT, top, &[b'x'; 256]).await, Err(ClientError::Posix(Errno::NameTooLong))));
        let other = world.mount("other").await;
        for (by, name) in [(&other, "new1"), (&fs, "new2")] {
            make(by, top, name, pattern(1, 1)).await;
            assert!(!is_missing(&fs, top, name).await);
            assert_eq!(names_by(&fs, top, 1024).await.last().unwrap(), name);
        }
        other.unlink(&ROOT, other.root(), b"link").await.unwrap();
        assert!(fs.readlink(&ROOT, link).await.is_err());
    });
}

pub async fn find(fs: &Filesystem, dir: InodeId) -> u64 {
    let mut bytes = 0;
    for entry in fs.list(&ROOT, dir).await.unwrap() {
        bytes += if entry.kind == FileKind::Directory {
            Box::pin(find(fs, entry.ino)).await
        } else {
            entry.attr.unwrap().size
        };
    }
    bytes
}

#[test]
fn a_walk_beside_the_writer_fetches_attributes_in_batches_and_only_once() {
    crate::simulate(async || {
        let world = Testbed::start(Plan::THREE).await;
        let (writer, fs) = (world.mount_delegating("writer").await, world.mount_delegating("reader").await);
        let top = tree(&writer, 40, 50).await;
        for limit in [(RPCS, 0.1, 2000), (RPCS, 0.05, 40)] {
            costs(&world, limit, async { assert_eq!(find(&fs, top).await, 2000 * 500) }).await;
        }
    });
}

async fn access(fs: &Filesystem, ino: InodeId) {
    fs.open(&ROOT, ino, true, false).await.unwrap();
    fs.accessed(ino);
    fs.release(ino).await.unwrap();
    // The time is sent in the background.
    sleep(Duration::from_secs(1)).await;
}

#[test]
fn an_access_time_revokes_leases_only_if_it_was_a_day_old() {
    crate::simulate(async || {
        let world = Testbed::start(Plan::THREE).await;
        let (one, other) = (world.mount("one").await, world.mount("other").await);
        let ino = make(&one, one.root(), "checkpoint", pattern(100, 1)).await;
        let before = other.getattr(ino).await.unwrap();
        access(&one, ino).await;
        assert_eq!(other.cached_attr(ino), Some(before));
        let after = world.mount("third").await.getattr(ino).await.unwrap();
        assert!(after.atime > before.atime && after.version == before.version);
        access(&other, ino).await;
        assert_eq!((one.cached_attr(ino), other.cached_attr(ino)), (Some(after), Some(after)));

        let old = Timestamp { secs: before.atime.secs - 24 * 3600, nanos: 0 };
        one.set(&ROOT, ino, SetAttr { atime: Some(SetTime::At(old)), ..SetAttr::default() }).await.unwrap();
        assert_eq!(other.getattr(ino).await.unwrap().atime, old);
        access(&one, ino).await;
        assert!(other.getattr(ino).await.unwrap().atime > after.atime);
    });
}

#[test]
fn a_strided_reader_fetches_little_else_and_its_file_is_not_rewritten() {
    crate::simulate(async || {
        const RECORDS: u64 = 2000;
        let (world, content) = (Testbed::start(Plan::THREE).await, pattern((RECORDS * RECORD) as usize, 1));
        let (writer, part) = (world.mount("writer").await, |range: ByteRange| {
            content.slice(range.offset as usize..range.end() as usize)
        });
        let ino = writer.create_open(&ROOT, writer.root(), b"shared", 0o644.into(), true).await.unwrap().attr.ino;
        let records_of = |rank| (rank..RECORDS).step_by(8).map(|n| ByteRange::new(n * RECORD, RECORD));
        for rank in 0..8 {
            for record in records_of(rank) {
                writer.write(ino, record.offset, part(record)).await.unwrap();
            }
            writer.fsync(ino).await.unwrap();
        }
        writer.unmount().await.unwrap();
        let options = ClientOptions { read_around_bytes: 64 << 20, ..ClientOptions::default() };
        let fs = world.mount_delegating_with("reader", options).await;
        fs.open(&ROOT, ino, true, false).await.unwrap();
        let before = counted(&world, stats::CHUNK_READ_BYTES).await;
        for record in records_of(3) {
            let pages = ByteRange::between(record.offset & !4095, record.end().next_multiple_of(4096));
            fs.reads(1, ino, pages);
            assert!(fs.read(ino, pages.offset, pages.len as u32).await.unwrap() == part(pages));
            // Simulated threads run only while this one waits. A read that overtakes its prefetch is fetched twice.
            sleep(Duration::from_millis(1)).await;
        }
        // Prefetches in the background count too.
        sleep(Duration::from_millis(500)).await;
        let fetched = counted(&world, stats::CHUNK_READ_BYTES).await - before;
        let cost = fetched as f64 / (RECORDS / 8 * RECORD) as f64;
        assert!((1.0..=1.6).contains(&cost), "{cost:.3} bytes fetched for each byte read");
        // Longer than a closed file waits.
        sleep(Duration::from_secs(320)).await;
        assert_eq!(counted(&world, stats::PACKED_BYTES).await, 0);
        fs.unmount().await.unwrap();
        until("the file is defragmented", Duration::from_secs(10), async || {
            counted(&world, stats::PACKED_BYTES).await > 0
        })
        .await;
    });
}

#[test]
fn files_that_are_written_slowly_share_stripes() {
    crate::simulate(async || {
        let world = Testbed::start(Plan::SIX).await;
        let (writer, fs) = (world.mount_delegating("writer").await, world.mount("reader").await);
        let dir = directory(&writer, b"d").await;
        for n in 0..200 {
            make(&writer, dir, &n.to_string(), pattern(100 << 10, n)).await;
            // The program computes its next file.
            sleep(Duration::from_millis(10)).await;
        }
        writer.unmount().await.unwrap();
        costs(&world, (stats::CHUNK_READS, 1.6, 200), async {
            for n in (0..200).map(|n| n * 77 % 200) {
                assert!(read(&fs, dir, &n.to_string()).await == pattern(100 << 10, n));
            }
        })
        .await;
        assert_eq!(fs.read_around_usage(), 0);
    });
}

#[test]
fn statfs_is_answered_from_a_recent_result() {
    crate::simulate(async || {
        let world = Testbed::start(Plan::THREE).await;
        let fs = world.mount("one").await;
        costs(&world, (RPCS, 0.05, 1000), async {
            for _ in 0..1000 {
                assert!(fs.statfs_of(fs.root()).await.unwrap().free_bytes > 0);
            }
        })
        .await;
    });
}

#[test]
fn fsync_asks_for_the_lifetime_class_once() {
    crate::simulate(async || {
        let world = Testbed::start(Plan::THREE).await;
        let fs = world.mount_delegating("writer").await;
        let ino = fs.create_open(&ROOT, fs.root(), b"log", 0o644.into(), true).await.unwrap().attr.ino;
        costs(&world, (RPCS, 1.4, 100), async {
            for n in 0..100 {
                fs.write(ino, u64::from(n) << 16, pattern(1 << 16, n)).await.unwrap();
                fs.fsync(ino).await.unwrap();
            }
        })
        .await;
    });
}

#[test]
fn a_shard_serves_reads_while_one_waits_for_its_store() {
    crate::simulate(async || {
        let world = Testbed::start(Plan::THREE).await;
        let fs = world.mount("one").await;
        let dir = forebay_testbed::directories::directory_of(&fs, forebay_types::ShardId(1)).await;
        assert!(is_missing(&fs, dir, "first").await);
        let others = async {
            // The slow read reaches the store first.
            sleep(SLOW_READ / 10).await;
            for n in 0..100 {
                assert!(is_missing(&fs, dir, &n.to_string()).await);
            }
        };
        tokio::select! {
            _ = is_missing(&fs, dir, SLOW_NAME) => panic!("the other reads have waited"),
            () = others => {}
        }
    });
}

#[test]
fn strided_writers_take_a_few_lease_entries_each() {
    crate::simulate(async || {
        const RECORD: u64 = 470;
        let world = Testbed::start(Plan { most_leases: 4096, ..Plan::THREE }).await;
        let nodes = join_all((0..8).map(async |n| world.mount(&format!("node{n}")).await)).await;
        let ino = make(&nodes[0], nodes[0].root(), "shared", Bytes::new()).await;
        join_all(nodes.iter().map(async |node| node.open(&ROOT, ino, false, true).await.unwrap())).await;
        let write = async |rank: u64, records: std::ops::Range<u64>| {
            for offset in records.map(|record| (record * 64 + rank) * RECORD) {
                let (writer, data) = (Writer { id: rank, ..ino.into() }, vec![rank as u8; RECORD as usize]);
                nodes[rank as usize % 8].write(writer, offset, data.into()).await.unwrap();
            }
        };
        join_all((0..64).map(|rank| write(rank, 0..10))).await;
        let before = counted(&world, RPCS).await;
        join_all((0..64).map(|rank| write(rank, 10..1000))).await;
        let (entries, requests) =
            (counted(&world, stats::RANGE_LEASE_ENTRIES).await, counted(&world, RPCS).await - before);
        assert!((64..=8 * 64).contains(&entries) && requests < 64 * 20, "{entries} entries, {requests} requests");
        join_all(nodes.iter().map(async |node| node.release(ino).await.unwrap())).await;
        let reader = world.mount("reader").await;
        let all = reader.read(ino, 0, (64_000 * RECORD) as u32).await.unwrap();
        assert!(
            all.chunks(RECORD as usize)
                .map(|record| (record[0], record[469]))
                .eq((0..64_000_u32).map(|n| (n as u8 % 64, n as u8 % 64)))
        );
    });
}

/// Reads and checks numbered files of `size` bytes. Returns during how many of them the hosts served a chunk.
async fn files_that_start_chunk_reads(
    world: &Testbed,
    fs: &Filesystem,
    files: impl Iterator<Item = (InodeId, u32)>,
    size: usize,
) -> u32 {
    let (mut before, mut starters) = (0, 0);
    for (dir, n) in files {
        assert!(read(fs, dir, &n.to_string()).await == pattern(size, n));
        let after = counted(world, stats::CHUNK_READS).await;
        starters += u32::from(std::mem::replace(&mut before, after) < after);
    }
    starters
}

#[test]
fn most_files_of_a_shuffled_epoch_start_no_chunk_read() {
    crate::simulate(async || {
        let world = Testbed::start(Plan::SIX).await;
        let writer = world.mount_delegating("writer").await;
        let dir = directory(&writer, b"d").await;
        for n in 0..1000 {
            make(&writer, dir, &n.to_string(), pattern(100 << 10, n)).await;
            // The program computes its next file.
            sleep(Duration::from_millis(10)).await;
        }
        writer.unmount().await.unwrap();
        let options = ClientOptions { read_around_bytes: 256 << 20, ..ClientOptions::default() };
        let (fs, files) =
            (world.mount_delegating_with("reader", options).await, (0..1000).map(|n| (dir, n * 377 % 1000)));
        let starters = files_that_start_chunk_reads(&world, &fs, files, 100 << 10).await;
        assert!(starters <= 300, "{starters} files started a chunk read");
    });
}

#[test]
fn the_data_of_a_small_directory_comes_with_its_opens() {
    crate::simulate(async || {
        let world = Testbed::start(Plan::SIX).await;
        let writer = world.mount_delegating("writer").await;
        let (top, mut dirs) = (directory(&writer, b"packages").await, Vec::new());
        for package in 0..20 {
            let dir = writer.mkdir(&ROOT, top, package.to_string().as_bytes(), 0o755).await.unwrap().ino;
            for n in 0..20 {
                make(&writer, dir, &n.to_string(), pattern(30_000, n)).await;
            }
            writer.sync_all().await.unwrap();
            dirs.push(dir);
        }
        writer.unmount().await.unwrap();
        let options = ClientOptions { read_around_bytes: 256 << 20, ..ClientOptions::default() };
        let fs = world.mount_delegating_with("reader", options).await;
        let files = dirs.into_iter().flat_map(|dir| [0, 7, 3, 15, 11].map(|n| (dir, n)));
        let starters = files_that_start_chunk_reads(&world, &fs, files, 30_000).await;
        assert!((20..=25).contains(&starters), "{starters} files of 20 directories started a chunk read");
    });
}

#[test]
fn long_a_reader_of_a_large_directory_gets_the_data_with_each_batch_of_opens() {
    crate::simulate(async || {
        let world = Testbed::start(Plan::SIX).await;
        let writer = world.mount_delegating("writer").await;
        let dir = directory(&writer, b"d").await;
        for n in 0..1000 {
            make(&writer, dir, &n.to_string(), pattern(30_000, n)).await;
        }
        writer.unmount().await.unwrap();
        let options = ClientOptions { read_around_bytes: 256 << 20, ..ClientOptions::default() };
        let fs = world.mount_delegating_with("reader", options).await;
        let starters = files_that_start_chunk_reads(&world, &fs, (0..1000).map(|n| (dir, n)), 30_000).await;
        assert!((8..=35).contains(&starters), "{starters} files in 29 stripes started a chunk read");
    });
}

#[test]
fn read_write_opens_that_only_read_are_prefetched_and_still_may_write() {
    crate::simulate(async || {
        let world = Testbed::start(Plan { shards: 1, ..Plan::THREE }).await;
        let (writer, fs) = (world.mount_delegating("writer").await, world.mount_delegating("reader").await);
        let dir = writer.lookup(&ROOT, tree(&writer, 1, 1000).await, b"0").await.unwrap().ino;
        writer.unmount().await.unwrap();
        let open = async |n: u32| {
            let ino = fs.lookup(&ROOT, dir, format!("{n}.py").as_bytes()).await.unwrap().ino;
            fs.open(&ROOT, ino, true, true).await.unwrap();
            ino
        };
        costs(&world, (RPCS, 0.2, 990), async {
            for n in 0..990 {
                let ino = open(n).await;
                assert!(fs.read_all(ino, 4096).await.unwrap() == pattern(500, n));
                fs.close(ino).await.unwrap();
                fs.release(ino).await.unwrap();
            }
        })
        .await;
        let (other, written, idle) = (world.mount("other").await, open(990).await, open(991).await);
        let writers =
            async || match other.checker().ask(dir.shard(), FsckRead::Writers { inodes: vec![written, idle] }).await {
                Ok(FsckReply::Writers(open)) => open,
                other => panic!("{other:?}"),
            };
        fs.write(written, 0, pattern(500, 7)).await.unwrap();
        assert!(writers().await.contains(&written));
        // It may be mapped.
        until("the idle writer is known", Duration::from_secs(1), async || writers().await.len() == 2).await;
        assert!(read(&other, dir, "990.py").await == pattern(500, 7));
        for ino in [written, idle] {
            fs.release(ino).await.unwrap();
        }
        assert_eq!(writers().await, []);
    });
}

/// Without the short TTL, every path lookup through a contended directory would need RPCs for the directory and the
/// entry.
#[test]
fn contended_directory_is_cached_for_a_short_ttl() {
    crate::simulate(async || {
        const LOOKS: u64 = 2000;
        let world = Testbed::start(Plan::SIX).await;
        let (one, other) = (world.mount("one").await, world.mount("other").await);
        let dir = one.mkdir(&ROOT, one.root(), b"d", 0o755).await.unwrap().ino;
        for n in 0..6 {
            for (fs, who) in [(&one, "one"), (&other, "other")] {
                fs.getattr(dir).await.unwrap();
                fs.mkdir(&ROOT, dir, format!("{who}{n}").as_bytes(), 0o755).await.unwrap();
            }
        }
        let before = one.cluster().answers();
        for _ in 0..LOOKS {
            assert_eq!(one.getattr(dir).await.unwrap().nlink, 14);
            one.lookup(&ROOT, dir, b"other3").await.unwrap();
            // Cached reads take no simulated time, so no TTL would expire.
            sleep(Duration::from_micros(100)).await;
        }
        let asked = one.cluster().answers() - before;
        assert!(asked < LOOKS, "{asked} requests for {} checks", 2 * LOOKS);
        // The cached state is never stale.
        for n in 0..50 {
            one.getattr(dir).await.unwrap();
            let made = other.mkdir(&ROOT, dir, format!("late{n}").as_bytes(), 0o755).await.unwrap().ino;
            assert_eq!(one.getattr(dir).await.unwrap().nlink, 15 + n);
            assert_eq!(one.lookup(&ROOT, dir, format!("late{n}").as_bytes()).await.unwrap().ino, made);
        }
    });
}

#[test]
fn a_stream_is_read_with_1100_gets_per_gib() {
    crate::simulate(async || {
        const MIB: usize = 1 << 20;
        let (world, content) = (Testbed::start(Plan::SIX).await, pattern(32 * MIB, 1));
        let writer = world.mount("writer").await;
        let ino = make(&writer, writer.root(), "stream", content.clone()).await;
        writer.unmount().await.unwrap();
        let (fs, mut before) = (world.mount("reader").await, 0);
        fs.set_read_ahead(8 << 20);
        fs.open(&ROOT, ino, true, false).await.unwrap();
        for (n, expected) in content.chunks(4 * MIB).enumerate() {
            let range = ByteRange::new((n * 4 * MIB) as u64, expected.len() as u64);
            let _ahead = fs.read_ahead_of(ino, range).await;
            assert!(fs.read(ino, range.offset, range.len as u32).await.unwrap() == expected);
            // One read does not make a stream.
            if n == 0 {
                before = counted(&world, stats::requests(Service::Chunk)[0]).await;
            }
        }
        let per_gib = (counted(&world, stats::requests(Service::Chunk)[0]).await - before) * 1024 / 28;
        assert!(per_gib <= 1100, "{per_gib} gets per GiB");
    });
}

/// Makes the calls of `tar x` in a new directory below `top`, and returns the RPCs.
async fn unpack(world: &Testbed, cred: &Cred, top: InodeId) -> u64 {
    let fs = world.mount_delegating(if cred.uid == 0 { "root" } else { "user" }).await;
    let before = counted(world, RPCS).await;
    let home = fs.mkdir(cred, top, b"home", 0o775).await.unwrap().ino;
    for n in 0..100 {
        let dir = fs.mkdir(cred, home, format!("{n}").as_bytes(), 0o775).await.unwrap().ino;
        let file = fs.create_open(cred, dir, b"file", 0o666.into(), true).await.unwrap().attr.ino;
        fs.release(file).await.unwrap();
        for ino in [file, dir] {
            fs.set(cred, ino, SetAttr { mode: Some(0o777), ..SetAttr::default() }).await.unwrap();
        }
    }
    fs.sync_all().await.unwrap();
    let rpcs = counted(world, RPCS).await - before;
    fs.unmount().await.unwrap();
    rpcs
}

#[test]
fn the_check_of_workspace_shares_costs_a_user_nothing_in_their_own_tree() {
    crate::simulate(async || {
        let world = Testbed::start(Plan { shards: 1, ..Plan::THREE }).await;
        let fs = world.mount("admin").await;
        let tops = [directory(&fs, b"a").await, directory(&fs, b"b").await];
        fs.unmount().await.unwrap();
        let as_root = unpack(&world, &ROOT, tops[0]).await;
        let as_user = unpack(&world, &Cred::of_user(7, 7, []), tops[1]).await;
        println!("{as_root} RPCs as root, {as_user} as a user");
        // Only `top` is another user's. The rest of the margin is for the log's batches.
        assert!(as_user <= as_root + 5, "{as_root} RPCs as root, {as_user} as a user");
    });
}

#[test]
fn small_reads_at_depth_32_share_requests_to_six_hosts_and_pass_a_dead_one() {
    crate::simulate(async || {
        const BLOCKS: usize = 4096;
        let (mut world, content) = (Testbed::start(Plan::SIX).await, pattern(BLOCKS * 4096, 1));
        let (writer, fs) = (world.mount("writer").await, world.mount("reader").await);
        let ino = make(&writer, writer.root(), "table", content.clone()).await;
        writer.unmount().await.unwrap();
        fs.open(&ROOT, ino, true, false).await.unwrap();
        let read_all = async |rounds: usize| {
            let read = async |number: usize| {
                let at = number.pow(2) * 77 % (BLOCKS - 3) * 4096;
                assert!(fs.read(ino, at as u64, 4096).await.unwrap() == content[at..at + 4096]);
            };
            for round in 0..rounds {
                // Unlike `join_all` of more than 30, each of these polls all its reads at once.
                let half = |from: usize| join_all((from..from + 16).map(|reader| read(reader * 128 + round)));
                tokio::join!(half(0), half(16));
            }
        };
        // Reads are queued once their drives have a hedge delay.
        read_all(8).await;
        costs(&world, (stats::requests(Service::Chunk)[0], 0.25, 32 * 64), read_all(64)).await;
        world.kill(5);
        read_all(4).await;
    });
}
