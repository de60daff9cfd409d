//! A cluster group with a model of its hosts, for tests of placement. Data is a number of bytes per slot of each group.

use std::collections::{BTreeMap, BTreeSet};

use forebay_env::{Durability, Kv, MemoryKv};
use forebay_types::{DriveId, Geometry, HostId, PgId, Uuid};
use forebay_wire::chunk::DriveStats;
use forebay_wire::cluster::{
    AdminRequest, ClusterReply, ClusterRequest, ClusterStatus, Formation, FormingHost, Heartbeat, ReplicaStatus,
    SlotProgress,
};
use forebay_wire::level::Level;
use forebay_wire::map::ClusterMap;

use crate::Cluster;

pub const GIB: u64 = 1 << 30;

pub struct World {
    pub cluster: Cluster,
    pub kv: MemoryKv,
    now_ms: u64,
    ids: u128,
    pub slot_bytes: BTreeMap<PgId, u64>,
    pub down: BTreeSet<HostId>,
}

/// The first map of `hosts` hosts with these drives each.
pub fn formed(hosts: usize, sizes: &[u64], code: &str) -> ClusterMap {
    let hosts = (1..=hosts).map(|number| host(number, sizes)).collect();
    let geometry: Geometry = code.parse().unwrap();
    crate::form(&Formation { name: "t".into(), cluster: Uuid([1; 16]), geometry, shards: 8, hosts }).unwrap()
}

pub fn host(number: usize, sizes: &[u64]) -> FormingHost {
    let drive = |(n, size): (usize, &u64)| (Uuid(((number * 100 + n) as u128).to_be_bytes()), *size);
    let drives = sizes.iter().enumerate().map(drive).collect();
    FormingHost { name: format!("h{number}"), address: format!("a{number}"), drives }
}

impl World {
    pub fn new(hosts: usize, sizes: &[u64], code: &str) -> Self {
        Self::of(&formed(hosts, sizes, code))
    }

    pub fn of(map: &ClusterMap) -> Self {
        Self::at(Level::NEWEST, map)
    }

    pub fn at(level: Level, map: &ClusterMap) -> Self {
        let kv = MemoryKv::new();
        kv.write(Cluster::first_batch_at(level, map), Durability::Flushed).unwrap();
        let cluster = Cluster::load(0, &kv).unwrap().unwrap();
        let mut world = Self { cluster, kv, now_ms: 0, ids: 0, slot_bytes: BTreeMap::new(), down: BTreeSet::new() };
        world.settle();
        world
    }

    pub fn map(&self) -> &ClusterMap {
        self.cluster.map()
    }

    pub fn request(&mut self, request: ClusterRequest) -> ClusterReply {
        let outcome = self.cluster.handle(self.now_ms, request, true);
        self.kv.write(outcome.stores, Durability::Flushed).unwrap();
        outcome.reply
    }

    pub fn ask(&mut self, request: AdminRequest) -> Result<(), String> {
        self.ids += 1;
        match self.request(ClusterRequest::Admin { id: Uuid(self.ids.to_be_bytes()), request }) {
            ClusterReply::Error(error) => Err(error.to_string()),
            _ => Ok(()),
        }
    }

    pub fn status(&mut self) -> ClusterStatus {
        let ClusterReply::Status(status) = self.request(ClusterRequest::Status) else { panic!("no status") };
        *status
    }

    /// Puts the hosts into racks of these sizes, in order.
    pub fn label(&mut self, sizes: &[usize]) {
        let mut names = (1..).map(|number| format!("h{number}"));
        for (rack, size) in sizes.iter().enumerate() {
            let hosts = names.by_ref().take(*size).collect();
            self.ask(AdminRequest::SetRack { hosts, rack: Some(format!("r{rack}")) }).unwrap();
        }
    }

    /// Writes evenly to the writable groups, until the drives together are `percent` full.
    pub fn fill(&mut self, percent: u64) {
        let size: u64 = self.map().drives.iter().map(|drive| drive.capacity_bytes).sum();
        let used: u64 = self.reports().values().map(|stats| stats.live_bytes).sum();
        let writable = Vec::from_iter(self.map().groups.iter().filter(|group| group.writable).cloned());
        let more_bytes = (size / 100 * percent - used) / (writable.len() * writable[0].drives.len()) as u64;
        writable.iter().for_each(|group| *self.slot_bytes.entry(group.id).or_default() += more_bytes);
        self.beat();
    }

    /// The drives as they are when every slot has arrived.
    pub fn reports(&self) -> BTreeMap<DriveId, DriveStats> {
        let empty = self.map().drives.iter().map(|drive| (drive.id, DriveStats::empty(drive.id, drive.capacity_bytes)));
        let mut all: BTreeMap<DriveId, DriveStats> = empty.collect();
        for (group, bytes) in self.slot_bytes.iter().map(|(id, bytes)| (self.map().group(*id).unwrap(), *bytes)) {
            for drive in &group.drives {
                all.entry(*drive).and_modify(|stats| stats.groups.push((group.id, bytes)));
            }
        }
        for stats in all.values_mut() {
            stats.live_bytes = stats.groups.iter().map(|(_, bytes)| bytes).sum();
            stats.free_bytes = stats.capacity_bytes.saturating_sub(stats.live_bytes);
        }
        all
    }

    /// How full each drive is, in percent.
    pub fn fills(&self) -> Vec<u64> {
        self.reports().values().map(|stats| stats.live_bytes * 100 / stats.capacity_bytes).collect()
    }

    /// Lets a second pass, in which every host that is up sends a heartbeat. A slot arrives if its drive has room.
    pub fn beat(&mut self) {
        self.now_ms += 1000;
        let (map, reports) = (self.map().clone(), self.reports());
        let moves = map.groups.iter().flat_map(|group| group.moves.iter().map(move |slot| (group, slot)));
        let mut rebuilds = Vec::new();
        for (group, slot) in moves {
            let whole = reports[&group.drives[usize::from(slot.index)]].free_bytes > 0;
            let (pg, index, since, reason) = (group.id, slot.index, slot.since, if whole { "" } else { "full" });
            rebuilds.extend(map.shards.iter().map(|shard| SlotProgress {
                shard: shard.id,
                pg,
                index,
                since,
                done_bytes: 0,
                total_bytes: 0,
                whole,
                reason: reason.into(),
            }));
        }
        let down = self.down.clone();
        for host in map.hosts.iter().map(|host| host.id).filter(|host| !down.contains(host)) {
            let replicas =
                map.shards.iter().filter(|shard| shard.replicas.contains(&host)).map(|shard| ReplicaStatus {
                    shard: shard.id,
                    leads: shard.replicas.iter().find(|host| !down.contains(host)) == Some(&host),
                    term: map.epoch.0,
                    applied: 1,
                    last: 1,
                    voters: shard.replicas.clone(),
                    learners: Vec::new(),
                });
            let drives = map.drives.iter().filter(|drive| drive.host == host).map(|drive| reports[&drive.id].clone());
            self.request(ClusterRequest::Heartbeat(Heartbeat {
                host,
                epoch: map.epoch,
                drives: drives.collect(),
                sessions: Vec::new(),
                replicas: replicas.collect(),
                flush_us: 0,
                answers_us: Vec::new(),
                rebuilds: std::mem::take(&mut rebuilds),
                lacking: Vec::new(),
            }));
        }
        let stores = self.cluster.tick(self.now_ms);
        self.kv.write(stores, Durability::Flushed).unwrap();
    }

    /// Lets time pass until the map has stayed the same for longer than the balancer pauses.
    pub fn settle(&mut self) {
        let mut quiet = 0;
        for _ in 0..3000 {
            let before = self.map().epoch;
            self.beat();
            quiet = if self.map().epoch == before { quiet + 1 } else { 0 };
            if quiet == 7 {
                return assert!(self.map().groups.iter().all(|group| group.moves.is_empty()), "a move is stalled");
            }
        }
        panic!("the map keeps changing");
    }
}
