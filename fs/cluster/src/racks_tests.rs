use forebay_wire::cluster::{AdminRequest, ClusterRequest};
use forebay_wire::details::BackgroundWork;
use forebay_wire::map::Settings;

use super::*;
use crate::world::{GIB, World, host};

/// The most chunks of a used group, and the most replicas of a shard, that one rack has.
fn most_in_a_rack(world: &World) -> (usize, usize) {
    let (map, racks) = (world.map(), &world.cluster.extensions.racks);
    let most = |hosts: Vec<HostId>| {
        hosts.iter().map(|host| hosts.iter().filter(|other| racks[other] == racks[host]).count()).max().unwrap()
    };
    let used = map.groups.iter().filter(|group| group.writable || world.slot_bytes.contains_key(&group.id));
    let chunks = used.map(|group| most(members(map, group).map(|(_, host)| host).collect())).max().unwrap();
    (chunks, map.shards.iter().map(|shard| most(shard.replicas.clone())).max().unwrap())
}

fn nine_hosts() -> World {
    let mut world = World::new(9, &[GIB; 4], "4+2");
    world.fill(60);
    world
}

#[test]
fn filled_hosts_spread_over_three_racks_and_stay_even() {
    let mut world = nine_hosts();
    world.ask(AdminRequest::SetPaused(vec![(BackgroundWork::Balance, true)])).unwrap();
    world.label(&[3, 3, 3]);
    world.settle();
    assert_eq!(most_in_a_rack(&world), (3, 2), "only the replicas move while balancing is paused");
    world.ask(AdminRequest::SetPaused(vec![(BackgroundWork::Balance, false)])).unwrap();
    world.settle();
    assert_eq!(most_in_a_rack(&world), (2, 2));
    assert!(world.fills().iter().all(|percent| (50..=70).contains(percent)), "{:?}", world.fills());
    assert!(racks_suffice(&world.cluster.extensions.racks, world.map(), world.map().geometry));
}

#[test]
fn growth_drains_and_balancing_keep_the_limit() {
    let mut world = nine_hosts();
    world.label(&[3, 3, 3]);
    world.settle();
    for number in [10, 11] {
        world.ask(AdminRequest::AddHost(host(number, &[GIB; 4]))).unwrap();
        world.ask(AdminRequest::SetRack { hosts: vec![format!("h{number}")], rack: Some("r0".into()) }).unwrap();
    }
    world.ask(AdminRequest::DrainHost { name: "h1".into(), drain: true }).unwrap();
    for _ in 0..200 {
        world.beat();
        assert_eq!(most_in_a_rack(&world), (2, 2));
    }
    assert!(world.fills()[36..].iter().all(|percent| *percent > 30), "{:?}", world.fills());
}

#[test]
fn a_lost_rack_is_rebuilt_in_the_others_and_gets_its_share_back() {
    let mut world = World::new(9, &[GIB; 4], "4+2");
    world.label(&[3, 3, 3]);
    world.fill(40);
    world.ask(AdminRequest::Configure(Settings { rebuild_delay_ms: 2000, ..Settings::default() })).unwrap();
    world.settle();
    world.down = (1..=3).map(HostId).collect();
    world.settle();
    assert_eq!((most_in_a_rack(&world), world.status().rebuild.waiting), ((3, 3), Vec::new()));
    world.down.clear();
    world.settle();
    assert_eq!(most_in_a_rack(&world), (2, 2));
}

#[test]
fn too_few_racks_move_nothing() {
    for sizes in [&[5, 4][..], &[7, 1, 1]] {
        let mut world = nine_hosts();
        let before = world.map().groups.clone();
        world.label(sizes);
        world.settle();
        assert_eq!(world.map().groups, before);
        assert!(!racks_suffice(&world.cluster.extensions.racks, world.map(), world.map().geometry));
    }
}

#[test]
fn racks_are_checked_and_stored() {
    let mut world = World::new(3, &[GIB], "2+1");
    let mut set = |hosts: &[&str], rack: Option<&str>| {
        let (hosts, rack) = (hosts.iter().map(|name| (*name).into()).collect(), rack.map(Into::into));
        world.ask(AdminRequest::SetRack { hosts, rack })
    };
    set(&["h1", "h2"], Some("east")).unwrap();
    assert!(set(&["h3", "h4"], Some("west")).unwrap_err().contains("no host 'h4'"));
    assert!(set(&["h3"], Some("a b")).unwrap_err().contains("not a valid rack name"));
    assert!(set(&["h3"], Some("East")).unwrap_err().contains("there is a rack 'east' already"));
    set(&["h2"], None).unwrap();
    world.cluster = Cluster::load(0, &world.kv).unwrap().unwrap();
    let ClusterReply::Details(details) = world.request(ClusterRequest::Details) else { panic!("no details") };
    assert_eq!(details.racks, Racks::from([(HostId(1), "east".into())]));
}
