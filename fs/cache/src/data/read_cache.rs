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
//! Call [`ReadCacheLookup::find`] before reading from drives. To insert data read from them, for each of its
//! [`ReadCacheIndex::gaps`] call [`ReadCacheIndex::reserve`], write the data, then call [`ReadCacheIndex::keep`].
//! Insert one range at a time. Data read from the file is valid only if [`ReadCacheLookup::has`] is still true
//! afterwards.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicU32, AtomicU64, fence};
use std::sync::{Arc, Mutex};

use forebay_types::StripeId;
use forebay_types::limits::BLOCK_BYTES;
use forebay_wire::stats::ReadCacheStatus;

use crate::ByKey;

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
    filled: u64,
    /// The stripe and start offset of each of its pieces.
    pieces: Vec<(StripeId, u32)>,
}

/// The state of a segment that readers use.
#[derive(Default, Debug)]
struct SegmentUse {
    round: AtomicU32,
    /// One more than [`ReadCacheLookup::missed`] at its last use, or 0 if it was never filled.
    used_at: AtomicU64,
}

impl SegmentUse {
    fn last_use(&self) -> Option<u64> {
        self.used_at.load(Relaxed).checked_sub(1)
    }
}

/// The cached pieces of a [`ReadCacheIndex`], split by stripe so that readers need no lock of the whole index.
#[derive(Debug)]
pub struct ReadCacheLookup {
    stripes: ByKey<Mutex<BTreeMap<StripeId, Vec<Piece>>>>,
    segments: Box<[SegmentUse]>,
    hits: ByKey<AtomicU64>,
    /// Total bytes missed. This is the clock by which segments age.
    missed: AtomicU64,
}

impl ReadCacheLookup {
    /// The locations of a stripe range, in order. Counts a miss and returns `None` unless all of it is cached.
    pub fn find(&self, stripe: StripeId, range: Range<u32>) -> Option<Vec<CacheHit>> {
        let found = self.stripes.lock(&stripe).get(&stripe).and_then(|pieces| covering(pieces, &range));
        let count = if found.is_some() { self.hits.of(&stripe) } else { &self.missed };
        count.fetch_add(range.len() as u64, Relaxed);
        for part in found.iter().flatten() {
            self.touch(part.place.segment as usize);
        }
        found
    }

    /// Whether all of a range is cached. Counts as neither a hit nor a miss.
    pub fn contains(&self, stripe: StripeId, range: Range<u32>) -> bool {
        self.stripes.lock(&stripe).get(&stripe).is_some_and(|pieces| covering(pieces, &range).is_some())
    }

    /// Whether a place is still valid: its segment has not been evicted.
    pub fn has(&self, place: Place) -> bool {
        // The caller's read of the file must be complete before this check.
        fence(SeqCst);
        self.segments[place.segment as usize].round.load(SeqCst) == place.round
    }

    fn touch(&self, segment: usize) {
        self.segments[segment].used_at.fetch_max(self.missed.load(Relaxed) + 1, Relaxed);
    }
}

/// The cached pieces by stripe, and the state of each segment.
#[derive(Debug)]
pub struct ReadCacheIndex {
    segment_bytes: u64,
    segments: Vec<Segment>,
    current: usize,
    lookup: Arc<ReadCacheLookup>,
    pieces: usize,
    used: u64,
    /// The clock when a job last began.
    job_began: u64,
    /// No segment is evictable before the clock reaches this value.
    none_old_before: u64,
}

impl ReadCacheIndex {
    /// Creates the index for a file of `bytes` bytes, at least [`LEAST_BYTES`].
    pub fn new(bytes: u64) -> Self {
        let segment_bytes = (bytes / SEGMENTS).clamp(SEGMENT_BYTES.start, SEGMENT_BYTES.end);
        let segment_bytes = segment_bytes / BLOCK_BYTES as u64 * BLOCK_BYTES as u64;
        let segments = vec![Segment::default(); (bytes / segment_bytes).max(1) as usize];
        let lookup = Arc::new(ReadCacheLookup {
            stripes: ByKey::default(),
            segments: segments.iter().map(|_| SegmentUse::default()).collect(),
            hits: ByKey::default(),
            missed: AtomicU64::new(0),
        });
        lookup.touch(0);
        Self { segment_bytes, segments, current: 0, lookup, pieces: 0, used: 0, job_began: 0, none_old_before: 0 }
    }

    /// The part of the index that readers use.
    pub fn lookup(&self) -> Arc<ReadCacheLookup> {
        self.lookup.clone()
    }

    /// [`ReadCacheLookup::find`].
    pub fn find(&mut self, stripe: StripeId, range: Range<u32>) -> Option<Vec<CacheHit>> {
        self.lookup.find(stripe, range)
    }

    /// The parts of a range that are not cached.
    pub fn gaps(&self, stripe: StripeId, range: Range<u32>) -> Vec<Range<u32>> {
        let mut gaps = Vec::new();
        let mut at = range.start;
        for piece in self.lookup.stripes.lock(&stripe).get(&stripe).into_iter().flatten() {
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
        Some(Place { segment: self.current as u32, round: self.lookup.segments[self.current].round.load(SeqCst), at })
    }

    /// Evicts the least recently used segment, if it is evictable, and makes it the current one.
    fn advance_segment(&mut self) -> Option<()> {
        let missed = self.lookup.missed.load(Relaxed);
        if missed < self.none_old_before {
            return None;
        }
        let others = (0..self.segments.len()).filter(|index| *index != self.current);
        let next = others.min_by_key(|index| self.lookup.segments[*index].last_use())?;
        if let Some(last_use) = self.lookup.segments[next].last_use() {
            let old_at = last_use + EVICTION_AGE_FACTOR * self.capacity();
            if missed < old_at && last_use >= self.job_began {
                self.none_old_before = old_at;
                return None;
            }
        }
        for (stripe, start) in std::mem::take(&mut self.segments[next].pieces) {
            self.forget(stripe, start, next as u32);
        }
        self.segments[next] = Segment::default();
        self.lookup.segments[next].round.fetch_add(1, SeqCst);
        self.lookup.touch(next);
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
        let mut stripes = self.lookup.stripes.lock(&stripe);
        let pieces = stripes.entry(stripe).or_default();
        let index = pieces.partition_point(|piece| piece.range.start < start);
        pieces.insert(index, Piece { range: start..start + len, place, crcs: crcs.into() });
        self.segments[place.segment as usize].pieces.push((stripe, start));
        self.pieces += 1;
        self.used += u64::from(len);
    }

    /// Whether a place is still valid: its segment has not been evicted.
    pub fn has(&self, place: Place) -> bool {
        self.lookup.has(place)
    }

    /// Drops a stripe from the index, as after corruption. Its space is reclaimed when its segments are evicted.
    pub fn invalidate_stripe(&mut self, stripe: StripeId) {
        let removed = self.lookup.stripes.lock(&stripe).remove(&stripe);
        for piece in removed.unwrap_or_default() {
            self.pieces -= 1;
            self.used -= piece.range.len() as u64;
        }
    }

    /// Drops a piece from the index, unless it was already dropped and cached again elsewhere.
    fn forget(&mut self, stripe: StripeId, start: u32, segment: u32) {
        let mut stripes = self.lookup.stripes.lock(&stripe);
        let Some(pieces) = stripes.get_mut(&stripe) else { return };
        let Ok(index) = pieces.binary_search_by_key(&start, |piece| piece.range.start) else { return };
        if pieces[index].place.segment != segment {
            return;
        }
        self.used -= pieces.remove(index).range.len() as u64;
        self.pieces -= 1;
        if pieces.is_empty() {
            stripes.remove(&stripe);
        }
    }

    /// Records the start of a job. Existing segments become evictable unless they are used again.
    pub fn begin_job(&mut self) {
        // Advance the clock so that segments used just now count as used before the job.
        self.job_began = self.lookup.missed.fetch_add(1, Relaxed) + 1;
        self.none_old_before = 0;
    }

    /// Occupancy and hit statistics.
    pub fn usage(&self) -> ReadCacheStatus {
        ReadCacheStatus {
            capacity_bytes: self.capacity(),
            used_bytes: self.used,
            hit_bytes: self.lookup.hits.parts().map(|hits| hits.load(Relaxed)).sum(),
            miss_bytes: self.lookup.missed.load(Relaxed),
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
