//! Space allocation: tracks which segments are free, open or sealed, and how much of each is live.

use std::collections::VecDeque;

use forebay_types::{LifetimeClass, ShardId};

use crate::index::KeyList;
use crate::layout::{Layout, RECORD_MAX_BYTES};
use crate::record::{BLOCK, SEGMENT_HEAD_BYTES, Stream, TOMBSTONES_MAX};
use crate::row::{Entries, Tail};

/// Free segments that puts leave alone: one for tombstones and two for the cleaner, so that deleting and cleaning work
/// on a full drive.
pub(crate) const RESERVE_PUT: usize = 3;
/// With fewer free segments, puts wait even if an open segment has space. Otherwise they would keep consuming what the
/// cleaner frees until it has no space to work with.
const MIN_FOR_PUTS: usize = 2;
/// The last free segment is opened only if no open segment has space.
const RESERVE_OTHERS: usize = 1;

/// Each class gets one open segment per this many segments, because an open segment is half empty on average.
const SEGMENTS_A_LANE: usize = 32;
/// Maximum number of open segments for new chunks of one class.
const LANES_MAX: usize = 64;

/// A chunk's source, which predicts the chunks that it will be deleted with.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Origin {
    /// A client write. A directory belongs to one shard, and so does most of what a job writes.
    Shard(ShardId),
    /// A cleaner copy, which has outlived the chunks written with it.
    Cleaner,
}

/// The purpose of an allocation, which determines how much of the reserve it may use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Privilege {
    Put,
    /// A put that frees more than it takes, on a drive that keeps no other space for that.
    Compaction,
    /// Deleting and cleaning, which free space.
    Relief,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum State {
    Free,
    /// Open for appends.
    Open(Stream),
    /// Closed for appends.
    Sealed,
    /// Its free header is being written, or its blocks are being discarded.
    Freeing,
}

#[derive(Clone, Debug)]
pub(crate) struct Segment {
    pub(crate) state: State,
    pub(crate) generation: u64,
    /// Where the next record goes, in bytes.
    pub(crate) end: u32,
    /// Number of live chunks.
    pub(crate) live: u32,
    /// Bytes of their records.
    pub(crate) live_bytes: u64,
    /// Tombstones in it that are still needed.
    pub(crate) tombstones: u32,
    /// Records written to it that are not durable yet.
    pub(crate) unapplied: u32,
    /// Reads in flight.
    pub(crate) readers: u32,
    /// Holds a chunk that the cleaner cannot read.
    pub(crate) immovable: bool,
    /// The key of every durable chunk record in it, dead or alive.
    pub(crate) keys: KeyList,
    /// Its last record, and that one's sequence.
    pub(crate) tail: Tail,
    pub(crate) last: u64,
    /// The entries of its index row, or `None` if no complete row can be built.
    pub(crate) entries: Option<Entries>,
}

impl Segment {
    pub(crate) const FREE: Self = Self {
        state: State::Free,
        generation: 0,
        end: 0,
        live: 0,
        live_bytes: 0,
        tombstones: 0,
        unapplied: 0,
        readers: 0,
        immovable: false,
        keys: KeyList::EMPTY,
        tail: Tail { offset: 0, crc: 0 },
        last: 0,
        entries: None,
    };

    /// Whether the segment holds nothing needed and has no I/O in flight.
    pub(crate) fn is_freeable(&self) -> bool {
        self.state == State::Sealed
            && self.live == 0
            && self.tombstones == 0
            && self.unapplied == 0
            && self.readers == 0
    }

    /// Bytes that its live chunks and needed tombstones would occupy elsewhere.
    pub(crate) fn needed_bytes(&self) -> u64 {
        self.live_bytes + (self.tombstones as usize).div_ceil(TOMBSTONES_MAX) as u64 * BLOCK as u64
    }

    /// Bytes of dead records.
    fn dead_bytes(&self) -> u64 {
        u64::from(self.end).saturating_sub(SEGMENT_HEAD_BYTES as u64 + self.needed_bytes())
    }
}

/// Where a record goes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Place {
    pub(crate) segment: u32,
    pub(crate) offset: u32,
    /// Set if the segment was free until now, so its header must be written for this stream.
    pub(crate) opened: Option<Stream>,
}

#[derive(Clone, Debug)]
pub(crate) struct Space {
    pub(crate) layout: Layout,
    pub(crate) segments: Vec<Segment>,
    pub(crate) free: VecDeque<u32>,
    /// The open segments: one per stream, by stream number, then the additional lanes ([`Space::lane`]).
    pub(crate) open: Vec<Option<u32>>,
    /// Lanes for new chunks of a class.
    lanes: usize,
    /// Segments sealed by recent [`Space::place`] calls and not yet processed.
    pub(crate) sealed: Vec<u32>,
    /// Sealed segments whose rows have not been collected.
    pub(crate) without_row: VecDeque<u32>,
    /// Segments in state [`State::Freeing`].
    pub(crate) freeing: usize,
}

impl Space {
    pub(crate) fn new(layout: Layout) -> Self {
        let lanes = (layout.segments as usize / SEGMENTS_A_LANE).clamp(1, LANES_MAX);
        let more = if lanes > 1 { LifetimeClass::ALL.len() * lanes } else { 0 };
        Self {
            lanes,
            layout,
            segments: vec![Segment::FREE; layout.segments as usize],
            free: VecDeque::new(),
            open: vec![None; Stream::COUNT + more],
            sealed: Vec::new(),
            without_row: VecDeque::new(),
            freeing: 0,
        }
    }

    pub(crate) fn get(&mut self, segment: u32) -> &mut Segment {
        &mut self.segments[segment as usize]
    }

    fn has_space(&self, segment: u32, bytes: u32) -> bool {
        self.layout.segment_bytes - self.segments[segment as usize].end >= bytes
    }

    /// Chooses the open segment for a record. A small drive has one per stream. A larger one separates shards, and
    /// cleaner copies from new chunks, because a segment that dies entirely needs no copying.
    fn lane(&self, stream: Stream, origin: Origin) -> usize {
        let own = usize::from(stream.number());
        let at = match origin {
            Origin::Shard(shard) => usize::from(shard.0) % self.lanes,
            Origin::Cleaner => self.lanes,
        };
        if stream == Stream::Tombstones || self.lanes == 1 || at == 0 {
            return own;
        }
        Stream::COUNT + own * self.lanes + at - 1
    }

    /// Bytes freed by emptying a segment. A tail too short for a record does not count, since every segment has one.
    pub(crate) fn to_win(&self, segment: &Segment) -> u64 {
        let room = self.layout.segment_bytes.saturating_sub(segment.end);
        segment.dead_bytes() + if room > RECORD_MAX_BYTES { u64::from(room) } else { 0 }
    }

    /// Bytes that are certain to fit into open and free segments, whatever the record sizes.
    pub(crate) fn guaranteed_free_bytes(&self) -> u64 {
        let open = self.open.iter().flatten().map(|s| self.layout.segment_bytes - self.segments[*s as usize].end);
        let open: u64 = open.map(|room| u64::from(room.saturating_sub(RECORD_MAX_BYTES))).sum();
        open + self.free.len() as u64 * self.layout.record_bytes().saturating_sub(u64::from(RECORD_MAX_BYTES))
    }

    /// Allocates `bytes` for a record, or returns `None` if there is no space at this privilege.
    pub(crate) fn place(&mut self, stream: Stream, origin: Origin, bytes: u32, privilege: Privilege) -> Option<Place> {
        let is_put = privilege != Privilege::Relief;
        if is_put && self.free.len() < MIN_FOR_PUTS {
            return None;
        }
        let lane = self.lane(stream, origin);
        let own = self.open[lane].filter(|&s| self.has_space(s, bytes));
        // Mixing streams costs a later copy; refusing would cost the caller the drive.
        let other = || self.open.iter().flatten().copied().find(|&s| self.has_space(s, bytes));
        let reserve = match privilege {
            Privilege::Put => RESERVE_PUT,
            Privilege::Compaction => MIN_FOR_PUTS,
            Privilege::Relief => RESERVE_OTHERS,
        };
        let known = own.or_else(|| if self.free.len() > reserve { None } else { other() });
        let (segment, opened) = match known {
            Some(segment) => (segment, None),
            None if is_put && self.free.len() <= reserve => return None,
            None => {
                let segment = self.free.pop_front()?;
                self.open_segment(lane, stream, segment);
                (segment, Some(stream))
            }
        };
        let target = self.get(segment);
        let offset = target.end;
        target.end += bytes;
        target.unapplied += 1;
        Some(Place { segment, offset, opened })
    }

    fn open_segment(&mut self, lane: usize, stream: Stream, segment: u32) {
        if let Some(full) = self.open[lane].replace(segment) {
            self.get(full).state = State::Sealed;
            self.sealed.push(full);
        }
        let (state, end, entries) = (State::Open(stream), SEGMENT_HEAD_BYTES as u32, Some(Entries::default()));
        *self.get(segment) = Segment { state, end, entries, ..Segment::FREE };
    }

    /// Allocates one block for a mark in any open segment.
    pub(crate) fn place_mark(&mut self) -> Option<Place> {
        let segment = self.open.iter().flatten().copied().find(|&s| self.has_space(s, BLOCK as u32))?;
        let target = self.get(segment);
        let offset = target.end;
        target.end += BLOCK as u32;
        target.unapplied += 1;
        Some(Place { segment, offset, opened: None })
    }

    /// Total bytes available for chunk records.
    pub(crate) fn capacity_bytes(&self) -> u64 {
        let usable = self.segments.len() - RESERVE_PUT - 1;
        usable as u64 * self.layout.record_bytes()
    }

    /// Bytes of [`Self::capacity_bytes`] that no live record occupies.
    pub(crate) fn unused_bytes(&self) -> u64 {
        let live: u64 = self.segments.iter().map(|s| s.live_bytes).sum();
        self.capacity_bytes().saturating_sub(live)
    }
}
