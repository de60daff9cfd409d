//! The cluster group's report on the cluster's health.

use forebay_types::{DriveId, HostId, SessionId, ShardId};
use serde::{Deserialize, Serialize};

use super::{ReplicaStatus, SlotProgress};
use crate::chunk::DriveStats;
use crate::map::ClusterMap;

/// Health of the cluster.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ClusterStatus {
    pub map: ClusterMap,
    /// Last reported state of every drive that has reported.
    pub drives: Vec<DriveStats>,
    /// Client sessions: id, client's host name, filesystem, milliseconds since the last renewal.
    pub sessions: Vec<(SessionId, String, String, u64)>,
    /// Last reported metadata replicas of each host.
    pub replicas: Vec<(HostId, Vec<ReplicaStatus>)>,
    /// Lost redundancy and rebuild progress.
    pub rebuild: RebuildStatus,
}

/// The state of rebuilds across the cluster.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct RebuildStatus {
    /// Moving slots, as reported by the shard leaders.
    pub slots: Vec<SlotProgress>,
    /// Number of degraded stripes per shard.
    pub lacking: Vec<(ShardId, u64)>,
    /// Recent rebuild rate, in chunk bytes written to new drives per second.
    pub bytes_per_sec: u64,
    /// Drives whose slots have not been reassigned yet.
    pub waiting: Vec<Waiting>,
    /// Shards whose leaders have not reported their degraded stripes to the cluster group's current leader.
    pub unheard: Vec<ShardId>,
}

/// A drive that is down or leaving the cluster, and still has slots.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Waiting {
    pub drive: DriveId,
    /// Number of its slots.
    pub slots: u32,
    /// Why they have not been reassigned.
    pub what: WaitsFor,
}

/// Why the slots of a down or leaving drive have not been reassigned.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum WaitsFor {
    /// The drive may still return within the rebuild delay.
    Return {
        /// Remaining delay, in milliseconds.
        left_ms: u64,
    },
    /// There is no target: every live host already has a drive in the same placement groups.
    Spare,
}
