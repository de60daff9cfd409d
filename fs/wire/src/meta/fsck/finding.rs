//! Inconsistencies that fsck reports.

use std::fmt;

use bytes::Bytes;
use forebay_types::{FileKind, FsId, InodeId, Owner, ShardId, Space, StripeId};
use serde::{Deserialize, Serialize};

use super::{FsckHold, Held};
use crate::meta::Loan;

/// A violated invariant. State that only `apply` has written never has one.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug, thiserror::Error)]
pub enum Finding {
    /// A row cannot be decoded, or is in the wrong place.
    #[error("{shard}: a row of table {:?} is unreadable or misplaced", char::from(key.first().copied().unwrap_or(b'?')))]
    Unreadable {
        shard: ShardId,
        /// The row's key, starting at the table letter.
        key: Bytes,
    },
    /// A directory entry points to an inode that does not exist.
    #[error("{fs}: entry {} in {dir} points to {ino}, which does not exist", shown(name))]
    DanglingName { fs: FsId, dir: InodeId, name: Bytes, ino: InodeId },
    /// A directory entry records a different file type than its inode has.
    #[error("{fs}: entry {} in {dir} has the wrong file type for {ino} ({kind:?})", shown(name))]
    WrongKind {
        fs: FsId,
        dir: InodeId,
        name: Bytes,
        ino: InodeId,
        /// The inode's actual file type.
        kind: FileKind,
    },
    /// A directory has more than one name.
    #[error("{fs}: directory {ino} has a second entry: {} in {dir}", shown(name))]
    ExtraName {
        fs: FsId,
        /// The directory that contains the extra entry.
        dir: InodeId,
        /// The extra entry's name.
        name: Bytes,
        /// The directory with two names.
        ino: InodeId,
    },
    /// A live inode has no directory entry.
    #[error("{fs}: no directory entry points to {ino} ({kind:?})")]
    Unreachable {
        fs: FsId,
        ino: InodeId,
        /// Its file type.
        kind: FileKind,
    },
    /// Directories contain each other, so no path from the root reaches them.
    #[error("{fs}: directory {ino} is its own ancestor, through {parent}")]
    Cycle {
        fs: FsId,
        /// The directory of the cycle with the lowest inode number.
        ino: InodeId,
        /// Its recorded parent.
        parent: InodeId,
    },
    /// A directory's recorded parent is not the directory that contains its entry.
    #[error("{fs}: the directory {ino} is in {found}, but its '..' is {said}")]
    WrongParent {
        fs: FsId,
        /// The directory.
        ino: InodeId,
        /// The recorded parent.
        said: InodeId,
        /// The directory that contains its entry.
        found: InodeId,
    },
    /// A file's link count differs from the number of its entries, or a directory that has an entry is marked as
    /// removed.
    #[error("{fs}: {ino} has link count {said}, expected {found}")]
    Links {
        fs: FsId,
        ino: InodeId,
        /// The recorded link count.
        said: u32,
        /// Entries found, across all shards.
        found: u32,
    },
    /// Directory entries exist under an inode that is missing or is not a directory, or the root is missing.
    #[error("{fs}: directory {dir} is missing or is not a directory")]
    NamesOfNothing { fs: FsId, dir: InodeId },
    /// A directory's entries by name and by cookie disagree.
    #[error("{fs}: the entries of {dir} by name and by cookie differ")]
    CookieMismatch { fs: FsId, dir: InodeId },
    /// A counter in an inode is wrong.
    #[error("{fs}: {ino} records {what} {said}, found {found}")]
    Count {
        fs: FsId,
        ino: InodeId,
        /// Which counter.
        what: Quantity,
        /// The recorded value.
        said: u64,
        /// The actual value.
        found: u64,
    },
    /// An inode without links is missing from the orphan list, or another inode is on it.
    #[error("{fs}: {ino} is {} listed as an orphan", if *listed { "wrongly" } else { "not" })]
    Orphan {
        fs: FsId,
        ino: InodeId,
        /// Whether it is listed.
        listed: bool,
    },
    /// Extents overlap, are empty, pass the end of the file, or have no inode. The file may have lost data.
    #[error("{fs}: {ino} is damaged: bad extent at byte {offset}")]
    BadExtent {
        fs: FsId,
        ino: InodeId,
        /// The extent's first byte.
        offset: u64,
    },
    /// A stripe's live byte count differs from the bytes that extents reference.
    #[error("{stripe} in {shard} records {said} live bytes, but extents reference {found}")]
    StripeLive {
        shard: ShardId,
        stripe: StripeId,
        /// The recorded live bytes; 0 if there is no record.
        said: u64,
        /// The bytes that extents reference.
        found: u64,
    },
    /// A stripe's state is inconsistent with its live bytes, its cross-shard references or the stripe lists.
    #[error("{stripe} in {shard} is in an inconsistent state")]
    StripeState { shard: ShardId, stripe: StripeId },
    /// The filesystem's usage in a shard is wrong.
    #[error("{fs} in {shard}: recorded usage is {said}, found {found}")]
    Usage {
        fs: FsId,
        shard: ShardId,
        /// The recorded usage.
        said: Space,
        /// The actual usage.
        found: Space,
    },
    /// A quota owner's usage in a shard is wrong.
    #[error("{fs} in {shard}: recorded usage of {owner} is {said}, found {found}")]
    Owner {
        fs: FsId,
        shard: ShardId,
        owner: Owner,
        /// The recorded usage.
        said: Space,
        /// The actual usage.
        found: Space,
    },
    /// An entry is in the wrong partition of a split directory, where lookups cannot find it.
    #[error("{fs}: entry {} is in the wrong partition {dir} of its directory", shown(name))]
    StrayName {
        fs: FsId,
        /// The partition that contains the entry.
        dir: InodeId,
        name: Bytes,
        /// The inode that the entry points to.
        ino: InodeId,
    },
    /// A partition's directory does not exist, or does not list the partition.
    #[error("{fs}: {ino} is a partition of {dir}, which does not list it")]
    LonePart {
        fs: FsId,
        /// The partition.
        ino: InodeId,
        /// Its recorded directory.
        dir: InodeId,
    },
    /// A directory lists a partition that does not exist, or whose inode is not that partition.
    #[error("{fs}: {dir} is split, and its partition {part} is missing")]
    MissingPart {
        fs: FsId,
        dir: InodeId,
        /// The partition.
        part: InodeId,
    },
    /// A partition's owner, permissions or quota differ from its directory's.
    #[error("{fs}: {dir} and its partition {part} have different owners, permissions or quotas")]
    PartDiffers {
        fs: FsId,
        dir: InodeId,
        /// The partition.
        part: InodeId,
    },
    /// A lock is still held by a transaction that has ended.
    #[error("{}: {} is locked by transaction {} of {}, which has ended", .0.fs, held(&.0.what), .0.txn.number, .0.txn.source)]
    LostHold(FsckHold),
    /// A counter of a shard is wrong.
    #[error("{shard}: the counter of {what} is {said}, found {found}")]
    Counter {
        shard: ShardId,
        /// Which counter.
        what: CounterOf,
        /// The recorded value.
        said: u64,
        /// The actual value: for an id counter, the next id above all in use; for running transactions, their number.
        found: u64,
    },
    /// Only one of the two shards of a cross-shard stripe reference has a record of it.
    #[error("{} is referenced by {}, but {shard} has no record of it", loan.stripe, loan.txn.source)]
    UnknownLoan {
        /// The shard without the record.
        shard: ShardId,
        /// The reference.
        loan: Loan,
    },
}

impl Finding {
    /// The inode that the finding concerns, if any. For a directory entry, this is the containing directory.
    pub fn inode(&self) -> Option<InodeId> {
        match self {
            Self::DanglingName { dir: ino, .. }
            | Self::WrongKind { dir: ino, .. }
            | Self::ExtraName { dir: ino, .. }
            | Self::Unreachable { ino, .. }
            | Self::Cycle { ino, .. }
            | Self::WrongParent { ino, .. }
            | Self::Links { ino, .. }
            | Self::NamesOfNothing { dir: ino, .. }
            | Self::CookieMismatch { dir: ino, .. }
            | Self::Count { ino, .. }
            | Self::Orphan { ino, .. }
            | Self::StrayName { dir: ino, .. }
            | Self::LonePart { ino, .. }
            | Self::MissingPart { dir: ino, .. }
            | Self::PartDiffers { dir: ino, .. }
            | Self::BadExtent { ino, .. } => Some(*ino),
            Self::LostHold(FsckHold {
                what:
                    Held::Name { dir: ino, .. } | Held::Directory { ino } | Held::Move { ino, .. } | Held::Split { ino },
                ..
            }) => Some(*ino),
            Self::Unreadable { .. }
            | Self::StripeLive { .. }
            | Self::StripeState { .. }
            | Self::Usage { .. }
            | Self::Owner { .. }
            | Self::UnknownLoan { .. }
            | Self::Counter { .. } => None,
        }
    }

    /// The entry name that the finding concerns, if any. It is in the directory [`Self::inode`].
    pub fn name(&self) -> Option<&Bytes> {
        match self {
            Self::DanglingName { name, .. }
            | Self::WrongKind { name, .. }
            | Self::ExtraName { name, .. }
            | Self::StrayName { name, .. } => Some(name),
            Self::LostHold(FsckHold { what: Held::Name { name, .. }, .. }) => Some(name),
            _ => None,
        }
    }
}

/// A counter in an inode record.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub enum Quantity {
    /// Bytes that its extents cover.
    Allocated,
    /// Allocated bytes that are only in a cold tier.
    Cold,
    /// Number of entries in a directory.
    Names,
    /// Link count of a directory: 2 plus its subdirectories.
    Links,
    /// The cookie for a directory's next entry, which must exceed all existing ones.
    NextCookie,
    /// The inode's own number.
    Number,
    /// Number of extents.
    Extents,
    /// 1 if the file is listed as fragmented, otherwise 0.
    Ragged,
    /// Bytes that compression saves in its extents.
    Saved,
    /// 1 if the file's only extent is inline, otherwise 0.
    Inline,
}

impl fmt::Display for Quantity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Allocated => "allocated bytes",
            Self::Cold => "cold bytes",
            Self::Names => "names",
            Self::Links => "links",
            Self::NextCookie => "next cookie",
            Self::Number => "inode number",
            Self::Extents => "extents",
            Self::Ragged => "fragmented-list entries",
            Self::Saved => "saved bytes",
            Self::Inline => "only extent inline",
        })
    }
}

/// A shard-wide counter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub enum CounterOf {
    /// Inode numbers.
    Inodes,
    /// Stripe numbers.
    Stripes,
    /// Transaction numbers.
    Transactions,
    /// Number of running transactions.
    Active,
    /// Lower bound on the numbers of running transactions.
    Oldest,
}

impl fmt::Display for CounterOf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Inodes => "inode numbers",
            Self::Stripes => "stripe numbers",
            Self::Transactions => "transaction numbers",
            Self::Active => "active transactions",
            Self::Oldest => "the oldest transaction",
        })
    }
}

fn shown(name: &[u8]) -> String {
    format!("'{}'", name.escape_ascii())
}

fn held(what: &Held) -> String {
    match what {
        Held::Name { dir, name } => format!("entry {} in {dir}", shown(name)),
        Held::Directory { ino } => format!("the directory {ino}"),
        Held::Move { dir, ino } => format!("the move of {ino} out of {dir}"),
        Held::Split { ino } => format!("the split directory {ino}"),
    }
}
