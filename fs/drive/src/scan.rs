//! Scans a drive after a shutdown or a power failure.
//!
//! Flush the device once, so that everything found stays. Then call [`Scan::need`], fetch what it requests and pass it
//! to [`Scan::feed`] (`None` if it is unavailable). When nothing more is needed, call [`Scan::finish`].
//!
//! Each segment is read by a [`SegmentScan`]. A caller can run those concurrently and continue with [`Scan::of`].
//! Finally the scan verifies the payload of each chunk that is not known to be durable.

use forebay_types::Uuid;

use crate::layout::Layout;
use crate::record::{BLOCK, Record, RecordKind, SegmentHeader};
use crate::recovery::Recovered;
use crate::segment_scan::{Item, Need, RecordSummary, ScannedRecord, ScannedSegment, SegmentScan};

#[derive(Debug)]
enum Phase {
    Segment(Box<SegmentScan>),
    Verify { segment: usize, item: usize },
    Finished,
}

/// A scan in progress.
#[derive(Debug)]
pub struct Scan {
    layout: Layout,
    drive: Uuid,
    indexed: bool,
    phase: Phase,
    segments: Vec<ScannedSegment>,
    lost_segments: Vec<u32>,
    /// Headers with one bad or outdated copy.
    uneven: Vec<SegmentHeader>,
    /// Highest sequence seen anywhere.
    highest: u64,
    /// Everything up to here was durable.
    durable: u64,
}

impl Scan {
    /// Starts a sequential scan of the whole drive. `indexed` says whether the caller can supply index rows.
    pub fn new(layout: Layout, drive: Uuid, indexed: bool) -> Self {
        let first = SegmentScan::new(layout, drive, 0, indexed);
        let (segments, lost_segments, uneven) = Default::default();
        let phase = Phase::Segment(Box::new(first));
        Self { layout, drive, indexed, phase, segments, lost_segments, uneven, highest: 0, durable: 0 }
    }

    /// Continues from the finished scans of all segments, given in any order.
    pub fn of(layout: Layout, drive: Uuid, mut parts: Vec<SegmentScan>) -> Self {
        assert_eq!(parts.len(), layout.segments as usize, "each segment is scanned once");
        parts.sort_unstable_by_key(|part| part.segment);
        let mut scan = Self::new(layout, drive, false);
        parts.into_iter().for_each(|part| scan.absorb(part));
        scan.verify_from(0, 0);
        scan
    }

    fn absorb(&mut self, part: SegmentScan) {
        assert!(matches!(part.need(), Need::Nothing), "the scan of segment {} has not finished", part.segment);
        self.highest = self.highest.max(part.highest);
        self.durable = self.durable.max(part.durable);
        self.lost_segments.extend(part.is_lost.then_some(part.segment));
        self.uneven.extend(part.uneven);
        self.segments.extend(part.found);
    }

    /// Returns the next thing to fetch.
    pub fn need(&self) -> Need {
        match &self.phase {
            Phase::Finished => Need::Nothing,
            Phase::Segment(part) => part.need(),
            Phase::Verify { segment, item } => match &self.segments[*segment].items[*item] {
                Item::Record { found, .. } => {
                    Need::Read { segment: self.segments[*segment].segment, offset: found.offset, bytes: found.bytes }
                }
                Item::Gap { .. } => unreachable!("only records are verified"),
            },
        }
    }

    /// Supplies the requested bytes, or `None` if they are unavailable.
    pub fn feed(&mut self, bytes: Option<&[u8]>) {
        match &mut self.phase {
            Phase::Finished => {}
            Phase::Segment(part) => {
                part.feed(bytes);
                if part.need() == Need::Nothing {
                    self.next_segment();
                }
            }
            &mut Phase::Verify { segment, item } => {
                if let Item::Record { found, intact } = &mut self.segments[segment].items[item] {
                    *intact = bytes.is_some_and(|bytes| payload_is_intact(found, bytes));
                }
                self.verify_from(segment, item + 1);
            }
        }
    }

    fn next_segment(&mut self) {
        let Phase::Segment(part) = std::mem::replace(&mut self.phase, Phase::Finished) else { return };
        let next = part.segment + 1;
        self.absorb(*part);
        if next < self.layout.segments {
            let part = SegmentScan::new(self.layout, self.drive, next, self.indexed);
            self.phase = Phase::Segment(Box::new(part));
        } else {
            self.verify_from(0, 0);
        }
    }

    /// Returns the drive's contents. Call it once [`Scan::need`] returns [`Need::Nothing`].
    pub fn finish(self) -> Recovered {
        assert!(matches!(self.phase, Phase::Finished), "the scan has not finished");
        let Self { layout, drive, segments, lost_segments, uneven, highest, durable, .. } = self;
        Recovered::new(layout, drive, segments, (lost_segments, uneven), highest, durable)
    }

    /// Advances to the next chunk, from the given position, that is not known to be durable.
    fn verify_from(&mut self, segment: usize, item: usize) {
        let mut first = item;
        for (s, scanned) in self.segments.iter().enumerate().skip(segment) {
            let doubtful = |item: &Item| match item {
                Item::Record { found, .. } => {
                    found.sequence > self.durable && matches!(found.what, RecordSummary::Chunk(..))
                }
                Item::Gap { .. } => false,
            };
            if let Some(i) = (first..scanned.items.len()).find(|&i| doubtful(&scanned.items[i])) {
                self.phase = Phase::Verify { segment: s, item: i };
                return;
            }
            first = 0;
        }
        self.phase = Phase::Finished;
    }
}

fn payload_is_intact(found: &ScannedRecord, bytes: &[u8]) -> bool {
    if bytes.len() != found.bytes as usize {
        return false;
    }
    match Record::decode(&bytes[..BLOCK]).map(|record| record.kind) {
        Ok(RecordKind::Chunk(chunk)) => forebay_erasure::crc::verify(&bytes[BLOCK..], &chunk.crcs).is_ok(),
        _ => false,
    }
}
