//! Operations that change no durable state of a shard.

use bytes::Bytes;
use forebay_types::{ByteRange, Cred, FileLock, InodeId, Owner};
use serde::{Deserialize, Serialize};

use super::{DirMove, FsckRead, TxnId};
#[cfg(doc)]
use super::{MetaError, MetaReply, MutateOp};
use crate::grant::{Demand, Owners};

/// An operation that changes no durable state of a shard.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum ReadOp {
    /// Find a name in a directory (`.` and `..` are legal).
    Lookup {
        /// The directory.
        parent: InodeId,
        name: Bytes,
    },
    /// Attributes of an inode.
    GetAttr { ino: InodeId },
    /// List an unsplit directory. Fails with [`MetaError::Split`] if it is split.
    ReadDir {
        dir: InodeId,
        /// Entries after this cookie; 0 for all.
        after: u64,
        /// Most entries in the reply.
        limit: u32,
        /// Whether to include the attributes of inodes in this shard.
        with_attrs: bool,
    },
    /// Target of a symlink.
    ReadLink {
        /// The symlink.
        ino: InodeId,
    },
    /// Value of an extended attribute.
    GetXattr {
        ino: InodeId,
        /// Its full name, as in `user.mime_type`.
        name: Bytes,
    },
    /// Names of extended attributes.
    ListXattr { ino: InodeId },
    /// Check permission and record that the session has the file open, until `Close` or the end of the session. An
    /// unlinked file survives that long. One `Close` ends any number of opens, so the client must count them.
    ///
    /// With neither `read` nor `write`, no permission is checked. That is for a file the caller has just created, whose
    /// mode may deny what its descriptor allows.
    ///
    /// A read-only open of a file with few extents returns all of them in
    /// [`MetaReply::Extents`](super::MetaReply::Extents). Any other open returns the attributes.
    Open {
        ino: InodeId,
        /// Whether to open for reading.
        read: bool,
        /// Whether to open for writing.
        write: bool,
        /// Sequence number, higher than that of any earlier open or close of the session.
        turn: u64,
    },
    /// Record that the session has closed the file. A delayed close does not end an open with a higher sequence number.
    Close {
        ino: InodeId,
        /// Sequence number, higher than that of any earlier open or close of the session.
        turn: u64,
    },
    /// Get the extents in a range of a file.
    Extents {
        ino: InodeId,
        range: ByteRange,
        /// Whether the data will be cached regardless, as in the kernel's page cache. If so, the shard waits until it
        /// can grant a lease, even on a contended file.
        must: bool,
    },
    /// Space and inodes of this shard's part of the filesystem: `total_bytes` is what its files cover with extents or
    /// reserve. `free_bytes` is the unused reserved space of all filesystems in this shard.
    Statfs,
    /// Register the session with a leader. Reports all its open files in the shard, and reclaims the exclusive leases
    /// and locks that it got from an earlier leader. The session has dropped all other leases. Returns
    /// [`MetaReply::Introduced`].
    Register {
        /// Inodes that it has open or is opening.
        inodes: Vec<OpenInode>,
        /// The exclusive leases that it reclaims.
        exclusive: Vec<LeaseReclaim>,
        /// The file locks that its applications hold.
        locks: LocksHeld,
        /// Whether it uses leases and locks. If not, it is granted none, and no later leader waits for it.
        leases: bool,
    },
    /// Request an exclusive lease on a file, for write-back. Returns the file's attributes whether or not the lease is
    /// granted.
    Exclusive {
        ino: InodeId,
        /// Whether the write requires the lease. If so, it is granted even if the file is contended.
        must: bool,
    },
    /// Request a delegation: an exclusive lease on a directory, with all its entries. The session then changes the
    /// directory locally and sends its operations with [`MutateOp::Logged`]. Returns [`MetaReply::Delegated`], or
    /// `Errno::Again` if the directory is contended or too large for a client to hold.
    Delegate {
        dir: InodeId,
        /// What the session still has cached from an earlier delegation of the directory, if anything.
        known: Option<CachedEntries>,
    },
    /// List the filesystem's quotas, ordered by owner. Sent to shard 0. Returns [`MetaReply::Quotas`].
    Quotas {
        /// Resume after this owner; `None` starts at the beginning.
        after: Option<Owner>,
        /// Most quotas in the reply, at most [`forebay_types::limits::OWNERS_PER_MESSAGE`].
        limit: u32,
    },
    /// Get the usage and budgets of some owners in this shard. Returns [`MetaReply::OwnerUsage`].
    OwnerUsage {
        /// The owners, at most [`forebay_types::limits::OWNERS_PER_MESSAGE`].
        owners: Vec<Owner>,
    },
    /// Get the quota directory that an inode is charged to. Returns [`MetaReply::QuotaDir`].
    QuotaDir { ino: InodeId },
    /// List the owners that have usage in this shard, in order. Returns [`MetaReply::Owners`].
    Owners {
        /// Resume after this owner; `None` starts at the beginning.
        after: Option<Owner>,
        /// Most owners in the reply, at most [`forebay_types::limits::OWNERS_PER_MESSAGE`].
        limit: u32,
    },
    /// An fsck request. Returns [`MetaReply::Fsck`].
    Fsck(FsckRead),
    /// Acquire exclusive leases on files in the session's delegated directories, so that it can change them locally
    /// too. Other sessions' leases on them are revoked. Returns [`MetaReply::Adopted`].
    Adopt {
        /// The files, at most [`forebay_types::limits::INODES_PER_ADOPTION`].
        inodes: Vec<InodeId>,
    },
    /// Get a directory's partition layout. Returns [`MetaReply::Layout`], or [`MetaReply::Done`] if it is not split.
    Layout { dir: InodeId },
    /// List one partition of a split directory, by the partition's own cookies. The directory itself is the first
    /// partition and the only one with `.` and `..`. It accepts this request even if it is not split.
    ReadPart {
        /// The partition.
        part: InodeId,
        /// Entries after this cookie.
        after: u64,
        /// Only entries before this cookie.
        below: u64,
        /// Most entries in the reply.
        limit: u32,
        /// Whether to include the attributes of inodes in this shard.
        with_attrs: bool,
        /// Whether the caller has the directory open, which a partition's shard cannot know.
        held: bool,
    },
    /// [`Self::Close`] of many files of the shard.
    CloseAll {
        /// The files, at most [`forebay_types::limits::CLOSED_PER_MESSAGE`].
        inodes: Vec<InodeId>,
        /// Sequence number, higher than that of any earlier open or close of the session.
        turn: u64,
    },
    /// Prefetch a read-only [`Self::Open`] of files in a directory: first those added after a given entry, then those
    /// added before it. Returns [`MetaReply::Opened`], or [`MetaError::Busy`] if `turn` is stale.
    ///
    /// A session sends one at a time. The shard closes the files that the previous request opened, unless `heard`
    /// acknowledges its reply.
    OpenNext {
        dir: InodeId,
        /// The entry to start after.
        after: Bytes,
        /// Most entries to consider, at most [`forebay_types::limits::FILES_PER_OPENING`]. With 0, nothing is opened.
        limit: u32,
        /// Sequence number, higher than that of any earlier open or close of the session.
        turn: u64,
        /// Sequence number of the last such request whose reply the session received; 0 if there was none.
        heard: u64,
    },
    /// Get the attributes of many inodes of the shard, for caching. Returns [`MetaReply::Done`] with a lease grant for
    /// each inode that exists.
    GetAttrs {
        /// The inodes, at most [`forebay_types::limits::INODES_PER_STAT`].
        inodes: Vec<InodeId>,
    },
    /// Get a directory's ancestors, for a transaction that is about to move a directory. Returns [`MetaReply::Above`].
    /// If another transaction is moving a directory on the path, fails with `Busy` if the caller should wait, or
    /// `Again` if it should abort.
    Above {
        /// The transaction.
        txn: TxnId,
        /// The directory, or a partition of it.
        ino: InodeId,
        /// The child through which the walk reached this directory.
        child: Option<InodeId>,
    },
    /// Check whether a user may move a directory. Returns [`MetaReply::Done`], or `Again` if the directory's inode does
    /// not reflect its previous move yet.
    Movable {
        of: DirMove,
        /// The user to check. Without write permission on the directory, the check fails with `Access`.
        cred: Cred,
    },
    /// Attributes and short extent maps of [frozen](forebay_types::frozen) inodes, without leases. Only for the
    /// superuser. Returns [`MetaReply::Frozen`], which leaves out inodes that are missing or not frozen.
    FrozenInodes {
        /// Inodes of this shard, at most [`forebay_types::frozen::INODES_PER_REQUEST`].
        inodes: Vec<InodeId>,
    },
    /// [`Self::Lookup`] and [`Self::FrozenInodes`] in one request. If another shard has the inode, the reply is
    /// [`MetaReply::Entry`] without attributes.
    FrozenLookup {
        /// The directory.
        parent: InodeId,
        name: Bytes,
    },
    /// Request a lease that allows buffering a write. If several sessions write the file, returns
    /// [`MetaReply::Ranges`]; otherwise this is [`Self::Exclusive`] without `must`. Either way, other sessions' earlier
    /// writes to `range` are committed before the reply.
    WriteLease {
        ino: InodeId,
        /// The bytes to write.
        range: ByteRange,
        /// Bytes that the session expects to write next, at most [`forebay_types::limits::RANGES_AHEAD`] ranges. They
        /// are leased up to the first byte that another session holds.
        ahead: Vec<ByteRange>,
    },
    /// Get a file's lifetime class without waiting for any lease. Returns [`MetaReply::Extents`] for an empty range.
    /// Its attributes may lack buffered writes.
    Class { ino: InodeId },
    /// A read about snapshots. Only for the superuser.
    Snapshot(super::SnapshotRead),
    /// [`Self::GetAttr`] of a directory or partition that also requests a lease on its
    /// [permissions](crate::lease::permissions_of).
    Permissions {
        /// The directory or partition.
        dir: InodeId,
    },
    /// List a directory, or one partition of it, in the byte order of the names. Returns [`MetaReply::Sorted`]. It needs
    /// permission to read and to search, and grants no lease on the entries.
    ReadSorted {
        /// The directory or partition.
        part: InodeId,
        /// The lowest name to return.
        from: Bytes,
        /// Most entries in the reply.
        limit: u32,
        /// The extended attribute to return with each entry; it must be in the `user` namespace.
        xattr: Bytes,
    },
    /// A read of the deduplication index.
    Dedup(super::dedup::DedupRead),
    /// Get how a write is charged, without waiting for any lease. Returns [`MetaReply::Charge`].
    Charge {
        ino: InodeId,
        /// The bytes to write.
        range: ByteRange,
    },
    /// Request a part of the shard's budgets for buffered writes. Returns [`MetaReply::QuotaGrant`].
    GrantQuota {
        /// The owners of the files.
        owners: Owners,
        /// What the session asks for.
        demand: Demand,
    },
    /// List directories and those below them on this shard, depth first, up to [`SUBTREE_ENTRIES`]. It waits for no lease, and
    /// leaves out each directory that it cannot list completely and lease. Returns [`MetaReply::Listings`].
    ListSubtrees {
        /// The directories to start from.
        dirs: Vec<InodeId>,
    },
    /// The same walk for a caller that is changing those directories: [`Self::Delegate`] and [`Self::Adopt`] of whatever no
    /// other session has a lease on. Returns [`MetaReply::Delegations`].
    DelegateSubtrees {
        /// The directories to start from. Other inodes are skipped, and so are those with another owner than the first.
        dirs: Vec<InodeId>,
    },
    /// Check that no other node's use of a file excludes the caller's. The leader [asks](crate::lease::users_of) the
    /// sessions that have it open. Returns [`MetaReply::Done`] or `Errno::Busy`.
    CheckUse {
        ino: InodeId,
        /// Whether the caller is about to run the file, and not to write it.
        runs: bool,
    },
    /// [`Self::Adopt`] for files in any directories, with any number of links. Only the first file's leases are revoked.
    /// The others come along if they have its owner and no other session's lease. Returns [`MetaReply::Acquired`].
    Acquire {
        /// At most [`forebay_types::limits::INODES_PER_ADOPTION`]. They need not exist.
        inodes: Vec<InodeId>,
        /// Whether the files must come with their extents. Those that have too many, or cold ones, are then left out.
        with_extents: bool,
    },
    /// Have a directory that the caller may write split, and wait for that. Fails with
    /// [`MetaError::Split`](super::MetaError::Split) once it is, and returns [`MetaReply::Done`] if it stays whole.
    Split {
        dir: InodeId,
        /// Why the client asks.
        reason: SplitReason,
    },
    /// [`Self::GetAttr`] of a partition whose directory is being split, without a lease. It does not count the copies of
    /// entries that the first partition still has. Fails with [`MetaError::Split`](super::MetaError::Split) if the
    /// split has moved on.
    PartAttr {
        part: InodeId,
        /// The [`Layout::until`](super::Layout::until) that the caller knows.
        until: Bytes,
    },
}

/// Why a client asks for a directory to be split.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum SplitReason {
    /// The client is building a large tree in its subdirectories.
    Tree,
    /// The client is about to write large files there. It takes several such clients.
    LargeFiles,
}

/// The most entries, with `.` and `..`, that a walk of subtrees returns.
pub const SUBTREE_ENTRIES: u64 = 1024;

/// Describes the entries that a session still has cached from an ended delegation.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct CachedEntries {
    /// The [`Delegated::era`](super::Delegated::era) of that delegation.
    pub era: u64,
    /// Number of entries when it ended.
    pub names: u64,
    /// The directory's next cookie when it ended.
    pub next_cookie: u64,
}

/// The file locks that a session's applications hold in a shard.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct LocksHeld {
    /// Whether the session's leases were still valid, by its own clock, when it learned of the leader. If so, no other
    /// session can have been granted a conflicting lock.
    pub good: bool,
    /// The locks, each with its file.
    pub locks: Vec<(InodeId, FileLock)>,
}

/// An exclusive lease that a session reclaims from a new leader.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct LeaseReclaim {
    pub ino: InodeId,
    /// The inode version that the session has cached; 0 for none, and [`Self::RANGES`] for a range lease.
    pub version: u64,
    /// Whether the lease is still valid by the session's clock.
    pub good: bool,
}

impl LeaseReclaim {
    /// The `version` that reclaims a range lease, which caches no attributes. No inode reaches it.
    pub const RANGES: u64 = u64::MAX;

    /// Whether this reclaims a range lease instead of the exclusive lease.
    pub fn is_for_ranges(&self) -> bool {
        self.version == Self::RANGES
    }
}

/// An inode that a session has open.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct OpenInode {
    pub ino: InodeId,
    /// Whether it is open for writing.
    pub write: bool,
}
