//! Index rows: the scan result of a full segment, cached in a store outside the drive.
//!
//! Nothing is appended to a full segment ([`is_full`]), so its records stay the same while it keeps its generation. A
//! row lists those records but not whether they are live; recovery derives that as it does after a scan.
//!
//! A row may be missing, older or newer than the drive, or from a clone of it. Before a row is trusted, its last header
//! block is therefore compared with the device's.
//!
//! Layout: version (1) 0, generation 1..9, durable 9..17, last sequence 17..25, offset 25..29 and CRC32C 29..33 of the
//! last header block, end of the records 33..37, one entry per chunk and tombstone, CRC32C. Integers are encoded as on
//! the device. Chunk entry: 1, stripe, index, payload blocks, k, m, offset (4 bytes), epoch, fingerprint, sequence (8
//! bytes each). Tombstone entry: 2, stripe, index, bound.

use forebay_erasure::crc::crc32c;
use forebay_types::{Epoch, Geometry, StripeId};

use crate::core::DriveCore;
use crate::index::Entry;
use crate::layout::{Layout, RECORD_MAX_BYTES};
use crate::record::{BLOCK, Reader, SEGMENT_HEAD_BYTES, Stream, Tombstone, Writer};
use crate::recovery::Recovered;
use crate::segment_scan::{Item, RecordSummary, ScannedRecord, ScannedSegment};
use crate::space::{Segment, State};

/// A row with another version is ignored, and its segment is scanned.
const VERSION: u8 = 1;
const HEAD_BYTES: usize = 37;
const CHUNK: u8 = 1;
const CHUNK_BYTES: usize = 48;
const TOMBSTONE: u8 = 2;
const TOMBSTONE_BYTES: usize = 25;
const CRC_BYTES: usize = 4;
/// Larger rows are not created, to spare the store. This is enough for any 256 MiB segment of chunks. Only a segment
/// full of tombstones exceeds it, and those are contiguous and quick to scan.
const MAX_BYTES: usize = 4 << 20;
/// Maximum number of rows waiting to be collected. It is reached only if the caller collects none or its store stalls.
const WAITING_MAX: usize = 16;

/// A row of the index.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IndexRow {
    /// The segment. A new row replaces its previous one.
    pub segment: u32,
    /// The encoded row.
    pub bytes: Vec<u8>,
}

/// The last record of a segment: where its header block is, and that block's CRC.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Tail {
    pub(crate) offset: u32,
    pub(crate) crc: u32,
}

impl Tail {
    pub(crate) fn of(offset: u32, block: &[u8]) -> Self {
        let mut crc = [0; CRC_BYTES];
        crc.copy_from_slice(&block[BLOCK - CRC_BYTES..BLOCK]);
        Self { offset, crc: u32::from_le_bytes(crc) }
    }
}

/// Whether a segment that ends at `end` is too full for any later start to append to it.
pub(crate) fn is_full(layout: Layout, stream: Stream, end: u32) -> bool {
    let least = if stream == Stream::Tombstones { BLOCK as u32 } else { RECORD_MAX_BYTES };
    layout.segment_bytes - end < least
}

/// The entries of a row, gathered record by record.
#[derive(Clone, Default, Debug)]
pub(crate) struct Entries(Vec<u8>);

impl Entries {
    /// Adds a record's entries, and returns whether the row is still within its size limit.
    pub(crate) fn add(&mut self, found: &ScannedRecord) -> bool {
        let mut w = Writer::after(std::mem::take(&mut self.0));
        match &found.what {
            RecordSummary::Chunk((stripe, index), entry) => {
                let blocks = (entry.payload_bytes as usize / BLOCK) as u8;
                w.u8(CHUNK).bytes(&stripe.to_bytes()).u8(*index).u8(blocks);
                w.u8(entry.geometry.data).u8(entry.geometry.parity).u32(entry.offset);
                w.u64(entry.epoch.0).u64(entry.fingerprint).u64(entry.sequence);
            }
            RecordSummary::Tombstones(entries) => entries.iter().for_each(|entry| {
                w.u8(TOMBSTONE).bytes(&entry.key.0.to_bytes()).u8(entry.key.1).u64(entry.bound);
            }),
            RecordSummary::Mark => {}
        }
        self.0 = w.into_bytes();
        self.0.len() <= MAX_BYTES
    }

    fn row(self, (generation, durable): (u64, u64), (tail, last): (Tail, u64), end: u32) -> Vec<u8> {
        let mut w = Writer::new();
        w.u8(VERSION).u64(generation).u64(durable).u64(last).u32(tail.offset).u32(tail.crc).u32(end).bytes(&self.0);
        let mut row = w.into_bytes();
        row.extend_from_slice(&crc32c(&row).to_le_bytes());
        row
    }
}

/// A decoded row that has not yet been checked against the device.
#[derive(Clone, Debug)]
pub(crate) struct Row {
    pub(crate) tail: Tail,
    /// Sequence of the last record.
    pub(crate) last: u64,
    /// Everything up to here was durable when the row was made.
    pub(crate) durable: u64,
    end: u32,
    items: Vec<Item>,
}

impl Row {
    /// Decodes a segment's row. Returns `None` if it is corrupt, or has another version or generation.
    pub(crate) fn decode(bytes: &[u8], layout: Layout, segment: u32, stream: Stream, generation: u64) -> Option<Self> {
        let (body, crc) = bytes.split_at_checked(bytes.len().checked_sub(CRC_BYTES)?)?;
        if body.len() < HEAD_BYTES || body[0] != VERSION || crc != crc32c(body).to_le_bytes() {
            return None;
        }
        let mut r = Reader::at(body, 1);
        let (found, durable, last) = (r.u64(), r.u64(), r.u64());
        let (tail, end) = (Tail { offset: r.u32(), crc: r.u32() }, r.u32());
        let ends_here = end <= layout.segment_bytes && is_full(layout, stream, end);
        if found != generation || !ends_here || tail.offset.checked_add(BLOCK as u32)? > end {
            return None;
        }
        let mut items = Vec::with_capacity((body.len() - HEAD_BYTES) / CHUNK_BYTES + 1);
        let mut tombstones = Vec::new();
        while let Some(kind) = r.left().first() {
            let bytes = r.left().len() - 1;
            match *kind {
                CHUNK if bytes >= CHUNK_BYTES => items.push(chunk(&mut r, segment, end)?),
                TOMBSTONE if bytes >= TOMBSTONE_BYTES => {
                    r.u8();
                    tombstones.push(Tombstone { key: (StripeId::from_bytes(r.array()), r.u8()), bound: r.u64() });
                }
                _ => return None,
            }
        }
        if !tombstones.is_empty() {
            let what = RecordSummary::Tombstones(tombstones);
            items.push(Item::Record {
                found: ScannedRecord { offset: 0, bytes: 0, sequence: last, what },
                intact: true,
            });
        }
        Some(Self { tail, last, durable, end, items })
    }

    /// Converts the row to the result that a scan would have produced.
    pub(crate) fn into_scanned(self, segment: u32, stream: Stream, generation: u64) -> ScannedSegment {
        let Self { tail, end, items, .. } = self;
        ScannedSegment { segment, stream, generation, end, tail, has_row: true, was_full: true, items }
    }
}

fn chunk(r: &mut Reader<'_>, segment: u32, end: u32) -> Option<Item> {
    r.u8();
    let key = (StripeId::from_bytes(r.array()), r.u8());
    let payload_bytes = u32::from(r.u8()) * BLOCK as u32;
    let geometry = Geometry { data: r.u8(), parity: r.u8() };
    let (offset, epoch, fingerprint, sequence) = (r.u32(), Epoch(r.u64()), r.u64(), r.u64());
    let bytes = BLOCK as u32 + payload_bytes;
    let fits = offset >= SEGMENT_HEAD_BYTES as u32 && offset.checked_add(bytes).is_some_and(|after| after <= end);
    let entry = Entry { segment, offset, payload_bytes, geometry, epoch, fingerprint, sequence, corrupt: false };
    let found = ScannedRecord { offset, bytes, sequence, what: RecordSummary::Chunk(key, entry) };
    fits.then_some(Item::Record { found, intact: true })
}

impl Segment {
    /// Notes a record that was written to the segment or found in it.
    pub(crate) fn note(&mut self, found: &ScannedRecord, tail: Tail) {
        if tail.offset >= self.tail.offset {
            (self.tail, self.last) = (tail, found.sequence);
        }
        self.entries.take_if(|entries| !entries.add(found));
    }
}

impl DriveCore {
    /// Queues a sealed segment for [`DriveCore::next_row`].
    pub(crate) fn offer_row(&mut self, segment: u32) {
        if self.space.segments[segment as usize].entries.is_none() {
            return;
        }
        let waiting = &mut self.space.without_row;
        waiting.push_back(segment);
        if waiting.len() > WAITING_MAX
            && let Some(first) = waiting.pop_front()
            && self.space.segments[first as usize].state == State::Sealed
        {
            self.space.get(first).entries = None;
        }
    }

    /// Returns the next row to store; each is returned once. Rows need no flush, since a lost one only costs the next
    /// start a segment scan.
    pub fn next_row(&mut self) -> Option<IndexRow> {
        // Until marks cover all torn writes, the durable sequence number must not be reported.
        if self.failed || self.durable < self.covered.0 {
            return None;
        }
        let segments = &mut self.space.segments;
        let is_ready = |segment: &Segment| segment.state != State::Sealed || segment.unapplied == 0;
        while let Some(at) = self.space.without_row.iter().position(|number| is_ready(&segments[*number as usize])) {
            let number = self.space.without_row.remove(at)?;
            let segment = &mut segments[number as usize];
            if segment.state == State::Sealed
                && let Some(entries) = segment.entries.take()
                && self.space.layout.segment_bytes - segment.end < RECORD_MAX_BYTES
            {
                let (generation, tail) = (segment.generation, (segment.tail, segment.last));
                let bytes = entries.row((generation, self.durable), tail, segment.end);
                return Some(IndexRow { segment: number, bytes });
            }
        }
        None
    }
}

impl Recovered {
    /// Returns rows for the full segments that had to be scanned because their rows were missing. Store them before
    /// starting the drive.
    pub fn rows(&self) -> impl Iterator<Item = IndexRow> {
        self.segments.iter().filter_map(|scanned| self.row(scanned))
    }

    fn row(&self, scanned: &ScannedSegment) -> Option<IndexRow> {
        let ScannedSegment { segment, stream, generation, end, tail, .. } = *scanned;
        let is_damaged = self.report.corrupt.iter().any(|region| region.segment == segment);
        let is_torn = self.voids.iter().any(|(torn, ..)| *torn == segment);
        if scanned.has_row || is_damaged || is_torn || !is_full(self.layout, stream, end) {
            return None;
        }
        let (mut entries, mut last) = (Entries::default(), generation);
        for item in &scanned.items {
            let Item::Record { found, .. } = item else { return None };
            last = last.max(found.sequence);
            // A chunk that is not known to be durable must be verified again at the next start.
            let is_doubtful = matches!(found.what, RecordSummary::Chunk(..)) && found.sequence > self.durable;
            if is_doubtful || !entries.add(found) {
                return None;
            }
        }
        Some(IndexRow { segment, bytes: entries.row((generation, self.durable), (tail, last), end) })
    }
}

#[cfg(test)]
#[path = "row_tests.rs"]
mod tests;
