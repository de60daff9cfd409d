//! Quota definitions, which shard 0 stores, and the per-shard budgets that enforce them.
//!
//! Each shard counts every owner's usage, and allows growth only within its *budget*, a share of the owner's quota. The
//! leader of shard 0 distributes the budgets. It polls each shard for usage and demand, and moves unused budget to
//! where it is needed, so that the budgets never add up to more than the quota.

use forebay_types::{InodeId, OverSince, Owner, Quota, Space};
use serde::{Deserialize, Serialize};

/// A shard's budget for one resource: bytes or inodes.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Allowance {
    /// The highest usage allowed in the shard.
    pub up_to: u64,
    /// Whether no more budget is available. If so, exceeding `up_to` fails with
    /// [`Errno::Quota`](forebay_types::Errno::Quota). Otherwise the caller should retry shortly.
    pub is_last: bool,
}

/// A shard's budget for one owner. `None` means unlimited.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct Budget {
    pub bytes: Option<Allowance>,
    pub inodes: Option<Allowance>,
}

/// A quota as stored by shard 0.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct QuotaState {
    pub owner: Owner,
    /// The limits; `None` if the quota was removed and some shards still have budgets for it.
    pub quota: Option<Quota>,
    /// When the owner exceeded its soft limits.
    pub over: OverSince,
    /// For a directory quota, whether it has been propagated to everything below the directory.
    pub is_whole: bool,
}

/// An owner's usage and budget in one shard.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct OwnerUsage {
    /// Current usage.
    pub used: Space,
    /// The budget and its sequence number; `None` if the shard knows of no quota for the owner.
    pub budget: Option<(u64, Budget)>,
    /// The usage that recent requests would have reached if the budget had not blocked them; zero for a resource
    /// without such demand.
    pub wanted: Space,
}

/// Changes to quotas (superuser only).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum QuotaChange {
    /// Set or replace an owner's quota. Sent to shard 0.
    Set {
        owner: Owner,
        /// The limits.
        quota: Quota,
    },
    /// Record that a directory quota has been propagated to everything below the directory. Sent to shard 0.
    Whole {
        /// The directory.
        owner: Owner,
    },
    /// Remove an owner's quota. Sent to shard 0.
    Unset { owner: Owner },
    /// Record when an owner exceeded its soft limits. Sent to shard 0.
    Over {
        owner: Owner,
        /// When each limit was exceeded.
        over: OverSince,
    },
    /// Delete the record of a removed quota, once no shard has a budget for it. Sent to shard 0.
    Forget { owner: Owner },
    /// Set this shard's budget for an owner. Fails with [`Errno::Again`](forebay_types::Errno::Again) if the budget has
    /// changed since `after`.
    Share {
        owner: Owner,
        /// Sequence number of the budget that this replaces; 0 if there was none.
        after: u64,
        /// The new budget, or `None` to remove it.
        budget: Option<Budget>,
    },
    /// Charge an inode to another quota directory. Does nothing if it is already charged to `to`, and fails with
    /// [`Errno::Exists`](forebay_types::Errno::Exists) if it is charged to neither `from` nor `to`.
    Assign {
        ino: InodeId,
        /// Its current quota directory, if any.
        from: Option<InodeId>,
        /// Its new quota directory, if any.
        to: Option<InodeId>,
    },
}
