//! Hedged reads: tracks drive latencies and decides when a reader stops waiting for a drive.
//!
//! A read that takes longer than nearly all recent reads from *other* drives is *hedged*: the data is also
//! reconstructed from the stripe's other chunks, and the first result wins (Dean and Barroso, "The Tail at Scale",
//! 2013). A hedge costs K reads, so only a fraction of all reads is hedged, to avoid slowing a slow cluster further. A
//! repeatedly slow drive is *avoided*, except for occasional probes, until one of them is on time.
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
const MIN_SAMPLES: usize = 64;
/// A read is late if it exceeds this percentile of the other drives' latencies.
const PERCENTILE: usize = 99;
/// Minimum hedge delay. Scheduling alone sometimes takes this long.
const MIN_HEDGE_DELAY: Nanos = 1_000_000;
/// A drive's hedge delay is recomputed after this many reads.
const RECOMPUTE_INTERVAL: u64 = 128;
/// One in this many reads may be hedged.
const READS_PER_HEDGE: u32 = 8;
/// Maximum burst of hedges.
const MAX_HEDGE_BURST: u32 = 16;
/// A drive is avoided when more than half of this many most recent reads were late, including the newest.
const LATEST: usize = 8;
/// A drive with more late reads than this among them counts as slow. Every drive has one or two at times.
const LATE_AT_TIMES: u32 = 2;
/// One in this many reads still goes to an avoided drive, as a probe.
const PROBED: u32 = 16;
/// A read of at least this many blocks (64 KiB) counts as large.
const LARGE_BLOCKS: u32 = 16;

/// How long to wait for a drive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HedgeDelay {
    /// Too few samples: wait without hedging.
    Unknown,
    /// Wait this many nanoseconds, then call [`HedgePolicy::may_hedge`].
    For(Nanos),
    /// Reconstruct the data at once, and read from the drive only if that fails.
    Avoid,
}

#[derive(Clone, Copy, Debug)]
struct CachedDelay {
    at: u64,
    hedge_delay: Option<Nanos>,
}

#[derive(Default, Debug)]
struct DriveLatency {
    found: Option<CachedDelay>,
    /// One bit per recent read, set if it was late. The newest is the lowest bit.
    late: u8,
    /// Reads that avoided the drive since the last one sent to it.
    spared: u32,
}

#[derive(Default, Debug)]
struct SizeClass {
    latest: VecDeque<(DriveId, Nanos)>,
    drives: HashMap<DriveId, DriveLatency>,
    seen: u64,
}

/// The hedging policy: recent read latencies and the hedge budget.
#[derive(Debug)]
pub struct HedgePolicy {
    sizes: [SizeClass; 2],
    /// The hedge budget, in reads.
    saved: u32,
}

impl Default for HedgePolicy {
    fn default() -> Self {
        Self { sizes: Default::default(), saved: MAX_HEDGE_BURST * READS_PER_HEDGE }
    }
}

impl SizeClass {
    fn hedge_delay(&mut self, drive: DriveId) -> Option<Nanos> {
        let seen = self.seen;
        let of_drive = self.drives.entry(drive).or_default();
        if let Some(found) = of_drive.found.filter(|found| seen < found.at + RECOMPUTE_INTERVAL) {
            return found.hedge_delay;
        }
        let others = self.latest.iter().filter(|(of, _)| *of != drive);
        let mut times: Vec<Nanos> = others.map(|(_, took)| *took).collect();
        let hedge_delay = (times.len() >= MIN_SAMPLES).then(|| {
            let place = times.len() * PERCENTILE / 100;
            *times.select_nth_unstable(place).1
        });
        let hedge_delay = hedge_delay.map(|hedge_delay| hedge_delay.max(MIN_HEDGE_DELAY));
        // Do not cache a missing estimate: the next read adds a sample.
        of_drive.found = hedge_delay.map(|_| CachedDelay { at: seen, hedge_delay });
        hedge_delay
    }

    /// Whether at least half of the other drives reply on time.
    fn others_are_on_time(&self, drive: DriveId) -> bool {
        let others = || self.drives.iter().filter(|(of, _)| **of != drive);
        let late = others().filter(|(_, of_drive)| of_drive.late.count_ones() > LATE_AT_TIMES).count();
        late * 2 <= others().count()
    }
}

impl HedgePolicy {
    fn of(&mut self, blocks: u32) -> &mut SizeClass {
        &mut self.sizes[usize::from(blocks >= LARGE_BLOCKS)]
    }

    /// Starts a read of `blocks` 4 KiB blocks and returns how long to wait for the drive.
    pub fn begin(&mut self, drive: DriveId, blocks: u32) -> HedgeDelay {
        self.saved = (self.saved + 1).min(MAX_HEDGE_BURST * READS_PER_HEDGE);
        let of_size = self.of(blocks);
        let Some(hedge_delay) = of_size.hedge_delay(drive) else { return HedgeDelay::Unknown };
        let alone = of_size.others_are_on_time(drive);
        let of_drive = of_size.drives.entry(drive).or_default();
        // One short stall makes all reads in flight late, so the newest read must have been late too.
        let is_slow = of_drive.late & 1 == 1 && of_drive.late.count_ones() as usize * 2 > LATEST;
        if alone && is_slow && of_drive.spared + 1 < PROBED {
            of_drive.spared += 1;
            return HedgeDelay::Avoid;
        }
        of_drive.spared = 0;
        HedgeDelay::For(hedge_delay)
    }

    /// Whether a read that exceeded its delay may be hedged. If so, charges the budget.
    pub fn may_hedge(&mut self, drive: DriveId, blocks: u32) -> bool {
        let may = self.saved >= READS_PER_HEDGE && self.of(blocks).others_are_on_time(drive);
        if may {
            self.saved -= READS_PER_HEDGE;
        }
        may
    }

    /// Records a read's latency: the time until the drive replied or the reader stopped waiting.
    pub fn took(&mut self, drive: DriveId, blocks: u32, nanos: Nanos) {
        let of_size = self.of(blocks);
        let late = of_size.hedge_delay(drive).is_some_and(|hedge_delay| nanos > hedge_delay);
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
#[path = "hedge_tests.rs"]
mod tests;
