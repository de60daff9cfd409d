//! Repairs that fsck requests. Each is one log entry, which rechecks the damage and does nothing if it is gone.

use bytes::Bytes;
use forebay_types::{FileKind, InodeId, StripeId};
use serde::{Deserialize, Serialize};

use super::FsckHold;
use crate::meta::{Loan, PartFacts};

/// A repair, sent to the shard that holds the damaged state. Evidence from other shards comes with the inode's version
/// at the time, and the shard skips the repair if the inode has changed since.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Repair {
    /// Remove an undecodable or misplaced row. Other repairs recover its contents as far as redundant rows allow.
    Row {
        /// Its key, starting at the table letter.
        key: Bytes,
    },
    /// Make an inode consistent with its extents or directory entries. If only those survive, recreate the inode.
    Inode { ino: InodeId },
    /// Add an inode without links to the orphan list, or remove a linked or missing inode from the list.
    Orphan {
        ino: InodeId,
        /// Its version when it was found to have no entry.
        version: u64,
    },
    /// Set a file's link count, or revive a removed directory that still has an entry.
    Links {
        ino: InodeId,
        /// Its version when its entries were counted.
        version: u64,
        /// Number of entries that point to it, at least one.
        names: u32,
    },
    /// Set a directory's parent.
    Parent {
        /// The directory to change.
        ino: InodeId,
        /// Its version when its entry was seen.
        version: u64,
        /// The directory that contains its entry.
        parent: InodeId,
    },
    /// Remove a dangling entry or a directory's extra entry, or correct an entry's file type.
    Name {
        /// The directory that contains the entry.
        dir: InodeId,
        name: Bytes,
        /// The inode that the entry points to.
        ino: InodeId,
        /// The correct file type, or `None` to remove the entry.
        kind: Option<FileKind>,
    },
    /// Link an unreachable inode into `lost+found`.
    Attach {
        /// The directory `lost+found`.
        dir: InodeId,
        ino: InodeId,
        /// Its file type.
        kind: FileKind,
    },
    /// Release a lock whose transaction has ended.
    Hold(FsckHold),
    /// Recount the live bytes of stripes from the extents that reference them.
    Stripes {
        /// The stripes, at most [`super::FsckRead::INODES_MAX`].
        stripes: Vec<StripeId>,
    },
    /// Recount the filesystem's inodes and bytes.
    Usage,
    /// Remove an entry that is in the wrong partition of a split directory.
    Stray {
        /// The partition.
        dir: InodeId,
        name: Bytes,
        /// The inode that the entry points to.
        ino: InodeId,
    },
    /// Turn an orphaned partition into an ordinary directory, which has no entry yet.
    LonePart {
        /// The partition.
        ino: InodeId,
        /// Its version when its directory was checked.
        version: u64,
    },
    /// Recreate a missing partition, or reset its attributes to those of its directory.
    Part {
        /// The partition.
        ino: InodeId,
        dir: InodeId,
        /// Index of the partition.
        index: u16,
        /// Number of partitions.
        of: u16,
        /// The directory's attributes.
        facts: PartFacts,
    },
    /// Recount running transactions, and raise the id counters above all ids in use.
    Counters,
    /// Record cross-shard stripe references that only the other shard has. Those that no extent uses are then returned.
    Loans {
        /// At most [`super::FsckRead::INODES_MAX`].
        loans: Vec<Loan>,
    },
}

impl Repair {
    /// The inodes that the repair may change.
    pub fn inodes(&self) -> Vec<InodeId> {
        match self {
            Self::Inode { ino }
            | Self::Orphan { ino, .. }
            | Self::Links { ino, .. }
            | Self::Parent { ino, .. }
            | Self::LonePart { ino, .. }
            | Self::Part { ino, .. } => vec![*ino],
            Self::Name { dir, .. } | Self::Attach { dir, .. } | Self::Stray { dir, .. } => vec![*dir],
            Self::Row { .. }
            | Self::Hold(_)
            | Self::Stripes { .. }
            | Self::Loans { .. }
            | Self::Usage
            | Self::Counters => Vec::new(),
        }
    }
}
