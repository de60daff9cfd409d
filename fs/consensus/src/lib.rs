//! Raft replication for one metadata shard, on top of the key-value store trait.
//!
//! This crate uses the `raft` crate to replicate a shard's log and reports which entries are committed. All groups of a
//! host share one store, so a single flush covers the appends of all of them.
//!
//! A single owner, such as a thread, drives each [`Group`]:
//!
//! ```text
//! group.step(message); group.tick(&mut dice); group.propose(data)?;     // in any number and order
//! while group.has_ready() {
//!     let flush = group.collect(&mut batch, &mut out);                  // of any number of groups
//!     kv.write(batch, if flush { Flushed } else { Buffered })?;         // once for all of them
//!     group.persisted(&mut out);
//!     // send out.messages; apply out.committed in order, then group.applied(position, members)
//! }
//! ```
//!
//! Invariants:
//!
//! * A committed entry has been flushed by a majority of the voters.
//! * A vote or an acknowledgement is sent only after the flush that makes it durable.
//! * A restarted replica does not vote for [`ELECTION_TICKS`], until every leader lease that it confirmed earlier has
//!   expired. [`Group::confirm`] relies on this.
//!
//! [`Leadership`] decides from those confirmations whether a leader may serve a read.
//!
//! The caller supplies randomness as a closure and time as ticks. The crate has no clock, threads or network, does not
//! interpret entries, and does not transfer snapshots.
#![forbid(unsafe_code)]

mod codec;
mod group;
mod log;
mod members;
mod read_lease;
mod stored_log;

use forebay_types::LogPosition;

pub use group::{Committed, CommittedData, ELECTION_TICKS, Group, IDLE_CONFIRM_TICKS, Outcome, RaftStatus, Refused};
pub use log::ConsensusError;
pub use members::{decode_members, encode_members, next_change};
pub use read_lease::{CONFIRM_TIMEOUT_NS, Leadership, MIN_TICK_NS, READ_LEASE_NS, ReadPermit};
pub use stored_log::StoredLog;

/// The position at which a new group's log starts. It is above 0, so that an empty replica always receives a snapshot.
pub const FIRST: LogPosition = LogPosition { index: 5, term: 5 };

#[cfg(test)]
mod tests;
