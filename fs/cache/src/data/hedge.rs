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
//! Small and large reads are tracked separately. Latencies are counted in histograms, and slow drives as they change, so
//! a read costs the same with any number of drives.

use std::collections::VecDeque;

use forebay_types::DriveId;
use rustc_hash::FxHashMap;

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
/// A drive's hedge delay is recomputed after this many reads. Until then, two slow drives do not hide each other.
const RECOMPUTE_INTERVAL: u64 = 128;
/// Buckets of a histogram for each doubling of the latency, from [`MIN_HEDGE_DELAY`] on.
const BUCKETS_PER_OCTAVE: u64 = 8;
/// The last bucket ends after a minute.
const BUCKETS: usize = 128;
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

/// Counts of recent latencies.
#[derive(Default, Debug)]
struct Histogram {
    samples: usize,
    /// The samples above [`MIN_HEDGE_DELAY`].
    slow: usize,
    /// Those by bucket. Most drives have none, and then this is empty.
    buckets: Vec<u16>,
}

/// The bucket of a latency; `None` if it is too short to matter.
fn bucket_of(nanos: Nanos) -> Option<usize> {
    let steps = nanos.checked_sub(1)? / (MIN_HEDGE_DELAY / BUCKETS_PER_OCTAVE);
    let octave = (steps / BUCKETS_PER_OCTAVE).checked_ilog2()?;
    Some(((u64::from(octave) * BUCKETS_PER_OCTAVE + (steps >> octave) - BUCKETS_PER_OCTAVE) as usize).min(BUCKETS - 1))
}

/// The longest latency in a bucket.
fn end_of(bucket: usize) -> Nanos {
    let (octave, step) = (bucket as u64 / BUCKETS_PER_OCTAVE, bucket as u64 % BUCKETS_PER_OCTAVE);
    ((BUCKETS_PER_OCTAVE + step + 1) << octave) * (MIN_HEDGE_DELAY / BUCKETS_PER_OCTAVE)
}

impl Histogram {
    fn add(&mut self, bucket: Option<usize>) {
        self.samples += 1;
        if let Some(bucket) = bucket {
            self.buckets.resize(self.buckets.len().max(bucket + 1), 0);
            self.buckets[bucket] += 1;
            self.slow += 1;
        }
    }

    fn remove(&mut self, bucket: Option<usize>) {
        self.samples -= 1;
        if let Some(bucket) = bucket {
            self.buckets[bucket] -= 1;
            self.slow -= 1;
            while self.buckets.pop_if(|count| *count == 0).is_some() {}
        }
    }

    /// The [`PERCENTILE`] of the samples that are not in `own`, rounded up to the end of its bucket.
    fn hedge_delay_without(&self, own: &Self) -> Option<Nanos> {
        let samples = Some(self.samples - own.samples).filter(|samples| *samples >= MIN_SAMPLES)?;
        let (may_exceed, mut exceed) = (samples - 1 - samples * PERCENTILE / 100, 0);
        if self.slow - own.slow <= may_exceed {
            return Some(MIN_HEDGE_DELAY);
        }
        let found = (0..self.buckets.len()).rev().find(|bucket| {
            exceed += usize::from(self.buckets[*bucket] - own.buckets.get(*bucket).unwrap_or(&0));
            exceed > may_exceed
        });
        found.map(end_of)
    }
}

#[derive(Default, Debug)]
struct DriveLatency {
    /// Its part of [`SizeClass::all`].
    own: Histogram,
    /// One bit per recent read, set if it was late. The newest is the lowest bit.
    late: u8,
    /// Reads that avoided the drive since the last one sent to it.
    spared: u32,
    /// Its hedge delay, and the value of [`SizeClass::seen`] at which that is recomputed.
    hedge_delay: Option<(Nanos, u64)>,
}

impl DriveLatency {
    fn is_often_late(&self) -> bool {
        self.late.count_ones() > LATE_AT_TIMES
    }
}

#[derive(Default, Debug)]
struct SizeClass {
    /// The drive and the bucket of each sample in `all`, oldest first.
    latest: VecDeque<(DriveId, Option<usize>)>,
    all: Histogram,
    drives: FxHashMap<DriveId, DriveLatency>,
    /// The number of drives that are [often late](DriveLatency::is_often_late).
    often_late: usize,
    /// The number of all samples so far.
    seen: u64,
}

/// The hedging policy: recent read latencies and the hedge budget.
#[derive(Debug)]
pub struct HedgePolicy {
    sizes: [SizeClass; 2],
    /// The hedge budget, in reads.
    saved: u32,
    /// No read is late before this time.
    patience: Nanos,
}

impl Default for HedgePolicy {
    fn default() -> Self {
        Self::with_patience(0)
    }
}

impl SizeClass {
    fn hedge_delay(&mut self, drive: DriveId) -> Option<Nanos> {
        let of_drive = self.drives.entry(drive).or_default();
        if of_drive.hedge_delay.is_none_or(|(_, until)| self.seen >= until) {
            let found = self.all.hedge_delay_without(&of_drive.own);
            of_drive.hedge_delay = found.map(|nanos| (nanos, self.seen + RECOMPUTE_INTERVAL));
        }
        of_drive.hedge_delay.map(|(nanos, _)| nanos)
    }

    /// Whether at least half of the other drives reply on time.
    fn others_are_on_time(&self, drive: DriveId) -> bool {
        let own = self.drives.get(&drive);
        let late = self.often_late - usize::from(own.is_some_and(DriveLatency::is_often_late));
        late * 2 <= self.drives.len() - usize::from(own.is_some())
    }
}

impl HedgePolicy {
    /// A policy under which no read is late before `patience` has passed.
    pub fn with_patience(patience: Nanos) -> Self {
        Self { sizes: Default::default(), saved: MAX_HEDGE_BURST * READS_PER_HEDGE, patience }
    }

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
        HedgeDelay::For(hedge_delay.max(self.patience))
    }

    /// [`Self::begin`] for a read that other drives' reads will wait for. Returns its hedge delay, or `None` if the
    /// drive has none, or its last read was late while other drives are on time.
    pub fn begin_if_on_time(&mut self, drive: DriveId, blocks: u32) -> Option<Nanos> {
        let of_size = self.of(blocks);
        if of_size.drives.get(&drive).is_some_and(|of_drive| of_drive.late & 1 == 1)
            && of_size.others_are_on_time(drive)
        {
            return None;
        }
        match self.begin(drive, blocks) {
            HedgeDelay::For(nanos) => Some(nanos),
            HedgeDelay::Unknown | HedgeDelay::Avoid => None,
        }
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
        let (patience, of_size) = (self.patience, self.of(blocks));
        let late = of_size.hedge_delay(drive).is_some_and(|hedge_delay| nanos > hedge_delay.max(patience));
        of_size.seen += 1;
        let of_drive = of_size.drives.entry(drive).or_default();
        of_size.often_late -= usize::from(of_drive.is_often_late());
        of_drive.late = of_drive.late << 1 | u8::from(late);
        of_size.often_late += usize::from(of_drive.is_often_late());
        let bucket = bucket_of(nanos);
        of_drive.own.add(bucket);
        of_size.all.add(bucket);
        of_size.latest.push_back((drive, bucket));
        if of_size.latest.len() > KEPT
            && let Some((drive, bucket)) = of_size.latest.pop_front()
        {
            of_size.all.remove(bucket);
            of_size.drives.entry(drive).or_default().own.remove(bucket);
        }
    }
}

#[cfg(test)]
#[path = "hedge_tests.rs"]
mod tests;
