//! Requests between shards: the steps of cross-shard transactions.

use bytes::Bytes;
use forebay_types::{
    Acl, ContentVersion, Cred, Errno, FileKind, FsId, Geometry, InodeId, LifetimeClass, SessionId, ShardId, StripeId,
    Timestamp,
};
use serde::{Deserialize, Serialize};

#[cfg(doc)]
use super::MetaReply;
use super::{MovedName, PartFacts, RenameHow};

/// Identifies a cross-shard transaction by its source shard and that shard's number for it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
pub struct TxnId {
    /// The shard that drives it.
    pub source: ShardId,
    /// That shard's number, never reused, starting at 1.
    pub number: u64,
}

/// A step that one shard requests from another. It is idempotent: the receiver stores its reply until `forget_below`
/// passes the transaction.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct PeerStep {
    /// The transaction.
    pub txn: TxnId,
    /// Step number within the transaction, from 0.
    pub step: u32,
    /// The source has received all replies for its transactions below this number.
    pub forget_below: u64,
    pub fs: FsId,
    /// The session that originated the operation.
    pub author: SessionId,
    /// When the source issued the step.
    pub now: Timestamp,
    /// What to do.
    pub action: PeerAction,
}

/// A cross-shard stripe reference: the shard that allocated the stripe keeps it alive for another shard whose files use
/// it. Both shards store this record.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub struct Loan {
    /// The stripe. Its id identifies the owning shard (the lender).
    pub stripe: StripeId,
    /// The transaction that acquired the reference. Its source is the referencing shard (the borrower).
    pub txn: TxnId,
    /// The stripe's erasure code.
    pub geometry: Geometry,
    /// Bytes in each of its chunks.
    pub chunk_bytes: u32,
}

impl Loan {
    /// The owning shard and the referencing shard, in that order.
    pub fn shards(&self) -> [ShardId; 2] {
        [self.stripe.shard(), self.txn.source]
    }
}

/// The move of a directory to another parent.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DirMove {
    /// The directory.
    pub ino: InodeId,
    /// Its current parent.
    pub from: InodeId,
    /// Its new parent, or a partition of that directory.
    pub into: InodeId,
}

/// The checks of a rename that need reads from other shards. The source runs the reads just before it sends the step
/// that carries their results, and that step's stored reply makes the verdict durable.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Look {
    /// The credentials of the rename's caller.
    pub cred: Cred,
    /// Inodes that a sticky directory may protect, each with whether the caller was found to own it.
    pub owns: Vec<(InodeId, bool)>,
    /// Directories that change parent: none, one, or two in an exchange.
    pub moves: Vec<DirMove>,
    /// Why they may not move. `Again` until the ancestry check has run, and if another move conflicts.
    pub refused: Option<Errno>,
}

/// The destination entry of a rename.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct NewName {
    /// The destination directory, or a partition of it.
    pub parent: InodeId,
    pub name: Bytes,
    /// The inode being renamed.
    pub ino: InodeId,
    /// Its file type.
    pub kind: FileKind,
    /// The source directory itself, never a partition. If it is also the destination, no directory changes parent,
    /// whatever `look` says.
    pub from: InodeId,
    /// How to treat an existing destination.
    pub how: RenameHow,
    /// The inode that the source shard's transaction record expects at this name.
    pub expected: Option<InodeId>,
    /// The quota directory that the inode is charged to. `parent` must have the same one, or the step fails with
    /// `CrossDevice`.
    pub quota_dir: Option<InodeId>,
    /// The caller's credentials and the results of the cross-shard checks.
    pub look: Look,
}

/// The action of a cross-shard transaction step.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum PeerAction {
    /// Create the inode of a new directory.
    MakeDirectory {
        /// Its number, chosen by the source.
        ino: InodeId,
        parent: InodeId,
        /// Final permission bits, and [`forebay_types::frozen::MODE_BIT`].
        mode: u16,
        uid: u32,
        gid: u32,
        class: LifetimeClass,
        /// Its access ACL, if the mode bits cannot express it.
        acl: Option<Box<Acl>>,
        /// Its default ACL, which new children inherit.
        default_acl: Option<Box<Acl>>,
        /// The quota directory that it is charged to.
        quota_dir: Option<InodeId>,
    },
    /// Close an empty directory by marking it dying; fails with `NotEmpty` otherwise. A dying directory accepts no new
    /// entries until it is revived, or removed by `DropLink`. A split directory replies with [`MetaReply::Layout`], and
    /// its other partitions must then be closed in the same way.
    KillDirectory {
        /// The directory.
        ino: InodeId,
    },
    /// Clear a directory's dying mark, because the removal was aborted.
    ReviveDirectory {
        /// The directory.
        ino: InodeId,
    },
    /// Increment a file's link count. Returns its attributes.
    AddLink {
        ino: InodeId,
        /// The quota directory of the new entry's parent. The file must have the same one, or the step fails with
        /// `CrossDevice`.
        quota_dir: Option<InodeId>,
    },
    /// Decrement a file's link count, or remove a dying directory. An inode without links is deleted once it is no
    /// longer open.
    DropLink {
        ino: InodeId,
        /// If set, fail with `NotPermitted` unless this user owns the inode, because its parent directory is sticky.
        owner: Option<u32>,
    },
    /// [`Self::DropLink`] for files that a client's operation log has unlinked. Missing files are skipped.
    DropLinks {
        /// The files, at most as many as an operation log batch has operations.
        inodes: Vec<InodeId>,
    },
    /// Insert a reserved name into its directory, replacing any existing entry.
    InsertName {
        /// The directory.
        parent: InodeId,
        name: Bytes,
        ino: InodeId,
        /// Its file type.
        kind: FileKind,
    },
    /// Set the parent of a directory that was moved.
    SetParent {
        /// The directory.
        ino: InodeId,
        /// Its new parent.
        parent: InodeId,
    },
    /// Store the verdict of a rename's cross-shard checks when the new name is already reserved. The source sends it to
    /// itself. A failing check is also sent in place of the other steps of its round, so those that have not run by
    /// then never will.
    Check(Look),
    /// Clear the moving mark that `PlaceName` set on a directory for an exchange, whether or not the directory moved.
    MoveDone {
        /// The old parent, which holds the mark.
        dir: InodeId,
        /// The directory.
        moved: InodeId,
    },
    /// Release a reserved name, because the rename was aborted.
    ReleaseName {
        /// The directory.
        parent: InodeId,
        name: Bytes,
    },
    /// Create a partition of a directory that is being split.
    MakePart {
        /// Its number, chosen by the source.
        ino: InodeId,
        dir: InodeId,
        /// Index of the partition.
        index: u16,
        /// Number of partitions.
        of: u16,
        /// The attributes that it copies from the directory.
        facts: PartFacts,
    },
    /// Update a partition after its directory's attributes have changed.
    SetPart {
        /// The partition.
        ino: InodeId,
        /// The directory's new attributes.
        facts: PartFacts,
        /// The new modification time, if it was set explicitly.
        mtime: Option<Timestamp>,
    },
    /// Lock the next window of entries that will move from a directory to its partitions. Sent to the directory's own
    /// shard. If another transaction has locked one of the entries, the step does nothing and is retried.
    TakeNames { dir: InodeId },
    /// Copy entries into a partition. No client looks for them there until the directory records the move.
    GiveNames {
        /// The partition.
        part: InodeId,
        /// The entries.
        names: Vec<MovedName>,
    },
    /// Remove an empty directory. A split directory is instead closed as by `KillDirectory` and replies with
    /// [`MetaReply::Layout`]; its other partitions must then be closed too.
    RemoveDirectory {
        /// The directory.
        ino: InodeId,
        /// If set, fail with `NotPermitted` unless this user owns the directory.
        owner: Option<u32>,
    },
    /// Check that a rename may create its destination entry, and create it ([`MetaReply::Placed`]). If the source has
    /// more to do first, only lock the name until `InsertName` or `ReleaseName` ([`MetaReply::Reserved`]). Returns
    /// [`MetaReply::Done`] if the name already points to the inode.
    PlaceName(Box<NewName>),
    /// Update the change time of a renamed inode. Does nothing if the inode no longer exists.
    Moved {
        ino: InodeId,
        /// Its file type.
        kind: FileKind,
    },
    /// Atomically take references that keep stripes alive until they are returned. Fails with `Stale` if a stripe is
    /// not live.
    Lend {
        /// At most [`forebay_types::limits::EXTENTS_PER_COPY`].
        loans: Vec<Loan>,
    },
    /// Return the references to stripes that the source shard no longer uses.
    Return {
        /// At most [`forebay_types::limits::EXTENTS_PER_COPY`].
        loans: Vec<Loan>,
    },
    /// [`Self::Lend`] that leaves out dead and degraded stripes. Returns the others as
    /// [`DedupReply::Pinned`](super::dedup::DedupReply::Pinned).
    LendWhole {
        /// The references to take.
        loans: Vec<Loan>,
        /// Stripes that the source has borrowed already, and that are only checked.
        borrowed: Vec<super::dedup::StripeShape>,
    },
    /// [`Self::DropLink`] under the conditions of [`MutateOp::ReplaceUnchanged`](super::MutateOp::ReplaceUnchanged).
    DropUnchanged {
        ino: InodeId,
        /// If set, fail with `NotPermitted` unless this user owns the file.
        owner: Option<u32>,
        content: ContentVersion,
    },
    /// Change inodes, in order, for the entries that a client's operation log has added, moved and removed.
    /// Returns [`MetaReply::Logged`] with the refused changes. The originator keeps its leases.
    Relink { changes: Vec<LinkChange> },
}

/// The effect on an inode of a logged `link`, `unlink` or `rename` in a directory of another shard.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct LinkChange {
    pub ino: InodeId,
    /// When the operation ran.
    pub at: Timestamp,
    pub effect: LinkEffect,
}

impl LinkChange {
    /// The inode that it changes, and the file that it gives an entry.
    pub fn inodes(&self) -> impl Iterator<Item = InodeId> {
        let moved = if let LinkEffect::Entered(entry) = &self.effect { Some(entry.ino) } else { None };
        [self.ino].into_iter().chain(moved)
    }
}

/// How the inode changes.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum LinkEffect {
    /// The file has a new entry, in a directory with this quota directory.
    Raised(Option<InodeId>),
    /// It has lost one.
    Lowered,
    /// It is renamed, or the same batch adds the entry and removes it, so only the change time moves.
    Kept,
    /// The directory gets an entry. If that name is taken, the entry gets its conflict name, and the change reports `Exists`.
    Entered(Box<MovedEntry>),
}

/// The new entry of a file that a logged `rename` has moved to another shard's directory.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct MovedEntry {
    pub name: Bytes,
    pub ino: InodeId,
    pub kind: FileKind,
    /// The quota directory of its old parent. The new one must have the same.
    pub quota_dir: Option<InodeId>,
    /// The credentials of the rename's caller.
    pub cred: Cred,
}
