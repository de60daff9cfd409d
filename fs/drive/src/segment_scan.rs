//! Scans one segment. Segments are independent, so many can be scanned at once.
//!
//! The scan reads the header, then the segment's index row ([`Need::Row`]) if there is one, and otherwise each record
//! header in turn. After an invalid header it searches for a later record of the same generation and reports the
//! skipped range as a gap. If a multi-block read fails, it reads the blocks one by one and treats the unreadable ones
//! as corrupt.

use forebay_types::Uuid;

use crate::index::{ChunkKey, Entry};
use crate::layout::Layout;
use crate::record::{
    BLOCK, Chunk, Record, RecordKind, SEGMENT_HEAD_BYTES, SegmentHeader, SegmentUse, Stream, Tombstone, fingerprint,
};
use crate::row::{Row, Tail};

/// Read size when searching for records, or when they are contiguous.
const LONG_READ_BYTES: u32 = 1024 * 1024;
/// How far to search for a later record before assuming that the log has ended. This is far more than one record, and
/// more than can be in flight when power fails.
const SEARCH_MAX_BYTES: u32 = 128 * 1024 * 1024;

/// The input that a scan needs next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Need {
    /// Bytes of a segment.
    Read {
        segment: u32,
        /// From its start, in bytes.
        offset: u32,
        /// Length in bytes.
        bytes: u32,
    },
    /// The latest [`IndexRow`](crate::IndexRow) of a segment.
    Row { segment: u32 },
    /// Nothing more.
    Nothing,
}

/// A record or a gap in a segment.
#[derive(Clone, Debug)]
pub(crate) enum Item {
    /// A record with a valid header. `intact` is false if its payload failed verification.
    Record { found: ScannedRecord, intact: bool },
    /// Invalid bytes that are followed by a later record.
    Gap { offset: u32, bytes: u32 },
}

/// A record without its CRC table, which would take too much memory for millions of records.
#[derive(Clone, Debug)]
pub(crate) struct ScannedRecord {
    pub(crate) offset: u32,
    pub(crate) bytes: u32,
    pub(crate) sequence: u64,
    pub(crate) what: RecordSummary,
}

#[derive(Clone, Debug)]
pub(crate) enum RecordSummary {
    Chunk(ChunkKey, Entry),
    Tombstones(Vec<Tombstone>),
    Mark,
}

impl ScannedRecord {
    pub(crate) fn new(record: Record) -> Self {
        let (segment, offset, bytes, sequence) = (record.segment, record.offset, record.bytes(), record.sequence);
        let what = match record.kind {
            RecordKind::Chunk(Chunk { key, geometry, epoch, crcs }) => {
                let (payload_bytes, fingerprint) = (bytes - BLOCK as u32, fingerprint(&crcs));
                let corrupt = false;
                let entry = Entry { segment, offset, payload_bytes, geometry, epoch, fingerprint, sequence, corrupt };
                RecordSummary::Chunk(key, entry)
            }
            RecordKind::Tombstones(entries) => RecordSummary::Tombstones(entries),
            RecordKind::Mark { .. } => RecordSummary::Mark,
        };
        Self { offset, bytes, sequence, what }
    }
}

/// A segment with records.
#[derive(Clone, Debug)]
pub(crate) struct ScannedSegment {
    pub(crate) segment: u32,
    pub(crate) stream: Stream,
    pub(crate) generation: u64,
    /// Where the next record would go.
    pub(crate) end: u32,
    /// The last record's header block.
    pub(crate) tail: Tail,
    /// Whether it has a valid index row.
    pub(crate) has_row: bool,
    /// A row says that the segment was full, but its records disagree. Appending could make that row match again, which
    /// would hide the appended records.
    pub(crate) was_full: bool,
    pub(crate) items: Vec<Item>,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    Header,
    Row,
    /// Comparing the row's last record with the device.
    Tail,
    Record {
        offset: u32,
        last: u64,
    },
    Search {
        from: u32,
        at: u32,
        last: u64,
    },
    Finished,
}

/// A failed read of `bytes` bytes that is being repeated block by block.
#[derive(Debug)]
struct BlockwiseRetry {
    offset: u32,
    bytes: u32,
    got: Vec<u8>,
}

/// The scan of one segment. Call [`SegmentScan::need`] and [`SegmentScan::feed`] until nothing is needed, then pass it
/// to [`Scan::of`](crate::Scan::of).
#[derive(Debug)]
pub struct SegmentScan {
    layout: Layout,
    drive: Uuid,
    pub(crate) segment: u32,
    phase: Phase,
    indexed: bool,
    /// The failed multi-block read that is being repeated, if any.
    again: Option<BlockwiseRetry>,
    row: Option<Row>,
    pub(crate) found: Option<ScannedSegment>,
    /// Both copies of the header are unreadable.
    pub(crate) is_lost: bool,
    /// The header, where one copy is bad or outdated.
    pub(crate) uneven: Option<SegmentHeader>,
    /// Highest sequence seen.
    pub(crate) highest: u64,
    /// Everything up to here was durable.
    pub(crate) durable: u64,
}

impl SegmentScan {
    /// Starts the scan of a segment. `indexed` says whether the caller can supply index rows.
    pub fn new(layout: Layout, drive: Uuid, segment: u32, indexed: bool) -> Self {
        Self {
            layout,
            drive,
            segment,
            phase: Phase::Header,
            indexed,
            again: None,
            row: None,
            found: None,
            is_lost: false,
            uneven: None,
            highest: 0,
            durable: 0,
        }
    }

    /// Returns the next thing to fetch.
    pub fn need(&self) -> Need {
        match &self.again {
            Some(BlockwiseRetry { offset, got, .. }) => {
                Need::Read { segment: self.segment, offset: offset + got.len() as u32, bytes: BLOCK as u32 }
            }
            None => self.next(),
        }
    }

    fn next(&self) -> Need {
        let segment = self.segment;
        let read = |offset, bytes| Need::Read { segment, offset, bytes };
        match self.phase {
            Phase::Finished => Need::Nothing,
            Phase::Header => read(0, SEGMENT_HEAD_BYTES as u32),
            Phase::Row => Need::Row { segment },
            Phase::Tail => read(self.row.as_ref().map_or(0, |row| row.tail.offset), BLOCK as u32),
            Phase::Record { offset, .. } => read(offset, self.record_read_bytes(offset)),
            Phase::Search { from, at, .. } => read(at, LONG_READ_BYTES.min(self.search_end(from) - at)),
        }
    }

    /// Tombstone records are contiguous, so many are read at once. Chunk headers are separated by payloads.
    fn record_read_bytes(&self, offset: u32) -> u32 {
        let is_dense = self.found.as_ref().is_some_and(|found| found.stream == Stream::Tombstones);
        if is_dense { LONG_READ_BYTES.min(self.layout.segment_bytes - offset) } else { BLOCK as u32 }
    }

    /// Supplies the requested bytes, or `None` if they are unavailable.
    pub fn feed(&mut self, bytes: Option<&[u8]>) {
        if let Some(mut again) = self.again.take() {
            match bytes {
                Some(block) => again.got.extend_from_slice(block),
                // A block of zeros is never a valid header or record.
                None => again.got.resize(again.got.len() + BLOCK, 0),
            }
            if again.got.len() < again.bytes as usize {
                self.again = Some(again);
            } else {
                self.take_in(Some(&again.got));
            }
            return;
        }
        match self.next() {
            Need::Read { offset, bytes: wanted, .. } if bytes.is_none() && wanted > BLOCK as u32 => {
                self.again = Some(BlockwiseRetry { offset, bytes: wanted, got: Vec::new() });
            }
            _ => self.take_in(bytes),
        }
    }

    fn take_in(&mut self, bytes: Option<&[u8]>) {
        match self.phase {
            Phase::Finished => {}
            Phase::Header => self.feed_header(bytes),
            Phase::Row => self.feed_row(bytes),
            Phase::Tail => self.feed_tail(bytes),
            Phase::Record { offset, last } => match bytes {
                Some(bytes) => self.feed_records(bytes, offset),
                None => self.search(offset, offset + BLOCK as u32, last),
            },
            Phase::Search { from, at, last } => self.feed_search(bytes, from, at, last),
        }
    }

    fn search_end(&self, from: u32) -> u32 {
        self.layout.segment_bytes.min(from.saturating_add(SEARCH_MAX_BYTES))
    }

    fn feed_header(&mut self, bytes: Option<&[u8]>) {
        self.phase = Phase::Finished;
        let copies = bytes.into_iter().flat_map(|bytes| bytes.chunks(BLOCK));
        let whole = copies.filter_map(|block| SegmentHeader::decode(block).ok());
        let own = whole.filter(|header| header.segment == self.segment && header.drive == self.drive);
        let Some(header) = own.max_by_key(|header| header.generation) else {
            self.is_lost = true;
            return;
        };
        self.uneven = (bytes != Some(&header.encode())).then_some(header);
        (self.highest, self.durable) = (header.generation, header.durable);
        if let SegmentUse::Used(stream) = header.used {
            let (segment, generation, end) = (self.segment, header.generation, SEGMENT_HEAD_BYTES as u32);
            let (tail, has_row, was_full, items) = (Tail::default(), false, false, Vec::new());
            self.found = Some(ScannedSegment { segment, stream, generation, end, tail, has_row, was_full, items });
            self.phase = if self.indexed { Phase::Row } else { self.first_record() };
        }
    }

    fn first_record(&self) -> Phase {
        let last = self.found.as_ref().map_or(0, |found| found.generation);
        Phase::Record { offset: SEGMENT_HEAD_BYTES as u32, last }
    }

    fn feed_row(&mut self, bytes: Option<&[u8]>) {
        let found = self.found.as_ref();
        self.row = bytes
            .zip(found)
            .and_then(|(bytes, found)| Row::decode(bytes, self.layout, self.segment, found.stream, found.generation));
        self.phase = if self.row.is_some() { Phase::Tail } else { self.first_record() };
    }

    fn feed_tail(&mut self, bytes: Option<&[u8]>) {
        self.phase = self.first_record();
        let Some((row, found)) = self.row.take().zip(self.found.as_ref()) else { return };
        let Tail { offset, .. } = row.tail;
        if bytes.is_some_and(|block| self.record(block, offset, 0).is_some() && Tail::of(offset, block) == row.tail) {
            self.highest = self.highest.max(row.last);
            self.durable = self.durable.max(row.durable);
            self.found = Some(row.into_scanned(found.segment, found.stream, found.generation));
            self.phase = Phase::Finished;
        } else if let Some(found) = &mut self.found {
            found.was_full = true;
        }
    }

    /// Consumes the records that begin in `bytes`, which were read at `start`.
    fn feed_records(&mut self, bytes: &[u8], start: u32) {
        while let Phase::Record { offset, last } = self.phase
            && let Some(block) = bytes.get((offset - start) as usize..).and_then(|rest| rest.get(..BLOCK))
        {
            match self.record(block, offset, last) {
                Some(record) => self.take(record, block),
                None => self.search(offset, offset + BLOCK as u32, last),
            }
        }
    }

    /// Expects a record at `offset`, of a later sequence than `last`.
    fn go_to(&mut self, offset: u32, last: u64) {
        let is_room = offset + BLOCK as u32 <= self.layout.segment_bytes;
        self.phase = if is_room { Phase::Record { offset, last } } else { Phase::Finished };
    }

    fn search(&mut self, from: u32, at: u32, last: u64) {
        let is_over = at >= self.search_end(from);
        self.phase = if is_over { Phase::Finished } else { Phase::Search { from, at, last } };
    }

    /// Decodes `block` if it is a record of this segment and generation, at this offset and newer than `last`.
    fn record(&self, block: &[u8], offset: u32, last: u64) -> Option<Record> {
        let scanned = self.found.as_ref()?;
        let record = Record::decode(block).ok()?;
        let here = record.segment == scanned.segment && record.offset == offset;
        let fits = record.bytes() <= self.layout.segment_bytes - offset;
        (here && fits && record.generation == scanned.generation && record.sequence > last).then_some(record)
    }

    fn take(&mut self, record: Record, block: &[u8]) {
        let (next, last) = (record.offset + record.bytes(), record.sequence);
        self.highest = self.highest.max(last);
        self.durable = self.durable.max(record.durable);
        if let Some(scanned) = &mut self.found {
            scanned.end = next;
            scanned.tail = Tail::of(record.offset, block);
            scanned.items.push(Item::Record { found: ScannedRecord::new(record), intact: true });
        }
        self.go_to(next, last);
    }

    fn feed_search(&mut self, bytes: Option<&[u8]>, from: u32, at: u32, last: u64) {
        let Need::Read { bytes: asked, .. } = self.next() else {
            return;
        };
        let blocks = bytes.into_iter().flat_map(|bytes| bytes.chunks(BLOCK)).zip((at..).step_by(BLOCK));
        let found = blocks.filter_map(|(block, offset)| Some((self.record(block, offset, last)?, block))).next();
        match found {
            Some((record, block)) => {
                if let Some(scanned) = &mut self.found {
                    scanned.items.push(Item::Gap { offset: from, bytes: record.offset - from });
                }
                self.take(record, block);
            }
            None => self.search(from, at + asked, last),
        }
    }
}
