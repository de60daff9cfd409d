//! Defragmentation and stripe compaction: idle fragmented files are rewritten, despite host failures, and their
//! contents never change.

use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_client::{ClientError, Filesystem};
use forebay_testbed::directories::leader;
use forebay_testbed::files::pattern;
use forebay_testbed::{Plan, Testbed};
use forebay_types::limits::EXTENTS_PER_MESSAGE;
use forebay_types::{ByteRange, Cred, Extent, InodeId};
use forebay_wire::cluster::{AdminRequest, ClusterReply};
use forebay_wire::map::Settings;
use forebay_wire::meta::NewNode;
use forebay_wire::stats;

use crate::counted;

const ROOT: Cred = Cred::ROOT;
const BLOCK: usize = 4096;
/// Timeout for defragmenting this small amount of data on a busy machine.
const SOON: Duration = Duration::from_secs(120);
const PAUSE: Duration = Duration::from_millis(100);

/// A file whose blocks were written one at a time in a scattered order, with periodic syncs.
struct Scattered {
    ino: InodeId,
    content: Vec<u8>,
}

impl Scattered {
    async fn make(fs: &Filesystem, name: &str, blocks: usize, sync_every: usize) -> Self {
        let made = fs.create(&ROOT, fs.root(), name.as_bytes(), NewNode::File, 0o644, true).await.unwrap();
        let mut file = Self { ino: made.attr.ino, content: vec![0; blocks * BLOCK] };
        fs.open(&ROOT, file.ino, true, true).await.unwrap();
        file.scatter(fs, 1, blocks, sync_every).await;
        fs.release(file.ino).await.unwrap();
        file
    }

    /// Overwrites `count` blocks scattered across the file.
    async fn scatter(&mut self, fs: &Filesystem, seed: u32, count: usize, sync_every: usize) {
        let blocks = self.content.len() / BLOCK;
        for n in 0..count {
            // 769 is prime and divides none of the block counts used here, so `blocks` iterations write each block
            // once.
            let at = (n * 769 + seed as usize) % blocks * BLOCK;
            let data = pattern(BLOCK, seed << 20 | n as u32);
            self.content[at..at + BLOCK].copy_from_slice(&data);
            fs.write(self.ino, at as u64, data).await.unwrap();
            if n % sync_every == sync_every - 1 {
                fs.fsync(self.ino).await.unwrap();
            }
        }
        fs.fsync(self.ino).await.unwrap();
    }

    async fn extents(&self, fs: &Filesystem) -> Result<Vec<Extent>, ClientError> {
        let whole = ByteRange::new(0, self.content.len() as u64);
        Ok(fs.mover().extents_of(self.ino, whole).await?.1)
    }

    /// Waits until the file has at most `most` extents.
    async fn wait_packed(&self, fs: &Filesystem, most: usize) {
        let until = Instant::now() + SOON;
        loop {
            let now = self.extents(fs).await.map(|extents| extents.len());
            if now.as_ref().is_ok_and(|now| *now <= most) {
                return;
            }
            assert!(Instant::now() < until, "there are {now:?} extents still");
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn check(&self, fs: &Filesystem) {
        fs.open(&ROOT, self.ino, true, false).await.unwrap();
        let read = fs.read_all(self.ino, 64 << 20).await.unwrap();
        let wrong = read.chunks(BLOCK).zip(self.content.chunks(BLOCK)).position(|(read, block)| read != block);
        assert_eq!((read.len(), wrong), (self.content.len(), None));
        fs.release(self.ino).await.unwrap();
    }
}

async fn pace(world: &Testbed, pack_bytes_per_sec: u64) {
    let settings = Settings { pack_bytes_per_sec, ..Settings::default() };
    let reply = world.cluster("maker").administer(AdminRequest::Configure(settings)).await;
    assert!(matches!(reply, Ok(ClusterReply::Done { .. })), "{reply:?}");
}

#[test]
fn random_writes_are_defragmented_and_old_stripes_erased() {
    crate::simulate(async || {
        let world = Testbed::start(Plan::THREE).await;
        let fs = world.mount("one").await;
        let file = Scattered::make(&fs, "f", 1024, 64).await;
        let before = file.extents(&fs).await.unwrap().len();
        assert!(before > 500, "it has {before} extents only");
        let other = world.mount("two").await;
        // A stripe with two data chunks holds 512 KiB.
        file.wait_packed(&other, 8).await;
        file.check(&other).await;
        file.check(&fs).await;
        assert!(counted(&world, stats::PACKED_EXTENTS).await >= before as u64 / 2);
        assert_eq!(counted(&world, stats::PACKED_BYTES).await, file.content.len() as u64, "each byte once");
        // Eventually only the file's current stripes remain: eight, of three chunks each.
        let until = Instant::now() + SOON;
        loop {
            let mut chunks = 0;
            for n in 0..3 {
                chunks += world.chunks(n).await.len();
            }
            if chunks == 24 {
                break;
            }
            assert!(Instant::now() < until, "{chunks} chunks are on the drives");
            tokio::time::sleep(PAUSE).await;
        }
        let found = other.checker().run(false, |_| {}).await.unwrap().findings;
        assert!(found.is_empty(), "{found:?}");
        file.check(&other).await;
    });
}

#[test]
fn a_log_of_small_synced_appends_is_folded_into_stripes() {
    crate::simulate(async || {
        let world = Testbed::start(Plan::THREE).await;
        let fs = world.mount("one").await;
        let made = fs.create(&ROOT, fs.root(), b"log", NewNode::File, 0o644, true).await.unwrap();
        let mut file = Scattered { ino: made.attr.ino, content: Vec::new() };
        fs.open(&ROOT, file.ino, true, true).await.unwrap();
        for n in 0..300 {
            let line = Bytes::from(format!("{n:0>100}\n"));
            file.content.extend_from_slice(&line);
            fs.append(file.ino, line).await.unwrap();
            fs.fsync(file.ino).await.unwrap();
        }
        fs.release(file.ino).await.unwrap();
        assert_eq!(file.extents(&fs).await.unwrap().len(), 300);
        file.wait_packed(&fs, 1).await;
        file.check(&fs).await;
    });
}

/// An append-only file synced line by line has such a map. It must not read as zeros beyond the first 4,096 extents.
#[test]
fn read_spanning_several_extent_replies_is_complete() {
    crate::simulate(async || {
        const PIECE: usize = 16;
        const PIECES: usize = EXTENTS_PER_MESSAGE * 5 / 2;
        let world = Testbed::start(Plan::THREE).await;
        pace(&world, 1).await;
        let fs = world.mount("one").await;
        let made = fs.create(&ROOT, fs.root(), b"log", NewNode::File, 0o644, true).await.unwrap();
        let mut file = Scattered { ino: made.attr.ino, content: vec![0; 2 * PIECE * PIECES] };
        fs.open(&ROOT, file.ino, true, true).await.unwrap();
        for n in 0..PIECES {
            let (at, piece) = (2 * PIECE * n, pattern(PIECE, n as u32));
            file.content[at..at + PIECE].copy_from_slice(&piece);
            fs.write(file.ino, at as u64, piece).await.unwrap();
            if n % 1000 == 0 {
                fs.fsync(file.ino).await.unwrap();
            }
        }
        fs.release(file.ino).await.unwrap();
        fs.fsync(file.ino).await.unwrap();
        let end = file.content.len() - PIECE;
        for reader in [&fs, &world.mount("two").await] {
            reader.open(&ROOT, file.ino, true, false).await.unwrap();
            let read = reader.read(file.ino, 0, file.content.len() as u32 + 1).await.unwrap();
            let wrong = read.iter().zip(&file.content).position(|(read, written)| read != written);
            assert_eq!((read.len(), wrong), (end, None));
        }
        assert_eq!(file.extents(&fs).await.unwrap().len(), PIECES, "they have been packed");
    });
}

#[test]
fn defragmentation_continues_after_its_host_dies() {
    crate::simulate(async || {
        let mut world = Testbed::start(Plan::SIX).await;
        let fs = world.mount("one").await;
        // Slow enough to kill the host midway.
        pace(&world, 1 << 20).await;
        let file = Scattered::make(&fs, "f", 2048, 128).await;
        let before = file.extents(&fs).await.unwrap().len();
        let (first, _) = leader(&fs, file.ino.shard()).await;
        let until = Instant::now() + SOON;
        while file.extents(&fs).await.unwrap().len() > before * 3 / 4 {
            assert!(Instant::now() < until, "nothing is packed");
            tokio::time::sleep(PAUSE).await;
        }
        world.kill(first);
        file.check(&fs).await;
        pace(&world, 64 << 20).await;
        // With one host down stripes are narrower, so the data of one full stripe takes two.
        file.wait_packed(&fs, 16).await;
        file.check(&fs).await;
        world.restart(first).await;
        world.wait_redundant(SOON).await;
        let found = fs.checker().run(false, |_| {}).await.unwrap().findings;
        assert!(found.is_empty(), "{found:?}");
        file.check(&fs).await;
    });
}

#[test]
fn writes_during_defragmentation_are_kept() {
    crate::simulate(async || {
        let world = Testbed::start(Plan::THREE).await;
        let fs = world.mount("one").await;
        let mut file = Scattered::make(&fs, "f", 1024, 64).await;
        fs.open(&ROOT, file.ino, true, true).await.unwrap();
        // Leave the file idle until defragmentation begins, then write to it again at once.
        for round in 2..5 {
            let packed = counted(&world, stats::PACKED_BYTES).await;
            let until = Instant::now() + SOON;
            while counted(&world, stats::PACKED_BYTES).await == packed {
                assert!(Instant::now() < until, "round {round} is not packed");
                tokio::time::sleep(PAUSE / 10).await;
            }
            file.scatter(&fs, round, 512, 16).await;
            file.check(&fs).await;
        }
        fs.release(file.ino).await.unwrap();
        file.wait_packed(&fs, 8).await;
        file.check(&fs).await;
        let found = fs.checker().run(false, |_| {}).await.unwrap().findings;
        assert!(found.is_empty(), "{found:?}");
    });
}

#[test]
fn defragmentation_leaves_a_writer_and_tiny_parts_alone() {
    crate::simulate(async || {
        let world = Testbed::start(Plan::THREE).await;
        let fs = world.mount("one").await;
        let matrix = fs.create_open(&ROOT, fs.root(), b"matrix", 0o644.into(), true).await.unwrap().attr.ino;
        for column in 0..2 {
            for row in 0..100 {
                fs.write(matrix, 8 * (3 * row + column), pattern(8, 1)).await.unwrap();
            }
            fs.fsync(matrix).await.unwrap();
        }
        // Longer than a file must be idle.
        tokio::time::sleep(Duration::from_secs(15)).await;
        assert_eq!(counted(&world, stats::PACKED_BYTES).await, 0);

        pace(&world, 1 << 20).await;
        let file = Scattered::make(&fs, "f", 2048, 128).await;
        let has_begun = async || counted(&world, stats::PACKED_BYTES).await > 0;
        forebay_testbed::until("defragmentation has begun", SOON, has_begun).await;
        fs.open(&ROOT, file.ino, true, true).await.unwrap();
        // For longer than the whole pass would take, and in none of its parts.
        for _ in 0..12 {
            fs.write(file.ino, file.content.len() as u64, pattern(8, 2)).await.unwrap();
            fs.fsync(file.ino).await.unwrap();
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        let packed = counted(&world, stats::PACKED_BYTES).await;
        assert!(packed < file.content.len() as u64 * 3 / 4, "{packed} bytes");
    });
}

#[test]
fn sparse_shared_stripes_are_compacted() {
    crate::simulate(async || {
        const FILES: u32 = 100;
        const BYTES: usize = 60 << 10;
        // Smaller than the removed files, so that a shared stripe ends up less than half live however the files were
        // grouped.
        const KEPT_BYTES: usize = 44 << 10;
        let is_kept = |n: &u32| n.is_multiple_of(7);
        let content = |n: u32| pattern(if is_kept(&n) { KEPT_BYTES } else { BYTES }, n);
        let world = Testbed::start(Plan::THREE).await;
        let fs = world.mount_delegating("one").await;
        let dir = fs.mkdir(&ROOT, fs.root(), b"d", 0o755).await.unwrap().ino;
        for n in 0..FILES {
            let name = format!("f{n}");
            let ino = fs.create_open(&ROOT, dir, name.as_bytes(), 0o644.into(), true).await.unwrap().attr.ino;
            fs.write(ino, 0, content(n)).await.unwrap();
            fs.close(ino).await.unwrap();
            fs.release(ino).await.unwrap();
        }
        fs.sync_all().await.unwrap();
        let until = Instant::now() + SOON;
        let on_drives = async || fs.status().await.unwrap().drives.iter().map(|drive| drive.live_bytes).sum::<u64>();
        while on_drives().await < u64::from(FILES) * BYTES as u64 {
            assert!(Instant::now() < until, "{} bytes are on the drives", on_drives().await);
            tokio::time::sleep(PAUSE).await;
        }
        for n in (0..FILES).filter(|n| !is_kept(n)) {
            fs.unlink(&ROOT, dir, format!("f{n}").as_bytes()).await.unwrap();
        }
        fs.sync_all().await.unwrap();
        // A file in its own stripe takes three chunks, each of half its size rounded up to whole blocks.
        let kept: Vec<u32> = (0..FILES).filter(is_kept).collect();
        let most = kept.len() as u64 * 3 * (KEPT_BYTES as u64 / 2 + 4096);
        assert!(on_drives().await > most, "there is space to reclaim");
        while on_drives().await > most {
            if Instant::now() > until {
                let mut where_they_are = Vec::new();
                for n in &kept {
                    let ino = fs.lookup(&ROOT, dir, format!("f{n}").as_bytes()).await.unwrap().ino;
                    where_they_are
                        .push(fs.mover().extents_of(ino, ByteRange::new(0, KEPT_BYTES as u64)).await.unwrap().1);
                }
                let found = fs.checker().run(false, |_| {}).await.unwrap().findings;
                panic!(
                    "{} bytes are on the drives, {most} are enough; fsck: {found:?}, files: {where_they_are:#?}",
                    on_drives().await
                );
            }
            tokio::time::sleep(PAUSE).await;
        }
        assert!(counted(&world, stats::MOVED_BYTES).await > 0);
        let other = world.mount("two").await;
        for n in kept {
            let ino = other.lookup(&ROOT, dir, format!("f{n}").as_bytes()).await.unwrap().ino;
            other.open(&ROOT, ino, true, false).await.unwrap();
            assert!(other.read_all(ino, 1 << 20).await.unwrap() == content(n), "f{n}");
            other.release(ino).await.unwrap();
        }
        let found = other.checker().run(false, |_| {}).await.unwrap().findings;
        assert!(found.is_empty(), "{found:?}");
    });
}
