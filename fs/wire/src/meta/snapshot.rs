//! A shard's part in filesystem snapshots. `docs/internals/snapshots.md` describes the steps.
//!
//! These calls are for the superuser, and need no session. Every operation is safe to repeat at any later time.

use bytes::Bytes;
use forebay_types::{Attr, Extent, FsId, InodeId, SessionId, StripeId};
use serde::{Deserialize, Serialize};

/// What a shard refuses with [`MetaError::Busy`](super::MetaError::Busy) while a filesystem is paused.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Pause {
    /// New cross-shard transactions and directory splits.
    Transactions,
    /// Every change to the filesystem's rows.
    Everything,
}

/// A step of a cut, a deletion or a copy. The mutation names the live filesystem, which for a clone is the new one.
/// The reply is [`MetaReply::Done`](super::MetaReply::Done) or [`SnapshotReply::NotYet`].
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum SnapshotOp {
    /// Pause the filesystem. It is done once the shard drives no transaction.
    Pause {
        /// The snapshot or the copy.
        id: FsId,
        /// Rises with each change of the pause. The shard ignores an older step.
        step: u32,
        /// What to refuse.
        pause: Pause,
    },
    /// Add the snapshot to the filesystem's list.
    Cut {
        /// The snapshot.
        id: FsId,
        /// The step of the pause that this follows.
        step: u32,
    },
    /// End the pause.
    Resume {
        /// The snapshot or the copy.
        id: FsId,
    },
    /// End the snapshot's pause, remove it from the list, and sweep a page of row versions.
    Drop {
        /// The snapshot.
        id: FsId,
    },
    /// Copy a page of a snapshot's rows: a restore if the snapshot is of this filesystem, and otherwise a clone.
    Copy {
        /// The copy.
        id: FsId,
        /// Its source.
        snapshot: FsId,
    },
    /// Like [`Self::Copy`], but leaves [settings](crate::xattr::is_setting) as they are.
    CopyFiles {
        /// The copy.
        id: FsId,
        /// Its source.
        snapshot: FsId,
    },
    /// Like [`Self::CopyFiles`], and records the copy for [`SnapshotRead::Copies`].
    CopyAndRecord {
        /// The copy.
        id: FsId,
        /// Its source.
        snapshot: FsId,
    },
}

/// A read about snapshots.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum SnapshotRead {
    /// Have the sessions of a live filesystem flush what they buffer. Returns
    /// [`MetaReply::Done`](super::MetaReply::Done).
    Flush {
        /// The snapshot that is being taken.
        id: FsId,
    },
    /// Find the live files that share data with a snapshot. Returns [`SnapshotReply::Shared`].
    Shared {
        /// The files, at most [`forebay_types::limits::INODES_PER_STAT`].
        inodes: Vec<InodeId>,
    },
    /// Count the data that only one snapshot of a live filesystem holds. Returns [`SnapshotReply::Space`].
    Space {
        /// Where the page begins; empty for the first.
        from: Bytes,
    },
    /// List the inodes of a snapshot, whose id is the call's filesystem. Returns [`SnapshotReply::Inodes`].
    Inodes {
        /// Resume after this inode; 0 for the first page.
        after: InodeId,
    },
    /// List the snapshots that the shard has of a live filesystem. Returns [`SnapshotReply::Ids`].
    Ids,
    /// List the clone and the restores that have written a live filesystem. Returns [`SnapshotReply::Copies`].
    Copies,
    /// List the sessions that have lost their leases, and may still have changes to send. Returns
    /// [`SnapshotReply::Unsent`].
    Unsent {
        /// The inodes in question; `None` for all of the filesystem.
        inodes: Option<Vec<InodeId>>,
    },
}

/// A reply about snapshots.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum SnapshotReply {
    /// The operation was applied and is not finished. The caller sends it again.
    NotYet,
    /// The requested files that share data with a snapshot.
    Shared(Vec<InodeId>),
    /// A page of exclusively held data.
    Space {
        /// The data. A snapshot and stripe can appear again on another page.
        held: Vec<HeldSpace>,
        /// Where the next page begins; `None` after the last.
        next: Option<Bytes>,
    },
    /// A page of a snapshot's inodes.
    Inodes {
        /// The inodes, in order. A page may be empty.
        inodes: Vec<SnapshotInode>,
        /// The `after` of the next page; `None` after the last.
        next: Option<InodeId>,
    },
    /// The ids of snapshots, and that of any cut or copy for which the filesystem is paused.
    Ids(Vec<FsId>),
    /// The clone and the restores of a filesystem.
    Copies {
        /// The id and the source of each copy that the shard has begun.
        begun: Vec<(FsId, FsId)>,
        /// The shard has nothing left to do for a copy with a lower id.
        finished_below: FsId,
    },
    /// Sessions with unsent changes. Some may have ended, or belong to another filesystem.
    Unsent(Vec<SessionId>),
}

/// Bytes of extent versions that only one snapshot sees.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct HeldSpace {
    pub snapshot: FsId,
    /// The stripe that has the bytes; `None` for inline data.
    pub stripe: Option<StripeId>,
    /// How many bytes.
    pub bytes: u64,
    /// All live bytes of the stripe; 0 for inline data.
    pub live_bytes: u64,
    /// The stripe's size before parity; 0 for inline data.
    pub stripe_bytes: u64,
}

/// An inode of a snapshot. Directory partitions and inodes without links are not listed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SnapshotInode {
    /// Its attributes. Those of a split directory cover only its first partition.
    pub attr: Attr,
    /// A symlink's target; otherwise empty.
    pub target: Bytes,
    /// The whole extent map; `None` if it has more than 16 extents.
    pub extents: Option<Vec<Extent>>,
}
