use forebay_types::{Geometry, Uuid};
use forebay_wire::cluster::{Formation, FormingHost};

use super::*;

struct World {
    map: ClusterMap,
    health: Health,
    now_ms: u64,
    told: Vec<DriveStats>,
}

impl World {
    fn new(hosts: u8) -> Self {
        let host = |n: u8| FormingHost {
            name: format!("h{n}"),
            address: format!("a{n}"),
            drives: vec![(Uuid([n; 16]), 1 << 30)],
        };
        let (name, cluster, geometry) = ("t".into(), Uuid([1; 16]), Geometry { data: 4, parity: 2 });
        let hosts = (1..=hosts).map(host).collect();
        let map = crate::form(&Formation { name, cluster, geometry, shards: 1, hosts }).unwrap();
        let told = map.drives.iter().map(|drive| DriveStats::empty(drive.id, 1 << 30)).collect();
        Self { health: Health::new(0, &map), map, now_ms: 0, told }
    }

    /// Advances 500 ms, in which each drive completes one write that takes `write_us`, or none if that is 0.
    fn pass(&mut self, write_us: impl Fn(DriveId) -> u64) -> bool {
        self.now_ms += 500;
        for stats in &mut self.told {
            let took = write_us(stats.drive);
            stats.times.writes += u64::from(took > 0);
            stats.times.write_us += took;
            self.health.note(self.now_ms, stats);
        }
        let changed = self.health.judge(self.now_ms, &mut self.map);
        crate::placement::regroup(&mut self.map);
        changed
    }

    fn health(&self, drive: u32) -> DriveHealth {
        self.map.drive(DriveId(drive)).unwrap().health
    }

    fn is_written_to(&self, drive: u32) -> bool {
        self.map.groups.iter().any(|group| group.writable && group.drives.contains(&DriveId(drive)))
    }

    fn for_ms(&mut self, ms: u64, write_us: impl Fn(DriveId) -> u64) {
        let until = self.now_ms + ms;
        while self.now_ms < until {
            self.pass(&write_us);
        }
    }
}

fn third_takes(us: u64) -> impl Fn(DriveId) -> u64 {
    move |drive| if drive == DriveId(3) { us } else { 4_000 }
}

#[test]
fn new_stripes_avoid_a_slow_drive_until_it_is_retried() {
    let mut world = World::new(8);
    let groups = world.map.groups.len();
    world.for_ms(10_000, third_takes(4_000));
    // A one-second latency spike is ignored.
    world.for_ms(1_000, third_takes(300_000));
    world.for_ms(10_000, third_takes(4_000));
    assert_eq!(world.health(3), DriveHealth::Well);
    world.for_ms(15_000, third_takes(300_000));
    assert_eq!(world.health(3), DriveHealth::Slow);
    assert!(!world.is_written_to(3) && (1..=8).filter(|drive| *drive != 3).all(|drive| world.is_written_to(drive)));
    // The drive gets no more I/O, so there are no measurements.
    world.for_ms(TRY_AGAIN_MS / 2, third_takes(0));
    assert_eq!(world.health(3), DriveHealth::Slow);
    world.for_ms(TRY_AGAIN_MS, third_takes(0));
    assert_eq!(world.health(3), DriveHealth::Well);
    assert!(world.is_written_to(3));
    assert_eq!(world.map.groups.len(), groups, "all of that with the same groups");
}

#[test]
fn slow_drive_is_used_if_there_is_no_other() {
    let mut world = World::new(6);
    world.for_ms(15_000, third_takes(300_000));
    assert_eq!(world.health(3), DriveHealth::Slow);
    assert!(world.is_written_to(3), "a narrower code costs more than time");
}

#[test]
fn uniformly_slow_drives_are_healthy() {
    let mut world = World::new(8);
    world.for_ms(20_000, |_| 400_000);
    assert!((1..=8).all(|drive| world.health(drive) == DriveHealth::Well));
}

#[test]
fn many_corrupt_chunks_within_an_hour_mark_the_drive() {
    let mut world = World::new(8);
    let damage = |world: &mut World, more: u64| {
        world.told[4].corrupt_chunks += more;
        world.pass(|_| 4_000);
        world.health(5)
    };
    assert_eq!(damage(&mut world, 0), DriveHealth::Well);
    assert_eq!(damage(&mut world, DAMAGED - 1), DriveHealth::Well);
    world.now_ms += DAMAGE_MS;
    assert_eq!(damage(&mut world, 0), DriveHealth::Well);
    assert_eq!(damage(&mut world, DAMAGED - 1), DriveHealth::Well, "an hour later");
    assert_eq!(damage(&mut world, 1), DriveHealth::Damaging);
    assert!(!world.is_written_to(5));
    // The host restarts, which resets its counter.
    world.told[4].corrupt_chunks = 0;
    assert_eq!(damage(&mut world, 3), DriveHealth::Damaging);
    world.now_ms += DAMAGE_MS;
    assert_eq!(damage(&mut world, 0), DriveHealth::Well);
}

/// After a restart, less total time for the same number of writes must not underflow the difference.
#[test]
fn host_restart_resets_latency_samples() {
    let mut world = World::new(7);
    world.for_ms(5_000, |_| 4_000);
    // The same number of writes since the restart, each much faster.
    for stats in &mut world.told {
        stats.times.write_us = stats.times.writes * 100;
    }
    world.for_ms(5_000, |_| 4_000);
    assert_eq!(world.health(3), DriveHealth::Well);
}

#[test]
fn a_warm_drive_is_compared_with_warm_drives() {
    let mut world = World::new(18);
    world.map.drives[12..].iter_mut().for_each(|drive| drive.class = DriveClass::Warm);
    let usual_us = |drive: DriveId| if drive.0 > 12 { 400_000 } else { 4_000 };
    world.for_ms(60_000, usual_us);
    assert!((1..=18).all(|drive| world.health(drive) == DriveHealth::Well));
    world.for_ms(60_000, |drive| if drive.0 == 13 { 40_000_000 } else { usual_us(drive) });
    assert_eq!((world.health(13), world.health(14)), (DriveHealth::Slow, DriveHealth::Well));
}
