//! Read-around cache: widens small random reads to a stripe region and keeps the result in memory.
//!
//! A large request costs far less per byte than a small one. So a repeated small read of a *region* fetches all of it,
//! if the hits to be expected save more than that costs. They are estimated from the recent reads of all regions
//! ([`Reuse`]) and from those of this region. Random reads of a dataset larger than the cache thus fetch almost nothing
//! extra, while small files written together, or a frequently used table, are read in large pieces.
//!
//! In case the estimate is wrong, extra bytes are paid from a *credit* that hits earn, as do misses at a much lower
//! rate.
//!
//! A policy that has declined for long *rests*: it then sees only one in eight misses, because the whole node shares it.
//!
//! Stripe data is immutable, so cached data never needs invalidation.
//!
//! Call [`ReadAroundData::find`] for each read. If the data is neither here nor elsewhere on the node, and unless
//! [`ReadAroundData::skips_miss`], call [`ReadAround::widen`], and [`ReadAround::keep`] if that widened the read.
//! [Prefetched](crate::StrideDetector) data is cached here too: call [`ReadAround::expect`] before fetching it. Call
//! [`ReadAround::sweep`] periodically to free unused memory.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use forebay_types::StripeId;

use super::read_around_data::ReadAroundData;
use super::reuse::{ALL, Reuse};

/// Size of a region, the unit that is fetched and cached. A smaller stripe is one region.
const REGION_BYTES: u32 = 1 << 20;
/// Credit earned by a hit. A 4 KiB request costs as much CPU time, on client and hosts together, as this many bytes of
/// a large one (measured by `tests/bench`: 0.8 ms, and 6.6 s/GiB).
const HIT_CREDIT: u64 = 128 << 10;
/// Credit earned by a miss. In the long run this bounds the wasted bytes per request.
const MISS_CREDIT: u64 = 4 << 10;
/// At most this many hits on one entry enter the estimate at a time. It has forgotten nearly all earlier reads by then.
const REPLAYED_HITS: u64 = 256;
/// From this expected share of hits on, widening may soon pay.
const PROMISING_HITS: u64 = ALL / 4 * 3;
/// The policy rests once it has declined this many reads in a row below that share.
const DECLINED_BEFORE_REST: u32 = 1024;
/// It then takes turns at skipping and at seeing this many misses, until it widens one.
const REST_MISSES: (u32, u32) = (896, 128);

/// A stripe and the index of a region in it.
type Region = (StripeId, u32);
/// A stripe and an offset in it.
pub(super) type Place = (StripeId, u32);

#[derive(Debug)]
struct CacheEntry {
    bytes: u64,
    /// Sequence number of the last use.
    used: u64,
}

/// An LRU cache of stripe regions, and the policy that decides when to widen a read.
#[derive(Debug)]
pub struct ReadAround {
    max_bytes: u64,
    /// Regions and prefetched records, by their start. None lies within another.
    kept: BTreeMap<Place, CacheEntry>,
    /// The same in LRU order.
    by_use: BTreeMap<u64, Place>,
    bytes: u64,
    turn: u64,
    swept: u64,
    credit: u64,
    declined: u32,
    reuse: Reuse<Region>,
    data: Arc<ReadAroundData>,
}

impl ReadAround {
    /// Creates a cache of at most `max_bytes`. A limit below one region disables prefetching.
    pub fn new(max_bytes: u64) -> Self {
        Self {
            max_bytes,
            kept: BTreeMap::new(),
            by_use: BTreeMap::new(),
            bytes: 0,
            turn: 0,
            swept: 0,
            credit: max_bytes,
            declined: 0,
            reuse: Reuse::new(max_bytes),
            data: Arc::default(),
        }
    }

    /// The cached data, which readers can search without this value's lock.
    pub fn data(&self) -> Arc<ReadAroundData> {
        self.data.clone()
    }

    /// [`ReadAroundData::find`].
    pub fn find(&mut self, stripe: StripeId, wanted: &Range<u32>) -> Option<Vec<Bytes>> {
        self.data.find(stripe, wanted)
    }

    /// Brings the LRU order, the estimate and the credit up to date.
    fn collect_hits(&mut self) {
        for (place, hits) in self.data.take_hits() {
            self.credit = self.credit.saturating_add(hits.count.saturating_mul(HIT_CREDIT)).min(self.max_bytes);
            let Some(kept) = self.kept.get_mut(&place) else { continue };
            self.turn += 1;
            self.by_use.remove(&kept.used);
            self.by_use.insert(self.turn, place);
            kept.used = self.turn;
            for _ in 0..hits.count.min(REPLAYED_HITS) {
                self.reuse.read((place.0, hits.offset / REGION_BYTES), kept.bytes);
            }
        }
    }

    /// After a miss, returns the range to fetch: `wanted` or its whole region. `len` is the stripe's data size.
    pub fn widen(&mut self, stripe: StripeId, len: u32, wanted: Range<u32>) -> Range<u32> {
        self.collect_hits();
        let region = (stripe, wanted.start / REGION_BYTES);
        let start = region.1 * REGION_BYTES;
        let all = start..len.min(start.saturating_add(REGION_BYTES));
        self.credit = (self.credit + MISS_CREDIT).min(self.max_bytes);
        if wanted.end > all.end || self.has(stripe, &all) {
            return wanted;
        }
        let (region_bytes, wanted_bytes) = (u64::from(all.end - all.start), u64::from(wanted.end - wanted.start));
        let more = region_bytes - wanted_bytes;
        // A reader that wants half of the region or more, as a sequential reader does, gains nothing from the rest.
        if more <= wanted_bytes {
            return wanted;
        }
        let earlier = self.reuse.read(region, region_bytes);
        if earlier == 0 || more > self.credit || !self.pays(earlier, wanted_bytes, more) {
            self.decline();
            return wanted;
        }
        self.reuse.restart(region);
        (self.credit, self.declined) = (self.credit - more, 0);
        all
    }

    fn decline(&mut self) {
        self.declined = if self.reuse.expected_hits() < PROMISING_HITS { self.declined + 1 } else { 0 };
        if self.declined == DECLINED_BEFORE_REST {
            let (skipped, seen) = REST_MISSES;
            self.declined -= seen;
            self.credit = (self.credit + u64::from(skipped) * MISS_CREDIT).min(self.max_bytes);
            self.data.skip_misses(skipped);
        }
    }

    /// Whether fetching `more` bytes is likely to pay, in a region that has had `earlier` reads of `wanted_bytes` each.
    fn pays(&self, earlier: u32, wanted_bytes: u64, more: u64) -> bool {
        let (saved_by_hit, hits) = (HIT_CREDIT + wanted_bytes, self.reuse.expected_hits());
        // At a hit rate of h, a region serves h / (1 - h) reads before it is evicted. A region that is read more often
        // than the others is expected to get as many reads again as it has had.
        hits * saved_by_hit >= (ALL - hits) * more || u64::from(earlier) * saved_by_hit >= more
    }

    /// Announces a prefetch, which must end with [`keep`](Self::keep) or [`abort_prefetch`](Self::abort_prefetch). Returns false if
    /// it should be skipped, as when its data is already cached or being prefetched.
    pub fn expect(&mut self, stripe: StripeId, range: Range<u32>) -> bool {
        self.max_bytes >= u64::from(REGION_BYTES)
            && !self.has(stripe, &range)
            && !self.is_prefetching(stripe, &range)
            && self.data.begin_prefetch((stripe, range.start), range.end)
    }

    /// [`Self::expect`] for data that may never be read, which is paid from the credit.
    pub fn speculate(&mut self, stripe: StripeId, range: Range<u32>) -> bool {
        self.collect_hits();
        let Some(left) = self.credit.checked_sub(range.len() as u64) else { return false };
        let is_expected = self.expect(stripe, range);
        if is_expected {
            self.credit = left;
        }
        is_expected
    }

    fn has(&self, stripe: StripeId, wanted: &Range<u32>) -> bool {
        let before = self.kept.range((stripe, 0)..=(stripe, wanted.start)).next_back();
        before.is_some_and(|((_, start), kept)| u64::from(*start) + kept.bytes >= wanted.end.into())
    }

    /// Whether a prefetch in flight may deliver the wanted range.
    pub fn is_prefetching(&self, stripe: StripeId, wanted: &Range<u32>) -> bool {
        self.data.is_prefetching(stripe, wanted)
    }

    /// Records that an announced prefetch failed.
    pub fn abort_prefetch(&mut self, stripe: StripeId, start: u32) {
        self.data.end_prefetch((stripe, start));
    }

    /// Caches consecutive pieces that begin at `start`. Evicts the least recently used entries, and replaces those within it.
    pub fn keep(&mut self, stripe: StripeId, start: u32, pieces: Vec<Bytes>) {
        self.collect_hits();
        let len = pieces.iter().map(Bytes::len).sum::<usize>() as u32;
        if u64::from(len) <= self.max_bytes && !self.has(stripe, &(start..start + len)) {
            self.insert((stripe, start), len.into(), pieces);
        }
        self.data.end_prefetch((stripe, start));
    }

    fn insert(&mut self, place: Place, len: u64, pieces: Vec<Bytes>) {
        let end = place.1 + len as u32;
        for (within, less) in
            self.kept.extract_if(place..=(place.0, end), |(_, from), kept| from + kept.bytes as u32 <= end)
        {
            self.by_use.remove(&less.used);
            self.bytes -= less.bytes;
            self.data.remove(within);
        }
        while self.bytes + len > self.max_bytes {
            let Some((_, oldest)) = self.by_use.pop_first() else { break };
            self.forget(oldest);
        }
        self.turn += 1;
        self.bytes += len;
        self.by_use.insert(self.turn, place);
        self.kept.insert(place, CacheEntry { bytes: len, used: self.turn });
        self.data.insert(place, pieces);
    }

    /// Evicts the regions that were not used since the previous sweep.
    pub fn sweep(&mut self) {
        self.collect_hits();
        while let Some((&used, &place)) = self.by_use.first_key_value()
            && used <= self.swept
        {
            self.by_use.remove(&used);
            self.forget(place);
        }
        self.swept = self.turn;
    }

    fn forget(&mut self, place: Place) {
        if let Some(kept) = self.kept.remove(&place) {
            self.bytes -= kept.bytes;
            self.data.remove(place);
        }
    }

    /// Bytes cached.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

/// Extracts `range` from consecutive pieces, copying only if it spans several. `None` if it ends after them.
pub fn part(pieces: &[Bytes], range: Range<usize>) -> Option<Bytes> {
    slices(pieces, range).map(join)
}

/// The slices of consecutive pieces that make up `range`; `None` if it ends after them.
pub fn slices(pieces: &[Bytes], range: Range<usize>) -> Option<Vec<Bytes>> {
    let (mut start, mut found) = (0, Vec::new());
    for piece in pieces {
        let (from, to) = (range.start.max(start), range.end.min(start + piece.len()));
        if from < to {
            found.push(piece.slice(from - start..to - start));
        }
        start += piece.len();
    }
    (range.end <= start).then_some(found)
}

/// Concatenates the pieces, copying only if there are several.
pub fn join(pieces: Vec<Bytes>) -> Bytes {
    match <[Bytes; 1]>::try_from(pieces) {
        Ok([one]) => one,
        Err(pieces) => pieces.concat().into(),
    }
}

#[cfg(test)]
#[path = "read_around_tests.rs"]
mod tests;
