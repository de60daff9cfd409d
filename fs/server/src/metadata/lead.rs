//! Shares a replica's [`Leadership`] with the tasks that serve reads, and lets them wait for a confirmation.

use std::time::Duration;

use forebay_consensus::{CONFIRM_TIMEOUT_NS, Leadership, ReadPermit};
use forebay_types::HostId;
use tokio::sync::watch;
use tokio::time::timeout;

/// Publishes a replica's leadership state, and lets reads wait for a confirmation.
pub(crate) struct LeaderLease {
    state: watch::Sender<Leadership>,
}

impl LeaderLease {
    pub fn new() -> Self {
        Self { state: watch::Sender::new(Leadership::default()) }
    }

    pub fn get(&self) -> Leadership {
        *self.state.borrow()
    }

    pub fn set(&self, state: Leadership) {
        self.state.send_if_modified(|old| std::mem::replace(old, state) != state);
    }

    /// Starts a read. If this replica is not a ready leader, the error names the leader, if known.
    pub fn begin(&self, now_ns: u64) -> Result<ReadPermit, Option<HostId>> {
        self.get().begin(now_ns)
    }

    /// Waits until data read under `permit` may be returned. The caller must take `now_ns` after reading the state.
    pub async fn confirm(&self, permit: ReadPermit, now_ns: u64) -> Result<(), Option<HostId>> {
        let mut watch = self.state.subscribe();
        let decided = |state: &Leadership| state.allows(permit, now_ns) || !state.is_same_term(permit);
        let state = match timeout(Duration::from_nanos(CONFIRM_TIMEOUT_NS), watch.wait_for(decided)).await {
            Ok(Ok(state)) => *state,
            _ => self.get(),
        };
        if state.allows(permit, now_ns) { Ok(()) } else { Err(state.leader) }
    }
}

#[cfg(test)]
#[path = "lead_tests.rs"]
mod tests;
