//! Messages of the metadata check (`fsck`): requests to shards, their reports, and repairs.
//!
//! Each shard scans a snapshot page by page ([`FsckRead::Examine`]). It reports local inconsistencies ([`Finding`]) and
//! the facts that must be compared across shards: inodes, directory entries and transaction locks. The shards'
//! snapshots are from different moments, so a cross-shard mismatch is checked again under a watch
//! ([`FsckRead::Watch`]). It counts only if the inodes involved stayed unchanged throughout.

mod finding;
mod repair;

use bytes::Bytes;
use forebay_types::{FileKind, FsId, InodeId, Timestamp};
use serde::{Deserialize, Serialize};

use super::{Loan, PartFacts, TxnId};
use crate::tier::ColdFile;
pub use finding::{CounterOf, Finding, Quantity};
pub use repair::Repair;

/// A hash slice of all inodes and stripes. One slice is scanned at a time, which bounds memory on both sides.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Part {
    /// Index of the slice, from 0.
    pub number: u32,
    /// Number of slices; at least 1.
    pub of: u32,
}

impl Part {
    /// The single slice that contains everything.
    pub const ALL: Self = Self { number: 0, of: 1 };

    /// Whether an inode or stripe number belongs to this slice.
    pub fn has(self, number: u64) -> bool {
        // Mix the bits so that consecutive numbers go to different slices, whatever their low bits encode.
        let mixed = (number ^ (number >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        mixed % u64::from(self.of.max(1)) == u64::from(self.number)
    }

    /// Whether this is the first slice, which also covers shard-wide state.
    pub fn is_first(self) -> bool {
        self.number == 0
    }
}

/// An fsck request. Allowed for the superuser only.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum FsckRead {
    /// Get a page of a scan. Page 0 starts the scan. Pages must be requested in order, but the latest may be requested
    /// again. Returns [`FsckReply::Page`], or [`forebay_types::Errno::Stale`] if the leader does not know the scan,
    /// which must then restart.
    Examine {
        /// Random id of the scan.
        check: u64,
        /// Page number.
        page: u32,
        /// The slice to scan.
        part: Part,
        /// If not empty, report only the entries that point to these inodes. At most [`Self::INODES_MAX`].
        only: Vec<InodeId>,
    },
    /// Start tracking which of these inodes gain or lose a directory entry in this shard. Replaces the previous watch.
    /// Returns [`FsckReply::Watching`].
    Watch {
        /// Random id of the watch.
        watch: u64,
        /// The inodes, at most [`Self::INODES_MAX`].
        inodes: Vec<InodeId>,
    },
    /// Get the current state of some inodes, transactions and locks. Returns [`FsckReply::Seen`].
    Look {
        /// Id of the watch to report on.
        watch: u64,
        /// Inodes of this shard, at most [`Self::INODES_MAX`].
        inodes: Vec<InodeId>,
        /// Inodes of any shard, to check for involvement in a transaction that this shard drives. At most
        /// [`Self::INODES_MAX`].
        moving: Vec<InodeId>,
        /// Numbers of transactions of this shard, at most [`Self::INODES_MAX`].
        txns: Vec<u64>,
        /// Transaction locks in this shard, at most [`Self::INODES_MAX`].
        holds: Vec<FsckHold>,
    },
    /// Get the current state of cross-shard stripe references. Returns [`FsckReply::Loans`].
    Loans {
        /// At most [`Self::INODES_MAX`].
        loans: Vec<Loan>,
    },
    /// Get a page of the files that have data in cold tiers, including unlinked ones. Returns [`FsckReply::ColdFiles`].
    ColdFiles {
        /// Inode and file offset of the first extent to look at.
        from: (InodeId, u64),
    },
    /// Get a page of the evicted objects that the shard's extents reference, in any filesystem. Each page comes from
    /// one snapshot, taken after the first request with this id. Returns [`FsckReply::EvictedObjects`].
    EvictedObjects {
        /// Random id of the scan.
        scan: u64,
        /// The lowest digest to return.
        from: u64,
    },
    /// Get what the leader knows of the recent use of some files. Returns [`FsckReply::FileUse`].
    FileUse {
        /// Inodes of this shard, at most [`Self::INODES_MAX`].
        inodes: Vec<InodeId>,
    },
    /// Get the versions of some imported objects that extents reference, in any filesystem or snapshot. The scan begins
    /// with the first request that has this id. Returns [`FsckReply::ImportsInUse`].
    ImportsInUse {
        /// Random id of the scan.
        scan: u64,
        /// Digests of the objects' tiers and keys: sorted, and at most [`Self::IMPORTS_MAX`].
        digests: Vec<u64>,
        /// Also count hot files that an eviction may point back at their source.
        with_hot_files: bool,
    },
    /// Ask whether deleted data is about to be erased, in any filesystem. Returns [`FsckReply::FreesSpace`].
    FreesSpace,
    /// Ask which of these files are open for writing. Returns [`FsckReply::Writers`].
    Writers {
        /// Files of this shard.
        inodes: Vec<InodeId>,
    },
    /// Find the references to the objects that this filesystem has evicted, among the next rows of the extent table.
    /// Returns [`FsckReply::ObjectUses`].
    ObjectUses {
        /// The lowest and the highest digest of a wanted key.
        digests: (u64, u64),
        /// Where to begin; empty at the start.
        from: bytes::Bytes,
    },
}

impl FsckRead {
    /// Most objects in one request.
    pub const IMPORTS_MAX: usize = 16_384;
    /// Most inodes, transactions or transaction locks in one request.
    pub const INODES_MAX: usize = 4096;
}

/// A shard's reply to an fsck request.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum FsckReply {
    /// A page of a scan.
    Page(FsckPage),
    /// The watch has started.
    Watching,
    /// The current state of the requested items.
    Seen(FsckSeen),
    /// The current state of the requested cross-shard stripe references.
    Loans(LoansSeen),
    /// Files that have data in cold tiers.
    ColdFiles {
        /// The files, ordered by inode. A file at the end of a page may continue on the next.
        files: Vec<ColdFile>,
        /// Where the next page begins; `None` after the last.
        next: Option<(InodeId, u64)>,
    },
    /// Evicted objects that extents reference.
    EvictedObjects {
        /// Digests of their keys, sorted. Empty while the scan is running.
        digests: Vec<u64>,
        /// Where the next page begins; `None` after the last.
        next: Option<u64>,
    },
    /// The recent use of files, by the leader's clock.
    FileUse {
        /// The current time.
        now: Timestamp,
        /// The leader knows of every close after this time.
        since: Timestamp,
        /// The requested files that are open.
        open: Vec<InodeId>,
        /// The others that it has seen closed, each with the time of its last close.
        closed: Vec<(InodeId, Timestamp)>,
    },
    /// The versions that are in use; `None` while the scan is running.
    ImportsInUse(Option<Vec<crate::tier::ImportInUse>>),
    /// Whether deleted data is about to be erased.
    FreesSpace(bool),
    /// Reply to [`FsckRead::Writers`]. A new leader names all of them until the sessions have registered.
    Writers(Vec<InodeId>),
    /// Reply to [`FsckRead::ObjectUses`], and where the next page begins; `None` at the end.
    ObjectUses(Vec<super::rewrite::ObjectUse>, Option<bytes::Bytes>),
}

/// One page of a scan's results.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct FsckPage {
    /// Inodes of the slice.
    pub inodes: Vec<InodeFacts>,
    /// Directory entries that point to inodes of the slice, in any shard.
    pub names: Vec<NameFacts>,
    /// Transaction locks. Those on entries are reported with the first slice, and those on inodes with the inode's
    /// slice.
    pub holds: Vec<FsckHold>,
    /// Numbers of the transactions that the shard drives. First slice only.
    pub txns: Vec<u64>,
    /// Split directories and their partitions. First slice only.
    pub splits: Vec<SplitFacts>,
    /// Cross-shard references to stripes of the slice, which this shard either owns or references.
    pub loans: Vec<Loan>,
    /// Inconsistencies within the shard.
    pub findings: Vec<Finding>,
    /// Whether this is the last page.
    pub end: bool,
}

/// The state of the requested items in a shard at one moment.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct FsckSeen {
    /// The requested inodes that exist.
    pub inodes: Vec<InodeFacts>,
    /// The requested inodes that are split directories or partitions.
    pub splits: Vec<SplitFacts>,
    /// The requested inodes that are involved in a running transaction.
    pub moving: Vec<InodeId>,
    /// The requested transactions that are still running.
    pub txns: Vec<u64>,
    /// The requested transaction locks that are still held.
    pub holds: Vec<FsckHold>,
    /// The watched inodes that have gained or lost a directory entry; `None` if the leader does not know the watch.
    pub named: Option<Vec<InodeId>>,
}

/// The state of the requested cross-shard stripe references in a shard at one moment.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct LoansSeen {
    /// References that the shard has a record of.
    pub recorded: Vec<Loan>,
    /// References that the shard is acquiring or returning in a running transaction.
    pub under_way: Vec<Loan>,
}

/// The fields of an inode that fsck compares across shards.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct InodeFacts {
    /// Its number.
    pub ino: InodeId,
    /// Its file type.
    pub kind: FileKind,
    /// Its recorded link count.
    pub nlink: u32,
    pub version: u64,
    /// For a directory, its recorded parent. For other inodes, the directory in which they were created.
    pub parent: InodeId,
}

/// The fields of a split directory or partition that fsck compares across shards.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SplitFacts {
    /// Its number.
    pub ino: InodeId,
    /// The attributes that partitions copy from their directory. For a partition, the version is the directory's
    /// version at the time of the copy.
    pub facts: PartFacts,
    /// The inode's role in the split.
    pub of: SplitOf,
}

/// An inode's recorded role in a split directory.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum SplitOf {
    /// The inode is the directory itself.
    Directory {
        /// All its partitions, starting with itself.
        parts: Vec<InodeId>,
    },
    /// The inode is one of the other partitions.
    Part {
        dir: InodeId,
        /// Index of the partition.
        index: u16,
        /// Number of partitions.
        of: u16,
    },
}

/// The fields of a directory entry that fsck compares across shards.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub struct NameFacts {
    pub dir: InodeId,
    pub name: Bytes,
    /// The inode that the entry points to.
    pub ino: InodeId,
    /// The file type recorded in the entry.
    pub kind: FileKind,
}

/// A lock that a cross-shard transaction holds.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub struct FsckHold {
    pub fs: FsId,
    /// The locked object.
    pub what: Held,
    /// The transaction that holds the lock.
    pub txn: TxnId,
}

/// An object that a transaction can lock.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub enum Held {
    /// A name in a directory.
    Name { dir: InodeId, name: Bytes },
    /// A directory that is being removed.
    Directory {
        /// The directory.
        ino: InodeId,
    },
    /// A directory that is moving to another parent.
    Move {
        /// The old parent, which has or had its entry.
        dir: InodeId,
        /// The directory.
        ino: InodeId,
    },
    /// A directory that is being split.
    Split {
        /// The directory.
        ino: InodeId,
    },
}
