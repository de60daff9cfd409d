use forebay_types::Owner;

use crate::core::datasets::Step;
use crate::core::datasets_tests::{uri, with_room_for};
use crate::core::world::World;

fn read_in_turn(world: &mut World, first_job: u32, names: &str) {
    for (job, name) in (first_job..).step_by(2).zip(names.chars()) {
        world.submit_reader(job, &name.to_string(), "");
        world.complete(job);
        world.now += 60_000;
        world.settle();
    }
}

#[test]
fn unused_datasets_move_to_warm_drives_and_the_oldest_leave_those() {
    let mut world = with_room_for(1);
    world.tier.warm_bytes = 3_200;
    read_in_turn(&mut world, 2, "abc");
    assert_eq!((world.tier.hot.len(), world.tier.warm.len(), world.tier.sources(Step::Evict).len()), (1, 2, 0));
    world.restart();
    read_in_turn(&mut world, 10, "d");
    assert_eq!((world.tier.sources(Step::Evict), world.tier.warm.len()), (vec![uri("a").as_str()], 2));
    read_in_turn(&mut world, 20, "c");
    assert_eq!(world.tier.sources(Step::Recall).last(), Some(&uri("c").as_str()), "a job's input is made hot");
}

#[test]
fn a_quota_is_relieved_of_warm_datasets_too() {
    let mut world = with_room_for(1);
    world.tier.warm_bytes = 100_000;
    read_in_turn(&mut world, 2, "abc");
    world.tier.quotas.insert(Owner::User(1000), 2_000);
    world.now += 60_000;
    world.settle();
    read_in_turn(&mut world, 10, "d");
    assert!(world.tier.warm.is_empty(), "{:?}", world.tier.tasks);
}
