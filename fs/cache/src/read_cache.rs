//! Index of a node's read cache: which bytes of which stripes are where in its file.
//!
//! Bytes of a stripe never change, so what is here stays right for ever; leases and versions say which stripes a file is made
//! of, as without it.
//!
//! The file is cut into *segments*, which are filled from front to back, one after the other, and given up whole. One is given
//! up when, since it was last of use, [`PATIENCE`] times as many bytes were asked for in vain as the cache holds, or when it was
//! of no use since a job began ([`ReadCacheIndex::begin_job`]). So a dataset that is larger than the cache and is read again and again has
//! its share here, where a cache that always makes room for what came last would have given each part up just before it is
//! read again; and nothing is written that would only take the place of something as good.
//!
//! Protocol: the shell asks [`ReadCacheIndex::find`] before it reads from drives. What it has read from them it offers: for
//! each of the [`ReadCacheIndex::gaps`] it takes a place ([`ReadCacheIndex::reserve`]), writes, then calls
//! [`ReadCacheIndex::keep`]. One offer at a time. A place that was read is good if it [`ReadCacheIndex::has`] it still.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use forebay_types::StripeId;
use forebay_types::limits::BLOCK_BYTES;
use forebay_wire::node::ReadCacheStatus;

/// Bytes that have a checksum together: what is read of the file at least.
pub const CHECKED_BYTES: u32 = 64 << 10;
/// Smallest cache, in bytes.
pub const LEAST_BYTES: u64 = 64 << 20;
/// Bytes of a segment.
const SEGMENT_BYTES: Range<u64> = (1 << 20)..(64 << 20);
/// As many segments are made where that gives them such a size.
const SEGMENTS: u64 = 256;
/// See the module. Who reads a dataset in another order each time misses up to twice its size between two uses of a part, so
/// a dataset of up to half as many times the cache has its whole share here.
pub(crate) const PATIENCE: u64 = 4;
/// Most pieces that are remembered, about 100 bytes of memory each.
const PIECES_MAX: usize = 4 << 20;

/// A place in the file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Place {
    segment: u32,
    /// How often the segment had been given up before.
    round: u32,
    /// Where in the file it begins, a multiple of [`BLOCK_BYTES`].
    pub at: u64,
}

/// Bytes that are here.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Found {
    /// Where the piece begins that has them.
    pub place: Place,
    /// Bytes of the piece.
    pub len: u32,
    /// Which of its bytes are wanted.
    pub wanted: Range<u32>,
    /// CRC32C of each [`CHECKED_BYTES`] of the piece, the last of what is left.
    pub crcs: Arc<[u32]>,
}

/// Bytes of a stripe, in one piece.
#[derive(Debug)]
struct Piece {
    range: Range<u32>,
    place: Place,
    crcs: Arc<[u32]>,
}

#[derive(Clone, Default, Debug)]
struct Segment {
    round: u32,
    filled: u64,
    /// [`ReadCacheIndex::missed`] when it was last of use; `None` for one that was never filled.
    last_use: Option<u64>,
    /// Stripes and first bytes of its pieces.
    pieces: Vec<(StripeId, u32)>,
}

/// See the module.
#[derive(Debug)]
pub struct ReadCacheIndex {
    segment_bytes: u64,
    segments: Vec<Segment>,
    current: usize,
    stripes: BTreeMap<StripeId, Vec<Piece>>,
    pieces: usize,
    used: u64,
    hits: u64,
    /// Bytes asked for in vain: the clock by which segments grow old.
    missed: u64,
    /// The clock when a job last began.
    job_began: u64,
    /// No segment is old before the clock shows this.
    none_old_before: u64,
}

impl ReadCacheIndex {
    /// Of a file with so many bytes, [`LEAST_BYTES`] at least.
    #[must_use]
    pub fn new(bytes: u64) -> Self {
        let segment_bytes = (bytes / SEGMENTS).clamp(SEGMENT_BYTES.start, SEGMENT_BYTES.end);
        let segment_bytes = segment_bytes / BLOCK_BYTES as u64 * BLOCK_BYTES as u64;
        let mut segments = vec![Segment::default(); (bytes / segment_bytes).max(1) as usize];
        segments[0].last_use = Some(0);
        Self {
            segment_bytes,
            segments,
            current: 0,
            stripes: BTreeMap::new(),
            pieces: 0,
            used: 0,
            hits: 0,
            missed: 0,
            job_began: 0,
            none_old_before: 0,
        }
    }

    /// Where bytes of a stripe are, in order; `None` where any of them is not here, which counts as a miss.
    pub fn find(&mut self, stripe: StripeId, range: Range<u32>) -> Option<Vec<Found>> {
        let found = self.stripes.get(&stripe).and_then(|pieces| covering(pieces, &range));
        match &found {
            Some(found) => {
                self.hits += range.len() as u64;
                for part in found {
                    self.segments[part.place.segment as usize].last_use = Some(self.missed);
                }
            }
            None => self.missed += range.len() as u64,
        }
        found
    }

    /// The parts of a range that are not here.
    #[must_use]
    pub fn gaps(&self, stripe: StripeId, range: Range<u32>) -> Vec<Range<u32>> {
        let mut gaps = Vec::new();
        let mut at = range.start;
        for piece in self.stripes.get(&stripe).into_iter().flatten() {
            let (start, end) = (piece.range.start.min(range.end), piece.range.end.min(range.end));
            if start > at {
                gaps.push(at..start);
            }
            at = at.max(end);
        }
        if at < range.end {
            gaps.push(at..range.end);
        }
        gaps
    }

    /// A place for so many bytes, a segment at most; `None` where there is none but in the place of what is of use.
    pub fn reserve(&mut self, len: u32) -> Option<Place> {
        let room = u64::from(len).next_multiple_of(BLOCK_BYTES as u64);
        if room > self.segment_bytes {
            return None;
        }
        if self.segments[self.current].filled + room > self.segment_bytes || self.pieces >= PIECES_MAX {
            self.turn_to_next()?;
        }
        let segment = &mut self.segments[self.current];
        let at = self.current as u64 * self.segment_bytes + segment.filled;
        segment.filled += room;
        Some(Place { segment: self.current as u32, round: segment.round, at })
    }

    /// Goes on with the segment that was of no use for longest, if that is long enough; what it had is forgotten.
    fn turn_to_next(&mut self) -> Option<()> {
        if self.missed < self.none_old_before {
            return None;
        }
        let others = (0..self.segments.len()).filter(|index| *index != self.current);
        let next = others.min_by_key(|index| self.segments[*index].last_use)?;
        if let Some(last_use) = self.segments[next].last_use {
            let old_at = last_use + PATIENCE * self.capacity();
            if self.missed < old_at && last_use >= self.job_began {
                self.none_old_before = old_at;
                return None;
            }
        }
        for (stripe, start) in std::mem::take(&mut self.segments[next].pieces) {
            self.forget(stripe, start, next as u32);
        }
        let segment = &mut self.segments[next];
        *segment = Segment { round: segment.round.wrapping_add(1), last_use: Some(self.missed), ..Segment::default() };
        self.current = next;
        Some(())
    }

    fn capacity(&self) -> u64 {
        self.segments.len() as u64 * self.segment_bytes
    }

    /// Notes that bytes of a stripe from `start` on, in one of its gaps, are in a place that was reserved for them.
    pub fn keep(&mut self, stripe: StripeId, start: u32, len: u32, place: Place, crcs: Vec<u32>) {
        if !self.has(place) {
            return;
        }
        let pieces = self.stripes.entry(stripe).or_default();
        let index = pieces.partition_point(|piece| piece.range.start < start);
        pieces.insert(index, Piece { range: start..start + len, place, crcs: crcs.into() });
        self.segments[place.segment as usize].pieces.push((stripe, start));
        self.pieces += 1;
        self.used += u64::from(len);
    }

    /// Whether a place still has what it had.
    #[must_use]
    pub fn has(&self, place: Place) -> bool {
        self.segments[place.segment as usize].round == place.round
    }

    /// Forgets everything of a stripe, as after damage. Its places are free when their segments are given up.
    pub fn forget_stripe(&mut self, stripe: StripeId) {
        for piece in self.stripes.remove(&stripe).unwrap_or_default() {
            self.pieces -= 1;
            self.used -= piece.range.len() as u64;
        }
    }

    /// Forgets a piece, unless it has been forgotten and kept again elsewhere.
    fn forget(&mut self, stripe: StripeId, start: u32, segment: u32) {
        let Some(pieces) = self.stripes.get_mut(&stripe) else { return };
        let Ok(index) = pieces.binary_search_by_key(&start, |piece| piece.range.start) else { return };
        if pieces[index].place.segment != segment {
            return;
        }
        self.used -= pieces.remove(index).range.len() as u64;
        self.pieces -= 1;
        if pieces.is_empty() {
            self.stripes.remove(&stripe);
        }
    }

    /// A job begins: what no job uses from now on makes room for what it reads.
    pub fn begin_job(&mut self) {
        // Segments in use at this moment have not been since.
        self.missed += 1;
        self.job_began = self.missed;
        self.none_old_before = 0;
    }

    /// How much is here, and of how much use it was.
    #[must_use]
    pub fn usage(&self) -> ReadCacheStatus {
        ReadCacheStatus {
            capacity_bytes: self.capacity(),
            used_bytes: self.used,
            hit_bytes: self.hits,
            miss_bytes: self.missed,
        }
    }
}

/// The parts of pieces that make up a range, if all of it is there.
fn covering(pieces: &[Piece], range: &Range<u32>) -> Option<Vec<Found>> {
    let mut found = Vec::new();
    let mut at = range.start;
    for piece in &pieces[pieces.partition_point(|piece| piece.range.end <= at)..] {
        if at >= range.end || piece.range.start > at {
            break;
        }
        let (start, end) = (piece.range.start, piece.range.end.min(range.end));
        let (place, len, crcs) = (piece.place, piece.range.len() as u32, piece.crcs.clone());
        found.push(Found { place, len, wanted: at - start..end - start, crcs });
        at = end;
    }
    (at >= range.end).then_some(found)
}

#[cfg(test)]
#[path = "read_cache_tests.rs"]
mod tests;
