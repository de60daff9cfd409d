//! Moving data between hot and warm drives.

use forebay_types::{FsId, InodeId, ShardId, StripeId};
use serde::{Deserialize, Serialize};

use crate::map::DriveClass;

/// The most stripes in one [`DataMove`].
pub const STRIPES_PER_MOVE: usize = 4096;

/// What a [task of the warm tier](super::TaskSpec::Warm) does.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum WarmStep {
    /// Move everything below a directory to the warm drives. Fails if some of it stays hot.
    Demote(InodeId),
    /// Move the files that the policy finds idle there, and then the coldest ones until this many bytes have left.
    ApplyPolicy(u64),
    /// Evict the policy's coldest files until this many bytes have left the warm drives.
    Evict(u64),
}

/// Data for a shard's leader to rewrite. Data goes to the warm drives only if no other live file has it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DataMove {
    /// The shard that has allocated the stripes.
    pub shard: ShardId,
    pub fs: FsId,
    /// Where the data goes.
    pub to: DriveClass,
    /// Whether jobs wait for it, so that no rate limit applies.
    pub is_awaited: bool,
    /// The stripes. Without any, the leader chooses some with data that only snapshots of the filesystem have.
    pub stripes: Vec<StripeId>,
    /// The files whose data in those stripes is meant.
    pub files: Vec<InodeId>,
}

/// The result of a [`DataMove`], which ends after some seconds.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct DataMoved {
    /// The stored bytes that have moved, without parity.
    pub bytes: u64,
    /// The stripes that must be asked for again.
    pub unfinished: Vec<StripeId>,
    /// The stripes in which data of the files stays: other files share it, or it cannot be rewritten now.
    pub kept: Vec<StripeId>,
}
