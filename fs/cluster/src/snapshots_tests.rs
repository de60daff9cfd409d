use forebay_env::{Durability, MemoryKv};
use forebay_types::{Compression, Geometry, Uuid};
use forebay_wire::cluster::{AdminRequest, ClusterRequest, Formation, FormingHost};

use super::*;

pub(crate) const FS: FsId = FsId(1);

/// A cluster group with the filesystem `a`.
pub(crate) struct World {
    kv: MemoryKv,
    core: Cluster,
    requests: u128,
}

impl World {
    pub fn new() -> Self {
        let drives = vec![(Uuid([1; 16]), 1 << 30)];
        let hosts = vec![FormingHost { name: "s".into(), address: "10.0.0.1:7".into(), drives }];
        let geometry = Geometry { data: 1, parity: 0 };
        let formation = Formation { name: "demo".into(), cluster: Uuid([1; 16]), geometry, shards: 1, hosts };
        let kv = MemoryKv::new();
        kv.write(Cluster::first_batch(&crate::form(&formation).unwrap()), Durability::Flushed).unwrap();
        let core = Cluster::load(0, &kv).unwrap().unwrap();
        let mut world = Self { kv, core, requests: 0 };
        world.admin(AdminRequest::CreateFs { name: "a".into(), compression: Compression::None }).unwrap();
        world
    }

    pub fn restart(&mut self) {
        self.core = Cluster::load(0, &self.kv).unwrap().unwrap();
    }

    pub fn tick(&mut self, time_s: i64) {
        self.core.set_wall_clock(time_s);
        self.kv.write(self.core.tick(0), Durability::Flushed).unwrap();
    }

    fn ask(&mut self, request: ClusterRequest, is_host: bool) -> Result<ClusterReply, String> {
        let outcome = self.core.handle(0, request, is_host);
        if let ClusterReply::Error(error) = outcome.reply {
            assert!(outcome.stores.is_empty(), "a refusal wrote: {error}");
            return Err(error.to_string());
        }
        self.kv.write(outcome.stores, Durability::Flushed).unwrap();
        Ok(outcome.reply)
    }

    pub fn admin(&mut self, request: AdminRequest) -> Result<ClusterReply, String> {
        self.requests += 1;
        self.ask(ClusterRequest::Admin { id: Uuid(self.requests.to_be_bytes()), request }, false)
    }

    pub fn change(&mut self, request: SnapshotAdmin) -> Result<FsId, String> {
        match self.admin(AdminRequest::Snapshot(request))? {
            ClusterReply::Snapshot { id } => Ok(id),
            other => panic!("{other:?}"),
        }
    }

    pub fn note(&mut self, note: SnapshotNote) {
        self.ask(ClusterRequest::SnapshotNote(note), true).unwrap();
    }

    pub fn catalog(&self) -> SnapshotCatalog {
        self.core.snapshots.list(None)
    }

    pub fn states(&self) -> Vec<SnapshotState> {
        self.catalog().snapshots.iter().map(|entry| entry.state).collect()
    }

    fn create(&mut self, name: &str) -> Result<FsId, String> {
        self.change(SnapshotAdmin::Create { fs: FS, name: name.into() })
    }

    fn take(&mut self, name: &str) -> FsId {
        let id = self.create(name).unwrap();
        self.note(SnapshotNote::Taken { id });
        id
    }

    fn delete(&mut self, id: FsId, force: bool) -> Result<FsId, String> {
        self.change(SnapshotAdmin::Delete { id, force })
    }

    fn open(&mut self, client: &str, fs: &str, is_host: bool) -> Result<ClusterReply, String> {
        self.ask(ClusterRequest::OpenSession { client: client.into(), fs: fs.into() }, is_host)
    }
}

#[test]
fn a_new_leader_gives_up_unfinished_cuts_and_reuses_no_id() {
    let mut world = World::new();
    let (first, second) = (world.take("one"), world.create("two").unwrap());
    assert_eq!((first.snapshot_number(), second.snapshot_number()), (1, 2));
    assert!(world.create("two").unwrap_err().contains("exists already"));
    assert!(world.create("../x").unwrap_err().contains("not a valid snapshot name"));
    assert!(world.delete(second, true).unwrap_err().contains("still being taken"));
    world.restart();
    world.note(SnapshotNote::Taken { id: second });
    assert_eq!(world.states(), [SnapshotState::Ready, SnapshotState::Deleting]);
    assert_eq!(world.take("two").snapshot_number(), 3);
    world.note(SnapshotNote::Dropped { id: second });
    world.note(SnapshotNote::Dropped { id: first });
    world.restart();
    assert_eq!(world.states(), [SnapshotState::Ready; 2]);
}

#[test]
fn only_a_host_ends_a_cut_and_a_failure_keeps_its_reason() {
    let mut world = World::new();
    let id = world.create("one").unwrap();
    let refusal = world.ask(ClusterRequest::SnapshotNote(SnapshotNote::Taken { id }), false).unwrap_err();
    assert!(refusal.contains("only storage hosts"), "{refusal}");
    world.note(SnapshotNote::Failed { id, reason: "shard-3 is silent".into() });
    assert_eq!(world.states(), [SnapshotState::Deleting]);
    assert_eq!(world.catalog().failures, [(id, "shard-3 is silent".to_owned())]);
}

#[test]
fn the_hold_of_an_upload_expires_and_does_not_stop_an_administrator() {
    let mut world = World::new();
    let id = world.take("one");
    let hold = || SnapshotNote::Hold { id, job: UPLOAD_JOB };
    let is_needed_at = |world: &mut World, now_ms: u64| {
        world.kv.write(world.core.tick(now_ms), Durability::Flushed).unwrap();
        world.core.snapshots.is_needed(id)
    };
    world.note(hold());
    assert!(is_needed_at(&mut world, 0) && is_needed_at(&mut world, UPLOAD_HOLD_MS));
    world.note(hold());
    assert!(is_needed_at(&mut world, 2 * UPLOAD_HOLD_MS));
    world.restart();
    assert!(is_needed_at(&mut world, 0), "a new leader waits for the renewal");
    assert!(!is_needed_at(&mut world, UPLOAD_HOLD_MS + 1));
    world.restart();
    assert!(!is_needed_at(&mut world, 0));

    world.note(hold());
    assert!(world.catalog().holds.is_empty(), "an upload is not listed as a job");
    world.delete(id, false).unwrap();
    assert!(!is_needed_at(&mut world, 1));
}

#[test]
fn holds_protect_a_snapshot_and_snapshots_protect_their_filesystem() {
    let mut world = World::new();
    let id = world.take("one");
    let hold = |job| ClusterRequest::SnapshotNote(SnapshotNote::Hold { id, job });
    world.ask(hold(7), false).unwrap();
    world.ask(hold(8), false).unwrap();
    world.note(SnapshotNote::Release { id, job: 7 });
    world.restart();
    assert!(world.delete(id, false).unwrap_err().contains("an input of job 8;"));
    world.delete(id, true).unwrap();
    assert!(world.ask(hold(9), false).unwrap_err().contains("there is no snapshot"));
    world.restart();
    assert!(world.catalog().holds.is_empty());
    let delete_fs = AdminRequest::DeleteFs { fs: FS, finish: false };
    assert!(world.admin(delete_fs.clone()).unwrap_err().contains("it has snapshots"));
    world.note(SnapshotNote::Dropped { id });
    world.admin(delete_fs).unwrap();
    assert!(world.create("two").unwrap_err().contains("is being deleted"));
}

#[test]
fn a_restore_waits_for_clients_and_then_keeps_everybody_out() {
    let mut world = World::new();
    let id = world.take("one");
    let ClusterReply::Session { session, .. } = world.open("node7", "a", false).unwrap() else { panic!("no session") };
    assert!(world.change(SnapshotAdmin::Restore { id }).unwrap_err().contains("in use by node7"));
    world.ask(ClusterRequest::CloseSession { session }, false).unwrap();
    let job = world.change(SnapshotAdmin::Restore { id }).unwrap();
    world.restart();
    assert_eq!(world.catalog().copies, [CopyJob { id: job, snapshot: id, into: FS }]);
    let refusals = [
        world.open("node7", "a", false).unwrap_err(),
        world.open("tiering", "a~restoring", true).unwrap_err(),
        world.open(FsEntry::DELETING_CLIENT, "a~restoring", false).unwrap_err(),
        world.create("two").unwrap_err(),
        world.change(SnapshotAdmin::Restore { id }).unwrap_err(),
        world.admin(AdminRequest::DeleteFs { fs: FS, finish: false }).unwrap_err(),
        world.admin(AdminRequest::CreateFs { name: "a".into(), compression: Compression::None }).unwrap_err(),
    ];
    assert!(refusals.iter().all(|refusal| refusal.contains("is being restored")), "{refusals:?}");
    assert!(world.delete(id, true).unwrap_err().contains("is reading it"));
    world.note(SnapshotNote::Copied { id: job });
    world.note(SnapshotNote::Copied { id: job });
    world.restart();
    world.open("node7", "a", false).unwrap();
    world.delete(id, false).unwrap();
}

#[test]
fn a_clone_can_be_mounted_once_it_is_copied() {
    let mut world = World::new();
    let id = world.take("one");
    assert!(world.change(SnapshotAdmin::Clone { id, name: "a".into() }).unwrap_err().contains("exists already"));
    let job = world.change(SnapshotAdmin::Clone { id, name: "b".into() }).unwrap();
    assert!(world.core.snapshots.list(Some(FS)).copies.is_empty());
    assert_eq!(world.core.snapshots.list(Some(FsId(2))).copies.len(), 1);
    world.open("node7", "a", false).unwrap();
    assert!(world.open("node7", "b", false).is_err());
    world.note(SnapshotNote::Copied { id: job });
    world.open("node7", "b", false).unwrap();
    assert_eq!(world.core.map().compression(FsId(2)), Compression::None);
}

#[test]
fn the_number_of_snapshots_is_limited() {
    let mut world = World::new();
    let ids: Vec<FsId> = (0..SNAPSHOTS_PER_FILESYSTEM).map(|n| world.take(&format!("s{n}"))).collect();
    assert!(world.create("more").unwrap_err().contains("maximum of 1024"));
    world.delete(ids[0], false).unwrap();
    world.create("more").unwrap();
}
