//! Hedged reads: tracks drive latencies and decides when a reader stops waiting for a drive.
//!
//! A read that takes longer than nearly all recent reads from *other* drives is *hedged*: the data is also
//! reconstructed from the stripe's other chunks, and the first result wins (Dean and Barroso, "The Tail at Scale",
//! 2013). A hedge costs K reads, so only a fraction of all reads is hedged, to avoid slowing a slow cluster further. A
//! repeatedly slow drive is *avoided*, except for occasional probes.
//!
//! Both stop while most other drives are late too. Under a rising load all drives slow down, and reading K chunks
//! instead of one would make that worse.
//!
//! Small and large reads are tracked separately.

use std::collections::{HashMap, VecDeque};

use forebay_types::DriveId;

/// Nanoseconds.
type Nanos = u64;

/// Number of latency samples kept per size class.
const KEPT: usize = 1024;
/// Minimum number of samples from other drives needed to judge a drive.
const LEAST: usize = 64;
/// A read is late if it exceeds this percentile of the other drives' latencies.
const PERCENTILE: usize = 99;
/// Minimum hedge delay. Scheduling alone sometimes takes this long.
const PATIENCE_LEAST: Nanos = 1_000_000;
/// A drive's hedge delay is recomputed after this many reads.
const FOUND_FOR: u64 = 128;
/// One in this many reads may be hedged.
const READS_A_HEDGE: u32 = 8;
/// Maximum burst of hedges.
const HEDGES_SAVED: u32 = 16;
/// A drive is avoided when more than half of this many most recent reads were late.
const LATEST: usize = 8;
/// A drive with more late reads than this among them counts as slow. Every drive has one or two at times.
const LATE_AT_TIMES: u32 = 2;
/// One in this many reads still goes to an avoided drive, as a probe.
const PROBED: u32 = 16;
/// A read of at least this many blocks (64 KiB) counts as large.
const LARGE_BLOCKS: u32 = 16;

/// How long to wait for a drive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Patience {
    /// Too few samples: wait without hedging.
    Unknown,
    /// Wait this many nanoseconds, then call [`Paces::may_hedge`].
    For(Nanos),
    /// Reconstruct the data at once, and read from the drive only if that fails.
    Avoid,
}

#[derive(Clone, Copy, Debug)]
struct Found {
    at: u64,
    patience: Option<Nanos>,
}

#[derive(Default, Debug)]
struct OfDrive {
    found: Option<Found>,
    /// One bit per recent read, set if it was late. The newest is the lowest bit.
    late: u8,
    /// Reads that avoided the drive since the last one sent to it.
    spared: u32,
}

#[derive(Default, Debug)]
struct OfSize {
    latest: VecDeque<(DriveId, Nanos)>,
    drives: HashMap<DriveId, OfDrive>,
    seen: u64,
}

/// The hedging policy: recent read latencies and the hedge budget.
#[derive(Debug)]
pub struct Paces {
    sizes: [OfSize; 2],
    /// The hedge budget, in reads.
    saved: u32,
}

impl Default for Paces {
    fn default() -> Self {
        Self { sizes: Default::default(), saved: HEDGES_SAVED * READS_A_HEDGE }
    }
}

impl OfSize {
    fn patience(&mut self, drive: DriveId) -> Option<Nanos> {
        let seen = self.seen;
        let of_drive = self.drives.entry(drive).or_default();
        if let Some(found) = of_drive.found.filter(|found| seen < found.at + FOUND_FOR) {
            return found.patience;
        }
        let others = self.latest.iter().filter(|(of, _)| *of != drive);
        let mut times: Vec<Nanos> = others.map(|(_, took)| *took).collect();
        let patience = (times.len() >= LEAST).then(|| {
            let place = times.len() * PERCENTILE / 100;
            *times.select_nth_unstable(place).1
        });
        let patience = patience.map(|patience| patience.max(PATIENCE_LEAST));
        // Do not cache a missing estimate: the next read adds a sample.
        of_drive.found = patience.map(|_| Found { at: seen, patience });
        patience
    }

    /// Whether at least half of the other drives reply on time.
    fn others_are_in_time(&self, drive: DriveId) -> bool {
        let others = || self.drives.iter().filter(|(of, _)| **of != drive);
        let late = others().filter(|(_, of_drive)| of_drive.late.count_ones() > LATE_AT_TIMES).count();
        late * 2 <= others().count()
    }
}

impl Paces {
    fn of(&mut self, blocks: u32) -> &mut OfSize {
        &mut self.sizes[usize::from(blocks >= LARGE_BLOCKS)]
    }

    /// Starts a read of `blocks` 4 KiB blocks and returns how long to wait for the drive.
    pub fn begin(&mut self, drive: DriveId, blocks: u32) -> Patience {
        self.saved = (self.saved + 1).min(HEDGES_SAVED * READS_A_HEDGE);
        let of_size = self.of(blocks);
        let Some(patience) = of_size.patience(drive) else { return Patience::Unknown };
        let alone = of_size.others_are_in_time(drive);
        let of_drive = of_size.drives.entry(drive).or_default();
        if alone && of_drive.late.count_ones() as usize * 2 > LATEST && of_drive.spared + 1 < PROBED {
            of_drive.spared += 1;
            return Patience::Avoid;
        }
        of_drive.spared = 0;
        Patience::For(patience)
    }

    /// Whether a read that exceeded its delay may be hedged. If so, charges the budget.
    pub fn may_hedge(&mut self, drive: DriveId, blocks: u32) -> bool {
        let may = self.saved >= READS_A_HEDGE && self.of(blocks).others_are_in_time(drive);
        if may {
            self.saved -= READS_A_HEDGE;
        }
        may
    }

    /// Records a read's latency: the time until the drive replied or the reader stopped waiting.
    pub fn took(&mut self, drive: DriveId, blocks: u32, nanos: Nanos) {
        let of_size = self.of(blocks);
        let late = of_size.patience(drive).is_some_and(|patience| nanos > patience);
        let of_drive = of_size.drives.entry(drive).or_default();
        of_drive.late = of_drive.late << 1 | u8::from(late);
        of_size.seen += 1;
        if of_size.latest.len() == KEPT {
            of_size.latest.pop_front();
        }
        of_size.latest.push_back((drive, nanos));
    }
}

#[cfg(test)]
#[path = "pace_tests.rs"]
mod tests;
