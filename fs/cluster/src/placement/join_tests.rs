//! Placement with several drives per host, on full drives, and over years of growth.

use forebay_wire::cluster::{AdminRequest, ClusterReply, ClusterRequest};
use forebay_wire::map::{DriveState, HostEntry};

use crate::placement::targets::Conditions;
use crate::placement::*;
use crate::rebuild::reassign;
use crate::world::{GIB, World, formed, host};

fn drain(world: &mut World, drive: u32) {
    world.ask(AdminRequest::DrainDrive { drive: DriveId(drive), drain: true }).unwrap();
    world.settle();
    assert_eq!(world.reports()[&DriveId(drive)].live_bytes, 0);
}

#[test]
fn one_of_eight_drives_is_drained_at_80_percent() {
    let mut world = World::new(6, &[GIB; 8], "4+2");
    world.fill(80);
    assert_eq!(crate::no_room(&world.status()), None);
    drain(&mut world, 1);
    assert!(world.fills().iter().all(|percent| *percent < 95), "{:?}", world.fills());
    let shortfall = crate::no_room(&world.status()).expect("the host's other drives are too full for a second one");
    assert!(shortfall.host == HostId(1) && shortfall.drive.is_some(), "{shortfall:?}");
}

#[test]
fn a_slot_goes_to_a_drive_that_has_room_for_it() {
    let mut world = World::new(6, &[GIB; 4], "4+2");
    world.fill(40);
    let on_second = world.map().groups.iter().find(|group| group.drives.contains(&DriveId(2))).unwrap().id;
    world.ask(AdminRequest::SetPaused(vec![(forebay_wire::details::BackgroundWork::Balance, true)])).unwrap();
    *world.slot_bytes.get_mut(&on_second).unwrap() += GIB / 100 * 55;
    world.beat();
    drain(&mut world, 1);
    assert!(world.fills()[1] < 96, "{:?}", world.fills());
}

#[test]
fn drives_of_different_sizes_fill_alike() {
    let mut within_hosts = World::new(6, &[GIB, 4 * GIB, GIB, 4 * GIB], "4+2");
    let mut map = formed(12, &[4 * GIB; 4], "4+2");
    map.drives[..16].iter_mut().for_each(|drive| drive.capacity_bytes = GIB);
    map.groups.clear();
    let mut across_hosts = World::of(&map);
    for world in [&mut within_hosts, &mut across_hosts] {
        world.fill(70);
        let fills = world.fills();
        assert!(fills.iter().max().unwrap() - fills.iter().min().unwrap() <= 10, "{fills:?}");
    }
}

#[test]
fn every_drive_holds_data_and_parity() {
    for (hosts, drives) in [(6, 6), (6, 8), (9, 3), (12, 12)] {
        let map = formed(hosts, &vec![GIB; drives], "4+2");
        for drive in map.drives.iter().map(|drive| drive.id) {
            let places = Vec::from_iter(map.groups.iter().filter_map(|it| it.drives.iter().position(|d| *d == drive)));
            let data = places.iter().filter(|place| **place < 4).count();
            assert!(places.len() == 24 && (8..=23).contains(&data), "{hosts} x {drives}: {drive} has {places:?}");
        }
    }
}

#[test]
fn large_slots_of_an_earlier_release_get_no_more_data_and_are_listed() {
    let mut map = formed(6, &[GIB; 8], "4+2");
    map.groups.truncate(24);
    let mut world = World::of(&map);
    world.slot_bytes = map.groups.iter().zip([GIB / 4, GIB / 20]).map(|(group, bytes)| (group.id, bytes)).collect();
    world.beat();
    assert_eq!(world.map().groups.iter().filter(|group| group.writable && group.layout == 2).count(), 192);
    let ClusterReply::Details(details) = world.request(ClusterRequest::Details) else { panic!("no details") };
    assert_eq!(details.oversized_groups, BTreeSet::from([map.groups[0].id]));
}

#[test]
fn hosts_that_join_a_large_map_together_take_their_share() {
    let mut world = World::new(32, &[GIB; 8], "4+2");
    world.fill(60);
    world.ask(AdminRequest::SetPaused(vec![(forebay_wire::details::BackgroundWork::Balance, true)])).unwrap();
    (33..=40).for_each(|number| world.ask(AdminRequest::AddHost(host(number, &[GIB; 8]))).unwrap());
    world.settle();
    assert_eq!(world.map().groups.len(), JOIN_FROM_GROUPS);
    assert!(world.fills().iter().all(|percent| (40..=58).contains(percent)), "{:?}", world.fills());
}

#[test]
fn long_the_map_stays_small_through_growth_to_100_hosts_and_500_replacements() {
    let mut map = formed(6, &[GIB; 8], "4+2");
    let add_drive = |map: &mut ClusterMap, host: HostId| {
        let last = map.drives[map.drives.len() - 1].clone();
        map.drives.push(DriveEntry { id: DriveId(last.id.0 + 1), host, ..last });
    };
    let finish = |map: &mut ClusterMap| map.groups.iter_mut().for_each(|group| group.moves.clear());
    for id in (7..=100).map(HostId) {
        map.hosts.push(HostEntry { id, ..map.hosts[0].clone() });
        (0..8).for_each(|_| add_drive(&mut map, id));
        regroup(&mut map);
        finish(&mut map);
    }
    for round in 0..50 {
        let failed = Vec::from_iter((0..10).map(|n| (round * 10 + n) * 37 % 800));
        failed.iter().for_each(|at| map.drives[*at].state = DriveState::Failed);
        let lost: BTreeMap<DriveId, HostId> =
            failed.iter().map(|at| (map.drives[*at].id, map.drives[*at].host)).collect();
        reassign(&mut map, &|drive| lost.contains_key(&drive), &Conditions::default());
        finish(&mut map);
        for host in lost.values() {
            add_drive(&mut map, *host);
            map.drives.last_mut().unwrap().state = DriveState::Active;
        }
        map.drives.retain(|drive| !lost.contains_key(&drive.id));
        regroup(&mut map);
        finish(&mut map);
    }
    assert!(forebay_wire::encode(&map).len() < 512 << 10, "{} groups", map.groups.len());
    let mut slots: BTreeMap<DriveId, usize> = BTreeMap::new();
    for group in map.groups.iter().filter(|group| group.writable) {
        assert_eq!(BTreeSet::from_iter(group.drives.iter().map(|drive| map.drive(*drive).unwrap().host)).len(), 6);
        group.drives.iter().for_each(|drive| *slots.entry(*drive).or_default() += 1);
    }
    let (least, most) = (*slots.values().min().unwrap(), *slots.values().max().unwrap());
    assert!(slots.len() == 800 && least >= 12 && 2 * most <= 3 * least, "{least} to {most} slots");
}
