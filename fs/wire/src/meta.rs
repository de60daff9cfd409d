//! The *meta* service: requests from clients and movers to a metadata shard, and between shards.
//!
//! Reads are served from applied state. A mutation is one log entry of one shard and carries an [`OpId`]. The shard
//! stores the reply until the client acknowledges it, so a retry is safe. [`MetaCall::Peer`] carries the numbered,
//! idempotent steps of cross-shard transactions.

pub mod dedup;
mod fsck;
mod inodes;
mod mutate;
mod peer;
mod quota;
mod read;
mod replay;
mod reply;
pub mod rewrite;
mod snapshot;
pub mod split;

use forebay_types::{Attr, Cred, DriveId, Epoch, FsId, InodeId, LeaseMode, OpId, PgId, SessionId, ShardId, StripeId};
use serde::{Deserialize, Serialize};

pub use fsck::{
    CounterOf, Finding, FsckHold, FsckPage, FsckRead, FsckReply, FsckSeen, Held, InodeFacts, LoansSeen, NameFacts,
    Part, Quantity, Repair, SplitFacts, SplitOf,
};
pub use mutate::{
    FileBytes, FileExchange, LoggedOp, MutateOp, NewContent, NewFile, NewNode, RenameHow, SetAttr, SetTime,
    SharedBytes, TreeEntry, XattrWhen,
};
pub use peer::{DirMove, LinkChange, LinkEffect, Loan, Look, MovedEntry, NewName, PeerAction, PeerStep, TxnId};
pub use quota::{Allowance, Budget, OwnerUsage, QuotaChange, QuotaState};
pub use read::{CachedEntries, LeaseReclaim, LocksHeld, OpenInode, ReadOp, SUBTREE_ENTRIES, SplitReason};
pub use replay::{Named, Overlap, Replay, ReplayedOp};
pub use reply::{
    AcquiredFile, Delegated, DelegatedDirectory, DirEntry, LiveStripe, MetaError, MetaReply, OpenedFile, SortedEntry,
};
pub use snapshot::{HeldSpace, Pause, SnapshotInode, SnapshotOp, SnapshotRead, SnapshotReply};
pub use split::{Layout, MovedName, PartFacts};

/// A call to a shard.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct MetaRequest {
    pub shard: ShardId,
    /// Map epoch the caller has.
    pub epoch: Epoch,
    /// The session's registration number with the shard leader ([`MetaReply::Introduced`]); 0 for a caller without
    /// leases. In a registration request, it is instead a sequence number that the session increases with each
    /// registration.
    pub number: u64,
    /// The operation.
    pub call: MetaCall,
}

/// A shard's reply to a call, with its lease grants and invalidations.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct MetaAnswer {
    /// The result of the call.
    pub reply: MetaReply,
    /// Leases granted to the session, each with the inode's attributes.
    pub grants: Vec<Grant>,
    /// Inodes that the session has changed and must invalidate in its cache.
    pub stale: Vec<InodeId>,
}

/// A lease, with the attributes that it covers. They are at least as new as the reply.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Grant {
    /// The inode's attributes.
    pub attr: Attr,
    /// What the session may do.
    pub mode: LeaseMode,
    /// If set, this is a short TTL instead of a lease. The session may cache the attributes for this many microseconds
    /// from when it sent the request, and gets no revocation.
    pub for_us: Option<u32>,
    /// Number of the session's last revocation before this grant. The session had responded to all revocations of this
    /// inode up to that number.
    pub after: u64,
}

impl From<MetaReply> for MetaAnswer {
    fn from(reply: MetaReply) -> Self {
        Self { reply, grants: Vec::new(), stale: Vec::new() }
    }
}

/// The operation in a call to a shard.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum MetaCall {
    /// An operation that changes no durable state.
    Read {
        fs: FsId,
        /// The caller's session.
        session: SessionId,
        /// The caller's credentials.
        cred: Cred,
        /// The operation.
        op: ReadOp,
    },
    /// Changes the namespace.
    Mutate(Box<Mutation>),
    /// A step of another shard's transaction.
    Peer(PeerStep),
    /// A host's request about stripes that the shard allocated.
    Stripes(StripeCall),
}

/// A host's request to a shard leader about the shard's stripes.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum StripeCall {
    /// Find which of these stripes have been deleted: no extent references them, and their chunks should be erased.
    Gone {
        /// The stripes, at most [`forebay_types::limits::STRIPES_PER_QUESTION`].
        stripes: Vec<StripeId>,
    },
    /// List the live stripes of a placement group in order, at most [`forebay_types::limits::STRIPES_PER_QUESTION`].
    Live {
        /// The group.
        pg: PgId,
        /// Resume after this stripe; `None` starts at the beginning.
        after: Option<StripeId>,
    },
    /// Report chunks that are missing or corrupt on a drive, so that they are repaired. The shard ignores chunks that
    /// it does not rely on.
    Lost {
        drive: DriveId,
        /// Stripe and chunk index, at most [`forebay_types::limits::STRIPES_PER_QUESTION`].
        chunks: Vec<(StripeId, u8)>,
    },
    /// Get the references to stripes. Returns [`dedup::DedupReply::Users`].
    Users {
        /// The stripes, at most [`forebay_types::limits::STRIPES_PER_QUESTION`].
        stripes: Vec<StripeId>,
    },
    /// Get a page of the extents that reference a range of another shard's stripes. Returns [`MetaReply::References`].
    References {
        /// The first stripe. Those of other shards than its own are left out.
        first: StripeId,
        last: StripeId,
        /// Where to continue; empty at the start.
        from: bytes::Bytes,
    },
}

/// A mutation with its id and its caller's credentials.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Mutation {
    pub fs: FsId,
    /// The mutation's id, for exactly-once execution.
    pub id: OpId,
    /// The session has received the replies to all its mutations below this sequence number, so the shard can drop
    /// them.
    pub acknowledged_below: u64,
    /// The caller's credentials.
    pub cred: Cred,
    /// The operation.
    pub op: MutateOp,
}
