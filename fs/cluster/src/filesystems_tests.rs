use forebay_env::{Durability, MemoryKv};
use forebay_types::{Compression, Geometry, SessionId, Uuid};
use forebay_wire::cluster::{AdminRequest, AttachTier, ClusterRequest, Formation, FormingHost, TierCredentials};

use super::*;

/// A cluster group that restarts before every request.
struct World {
    kv: MemoryKv,
    requests: u8,
}

impl World {
    fn new() -> Self {
        let hosts = vec![FormingHost {
            name: "s".into(),
            address: "10.0.0.1:7".into(),
            drives: vec![(Uuid([1; 16]), 1 << 30)],
        }];
        let geometry = Geometry { data: 1, parity: 0 };
        let formation = Formation { name: "demo".into(), cluster: Uuid([1; 16]), geometry, shards: 1, hosts };
        let kv = MemoryKv::new();
        kv.write(Cluster::first_batch(&crate::form(&formation).unwrap()), Durability::Flushed).unwrap();
        Self { kv, requests: 0 }
    }

    fn core(&self) -> Cluster {
        Cluster::load(0, &self.kv).unwrap().unwrap()
    }

    fn ask(&self, request: ClusterRequest, is_host: bool) -> Result<ClusterReply, String> {
        let outcome = self.core().handle(0, request, is_host);
        self.kv.write(outcome.stores, Durability::Flushed).unwrap();
        match outcome.reply {
            ClusterReply::Error(error) => Err(error.to_string()),
            reply => Ok(reply),
        }
    }

    fn admin(&mut self, request: AdminRequest) -> Result<ClusterReply, String> {
        self.requests += 1;
        self.ask(ClusterRequest::Admin { id: Uuid([self.requests; 16]), request }, false)
    }

    fn create(&mut self, name: &str) -> Result<FsId, String> {
        match self.admin(AdminRequest::CreateFs { name: name.into(), compression: Compression::None })? {
            ClusterReply::Filesystem { fs, .. } => Ok(fs),
            other => panic!("{other:?}"),
        }
    }

    fn open(&self, client: &str, fs: &str, is_host: bool) -> Result<SessionId, String> {
        match self.ask(ClusterRequest::OpenSession { client: client.into(), fs: fs.into() }, is_host)? {
            ClusterReply::Session { session, .. } => Ok(session),
            other => panic!("{other:?}"),
        }
    }

    fn delete(&mut self, fs: FsId, finish: bool) -> Result<ClusterReply, String> {
        self.admin(AdminRequest::DeleteFs { fs, finish })
    }
}

#[test]
fn deletion_waits_for_clients_and_then_keeps_them_out() {
    let mut world = World::new();
    let fs = world.create("a").unwrap();
    world.create("b").unwrap();
    let clients = ["node7", "stagerd@site"].map(|client| world.open(client, "a", false).unwrap());
    let (mover, other) = (world.open("mover@s", "a", true).unwrap(), world.open("node8", "b", false).unwrap());
    let refusal = world.delete(fs, false).unwrap_err();
    assert!(refusal.contains("in use by node7, stagerd@site;"), "{refusal}");
    assert!(world.delete(fs, true).unwrap_err().contains("has not begun"));
    for session in clients {
        world.ask(ClusterRequest::CloseSession { session }, false).unwrap();
    }
    world.delete(fs, false).unwrap();
    world.delete(fs, false).unwrap();
    assert!(world.ask(ClusterRequest::RenewSession { session: mover }, true).is_err());
    world.ask(ClusterRequest::RenewSession { session: other }, false).unwrap();
    for (client, name, is_host) in [("node7", "a", false), ("node7", "a~deleting", false), ("mover@s", "a", true)] {
        assert!(world.open(client, name, is_host).unwrap_err().contains("is being deleted"));
    }
    assert!(world.create("a").unwrap_err().contains("is being deleted"));
    world.open(FsEntry::DELETING_CLIENT, "a~deleting", false).unwrap();
    world.open(COLLECTOR, "a~deleting", true).unwrap();
}

#[test]
fn a_deleted_filesystem_frees_its_name_and_tiers_but_not_its_id() {
    let mut world = World::new();
    let old = world.create("a").unwrap();
    let (endpoint, region, credentials) = (String::new(), String::new(), TierCredentials::default());
    let tier = AttachTier { fs: "a".into(), name: "t".into(), url: "file:///t".into(), endpoint, region, credentials };
    world.admin(AdminRequest::AttachTier(tier)).unwrap();
    world.delete(old, false).unwrap();
    world.delete(old, true).unwrap();
    let core = world.core();
    assert!(core.map().filesystems.is_empty() && core.map().tiers.is_empty());
    assert_eq!(world.create("a"), Ok(FsId(old.0 + 1)));
    assert!(world.delete(old, false).is_err());
}

#[test]
fn a_client_prevents_a_deletion_whatever_its_name() {
    let mut world = World::new();
    let fs = world.create("a").unwrap();
    world.open("node7", "a", true).unwrap();
    for name in [COLLECTOR, "quotas", "mover@s", "forebay-status", FsEntry::DELETING_CLIENT] {
        let session = world.open(name, "a", false).unwrap();
        let refusal = world.delete(fs, false).unwrap_err();
        assert!(refusal.contains(&format!("in use by {name};")), "{refusal}");
        world.ask(ClusterRequest::CloseSession { session }, false).unwrap();
    }
    world.delete(fs, false).unwrap();
    assert!(world.kv.scan(b"c/host-session/", b"c/host-session0", 1).unwrap().is_empty());
}
