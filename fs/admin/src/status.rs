//! The state of a cluster, its cold tiers and its stager as one typed value.
//!
//! [`collect`] takes one snapshot, and a [`Collector`] takes them repeatedly. Neither fails: every request has a
//! timeout, and a part that does not respond is described by its `error` field.

mod background;
mod cluster;
mod collector;
pub mod margin;
mod probe;
pub mod slots;
mod stager;

use forebay_wire::report::HostReport;
use forebay_wire::stats::HostStats;
use schemars::JsonSchema;
use serde::Serialize;

pub use self::background::{Background, Progress, Rewrite};
pub use self::collector::{Collector, collect, collect_hosts};
pub(crate) use self::probe::SAMPLING_CLIENT;
pub use self::probe::{filesystem_usage, reserved_bytes, tier_status};
pub use self::probe::{host_report, storage_status};
pub use self::stager::{ParkedOutput, Stager, StagingJob};

/// A snapshot of the whole installation.
#[derive(Clone, PartialEq, Debug, Default, Serialize, JsonSchema)]
pub struct Status {
    /// When the snapshot was taken, in milliseconds since 1970.
    pub time_ms: u64,
    /// How long ago that was when the API replied, by the clock of the admin daemon.
    pub age_ms: u64,
    /// The verdict: the severity of the worst alert.
    pub health: Health,
    /// The cluster's name; empty if no host responded.
    pub cluster: String,
    /// The version of the cluster map.
    pub epoch: u64,
    /// The erasure code while every host is up, as in `4+2`.
    pub geometry: String,
    /// The cluster's level; absent if the cluster did not report it.
    pub level: Option<u32>,
    /// Why the cluster did not report its state. Hosts, drives, filesystems and tiers then come from the last known map,
    /// without any measurement.
    pub error: Option<ClusterFailure>,
    /// The storage hosts.
    pub hosts: Vec<Host>,
    /// Their drives.
    pub drives: Vec<Drive>,
    /// The space of the hot tier; absent until half of the drives that are up have reported.
    pub capacity: Option<Capacity>,
    /// The same for the warm drives; absent if none is up.
    pub warm_capacity: Option<Capacity>,
    /// Lost redundancy and rebuild progress; absent if the cluster did not report its state.
    pub redundancy: Option<Redundancy>,
    /// The racks that hosts have been put into.
    pub racks: Vec<Rack>,
    /// The work in the background, other than rebuilds.
    pub background: Background,
    /// The filesystems.
    pub filesystems: Vec<Filesystem>,
    /// Their cold tiers.
    pub tiers: Vec<Tier>,
    /// The stager; absent if none is configured.
    pub stager: Option<Stager>,
    /// Why the admin daemon cannot deliver events to the webhook. Only that daemon's own status has it.
    pub webhook_error: Option<String>,
    /// When the API's certificate expires, in seconds since 1970. Only that daemon's own status has it.
    pub certificate_end_s: Option<i64>,
    /// Number of client sessions; absent if the cluster did not report its state.
    pub sessions: Option<usize>,
}

impl Status {
    /// Returns why the cluster serves nothing, if its level is too low. The hosts then report only their versions.
    pub fn upgrade_outage(&self) -> Option<String> {
        self.level.and_then(crate::upgrade::outage)
    }

    /// Whether the cluster has reported its state, and its hosts and filesystems could be asked for theirs.
    pub(crate) fn is_complete(&self) -> bool {
        self.error.is_none() && self.upgrade_outage().is_none()
    }

    /// Returns the counters of the hosts that responded, for [`crate::rates::between`].
    pub fn counters(&self) -> Vec<HostStats> {
        self.hosts.iter().filter_map(|host| host.counters.clone()).collect()
    }

    /// The degraded stripes that no rebuild can repair, because too few of their chunks are left.
    pub fn lost_stripes(&self) -> u64 {
        let counters = self.hosts.iter().filter_map(|host| host.counters.as_ref());
        counters.map(|counters| counters.get(forebay_cluster::LOST_STRIPES)).sum()
    }
}

/// What to do about [lost stripes](Status::lost_stripes). A file can still be read if its own chunks are left.
pub const LOST_DATA_REMEDY: &str =
    "'forebay fsck FS' lists the files: copy those that can still be read, then remove or replace them all";

/// The verdict on an installation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    /// No alert above `info`.
    #[default]
    Ok,
    /// Something needs attention.
    Warning,
    /// Data is unavailable or at risk, or work has stopped.
    Critical,
}

impl Health {
    /// The word that JSON uses.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

/// Why the cluster did not report its state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct ClusterFailure {
    /// The error message.
    pub reason: String,
    /// Whether hosts responded but rejected the caller's key or protocol version. The cluster itself may be healthy.
    pub rejected: bool,
}

/// A storage host.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, JsonSchema)]
pub struct Host {
    /// Its id.
    pub id: u32,
    /// Its name.
    pub name: String,
    /// Where it listens.
    pub address: String,
    /// Its rack.
    pub rack: Option<String>,
    /// Whether the cluster counts it as up. If the cluster did not report its state: whether the host responded.
    pub up: bool,
    /// Whether its data is being moved to other hosts.
    pub draining: bool,
    /// Whether it is much slower than the other hosts.
    pub slow: bool,
    /// Number of its drives.
    pub drives: usize,
    /// Size of its drives, parity included.
    pub capacity_bytes: u64,
    /// Free space on those of its drives that have reported, parity included; absent if none has, or it is down.
    pub free_bytes: Option<u64>,
    /// Number of metadata shards that it leads; absent if the cluster did not report its state.
    pub leads: Option<usize>,
    /// The version of its `forebayd`.
    pub version: Option<String>,
    /// The highest cluster level that it supports.
    pub level: Option<u32>,
    /// How far its clock is ahead of the clock of the machine that took the snapshot.
    pub clock_offset_ms: Option<i64>,
    /// Time since its `forebayd` started.
    pub uptime_s: Option<u64>,
    /// Why it did not respond to a direct request.
    pub error: Option<String>,
    /// Its counters.
    #[serde(skip)]
    pub counters: Option<HostStats>,
    /// The size of the filesystem that holds its metadata.
    pub metadata_disk_bytes: Option<u64>,
    /// The free space there.
    pub metadata_free_bytes: Option<u64>,
    /// Its own report.
    #[serde(skip)]
    pub report: Option<HostReport>,
}

/// Hosts that may fail together.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, JsonSchema)]
pub struct Rack {
    /// Its name.
    pub name: String,
    /// The names of its hosts.
    pub hosts: Vec<String>,
    /// Whether all data and metadata would stay available if it failed now.
    pub may_fail: bool,
    /// Whether that is not so because of where data or metadata is placed, even with all other hosts up.
    pub holds_too_much: bool,
}

/// A drive.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, JsonSchema)]
pub struct Drive {
    /// Its id.
    pub id: u32,
    /// The name of its host.
    pub host: String,
    /// Its condition.
    pub state: DriveCondition,
    /// The tier that it belongs to.
    pub class: forebay_wire::map::DriveClass,
    /// Whether its data is being moved to other drives.
    pub draining: bool,
    /// Its size.
    pub capacity_bytes: u64,
    /// Bytes of live chunks; absent until it has reported, and while its host is down.
    pub live_bytes: Option<u64>,
    /// Bytes available for new chunks; absent until it has reported, and while its host is down.
    pub free_bytes: Option<u64>,
    /// Whether it has no room for ordinary writes.
    pub full: bool,
    /// Corrupt chunks that are not repaired yet.
    pub damaged_chunks: u64,
    /// Why it has failed.
    pub failure: Option<String>,
    /// The identity in its superblock.
    pub uuid: String,
    /// Its block device or file, if its host responds.
    pub path: Option<String>,
}

/// The condition of a drive.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum DriveCondition {
    /// In service and healthy.
    #[default]
    Up,
    /// Much slower than the other drives.
    Slow,
    /// It repeatedly corrupts data.
    Damaging,
    /// Its host is down.
    Down,
    /// Its host reports it as broken.
    Failed,
    /// The cluster did not report its state.
    Unknown,
}

/// The space of a class of drives, as `df` shows it for the hot ones: the file data that their placement groups can hold.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, JsonSchema)]
pub struct Capacity {
    /// Its size.
    pub total_bytes: u64,
    /// The part in use.
    pub used_bytes: u64,
    /// The free part.
    pub free_bytes: u64,
    /// The part of `used_bytes` that `fallocate` has reserved, and that is not written yet.
    pub reserved_bytes: u64,
    /// The space that is promised to clients and to the scratch of jobs.
    pub granted_bytes: u64,
    /// The part of that which silent nodes hold. Only this part counts in `used_bytes`.
    pub silent_granted_bytes: u64,
    /// How fast the used part changes; absent until snapshots have been taken for 10 minutes.
    pub trend: Option<Trend>,
}

impl Capacity {
    /// Counts space that `fallocate` has reserved as used. The drives themselves report it as free.
    #[must_use]
    pub fn with_reserved(self, bytes: u64) -> Self {
        let reserved_bytes = bytes.min(self.free_bytes);
        let (used_bytes, free_bytes) = (self.used_bytes + reserved_bytes, self.free_bytes - reserved_bytes);
        Self { used_bytes, free_bytes, reserved_bytes, ..self }
    }

    /// Adds the promises in the counters of the cluster group's leader.
    fn with_promises(self, hosts: &[Host]) -> Self {
        let most = |name| hosts.iter().flat_map(|host| &host.counters).map(|all| all.get(name)).max().unwrap_or(0);
        let granted_bytes = most(forebay_wire::stats::GRANTED_BYTES);
        let silent_granted_bytes = most(forebay_wire::stats::SILENT_GRANTED_BYTES);
        let free_bytes = self.free_bytes.saturating_sub(silent_granted_bytes);
        Self { used_bytes: self.total_bytes - free_bytes, free_bytes, granted_bytes, silent_granted_bytes, ..self }
            .with_reserved(most(forebay_wire::stats::RESERVED_BYTES))
    }

    /// The part in use, from 0 to 100.
    pub fn used_percent(&self) -> f64 {
        if self.total_bytes == 0 { 0.0 } else { self.used_bytes as f64 * 100.0 / self.total_bytes as f64 }
    }
}

/// The recent change of the used space.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, JsonSchema)]
pub struct Trend {
    /// The period over which it was measured: from 10 minutes to an hour.
    pub window_s: u64,
    /// The growth; negative if space was freed.
    pub bytes_per_sec: f64,
    /// Time until no space is left at this rate; absent if the used space does not grow.
    pub full_in_s: Option<u64>,
}

/// Lost redundancy and rebuild progress.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, JsonSchema)]
pub struct Redundancy {
    /// Whether all file data has its full redundancy.
    pub whole: bool,
    /// Stripes that were written without some of their chunks.
    pub degraded_stripes: u64,
    /// Placement groups that have too few drives up to read their data.
    pub unreadable_groups: usize,
    /// Placement groups whose data would be unreadable after one more failure, because drives are down.
    pub exposed_groups: usize,
    /// Whether enough hosts are up to write.
    pub writable: bool,
    /// Metadata shards without a leader.
    pub leaderless_shards: usize,
    /// Hosts that are missing for a full set of metadata replicas.
    pub metadata_hosts_missing: usize,
    /// Metadata shards with fewer replicas than their hosts should have, because the others are still being copied.
    pub copying_shards: usize,
    /// Hosts that are up, and have a metadata replica that applies no entries.
    pub stalled_hosts: Vec<String>,
    /// How many more hosts can fail, whichever they are.
    pub tolerated_failures: usize,
    /// Drives that are down, and are rebuilt unless they return within the rebuild delay.
    pub awaited_drives: usize,
    /// Drives whose data cannot move, because every live host already holds a chunk of the same stripes.
    pub blocked_drives: usize,
    /// A host whose data could not be rebuilt if it failed, because the other hosts lack the space.
    pub no_room_for_host: Option<String>,
    /// If stripes span all hosts: a drive whose data the other drives of its host could not take.
    pub no_room_for_drive: Option<u32>,
    /// Whether there are enough racks, with enough hosts, for any one rack to fail.
    pub racks_suffice: bool,
    /// The erasure code with the least parity, and then the fewest data chunks, that still holds data.
    pub weakest_geometry: Option<String>,
    /// The running rebuild.
    pub rebuild: Option<Rebuild>,
}

/// The progress of a rebuild.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, JsonSchema)]
pub struct Rebuild {
    /// Bytes rebuilt.
    pub done_bytes: u64,
    /// Bytes to rebuild in all.
    pub total_bytes: u64,
    /// The recent rate.
    pub bytes_per_sec: u64,
    /// Estimated time left.
    pub eta_s: Option<u64>,
    /// Why a part of it is stalled.
    pub stalled: Option<String>,
}

/// A filesystem.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, JsonSchema)]
pub struct Filesystem {
    /// Its id.
    pub id: u32,
    /// Its name.
    pub name: String,
    /// The compression of new data: `none`, `lz4` or `zstd`.
    pub compression: String,
    /// Number of client sessions on it; absent if the cluster did not report its state.
    pub sessions: Option<usize>,
    /// What its files use; absent if that was not measured.
    pub usage: Option<Usage>,
    /// Why the usage could not be measured.
    pub error: Option<String>,
    /// Why the last pass of its tiering policy has left files hot.
    pub policy_error: Option<String>,
    /// Why another cluster could delete the upload from which it was downloaded.
    pub unclaimed_upload: Option<String>,
    /// The manifest of a download into it that is running, or was interrupted.
    pub unfinished_download: Option<String>,
    /// The restore or clone into it that a recovery could not finish.
    pub partial_restore: Option<String>,
}

/// What the files of a filesystem use.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, JsonSchema)]
pub struct Usage {
    /// Bytes of file data.
    pub used_bytes: u64,
    /// The part that is on the drives.
    pub hot_bytes: u64,
    /// The part that is only in a cold tier.
    pub cold_bytes: u64,
    /// Bytes that compression saves.
    pub saved_bytes: u64,
    /// Which writes share equal blocks.
    pub dedup: forebay_wire::meta::dedup::DedupMode,
    /// Written bytes that deduplication found stored already. Deleting files does not lower it.
    pub deduplicated_bytes: u64,
    /// Blocks in the deduplication index.
    pub indexed_blocks: u64,
    /// Number of files and directories.
    pub used_files: u64,
    /// The filesystem's capacity, which limits `hot_bytes`; absent if it has none.
    pub capacity_bytes: Option<u64>,
}

/// A cold tier.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, JsonSchema)]
pub struct Tier {
    /// Its id.
    pub id: u32,
    /// The name of its filesystem.
    pub filesystem: String,
    /// Its name.
    pub name: String,
    /// Its root.
    pub url: String,
    /// Whether every host that tried it could reach it; absent if none tried.
    pub reachable: Option<bool>,
    /// The hosts that could not reach it.
    pub failed_hosts: Vec<String>,
    /// The error of the first of them.
    pub error: Option<String>,
    /// Its endpoints that do not respond while others do.
    pub endpoints_down: Vec<String>,
}
