//! Range leases: the bytes of a shared file that this client may write into its buffer.
//!
//! They cache no attributes. All ranges of a file are released together, like one lease, and a grant is accepted under
//! the same rules.

use forebay_types::{ByteRange, InodeId, is_planted};
use forebay_wire::meta::{LeaseReclaim, MetaReply};

use super::{LeaseCache, Nanos, Ticket};

impl LeaseCache {
    /// Caches the range leases in a reply, if it has any. `number` is the registration that the RPC was sent under.
    pub fn accept_ranges(&mut self, ticket: Ticket, number: u64, reply: &MetaReply) {
        let MetaReply::Ranges { ino, ranges, after } = reply else { return };
        let Some(registration) = self.shards.get(&ticket.shard) else { return };
        let is_before = |(last, revocation): &(u64, u64)| ticket.number <= *last && after < revocation;
        if registration.number == number && !registration.released.get(ino).is_some_and(is_before) {
            ranges.iter().for_each(|range| self.ranges.entry(*ino).or_default().insert(*range));
        }
    }

    /// Whether a valid range lease covers all of `range`.
    pub fn holds_range(&self, ino: InodeId, range: ByteRange, now: Nanos) -> bool {
        self.ranges.get(&ino).is_some_and(|held| held.covers(range) || is_planted("writes-beyond-ranges"))
            && self.is_valid(ino.shard(), now)
    }

    /// Whether the lease that [is being flushed](Self::begin_write_back) was a range lease.
    pub fn writes_back_ranges(&self, ino: InodeId) -> bool {
        self.written_back.get(&ino).is_some_and(|in_flight| in_flight.version == LeaseReclaim::RANGES)
    }
}

#[cfg(test)]
#[path = "ranges_tests.rs"]
mod tests;
