use forebay_types::{Compression, Uuid};
use forebay_wire::access::{AccessChange, AuthMode};
use forebay_wire::cluster::{AdminRequest, ClusterRequest};
use forebay_wire::compat::Request;

use super::*;
use crate::world::{GIB, World, formed};

fn world_at(level: Level) -> World {
    World::at(level, &formed(7, &[GIB], "4+2"))
}

fn levels_below(level: Level) -> impl Iterator<Item = Level> {
    (1..level.0).map(Level)
}

fn create_fs() -> AdminRequest {
    AdminRequest::CreateFs { name: "fs".into(), compression: Compression::None }
}

/// Prepares the hosts that are up, as the leader does, and asks for the newest level.
fn finish(world: &mut World) -> Result<(), String> {
    let up = Vec::from_iter(world.map().hosts.iter().map(|host| host.id).filter(|id| !world.down.contains(id)));
    world.cluster.note_prepared(up);
    world.ask(AdminRequest::FinishUpgrade(Level::NEWEST))
}

#[test]
fn an_older_cluster_refuses_other_requests_with_the_level_and_the_remedy() {
    let unforced = AdminRequest::RemoveHost { name: "h1".into(), force: false };
    let mut requests = forebay_golden::samples::<ClusterRequest>();
    requests.retain(|request| request.level() > Level::ONE);
    requests.push(ClusterRequest::Admin { id: Uuid([7; 16]), request: unforced });
    for level in levels_below(Level::SERVING) {
        let mut world = world_at(level);
        for request in &requests {
            let outcome = world.cluster.handle(0, request.clone(), true);
            let ClusterReply::Error(error) = outcome.reply else { panic!("{request:?} is accepted") };
            let remedy = format!("at level {level}: upgrade every host, then run 'forebay cluster upgrade finish'");
            assert!(error.to_string().ends_with(&remedy) && outcome.stores.is_empty(), "{request:?}: {error}");
        }
        assert_eq!(world.status().replicas.len(), 7, "heartbeats are accepted");
        let reply = world.request(ClusterRequest::Level { sessions: true });
        assert_eq!(reply, ClusterReply::Level(LevelStatus { level, sessions: Vec::new() }));
        assert!(matches!(world.request(ClusterRequest::AccessPolicy { known: None }), ClusterReply::AccessPolicy(_)));
    }
}

#[test]
fn finish_raises_every_level_to_the_newest_and_the_same_leader_serves() {
    for level in levels_below(Level::NEWEST) {
        let mut world = world_at(level);
        assert_eq!(world.ask(AdminRequest::SetPaused(Vec::new())).is_ok(), level == Level::SERVING);
        finish(&mut world).unwrap();
        world.ask(create_fs()).unwrap();
        let stored = Cluster::load(0, &world.kv).unwrap().unwrap();
        assert_eq!((stored.level(), stored.map()), (Level::NEWEST, world.map()));
        assert_eq!(world.kv.get(b"c/map").unwrap(), None);
    }
}

#[test]
fn a_new_cluster_and_finish_close_the_network_and_keep_what_was_declared() {
    let mode = |world: &World| Cluster::load(0, &world.kv).unwrap().unwrap().access_policy(None).unwrap().mode;
    assert_eq!(mode(&world_at(Level::NEWEST)), AuthMode::CLOSED);
    for level in levels_below(Level::FIVE) {
        let mut world = world_at(level);
        assert_eq!(mode(&world), AuthMode::Open);
        finish(&mut world).unwrap();
        assert_eq!(mode(&world), AuthMode::CLOSED);
    }
    for (level, declared) in [(Level::FOUR, AuthMode::Enforce { rdma_plain: true }), (Level::FIVE, AuthMode::Open)] {
        let mut world = world_at(level);
        world.ask(AdminRequest::Access(AccessChange::SetMode { mode: declared, keys: Vec::new() })).unwrap();
        finish(&mut world).unwrap();
        assert_eq!(mode(&world), declared);
    }
}

#[test]
fn a_dead_host_is_drained_and_removed_before_finish_and_rebuilt_after_it() {
    for level in levels_below(Level::SERVING) {
        let (mut world, name) = (world_at(level), || "h1".to_owned());
        let groups = world.map().groups.clone();
        world.down.insert(HostId(1));
        world.settle();
        assert!(finish(&mut world).unwrap_err().contains("host h1 is not ready"));
        world.ask(AdminRequest::DrainHost { name: name(), drain: true }).unwrap();
        world.settle();
        assert!(groups.iter().all(|group| world.map().group(group.id).unwrap().drives == group.drives));
        world.ask(AdminRequest::RemoveHost { name: name(), force: true }).unwrap();
        finish(&mut world).unwrap();
        world.settle();
        let map = world.map();
        assert!(map.groups.iter().flat_map(|group| &group.drives).all(|drive| map.drive_is_up(*drive)));
    }
}
