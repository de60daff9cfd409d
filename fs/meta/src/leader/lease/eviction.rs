//! Keeps the table below its limit by revoking the oldest leases.
//!
//! Eviction starts at 90% of the limit, so that grants go on while clients release. If they release too slowly, shared
//! leases are refused first: a reader without one only caches less, but a writer sends every write to the shard.

use forebay_types::LeaseMode;

use super::{DEFAULT_MAX_LEASES, LeaseTable, Nanos};

/// Eviction starts when less than this fraction of the limit is free.
const FREE_FRACTION: usize = 10;
/// It then frees this fraction more, but at most [`MAX_BATCH`] leases, so that a client gets many in one poll.
const BATCH_FRACTION: usize = 32;
const MAX_BATCH: usize = 1024;
/// Exclusive leases may exceed the limit by this fraction.
const WRITERS_FRACTION: usize = 8;

impl LeaseTable {
    /// The limit on the number of leases, and on the entries of range leases.
    pub fn limit(&self) -> usize {
        self.most.unwrap_or(DEFAULT_MAX_LEASES)
    }

    pub(super) fn is_full_for(&self, mode: LeaseMode) -> bool {
        let extra = if mode == LeaseMode::Exclusive { self.limit() / WRITERS_FRACTION } else { 0 };
        self.census.held >= self.limit().saturating_add(extra)
    }

    /// Revokes the oldest leases if the table is nearly full. Exclusive ones go only while they take half of it.
    ///
    /// Never call this between a grant and the end of its reply: the grant must name the last revocation before it.
    pub fn make_room(&mut self, now: Nanos) {
        let limit = self.limit();
        let kept = |table: &Self| table.census.by_age.iter().map(|leases| leases.len()).sum::<usize>();
        let high = limit - limit / FREE_FRACTION;
        if kept(self) <= high {
            return;
        }
        let low = high - (limit / BATCH_FRACTION).min(MAX_BATCH);
        while kept(self) > low {
            let [shared, exclusive] = &self.census.by_age;
            let kind = if exclusive.len() > limit / 2 || shared.is_empty() { exclusive } else { shared };
            let Some((_, &(inode, session))) = kind.first_key_value() else { return };
            self.evict(inode, session, now);
            if let Some(news) = &mut self.news {
                news.evictions += 1;
            }
        }
    }
}

#[cfg(test)]
#[path = "eviction_tests.rs"]
mod tests;
