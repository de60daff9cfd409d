//! The cluster map: hosts, drives, placement groups, shards, filesystems and tiers.
//!
//! The cluster group owns the map, all other processes cache it, and its epoch is its version. This module holds only
//! the data; the rules that change it are in `forebay-cluster`.

mod class;

use forebay_types::{Compression, DriveId, Epoch, FsId, Geometry, HostId, PgId, ShardId, TierId, Uuid};
use serde::{Deserialize, Serialize};

pub use self::class::DriveClass;

/// One version of the cluster map.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ClusterMap {
    /// The cluster's random id, generated when it was created.
    pub cluster: Uuid,
    /// The cluster's name.
    pub name: String,
    /// This version.
    pub epoch: Epoch,
    /// The erasure code that stripes have while every host is up.
    pub geometry: Geometry,
    /// Hosts, in the order of their ids.
    pub hosts: Vec<HostEntry>,
    /// Drives, in the order of their ids.
    pub drives: Vec<DriveEntry>,
    /// Placement groups, in the order of their ids. A group is never removed while a stripe may reference it.
    pub groups: Vec<PlacementGroup>,
    /// Metadata shards: entry n is shard n.
    pub shards: Vec<ShardEntry>,
    /// Filesystems, by id.
    pub filesystems: Vec<FsEntry>,
    /// Cold tiers, by id.
    pub tiers: Vec<TierEntry>,
    /// Settings that an administrator can change.
    pub settings: Settings,
}

/// Settings of a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Settings {
    /// How long a drive may be down before its slots are reassigned, in milliseconds.
    pub rebuild_delay_ms: u64,
    /// Rebuild rate limit per host, in chunk bytes written per second.
    pub rebuild_bytes_per_sec: u64,
    /// Interval between the end of a host's scrub and the start of its next one, in milliseconds; 0 disables the
    /// schedule.
    pub scrub_every_ms: u64,
    /// Scrub rate limit per host, in chunk bytes read per second.
    pub scrub_bytes_per_sec: u64,
    /// Defragmentation rate limit per host, in bytes rewritten per second.
    pub pack_bytes_per_sec: u64,
    /// Balancing moves chunks to a drive that is emptier by this percentage of its size; 0 disables balancing.
    pub balance_above_percent: u8,
    /// Percentage of each drive that is reserved for rebuilds. Ordinary writes cannot use it.
    pub spare_percent: u8,
}

impl Settings {
    /// Bytes reserved for rebuilds on a drive of this capacity.
    pub fn spare_bytes(&self, capacity_bytes: u64) -> u64 {
        // Compaction writes before it frees. On a smaller drive, the ends of segments would waste this share.
        let for_compaction = if capacity_bytes >= 4 << 30 { capacity_bytes / 200 } else { 0 };
        for_compaction.max(capacity_bytes / 100 * u64::from(self.spare_percent))
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            rebuild_delay_ms: 600_000,
            rebuild_bytes_per_sec: 128 << 20,
            scrub_every_ms: 14 * 24 * 3600 * 1000,
            scrub_bytes_per_sec: 32 << 20,
            pack_bytes_per_sec: 64 << 20,
            balance_above_percent: 10,
            spare_percent: 0,
        }
    }
}

/// A storage host.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct HostEntry {
    pub id: HostId,
    /// Its name, unique in the cluster.
    pub name: String,
    /// Where it listens, `ip:port`.
    pub address: String,
    /// Whether it is up.
    pub state: HostState,
    /// Whether it is being drained: it gets no new data and its replicas move away, but it still serves reads.
    pub draining: bool,
    /// Whether it is much slower than the other hosts, and so should lead no shard.
    pub slow: bool,
}

impl HostEntry {
    /// The address of a host that a recovery has left out. No host can have it.
    pub const LOST_ADDRESS: &str = "0.0.0.0:0";

    /// Whether a recovery has left the host out. Its metadata is outdated, so the other hosts refuse it.
    pub fn is_lost(&self) -> bool {
        self.address == Self::LOST_ADDRESS
    }
}

/// Whether a host is up.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum HostState {
    /// The host is responding.
    Up,
    /// The host has been silent for longer than the failure detector's timeout.
    Down,
}

/// A drive.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(from = "class::EncodedDrive", into = "class::EncodedDrive")]
pub struct DriveEntry {
    pub id: DriveId,
    /// The host it is in.
    pub host: HostId,
    /// Its identity, from its superblock.
    pub uuid: Uuid,
    /// Size in bytes.
    pub capacity_bytes: u64,
    /// Whether it is in service.
    pub state: DriveState,
    /// Whether it is being drained: it gets no new data and its chunks move away, but it still serves reads.
    pub draining: bool,
    /// Its health, judged by latency and errors.
    pub health: DriveHealth,
    /// The tier that it belongs to.
    pub class: DriveClass,
}

/// A drive's health.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub enum DriveHealth {
    /// Healthy: it performs about as well as the other drives.
    #[default]
    Well,
    /// Much slower than the other drives.
    Slow,
    /// It repeatedly corrupts or loses data.
    Damaging,
}

/// Whether a drive is in service.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum DriveState {
    /// Serves reads and writes.
    Active,
    /// Reported broken by its host: nothing is written to it.
    Failed,
}

/// An ordered list of drives in distinct hosts; chunk i of a stripe of the group is on drive i.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct PlacementGroup {
    pub id: PgId,
    /// Data and parity chunks.
    pub geometry: Geometry,
    /// k+m drives.
    pub drives: Vec<DriveId>,
    /// Whether new stripes may be allocated in it.
    pub writable: bool,
    /// The layout it belongs to. Groups of one layout were computed together and share load evenly. The highest bit is
    /// the [class](Self::class).
    pub layout: u32,
    /// Slots that were reassigned to a drive that may not have all their chunks yet, ordered by index.
    pub moves: Vec<SlotMove>,
}

/// A slot that is moving to a new drive. The new drive is the slot's entry in [`PlacementGroup::drives`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SlotMove {
    /// The slot's index.
    pub index: u8,
    /// The epoch at which the slot was assigned to the new drive.
    pub since: Epoch,
    /// The slot's previous drives since it was last fully redundant, oldest first. They may hold chunks that the new
    /// drive lacks.
    pub from: Vec<DriveId>,
}

impl PlacementGroup {
    /// The slot's move in progress, or `None` if it is not moving.
    #[must_use]
    pub fn moving(&self, index: u8) -> Option<&SlotMove> {
        self.moves.iter().find(|slot| slot.index == index)
    }

    /// The drives that may hold a slot's chunks: the current drive, then the previous ones, newest first.
    pub fn holders(&self, index: u8) -> impl Iterator<Item = DriveId> + '_ {
        let before = self.moving(index).into_iter().flat_map(|slot| slot.from.iter().rev());
        self.drives.get(usize::from(index)).into_iter().chain(before).copied()
    }

    /// Whether a drive may hold chunks of this group that readers still use.
    pub fn is_held_by(&self, drive: DriveId) -> bool {
        self.drives.contains(&drive) || self.moves.iter().any(|slot| slot.from.contains(&drive))
    }
}

/// Where a metadata shard is kept.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ShardEntry {
    pub id: ShardId,
    /// The hosts that should have a replica, preferred leader first. Never empty, and without duplicates.
    pub replicas: Vec<HostId>,
}

/// A filesystem.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct FsEntry {
    pub id: FsId,
    /// Its name, unique in the cluster.
    pub name: String,
    /// The compression setting for new writes.
    pub compression: Compression,
}

impl FsEntry {
    /// Appended to the name of a filesystem that is being deleted. No valid name contains it.
    pub const DELETING_SUFFIX: &str = "~deleting";
    /// The client name of the session that purges such a filesystem.
    pub const DELETING_CLIENT: &str = "forebay-delete";
    /// Appended to the name of a filesystem while a snapshot is copied into it. No valid name contains it.
    pub const RESTORING_SUFFIX: &str = "~restoring";

    /// Whether its deletion has begun and has not finished.
    pub fn is_being_deleted(&self) -> bool {
        self.name.ends_with(Self::DELETING_SUFFIX)
    }

    /// Whether a restore or a clone is writing it.
    pub fn is_being_restored(&self) -> bool {
        self.name.ends_with(Self::RESTORING_SUFFIX)
    }

    /// The name that it was created with.
    pub fn given_name(&self) -> &str {
        let without = |suffix: &str| self.name.strip_suffix(suffix);
        without(Self::DELETING_SUFFIX).or_else(|| without(Self::RESTORING_SUFFIX)).unwrap_or(&self.name)
    }
}

/// A cold tier attached to a filesystem. Credentials are not part of the map; only hosts can fetch them.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct TierEntry {
    pub id: TierId,
    /// The filesystem it is attached to.
    pub fs: FsId,
    /// Its name, unique in the filesystem.
    pub name: String,
    /// Its root: `file:///absolute/dir` or `s3://bucket/prefix`.
    pub url: String,
    /// For `s3`: the endpoint's URL; empty means the region's own.
    pub endpoint: String,
    /// For `s3`: the region.
    pub region: String,
}

impl ClusterMap {
    /// Looks up a host by id.
    pub fn host(&self, id: HostId) -> Option<&HostEntry> {
        self.hosts.binary_search_by_key(&id, |host| host.id).ok().map(|at| &self.hosts[at])
    }

    /// Looks up a drive by id.
    pub fn drive(&self, id: DriveId) -> Option<&DriveEntry> {
        self.drives.binary_search_by_key(&id, |drive| drive.id).ok().map(|at| &self.drives[at])
    }

    /// Looks up a placement group by id.
    pub fn group(&self, id: PgId) -> Option<&PlacementGroup> {
        self.groups.binary_search_by_key(&id, |group| group.id).ok().map(|at| &self.groups[at])
    }

    /// The hosts that have a replica of a metadata shard, preferred leader first. Empty for an unknown shard.
    pub fn replicas(&self, id: ShardId) -> impl Iterator<Item = &HostEntry> {
        let replicas = self.shards.get(usize::from(id.0)).map_or(&[][..], |shard| shard.replicas.as_slice());
        replicas.iter().filter_map(|host| self.host(*host))
    }

    /// A filesystem's compression setting.
    pub fn compression(&self, fs: FsId) -> Compression {
        self.filesystems.iter().find(|entry| entry.id == fs).map_or(Compression::None, |entry| entry.compression)
    }

    /// Looks up a filesystem by name.
    pub fn filesystem(&self, name: &str) -> Option<&FsEntry> {
        self.filesystems.iter().find(|f| f.name == name)
    }

    /// Looks up a host by name.
    pub fn host_named(&self, name: &str) -> Option<&HostEntry> {
        self.hosts.iter().find(|host| host.name == name)
    }

    /// Whether new stripes may be put on a drive: it is up, and neither it nor its host is being drained.
    pub fn drive_takes_new(&self, id: DriveId) -> bool {
        let Some(drive) = self.drive(id) else { return false };
        self.drive_is_up(id) && !drive.draining && self.host(drive.host).is_some_and(|host| !host.draining)
    }

    /// Whether a drive is active and its host is up.
    pub fn drive_is_up(&self, id: DriveId) -> bool {
        self.drive(id).is_some_and(|d| {
            d.state == DriveState::Active && self.host(d.host).is_some_and(|h| h.state == HostState::Up)
        })
    }
}
