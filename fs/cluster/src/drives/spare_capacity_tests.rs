use forebay_types::{Geometry, Uuid};
use forebay_wire::cluster::{Formation, FormingHost, RebuildStatus};
use forebay_wire::map::HostState;
use proptest::prelude::*;

use super::*;

const SIZE: u64 = 1 << 30;

/// Builds a cluster with one drive per host and equally large groups, in which the fullest drive is `percent` full.
fn filled(hosts: u8, geometry: Geometry, percent: u64) -> ClusterStatus {
    let host =
        |n: u8| FormingHost { name: format!("h{n}"), address: format!("a{n}"), drives: vec![(Uuid([n; 16]), SIZE)] };
    let hosts = (1..=hosts).map(host).collect();
    let map = crate::form(&Formation { name: "t".into(), cluster: Uuid([1; 16]), geometry, shards: 1, hosts }).unwrap();
    let on = |drive: DriveId| map.groups.iter().filter(move |group| group.drives.contains(&drive));
    let most = map.drives.iter().map(|drive| on(drive.id).count()).max().unwrap() as u64;
    let bytes = SIZE * percent / 100 / most;
    let drives = map.drives.iter().map(|drive| {
        let groups: Vec<(PgId, u64)> = on(drive.id).map(|group| (group.id, bytes)).collect();
        let live_bytes = bytes * groups.len() as u64;
        DriveStats { live_bytes, free_bytes: SIZE - live_bytes, groups, ..DriveStats::empty(drive.id, SIZE) }
    });
    let (drives, sessions, replicas) = (drives.collect(), Vec::new(), Vec::new());
    ClusterStatus { map, drives, sessions, replicas, rebuild: RebuildStatus::default() }
}

const CODE: Geometry = Geometry { data: 4, parity: 2 };

#[test]
fn data_fits_while_other_hosts_have_enough_free_space() {
    assert_eq!(no_room(&filled(8, CODE, 0)), None);
    assert_eq!(no_room(&filled(8, CODE, 60)), None);
    let full = no_room(&filled(8, CODE, 97)).unwrap();
    assert!(full.homeless_bytes > full.live_bytes / 2 && full.live_bytes > SIZE / 10 * 9, "{full:?}");
}

#[test]
fn space_on_down_hosts_does_not_count() {
    let mut status = filled(5, Geometry { data: 1, parity: 1 }, 70);
    assert_eq!(no_room(&status), None);
    status.map.hosts.iter_mut().take(2).for_each(|host| host.state = HostState::Down);
    assert!(no_room(&status).is_some(), "two are left beside the one that would be lost");
}

#[test]
fn no_warning_when_stripes_span_all_hosts() {
    assert_eq!(no_room(&filled(6, CODE, 99)), None);
}

proptest! {
    /// There is a warning if the data exceeds all free space, and none if it would fit on any single other host.
    #[test]
    fn warning_matches_free_space(hosts in 4u8..14, percent in 0u64..100) {
        let status = filled(hosts, Geometry { data: 2, parity: 1 }, percent);
        let found = no_room(&status);
        let live = status.drives.iter().map(|drive| drive.live_bytes).max().unwrap();
        let free: Vec<u64> = status.drives.iter().map(|drive| drive.free_bytes).collect();
        if free.iter().all(|free| *free >= live) {
            prop_assert_eq!(found, None);
        }
        if live > free.iter().sum::<u64>() {
            prop_assert!(found.is_some());
        }
        prop_assert!(found.is_none_or(|found| found.homeless_bytes <= found.live_bytes && found.live_bytes == live));
    }
}

fn drain(world: &mut crate::world::World, drive: u32) -> Result<(), String> {
    let status = world.status();
    let mut drained = status.map.clone();
    drained.drives.iter_mut().for_each(|it| it.draining |= it.id == DriveId(drive));
    check_drain(&status, drained)?;
    world.ask(forebay_wire::cluster::AdminRequest::DrainDrive { drive: DriveId(drive), drain: true })?;
    world.settle();
    Ok(())
}

#[test]
fn a_drain_that_could_not_end_is_refused() {
    use crate::world::{GIB, World};
    for (hosts, drives, percent, refusal) in
        [(6, 1, 10, "every other host"), (6, 2, 60, "no other drive has room"), (6, 2, 40, ""), (7, 1, 60, "")]
    {
        let mut world = World::new(hosts, &vec![GIB; drives], "4+2");
        world.fill(percent);
        let said = drain(&mut world, 1).err().unwrap_or_default();
        assert!(said.contains(refusal) && said.is_empty() == refusal.is_empty(), "{hosts} x {drives}: {said}");
    }
}

#[test]
fn a_warm_drive_is_drained_only_if_its_data_has_room_somewhere() {
    use crate::world::{GIB, World};
    for (slot_bytes, fits) in [(GIB / 100, true), (GIB / 2, false)] {
        let mut world = World::new(3, &[GIB], "2+1");
        for n in 1..=3 {
            let drives = vec![(forebay_types::Uuid([200 + n; 16]), 20 * GIB)];
            world.ask(forebay_wire::cluster::AdminRequest::AddWarmDrives { host: format!("h{n}"), drives }).unwrap();
        }
        world.settle();
        let warm = Vec::from_iter(groups_for_rewrites(world.map(), DriveClass::Warm).iter().map(|it| it.id));
        world.slot_bytes.extend(warm.iter().map(|group| (*group, slot_bytes)));
        world.beat();
        assert_eq!(drain(&mut world, 4).is_ok(), fits);
        assert!(warm.iter().all(|group| world.map().is_retiring(world.map().group(*group).unwrap()) == fits));
    }
}
