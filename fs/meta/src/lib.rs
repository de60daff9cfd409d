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
//! // Effect::Send: start a TxnDriver, send its requests (Input::Peer at the target shard, which may be this one),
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
//! sessions have had time to register. Periodically it erases garbage ([`GarbageSweep`]), resends the outbox, and
//! rebuilds chunks: those of reassigned slots ([`Input::Slot`], [`Shard::stripes_of`]) and those of degraded stripes
//! ([`Shard::lacking`], [`Input::Mended`]).
//!
//! A replica that is too far behind installs a snapshot: the sender uses [`Shard::export`] and the receiver
//! [`RaftSnapshotReceiver`]. [`fsck`] checks a shard, and all shards together, while they are in use.
//!
//! A client that holds directory delegations runs the same operations on its own copy of the rows ([`DelegatedTree`]), and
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

mod data;
mod delegated_tree;
mod entry;
mod error;
pub mod fsck;
mod history;
mod key;
mod leader;
pub mod listing;
mod namespace;
mod ops;
mod quota;
mod range_set;
mod read;
mod record;
mod recovery;
mod session;
mod shard;
mod snapshot;
mod snapshot_receiver;
mod store;
pub mod touch;
mod tx;
mod txn;

pub use data::dedup::IndexRow;
pub use data::placement::Placement;
pub use data::ragged::{FragmentedFile, FragmentedPage, MIN_EXTENTS, SMALL_BYTES};
pub use data::receipt::ReceiptKey;
pub use data::references::StripeUse;
pub use data::slots::{SlotDrives, StripeFacts};
pub use data::stripes::ERASE_GRACE_SECS;
pub use delegated_tree::{DelegatedTree, LocalRun};
pub use entry::{Applied, ENTRY_VERSION, Effect, Entry, Input};
pub use error::ShardError;
pub use fsck::tiers::ColdExtent;
pub use history::{ChangeHistory, GivenGroups, MissedChanges, PADDED, RETURNING, outside};
pub use leader::absences::Absences;
pub use leader::admission::HOST_SESSION;
pub use leader::early_read::EarlyRead;
pub use leader::garbage::{ErasurePlan, GarbageSweep};
pub use leader::grants::{MutationContext, PendingFlushes, Requester, can_propose, finish_read, try_read};
pub use leader::held_replies::{HeldReply, LeaderLeases};
pub use leader::host_mutations::host_mutation;
pub use leader::lease::{Barrier, Claim, DEFAULT_MAX_LEASES, Exclusive, LeasePriority, LeaseTable, News, RangeGrant};
pub use leader::lock::{LockCaller, LockOutcome, LocksExpired, LocksReclaimed, LostLockMark, SessionLocks, WaitId};
pub use leader::open::OpenTable;
pub use leader::quota_grants::QuotaGrants;
pub use leader::txn_driver::{Progress, TxnDriver};
pub use namespace::access::mode_permits;
pub use namespace::acl::{mode_in_other_group, narrowed_acl, plain_mode};
pub use namespace::name::{conflict_name, is_entry_name};
pub use namespace::split::{SPLIT_WINDOW, SplitProgress, parts_of};
pub use quota::share::{Decision, decide};
pub use range_set::RangeSet;
pub use shard::{Export, Shard, ShardConfig};
pub use snapshot::{CutDriver, CutProgress};
pub use snapshot_receiver::{RaftSnapshotReceiver, erase, forget};
pub use txn::Round;

#[cfg(test)]
mod tests;
