//! Replies and errors of a metadata shard.

use bytes::Bytes;
use forebay_types::frozen::FrozenInode;
use forebay_types::{
    Attr, ByteRange, Epoch, Errno, Extent, FileKind, FileLock, Geometry, HostId, InodeId, LifetimeClass, Owner,
    SessionId, ShardId, Space, Statfs, StripeId, Timestamp,
};
use serde::{Deserialize, Serialize};

#[cfg(doc)]
use super::ReadOp;
use super::{FsckReply, Layout, OwnerUsage, QuotaState};

/// The result of a call to a shard.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum MetaReply {
    /// An entry was found or created.
    Entry {
        ino: InodeId,
        /// Its file type.
        kind: FileKind,
        /// Its attributes; `None` if the inode is in another shard.
        attr: Option<Attr>,
        /// Whether this call created it.
        created: bool,
    },
    /// Attributes.
    Attr(Attr),
    /// Directory entries.
    Entries {
        /// In cookie order.
        entries: Vec<DirEntry>,
        /// Whether this is the last page.
        end: bool,
    },
    /// A symlink's target, or an extended attribute's value.
    Bytes(Bytes),
    /// Extended attribute names.
    Names(Vec<Bytes>),
    /// The extents of the requested range, in order. Bytes that no extent covers are holes.
    Extents {
        /// The file's attributes at the same moment.
        attr: Attr,
        /// The extents, clipped to the range, at most [`forebay_types::limits::EXTENTS_PER_MESSAGE`].
        extents: Vec<Extent>,
        /// End of the range that this reply covers. If it is before the requested end, the caller continues from here.
        covered_to: u64,
        /// Lifetime class of the file.
        class: LifetimeClass,
    },
    /// Stripes allocated, each in a placement group of the geometry given.
    Stripes {
        /// Their ids.
        stripes: Vec<StripeId>,
        /// The erasure code of each stripe, in the same order.
        geometries: Vec<Geometry>,
    },
    /// Space and inode usage.
    Statfs(Statfs),
    /// Success, with nothing to return.
    Done,
    /// Refused; nothing has changed.
    Error(MetaError),
    /// Between shards: a name is reserved for a rename.
    Reserved {
        /// The current entry's inode and type, which the rename will replace or exchange.
        target: Option<(InodeId, FileKind)>,
        /// Whether the directory is sticky and the caller's ownership of the target is still unchecked.
        must_own: bool,
        /// The directory in which the name is reserved: the directory itself, never a partition.
        home: InodeId,
    },
    /// The session is registered with the shard leader.
    Introduced {
        /// The registration number, which the session sends with later calls.
        number: u64,
        /// The reclaimed exclusive leases that it still holds.
        exclusive: Vec<InodeId>,
        /// The reclaimed file locks that it has lost to other sessions.
        lost: Vec<(InodeId, FileLock)>,
    },
    /// A range was copied by sharing its extents.
    Copied {
        /// Number of bytes copied.
        bytes: u64,
        /// Attributes of the destination file.
        attr: Attr,
    },
    /// A range of inode numbers reserved for the session.
    Inodes {
        /// The first number.
        first: InodeId,
        /// How many consecutive numbers.
        count: u32,
    },
    /// A directory is delegated to the session.
    Delegated(Box<Delegated>),
    /// A batch of the session's operation log was replayed.
    Logged {
        /// The operations that failed, by index in the batch.
        failed: Vec<(u32, MetaError)>,
        /// Owners whose usage grew in this batch and that have too little budget left for more delegated operations.
        over: Vec<Owner>,
    },
    /// Quotas, in the order of their owners.
    Quotas(Vec<QuotaState>),
    /// The usage and budget of each requested owner.
    OwnerUsage(Vec<OwnerUsage>),
    /// The quota directory that the inode is charged to, if any.
    QuotaDir(Option<InodeId>),
    /// The owners that have usage in the shard, in order, each with its usage.
    Owners(Vec<(Owner, Space)>),
    /// The reply to an fsck request.
    Fsck(Box<FsckReply>),
    /// The files that the session has acquired, each with its encoded inode record. Extents and extended attributes are
    /// not included.
    Adopted(Vec<(InodeId, Bytes)>),
    /// The requested stripes that have been deleted.
    Gone(Vec<StripeId>),
    /// A directory's partition layout. Between shards, it means that the first partition is closed and the others must
    /// be closed too.
    Layout(Box<Layout>),
    /// The reported chunks that the shard relied on, and has now marked as missing.
    Lost(Vec<(StripeId, u8)>),
    /// Live stripes of a placement group.
    Live {
        /// The stripes, in order.
        stripes: Vec<LiveStripe>,
        /// Where the next page begins; `None` after the last.
        next: Option<StripeId>,
    },
    /// Files that a prefetch has opened for reading by the session.
    Opened(Vec<OpenedFile>),
    /// Between shards: a rename's destination entry was created.
    Placed {
        /// The inode that had the name and has not been updated yet, with its type.
        target: Option<(InodeId, FileKind)>,
        /// The directory that contains the entry: the directory itself, never a partition.
        home: InodeId,
    },
    /// A directory's ancestors.
    Above {
        /// Its parent (for a partition, its directory), then further ancestors as far as this shard knows them; empty
        /// for the root. No other transaction is moving a directory along this path, except possibly the child of the
        /// last element.
        path: Vec<InodeId>,
        /// If the directory is split, its partitions other than the first.
        parts: Vec<InodeId>,
    },
    /// The frozen inodes among those requested.
    Frozen(Vec<FrozenInode>),
    /// The answer to [`ReadOp::WriteLease`] for a file that several sessions write.
    Ranges {
        ino: InodeId,
        /// Bytes that the session may buffer writes to. If there are none, it must write through.
        ranges: Vec<ByteRange>,
        /// As in [`Grant::after`](super::Grant::after).
        after: u64,
    },
    /// A reply about snapshots.
    Snapshot(Box<super::SnapshotReply>),
    /// Reply to [`ReadOp::ReadSorted`](super::ReadOp::ReadSorted).
    Sorted {
        /// In order of name, without `.` and `..`.
        entries: Vec<SortedEntry>,
        /// Whether no name follows.
        end: bool,
        /// The other partitions, if this is a split directory.
        others: Vec<InodeId>,
    },
    /// A reply about deduplication.
    Dedup(super::dedup::DedupReply),
    /// How a write is charged.
    Charge(crate::grant::Charge),
    /// The granted bytes, or [`UNLIMITED`](crate::grant::UNLIMITED).
    QuotaGrant(u64),
    /// Directories, each with all its entries.
    Listings(Vec<(InodeId, Vec<DirEntry>)>),
    /// Directories that are now delegated.
    Delegations(Vec<DelegatedDirectory>),
    /// Reply to [`StripeCall::References`](super::StripeCall::References).
    References(super::rewrite::ReferencePage),
    /// Reply to [`ReadOp::Acquire`].
    Acquired {
        /// The shard's time.
        now: Timestamp,
        files: Vec<AcquiredFile>,
        /// The owners of files with extents that have too little quota budget for an operation log.
        over: Vec<Owner>,
    },
}

/// A file that a session now holds exclusively.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct AcquiredFile {
    pub ino: InodeId,
    /// Its encoded inode record.
    pub record: Bytes,
    /// The names and values of all its extended attributes, unless they are too large.
    pub xattrs: Option<Vec<(Bytes, Bytes)>>,
    /// All its extents, if they were requested. It then has its extended attributes too.
    pub extents: Option<Vec<Extent>>,
}

/// A directory of a delegated subtree.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DelegatedDirectory {
    pub dir: InodeId,
    /// Its state.
    pub delegated: Delegated,
    /// Its files that come with it, as in [`MetaReply::Adopted`].
    pub files: Vec<(InodeId, Bytes)>,
}

/// An entry of a listing by name.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SortedEntry {
    pub name: Bytes,
    pub ino: InodeId,
    /// Its file type.
    pub kind: FileKind,
    /// Its attributes, if the inode is in this shard and no session may have newer ones.
    pub attr: Option<Attr>,
    /// The requested extended attribute, if it has that and the caller may read it. Valid only with `attr`.
    pub xattr: Option<Bytes>,
}

/// A live stripe, for a host that verifies its chunks.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct LiveStripe {
    pub stripe: StripeId,
    /// Bytes of each chunk.
    pub chunk_bytes: u32,
    /// Bitmask of the chunks that are marked as missing and are being repaired.
    pub missing: u64,
}

/// A file that was opened by a prefetch.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct OpenedFile {
    /// Its name in the requested directory.
    pub name: Bytes,
    /// Its attributes.
    pub attr: Attr,
    /// All its extents.
    pub extents: Vec<Extent>,
    pub class: LifetimeClass,
}

/// A directory's state at the time it was delegated.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Delegated {
    /// The shard's time at that moment.
    pub now: Timestamp,
    /// The directory's encoded inode record.
    pub inode: Bytes,
    /// Changes with the leader, and whenever entries may have changed other than by single additions and removals.
    /// Entries cached in another era cannot be reused.
    pub era: u64,
    /// If not 0, the caller's [`CachedEntries::next_cookie`](super::CachedEntries::next_cookie). The caller already has all
    /// entries before it.
    pub since: u64,
    /// The remaining entries, without attributes, and without `.` and `..`.
    pub names: Vec<DirEntry>,
    /// Owners that the caller's new files here would be charged to, and that have too little budget left for delegated
    /// operations.
    pub over: Vec<Owner>,
}

/// A directory entry.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DirEntry {
    pub name: Bytes,
    pub ino: InodeId,
    /// Its file type.
    pub kind: FileKind,
    /// Its position in listings. Cookies increase, are never reused within a directory, and stay stable as other
    /// entries change. `.` has 1 and `..` has 2.
    pub cookie: u64,
    /// Its attributes, if they were requested and the inode is in this shard.
    pub attr: Option<Attr>,
}

/// Why a shard refused a call.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, thiserror::Error)]
pub enum MetaError {
    /// A POSIX error.
    #[error("{0}")]
    Posix(Errno),
    /// The host does not lead the shard. Retry at the leader, or refetch the map.
    #[error("this host is not the leader of {shard} (map epoch {epoch})")]
    NotServed {
        shard: ShardId,
        /// The host's map epoch.
        epoch: Epoch,
        /// The leader, if the host knows it.
        leader: Option<HostId>,
    },
    /// A running cross-shard transaction has locked the name. Retry shortly.
    #[error("another operation on this directory entry is in progress")]
    Busy,
    /// The session has ended.
    #[error("{0} has ended")]
    SessionEnded(SessionId),
    /// No placement group can be written at present.
    #[error("too few storage hosts are up to store data safely")]
    NoPlacement,
    /// A commit referenced a stripe without enough valid receipts.
    #[error("{stripe} has {have} durable chunks, {need} are needed")]
    NotDurable {
        stripe: StripeId,
        /// Valid receipts.
        have: u8,
        /// Receipts needed.
        need: u8,
    },
    /// The shard's store failed.
    #[error("the shard's store failed: {reason}")]
    Storage {
        /// The store's error message.
        reason: String,
    },
    /// The session is not registered with the shard leader. Register with [`ReadOp::Register`], then retry. The call
    /// had no effect.
    #[error("the session has not registered with the new leader of {shard} yet")]
    NotIntroduced { shard: ShardId },
    /// The directory is split, and the name belongs to another partition or the operation needs all partitions; see
    /// [`ReadOp::Layout`]. The call had no effect.
    #[error("{dir} is split across shards, and the entry is in another partition")]
    Split { dir: InodeId },
    /// The caller's credential does not allow the call. It had no effect.
    #[error(transparent)]
    Denied(crate::access::Denial),
}

impl From<Errno> for MetaError {
    fn from(errno: Errno) -> Self {
        Self::Posix(errno)
    }
}
