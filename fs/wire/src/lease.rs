//! The *lease* service: lease renewal and revocation between a client and the shard leaders on one host.
//!
//! Leases are granted with the replies of the [`meta`](crate::meta) service. The client renews them and receives
//! revocations with a long poll ([`LeaseRequest::Poll`]), which returns at the first revocation or after
//! [`LeaseRequest::Poll::wait_ms`]. It releases revoked leases with [`LeaseRequest::Give`]. When its cache is full, it
//! asks the leader to revoke some ([`LeaseRequest::Offer`]).

use forebay_types::{FsId, InodeId, LeaseMode, OpId, SessionId, ShardId};
use serde::{Deserialize, Serialize};

use crate::meta::MetaRequest;

/// No inode number has this bit.
const PERMISSIONS_BIT: u64 = 1 << 63;
/// Nor has it one of these.
const USERS_BIT: u64 = 1 << 62;
const RUNNERS_BIT: u64 = 1 << 61;

/// No lease has this key. Its revocation takes back the unused part of all a session's [quota grants](crate::grant) on
/// the shard.
pub const QUOTA_GRANTS: InodeId = InodeId(PERMISSIONS_BIT);

/// No lease has this key. A session releases it once it has given up the locks of every file that was closed by then.
/// A client that does not know it releases it at once, like any lease that it does not have.
pub const CLOSED_FILES: InodeId = InodeId(u64::MAX << forebay_types::limits::SHARD_BITS);

/// The key of the *permissions lease* of a directory, which covers its owner, mode, ACLs and link count. Creating and
/// removing files does not revoke it. It is granted, revoked and released like a shared lease on an inode of this number.
pub fn permissions_of(dir: InodeId) -> InodeId {
    InodeId(dir.0 | PERMISSIONS_BIT)
}

/// No lease has this key. Its revocation asks whether a session's applications run the file, or else whether they have it
/// open for writing. If so, the session's release keeps [`LeaseMode::Exclusive`].
pub fn users_of(file: InodeId, run: bool) -> InodeId {
    InodeId(file.0 | USERS_BIT | if run { RUNNERS_BIT } else { 0 })
}

/// The arguments of [`users_of`], if it has made the key.
pub fn asked_use(key: InodeId) -> Option<(InodeId, bool)> {
    let file = InodeId(key.0 & !(USERS_BIT | RUNNERS_BIT));
    (key.0 & (PERMISSIONS_BIT | USERS_BIT) == USERS_BIT).then_some((file, key.0 & RUNNERS_BIT != 0))
}

/// No lease has this key. A session releases it once it has [returned](crate::lock::LockCall::Return) the file's locks.
pub fn locks_of(file: InodeId) -> InodeId {
    InodeId(file.0 | RUNNERS_BIT)
}

/// The argument of [`locks_of`], if it has made the key.
pub fn asked_locks(key: InodeId) -> Option<InodeId> {
    (key.0 & (PERMISSIONS_BIT | USERS_BIT | RUNNERS_BIT) == RUNNERS_BIT).then_some(InodeId(key.0 & !RUNNERS_BIT))
}

/// The inode that the key of a lease refers to.
pub fn leased_inode(key: InodeId) -> InodeId {
    InodeId(key.0 & !PERMISSIONS_BIT)
}

/// A request to the lease service.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum LeaseRequest {
    /// Renew the session's leases on these shards for another [`LEASE_MS`](forebay_types::limits::LEASE_MS), and wait
    /// for revocations.
    Poll {
        session: SessionId,
        /// Shards led by this host.
        shards: Vec<Registration>,
        /// Longest wait for a revocation, in milliseconds.
        wait_ms: u32,
    },
    /// Release or downgrade revoked leases.
    Give {
        session: SessionId,
        shard: ShardId,
        /// The session's registration number.
        number: u64,
        /// The leases, each with the mode that the session keeps.
        leases: Vec<ReleasedLease>,
    },
    /// Leave a backup of the operation log batches that the session is about to send to several shards concurrently.
    /// The host submits them too unless the session cancels soon, so that all shards get their batches even if the
    /// client dies.
    BackupSubmit {
        /// Id of the first batch.
        round: OpId,
        /// All batches, exactly as the session sends them.
        parts: Vec<MetaRequest>,
    },
    /// Cancel a backup, because the shards have replied to its batches.
    Withdraw {
        /// Id of its first batch.
        round: OpId,
    },
    /// Ask the leader to revoke these leases, whether or not it has a record of them. A session never releases a lease
    /// unasked, because the release could arrive after a new grant.
    Offer {
        session: SessionId,
        shard: ShardId,
        /// The session's registration number.
        number: u64,
        fs: FsId,
        inodes: Vec<InodeId>,
    },
}

/// A session's registration with a shard leader.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Registration {
    pub shard: ShardId,
    /// The registration number.
    pub number: u64,
    /// Number of the last revocation that the session has received.
    pub seen: u64,
}

/// A released or downgraded lease.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ReleasedLease {
    pub fs: FsId,
    pub ino: InodeId,
    /// The mode that the session keeps, if any.
    pub keep: Option<LeaseMode>,
    /// Number of the revocation that this release responds to.
    pub number: u64,
}

/// The revocation of a lease.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Revoke {
    pub fs: FsId,
    pub ino: InodeId,
    /// The lease's current mode.
    pub mode: LeaseMode,
    /// The mode that the session may keep, if any.
    pub keep: Option<LeaseMode>,
    /// Sequence number, which increases by one with each revocation from this leader to the session.
    pub number: u64,
}

/// A reply of the lease service.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum LeaseReply {
    /// The session's lease status on each polled shard, in request order.
    Statuses(Vec<LeaseStatus>),
    /// The request was accepted.
    Done,
    /// The host is in no cluster, or the request cannot be decoded.
    Refused {
        /// The reason, for logging.
        reason: String,
    },
}

/// A session's lease status on one shard.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum LeaseStatus {
    /// The session's leases are valid, except for the revoked ones.
    Valid {
        /// Number of the last revocation, which the session sends back with its next poll.
        told: u64,
        /// The leases to release, oldest revocation first.
        revokes: Vec<Revoke>,
    },
    /// This host does not lead the shard, or the leader no longer knows the session. The session must register again.
    Unknown,
}
