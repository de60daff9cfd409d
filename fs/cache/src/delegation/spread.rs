//! Spreads a client's work over the shards. Everything that it creates under a delegation stays on the shard of its
//! directory, so a tree would never leave its first shard.
//!
//! Once a shard has too much of the client's new inodes, the client does one of two things for a `mkdir` there:
//!
//! * It has the shard make the directory, which places it by hash. That costs about as much as 50 local creates, so
//!   new inodes earn a credit for it. The earlier siblings predict the size of a directory's tree, and large trees get
//!   the credit first.
//! * It has the parent split, if that has many small subdirectories. Later ones are then made locally in all partitions.
//!
//! A client that writes large files also reports each directory that it enters, which the leader splits for several such
//! clients. That must happen before their creates, because a file stays on the shard where it was created.

use std::collections::BTreeMap;

use forebay_types::{InodeId, ShardId};
use forebay_wire::meta::{MutateOp, SplitReason};

use super::op_log::given_bytes;
use super::{DelegationCache, Nanos};
use crate::recent_map::RecentMap;

/// The subdirectories that [`DelegationCache::spread_below`] places by hash.
const SUBDIRECTORIES: u32 = 256;
const MAX_PARENTS: usize = 4096;

/// A shard is overloaded if it has this many of the recent inodes, and more than this fraction of them.
const OVERLOAD_INODES: u64 = 4096;
const OVERLOAD_DIVISOR: u64 = 16;
/// The counts of recent inodes are halved at this sum.
const RECENT_INODES: u64 = 1 << 17;

/// The new inodes that pay for one placement by hash. A tree of this size is large.
const HASH_PRICE: u64 = 512;
const MAX_HASH_CREDIT: u64 = 32 * HASH_PRICE;
/// The credit that smaller trees leave for large ones.
const HASH_RESERVE: u64 = 5 * HASH_PRICE;
/// Smaller trees are never placed by hash.
const LEAST_TREE_INODES: u64 = 32;

/// The new inodes between two splits.
const SPLIT_PRICE: u64 = 8192;
/// A directory is split only if it has this many subdirectories, and the client has made this many inodes since the first.
const SPLIT_SUBDIRECTORIES: u64 = 32;
const SPLIT_INODES: u64 = 2048;

/// A client writes large files if its recent ones average this size.
const LARGE_FILE_BYTES: u64 = 8 << 20;
const RECENT_FILES: u64 = 64;
/// Smaller commits do not count, or a log would in time.
const LEAST_COMMIT_BYTES: u64 = 256 << 10;
/// How often a directory is reported at most.
const REPORT_PERIOD_NS: Nanos = 10_000_000_000;

/// The subdirectories that this client has made in one directory.
#[derive(Clone, Copy, Default, Debug)]
struct Siblings {
    /// [`Spread::created`] at the first one.
    first_at: u64,
    count: u64,
    /// How many more are placed by hash in any case.
    to_spread: u32,
}

#[derive(Debug)]
pub(super) struct Spread {
    pub shard_count: u16,
    /// All inodes that this client has created.
    created: u64,
    /// The recent ones by shard, and their sum.
    recent: BTreeMap<ShardId, u64>,
    recent_sum: u64,
    parents: RecentMap<InodeId, Siblings>,
    hash_credit: u64,
    /// The value of `created` from which the next split is allowed.
    split_at: u64,
    /// The directory whose split is in progress.
    splitting: Option<InodeId>,
    /// Recently committed bytes, less [`LARGE_FILE_BYTES`] for each new file.
    large_bytes: u64,
    reported: RecentMap<InodeId, Nanos>,
}

impl Default for Spread {
    fn default() -> Self {
        Self {
            shard_count: 1,
            created: 0,
            recent: BTreeMap::new(),
            recent_sum: 0,
            parents: RecentMap::new(MAX_PARENTS),
            hash_credit: 0,
            split_at: 0,
            splitting: None,
            large_bytes: 0,
            reported: RecentMap::new(MAX_PARENTS),
        }
    }
}

/// Why a directory is made on the shard.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Placement {
    /// A caller has asked for it, or the parent is being split.
    Free,
    /// Its shard is overloaded, and the credit pays.
    Paid,
    /// The same, and the parent should be split.
    WithSplit,
}

impl Spread {
    fn is_overloaded(&self, shard: ShardId) -> bool {
        let inodes = self.recent.get(&shard).copied().unwrap_or(0);
        // With few shards, even a fair share is above the fraction.
        let is_unfair = inodes * u64::from(self.shard_count) * 4 > self.recent_sum * 5;
        inodes >= OVERLOAD_INODES && inodes * OVERLOAD_DIVISOR > self.recent_sum && is_unfair
    }

    fn note_inode(&mut self, shard: ShardId) {
        self.created += 1;
        self.hash_credit = MAX_HASH_CREDIT.min(self.hash_credit + 1);
        *self.recent.entry(shard).or_default() += 1;
        self.recent_sum += 1;
        if self.recent_sum >= RECENT_INODES {
            self.recent.values_mut().for_each(|inodes| *inodes /= 2);
            self.recent_sum = self.recent.values().sum();
        }
    }

    /// Counts a mutation that has run locally, or is sent to its shard.
    pub fn count(&mut self, op: &MutateOp) {
        match *op {
            MutateOp::Create { parent, .. } => {
                self.large_bytes = self.large_bytes.saturating_sub(LARGE_FILE_BYTES);
                self.note_inode(parent.shard());
            }
            MutateOp::Mkdir { parent, .. } => {
                let Siblings { first_at, count, to_spread } = self.parents.get(parent).copied().unwrap_or_default();
                let first_at = if count == 0 { self.created } else { first_at };
                let to_spread = to_spread.saturating_sub(1);
                self.parents.note(parent, Siblings { first_at, count: count + 1, to_spread });
                self.note_inode(parent.shard());
            }
            MutateOp::Commit { .. } => {
                let bytes = given_bytes(op);
                if bytes >= LEAST_COMMIT_BYTES {
                    self.large_bytes = (RECENT_FILES * LARGE_FILE_BYTES).min(self.large_bytes.saturating_add(bytes));
                }
            }
            _ => {}
        }
    }
}

impl DelegationCache {
    /// Spreads the next subdirectories of `dir` over the shards.
    pub fn spread_below(&mut self, dir: InodeId) {
        self.spread.parents.note(dir, Siblings { to_spread: SUBDIRECTORIES, ..Siblings::default() });
    }

    /// `None` if `op` is no `mkdir`, or may run locally.
    fn placement(&self, op: &MutateOp) -> Option<Placement> {
        let (&MutateOp::Mkdir { parent, .. }, spread) = (op, &self.spread) else { return None };
        let siblings = spread.parents.get(parent)?;
        if siblings.to_spread > 0 || spread.splitting == Some(parent) {
            return Some(Placement::Free);
        }
        if !spread.is_overloaded(parent.shard()) {
            return None;
        }
        let mirror = self.of(parent)?;
        let (attr, partitions) = (mirror.attr(parent)?, mirror.partitions(parent)?);
        let since_first = spread.created - siblings.first_at;
        // The other partitions of a directory get as many subdirectories meanwhile.
        let tree_inodes = since_first.checked_div(siblings.count * partitions)?;
        let subdirectories = u64::from(attr.nlink.saturating_sub(2));
        // Renaming a file in a split directory involves two shards, so one that is mostly files stays whole.
        let is_wide = partitions == 1 && subdirectories >= SPLIT_SUBDIRECTORIES.max(attr.size / 2);
        let may_split = spread.created >= spread.split_at && spread.splitting.is_none();
        if is_wide && may_split && tree_inodes < HASH_PRICE && since_first >= SPLIT_INODES {
            return Some(Placement::WithSplit);
        }
        let reserve = if tree_inodes < HASH_PRICE { HASH_RESERVE } else { 0 };
        (tree_inodes >= LEAST_TREE_INODES && spread.hash_credit >= HASH_PRICE + reserve).then_some(Placement::Paid)
    }

    /// Whether `op` makes a directory that its shard should place.
    pub(super) fn is_placed_by_hash(&self, op: &MutateOp) -> bool {
        self.placement(op).is_some()
    }

    /// Counts a mutation that is sent to its shard.
    pub(super) fn count_fallback(&mut self, op: &MutateOp) {
        if self.placement(op) == Some(Placement::Paid) {
            self.spread.hash_credit -= HASH_PRICE;
        }
        self.spread.count(op);
    }

    /// The directory whose split should be requested before a mutation that cannot run locally at once. After
    /// [`SplitReason::Tree`], call [`Self::end_split`] when the request has ended.
    pub fn begin_split(&mut self, op: &MutateOp, now: Nanos) -> Option<(InodeId, SplitReason)> {
        match *op {
            MutateOp::Mkdir { parent, .. } if self.placement(op) == Some(Placement::WithSplit) => {
                (self.spread.splitting, self.spread.split_at) = (Some(parent), self.spread.created + SPLIT_PRICE);
                Some((parent, SplitReason::Tree))
            }
            MutateOp::Create { parent, .. } if self.spread.large_bytes >= LARGE_FILE_BYTES => {
                let is_reported = self.spread.reported.get(parent).is_some_and(|at| now < at + REPORT_PERIOD_NS);
                if is_reported || self.has_directory(parent) {
                    return None;
                }
                self.spread.reported.note(parent, now);
                Some((parent, SplitReason::LargeFiles))
            }
            _ => None,
        }
    }

    /// Ends the request for the split of a tree.
    pub fn end_split(&mut self) {
        self.spread.splitting = None;
    }
}
