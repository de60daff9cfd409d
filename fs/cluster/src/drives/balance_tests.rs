use forebay_types::{Geometry, Uuid};
use forebay_wire::cluster::{Formation, FormingHost};
use forebay_wire::map::{HostEntry, HostState};
use proptest::prelude::*;

use super::*;

const GIB: u64 = 1 << 30;

/// A cluster map and the bytes that each placement group stores per drive.
struct World {
    map: ClusterMap,
    group_bytes: BTreeMap<PgId, u64>,
}

impl World {
    fn formed(sizes: &[Vec<u64>], geometry: Geometry) -> Self {
        let host = |(h, drives): (usize, &Vec<u64>)| FormingHost {
            name: format!("h{h}"),
            address: format!("a{h}"),
            drives: drives.iter().enumerate().map(|(d, size)| (Uuid([(h * 9 + d) as u8; 16]), *size)).collect(),
        };
        let hosts = sizes.iter().enumerate().map(host).collect();
        let formation = Formation { name: "t".into(), cluster: Uuid([1; 16]), geometry, shards: 4, hosts };
        let map = crate::form(&formation).unwrap();
        Self { map, group_bytes: BTreeMap::new() }
    }

    /// Adds a host with one drive.
    fn join(&mut self, size: u64) {
        let id = self.map.hosts.len() as u32 + 1;
        let (name, address) = (format!("h{id}"), format!("a{id}"));
        let host = HostEntry { id: HostId(id), name, address, state: HostState::Up, draining: false, slow: false };
        self.map.hosts.push(host);
        let drive = DriveId(self.map.drives.iter().map(|drive| drive.id.0).max().unwrap_or(0) + 1);
        let like = DriveEntry { id: drive, host: HostId(id), capacity_bytes: size, ..self.map.drives[0].clone() };
        self.map.drives.push(DriveEntry { uuid: Uuid([200 + id as u8; 16]), ..like });
        crate::placement::regroup(&mut self.map);
    }

    fn stats(&self) -> Vec<DriveStats> {
        let held = |drive: DriveId| {
            let groups = self.map.groups.iter().filter(|group| group.drives.contains(&drive));
            groups.filter_map(|group| Some((group.id, *self.group_bytes.get(&group.id)?))).collect()
        };
        let stats = |drive: &DriveEntry| {
            let groups: Vec<(PgId, u64)> = held(drive.id);
            let used: u64 = groups.iter().map(|(_, bytes)| *bytes).sum();
            let free_bytes = drive.capacity_bytes.saturating_sub(used);
            DriveStats { groups, free_bytes, ..DriveStats::empty(drive.id, drive.capacity_bytes) }
        };
        self.map.drives.iter().map(stats).collect()
    }

    fn balance(&mut self, above_percent: u8) -> usize {
        let stats = self.stats();
        rebalance(
            &mut self.map,
            &reported(stats.iter().map(|stats| (stats.drive, stats)).collect()),
            (DriveClass::Hot, above_percent),
        )
    }

    /// Completes all slot moves.
    fn arrive(&mut self) {
        self.map.groups.iter_mut().for_each(|group| group.moves.clear());
        self.map.epoch = self.map.epoch.next();
        crate::placement::regroup(&mut self.map);
    }

    /// Utilisation of each drive, in percent.
    fn fills(&self) -> Vec<f64> {
        let fill = |stats: DriveStats| {
            stats.groups.iter().map(|(_, bytes)| *bytes as f64).sum::<f64>() * 100.0 / stats.capacity_bytes as f64
        };
        self.stats().into_iter().map(fill).collect()
    }
}

fn gap(fills: &[f64]) -> f64 {
    fills.iter().fold(0.0_f64, |most, fill| most.max(*fill))
        - fills.iter().fold(f64::MAX, |least, fill| least.min(*fill))
}

#[test]
fn new_hosts_get_their_share_of_existing_data() {
    let mut world = World::formed(&vec![vec![GIB]; 6], Geometry { data: 4, parity: 2 });
    world.group_bytes = world.map.groups.iter().map(|group| (group.id, GIB / 40)).collect();
    assert_eq!(world.balance(10), 0, "no move improves the balance");
    world.join(GIB);
    world.join(GIB);
    assert!(gap(&world.fills()) > 50.0);
    let mut rounds = 0;
    while world.balance(10) > 0 {
        assert_eq!(world.balance(10), 0, "no new moves while others are in progress");
        world.arrive();
        rounds += 1;
    }
    assert!(rounds > 1 && gap(&world.fills()) < 10.0, "{rounds} rounds: {:?}", world.fills());
    let reached: BTreeSet<DriveId> =
        world.map.groups.iter().filter(|group| group.writable).flat_map(|group| group.drives.clone()).collect();
    assert_eq!(reached.len(), 8, "new stripes go to all drives as before");
}

/// A slot moved to a drive without free space would wait there forever.
#[test]
fn drive_without_free_space_receives_no_slots() {
    let mut world = World::formed(&vec![vec![GIB]; 6], Geometry { data: 4, parity: 2 });
    world.group_bytes = world.map.groups.iter().map(|group| (group.id, GIB / 40)).collect();
    world.join(GIB);
    let mut stats = world.stats();
    stats.last_mut().unwrap().free_bytes = 0;
    assert_eq!(
        rebalance(
            &mut world.map,
            &reported(stats.iter().map(|stats| (stats.drive, stats)).collect()),
            (DriveClass::Hot, 10)
        ),
        0
    );
    assert!(world.balance(10) > 0);
}

#[test]
fn nothing_moves_while_a_drive_is_down_or_unreported() {
    let mut world = World::formed(&vec![vec![GIB]; 6], Geometry { data: 4, parity: 2 });
    world.group_bytes = world.map.groups.iter().map(|group| (group.id, GIB / 40)).collect();
    world.join(GIB);
    let stats = world.stats();
    let all_but_one = stats.iter().skip(1).map(|stats| (stats.drive, stats)).collect();
    assert_eq!(rebalance(&mut world.map, &reported(all_but_one), (DriveClass::Hot, 10)), 0);
    world.map.hosts[0].state = HostState::Down;
    assert_eq!(world.balance(10), 0);
    world.map.hosts[0].state = HostState::Up;
    assert!(world.balance(10) > 0);
}

proptest! {
    /// Balancing terminates, improves the balance in every round, and keeps a stripe's chunks on distinct hosts.
    #[test]
    fn balancing_converges(
        sizes in proptest::collection::vec(proptest::collection::vec(1u64..8, 1..4), 3..9),
        data in 1u8..5, parity in 0u8..3, joins in 0usize..3, above in 1u8..30,
        filled in proptest::collection::vec(0u64..100, 1..60),
    ) {
        let geometry = Geometry { data, parity };
        prop_assume!(sizes.len() >= geometry.width().max(crate::replica_count(geometry)));
        let sizes: Vec<Vec<u64>> = sizes.iter().map(|host| host.iter().map(|size| size * GIB).collect()).collect();
        let mut world = World::formed(&sizes, geometry);
        (0..joins).for_each(|_| world.join(4 * GIB));
        let bytes = |(at, group): (usize, &forebay_wire::map::PlacementGroup)| (group.id, filled[at % filled.len()] * GIB / 200);
        world.group_bytes = world.map.groups.iter().enumerate().map(bytes).collect();
        let uneven = |world: &World| -> f64 {
            let sizes = world.map.drives.iter().map(|drive| drive.capacity_bytes as f64);
            world.fills().iter().zip(sizes).map(|(fill, size)| fill * fill * size).sum()
        };
        let mut before = uneven(&world);
        let mut rounds = 0;
        loop {
            let old = world.map.clone();
            let moved = world.balance(above);
            let changed = old.groups.iter().zip(&world.map.groups).map(|(old, new)| {
                old.drives.iter().zip(&new.drives).filter(|(a, b)| a != b).count()
            });
            prop_assert_eq!(changed.sum::<usize>(), moved);
            for group in &world.map.groups {
                let hosts: BTreeSet<HostId> = members(&world.map, group).map(|(_, host)| host).collect();
                prop_assert_eq!(hosts.len(), group.drives.len(), "two chunks on a host");
                prop_assert!(group.moves.len() <= 1);
            }
            let given: BTreeSet<DriveId> = old.groups.iter().zip(&world.map.groups).flat_map(|(old, new)| {
                old.drives.iter().zip(&new.drives).filter(|(a, b)| a != b).map(|(_, new)| *new)
            }).collect();
            let full = world.stats().into_iter().find(|stats| given.contains(&stats.drive) && is_full(stats, 0));
            prop_assert!(full.is_none(), "{:?}", full);
            if moved == 0 {
                break;
            }
            world.arrive();
            let after = uneven(&world);
            prop_assert!(after < before, "{} is not less than {}", after, before);
            before = after;
            rounds += 1;
            prop_assert!(rounds < 1000);
        }
    }
}

fn reported(reports: BTreeMap<DriveId, &DriveStats>) -> Conditions<'_> {
    Conditions { reports, ..Conditions::default() }
}

#[test]
fn a_drain_that_is_stuck_does_not_stop_the_balancing_of_other_groups() {
    use forebay_wire::cluster::AdminRequest;

    use crate::world::GIB;
    let mut world = crate::world::World::new(3, &[GIB; 2], "2+1");
    world.fill(50);
    // No other host can take their slots.
    for drive in [DriveId(1), DriveId(2)] {
        world.ask(AdminRequest::DrainDrive { drive, drain: true }).unwrap();
    }
    world.settle();
    world.fill(70);
    world
        .ask(AdminRequest::AddDrives { host: "h2".into(), drives: vec![(forebay_types::Uuid([9; 16]), GIB)] })
        .unwrap();
    world.settle();
    assert!(world.fills()[6] > 10, "{:?}", world.fills());
}
