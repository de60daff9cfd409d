//! The index of a node's read cache: maps stripe ranges to locations in the cache file.
//!
//! Stripe data is immutable, so cached data never needs invalidation. Leases and versions determine which stripes make
//! up a file, just as without the cache.
//!
//! The file is divided into *segments*, which are filled sequentially and evicted whole. A segment is evictable once
//! misses since its last use add up to [`EVICTION_AGE_FACTOR`] times the cache size, or if it has not been used since a job began
//! ([`ReadCacheIndex::begin_job`]). A repeatedly read dataset that exceeds the cache thus keeps a share of it, whereas
//! LRU would evict each part just before its next use. It also avoids writes that would only replace equally useful
//! data.
//!
//! Call [`ReadCacheIndex::find`] before reading from drives. To insert data read from them, for each of its
//! [`ReadCacheIndex::gaps`] call [`ReadCacheIndex::reserve`], write the data, then call [`ReadCacheIndex::keep`].
//! Insert one range at a time. Data read from the file is valid only if [`ReadCacheIndex::has`] is still true
//! afterwards.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use forebay_types::StripeId;
use forebay_types::limits::BLOCK_BYTES;
use forebay_wire::node::ReadCacheStatus;

/// The bytes covered by one checksum, and so the smallest read from the cache file.
pub const CHECKED_BYTES: u32 = 64 << 10;
/// Smallest cache, in bytes.
pub const LEAST_BYTES: u64 = 64 << 20;
/// The allowed segment sizes.
const SEGMENT_BYTES: Range<u64> = (1 << 20)..(64 << 20);
/// The number of segments, if that gives an allowed size.
const SEGMENTS: u64 = 256;
/// A segment is evictable after misses of this many times the cache size. A dataset that is read in a new order each
/// time misses up to twice its size between two uses of a part. So a dataset of up to half this many times the cache
/// size keeps its full share.
pub(crate) const EVICTION_AGE_FACTOR: u64 = 4;
/// Maximum number of pieces indexed, at about 100 bytes of memory each.
const PIECES_MAX: usize = 4 << 20;

/// A location in the cache file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Place {
    segment: u32,
    /// The segment's generation: how often it had been evicted before.
    round: u32,
    /// Offset in the file, a multiple of [`BLOCK_BYTES`].
    pub at: u64,
}

/// A cache hit within one piece.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CacheHit {
    /// The location of the piece.
    pub place: Place,
    /// Length of the piece in bytes.
    pub len: u32,
    /// The wanted range within the piece.
    pub wanted: Range<u32>,
    /// The CRC32C of each [`CHECKED_BYTES`] of the piece. The last covers the remainder.
    pub crcs: Arc<[u32]>,
}

/// A range of a stripe, stored contiguously.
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
    /// The value of [`ReadCacheIndex::missed`] at its last use, or `None` if it was never filled.
    last_use: Option<u64>,
    /// The stripe and start offset of each of its pieces.
    pieces: Vec<(StripeId, u32)>,
}

/// The cached pieces by stripe, and the state of each segment.
#[derive(Debug)]
pub struct ReadCacheIndex {
    segment_bytes: u64,
    segments: Vec<Segment>,
    current: usize,
    stripes: BTreeMap<StripeId, Vec<Piece>>,
    pieces: usize,
    used: u64,
    hits: u64,
    /// Total bytes missed. This is the clock by which segments age.
    missed: u64,
    /// The clock when a job last began.
    job_began: u64,
    /// No segment is evictable before the clock reaches this value.
    none_old_before: u64,
}

impl ReadCacheIndex {
    /// Creates the index for a file of `bytes` bytes, at least [`LEAST_BYTES`].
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

    /// The locations of a stripe range, in order. Counts a miss and returns `None` unless all of it is cached.
    pub fn find(&mut self, stripe: StripeId, range: Range<u32>) -> Option<Vec<CacheHit>> {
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

    /// The parts of a range that are not cached.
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

    /// Reserves space for `len` bytes, at most one segment. `None` if that would evict useful data.
    pub fn reserve(&mut self, len: u32) -> Option<Place> {
        let room = u64::from(len).next_multiple_of(BLOCK_BYTES as u64);
        if room > self.segment_bytes {
            return None;
        }
        if self.segments[self.current].filled + room > self.segment_bytes || self.pieces >= PIECES_MAX {
            self.advance_segment()?;
        }
        let segment = &mut self.segments[self.current];
        let at = self.current as u64 * self.segment_bytes + segment.filled;
        segment.filled += room;
        Some(Place { segment: self.current as u32, round: segment.round, at })
    }

    /// Evicts the least recently used segment, if it is evictable, and makes it the current one.
    fn advance_segment(&mut self) -> Option<()> {
        if self.missed < self.none_old_before {
            return None;
        }
        let others = (0..self.segments.len()).filter(|index| *index != self.current);
        let next = others.min_by_key(|index| self.segments[*index].last_use)?;
        if let Some(last_use) = self.segments[next].last_use {
            let old_at = last_use + EVICTION_AGE_FACTOR * self.capacity();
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

    /// Indexes stripe data from `start` on that was written to a reserved place. The range must lie in a gap.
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

    /// Whether a place is still valid: its segment has not been evicted.
    #[must_use]
    pub fn has(&self, place: Place) -> bool {
        self.segments[place.segment as usize].round == place.round
    }

    /// Drops a stripe from the index, as after corruption. Its space is reclaimed when its segments are evicted.
    pub fn invalidate_stripe(&mut self, stripe: StripeId) {
        for piece in self.stripes.remove(&stripe).unwrap_or_default() {
            self.pieces -= 1;
            self.used -= piece.range.len() as u64;
        }
    }

    /// Drops a piece from the index, unless it was already dropped and cached again elsewhere.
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

    /// Records the start of a job. Existing segments become evictable unless they are used again.
    pub fn begin_job(&mut self) {
        // Advance the clock so that segments used just now count as used before the job.
        self.missed += 1;
        self.job_began = self.missed;
        self.none_old_before = 0;
    }

    /// Occupancy and hit statistics.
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
fn covering(pieces: &[Piece], range: &Range<u32>) -> Option<Vec<CacheHit>> {
    let mut found = Vec::new();
    let mut at = range.start;
    for piece in &pieces[pieces.partition_point(|piece| piece.range.end <= at)..] {
        if at >= range.end || piece.range.start > at {
            break;
        }
        let (start, end) = (piece.range.start, piece.range.end.min(range.end));
        let (place, len, crcs) = (piece.place, piece.range.len() as u32, piece.crcs.clone());
        found.push(CacheHit { place, len, wanted: at - start..end - start, crcs });
        at = end;
    }
    (at >= range.end).then_some(found)
}

#[cfg(test)]
#[path = "read_cache_tests.rs"]
mod tests;
