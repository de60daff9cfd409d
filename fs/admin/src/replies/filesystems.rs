//! Replies about filesystems, their quotas and their snapshots.

use schemars::JsonSchema;
use serde::Serialize;

use crate::status::{Capacity, Tier, Usage};

/// A filesystem in the list.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct ListedFilesystem {
    /// Its id.
    pub id: u32,
    /// Its name.
    pub name: String,
    /// The compression of new data.
    pub compression: String,
    /// Zero while it is being deleted or restored.
    #[serde(flatten)]
    pub usage: Usage,
    /// Whether it is being deleted.
    pub deleting: bool,
    /// Whether it is being restored or cloned.
    pub restoring: bool,
    /// Whom it belongs to.
    #[serde(flatten)]
    pub owner: super::access::Owner,
}

/// A filesystem with its space and its tiers.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct FilesystemDetails {
    /// Its id.
    pub id: u32,
    /// Its name.
    pub name: String,
    /// The compression of new data.
    pub compression: String,
    /// Number of its clients' sessions; absent if the cluster did not report them.
    pub sessions: Option<usize>,
    /// What it uses.
    #[serde(flatten)]
    pub usage: Usage,
    /// The size of the hot tier, or the capacity if that is less.
    pub total_bytes: Option<u64>,
    /// How much of that is free.
    pub free_bytes: Option<u64>,
    /// Its cold tiers.
    pub tiers: Vec<Tier>,
    /// The space that all filesystems share.
    #[serde(skip)]
    pub hot_tier: Option<Capacity>,
    /// Whom it belongs to.
    #[serde(flatten)]
    pub owner: super::access::Owner,
}

/// A new filesystem.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct CreatedFilesystem {
    /// Its id.
    pub id: u32,
    /// Its name.
    pub name: String,
    /// The compression of its data.
    pub compression: String,
    /// The limit on its hot data.
    pub capacity_bytes: Option<u64>,
    /// Whom it belongs to.
    #[serde(flatten)]
    pub owner: super::access::Owner,
}

/// The settings of a filesystem that were changed.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct UpdatedFilesystem {
    /// Its name.
    pub name: String,
    /// The compression of new data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compression: Option<String>,
    /// The limit on its hot data; null for none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capacity_bytes: Option<Option<u64>>,
    /// Which writes share equal blocks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dedup: Option<forebay_wire::meta::dedup::DedupMode>,
}

/// A filesystem that was deleted.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct DeletedFilesystem {
    /// Its id.
    pub id: u32,
    /// Its name.
    pub name: String,
    /// Evicted objects that were deleted with it.
    pub deleted_objects: u64,
}

/// The result of a metadata check.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Fsck {
    /// Inodes checked.
    pub inodes: u64,
    /// Directory entries checked.
    pub names: u64,
    /// Shards checked.
    pub shards: usize,
    /// False if shard leaders kept changing.
    pub complete: bool,
    /// Inodes that kept changing, and so were not checked.
    pub in_use: usize,
    /// Findings that were repaired.
    pub repaired: usize,
    /// What is wrong.
    pub findings: Vec<FsckFinding>,
}

/// A fault in the metadata.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct FsckFinding {
    /// Its description.
    pub what: String,
    /// The inode that it concerns.
    pub inode: Option<u64>,
    /// That inode's path.
    pub path: Option<String>,
    /// Whether it was repaired.
    pub repaired: bool,
}

/// The limits of a quota. Null means no limit.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct QuotaLimits {
    /// Bytes that cannot be exceeded.
    pub hard_bytes: Option<u64>,
    /// Bytes that can be exceeded for the grace period.
    pub soft_bytes: Option<u64>,
    /// Files and directories that cannot be exceeded.
    pub hard_files: Option<u64>,
    /// Files and directories that can be exceeded for the grace period.
    pub soft_files: Option<u64>,
    /// The grace period.
    pub grace_seconds: u32,
}

/// An owner's usage and quota.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct QuotaUsage {
    /// A user, group, directory or job.
    pub owner: String,
    /// Its hot bytes.
    pub used_bytes: u64,
    /// Bytes that compression saves.
    pub saved_bytes: u64,
    /// Its files and directories.
    pub used_files: u64,
    /// Its quota.
    pub limits: Option<QuotaLimits>,
    /// Whether every shard applies the quota.
    pub in_force: bool,
    /// Whether everything below a directory has been counted.
    pub complete: bool,
    /// When it exceeded the soft limit on bytes, in seconds since 1970.
    pub bytes_over_soft_since: Option<i64>,
    /// The same for files.
    pub files_over_soft_since: Option<i64>,
    /// Whether a change of its quota has not reached every shard yet.
    #[serde(skip)]
    pub is_changing: bool,
}

/// A quota that was set or removed.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct ChangedQuota {
    /// A user, group, directory or job.
    pub owner: String,
    /// The new limits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limits: Option<QuotaLimits>,
    /// Files and directories that now count for a directory's quota.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub counted: Option<u64>,
}

/// A snapshot.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Snapshot {
    /// Its id.
    pub id: u32,
    /// Its filesystem.
    pub filesystem: String,
    /// Its name.
    pub name: String,
    /// When it was taken, in seconds since 1970.
    pub time_s: i64,
}

/// A snapshot in the list.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct ListedSnapshot {
    /// Which one.
    #[serde(flatten)]
    pub snapshot: Snapshot,
    /// Whether it is being created, ready, being deleted, or incomplete after a recovery.
    pub state: String,
    /// The schedule that has taken it.
    pub schedule: Option<String>,
    /// Hot bytes that its deletion would free.
    pub exclusive_bytes: u64,
    /// The jobs that hold it.
    pub jobs: Vec<u32>,
}

/// A schedule of snapshots.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Schedule {
    /// Its name.
    pub name: String,
    /// The interval.
    pub every_s: u64,
    /// How many snapshots it keeps.
    pub keep: u32,
}

/// A filesystem that was created from a snapshot.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct ClonedFilesystem {
    /// Its id.
    pub id: u32,
    /// Its name.
    pub name: String,
    /// The snapshot's filesystem.
    pub filesystem: String,
    /// The snapshot's name.
    pub snapshot: String,
}

/// A node whose silent mounts were given up.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct ForgottenNode {
    /// Its name.
    pub node: String,
    /// How many sessions have ended.
    pub sessions: u64,
}
