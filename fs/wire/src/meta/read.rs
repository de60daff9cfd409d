//! What can be asked of a shard without changing it.

use bytes::Bytes;
use forebay_types::{ByteRange, Cred, FileLock, InodeId, Owner};
use serde::{Deserialize, Serialize};

use super::{DirMove, FsckRead, TxnId};
#[cfg(doc)]
use super::{MetaError, MetaReply, MutateOp};

/// Reads.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum ReadOp {
    /// Find a name in a directory (`.` and `..` are legal).
    Lookup {
        /// The directory.
        parent: InodeId,
        /// The name.
        name: Bytes,
    },
    /// Attributes of an inode.
    GetAttr {
        /// The inode.
        ino: InodeId,
    },
    /// Entries of a directory that is whole; [`MetaError::Split`] where it is not.
    ReadDir {
        /// The directory.
        dir: InodeId,
        /// Entries after this cookie; 0 for all.
        after: u64,
        /// Most entries in the answer.
        limit: u32,
        /// Whether to add the attributes that this shard has.
        with_attrs: bool,
    },
    /// Target of a symlink.
    ReadLink {
        /// The symlink.
        ino: InodeId,
    },
    /// Value of an extended attribute.
    GetXattr {
        /// The inode.
        ino: InodeId,
        /// Its full name, as in `user.mime_type`.
        name: Bytes,
    },
    /// Names of extended attributes.
    ListXattr {
        /// The inode.
        ino: InodeId,
    },
    /// Check permission and remember (until `Close` or the session's end) that the session has the file open: an
    /// unlinked file lives as long. Opened twice, one `Close` still ends it: clients count. With neither `read` nor `write` nothing is checked: for a file the caller has just
    /// made, whose mode may deny what its descriptor allows. Answered with [`MetaReply::Extents`](super::MetaReply::Extents) of the whole
    /// file where it is opened only to read it and has few, else with its attributes.
    Open {
        /// The file.
        ino: InodeId,
        /// To read.
        read: bool,
        /// To write.
        write: bool,
        /// Greater than those of all that the session has opened or closed before.
        turn: u64,
    },
    /// The session has the file open no more, but for what it has opened in a later turn: a message may be late.
    Close {
        /// The file.
        ino: InodeId,
        /// Greater than those of all that the session has opened or closed before.
        turn: u64,
    },
    /// Where a file's bytes are.
    Extents {
        /// The file.
        ino: InodeId,
        /// Which of its bytes.
        range: ByteRange,
        /// Whether they are going to be kept in any case, as by a kernel: then a lease is waited for, and given also of a file in dispute.
        must: bool,
    },
    /// Space and inodes of this shard's part of the filesystem: `total_bytes` is what its files' extents cover, and
    /// `free_bytes` is zero.
    Statfs,
    /// Begin anew with a leader: everything that the session has open in the shard, and which exclusive leases and
    /// locks it has from an earlier leader. It has given up all others. Answered with [`MetaReply::Introduced`].
    Introduce {
        /// What it has open, or is about to.
        inodes: Vec<OpenInode>,
        /// Files it writes behind.
        exclusive: Vec<Behind>,
        /// Locks of its programs.
        locks: LocksHeld,
        /// Whether it wants leases and locks. Who does not is given none, and no later leader waits for it.
        leases: bool,
    },
    /// An exclusive lease of a file, to write behind; granted or not, the answer is the file's attributes.
    Exclusive {
        /// The file.
        ino: InodeId,
        /// Whether it cannot be written without: then also where other sessions want the same.
        must: bool,
    },
    /// An exclusive lease of a directory, with all of it: the session goes on by itself from there and says with
    /// [`MutateOp::Logged`] what it has done. Answered with [`MetaReply::Delegated`], or [`Errno::Again`] where others
    /// are at the directory too or it has more names than a client should keep.
    Delegate {
        /// The directory.
        dir: InodeId,
        /// Where it was delegated to the session before: what that knows of it still.
        known: Option<NamesKnown>,
    },
    /// Quotas of the filesystem (asked of shard 0), in the order of their owners. Answered with [`MetaReply::Quotas`].
    Quotas {
        /// Those after this owner's; all where absent.
        after: Option<Owner>,
        /// Most in the answer, at most [`forebay_types::limits::OWNERS_PER_MESSAGE`].
        limit: u32,
    },
    /// What the shard has of some owners. Answered with [`MetaReply::OwnerUsage`].
    OwnerUsage {
        /// They, at most [`forebay_types::limits::OWNERS_PER_MESSAGE`].
        owners: Vec<Owner>,
    },
    /// The directory whose quota an inode counts for. Answered with [`MetaReply::QuotaDir`].
    QuotaDir {
        /// The inode.
        ino: InodeId,
    },
    /// Who has anything in the shard, in order. Answered with [`MetaReply::Owners`].
    Owners {
        /// Those after this one; all where absent.
        after: Option<Owner>,
        /// Most in the answer, at most [`forebay_types::limits::OWNERS_PER_MESSAGE`].
        limit: u32,
    },
    /// For a check of the filesystem. Answered with [`MetaReply::Fsck`].
    Fsck(FsckRead),
    /// Exclusive leases of files in directories that are delegated to the session; who has anything of them is asked for it. It goes on
    /// with them by itself too. Answered with [`MetaReply::Adopted`].
    Adopt {
        /// They, at most [`forebay_types::limits::INODES_PER_ADOPTION`].
        inodes: Vec<InodeId>,
    },
    /// How a directory is split. Answered with [`MetaReply::Layout`], or [`MetaReply::Done`] where it is whole.
    Layout {
        /// The directory.
        dir: InodeId,
    },
    /// Entries of one part of a split directory, by their places in the part. The directory itself is its first part,
    /// and the only one that has `.` and `..`; of it this may be asked whether it is split or not.
    ReadPart {
        /// The part.
        part: InodeId,
        /// Entries after this cookie.
        after: u64,
        /// And before this one.
        below: u64,
        /// Most entries in the answer.
        limit: u32,
        /// Whether to add the attributes that this shard has.
        with_attrs: bool,
        /// Whether the caller has the directory open, which the shard of a part cannot know.
        held: bool,
    },
    /// [`Self::Close`] of many files of the shard.
    CloseAll {
        /// They, at most [`forebay_types::limits::CLOSED_PER_MESSAGE`].
        inodes: Vec<InodeId>,
        /// Greater than those of all that the session has opened or closed before.
        turn: u64,
    },
    /// [`Self::Open`], to read them, of files of a directory that nobody has asked for yet: those that have been added to it after a
    /// name, then those from before it. Answered with [`MetaReply::Opened`]; [`MetaError::Busy`] where the turn has been. One at a time: what the one before has
    /// opened is closed, unless the session has `heard` of that.
    OpenNext {
        /// The directory.
        dir: InodeId,
        /// The name.
        after: Bytes,
        /// Most names to look at, at most [`forebay_types::limits::FILES_PER_OPENING`]; with 0 nothing is opened.
        limit: u32,
        /// Greater than those of all that the session has opened or closed before.
        turn: u64,
        /// The turn of the last one of which the session has had the answer; 0 where there was none.
        heard: u64,
    },
    /// Attributes of many inodes of the shard, which the session may believe from then on. Answered with [`MetaReply::Done`] and
    /// leases of those that there are.
    GetAttrs {
        /// They, at most [`forebay_types::limits::INODES_PER_STAT`].
        inodes: Vec<InodeId>,
    },
    /// What is above a directory, for a transaction that is about to move one. Answered with [`MetaReply::Above`]. Where another transaction
    /// moves one on the way: `Busy` if this one is to wait for it, and `Again` if it is to give up.
    Above {
        /// The transaction.
        txn: TxnId,
        /// The directory, or a part of it.
        ino: InodeId,
        /// The directory in it by which the way has come.
        child: Option<InodeId>,
    },
    /// Whether somebody may move a directory. Answered with [`MetaReply::Done`]; `Again` where it has not heard of its last move yet.
    Movable {
        /// The move.
        of: DirMove,
        /// Who must have write permission on it, else `Access`.
        cred: Cred,
    },
    /// Attributes and short extent maps of [frozen](forebay_types::frozen) inodes, without leases. Only for the
    /// superuser. Answered with [`MetaReply::Frozen`], which leaves out inodes that are missing or not frozen.
    FrozenInodes {
        /// Inodes of this shard, at most [`forebay_types::frozen::INODES_PER_REQUEST`].
        inodes: Vec<InodeId>,
    },
    /// [`Self::Lookup`] and [`Self::FrozenInodes`] in one request. If another shard has the inode, the answer is
    /// [`MetaReply::Entry`] without attributes.
    FrozenLookup {
        /// The directory.
        parent: InodeId,
        /// The name.
        name: Bytes,
    },
}

/// What a session knows of the names of a directory that is not delegated to it any more.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct NamesKnown {
    /// [`Delegated::era`](super::Delegated::era) of that time.
    pub era: u64,
    /// How many there were.
    pub names: u64,
    /// The place that the next one was going to have.
    pub next_cookie: u64,
}

/// Locks that programs of a session hold in a shard.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct LocksHeld {
    /// Whether the session's leases were good, by its clock, until it learned of the leader: if so, nobody else can have
    /// been given a lock that is in the way.
    pub good: bool,
    /// They, each with its file.
    pub locks: Vec<(InodeId, FileLock)>,
}

/// A file that a session writes behind.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Behind {
    /// The file.
    pub ino: InodeId,
    /// The version of its attributes that the session knows; 0 for none.
    pub version: u64,
    /// Whether the lease is still good by the session's clock.
    pub good: bool,
}

/// An inode that a session has open.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct OpenInode {
    /// The inode.
    pub ino: InodeId,
    /// Whether for writing.
    pub write: bool,
}
