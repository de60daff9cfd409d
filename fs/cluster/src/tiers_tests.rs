use forebay_env::{Durability, MemoryKv};
use forebay_types::{Compression, Geometry, Uuid};
use forebay_wire::cluster::{AdminRequest, ClusterRequest, Formation, FormingHost};
use forebay_wire::store::{Endpoint, Secret, StoreAuth};

use super::*;

/// A cluster with the filesystems `a` and `b`, whose leader restarts before every request.
struct World {
    kv: MemoryKv,
    requests: u8,
}

impl World {
    fn new() -> Self {
        let host =
            FormingHost { name: "h".into(), address: "10.0.0.1:7".into(), drives: vec![(Uuid([2; 16]), 1 << 30)] };
        let (cluster, geometry) = (Uuid([1; 16]), Geometry { data: 1, parity: 0 });
        let map =
            crate::form(&Formation { name: "t".into(), cluster, geometry, shards: 1, hosts: vec![host] }).unwrap();
        let mut world = Self { kv: MemoryKv::new(), requests: 0 };
        world.kv.write(Cluster::first_batch(&map), Durability::Flushed).unwrap();
        for name in ["a", "b"] {
            world.ask(AdminRequest::CreateFs { name: name.into(), compression: Compression::None });
        }
        world
    }

    fn cluster(&self) -> Cluster {
        Cluster::load(0, &self.kv).unwrap().unwrap()
    }

    fn ask(&mut self, request: AdminRequest) -> ClusterReply {
        self.requests += 1;
        let outcome = self.cluster().handle(0, ClusterRequest::Admin { id: Uuid([self.requests; 16]), request }, true);
        self.kv.write(outcome.stores, Durability::Flushed).unwrap();
        outcome.reply
    }

    /// The tier's id, or the reason for the refusal.
    fn attach(&mut self, fs: &str, name: &str, url: &str, id: Option<u32>) -> Result<u32, String> {
        let credentials = TierCredentials { access_key: name.into(), secret_key: "secret".into() };
        let (fs, name, url, endpoint, region) = (fs.into(), name.into(), url.into(), String::new(), String::new());
        let tier = AttachTier { fs, name, url, endpoint, region, credentials };
        let request = match id {
            Some(id) => AdminRequest::ReattachTier { id: TierId(id), tier },
            None => AdminRequest::AttachTier(tier),
        };
        match self.ask(request) {
            ClusterReply::Tier { tier, .. } => Ok(tier.0),
            ClusterReply::Error(error) => Err(error.to_string()),
            other => panic!("{other:?}"),
        }
    }

    fn detach(&mut self, fs: &str, name: &str) {
        let reply = self.ask(AdminRequest::DetachTier { fs: fs.into(), name: name.into() });
        assert!(matches!(reply, ClusterReply::Done { .. }), "{reply:?}");
    }
}

#[test]
fn detached_tier_id_is_reused_only_at_the_same_location() {
    let mut world = World::new();
    assert_eq!(world.attach("a", "cold", "s3://bucket/x", None), Ok(1));
    world.detach("a", "cold");
    assert!(world.cluster().tiers.credentials(TierId(1)).is_err(), "a detached tier keeps no secret");
    assert_eq!(world.attach("b", "cold", "s3://bucket/x", None), Ok(2));
    assert_eq!(world.attach("a", "cold", "s3://bucket/y", None), Ok(3));
    assert_eq!(world.attach("a", "renamed", "s3://bucket/x/", None), Ok(1));
    assert_eq!(world.attach("a", "twin", "s3://bucket/x", None), Ok(4));
    let cluster = world.cluster();
    assert_eq!(cluster.map().tiers.iter().map(|tier| tier.id.0).collect::<Vec<_>>(), [1, 2, 3, 4]);
    assert_eq!(cluster.tiers.credentials[&TierId(1)].access_key, "renamed");
}

#[test]
fn reattach_prefers_the_same_name_then_the_newest() {
    let mut world = World::new();
    let names = ["one", "two", "three"];
    assert_eq!(names.map(|name| world.attach("a", name, "file:///cold", None)), [Ok(1), Ok(2), Ok(3)]);
    names.iter().for_each(|name| world.detach("a", name));
    assert_eq!(world.attach("a", "one", "file:///cold", None), Ok(1));
    assert_eq!(world.attach("a", "other", "file:///cold", None), Ok(3));
}

#[test]
fn an_explicit_id_must_be_free_and_of_the_same_filesystem() {
    let mut world = World::new();
    world.attach("a", "cold", "file:///cold", None).unwrap();
    let mut refusal = |fs, id| world.attach(fs, "again", "file:///moved", Some(id)).unwrap_err();
    assert!(refusal("a", 0).contains("no tier has ever had id 0"));
    assert!(refusal("a", 2).contains("no tier has ever had id 2"));
    assert!(refusal("a", 1).contains("the attached tier 'cold'"));
    world.detach("a", "cold");
    assert!(world.attach("b", "again", "file:///moved", Some(1)).unwrap_err().contains("another filesystem"));
    assert_eq!(world.attach("a", "again", "file:///moved", Some(1)), Ok(1));
    assert_eq!(world.attach("a", "cold", "file:///cold", None), Ok(2), "id 1 is in use again");
}

#[test]
fn tier_without_a_detach_record_is_reattached_by_id() {
    let mut world = World::new();
    world.attach("a", "cold", "file:///cold", None).unwrap();
    world.detach("a", "cold");
    let mut batch = Batch::default();
    DETACHED.delete(&mut batch, &record_id(TierId(1)));
    world.kv.write(batch, Durability::Flushed).unwrap();
    assert_eq!(world.attach("a", "cold", "file:///cold", Some(1)), Ok(1));
}

fn endpoints(urls: &[&str]) -> StoreOption {
    StoreOption::Endpoints(urls.iter().map(|url| Endpoint { url: (*url).into(), weight: 1 }).collect())
}

fn update(world: &mut World, option: StoreOption) -> ClusterReply {
    world.ask(AdminRequest::UpdateTier { fs: "a".into(), name: "cold".into(), options: vec![option] })
}

fn attach_store(world: &mut World, url: &str, option: StoreOption) -> TierId {
    let settings = Box::new(StoreSettings::default().with([option]));
    match world.ask(AdminRequest::AttachStore {
        fs: "a".into(),
        name: "cold".into(),
        url: url.into(),
        id: None,
        settings,
    }) {
        ClusterReply::Tier { tier, .. } => tier,
        other => panic!("{other:?}"),
    }
}

#[test]
fn update_of_a_released_tier_keeps_its_id_and_other_settings() {
    let mut world = World::new();
    world.attach("a", "cold", "s3://bucket", None).unwrap();
    let (before, epoch) = (world.cluster().store_settings(TierId(1)).unwrap(), world.cluster().map().epoch);
    assert!(matches!(&before.auth, StoreAuth::Keys { access_key, .. } if access_key.0 == "cold"));
    let reply = update(&mut world, endpoints(&["http://one", "http://two"]));
    assert_eq!(reply, ClusterReply::Tier { tier: TierId(1), epoch: epoch.next() });
    let mut cluster = world.cluster();
    let after = cluster.store_settings(TierId(1)).unwrap();
    assert_eq!((&after.auth, after.endpoints.len()), (&before.auth, 2));
    assert_eq!(cluster.map().tiers[0].endpoint, "http://one,http://two");
    assert!(!format!("{after:?}").contains("\"secret\""));
    let refused = cluster.handle(0, ClusterRequest::StoreSettings { tier: TierId(1) }, false).reply;
    assert_eq!(refused, ClusterReply::Error(ClusterError::HostsOnly));

    update(&mut world, StoreOption::Auth(StoreAuth::Anonymous));
    let rows = world.kv.scan(b"", &[0xff], usize::MAX).unwrap();
    assert!(!rows.iter().any(|(_, value)| value.windows(6).any(|text| text == b"secret")), "the old key is gone");
}

#[test]
fn a_shared_endpoint_restores_the_id_of_a_detached_tier() {
    let mut world = World::new();
    assert_eq!(attach_store(&mut world, "s3://b", endpoints(&["http://one/", "http://two"])), TierId(1));
    world.detach("a", "cold");
    assert!(world.cluster().store_settings(TierId(1)).is_err(), "a detached tier keeps no secret");
    assert_eq!(attach_store(&mut world, "s3://b", endpoints(&["http://three"])), TierId(2));
    world.detach("a", "cold");
    assert_eq!(attach_store(&mut world, "s3://b", endpoints(&["http://four", "http://one"])), TierId(1));
}

#[test]
fn a_customer_key_cannot_be_replaced() {
    let mut world = World::new();
    let key = |text: &str| StoreOption::Encryption(Encryption::CustomerKey(Secret(text.into())));
    attach_store(&mut world, "s3://b", key("one"));
    for option in [key("two"), StoreOption::Encryption(Encryption::BucketDefault)] {
        assert!(matches!(update(&mut world, option), ClusterReply::Error(ClusterError::Invalid { .. })));
    }
    assert!(matches!(update(&mut world, key("one")), ClusterReply::Tier { .. }));
}
