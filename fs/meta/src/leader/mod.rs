//! State that only a shard's leader holds, in memory: leases, file locks, open files and running transactions.
//!
//! None of it is replicated. A new leader rebuilds it from the sessions' registrations and from the shard's outbox.

pub(crate) mod absences;
pub(crate) mod admission;
pub(crate) mod close_times;
pub(crate) mod early_read;
pub(crate) mod garbage;
pub(crate) mod grants;
pub(crate) mod held_replies;
pub(crate) mod host_mutations;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod open;
pub(crate) mod quota_grants;
pub(crate) mod txn_driver;
pub(crate) mod write_grants;
