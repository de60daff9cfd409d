//! The data of the [read-around cache](super::read_around), split by stripe so that a hit takes no lock of the whole cache.
//!
//! A hit is only counted here. The policy collects the counts before each decision, so it loses none of them, but it
//! does not learn in which order the hits between two decisions came.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use forebay_types::StripeId;

use super::read_around::{Place, slices};
use crate::ByKey;

/// The hits on one entry that the policy has not collected.
#[derive(Debug)]
pub(super) struct Hits {
    pub count: u64,
    /// The offset in the stripe of the first of them.
    pub offset: u32,
}

#[derive(Default, Debug)]
struct Tables {
    pieces: BTreeMap<Place, Vec<Bytes>>,
    hits: BTreeMap<Place, Hits>,
    /// The start and end of each prefetch in flight.
    prefetching: BTreeMap<Place, u32>,
}

#[derive(Default, Debug)]
struct Part {
    tables: Mutex<Tables>,
    /// Changes only under the lock. It spares the policy the locks of parts without hits.
    has_hits: AtomicBool,
    /// These too change only under the lock. They spare a reader the lock of an empty table.
    has_pieces: AtomicBool,
    has_prefetches: AtomicBool,
}

impl Part {
    fn lock(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change<T>(&self, change: impl FnOnce(&mut Tables) -> T) -> T {
        let mut tables = self.lock();
        let result = change(&mut tables);
        self.has_pieces.store(!tables.pieces.is_empty(), Release);
        self.has_prefetches.store(!tables.prefetching.is_empty(), Release);
        result
    }
}

/// The cached data and the prefetches in flight of a [`ReadAround`](crate::ReadAround), which alone changes them.
#[derive(Default, Debug)]
pub struct ReadAroundData {
    parts: ByKey<Part>,
    /// How many more misses the policy does not want to see.
    skipped_misses: AtomicU32,
}

impl ReadAroundData {
    /// Whether a read that has missed is fetched as it is, because the policy rests.
    pub fn skips_miss(&self) -> bool {
        self.skipped_misses.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok()
    }

    pub(super) fn skip_misses(&self, count: u32) {
        self.skipped_misses.store(count, Relaxed);
    }

    /// Returns cached stripe data as slices, and counts the hit.
    pub fn find(&self, stripe: StripeId, wanted: &Range<u32>) -> Option<Vec<Bytes>> {
        let part = Some(self.parts.of(&stripe)).filter(|part| part.has_pieces.load(Acquire))?;
        let mut tables = part.lock();
        let (&place, pieces) = tables.pieces.range((stripe, 0)..=(stripe, wanted.start)).next_back()?;
        let from = (wanted.start - place.1) as usize;
        let found = slices(pieces, from..from + wanted.len())?;
        tables.hits.entry(place).or_insert(Hits { count: 0, offset: wanted.start }).count += 1;
        part.has_hits.store(true, Relaxed);
        Some(found)
    }

    /// Whether a prefetch in flight may deliver the wanted range. A prefetch ends only after its data is cached.
    pub fn is_prefetching(&self, stripe: StripeId, wanted: &Range<u32>) -> bool {
        let part = self.parts.of(&stripe);
        part.has_prefetches.load(Acquire)
            && part.lock().prefetching.range((stripe, 0)..=(stripe, wanted.start)).any(|(_, end)| *end >= wanted.end)
    }

    /// Returns false if another prefetch starts at the same place.
    pub(super) fn begin_prefetch(&self, place: Place, end: u32) -> bool {
        self.parts.of(&place.0).change(|tables| tables.prefetching.insert(place, end)).is_none()
    }

    pub(super) fn end_prefetch(&self, place: Place) {
        self.parts.of(&place.0).change(|tables| tables.prefetching.remove(&place));
    }

    pub(super) fn insert(&self, place: Place, pieces: Vec<Bytes>) {
        self.parts.of(&place.0).change(|tables| tables.pieces.insert(place, pieces));
    }

    pub(super) fn remove(&self, place: Place) {
        // The memory is freed outside the lock.
        self.parts.of(&place.0).change(|tables| tables.pieces.remove(&place));
    }

    /// Takes the hits since the last call. Their entries may have been evicted since.
    pub(super) fn take_hits(&self) -> Vec<(Place, Hits)> {
        let mut all = Vec::new();
        for part in self.parts.parts().filter(|part| part.has_hits.load(Relaxed)) {
            let mut tables = part.lock();
            part.has_hits.store(false, Relaxed);
            all.extend(std::mem::take(&mut tables.hits));
        }
        all
    }

    /// The size of all pieces.
    #[cfg(test)]
    pub(super) fn bytes(&self) -> u64 {
        let of_part = |part: &Part| part.lock().pieces.values().flatten().map(Bytes::len).sum::<usize>();
        self.parts.parts().map(of_part).sum::<usize>() as u64
    }
}
