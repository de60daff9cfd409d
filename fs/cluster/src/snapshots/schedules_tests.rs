use forebay_wire::cluster::AdminRequest;
use forebay_wire::snapshot::SnapshotState::{Creating, Deleting, Ready};
use forebay_wire::snapshot::{SnapshotAdmin, SnapshotNote};

use super::*;
use crate::snapshots::tests::{FS, World};

fn set(world: &mut World, name: &str, every_s: u64, keep: u32) -> Result<FsId, String> {
    world.change(SnapshotAdmin::SetSchedule(Schedule { fs: FS, name: name.into(), every_s, keep }))
}

fn finish_newest(world: &mut World) -> FsId {
    let id = world.catalog().snapshots.last().unwrap().id;
    world.note(SnapshotNote::Taken { id });
    id
}

#[test]
fn names_have_the_time_in_utc() {
    assert_eq!(time_in_name(0), "19700101-000000");
    assert_eq!(time_in_name(951_827_696), "20000229-123456");
    assert_eq!(time_in_name(1_735_689_599), "20241231-235959");
    assert_eq!(time_in_name(4_107_542_400), "21000301-000000");
}

#[test]
fn a_schedule_takes_one_snapshot_in_a_period() {
    let mut world = World::new();
    world.tick(70);
    set(&mut world, "often", 60, 5).unwrap();
    world.tick(119);
    assert!(world.states().is_empty());
    world.tick(120);
    world.tick(180);
    assert_eq!(world.states(), [Creating], "the next one waits for this one");
    assert_eq!(world.catalog().snapshots[0].name, "often-19700101-000200");
    finish_newest(&mut world);
    world.tick(100_000);
    finish_newest(&mut world);
    world.restart();
    for time_s in [100_001, 99_000, 100_002] {
        world.tick(time_s);
    }
    assert_eq!(world.states(), [Ready; 2]);
    // The clock was far ahead, and has been corrected.
    world.tick(300);
    world.tick(360);
    assert_eq!(world.states(), [Ready, Ready, Creating]);
}

#[test]
fn retention_spares_held_and_manual_snapshots() {
    let mut world = World::new();
    world.change(SnapshotAdmin::Create { fs: FS, name: "manual".into() }).unwrap();
    finish_newest(&mut world);
    set(&mut world, "often", 60, 1).unwrap();
    world.tick(60);
    let id = finish_newest(&mut world);
    world.note(SnapshotNote::Hold { id, job: 7 });
    for time_s in [120, 180] {
        world.tick(time_s);
        finish_newest(&mut world);
    }
    world.tick(181);
    assert_eq!(world.states(), [Ready, Ready, Deleting, Ready]);
    world.note(SnapshotNote::Release { id, job: 7 });
    world.tick(182);
    world.change(SnapshotAdmin::RemoveSchedule { fs: FS, name: "often".into() }).unwrap();
    world.restart();
    world.tick(600);
    assert_eq!(world.states(), [Ready, Deleting, Deleting, Ready]);
}

#[test]
fn schedules_are_checked_and_end_with_their_filesystem() {
    let mut world = World::new();
    assert!(set(&mut world, "s", 0, 1).unwrap_err().contains("at least 1 s"));
    assert!(set(&mut world, "s", 1, 0).unwrap_err().contains("from 1 to 1023"));
    assert!(set(&mut world, &"s".repeat(48), 1, 1).unwrap_err().contains("too long"));
    set(&mut world, &"s".repeat(47), 1, 1).unwrap();
    world.tick(1);
    let id = world.catalog().snapshots[0].id;
    world.restart();
    world.note(SnapshotNote::Dropped { id });
    world.admin(AdminRequest::DeleteFs { fs: FS, finish: false }).unwrap();
    world.restart();
    assert!(world.catalog().schedules.is_empty());
}
