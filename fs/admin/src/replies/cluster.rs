//! Replies about hosts, drives, keys and settings.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;

/// The hosts' counters since they started.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Counters {
    /// Each host's.
    pub hosts: Vec<HostCounters>,
    /// The sums over the hosts that have replied, by name.
    pub total: BTreeMap<String, u64>,
    /// Bytes that the metadata stores have written for each byte put.
    pub store_write_amplification: Option<f64>,
    /// Bytes that cleaning and compaction have copied for each byte written.
    pub drive_copied_per_written: Option<f64>,
}

/// One host's counters.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct HostCounters {
    /// The host's id.
    pub id: u32,
    /// Its name.
    pub name: String,
    /// Its counters, by name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub counts: Option<BTreeMap<String, u64>>,
    /// Bytes that its metadata store has written for each byte put.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store_write_amplification: Option<Option<f64>>,
    /// Why it has not replied.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The settings of background work. Rates are for each host.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Settings {
    /// How long a host or drive may be down before its chunks are rebuilt.
    pub rebuild_delay_ms: u64,
    /// The rate of rebuilds.
    pub rebuild_bytes_per_sec: u64,
    /// The interval between scrubs; 0 for never.
    pub scrub_every_ms: u64,
    /// The rate of scrubs.
    pub scrub_bytes_per_sec: u64,
    /// The rate of defragmentation and stripe rewrites.
    pub pack_bytes_per_sec: u64,
    /// The difference in fullness at which drives are balanced; 0 for never.
    pub balance_above_percent: u8,
    /// The part of each drive that is reserved for rebuilds.
    pub spare_percent: u8,
    /// The erasure code, as in `4+2`.
    pub geometry: String,
    /// The work that is paused.
    pub paused: Vec<forebay_wire::details::BackgroundWork>,
}

/// The end of an upgrade.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct FinishedUpgrade {
    /// The cluster's level.
    pub level: u32,
    /// False if the cluster had that level already.
    pub changed: bool,
}

/// Hosts whose rack has been set.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct HostRack {
    /// Their names.
    pub names: Vec<String>,
    /// Their rack; null if they have none.
    pub rack: Option<String>,
}

/// Whether a host or a rack may be stopped.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct OkToStop {
    /// Its name.
    pub name: String,
    /// Whether it may.
    pub ok: bool,
    /// Why not.
    pub reasons: Vec<String>,
}

/// A host that was added or has moved.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct HostAddress {
    /// Its id.
    pub id: u32,
    /// Its name.
    pub name: String,
    /// Its address.
    pub address: String,
}

/// A host whose drain has begun or was cancelled.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct HostDrain {
    /// Its name.
    pub name: String,
    /// Whether it is being drained.
    pub draining: bool,
    /// The erasure code of new data; null while too few hosts are up.
    pub writable_geometry: Option<String>,
    /// Whether too few other hosts are up to take its metadata replicas.
    #[serde(skip)]
    pub lacks_hosts: bool,
}

/// A drive. Its figures are null until its host has reported them.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct DriveDetails {
    /// Its id.
    pub id: u32,
    /// The name of its host.
    pub host: Option<String>,
    /// The id in its superblock.
    pub uuid: String,
    /// Its path on its host.
    pub path: Option<String>,
    /// Its state in words.
    pub state: String,
    /// The tier that it belongs to.
    pub class: forebay_wire::map::DriveClass,
    /// Whether it is being drained.
    pub draining: bool,
    /// Its size.
    pub capacity_bytes: u64,
    /// Bytes of its chunks.
    pub live_bytes: Option<u64>,
    /// Its free space.
    pub free_bytes: Option<u64>,
    /// Number of its chunks.
    pub chunks: Option<u64>,
    /// Chunks that were found corrupt.
    pub corrupt_chunks: Option<u64>,
    /// Mean time of a write.
    pub write_us: Option<u64>,
    /// Mean time of a read.
    pub read_us: Option<u64>,
    /// Why it has failed; empty if it works.
    pub failure: Option<String>,
}

/// A drive that was added.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct AddedDrive {
    /// Its id.
    pub id: u32,
    /// The id in its superblock.
    pub uuid: String,
}

/// A drive that was removed, or whose drain has begun or was cancelled.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct ChangedDrive {
    /// Its id.
    pub drive: u32,
    /// Whether it is being drained.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub draining: Option<bool>,
}

/// The cluster keys.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Keys {
    /// Those in this machine's file.
    pub keys: Vec<Key>,
    /// Those of each host.
    pub hosts: Vec<HostKeys>,
    /// The line that makes a credential's file trust the current key. It is no secret.
    pub host_line: String,
}

/// A key of this machine's file.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Key {
    /// Its fingerprint.
    pub fingerprint: String,
    /// Whether new connections use it.
    pub current: bool,
    /// Whether it is safe to make it the current one.
    pub can_promote: bool,
    /// Whether it is safe to remove it.
    pub can_retire: bool,
    /// Why it cannot be promoted yet.
    #[serde(skip)]
    pub promotion_obstacle: Option<String>,
    /// Why it cannot be retired yet.
    #[serde(skip)]
    pub retirement_obstacle: Option<String>,
}

/// A host's keys.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct HostKeys {
    /// The host's name.
    pub name: String,
    /// Null if it has not replied.
    pub keys: Option<Vec<HeldKey>>,
    /// Why it has not replied, or cannot read its key file.
    pub error: Option<String>,
}

/// A key that a host accepts.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct HeldKey {
    /// Its fingerprint.
    pub fingerprint: String,
    /// Whether it is the host's current key.
    pub current: bool,
    /// Incoming connections that use it.
    pub connections: u32,
    /// Names of some of their callers.
    pub peers: Vec<String>,
}

/// The scrubs of all hosts.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Scrub {
    /// False if a host has found damage or has not replied.
    pub clean: bool,
    /// Each host's.
    pub hosts: Vec<HostScrub>,
}

/// One host's scrubs.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct HostScrub {
    /// The host's name.
    pub name: String,
    /// Its address.
    pub address: String,
    /// Its last finished pass.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last: Option<Option<ScrubPass>>,
    /// Its running pass.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub current: Option<Option<ScrubPass>>,
    /// What it has found in metadata and cold data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub findings: Option<ScrubFindings>,
    /// Why it has not replied.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// A pass over a host's chunks.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct ScrubPass {
    /// When it began, in seconds since 1970.
    pub begun_s: i64,
    /// Its duration.
    pub took_ms: u64,
    /// Chunks read.
    pub chunks: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Chunks with a wrong checksum.
    pub damaged: u64,
    /// Chunks that are missing.
    pub absent: u64,
    /// What it could not check.
    pub left_out: Vec<String>,
}

/// A scrub's checks of metadata and cold data.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct ScrubFindings {
    /// Shards whose replicas were compared.
    pub shards: u64,
    /// Cold extents read.
    pub cold_extents: u64,
    /// Uploads checked.
    pub uploads: u64,
    /// What is wrong.
    pub damage: Vec<ScrubDamage>,
}

/// One kind of damage.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct ScrubDamage {
    /// The code of its alert.
    pub code: String,
    /// How often it was found.
    pub count: u64,
    /// Some of the places.
    pub examples: Vec<String>,
    /// What to do.
    pub remedy: String,
}
