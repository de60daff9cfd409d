//! Service *meta*: clients and movers to a metadata shard, and shards to each other.
//!
//! Reads are answered from applied state. A mutation is one log entry of one shard and carries an [`OpId`]: the shard
//! keeps its answer until the client says it has it, so a retry is safe. [`MetaCall::Peer`] carries the numbered,
//! idempotent steps of operations that touch two shards.

mod fsck;
mod inodes;
mod mutate;
mod peer;
mod quota;
mod read;
mod reply;
pub mod split;

use forebay_types::{Attr, Cred, DriveId, Epoch, FsId, InodeId, LeaseMode, OpId, PgId, SessionId, ShardId, StripeId};
use serde::{Deserialize, Serialize};

pub use fsck::{
    CounterOf, Finding, FsckHold, FsckPage, FsckRead, FsckReply, FsckSeen, Held, InodeFacts, LoansSeen, NameFacts,
    Part, Quantity, Repair, SplitFacts, SplitOf,
};
pub use mutate::{
    FileBytes, FileExchange, LoggedOp, MutateOp, NewContent, NewNode, RenameHow, SetAttr, SetTime, SharedBytes,
    XattrWhen,
};
pub use peer::{DirMove, Loan, Look, NewName, PeerAction, PeerStep, TxnId};
pub use quota::{Allowance, Budget, OwnerUsage, QuotaChange, QuotaState};
pub use read::{Behind, LocksHeld, NamesKnown, OpenInode, ReadOp};
pub use reply::{Delegated, DirEntry, LiveStripe, MetaError, MetaReply, OpenedFile};
pub use split::{Layout, MovedName, PartFacts};

/// A call to a shard.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct MetaRequest {
    /// The shard.
    pub shard: ShardId,
    /// Map epoch the caller has.
    pub epoch: Epoch,
    /// The number of the session's introduction to the shard's leader ([`MetaReply::Introduced`]); 0 of who has no
    /// leases. Of an introduction, the session's own number for it: a later one has a greater number.
    pub number: u64,
    /// What is asked.
    pub call: MetaCall,
}

/// A shard's answer to a call.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct MetaAnswer {
    /// What it answers.
    pub reply: MetaReply,
    /// Inodes that the session may believe what it was told of, and now is.
    pub grants: Vec<Grant>,
    /// Inodes that the session has changed and must not go on believing.
    pub stale: Vec<InodeId>,
}

/// A lease, and what it is of: attributes that go with the answer, or are newer.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Grant {
    /// The inode's attributes.
    pub attr: Attr,
    /// What the session may do.
    pub mode: LeaseMode,
    /// Where given there is no lease: what is told may be believed for so many microseconds from when it was asked for, and nobody says
    /// when it changes before that.
    pub for_us: Option<u32>,
    /// The last revocation that the session had been asked for at that moment: of this inode it had answered all up to it.
    pub after: u64,
}

impl From<MetaReply> for MetaAnswer {
    fn from(reply: MetaReply) -> Self {
        Self { reply, grants: Vec::new(), stale: Vec::new() }
    }
}

/// What is asked.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum MetaCall {
    /// Changes nothing that outlives the shard's process.
    Read {
        /// The filesystem.
        fs: FsId,
        /// The caller's session.
        session: SessionId,
        /// Who asks.
        cred: Cred,
        /// What.
        op: ReadOp,
    },
    /// Changes the namespace.
    Mutate(Box<Mutation>),
    /// Another shard's step.
    Peer(PeerStep),
    /// About stripes that the shard allocated; asked by hosts.
    Stripes(StripeCall),
}

/// What hosts ask a shard's leader about its stripes.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum StripeCall {
    /// Which of these there were and are no more: nothing names them, and their chunks are to be erased.
    Gone {
        /// The stripes, at most [`forebay_types::limits::STRIPES_PER_QUESTION`].
        stripes: Vec<StripeId>,
    },
    /// Which stripes of a placement group are live; at most [`forebay_types::limits::STRIPES_PER_QUESTION`] of them, in order.
    Live {
        /// The group.
        pg: PgId,
        /// Where to go on; from the start where absent.
        after: Option<StripeId>,
    },
    /// Chunks that a drive should have, and does not have as they were written: they are to be restored. Those that the
    /// shard does not count on are left alone.
    Lost {
        /// The drive.
        drive: DriveId,
        /// Stripe and chunk index, at most [`forebay_types::limits::STRIPES_PER_QUESTION`].
        chunks: Vec<(StripeId, u8)>,
    },
}

/// A mutation with its name and its author.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Mutation {
    /// The filesystem.
    pub fs: FsId,
    /// Its name, for exactly-once.
    pub id: OpId,
    /// The session has the answers to all its mutations below this sequence number: they can be forgotten.
    pub acknowledged_below: u64,
    /// Who asks.
    pub cred: Cred,
    /// What.
    pub op: MutateOp,
}
