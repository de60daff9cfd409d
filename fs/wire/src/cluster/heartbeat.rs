//! What a host tells the cluster group about itself.

use forebay_types::{DriveId, Epoch, HostId, PgId, SessionId, ShardId};
use serde::{Deserialize, Serialize};

use crate::chunk::DriveStats;

/// A host's periodic liveness and status report.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Heartbeat {
    pub host: HostId,
    /// Map epoch it has.
    pub epoch: Epoch,
    pub drives: Vec<DriveStats>,
    /// Sessions for which the shards it leads keep state.
    pub sessions: Vec<SessionId>,
    /// The shards it has replicas of.
    pub replicas: Vec<ReplicaStatus>,
    /// Recent flush latency of its metadata store, in microseconds; 0 if there was no flush.
    pub flush_us: u32,
    /// Recent reply latency of each other host, in microseconds; [`super::NO_ANSWER_US`] for an unresponsive host.
    pub answers_us: Vec<(HostId, u32)>,
    /// Rebuild progress of moving slots in the shards it leads; at most [`super::REBUILDS_PER_HEARTBEAT`] entries.
    pub rebuilds: Vec<SlotProgress>,
    /// Number of degraded stripes in each shard it leads.
    pub lacking: Vec<(ShardId, u64)>,
}

/// A shard's progress in rebuilding its chunks on the new drive of a slot.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SlotProgress {
    pub shard: ShardId,
    /// The placement group.
    pub pg: PgId,
    /// The slot.
    pub index: u8,
    /// The epoch at which the slot was assigned to the drive.
    pub since: Epoch,
    /// Bytes of chunks already on the drive.
    pub done_bytes: u64,
    /// Total bytes of chunks to rebuild; 0 until they are counted.
    pub total_bytes: u64,
    /// Whether the drive has all of the shard's chunks, and the shard no longer accepts other drives' receipts for the
    /// slot.
    pub whole: bool,
    /// Why the rebuild is stalled; empty if it is not.
    pub reason: String,
}

/// A host's replica of a metadata shard.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ReplicaStatus {
    pub shard: ShardId,
    /// Whether this replica leads it.
    pub leads: bool,
    /// The term it is in.
    pub term: u64,
    /// Index of the last entry it has applied.
    pub applied: u64,
    /// Index of the last entry in its log.
    pub last: u64,
    /// The voting members, as known to this replica.
    pub voters: Vec<HostId>,
    /// The hosts that are catching up.
    pub learners: Vec<HostId>,
}

/// A drive that a host reports as broken.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DriveFailure {
    pub drive: DriveId,
    /// The operating system's error message.
    pub reason: String,
}
