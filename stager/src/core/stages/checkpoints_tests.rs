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
fn every_ending_takes_a_last_generation() {
    for state in [SlurmState::Completed, SlurmState::Timeout, SlurmState::Failed] {
        let mut world = running("");
        world.end(7, state);
        pass(&mut world, 5);
        assert_eq!((generations(&world), world.phase(7)), (1, JobPhase::Done), "{state:?}");
    }
}

#[test]
fn two_intervals_without_a_save_are_told_by_comment_and_mail() {
    let mut world = running("every=100s");
    let told = |world: &World| {
        let mailed = &world.core.find(7).unwrap().user.told[crate::core::Channel::Mail as usize];
        [mailed.contains(super::UNSAVED), world.comment(7).contains(super::UNSAVED)]
    };
    world.nothing_written = true;
    pass(&mut world, 190);
    assert_eq!(told(&world), [false; 2]);
    pass(&mut world, 60);
    assert_eq!(told(&world), [true; 2]);
}

#[test]
fn another_generation_does_not_hide_that_the_last_one_lacks_a_step() {
    let mut world = running("");
    world.end(7, SlurmState::Completed);
    pass(&mut world, 5);
    let mut record = world.core.find(7).unwrap().clone();
    for warnings in [vec![super::user_problem(super::UNSAVED, "it lacks a step", "copy it")], Vec::new()] {
        record.saved(1, &Default::default(), warnings);
        assert!(record.lacks_last_generation());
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
    // The third copy is the last generation, which is judged once the nodes have flushed.
    assert_eq!((&world.copied, world.phase(7)), (&vec![1, 3], JobPhase::Ready));
    assert_eq!(world.attach[&7].env["FOREBAY_GENERATION"], "2");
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
    assert_eq!(world.attach[&9].env["FOREBAY_CHECKPOINT"], world.attach[&7].env["FOREBAY_CHECKPOINT"]);
}

#[test]
fn only_a_job_that_slurm_may_preempt_gives_its_reservation_to_an_urgent_one() {
    let partitions = "PartitionName=low Nodes=n[1-3] PriorityTier=1 PreemptMode=REQUEUE\n\
        PartitionName=high Nodes=n[1-3] PriorityTier=9 PreemptMode=OFF";
    for (kind, phase) in [("none", JobPhase::Staging), ("partition_prio", JobPhase::Ready), ("qos", JobPhase::Ready)] {
        let (mut world, config) = (World::new(), format!("PreemptMode = REQUEUE\nPreemptType   = preempt/{kind}"));
        world.tier.total_bytes = 10 << 10;
        world.core.set_priorities(Priorities::parse(&config, partitions, "low|0||cluster|||\nhigh|0|low|cluster|||"));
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

#[test]
fn a_preempted_job_gets_its_grace_time_and_is_requeued_also_if_it_exits() {
    let partitions = "PartitionName=low GraceTime=100 Nodes=n[1-3] PriorityTier=1 PreemptMode=REQUEUE\n\
        PartitionName=high Nodes=n[1-3] PriorityTier=9 PreemptMode=OFF";
    for (exit, restarts) in [(None, 1), (Some(SlurmState::Completed), 1), (Some(SlurmState::Cancelled), 0)] {
        let mut world = World::new();
        world.tier.total_bytes = 10 << 10;
        world.core.set_priorities(Priorities::parse("PreemptType = preempt/partition_prio", partitions, ""));
        for (job, partition) in [(7, "low"), (8, "high")] {
            world.submit(job, "#!/bin/sh\n#FOREBAY scratch capacity=6K\n");
            world.jobs.get_mut(&job).unwrap().partition = partition.into();
            pass(&mut world, 20);
            world.start(job);
        }
        let began = world.now;
        while world.now < began + 90_000 {
            world.round();
        }
        assert_eq!((world.phase(7), world.jobs[&7].restart), (JobPhase::Running, 0));
        if let Some(state) = exit {
            world.end(7, state);
        }
        while world.now < began + if exit.is_some() { 98_000 } else { 140_000 } {
            world.round();
        }
        assert_eq!(world.jobs[&7].restart, restarts, "{exit:?}");
    }
}

#[test]
fn a_parked_output_is_kept_until_its_user_has_been_told() {
    use crate::core::effect::Slot;
    let (mut world, mail) = (World::new(), Slot::Notice(crate::core::Channel::Mail));
    world.submit(7, "#!/bin/sh\n#FOREBAY scratch\n#FOREBAY out work: s3://b/out/\n");
    pass(&mut world, 5);
    world.start(7);
    (world.store_down, world.mail_fails) = (true, true);
    world.end(7, SlurmState::Completed);
    let pass_days = |world: &mut World, days| {
        for _ in 0..days {
            world.now += 86_400_000;
            pass(world, 3);
        }
    };
    pass_days(&mut world, 40);
    assert_eq!(world.phase(7), JobPhase::Parked);
    assert!(world.core.find(7).unwrap().retries.iter().any(|retry| retry.slot == mail));
    world.mail_fails = false;
    pass_days(&mut world, 25);
    assert_eq!(world.phase(7), JobPhase::Parked);
    assert!(world.core.find(7).unwrap().stage_out.parked_ms < Some(world.now - 20 * 86_400_000));
}
