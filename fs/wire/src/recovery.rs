//! The steps of `forebay cluster recover`. Each host serves them itself, since the cluster group may have no leader.
//!
//! Every host finishes a step before any begins the next. A recovery that was interrupted starts again with the first.

use forebay_types::{HostId, LogPosition, ShardId};
use serde::{Deserialize, Serialize};

use crate::map::ClusterMap;

/// A step. Each returns [`ClusterReply::Replicas`](crate::cluster::ClusterReply::Replicas).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum RecoveryStep {
    /// Change nothing.
    Inspect,
    /// Stop all replicas, so that their logs no longer change.
    Suspend,
    /// Make each of the order's replicas the only member of its group.
    Promote(Box<RecoveryOrder>),
    /// Erase all other replicas, adopt the map, and serve again.
    Resume(Box<RecoveryOrder>),
}

/// One host's part in a recovery.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct RecoveryOrder {
    /// The receiver's id.
    pub host: HostId,
    /// The map after the recovery.
    pub map: ClusterMap,
    /// The shards whose new groups start from this host's replica.
    pub shards: Vec<ShardId>,
    /// The first term of the new groups.
    pub term: u64,
    /// Whether committed changes may be lost. All sessions then end, because their caches may hold such changes.
    pub is_lossy: bool,
}

/// A replica that has a state, as its host has stored it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct StoredReplica {
    pub shard: ShardId,
    /// The highest term that it has seen.
    pub term: u64,
    /// The last entry of its log.
    pub last: LogPosition,
    /// The voters of its group.
    pub voters: Vec<HostId>,
}
