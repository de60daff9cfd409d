use forebay_control::stager::JobPhase;

use super::*;
use crate::core::datasets::Step;
use crate::core::datasets_tests::{uri, with_room_for};
use crate::core::world::World;

#[test]
fn finished_scratch_goes_to_the_cold_tier_before_a_job_waits() {
    let mut world = with_room_for(1);
    world.submit(2, "#FOREBAY scratch\n");
    world.complete(2);
    world.tier.other_bytes = 900;
    world.tier.scratch_bytes.insert("2".into(), 900);
    world.settle();
    assert_eq!(world.tier.other_bytes, 900, "nothing needs the space yet");
    world.submit_reader(3, "a", "");
    world.complete(3);
    assert!(world.views.contains("2") && world.tier.other_bytes == 0);
}

#[test]
fn jobs_that_a_limit_keeps_waiting_give_their_space_to_one_that_can_start() {
    let mut world = with_room_for(2);
    for job in [2, 4] {
        world.submit(job, "#FOREBAY scratch capacity=1K\n");
    }
    world.settle();
    assert_eq!(world.tier.reserved_bytes, 2048);
    world.start(2);
    world.jobs.get_mut(&4).unwrap().reason = "JobArrayTaskLimit".into();
    world.submit(5, "#FOREBAY scratch capacity=1K\n");
    world.settle();
    assert_eq!((world.phase(5), world.jobs[&5].held, world.jobs[&4].held), (JobPhase::Ready, false, true));
    world.complete(5);
    assert_eq!((world.phase(4), world.jobs[&4].held), (JobPhase::Ready, false));
}

#[test]
fn idle_inputs_leave_before_they_fill_a_quota() {
    let mut world = World::new();
    world.tier.quotas.insert(Owner::User(1000), 2_500);
    for (job, name) in [(2, "a"), (4, "b"), (6, "c"), (8, "d")] {
        world.submit_reader(job, name, "");
        world.complete(job);
        assert!(world.tier.used_bytes() <= 2_000);
    }
    assert_eq!(world.tier.sources(Step::Evict)[0], uri("a"));
}
