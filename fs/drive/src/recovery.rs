//! Crash recovery: builds a running drive from the results of a scan.

use std::collections::{BTreeSet, HashMap, VecDeque};

use bytes::Bytes;
use forebay_types::Uuid;

use crate::core::{CoreStats, DriveCore, Effect, Pending};
use crate::index::{ChunkKey, Entry, Index, KeyList, LiveChunks};
use crate::layout::Layout;
use crate::record::{BLOCK, Record, RecordKind, SegmentHeader, SegmentUse, Stream};
use crate::row::{Entries, Tail, is_full};
use crate::segment_scan::{Item, RecordSummary, ScannedRecord, ScannedSegment};
use crate::space::{Segment, Space, State};

/// Each start assigns sequence numbers from its start count times this value. Records that recovery cannot see, because
/// their segment header was lost in a power failure, can then never be mistaken for new ones.
const SEQUENCES_PER_START: u64 = 1 << 40;

/// A range that was durable but no longer holds a valid record. Its chunk is unknown, and is rebuilt like any other
/// missing chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CorruptRegion {
    pub segment: u32,
    /// Bytes from the segment's start.
    pub offset: u32,
    /// Number of bytes.
    pub bytes: u32,
}

/// The findings of recovery. A crash alone causes only `torn_records`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RecoveryReport {
    /// Live chunks.
    pub chunks: u64,
    /// Records that were being written when the drive lost power, none of them acknowledged, all dropped.
    pub torn_records: u64,
    /// Corruption of durable records.
    pub corrupt: Vec<CorruptRegion>,
    /// Segments with two unreadable header copies. They are treated as free.
    pub lost_segments: Vec<u32>,
}

/// A drive as a scan found it.
#[derive(Debug)]
pub struct Recovered {
    pub(crate) layout: Layout,
    drive: Uuid,
    pub(crate) segments: Vec<ScannedSegment>,
    /// Segment headers with one bad copy, to be rewritten unchanged.
    uneven: Vec<SegmentHeader>,
    highest: u64,
    pub(crate) durable: u64,
    /// Segment, offset, length and sequence number of each torn range that needs a mark.
    pub(crate) voids: Vec<(u32, u32, u32, u64)>,
    pub(crate) report: RecoveryReport,
}

impl Recovered {
    /// Returns the free header (8192 bytes) for each segment of a new drive, in segment order.
    pub fn first_headers(layout: Layout, drive: Uuid) -> impl Iterator<Item = (u32, Vec<u8>)> {
        (0..layout.segments).map(move |segment| {
            let header = SegmentHeader { segment, used: SegmentUse::Free, generation: 0, durable: 0, drive };
            (segment, header.encode())
        })
    }

    pub(crate) fn new(
        layout: Layout,
        drive: Uuid,
        mut segments: Vec<ScannedSegment>,
        (lost_segments, uneven): (Vec<u32>, Vec<SegmentHeader>),
        highest: u64,
        durable: u64,
    ) -> Self {
        let mut report = RecoveryReport { lost_segments, ..RecoveryReport::default() };
        let mut voids = Vec::new();
        for scanned in &mut segments {
            judge(scanned, durable, &mut voids, &mut report);
        }
        Self { layout, drive, segments, uneven, highest, durable, voids, report }
    }

    /// Returns the findings; they are complete once the drive has started.
    pub fn report(&self) -> &RecoveryReport {
        &self.report
    }

    /// Starts the drive. `starts` must already be stored in the superblock. The effects cover torn writes and free
    /// empty segments, and must be performed before any others.
    #[must_use]
    pub fn start(mut self, starts: u32, effects: &mut Vec<Effect>) -> (DriveCore, RecoveryReport) {
        let last = self.highest.max(u64::from(starts) * SEQUENCES_PER_START);
        let (mut index, mut space) = (Index::default(), Space::new(self.layout));
        fill(&mut self.segments, &mut index, &mut space);
        // Cache no row for a corrupt segment, so that every start finds and reports the damage.
        for region in &self.report.corrupt {
            space.get(region.segment).entries = None;
        }
        let group_bytes = index.group_bytes();
        let live_bytes = group_bytes.values().sum();
        self.report.chunks = index.live.len() as u64;
        let mut core = DriveCore {
            drive: self.drive,
            index,
            space,
            last,
            written: last,
            ended: BTreeSet::new(),
            durable: last,
            covered: (last + self.voids.len() as u64, self.durable),
            flushing: None,
            pending: VecDeque::new(),
            issued: HashMap::new(),
            parked: VecDeque::new(),
            cleaning: None,
            reads: HashMap::new(),
            last_read: 0,
            failed: false,
            discards: false,
            stats: CoreStats { live_bytes, ..CoreStats::default() },
            unusable_bytes: 0,
            group_bytes,
        };
        for (segment, offset, bytes, sequence) in self.voids {
            let number = core.next();
            let generation = core.space.get(segment).generation;
            let kind = RecordKind::Mark { skip_bytes: bytes - BLOCK as u32 };
            let record = Record { segment, offset, generation, sequence, durable: self.durable, kind };
            let head = record.encode();
            core.space.get(segment).unapplied += 1;
            core.space.get(segment).note(&ScannedRecord::new(record), Tail::of(offset, &head));
            core.pending.push_back((number, Pending::Mark(segment)));
            effects.push(Effect::Write { number, segment, offset, head, payload: Bytes::new() });
        }
        let (drive, durable) = (self.drive, self.durable);
        for &segment in &self.report.lost_segments {
            let generation = core.last + 1;
            rewrite(&mut core, SegmentHeader { segment, used: SegmentUse::Free, generation, durable, drive }, effects);
        }
        for header in self.uneven {
            rewrite(&mut core, header, effects);
        }
        core.settle(effects);
        core.check_invariants();
        (core, self.report)
    }
}

/// Repairs both copies of a segment header before its next header is written, so that a second power failure leaves at
/// least one. The good copy is overwritten with identical bytes.
fn rewrite(core: &mut DriveCore, header: SegmentHeader, effects: &mut Vec<Effect>) {
    let (number, segment) = (core.next(), header.segment);
    effects.push(Effect::Write { number, segment, offset: 0, head: header.encode(), payload: Bytes::new() });
    if header.used == SegmentUse::Free {
        core.space.free.retain(|&free| free != segment);
        core.space.get(segment).state = State::Freeing;
        core.space.freeing += 1;
        core.pending.push_back((number, Pending::Freed(segment)));
    } else {
        core.space.get(segment).unapplied += 1;
        core.pending.push_back((number, Pending::Mark(segment)));
    }
}

/// Classifies a segment's damage as torn or corrupt, and drops the torn records.
fn judge(
    scanned: &mut ScannedSegment,
    durable: u64,
    voids: &mut Vec<(u32, u32, u32, u64)>,
    report: &mut RecoveryReport,
) {
    let segment = scanned.segment;
    let mut last = scanned.generation;
    let items = std::mem::take(&mut scanned.items);
    let mut following: Vec<u64> = items.iter().map(sequence_of).collect();
    // Give each gap the sequence number of the record after it.
    for i in (1..following.len()).rev() {
        if matches!(items[i - 1], Item::Gap { .. }) {
            following[i - 1] = following[i];
        }
    }
    for (item, sequence) in items.into_iter().zip(following) {
        match item {
            Item::Record { found, intact: false } => {
                voids.push((segment, found.offset, found.bytes, found.sequence));
                report.torn_records += 1;
            }
            Item::Gap { offset, bytes } if sequence > durable => {
                voids.push((segment, offset, bytes, last + 1));
                report.torn_records += 1;
            }
            Item::Gap { offset, bytes } => report.corrupt.push(CorruptRegion { segment, offset, bytes }),
            kept @ Item::Record { .. } => scanned.items.push(kept),
        }
        last = sequence;
    }
}

fn sequence_of(item: &Item) -> u64 {
    match item {
        Item::Record { found, .. } => found.sequence,
        Item::Gap { .. } => 0,
    }
}

/// Builds the index. A key's newest record is live unless a tombstone is newer.
fn fill(scanned: &mut [ScannedSegment], index: &mut Index, space: &mut Space) {
    let (mut tombstones, layout) = (HashMap::new(), space.layout);
    let mut chunks = Vec::with_capacity(scanned.iter().map(|segment| segment.items.len()).sum());
    for segment in scanned.iter_mut() {
        let target = space.get(segment.segment);
        let ScannedSegment { generation, end, tail, stream, was_full, .. } = *segment;
        // Full segments already have their rows, where one is possible.
        let entries = (!was_full && !is_full(layout, stream, end)).then(Entries::default);
        *target = Segment { state: State::Sealed, generation, end, entries, ..Segment::FREE };
        for item in std::mem::take(&mut segment.items) {
            if let Item::Record { found, .. } = item {
                target.note(&found, tail);
                collect(found, segment.segment, &mut chunks, &mut tombstones, &mut target.keys);
            }
        }
    }
    chunks.sort_unstable_by_key(|(key, entry)| (*key, entry.sequence, entry.segment));
    let live = chunks.chunk_by(|one, next| one.0 == next.0).filter_map(|copies| {
        let &(key, newest) = copies.last()?;
        let is_live = tombstones.get(&key).is_none_or(|(_, bound)| newest.sequence >= *bound);
        for (_, dead) in &copies[..copies.len() - usize::from(is_live)] {
            index.dead.entry(key).or_default().copies.push(dead.segment);
        }
        is_live.then_some((key, newest))
    });
    index.live = LiveChunks::of_sorted(live.inspect(|(_, entry)| {
        let segment = space.get(entry.segment);
        segment.live += 1;
        segment.live_bytes += entry.record_bytes();
    }));
    for (key, (holder, bound)) in tombstones {
        if let Some(dead) = index.dead.get_mut(&key) {
            dead.tombstone = Some((holder, bound));
            space.get(holder).tombstones += 1;
        }
    }
    reopen(scanned, space);
}

fn collect(
    found: ScannedRecord,
    segment: u32,
    chunks: &mut Vec<(ChunkKey, Entry)>,
    tombstones: &mut HashMap<ChunkKey, (u32, u64)>,
    keys: &mut KeyList,
) {
    match found.what {
        RecordSummary::Chunk(key, entry) => {
            keys.push(key);
            chunks.push((key, entry));
        }
        RecordSummary::Tombstones(entries) => {
            for entry in entries {
                // Equal bounds are the cleaner's copies of one tombstone; either keeps the key dead.
                let known = tombstones.entry(entry.key).or_insert((segment, entry.bound));
                if known.1 < entry.bound {
                    *known = (segment, entry.bound);
                }
            }
        }
        RecordSummary::Mark => {}
    }
}

/// Reopens each stream's youngest segment that has space. All others are sealed or free.
fn reopen(scanned: &[ScannedSegment], space: &mut Space) {
    let mut youngest: HashMap<Stream, (u64, u32)> = HashMap::new();
    for segment in scanned {
        let best = youngest.entry(segment.stream).or_default();
        let is_full = segment.was_full || is_full(space.layout, segment.stream, segment.end);
        if !is_full && segment.generation > best.0 {
            *best = (segment.generation, segment.segment);
        }
    }
    for (stream, (generation, segment)) in youngest {
        if generation > 0 {
            space.get(segment).state = State::Open(stream);
            space.open[usize::from(stream.number())] = Some(segment);
        }
    }
    space.free = (0..space.layout.segments).filter(|&s| space.segments[s as usize].state == State::Free).collect();
    space.sealed = (0..space.layout.segments).filter(|&s| space.segments[s as usize].state == State::Sealed).collect();
}

#[cfg(test)]
#[path = "recovery_tests.rs"]
mod tests;
