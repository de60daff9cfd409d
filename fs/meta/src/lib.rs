//! The metadata state machine: one shard of the namespace.
//!
//! A [`Shard`] stores directories, inodes, extents and stripe accounting in a key-value store ([`forebay_env::Kv`]). It
//! implements POSIX semantics and applies each mutation exactly once.
//!
//! A single owner (a thread or the simulator), called the *shell*, does the I/O and drives each input as follows:
//!
//! ```text
//! let entry = shard.prepare(now, &placement, &mut opens, input)?;   // on the leader; reply with any error
//! // Append entry.encode() to the replicated log. Then on every replica, in log order:
//! let Applied { reply, effects } = shard.apply(position, &entry)?;
//! opens.settle(&entry);                                             // on the leader that prepared the entry
//! // Send the reply to the requester. If it is None, remember the OpId and wait for Effect::Reply.
//! // On the leader only:
//! // Effect::Send: start an Errand, send its requests (Input::Peer at the target shard, which may be this one),
//! //     and submit the resulting Input::Answer.
//! // Effect::Opened: call OpenTable::opened before sending the reply.
//! // Effect::Orphaned: submit Input::Reap unless opens.is_open(fs, ino).
//! // Effect::Crowded: once the directory is not delegated, submit Input::Split with parts_of(shard count).
//! ```
//!
//! Any number of entries may be in flight between `prepare` and `apply`, because `apply` makes every decision that
//! depends on state, and an inode that an in-flight entry may remove cannot be opened. Reads ([`Shard::read`]) are
//! served from applied state.
//!
//! A new leader starts with [`OpenTable::after_failover`], resends [`Shard::outbox`], and reaps [`Shard::orphans`] once
//! sessions have had time to register. Periodically it erases [`Shard::garbage`], resends the outbox, and rebuilds
//! chunks: those of reassigned slots ([`Input::Slot`], [`Shard::stripes_of`]) and those of degraded stripes
//! ([`Shard::lacking`], [`Input::Mended`]).
//!
//! A replica that is too far behind installs a snapshot: the sender uses [`Shard::export`] and the receiver
//! [`Staging`]. [`fsck`] checks a shard, and all shards together, while they are in use.
//!
//! A client that holds directory delegations runs the same operations on its own copy of the rows ([`Mirror`]), and
//! sends the resulting operation log to the shard as one mutation (`MutateOp::Logged`).
//!
//! Invariants:
//!
//! * Only `apply` changes state, and it behaves the same live and on replay.
//! * A mutation's reply is stored until its session acknowledges it. The exception is
//!   [`MetaError::Busy`](forebay_wire::meta::MetaError::Busy), which means that nothing happened and the same mutation
//!   may be resent.
//! * A request for a name that a transaction is moving gets `Busy`.
//! * A stripe becomes garbage when no extent of this shard references it and it is not lent to another shard.
//! * [`Shard::fsck`] finds nothing.
//!
//! This crate knows nothing of the network, clocks, the log and its replication, or the cluster map (except through
//! [`Placement`]).
#![forbid(unsafe_code)]

mod access;
mod acl;
mod admission;
mod beliefs;
mod dir;
mod entry;
mod errand;
mod error;
mod extents;
mod frozen;
pub mod fsck;
mod key;
mod lease;
pub mod listing;
mod loans;
mod lock;
mod mirror;
mod name;
mod open;
mod ops;
mod placement;
mod quota;
mod ragged;
mod read;
mod receipt;
mod record;
mod session;
mod shard;
mod slots;
mod sparse;
mod split;
mod staging;
mod store;
mod stripes;
mod telling;
pub mod touch;
mod tree;
mod tx;
mod txn;

pub use admission::HOST_SESSION;
pub use beliefs::{Beliefs, Told};
pub use entry::{Applied, ENTRY_VERSION, Effect, Entry, Input};
pub use errand::{Errand, Progress};
pub use error::ShardError;
pub use lease::{Barrier, Claim, Exclusive, LeaseTable, MOST_LEASES, Wish};
pub use lock::{LockBook, LockCaller, LockOutcome, LocksExpired, LocksIntroduced, WaitId};
pub use mirror::{Mirror, Run};
pub use open::OpenTable;
pub use placement::Placement;
pub use quota::share::{Decision, decide};
pub use ragged::{LEAST_EXTENTS, Ragged, RaggedPage, SMALL_BYTES};
pub use receipt::ReceiptKey;
pub use shard::{Export, Shard, ShardConfig};
pub use slots::{SlotDrives, StripeFacts};
pub use sparse::{ExtentPlace, ExtentsOf, SparseStripes};
pub use split::{SPLIT_WINDOW, parts_of};
pub use staging::{Staging, erase, forget};
pub use stripes::ERASE_GRACE_SECS;
pub use telling::{Asked, Asker, Unsaid, may_carry_out, read_now};
pub use txn::Round;

#[cfg(test)]
mod tests;
