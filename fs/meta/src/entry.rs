//! A shard's log entries, and the results and effects of applying them.

use bytes::Bytes;
use forebay_types::{
    DriveId, Epoch, FsId, Geometry, InodeId, OpId, Owner, PgId, SessionId, Space, StripeId, Timestamp,
};
use forebay_wire::compat::Request;
use forebay_wire::level::Level;
use forebay_wire::meta::{MetaReply, Mutation, PeerStep, TxnId};
use forebay_wire::stored::{self, Extensions, FormatError, Tag};
use serde::{Deserialize, Serialize};

use crate::error::ShardError;

/// Version of the log entry encoding, stored as the first byte.
pub const ENTRY_VERSION: u8 = 11;
/// Holds [`Entry::split_above`].
const SPLIT_ABOVE: Tag = Tag::optional(1);
/// Stands for [`Entry::quiet_accesses`].
const QUIET_ACCESSES: Tag = Tag::required(2);
/// Stands for [`Entry::is_level_five`].
const LEVEL_FIVE: Tag = Tag::required(3);

/// A requested change to a shard.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Input {
    /// A client's or mover's mutation.
    Mutate(Box<Mutation>),
    /// A step of a transaction that another shard (or this one) drives.
    Peer(PeerStep),
    /// The result of an [`TxnDriver`](crate::TxnDriver) that started with steps this shard requested ([`Effect::Send`]).
    Answer {
        /// The transaction.
        txn: TxnId,
        /// The first step that was requested.
        step: u32,
        /// The shards' replies to that step and the following ones.
        replies: Vec<MetaReply>,
    },
    /// Delete an orphan that is no longer open. One with very many extents takes several entries.
    Reap {
        fs: FsId,
        /// The orphan.
        ino: InodeId,
    },
    /// All chunks of these stripes, which `garbage` listed, have been erased.
    Erased { stripes: Vec<StripeId> },
    /// Changes of the cluster group's state, decided by its core (shard 0 only).
    Cluster {
        /// Keys of [`crate::Shard::cluster_state`] with their new values; `None` deletes the key.
        writes: Vec<(Bytes, Option<Bytes>)>,
    },
    /// A session is about to hold leases here, so the next leader must wait for it to register before changing
    /// anything.
    Join { session: SessionId },
    /// A placement group's slot was reassigned. From now on only the new drive's receipts count for it.
    Slot {
        /// The placement group.
        pg: PgId,
        /// The slot.
        index: u8,
        /// The slot's new drive.
        drive: DriveId,
        /// The epoch of the cluster map that assigned the slot.
        since: Epoch,
    },
    /// Missing chunks have been rebuilt on their slots' drives, as proven by verified receipts.
    Mended {
        /// The stripe, chunk index and drive of each chunk.
        chunks: Vec<(StripeId, u8, DriveId)>,
    },
    /// Drives have lost or corrupted these chunks; mark them as missing.
    Lost {
        /// The stripe, chunk index and former drive of each chunk.
        chunks: Vec<(StripeId, u8, DriveId)>,
    },
    /// A fragmented file has been defragmented as far as possible. It is not reported again until its
    /// extent count doubles.
    Packed {
        fs: FsId,
        ino: InodeId,
        /// The version that was defragmented. The input has no effect if the file has changed since.
        version: u64,
    },
    /// Split a directory, or resume an interrupted split. Has no effect if the directory is already split or being
    /// split. The directory must not be delegated.
    Split {
        fs: FsId,
        dir: InodeId,
        /// The number of partitions, at most [`forebay_wire::meta::split::PARTS_MAX`].
        parts: u16,
    },
    /// Mark silent or missing sessions as possibly losing file locks from now on. A later leader rejects all lock
    /// claims of a marked session.
    Displace {
        sessions: Vec<SessionId>,
        /// The number of this mark (displacement) in this shard, starting at 1.
        number: u64,
    },
    /// A session has learned which locks it lost: clear its mark. Has no effect if the mark has another number by now.
    Heard {
        session: SessionId,
        /// The number of the mark to clear.
        number: u64,
    },
    /// Changes nothing. Each replica computes a digest of its state as of this entry, for a scrub to compare.
    Digest {
        /// Identifies the comparison.
        id: u64,
    },
    /// Undoes [`Self::Join`] for a session that has long been silent, so that no later leader waits for it.
    Leave { session: SessionId },
    /// Like [`Self::Displace`], for the locks on some files only.
    DisplaceFrom {
        sessions: Vec<SessionId>,
        /// The number of this mark.
        number: u64,
        /// The files, in addition to those of the sessions' earlier marks.
        files: Vec<InodeId>,
    },
    /// Drives have not confirmed these chunks of stripes that are about to be committed. The commit lists them for rebuild.
    Unconfirmed {
        /// Each chunk's stripe and index.
        chunks: Vec<(StripeId, u8)>,
    },
    /// [`Self::Leave`] from which later leaders learn what the session may replay.
    LeaveWith {
        session: SessionId,
        /// The inodes for which it may have unsent work.
        unsent: Vec<(FsId, InodeId)>,
    },
}

impl Input {
    /// The cluster level at which a leader proposes this input.
    pub fn level(&self) -> Level {
        match self {
            Self::Mutate(mutation) => mutation.op.level(),
            Self::Peer(step) => step.action.level(),
            // The cluster group has checked the request that made these changes.
            Self::Cluster { .. } => Level::ONE,
            Self::LeaveWith { .. } => Level::NEWEST,
            Self::Answer { .. }
            | Self::Reap { .. }
            | Self::Erased { .. }
            | Self::Join { .. }
            | Self::Slot { .. }
            | Self::Mended { .. }
            | Self::Lost { .. }
            | Self::Packed { .. }
            | Self::Split { .. }
            | Self::Displace { .. }
            | Self::Heard { .. }
            | Self::Digest { .. }
            | Self::Leave { .. }
            | Self::DisplaceFrom { .. }
            | Self::Unconfirmed { .. } => Level::SERVING,
        }
    }

    /// The transaction that this input carries replies for, if it is an `Answer`.
    pub fn answered(&self) -> Option<TxnId> {
        if let Self::Answer { txn, .. } = self { Some(*txn) } else { None }
    }
}

/// A log entry: an input, plus the leader's decisions on everything that the shard's state does not determine.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Entry {
    /// The shard's time.
    pub now: Timestamp,
    /// Inodes that were not open when the entry was prepared. They are deleted at once if they lose their last link.
    pub closed: Vec<InodeId>,
    /// Whether the mutation's session had the target inode open, in the mode that the operation requires. For
    /// `DropUnchanged`, whether another session had it open for writing.
    pub held: bool,
    /// Placement groups for an allocation of stripes.
    pub placements: Vec<(PgId, Geometry)>,
    /// The requested change.
    pub input: Input,
    /// For [`Input::Split`]: the leader's threshold, which every replica applies. Earlier releases logged none.
    #[serde(skip)]
    pub split_above: Option<u64>,
    /// For `AccessedAll`: the first read of a new file leaves its version and its leases alone.
    #[serde(skip)]
    pub quiet_accesses: bool,
    /// Whether the rules of cluster level 5 apply: a `Replay` keeps a new file that cannot get its name, and files count
    /// their [backdatings](forebay_types::ContentVersion).
    #[serde(skip)]
    pub is_level_five: bool,
}

impl Entry {
    /// Encodes the entry for the log.
    pub fn encode(&self) -> Vec<u8> {
        let mut extensions = Extensions::default();
        if let Some(threshold) = self.split_above {
            extensions.set(SPLIT_ABOVE, Bytes::copy_from_slice(&threshold.to_be_bytes()));
        }
        for (tag, is_set) in [(QUIET_ACCESSES, self.quiet_accesses), (LEVEL_FIVE, self.is_level_five)] {
            if is_set {
                extensions.set(tag, Bytes::new());
            }
        }
        stored::encode(ENTRY_VERSION, self, &extensions)
    }

    /// The inverse of [`Self::encode`]. Unknown optional extensions are skipped: the log keeps and replicates the
    /// original bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, ShardError> {
        let unreadable = |error| ShardError::unreadable("log entry", error);
        let (entry, mut extensions): (Self, _) = match stored::split_version(bytes).map_err(unreadable)? {
            (ENTRY_VERSION, body) => stored::decode_body(body).map_err(unreadable)?,
            (found, _) => return Err(unreadable(FormatError::Version(found))),
        };
        let threshold = extensions.take(SPLIT_ABOVE).map(|value| <[u8; 8]>::try_from(&value[..])).transpose();
        let threshold =
            threshold.map_err(|_| unreadable(FormatError::Corrupt("its split threshold is damaged".into())))?;
        let [quiet_accesses, is_level_five] = [QUIET_ACCESSES, LEVEL_FIVE].map(|tag| extensions.take(tag).is_some());
        extensions.into_unknown().map_err(unreadable)?;
        Ok(Self { split_above: threshold.map(u64::from_be_bytes), quiet_accesses, is_level_five, ..entry })
    }
}

/// The result of applying an entry.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Applied {
    /// The reply to the entry's input. `None` for a mutation whose transaction is still running; a later entry delivers
    /// its reply as [`Effect::Reply`].
    pub reply: Option<MetaReply>,
    /// What the shell has to do, in order.
    pub effects: Vec<Effect>,
    /// Inodes whose attributes, entries or data changed.
    pub changed: Vec<(FsId, InodeId)>,
    /// The subset of `changed` on which the originator's leases are revoked too: files that a transaction step changed
    /// or removed. A client knows which directories its operation changes on other shards, but not which files.
    pub by_anyone: Vec<(FsId, InodeId)>,
    /// Directories on any shard that the operation's steps may have changed. Set by the entry that produces the final
    /// reply.
    pub remote_dirs: Vec<InodeId>,
    /// The originator: the session whose operation the entry is or belongs to.
    pub author: Option<SessionId>,
    /// The mutation that the entry applied, or whose transaction it advanced.
    pub operation: Option<OpId>,
}

/// Work that the shell must do after an entry is applied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Start an [`TxnDriver`](crate::TxnDriver) that sends these steps to their shards, possibly including this one, and
    /// submit its result. `outbox` lists the round until then.
    Send(crate::Round),
    /// A mutation's transaction has finished: send the reply to every request that waits for it.
    Reply {
        /// The mutation.
        id: OpId,
        reply: MetaReply,
    },
    /// An inode lost its last link: submit [`Input::Reap`] as soon as it is no longer open.
    Orphaned { fs: FsId, ino: InodeId },
    /// The mutation created a file that its session has open for writing: record that with `OpenTable::opened`.
    Opened { fs: FsId, session: SessionId, ino: InodeId },
    /// An operation was refused because it would exceed a quota budget.
    Wanted {
        fs: FsId,
        /// The owner whose budget is too small.
        owner: Owner,
        /// The owner's usage in this shard had the operation succeeded; zero for a quantity that would not grow.
        wanted: Space,
    },
    /// A directory is above the split threshold: revoke any delegation, then submit [`Input::Split`]. Repeated with
    /// every further name.
    Crowded { fs: FsId, dir: InodeId },
    /// A session has ended: close its open files with `OpenTable::end_session`.
    SessionEnded { session: SessionId },
}

#[cfg(test)]
#[path = "entry_tests.rs"]
mod tests;
