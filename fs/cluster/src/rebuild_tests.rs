use forebay_types::{Geometry, Uuid};
use forebay_wire::cluster::{Formation, FormingHost};
use forebay_wire::map::{DriveState, HostState};
use proptest::prelude::*;

use super::*;

fn formed(hosts: usize, drives: usize, geometry: Geometry) -> ClusterMap {
    let host = |h: usize| FormingHost {
        name: format!("h{h}"),
        address: format!("a{h}"),
        drives: (0..drives).map(|d| (Uuid([(h * 9 + d) as u8; 16]), 1 << 30)).collect(),
    };
    let hosts = (0..hosts).map(host).collect();
    crate::form(&Formation { name: "t".into(), cluster: Uuid([1; 16]), geometry, shards: 4, hosts }).unwrap()
}

fn avoiding(drives: impl IntoIterator<Item = DriveId>) -> Conditions<'static> {
    Conditions { avoided: drives.into_iter().collect(), ..Conditions::default() }
}

fn told(shard: u16, pg: PgId, slot: &SlotMove, done_bytes: u64, whole: bool) -> SlotProgress {
    let (index, since, reason) = (slot.index, slot.since, String::new());
    SlotProgress { shard: ShardId(shard), pg, index, since, done_bytes, total_bytes: 100, whole, reason }
}

/// Checks the invariants of a reassignment, for any set of lost drives.
fn check(before: &ClusterMap, after: &ClusterMap, lost: &BTreeSet<DriveId>) {
    for (old, new) in before.groups.iter().zip(&after.groups) {
        assert_eq!((old.id, old.geometry, old.drives.len()), (new.id, new.geometry, new.drives.len()));
        let hosts: Vec<HostId> = members(after, new).map(|(_, host)| host).collect();
        assert_eq!(hosts.iter().collect::<BTreeSet<_>>().len(), hosts.len(), "two members of a host: {new:?}");
        for (index, (was, is)) in old.drives.iter().zip(&new.drives).enumerate() {
            let index = index as u8;
            if was == is {
                assert_eq!(old.moving(index), new.moving(index), "nothing else moves");
                continue;
            }
            assert!(lost.contains(was), "{was} was not lost and lost slot {index} of {}", old.id);
            assert!(after.drive_takes_new(*is) && !lost.contains(is), "{is} cannot take a slot");
            let slot = new.moving(index).expect("the previous holder is recorded");
            assert_eq!(slot.since, before.epoch.next());
            // No holder is dropped: any drive that may have had chunks of the slot may still have them.
            let holders: BTreeSet<DriveId> = new.holders(index).collect();
            assert!(old.holders(index).all(|drive| holders.contains(&drive)), "{old:?} {new:?}");
            assert_eq!(new.holders(index).next(), Some(*is));
        }
        for (index, drive) in new.drives.iter().enumerate().filter(|(_, drive)| lost.contains(drive)) {
            let beside: BTreeSet<HostId> =
                members(after, new).filter(|(at, _)| *at != index).map(|(_, host)| host).collect();
            let free = after.drives.iter().filter(|d| after.drive_takes_new(d.id) && !lost.contains(&d.id));
            assert!(free.clone().all(|d| beside.contains(&d.host)), "{drive} keeps a slot that others could have");
        }
    }
}

proptest! {
    #[test]
    fn only_slots_of_lost_drives_are_reassigned(
        hosts in 2usize..12, drives in 1usize..4, k in 1u8..5, m in 0u8..3,
        rounds in proptest::collection::vec(
            (proptest::collection::vec(any::<prop::sample::Index>(), 0..6), 0u8..4), 1..6)
    ) {
        let geometry = Geometry { data: k, parity: m };
        prop_assume!(hosts >= geometry.width().max(crate::replica_count(geometry)));
        let mut map = formed(hosts, drives, geometry);
        for (picks, how) in rounds {
            let mut lost = BTreeSet::new();
            for pick in picks {
                let drive = map.drives[pick.index(map.drives.len())].clone();
                match how {
                    0 => map.hosts.iter_mut().filter(|h| h.id == drive.host).for_each(|h| h.state = HostState::Down),
                    1 => map.hosts.iter_mut().filter(|h| h.id == drive.host).for_each(|h| h.draining = true),
                    2 => map.drives.iter_mut().filter(|d| d.id == drive.id).for_each(|d| d.state = DriveState::Failed),
                    _ => map.hosts.iter_mut().for_each(|h| (h.state, h.draining) = (HostState::Up, false)),
                }
            }
            lost.extend(map.drives.iter().map(|d| d.id).filter(|d| !map.drive_takes_new(*d)));
            let before = map.clone();
            let given = reassign(&mut map, &|drive| lost.contains(&drive), &Conditions::default());
            check(&before, &map, &lost);
            let moved = |(old, new): (&PlacementGroup, &PlacementGroup)| {
                old.drives.iter().zip(&new.drives).filter(|(a, b)| a != b).count()
            };
            prop_assert_eq!(given, before.groups.iter().zip(&map.groups).map(moved).sum::<usize>());
            map.epoch = map.epoch.next();
            // A second run changes nothing.
            let again = map.clone();
            prop_assert_eq!(reassign(&mut map, &|drive| lost.contains(&drive), &Conditions::default()), 0);
            prop_assert_eq!(again, map.clone());
        }
    }

    #[test]
    fn slots_of_a_lost_host_are_spread_evenly(hosts in 8usize..16, drives in 1usize..3, dead in 0usize..8) {
        let mut map = formed(hosts, drives, Geometry { data: 4, parity: 2 });
        map.hosts[dead].state = HostState::Down;
        let lost: BTreeSet<DriveId> =
            map.drives.iter().filter(|d| d.host == map.hosts[dead].id).map(|d| d.id).collect();
        reassign(&mut map, &|drive| lost.contains(&drive), &Conditions::default());
        let mut load: BTreeMap<HostId, usize> =
            map.hosts.iter().filter(|h| h.state == HostState::Up).map(|h| (h.id, 0)).collect();
        for drive in map.groups.iter().flat_map(|group| &group.drives) {
            *load.get_mut(&map.drive(*drive).unwrap().host).expect("a host that is up") += 1;
        }
        let (least, most) = (load.values().min().unwrap(), load.values().max().unwrap());
        prop_assert!(most - least <= 2, "{load:?}");
    }
}

#[test]
fn full_drives_are_the_last_to_be_given_slots() {
    let mut map = formed(9, 1, Geometry { data: 4, parity: 2 });
    map.hosts[0].state = HostState::Down;
    let full = DriveId(9);
    let of = |map: &ClusterMap| map.groups.iter().filter(|group| group.drives.contains(&full)).count();
    let before = of(&map);
    reassign(&mut map, &|drive| drive == DriveId(1), &avoiding([full]));
    assert_eq!(of(&map), before);
}

/// A failed drive's slots may go to another drive of the same host: it is the same failure domain.
#[test]
fn slot_may_move_to_another_drive_of_the_same_host() {
    let mut map = formed(6, 2, Geometry { data: 4, parity: 2 });
    map.drives[0].state = DriveState::Failed;
    let lost = BTreeSet::from([DriveId(1)]);
    let before = map.clone();
    assert!(reassign(&mut map, &|drive| lost.contains(&drive), &Conditions::default()) > 0);
    check(&before, &map, &lost);
    assert!(map.groups.iter().all(|group| !group.drives.contains(&DriveId(1)) && group.drives.contains(&DriveId(2))));
}

#[test]
fn move_ends_when_all_shards_confirm_the_latest_drive() {
    let mut map = formed(8, 1, Geometry { data: 4, parity: 2 });
    let mut rebuilds = Rebuilds::default();
    map.hosts[0].draining = true;
    assert!(rebuilds.tick(0, &mut map, &Conditions::default()));
    map.epoch = map.epoch.next();
    let (pg, slot) = map.groups.iter().find_map(|group| Some((group.id, group.moves.first()?.clone()))).unwrap();
    let say = |rebuilds: &mut Rebuilds, map: &ClusterMap, slot: &SlotMove, shards: std::ops::Range<u16>, whole| {
        rebuilds.note(map, shards.map(|shard| told(shard, pg, slot, 50, whole)).collect(), Vec::new());
    };
    say(&mut rebuilds, &map, &slot, 0..3, true);
    say(&mut rebuilds, &map, &slot, 3..4, false);
    assert!(!rebuilds.tick(1000, &mut map, &Conditions::default()));
    // A new shard leader starts over, but completed slots stay complete.
    say(&mut rebuilds, &map, &slot, 0..4, false);
    assert_eq!(rebuilds.status(2000, &map).slots.iter().filter(|slot| slot.whole).count(), 3);
    assert_eq!(rebuilds.restored_bytes, 200, "a repeated report counts once");
    // The new drive is lost too, so the reports about it no longer count.
    let second = map.group(pg).unwrap().drives[usize::from(slot.index)];
    map.hosts.iter_mut().find(|host| host.id.0 == second.0).unwrap().draining = true;
    assert!(rebuilds.tick(3000, &mut map, &Conditions::default()));
    map.epoch = map.epoch.next();
    say(&mut rebuilds, &map, &slot, 0..4, true);
    assert!(!rebuilds.tick(4000, &mut map, &Conditions::default()));
    let new = map.group(pg).unwrap().moving(slot.index).unwrap().clone();
    assert_eq!(new.from, [DriveId(1), second]);
    say(&mut rebuilds, &map, &new, 0..4, true);
    assert!(rebuilds.tick(5000, &mut map, &Conditions::default()));
    assert!(map.group(pg).unwrap().moving(slot.index).is_none());
    assert!(rebuilds.status(6000, &map).slots.iter().all(|told| (told.pg, told.index) != (pg, slot.index)));
    assert!(rebuilds.status(6000, &map).bytes_per_sec > 0);
}

/// Ending the move early would make the new host the only holder of two chunks of a stripe.
#[test]
fn move_waits_while_another_slot_leaves_its_new_host() {
    let mut map = formed(4, 2, Geometry { data: 2, parity: 1 });
    let (old, since) = (map.groups[0].drives.clone(), map.epoch.next());
    let host = |drive: DriveId| map.drive(drive).unwrap().host;
    let beside = |drive: DriveId| map.drives.iter().find(|d| d.host == host(drive) && d.id != drive).unwrap().id;
    let free = map.drives.iter().find(|d| old.iter().all(|drive| host(*drive) != d.host)).unwrap().id;
    let (beside_0, beside_2) = (beside(old[0]), beside(old[2]));
    let moving_after = |map: &ClusterMap, whole: &[u8]| {
        let mut map = map.clone();
        finish(&mut map, &|_, index, _| whole.contains(&index));
        map.groups[0].moves.iter().map(|slot| slot.index).collect::<Vec<u8>>()
    };
    // Each slot moves to the host that the previous slot is leaving.
    for (index, drive) in [free, beside_0, old[1]].into_iter().enumerate() {
        give(&mut map.groups[0], index, drive, since);
    }
    assert_eq!(moving_after(&map, &[1, 2]), [0, 1, 2]);
    assert_eq!(moving_after(&map, &[0, 2]), [1, 2]);
    assert_eq!(moving_after(&map, &[0, 1]), [2]);
    // The moves now form a cycle.
    give(&mut map.groups[0], 0, beside_2, since);
    assert_eq!(moving_after(&map, &[0, 1]), [0, 1, 2]);
    assert_eq!(moving_after(&map, &[0, 1, 2]), [0_u8; 0]);
}

#[test]
fn stalled_move_is_redirected_or_reverted() {
    let mut map = formed(9, 1, Geometry { data: 4, parity: 2 });
    let (pg, old) = (map.groups[0].id, map.groups[0].drives[0]);
    let free = |map: &ClusterMap| {
        let group = map.group(pg).unwrap();
        map.drives.iter().map(|drive| drive.id).filter(|id| !group.is_held_by(*id)).collect::<Vec<DriveId>>()
    };
    let now = |map: &ClusterMap| map.group(pg).unwrap().drives[0];
    let first = free(&map)[0];
    give(&mut map.groups[0], 0, first, map.epoch.next());
    map.epoch = map.epoch.next();
    let mut rebuilds = Rebuilds::default();
    let say = |rebuilds: &mut Rebuilds, map: &ClusterMap, done_bytes, reason: &str| {
        let slot = map.group(pg).unwrap().moving(0).unwrap();
        let progress = SlotProgress { reason: reason.into(), ..told(0, pg, slot, done_bytes, false) };
        rebuilds.note(map, vec![progress], Vec::new());
    };
    let full = BTreeSet::from([first, old]);
    // The move makes progress, however slowly.
    for round in 0..5 {
        say(&mut rebuilds, &map, round, "no room");
        assert!(!rebuilds.tick(round * STALLED_AFTER_MS / 2, &mut map, &avoiding(full.clone())));
    }
    let mut now_ms = 10 * STALLED_AFTER_MS;
    assert!(!rebuilds.tick(now_ms, &mut map, &Conditions::default()), "there is free space, so the cause is different");
    assert!(rebuilds.tick(now_ms, &mut map, &avoiding(full.clone())));
    map.epoch = map.epoch.next();
    let second = now(&map);
    assert!(second != first && second != old);
    assert_eq!(map.group(pg).unwrap().moving(0).unwrap().from, [old, first]);
    // That drive is full too, and so are all others.
    let all = avoiding(map.drives.iter().map(|drive| drive.id));
    say(&mut rebuilds, &map, 0, "no room");
    assert!(!rebuilds.tick(now_ms, &mut map, &all));
    now_ms += STALLED_AFTER_MS;
    assert!(rebuilds.tick(now_ms, &mut map, &all));
    map.epoch = map.epoch.next();
    assert_eq!((now(&map), map.group(pg).unwrap().moving(0).unwrap().from[0]), (old, first));
}
