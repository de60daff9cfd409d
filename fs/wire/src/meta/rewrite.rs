//! Rewriting stripes: copying their live data to new stripes, and pointing every extent at the copies.
//!
//! `docs/internals/data-path.md` has the design.

use std::collections::BTreeSet;

use bytes::Bytes;
use forebay_types::{ByteRange, FsId, Geometry, InodeId, LifetimeClass, ObjectRef, PgId, ShardId, StripeId, StripeRef};
use serde::{Deserialize, Serialize};

use super::dedup::StripeShape;
use crate::chunk::Receipt;

/// The most extents in one [`RewriteOp::Repoint`].
pub const EXTENTS_PER_REPOINT: usize = 256;
/// The number of the [pins](super::dedup::DedupOp::Pin) that keep new stripes live until extents reference them.
pub const REWRITE_PIN: u64 = 0;

/// A step of a rewrite. Only hosts send these.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum RewriteOp {
    /// Allocate one stripe for the session. Returns [`MetaReply::Stripes`](super::MetaReply::Stripes).
    Allocate {
        /// The [tag](StripeId::tag) of the old stripes, which every filesystem that references them may read.
        tag: FsId,
        class: LifetimeClass,
        /// The placement group and its code.
        group: (PgId, Geometry),
    },
    /// Make that stripe live, and pin it for the session. Refused unless all its chunks are durable.
    Admit { shape: StripeShape, receipts: Vec<Receipt> },
    /// Point extents at the copies of their data, in the live files and in all snapshots. An extent that lies in none of
    /// the runs stays as it is.
    Repoint {
        /// The copies. Their stripes must be live in this shard.
        runs: Vec<MovedRun>,
        /// Each extent's file and offset; at most [`EXTENTS_PER_REPOINT`].
        extents: Vec<(InodeId, u64)>,
    },
    /// Point extents of any filesystem at the copies of their evicted data, in the live files and in all snapshots. Only
    /// the session that the new object's key names may send this. Versions stay: a client that cannot read an object
    /// fetches the extents again.
    RepointEvicted {
        /// The key of the old object.
        from: String,
        /// The new object.
        to: ObjectRef,
        /// Ranges of the old object's data, each with the offset of its copy.
        runs: Vec<(ByteRange, u64)>,
        /// Each extent's filesystem, file and offset; at most [`EXTENTS_PER_REPOINT`].
        extents: Vec<(FsId, InodeId, u64)>,
    },
    /// Record that data is about to be moved out of stripes of this shard. As garbage, they then wait for the replicas
    /// that may have missed the move.
    MarkMoved {
        /// The old stripes.
        stripes: Vec<StripeId>,
        /// The shards whose rows the move changes.
        shards: BTreeSet<ShardId>,
    },
}

/// An evicted object, and some of the extents and versions of extents that reference it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ObjectUse {
    /// The object, with the offset 0.
    pub object: ObjectRef,
    /// Each extent's filesystem, file and offset, and its range of the object's data.
    pub extents: Vec<((FsId, InodeId, u64), ByteRange)>,
}

impl ObjectUse {
    /// The ranges that are in use, in order. Each extent lies within one.
    pub fn runs(&self) -> Vec<ByteRange> {
        let mut runs: Vec<ByteRange> = self.extents.iter().map(|(_, range)| *range).collect();
        runs.sort_unstable_by_key(|run| run.offset);
        runs.dedup_by(|next, run| {
            let touches = next.offset <= run.end();
            if touches {
                *run = ByteRange::between(run.offset, run.end().max(next.end()));
            }
            touches
        });
        runs
    }

    /// The bytes of the object's data that are in use.
    pub fn live_bytes(&self) -> u64 {
        self.runs().iter().map(|run| run.len).sum()
    }
}

/// Consecutive bytes of a stripe's data.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub struct StoredRun {
    pub stripe: StripeId,
    /// The offset in its data.
    pub offset: u32,
    /// The number of bytes.
    pub len: u32,
}

impl StoredRun {
    /// The offset after its last byte.
    pub fn end(self) -> u32 {
        self.offset.saturating_add(self.len)
    }

    /// Whether all of `other` lies within it.
    pub fn contains(self, other: Self) -> bool {
        self.stripe == other.stripe && self.offset <= other.offset && other.end() <= self.end()
    }
}

/// A run and its copy.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct MovedRun {
    pub from: StoredRun,
    /// Where the copy begins.
    pub to: StripeRef,
}

/// An extent of a file, or a version of one, whose data is in a stripe.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Reference {
    pub fs: FsId,
    pub ino: InodeId,
    /// The extent's offset in the file.
    pub offset: u64,
    /// The extent's length, which it adds to its stripe's live bytes.
    pub len: u32,
    /// What it needs of the stripe. For compressed data, that is the whole frame.
    pub stored: StoredRun,
    /// Whether a snapshot sees it.
    pub is_in_snapshot: bool,
    /// Whether the live file has it.
    pub is_live: bool,
}

/// The references among some rows of a shard's extent table.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ReferencePage {
    /// The references.
    pub found: Vec<Reference>,
    /// Where the next page begins; `None` at the end.
    pub next: Option<Bytes>,
}
