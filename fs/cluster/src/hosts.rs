//! Adding, draining and removing hosts, and moving metadata replicas accordingly.

pub(crate) mod addresses;
pub(crate) mod latency;
pub(crate) mod replicas;
pub(crate) mod slow;
pub(crate) mod stalls;

use std::collections::{BTreeMap, BTreeSet};

use forebay_env::{Batch, Kv, KvError};
use forebay_types::{DriveId, HostId, ShardId};
use forebay_wire::cluster::{ClusterError, ClusterReply, FormingHost, ReplicaStatus, UnwantedReplica};
use forebay_wire::map::{ClusterMap, DriveClass, DriveState, HostEntry, HostState};

use self::replicas::{MembershipState, missing_hosts, next_move};
use crate::Cluster;
use crate::form::{check_name, replica_count};
use crate::placement::geometry_for;

/// Maximum number of Raft groups that change membership at once.
pub(crate) const MOVES_AT_ONCE: usize = 2;

const NEXT_HOST_KEY: &[u8] = b"c/next-host";
const NEXT_DRIVE_KEY: &[u8] = b"c/next-drive";

/// The next host and drive ids. Ids are never reused, because old placement groups may still refer to removed ones.
#[derive(Debug)]
pub(crate) struct Ids {
    host: u32,
    drive: u32,
}

impl Ids {
    /// Loads the stored counters. If no host was added yet, continues after the highest ids in the map.
    pub fn load(kv: &dyn Kv, map: &ClusterMap) -> Result<Self, KvError> {
        let stored = |key| -> Result<u32, KvError> {
            Ok(kv.get(key)?.and_then(|bytes| bytes.try_into().ok()).map_or(1, u32::from_be_bytes))
        };
        let hosts = map.hosts.iter().map(|host| host.id.0 + 1).max().unwrap_or(1);
        let drives = map.drives.iter().map(|drive| drive.id.0 + 1).max().unwrap_or(1);
        Ok(Self { host: stored(NEXT_HOST_KEY)?.max(hosts), drive: stored(NEXT_DRIVE_KEY)?.max(drives) })
    }

    fn next_host(&mut self) -> HostId {
        self.host += 1;
        HostId(self.host - 1)
    }

    pub(crate) fn next_drive(&mut self) -> DriveId {
        self.drive += 1;
        DriveId(self.drive - 1)
    }

    pub(crate) fn store(&self, stores: &mut Batch) {
        stores.put(NEXT_HOST_KEY, self.host.to_be_bytes());
        stores.put(NEXT_DRIVE_KEY, self.drive.to_be_bytes());
    }
}

/// The last reported status of each shard's leader.
type Leaders<'a> = BTreeMap<ShardId, (HostId, &'a ReplicaStatus)>;

impl Cluster {
    /// Adds a host to the map. It is down until its first heartbeat.
    pub(crate) fn add_host(&mut self, new: FormingHost, stores: &mut Batch) -> Result<ClusterReply, ClusterError> {
        let FormingHost { name, address, drives } = new;
        let invalid = |reason: String| Err(ClusterError::Invalid { reason });
        check_name("host", &name)?;
        self.check_rails(&address)?;
        if drives.is_empty() {
            return invalid(format!("host {name} has no drive: start its forebayd with --drive"));
        }
        if let Some(known) = self.map.host_named(&name) {
            let mine = self.map.drives.iter().filter(|drive| drive.host == known.id).map(|drive| &drive.uuid);
            if known.address == address && mine.eq(drives.iter().map(|(uuid, _)| uuid)) {
                return Ok(ClusterReply::Host { host: known.id, epoch: self.map.epoch });
            }
            return Err(ClusterError::Exists { what: "host".into(), name });
        }
        if let Some(other) = self.map.hosts.iter().find(|host| host.address == address) {
            return invalid(format!("{address} is already in this cluster as host {}", other.name));
        }
        if let Some((uuid, _)) = drives.iter().find(|(uuid, _)| self.map.drives.iter().any(|d| d.uuid == *uuid)) {
            return invalid(format!("drive {uuid} of host {name} is already in this cluster"));
        }
        let id = self.ids.next_host();
        self.map.hosts.push(HostEntry { id, name, address, state: HostState::Down, draining: false, slow: false });
        for drive in drives {
            self.push_drive(id, drive, DriveClass::Hot, DriveState::Active);
        }
        self.ids.store(stores);
        self.store_map(stores);
        Ok(ClusterReply::Host { host: id, epoch: self.map.epoch })
    }

    pub(crate) fn host_id(&self, name: &str) -> Result<HostId, ClusterError> {
        let missing = || ClusterError::NotFound { what: "host".into(), name: name.into() };
        Ok(self.map.host_named(name).ok_or_else(missing)?.id)
    }

    /// Starts or cancels draining a host.
    pub(crate) fn drain_host(
        &mut self,
        name: &str,
        drain: bool,
        stores: &mut Batch,
    ) -> Result<ClusterReply, ClusterError> {
        let id = self.host_id(name)?;
        let others = self.map.hosts.iter().filter(|host| host.id != id && !host.draining);
        let up = others.filter(|host| host.state == HostState::Up).count();
        if drain && geometry_for(self.map.geometry, up).is_none() {
            return Err(ClusterError::InUse {
                name: name.into(),
                reason: format!("only {up} hosts would be left for writes, which is too few to write safely"),
            });
        }
        let host = self.map.hosts.iter_mut().find(|host| host.id == id && host.draining != drain);
        if let Some(host) = host {
            host.draining = drain;
            self.regroup();
            self.store_map(stores);
        }
        Ok(ClusterReply::Done { epoch: self.map.epoch })
    }

    /// Removes a host from the map if it holds no replicas, and either no chunks or, with `force`, none that data
    /// depends on.
    pub(crate) fn remove_host(
        &mut self,
        name: &str,
        force: bool,
        stores: &mut Batch,
    ) -> Result<ClusterReply, ClusterError> {
        let id = self.host_id(name)?;
        let refused = |reason| Err(ClusterError::InUse { name: name.into(), reason });
        let drives = self.drives_of(id);
        if let Some(reason) = self.metadata_on(id).or_else(|| self.stripes_on(&drives, force)) {
            return refused(reason);
        }
        self.map.hosts.retain(|host| host.id != id);
        self.forget_drives(&drives);
        self.heard_ms.remove(&id);
        self.drives.remove(&id);
        self.reported_epochs.remove(&id);
        self.replicas.remove(&id);
        self.slow.forget(id);
        self.extensions.racks.remove(&id);
        self.regroup();
        self.store_map(stores);
        Ok(ClusterReply::Done { epoch: self.map.epoch })
    }

    /// Returns the reason why a host cannot be removed yet: it still has metadata replicas, or has not been drained.
    fn metadata_on(&self, id: HostId) -> Option<String> {
        let drain = "drain it ('forebay cluster host drain') and wait until 'forebay status -v' calls it drained";
        let wanted = self.map.shards.iter().filter(|shard| shard.replicas.contains(&id)).count();
        let host = self.map.host(id)?;
        if wanted > 0 {
            let next = match (host.draining, missing_hosts(&self.map)) {
                (false, _) => drain.to_owned(),
                (true, 0) => "wait until they have been moved".to_owned(),
                (true, missing) => format!(
                    "no other host can take them, because metadata needs {} live hosts with {}: add {missing}",
                    replica_count(self.map.geometry),
                    self.map.geometry
                ),
            };
            return Some(format!("{wanted} metadata shards have a replica on it; {next}"));
        }
        let leaders = self.leaders();
        for shard in &self.map.shards {
            if self.gone(&leaders, id, shard.id).is_none() {
                return Some(format!("it is still a member of the Raft group of {}: wait", shard.id));
            }
        }
        let left = self.replicas.get(&id).map_or(0, Vec::len);
        if host.state == HostState::Up && left > 0 {
            return Some(format!("{left} replicas on it are still being erased: wait"));
        }
        let used = self.groups_on(&self.drives_of(id)).next().is_some();
        (used && !host.draining).then(|| format!("stripes may be written to its drives; {drain}"))
    }

    /// Returns each shard leader's last report. If several hosts claim to lead a shard, the highest term wins.
    fn leaders(&self) -> Leaders<'_> {
        let mut leaders: Leaders<'_> = BTreeMap::new();
        for (host, replicas) in &self.replicas {
            for replica in replicas.iter().filter(|replica| replica.leads) {
                let known = leaders.entry(replica.shard).or_insert((*host, replica));
                if known.1.term < replica.term {
                    *known = (*host, replica);
                }
            }
        }
        leaders
    }

    /// Makes the next replica move, unless too many are in progress, and returns whether it made one. Hosts that have
    /// been down for too long are treated as draining.
    pub(crate) fn move_replicas(&mut self, now_ms: u64) -> bool {
        let leaders = self.leaders();
        let standing = |shard: ShardId| {
            let Some((_, said)) = leaders.get(&shard) else { return MembershipState::Moving { members: Vec::new() } };
            let wanted: BTreeSet<HostId> = self.map.shards[usize::from(shard.0)].replicas.iter().copied().collect();
            match said.learners.is_empty() && wanted == said.voters.iter().copied().collect() {
                true => MembershipState::Settled,
                false => MembershipState::Moving { members: said.voters.clone() },
            }
        };
        let all: Vec<MembershipState> = self.map.shards.iter().map(|shard| standing(shard.id)).collect();
        let moving = all.iter().filter(|standing| **standing != MembershipState::Settled).count();
        let seen = self.rebuilds.without_lost_hosts(now_ms, &self.map);
        let next = next_move(&seen, &self.extensions.racks, &|shard| match &all[usize::from(shard.0)] {
            MembershipState::Settled if moving >= MOVES_AT_ONCE => {
                MembershipState::Moving { members: self.map.shards[usize::from(shard.0)].replicas.clone() }
            }
            standing => standing.clone(),
        });
        let found = next.is_some();
        if let Some(next) = next {
            next.apply(&mut self.map);
        }
        found
    }

    /// Returns the host's replicas that it may erase: the map no longer assigns them to it, and they have left their
    /// groups.
    pub(crate) fn unwanted(&self, host: HostId, replicas: &[ReplicaStatus]) -> Vec<UnwantedReplica> {
        let wanted = |shard: ShardId| {
            self.map.shards.get(usize::from(shard.0)).is_none_or(|entry| entry.replicas.contains(&host))
        };
        let stray: Vec<ShardId> = replicas.iter().map(|replica| replica.shard).filter(|id| !wanted(*id)).collect();
        if stray.is_empty() {
            return Vec::new();
        }
        let leaders = self.leaders();
        stray.into_iter().filter_map(|shard| self.gone(&leaders, host, shard)).collect()
    }

    /// Returns `Some` if `host` has left the shard's group: the leader has applied the removal, and a majority of the
    /// voters, including all live ones, know of it. A member that did not know would wait for the host's vote.
    fn gone(&self, leaders: &Leaders<'_>, host: HostId, shard: ShardId) -> Option<UnwantedReplica> {
        let (_, said) = leaders.get(&shard)?;
        let without = |replica: &ReplicaStatus| {
            !replica.voters.is_empty() && !replica.voters.contains(&host) && !replica.learners.contains(&host)
        };
        let knows = |voter: &HostId| {
            let mut replicas = self.replicas.get(voter).into_iter().flatten();
            replicas.any(|replica| replica.shard == shard && without(replica))
        };
        let is_up = |voter: &HostId| self.map.host(*voter).is_some_and(|entry| entry.state == HostState::Up);
        let most = said.voters.iter().filter(|voter| knows(voter)).count() * 2 > said.voters.len();
        let all = said.voters.iter().all(|voter| knows(voter) || !is_up(voter));
        (without(said) && most && all).then_some(UnwantedReplica { shard, term: said.term, applied: said.applied })
    }
}

#[cfg(test)]
#[path = "hosts_tests.rs"]
mod tests;
