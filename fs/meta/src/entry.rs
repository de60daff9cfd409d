//! What goes into a shard's log, and what comes out of applying it.

use bytes::Bytes;
use forebay_types::{
    DriveId, Epoch, FsId, Geometry, InodeId, OpId, Owner, PgId, SessionId, Space, StripeId, Timestamp,
};
use forebay_wire::meta::{MetaReply, Mutation, PeerStep, TxnId};
use forebay_wire::stored::{self, Extensions};
use serde::{Deserialize, Serialize};

use crate::error::ShardError;

/// Version of the encoding of an entry: its first byte.
pub const ENTRY_VERSION: u8 = 11;

/// What a shard is asked to change.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Input {
    /// A client's or mover's mutation.
    Mutate(Box<Mutation>),
    /// A step of a transaction that another shard (or this one) drives.
    Peer(PeerStep),
    /// What an [`Errand`](crate::Errand) has come to that began with steps this shard asked for ([`Effect::Send`]).
    Answer {
        /// The transaction.
        txn: TxnId,
        /// The first step that was asked for.
        step: u32,
        /// What shards have answered to it, and to those after it.
        replies: Vec<MetaReply>,
    },
    /// Remove an orphan that nobody has open (a part of it, where it has very many extents).
    Reap {
        /// The filesystem.
        fs: FsId,
        /// The orphan.
        ino: InodeId,
    },
    /// Every chunk of these stripes, listed by `garbage`, is erased.
    Erased {
        /// The stripes.
        stripes: Vec<StripeId>,
    },
    /// Changes of the cluster group's state, decided by its core (shard 0 only).
    Cluster {
        /// Keys of [`crate::Shard::cluster_state`] with their new values; no value deletes the key.
        writes: Vec<(Bytes, Option<Bytes>)>,
    },
    /// A session is going to have leases here: the next leader must hear of it before it changes anything.
    Join {
        /// The session.
        session: SessionId,
    },
    /// A slot of a placement group was given to another drive: from now on no receipt of any other one counts for it.
    Slot {
        /// The group.
        pg: PgId,
        /// The slot.
        index: u8,
        /// The drive.
        drive: DriveId,
        /// The epoch of the map with which it got the slot.
        since: Epoch,
    },
    /// Chunks that were missing are durable on their slots' drives, by receipts that were checked.
    Mended {
        /// Stripe, which chunk, and on which drive.
        chunks: Vec<(StripeId, u8, DriveId)>,
    },
    /// Chunks that drives have lost, or damaged: nobody counts on them any more.
    Lost {
        /// Stripe, which chunk, and the drive that had it.
        chunks: Vec<(StripeId, u8, DriveId)>,
    },
    /// What can be packed of a [ragged](crate::Ragged) file has been: it is not told of again until it has got much worse.
    Packed {
        /// The filesystem.
        fs: FsId,
        /// The file.
        ino: InodeId,
        /// The version that was packed; nothing where it has another one.
        version: u64,
    },
    /// Split a directory, or go on with a split that was broken off; nothing where it is split or is being split. Its names
    /// must be delegated to nobody.
    Split {
        /// The filesystem.
        fs: FsId,
        /// The directory.
        dir: InodeId,
        /// Into how many parts, at most [`forebay_wire::meta::split::PARTS_MAX`].
        parts: u16,
    },
    /// Sessions that are silent or missing may lose locks of programs from now on: the leader after this one believes nothing that
    /// they say they have.
    Displace {
        /// The sessions.
        sessions: Vec<SessionId>,
        /// The displacement's number in this shard, from 1 on.
        number: u64,
    },
    /// A session knows which locks it has, since the displacement of this number; nothing where there was another one.
    Heard {
        /// The session.
        session: SessionId,
        /// The displacement's number.
        number: u64,
    },
}

impl Input {
    /// The transaction of this shard that it brings answers for.
    #[must_use]
    pub fn answered(&self) -> Option<TxnId> {
        if let Self::Answer { txn, .. } = self { Some(*txn) } else { None }
    }
}

/// A log entry: an input with everything that is not determined by the shard's state already decided.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Entry {
    /// The shard's time.
    pub now: Timestamp,
    /// Inodes that nobody had open when the entry was prepared: losing its last name removes such a one at once.
    pub closed: Vec<InodeId>,
    /// Whether the mutation's session had the inode it names open for writing.
    pub held: bool,
    /// Placement groups for an allocation of stripes.
    pub placements: Vec<(PgId, Geometry)>,
    /// What to do.
    pub input: Input,
}

impl Entry {
    /// The bytes that go into the log.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        stored::encode(ENTRY_VERSION, self, &Extensions::default())
    }

    /// The inverse of [`Self::encode`]. Optional extensions are skipped: the log keeps and replicates the original bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, ShardError> {
        let decoded = stored::decode(ENTRY_VERSION, bytes);
        decoded.map(|(entry, _)| entry).map_err(|error| ShardError::unreadable("log entry", error))
    }
}

/// What applying an entry came to.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Applied {
    /// The answer to the entry's input. Absent for a mutation whose transaction has not ended: its answer comes as
    /// [`Effect::Reply`] with a later entry.
    pub reply: Option<MetaReply>,
    /// What the shell has to do, in order.
    pub effects: Vec<Effect>,
    /// Inodes of which anything has changed: attributes, names or bytes.
    pub changed: Vec<(FsId, InodeId)>,
    /// Those of them of which the author learns like everybody else: files that a step of another shard has changed or
    /// removed. A client knows which directories its operation changes elsewhere, not which files.
    pub by_anyone: Vec<(FsId, InodeId)>,
    /// Directories that steps of the operation may have changed in any shard, where it has its answer now.
    pub beside: Vec<InodeId>,
    /// The session whose operation it was, or was part of.
    pub author: Option<SessionId>,
    /// The mutation that it was, or whose transaction was driven on.
    pub operation: Option<OpId>,
}

/// What the shell does for a shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Begin an [`Errand`](crate::Errand) with steps that shards (this one too) are to do, and bring back what it comes to. Listed by
    /// `outbox` until then.
    Send(crate::Round),
    /// A mutation whose own entry gave no answer has one now: tell everybody who waits for it.
    Reply {
        /// The mutation.
        id: OpId,
        /// Its answer.
        reply: MetaReply,
    },
    /// An inode has no name any more: reap it with [`Input::Reap`] as soon as nobody has it open.
    Orphaned {
        /// The filesystem.
        fs: FsId,
        /// The inode.
        ino: InodeId,
    },
    /// The mutation made a file that its session has open for writing: add it with `OpenTable::opened`.
    Opened {
        /// The filesystem.
        fs: FsId,
        /// The session.
        session: SessionId,
        /// The file.
        ino: InodeId,
    },
    /// Something was refused for want of budget.
    Wanted {
        /// The filesystem.
        fs: FsId,
        /// Who.
        owner: Owner,
        /// What it would have in this shard; zero of what does not grow.
        wanted: Space,
    },
    /// A directory has more names than one shard should keep: have it delegated to nobody, then submit [`Input::Split`].
    /// Told again with the next name.
    Crowded {
        /// The filesystem.
        fs: FsId,
        /// The directory.
        dir: InodeId,
    },
    /// A session has ended: forget its open files with `OpenTable::end_session`.
    SessionEnded {
        /// The session.
        session: SessionId,
    },
}

#[cfg(test)]
#[path = "entry_tests.rs"]
mod tests;
