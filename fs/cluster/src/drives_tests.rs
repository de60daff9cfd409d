use std::collections::BTreeMap;

use forebay_env::{Durability, Kv, MemoryKv};
use forebay_types::{Geometry, ShardId};
use forebay_wire::chunk::DriveStats;
use forebay_wire::cluster::{
    AdminRequest, ClusterRequest, Formation, FormingHost, Heartbeat, ReplicaStatus, SlotProgress,
};

use super::*;

struct World {
    cluster: Cluster,
    now_ms: u64,
    asked: u64,
    /// Drives that hold a chunk.
    full: BTreeSet<DriveId>,
    /// Drives that have found a corrupt chunk, and whether it is still corrupt.
    damaged: BTreeMap<DriveId, bool>,
    /// Whether shards report that moving slots are rebuilt on their new drives.
    restored: bool,
}

impl World {
    fn new(hosts: u32, geometry: Geometry) -> Self {
        let host = |n: u32| FormingHost {
            name: format!("s{n}"),
            address: format!("10.0.0.{n}:7"),
            drives: vec![(Uuid([n as u8; 16]), 1 << 30)],
        };
        let map = crate::form(&Formation {
            name: "t".into(),
            cluster: Uuid([9; 16]),
            geometry,
            shards: 1,
            hosts: (1..=hosts).map(host).collect(),
        })
        .unwrap();
        let kv = MemoryKv::new();
        kv.write(Cluster::first_batch(&map), Durability::Flushed).unwrap();
        let cluster = Cluster::load(0, &kv).unwrap().unwrap();
        let full = (1..=hosts).map(DriveId).collect();
        let mut world = Self { cluster, now_ms: 0, asked: 0, full, damaged: BTreeMap::new(), restored: true };
        world.pass();
        world
    }

    fn ask(&mut self, request: AdminRequest) -> Result<(), String> {
        self.asked += 1;
        let id = Uuid(u128::from(self.asked).to_be_bytes());
        match self.cluster.handle(self.now_ms, ClusterRequest::Admin { id, request }, true).reply {
            ClusterReply::Done { .. } => Ok(()),
            ClusterReply::Error(error) => Err(error.to_string()),
            other => panic!("{other:?}"),
        }
    }

    fn add(&mut self, host: &str, uuid: u8) -> Result<(), String> {
        self.ask(AdminRequest::AddDrives { host: host.into(), drives: vec![(Uuid([uuid; 16]), 1 << 30)] })
    }

    /// Sends heartbeats until the map stops changing.
    fn pass(&mut self) {
        for _ in 0..10 {
            let before = self.cluster.map.epoch;
            self.beat();
            if self.cluster.map.epoch == before {
                return;
            }
        }
        panic!("the map does not converge");
    }

    /// Sends a heartbeat from every host, reporting working drives and the progress of moving slots.
    fn beat(&mut self) {
        self.now_ms += 500;
        let map = self.cluster.map.clone();
        for host in &map.hosts {
            let stats = |drive: &DriveEntry| DriveStats {
                chunks: u64::from(self.full.contains(&drive.id)),
                corrupt_chunks: u64::from(self.damaged.contains_key(&drive.id)),
                damaged_chunks: u64::from(self.damaged.get(&drive.id) == Some(&true)),
                ..DriveStats::empty(drive.id, 1 << 30)
            };
            let drives = map.drives.iter().filter(|drive| drive.host == host.id).map(stats).collect();
            let leads = map.shards[0].replicas[0] == host.id;
            let slots = map.groups.iter().flat_map(|group| group.moves.iter().map(move |slot| (group.id, slot)));
            let told = slots.map(|(pg, slot)| SlotProgress {
                shard: ShardId(0),
                pg,
                index: slot.index,
                since: slot.since,
                done_bytes: 0,
                total_bytes: 0,
                whole: self.restored,
                reason: String::new(),
            });
            let voters = map.shards[0].replicas.clone();
            let replica =
                ReplicaStatus { shard: ShardId(0), leads, term: 2, applied: 9, last: 9, voters, learners: vec![] };
            let beat = Heartbeat {
                host: host.id,
                epoch: map.epoch,
                drives,
                sessions: Vec::new(),
                replicas: map.shards[0].replicas.contains(&host.id).then_some(replica).into_iter().collect(),
                flush_us: 0,
                answers_us: Vec::new(),
                rebuilds: if leads { told.collect() } else { Vec::new() },
                lacking: Vec::new(),
            };
            let reply = self.cluster.handle(self.now_ms, ClusterRequest::Heartbeat(beat), true).reply;
            assert!(matches!(reply, ClusterReply::Heartbeat { .. }), "{reply:?}");
        }
        self.cluster.tick(self.now_ms);
    }

    fn slots_of(&self, drive: u32) -> usize {
        self.cluster.map.groups.iter().flat_map(|group| &group.drives).filter(|held| **held == DriveId(drive)).count()
    }

    fn writes_to(&self, drive: u32) -> bool {
        self.cluster.map.groups.iter().any(|group| group.writable && group.drives.contains(&DriveId(drive)))
    }
}

const WIDE: Geometry = Geometry { data: 4, parity: 2 };

#[test]
fn added_drive_is_used_once_reported_working() {
    let mut world = World::new(6, WIDE);
    world.add("s1", 101).unwrap();
    let added = world.cluster.map.drive(DriveId(7)).unwrap().clone();
    assert_eq!((added.host, added.state, added.uuid), (HostId(1), DriveState::Failed, Uuid([101; 16])));
    assert!(!world.writes_to(7), "its host has not opened it yet");
    let epoch = world.cluster.map.epoch;
    world.add("s1", 101).unwrap();
    assert_eq!(
        (world.cluster.map.drives.len(), world.cluster.map.epoch),
        (7, epoch),
        "a repeated request adds the drive once"
    );
    world.pass();
    assert!(world.writes_to(7) && world.writes_to(1));
    let reason = world.add("s2", 101).unwrap_err();
    assert!(reason.contains("already in this cluster as drive-7"), "{reason}");
    assert!(world.add("s9", 102).unwrap_err().contains("s9"));
}

#[test]
fn drained_drive_loses_its_slots_and_can_be_removed() {
    let mut world = World::new(6, WIDE);
    world.add("s1", 101).unwrap();
    world.pass();
    let remove = |force| AdminRequest::RemoveDrive { drive: DriveId(1), force };
    let reason = world.ask(remove(false)).unwrap_err();
    assert!(reason.contains("drain it"), "{reason}");
    world.ask(AdminRequest::DrainDrive { drive: DriveId(1), drain: true }).unwrap();
    assert!(!world.writes_to(1) && world.writes_to(7));
    world.restored = false;
    world.pass();
    assert_eq!(world.slots_of(1), 0, "its slots move to the host's other drive");
    let reason = world.ask(remove(false)).unwrap_err();
    assert!(reason.contains("1 chunks are on it") && reason.contains("wait until"), "{reason}");
    // Once its chunks are rebuilt elsewhere, the copies left on the drive do not matter.
    world.restored = true;
    world.pass();
    world.ask(remove(false)).unwrap();
    assert!(world.cluster.map.drive(DriveId(1)).is_none());
    assert!(!world.cluster.map.groups.iter().any(|group| group.is_held_by(DriveId(1))));
    assert!(world.ask(remove(false)).unwrap_err().contains("drive-1"));
    // Drive ids are not reused, because old groups may refer to them forever.
    world.add("s1", 102).unwrap();
    assert!(world.cluster.map.drive(DriveId(8)).is_some());
}

#[test]
fn drain_can_be_cancelled_and_must_leave_enough_hosts() {
    let mut world = World::new(3, Geometry { data: 2, parity: 1 });
    let drain = |drive, drain| AdminRequest::DrainDrive { drive: DriveId(drive), drain };
    world.ask(drain(1, true)).unwrap();
    assert!(!world.writes_to(1));
    let reason = world.ask(drain(2, true)).unwrap_err();
    assert!(reason.contains("1 hosts would be left"), "{reason}");
    world.ask(drain(1, false)).unwrap();
    assert!(world.writes_to(1));
    world.ask(drain(2, true)).unwrap();
    assert!(world.ask(drain(9, true)).unwrap_err().contains("drive-9"));
}

/// No other host can take the slots, so removal needs `force`, and works only if parity covers the loss.
#[test]
fn forced_drive_removal_requires_all_data_to_be_readable() {
    let mut world = World::new(6, WIDE);
    world.ask(AdminRequest::DrainDrive { drive: DriveId(1), drain: true }).unwrap();
    world.pass();
    let reason = world.ask(AdminRequest::RemoveDrive { drive: DriveId(1), force: false }).unwrap_err();
    assert!(reason.contains("no other host can take them"), "{reason}");
    world.ask(AdminRequest::RemoveDrive { drive: DriveId(1), force: true }).unwrap();
    let reason = world.ask(AdminRequest::DrainDrive { drive: DriveId(2), drain: true });
    assert_eq!(reason, Ok(()));
    let reason = world.ask(AdminRequest::RemoveDrive { drive: DriveId(2), force: true }).unwrap_err();
    assert!(reason.contains("drive-1 is missing"), "{reason}");
}

#[test]
fn repaired_corruption_does_not_block_forced_removal() {
    let mut world = World::new(6, WIDE);
    world.ask(AdminRequest::DrainDrive { drive: DriveId(1), drain: true }).unwrap();
    world.damaged.insert(DriveId(3), true);
    world.pass();
    let remove = || AdminRequest::RemoveDrive { drive: DriveId(1), force: true };
    let reason = world.ask(remove()).unwrap_err();
    assert!(reason.contains("drive-3 has damaged chunks"), "{reason}");
    world.damaged.insert(DriveId(3), false);
    world.beat();
    world.ask(remove()).unwrap();
}
