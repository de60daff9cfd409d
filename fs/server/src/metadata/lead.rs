//! The leader lease, which decides whether a replica may serve reads.
//!
//! Only the leader serves reads, from its applied state. Its leadership is guaranteed for a fixed time after the last
//! instant that a majority has confirmed. If that lease has expired, or a leadership transfer has begun, a read waits
//! for a confirmation that started after the read arrived.

use std::time::Duration;

use forebay_consensus::ELECTION_TICKS;
use forebay_types::HostId;
use tokio::sync::watch;
use tokio::time::timeout;

use super::TICK_LEAST;

/// Length of the leader lease: the time after a confirmation in which no other leader can be elected. It is the
/// election timeout less one tick, at the shortest tick interval, less 2% for clock drift.
const LEASE_NS: u64 = (ELECTION_TICKS as u64 - 1) * (TICK_LEAST.as_nanos() as u64) / 50 * 49;
/// Timeout for a confirmation.
const CONFIRM_WAIT: Duration = Duration::from_millis(500);

/// A replica's view of its shard's leadership.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct LeadState {
    /// The leader, if known.
    pub leader: Option<HostId>,
    /// The term in which this replica is the leader and has applied everything committed in earlier terms.
    pub ready: Option<u64>,
    /// The last confirmed instant in that term, in nanoseconds of the host's monotonic clock. `None` once a leadership
    /// transfer has voided the confirmations.
    pub confirmed_ns: Option<u64>,
}

impl LeadState {
    /// Whether data that was read under `permit`, before `now_ns`, may be returned.
    fn allows(&self, permit: Permit, now_ns: u64) -> bool {
        let certain = |confirmed: u64| now_ns < confirmed.saturating_add(LEASE_NS) || confirmed >= permit.since_ns;
        self.ready == Some(permit.term) && self.confirmed_ns.is_some_and(certain)
    }
}

/// Publishes a replica's leadership state, and lets reads wait for a confirmation.
pub(crate) struct Lead {
    state: watch::Sender<LeadState>,
}

/// A permit for a read that starts at `since_ns`. It must be confirmed before the reply is sent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Permit {
    term: u64,
    since_ns: u64,
}

impl Lead {
    pub fn new() -> Self {
        Self { state: watch::Sender::new(LeadState::default()) }
    }

    pub fn get(&self) -> LeadState {
        *self.state.borrow()
    }

    pub fn set(&self, state: LeadState) {
        self.state.send_if_modified(|old| std::mem::replace(old, state) != state);
    }

    /// Starts a read. If this replica is not a ready leader, the error names the leader, if known.
    pub fn begin(&self, now_ns: u64) -> Result<Permit, Option<HostId>> {
        let state = self.get();
        state.ready.map(|term| Permit { term, since_ns: now_ns }).ok_or(state.leader)
    }

    /// Waits until data read under `permit` may be returned. The caller must take `now_ns` after reading the state.
    pub async fn confirm(&self, permit: Permit, now_ns: u64) -> Result<(), Option<HostId>> {
        let mut watch = self.state.subscribe();
        let decided = |state: &LeadState| state.allows(permit, now_ns) || state.ready != Some(permit.term);
        let state = match timeout(CONFIRM_WAIT, watch.wait_for(decided)).await {
            Ok(Ok(state)) => *state,
            _ => self.get(),
        };
        if state.allows(permit, now_ns) { Ok(()) } else { Err(state.leader) }
    }
}

#[cfg(test)]
#[path = "lead_tests.rs"]
mod tests;
