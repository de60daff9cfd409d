//! Request admission: whether a shard leader may start on a request, or must refuse it for now.
//!
//! A new leader does not know which leases earlier leaders granted. It serves nothing until every session has
//! registered and reclaimed its leases, or until those leases have expired.

use forebay_types::{SessionId, ShardId};
use forebay_wire::meta::MetaError;

use crate::LeaseTable;

/// The session of the hosts' own mutations. It holds no leases and never registers.
pub const HOST_SESSION: SessionId = SessionId(0);

impl LeaseTable {
    /// Checks that a session's request may proceed: the session is registered under `number`, and the leader is not
    /// still waiting for other sessions to reclaim their leases.
    ///
    /// A request with the right number completes its session's registration, even if the result is
    /// [`MetaError::Busy`].
    pub fn admit(&mut self, shard: ShardId, session: SessionId, number: u64, now_ns: u64) -> Result<(), MetaError> {
        if session != HOST_SESSION && !self.confirm_registration(session, number) {
            return Err(MetaError::NotIntroduced { shard });
        }
        self.admit_internal(now_ns)
    }

    /// [`Self::admit`] for a change that has no session: a transaction step of another shard, or a directory split.
    pub fn admit_internal(&self, now_ns: u64) -> Result<(), MetaError> {
        if self.awaits(now_ns) { Err(MetaError::Busy) } else { Ok(()) }
    }
}

#[cfg(test)]
#[path = "admission_tests.rs"]
mod tests;
