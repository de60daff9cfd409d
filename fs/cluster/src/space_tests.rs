use forebay_wire::cluster::AdminRequest;

use super::*;
use crate::world::{GIB, World, formed, host};

const MIB: u64 = 1 << 20;

fn hot(world: &World) -> DriveSpace {
    usable_space(world.map(), DriveClass::Hot, world.reports().values()).unwrap()
}

/// Balancing evens out the stored bytes, and can leave the drives with different numbers of slots.
#[test]
fn only_what_every_group_can_take_is_room() {
    let mut map = formed(4, &[GIB], "2+1");
    let drives: Vec<DriveStats> = map.drives.iter().map(|drive| DriveStats::empty(drive.id, GIB)).collect();
    let room_mib = |map: &ClusterMap| writable_bytes(map, drives.iter()) / MIB;
    let even_mib = room_mib(&map);
    assert_eq!(even_mib, certain_bytes(&map, &drives[0]) * 4 / 3 * 2 / MIB);

    let (from, to) = (drives[0].drive, drives[1].drive);
    for group in map.groups.iter_mut().filter(|group| !group.drives.contains(&to)) {
        *group.drives.iter_mut().find(|drive| **drive == from).unwrap() = to;
    }
    // Now every stripe has a chunk on that drive.
    assert_eq!(room_mib(&map), even_mib * 3 / 4);
    assert_eq!(usable_space(&map, DriveClass::Hot, &drives).unwrap().free_bytes / MIB, room_mib(&map));
}

#[test]
fn hosts_add_only_the_space_that_their_racks_allow() {
    for (racks, grows) in [(["r0", "r0", "r0"], false), (["r0", "r1", "r2"], true)] {
        let mut world = World::new(6, &[100 * GIB], "4+2");
        let before = hot(&world).total_bytes;
        world.label(&[2, 2, 2]);
        for (number, rack) in (7..).zip(racks) {
            world.ask(AdminRequest::AddHost(host(number, &[200 * GIB]))).unwrap();
            world.ask(AdminRequest::SetRack { hosts: vec![format!("h{number}")], rack: Some(rack.into()) }).unwrap();
        }
        world.settle();
        let total = hot(&world).total_bytes;
        assert!(if grows { total > before * 3 / 2 } else { total.abs_diff(before) < MIB }, "{before}, then {total}");
        world.fill(20);
        let DriveSpace { total_bytes, free_bytes } = hot(&world);
        let fullest = world.fills().into_iter().max().unwrap();
        assert!((100 - free_bytes * 100 / total_bytes).abs_diff(fullest) < 5, "{free_bytes} {:?}", world.fills());
    }
}

#[test]
fn the_drives_that_have_reported_stand_for_all() {
    let mut world = World::new(6, &[100 * GIB], "4+2");
    world.fill(50);
    let of = |count| usable_space(world.map(), DriveClass::Hot, world.reports().values().take(count));
    assert_eq!((of(2), of(3)), (None, of(6)));
}
