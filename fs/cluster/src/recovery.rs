//! Plans the recovery of a cluster whose hosts have lost their metadata, and changes the cluster group's state for it.
//!
//! Each shard starts a new Raft group from its most recent surviving replica, and all other replicas are copied from
//! that one. If a majority of the shard's voters has survived, that replica has every committed entry.

use forebay_env::Batch;
use forebay_types::{DriveId, Epoch, HostId, ShardId, Uuid};
use forebay_wire::cluster::Identity;
use forebay_wire::event::{EventBody, EventCategory, EventSeverity};
use forebay_wire::map::{ClusterMap, HostEntry, HostState};
use forebay_wire::recovery::{RecoveryOrder, StoredReplica};

use crate::cluster::{Cluster, MAP};

/// More epochs, terms, sessions, snapshots and filesystems than the lost replicas can be ahead by.
const SKIPPED_EPOCHS: u64 = 1 << 20;
const SKIPPED_TERMS: u64 = 1 << 20;
const SKIPPED_SESSIONS: u64 = 1 << 24;
const SKIPPED_SNAPSHOTS: u32 = 1 << 14;
const SKIPPED_FILESYSTEMS: u32 = 1 << 10;

/// On a root directory: the number of a snapshot that a recovery could restore on some shards only. It is not a
/// [setting](forebay_wire::xattr::is_setting), so the next restore removes it.
pub const PARTIAL_RESTORE_XATTR: &str = "trusted.forebay-partial-restore";
/// Why a filesystem with [`LOST_KEY`](crate::LOST_KEY) cannot be read.
pub const LOST_RECORD: &str = "a recovery has lost this filesystem's record and any key in it: delete it";

/// A host that responds.
#[derive(Clone, Debug)]
pub struct RunningHost {
    /// Where it listens.
    pub address: String,
    /// Its description of itself.
    pub identity: Identity,
    /// Its replicas; none if it is in no cluster.
    pub replicas: Vec<StoredReplica>,
}

/// What a recovery does with a host of the map.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HostFate {
    /// It has its metadata.
    Survives,
    /// It has lost its metadata, and joins again under its old id.
    Rejoins,
    /// It does not respond, and is locked out.
    Lost,
}

/// What a recovery does with a shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShardPlan {
    pub shard: ShardId,
    /// The host whose replica is kept.
    pub source: HostId,
    /// The voters whose replicas have survived.
    pub survivors: usize,
    /// All its voters.
    pub voters: usize,
}

impl ShardPlan {
    /// Whether committed changes may be lost.
    pub fn is_lossy(&self) -> bool {
        self.survivors * 2 <= self.voters
    }
}

/// A recovery.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Plan {
    /// The map afterwards.
    pub map: ClusterMap,
    /// The fate of each host, in the order of the map.
    pub hosts: Vec<HostFate>,
    /// Each shard.
    pub shards: Vec<ShardPlan>,
    /// The drives that rejoining hosts bring back.
    pub returned_drives: Vec<DriveId>,
    /// The drives that no running host has.
    pub missing_drives: Vec<DriveId>,
    /// The placement groups that lack more drives than they have parity.
    pub unreadable_groups: usize,
    /// Whether an earlier recovery has run, wholly or in part. The replicas no longer show what that one has lost.
    pub recovered_before: bool,
    term: u64,
}

/// Why a cluster cannot be recovered from the hosts that respond.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PlanError {
    /// A host is not one of the map.
    #[error("host {name} at {address} was never a host of this cluster: leave it out, and add it afterwards")]
    Stranger { name: String, address: String },
    /// A host that has lost its metadata was started with a drive of another host.
    #[error(
        "host {name} at {address} has a drive of host {owner}: stop it, empty its directory, create 'recover' there, \
         and start it with its own name and drives"
    )]
    ForeignDrive {
        name: String,
        address: String,
        /// The host that had the drive.
        owner: String,
    },
    /// Two processes claim to be the same host.
    #[error("both {0} and {1} are host {2}: stop one of them")]
    Duplicate(String, String, String),
    /// A host that an earlier recovery has locked out runs with its old metadata.
    #[error("host {0} has metadata from before an earlier recovery: stop it, and empty its directory")]
    Outdated(String),
    /// A shard has no replica left.
    #[error(
        "no running host has a replica of {shard}: start one of {hosts} with its directory, or create a new cluster \
         and download an upload"
    )]
    NoReplica {
        shard: ShardId,
        /// The hosts that had one.
        hosts: String,
    },
}

/// Finds the host of the map that a running host is or was.
fn entry_of<'a>(map: &'a ClusterMap, host: &RunningHost) -> Result<&'a HostEntry, PlanError> {
    let Identity { name, cluster, host: id, drives, .. } = &host.identity;
    let entry = if *cluster == Uuid::NIL {
        let known = map.drives.iter().filter(|drive| drives.iter().any(|(uuid, _)| *uuid == drive.uuid));
        if let Some(owner) = known.filter_map(|drive| map.host(drive.host)).find(|owner| owner.name != *name) {
            let (name, address, owner) = (name.clone(), host.address.clone(), owner.name.clone());
            return Err(PlanError::ForeignDrive { name, address, owner });
        }
        map.host_named(name)
    } else {
        map.host(*id).filter(|_| *cluster == map.cluster)
    };
    match entry {
        None => Err(PlanError::Stranger { name: name.clone(), address: host.address.clone() }),
        Some(entry) if entry.is_lost() && *cluster != Uuid::NIL => Err(PlanError::Outdated(name.clone())),
        Some(entry) => Ok(entry),
    }
}

fn plan_shard(map: &ClusterMap, shard: ShardId, hosts: &[(HostId, &RunningHost)]) -> Result<ShardPlan, PlanError> {
    let replicas = || {
        hosts.iter().filter_map(|(id, host)| Some((*id, host.replicas.iter().find(|replica| replica.shard == shard)?)))
    };
    let Some((source, newest)) = replicas().max_by_key(|(id, replica)| (replica.last.term, replica.last.index, *id))
    else {
        let names: Vec<&str> = map.replicas(shard).map(|host| host.name.as_str()).collect();
        return Err(PlanError::NoReplica { shard, hosts: names.join(", ") });
    };
    let survivors = replicas().filter(|(id, _)| newest.voters.contains(id)).count();
    Ok(ShardPlan { shard, source, survivors, voters: newest.voters.len() })
}

/// Plans a recovery from the newest map that a running host has.
pub fn plan(old: &ClusterMap, running: &[RunningHost]) -> Result<Plan, PlanError> {
    let mut hosts: Vec<(HostId, &RunningHost)> = Vec::new();
    for host in running {
        let entry = entry_of(old, host)?;
        if let Some((_, other)) = hosts.iter().find(|(id, _)| *id == entry.id) {
            return Err(PlanError::Duplicate(other.address.clone(), host.address.clone(), entry.name.clone()));
        }
        hosts.push((entry.id, host));
    }
    let find = |id: HostId| hosts.iter().find(|(known, _)| *known == id).map(|(_, host)| *host);
    let shards = old.shards.iter().map(|shard| plan_shard(old, shard.id, &hosts)).collect::<Result<Vec<_>, _>>()?;

    let mut map = ClusterMap { epoch: Epoch(old.epoch.0 + SKIPPED_EPOCHS), ..old.clone() };
    let mut fates = Vec::new();
    for entry in &mut map.hosts {
        let host = find(entry.id);
        entry.address = host.map_or(HostEntry::LOST_ADDRESS, |host| &host.address).to_owned();
        entry.state = if host.is_some() { HostState::Up } else { HostState::Down };
        fates.push(match host {
            None => HostFate::Lost,
            Some(host) if host.identity.cluster == Uuid::NIL => HostFate::Rejoins,
            Some(_) => HostFate::Survives,
        });
    }
    for (entry, plan) in map.shards.iter_mut().zip(&shards) {
        entry.replicas.retain(|host| find(*host).is_some());
        if !entry.replicas.contains(&plan.source) {
            entry.replicas.insert(0, plan.source);
            entry.replicas.truncate(crate::replica_count(old.geometry));
        }
    }
    crate::placement::regroup(&mut map);

    let (mut returned_drives, mut missing_drives) = (Vec::new(), Vec::new());
    for drive in &old.drives {
        match find(drive.host).filter(|host| host.identity.drives.iter().any(|(uuid, _)| *uuid == drive.uuid)) {
            None => missing_drives.push(drive.id),
            Some(host) if host.identity.cluster == Uuid::NIL => returned_drives.push(drive.id),
            Some(_) => {}
        }
    }
    let lacking = |drives: &[DriveId]| drives.iter().filter(|drive| missing_drives.contains(drive)).count();
    let unreadable_groups =
        old.groups.iter().filter(|group| lacking(&group.drives) > usize::from(group.geometry.parity)).count();
    let terms = running.iter().flat_map(|host| &host.replicas).map(|replica| replica.term.max(replica.last.term));
    let highest = terms.max().unwrap_or(0);
    let (recovered_before, term) = (highest >= SKIPPED_TERMS, highest + SKIPPED_TERMS);
    Ok(Plan { map, hosts: fates, shards, returned_drives, missing_drives, unreadable_groups, recovered_before, term })
}

impl Plan {
    /// Whether committed changes may be lost.
    pub fn is_lossy(&self) -> bool {
        self.shards.iter().any(ShardPlan::is_lossy)
    }

    /// The hosts with this fate.
    pub fn hosts_that(&self, fate: HostFate) -> impl Iterator<Item = &HostEntry> {
        self.map.hosts.iter().zip(&self.hosts).filter(move |(_, its)| **its == fate).map(|(host, _)| host)
    }

    /// A surviving host's part.
    pub fn order_for(&self, host: HostId) -> RecoveryOrder {
        let shards = self.shards.iter().filter(|plan| plan.source == host).map(|plan| plan.shard).collect();
        RecoveryOrder { host, map: self.map.clone(), shards, term: self.term, is_lossy: self.is_lossy() }
    }
}

impl Cluster {
    /// Returns the writes that bring a surviving state in line with a recovery. The state may be older than the map.
    pub fn recover(mut self, order: &RecoveryOrder) -> Batch {
        let mut stores = Batch::default();
        MAP.rewrite(&mut stores, b"", &order.map, &self.extensions.encode());
        self.tiers.adopt(&order.map.tiers, &mut stores);
        if order.is_lossy {
            self.sessions.close_all(SKIPPED_SESSIONS, &mut stores);
            self.snapshots.skip_ids(SKIPPED_SNAPSHOTS, &mut stores);
            self.skip_filesystem_ids(&order.map, SKIPPED_FILESYSTEMS, &mut stores);
            self.recover_access(&order.map, &mut stores);
        }
        self.map = order.map.clone();
        self.recover_copies(order.is_lossy, &mut stores);
        let (severity, text) = match order.is_lossy {
            true => {
                (EventSeverity::Critical, "recovered from a minority of the metadata replicas: changes may be lost")
            }
            false => (EventSeverity::Warning, "recovered from a majority of the metadata replicas"),
        };
        let (category, actor) = (EventCategory::Cluster, "forebay cluster recover".to_owned());
        self.events.append(None, EventBody { category, severity, actor, text: text.to_owned() }, &mut stores);
        self.at_level(stores)
    }
}

#[cfg(test)]
#[path = "recovery_tests.rs"]
mod tests;
