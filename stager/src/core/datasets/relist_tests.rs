use forebay_control::stager::JobPhase;

use crate::core::world::World;

#[test]
fn waiting_job_follows_its_source_unless_it_names_a_version() {
    let mut world = World::new();
    for (job, more) in [(2, ""), (4, "version=pin"), (6, ""), (8, "")] {
        world.submit_reader(job, "a", more);
    }
    world.settle();
    world.start(6);
    world.set_hold(8, Some("JobHeldUser"));
    let first = world.version_of(2);
    world.tier.pin = "q".into();
    world.settle();
    assert_eq!([2, 4, 6, 8].map(|job| world.version_of(job) == first), [false, true, true, false]);
    assert_eq!(
        [2, 8].map(|job| (world.phase(job), world.jobs[&job].held)),
        [(JobPhase::Ready, false), (JobPhase::Ready, true)]
    );
}

#[test]
fn source_that_keeps_changing_or_is_gone_does_not_keep_its_job_waiting() {
    let mut world = World::new();
    world.submit_reader(2, "a", "");
    for second in 0..2_000 {
        world.tier.pin = second.to_string();
        world.round();
    }
    assert_eq!(world.core.find(2).unwrap().stage_in.restages, 2);
    world.sources.clear();
    world.settle();
    assert_eq!((world.phase(2), world.jobs[&2].held), (JobPhase::Ready, false));
}
