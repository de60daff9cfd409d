use forebay_control::stager::{JobPhase, OutRequest};

use crate::core::world::{AfterEffect, World};
use crate::core::{Input, Priorities, SlurmState};

const PLACE: &str = "s3://b/run/";

fn running(keys: &str) -> World {
    let mut world = World::new();
    world.submit(7, &format!("#!/bin/sh\n#FOREBAY checkpoint work:c/ {PLACE} {keys}\n"));
    pass(&mut world, 5);
    world.start(7);
    world
}

fn pass(world: &mut World, seconds: u32) {
    (0..seconds).for_each(|_| world.round());
}

fn generations(world: &World) -> usize {
    world.generations.get(PLACE).map_or(0, Vec::len)
}

fn ask(world: &mut World, token: &str) {
    let request = OutRequest { job: 7, is_checkpoint: true, token: token.into(), ..OutRequest::default() };
    world.input(Input::Copy(world.core.find(7).unwrap().key.clone(), request));
    world.round();
}

#[test]
fn only_a_marker_lets_a_killed_job_take_a_last_generation() {
    for (keys, state, taken) in [
        ("", SlurmState::Completed, 1),
        ("", SlurmState::Timeout, 0),
        ("", SlurmState::Failed, 0),
        ("marker=done", SlurmState::Timeout, 1),
    ] {
        let mut world = running(keys);
        world.end(7, state);
        pass(&mut world, 5);
        assert_eq!((generations(&world), world.phase(7)), (taken, JobPhase::Done), "{keys} {state:?}");
    }
}

#[test]
fn a_periodic_clone_of_a_job_that_was_just_killed_is_not_published() {
    let mut world = running("every=60s");
    pass(&mut world, 100);
    assert_eq!((generations(&world), world.clones.len()), (1, 0));
    pass(&mut world, 21);
    assert_eq!(world.clones.len(), 1);
    world.requeue(7);
    pass(&mut world, 10);
    assert_eq!((generations(&world), world.phase(7)), (1, JobPhase::Ready));
    assert_eq!(world.attach[&7].env["FOREBAY_GENERATION"], "1");
}

#[test]
fn a_periodic_clone_that_the_jobs_end_overtakes_is_removed_before_the_last_one_is_made() {
    for then in [AfterEffect::Answered, AfterEffect::Lost] {
        let mut world = running("every=60s");
        world.pass_without_clones(62);
        world.end(7, SlurmState::Completed);
        world.pass_without_clones(10);
        assert_eq!(world.pending.len(), 1, "{then:?}");
        world.perform(0, then);
        world.pass_without_clones(10);
        assert_eq!((world.pending.len(), world.clones.len()), (1, 0), "{then:?}");
        pass(&mut world, 5);
        assert_eq!((generations(&world), world.phase(7), world.clones.len()), (1, JobPhase::Done, 0), "{then:?}");
    }
}

#[test]
fn a_copy_counts_once_and_only_if_its_caller_has_waited_for_the_clone() {
    let mut world = running("");
    ask(&mut world, "gone");
    ask(&mut world, "stays");
    world.restart();
    (0..3).for_each(|_| ask(&mut world, "stays"));
    pass(&mut world, 40);
    assert_eq!((&world.copied, world.clones.len()), (&vec![2], 0));
}

#[test]
fn generations_do_not_pile_up_while_the_store_is_away() {
    let mut world = running("");
    world.store_down = true;
    (0..80).for_each(|call| ask(&mut world, &(call / 2).to_string()));
    assert_eq!(world.clones.len(), 3);
    world.store_down = false;
    world.settle();
    assert_eq!(world.copied, [1, 39, 40]);
}

#[test]
fn a_second_job_waits_for_the_last_generation_of_the_first() {
    let mut world = running("");
    world.submit(9, &world.scripts[&7].clone());
    pass(&mut world, 20);
    assert_eq!(world.comment(9), "forebay: waiting for job 7, which has the same checkpoint");
    world.end(7, SlurmState::Completed);
    pass(&mut world, 10);
    assert_eq!((world.phase(9), world.attach[&9].env["FOREBAY_GENERATION"].as_str()), (JobPhase::Ready, "1"));
}

#[test]
fn only_a_job_that_slurm_may_preempt_gives_its_reservation_to_an_urgent_one() {
    let partitions =
        "PartitionName=low PriorityTier=1 PreemptMode=REQUEUE\nPartitionName=high PriorityTier=9 PreemptMode=OFF";
    for (kind, phase) in [("none", JobPhase::Staging), ("partition_prio", JobPhase::Ready), ("qos", JobPhase::Ready)] {
        let (mut world, config) = (World::new(), format!("PreemptMode = REQUEUE\nPreemptType   = preempt/{kind}"));
        world.tier.total_bytes = 10 << 10;
        world.core.set_priorities(Priorities::parse(&config, partitions, "low|0||cluster\nhigh|0|low|cluster"));
        for (job, class) in [(7, "low"), (8, "high")] {
            world.submit(job, "#!/bin/sh\n#FOREBAY scratch capacity=6K\n");
            let entry = world.jobs.get_mut(&job).unwrap();
            (entry.partition, entry.qos) = (class.into(), class.into());
            pass(&mut world, 20);
            if job == 7 {
                world.start(7);
            }
        }
        assert_eq!(world.phase(8), phase, "{kind}");
        assert_eq!(world.phase(7), JobPhase::Running);
        if phase == JobPhase::Ready {
            // Slurm has found an idle node, and preempts no job.
            world.start(8);
            pass(&mut world, 30);
            assert_eq!((world.phase(7), world.jobs[&7].restart, world.jobs[&7].held), (JobPhase::Staging, 1, true));
            world.end(8, SlurmState::Completed);
            pass(&mut world, 30);
            assert_eq!((world.phase(7), world.jobs[&7].held), (JobPhase::Ready, false));
        }
    }
}
