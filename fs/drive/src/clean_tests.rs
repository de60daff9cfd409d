//! The cleaner's write amplification under different deletion patterns.

use std::collections::VecDeque;

use forebay_types::{Geometry, LifetimeClass, PgId, ShardId, StripeId, Uuid};

use super::*;
use crate::core::{ChunkPut, Input};
use crate::{Layout, Need, Recovered, Scan};

/// Chunk size. 28 chunks fill a segment here, against 1,000 on a real drive.
const CHUNK_BYTES: usize = 8 * BLOCK;
const SEGMENT_BYTES: u64 = 1 << 20;
/// Enough segments for the maximum number of lanes. A 4 TB drive has 16,000.
const SEGMENTS: u64 = 2048;
static ZEROS: [u8; CHUNK_BYTES] = [0; CHUNK_BYTES];

struct TestRng(u64);

impl TestRng {
    fn below(&mut self, sides: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) as usize % sides
    }
}

/// A drive whose device completes all I/O at once and stores nothing.
struct NullDrive {
    core: DriveCore,
    last: u64,
    refused: u64,
}

impl NullDrive {
    fn new(segments: u64) -> Self {
        let (layout, drive) = (Layout::new((segments + 1) * SEGMENT_BYTES, SEGMENT_BYTES).unwrap(), Uuid([1; 16]));
        let (mut scan, mut heads) = (Scan::new(layout, drive, false), Recovered::first_headers(layout, drive));
        while scan.need() != Need::Nothing {
            scan.feed(heads.next().as_ref().map(|(_, head)| &head[..]));
        }
        Self { core: scan.finish().start(1, &mut Vec::new()).0, last: 0, refused: 0 }
    }

    fn step(&mut self, input: Input) {
        let mut todo = VecDeque::from([input]);
        while let Some(input) = todo.pop_front() {
            let mut effects = Vec::new();
            self.core.step(input, &mut effects);
            for effect in effects {
                match effect {
                    Effect::Write { number, .. } => todo.push_back(Input::WriteDone { number, ok: true }),
                    Effect::Discard(segment) => todo.push_back(Input::DiscardDone(segment)),
                    Effect::Flush => todo.push_back(Input::FlushDone { ok: true }),
                    Effect::Read { read, .. } => {
                        let found = (Bytes::from_static(&ZEROS), vec![0; CHUNK_BYTES / BLOCK]);
                        todo.push_back(Input::ReadDone { read, outcome: ReadOutcome::Good(Some(found)) });
                    }
                    Effect::Done(_, result) => self.refused += u64::from(result.is_err()),
                }
            }
        }
    }

    fn put(&mut self, key: ChunkKey) {
        let (geometry, epoch) = (Geometry { data: 4, parity: 2 }, Epoch(1));
        let (payload, crcs) = (Bytes::from_static(&ZEROS), vec![0; CHUNK_BYTES / BLOCK]);
        self.last += 1;
        self.step(Input::Put(self.last, ChunkPut { key, geometry, epoch, payload, crcs, uses_reserve: false }));
    }

    fn delete(&mut self, keys: Vec<ChunkKey>) {
        self.last += 1;
        self.step(Input::Delete(self.last, keys));
    }
}

/// A workload of groups of chunks that are deleted together: files, directories or job scratch.
#[derive(Clone, Copy, Debug)]
struct Load {
    class: LifetimeClass,
    /// How full the drive is, in percent.
    full: usize,
    /// Minimum and maximum chunks per group.
    sizes: (usize, usize),
    /// Number of groups written concurrently.
    at_once: usize,
    /// How many of ten deletions hit the newest 10% of the groups.
    young: usize,
}

impl Load {
    /// Returns the bytes copied per byte written, in the steady state.
    fn copied(self) -> f64 {
        let (mut drive, mut rng) = (NullDrive::new(SEGMENTS), TestRng(0x1234_5678_9abc_def1));
        let record = (BLOCK + CHUNK_BYTES) as u64;
        let room = (drive.core.stats().capacity_bytes / record) as usize * self.full / 100;
        let (mut whole, mut live, mut sequence) = (VecDeque::<Vec<ChunkKey>>::new(), 0, 0);
        let begin = |rng: &mut TestRng| {
            let (least, most) = self.sizes;
            (ShardId(rng.below(64) as u16), least + rng.below(most - least + 1), Vec::new())
        };
        let mut begun: Vec<(ShardId, usize, Vec<ChunkKey>)> = (0..self.at_once).map(|_| begin(&mut rng)).collect();
        let mut before = (0, 0);
        for n in 0..room * 6 {
            if n == room * 3 {
                let stats = drive.core.stats();
                before = (stats.cleaned_bytes, stats.written_bytes);
            }
            while live >= room {
                let young = whole.len() / 10;
                let from = if young > 0 && rng.below(10) < self.young { whole.len() - young } else { 0 };
                let at = from + rng.below(whole.len() - from);
                let gone = whole.remove(at).unwrap();
                live -= gone.len();
                drive.delete(gone);
            }
            let which = rng.below(begun.len());
            let (shard, size, chunks) = &mut begun[which];
            sequence += 1;
            let key = (StripeId::new(PgId(1), *shard, self.class, sequence), 0);
            drive.put(key);
            chunks.push(key);
            live += 1;
            if chunks.len() >= *size {
                let (_, _, chunks) = std::mem::replace(&mut begun[which], begin(&mut rng));
                whole.push_back(chunks);
            }
        }
        let stats = drive.core.stats();
        assert_eq!(drive.refused, 0, "{stats:?}");
        let copied = (stats.cleaned_bytes - before.0) as f64 / (stats.written_bytes - before.1) as f64;
        println!("{self:?}: {copied:.3}");
        copied
    }
}

/// Single chunks, deleted uniformly at random.
const ANY: Load = Load { class: LifetimeClass::LongLived, full: 80, sizes: (1, 1), at_once: 1, young: 0 };

#[test]
fn scratch_of_jobs_is_never_copied() {
    let jobs = Load { class: LifetimeClass::Job, sizes: (1_000, 4_000), at_once: 8, ..ANY };
    assert_eq!(jobs.copied(), 0.0);
}

#[test]
fn directories_and_large_files_are_hardly_copied() {
    assert!(Load { sizes: (500, 3_000), at_once: 4, ..ANY }.copied() <= 0.01);
    // From a third of a segment to four.
    assert!(Load { sizes: (10, 100), at_once: 4, ..ANY }.copied() <= 0.3);
}

#[test]
fn short_lived_files_are_hardly_copied() {
    assert!(Load { sizes: (3, 30), at_once: 4, young: 9, ..ANY }.copied() <= 0.3);
}

/// With random deletion no policy can predict lifetimes, so any victim choice copies 1.7 bytes per byte written
/// (Desnoyers, "Analytic modeling of SSD write performance", 2012).
#[test]
fn long_random_deletion_costs_the_analytic_bound() {
    let copied = ANY.copied();
    assert!((1.5..2.0).contains(&copied), "{copied}");
}

#[test]
fn full_large_drive_accepts_deletes() {
    let (mut drive, mut rng, mut held, mut last) = (NullDrive::new(256), TestRng(7), Vec::new(), 0);
    for round in 0..2_000 {
        while drive.refused == 0 {
            last += 1;
            let class = LifetimeClass::ALL[rng.below(3)];
            let key = (StripeId::new(PgId(1), ShardId(rng.below(64) as u16), class, last), 0);
            drive.put(key);
            held.push(key);
        }
        held.pop();
        drive.refused = 0;
        let gone = (0..3).map(|_| held.swap_remove(rng.below(held.len()))).collect();
        drive.delete(gone);
        assert_eq!(drive.refused, 0, "nothing can be deleted in round {round}: {:?}", drive.core.stats());
    }
    let stats = drive.core.stats();
    assert_eq!(stats.chunks, held.len() as u64);
    assert!(stats.live_bytes > stats.capacity_bytes * 3 / 4, "it says that it is full too early: {stats:?}");
}
