//! The leader lease, which decides whether a replica may serve reads.
//!
//! Only the leader serves reads, from its applied state. Its leadership is guaranteed for a fixed time after the last
//! instant that a majority has confirmed. If that lease has expired, or a leadership transfer has begun, a read waits
//! for a confirmation that started after the read arrived.

use forebay_types::HostId;

use crate::ELECTION_TICKS;

/// Minimum interval between ticks. The caller must drop a tick that comes sooner, because the lease relies on it.
pub const MIN_TICK_NS: u64 = 45_000_000;
/// Length of the leader lease: the time after a confirmation in which no other leader can be elected. It is the
/// election timeout less one tick, at the shortest tick interval, less 2% for clock drift.
pub const READ_LEASE_NS: u64 = (ELECTION_TICKS as u64 - 1) * MIN_TICK_NS / 50 * 49;
/// How long a read waits for a confirmation.
pub const CONFIRM_TIMEOUT_NS: u64 = 500_000_000;

/// A replica's view of its shard's leadership.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Leadership {
    /// The leader, if known.
    pub leader: Option<HostId>,
    /// The term in which this replica is the leader and has applied everything committed in earlier terms.
    pub ready: Option<u64>,
    /// The last confirmed instant in that term, in nanoseconds of the host's monotonic clock. `None` once a leadership
    /// transfer has voided the confirmations.
    pub confirmed_ns: Option<u64>,
}

/// A permit for a read that starts at `since_ns`. It must be confirmed before the reply is sent.
#[derive(Clone, Copy, Debug)]
pub struct ReadPermit {
    term: u64,
    since_ns: u64,
}

impl Leadership {
    /// Starts a read. If this replica is not a ready leader, the error names the leader, if known.
    pub fn begin(&self, now_ns: u64) -> Result<ReadPermit, Option<HostId>> {
        self.ready.map(|term| ReadPermit { term, since_ns: now_ns }).ok_or(self.leader)
    }

    /// Whether data that was read under `permit`, before `now_ns`, may be returned.
    pub fn allows(&self, permit: ReadPermit, now_ns: u64) -> bool {
        let covers = |confirmed: u64| now_ns < confirmed.saturating_add(READ_LEASE_NS) || confirmed >= permit.since_ns;
        self.is_same_term(permit) && self.confirmed_ns.is_some_and(covers)
    }

    /// Whether this replica still leads in the permit's term. If not, no later confirmation can allow the read.
    pub fn is_same_term(&self, permit: ReadPermit) -> bool {
        self.ready == Some(permit.term)
    }
}

#[cfg(test)]
#[path = "read_lease_tests.rs"]
mod tests;
