use forebay_control::stager::JobPhase;

use super::*;
use crate::core::world::{AfterEffect, SCRIPT, World, infra};
use crate::core::{Input, SlurmState, user_problem};

const JOB: u32 = 7;

fn running(script: &str) -> World {
    let mut world = World::new();
    world.submit(JOB, script);
    world.settle();
    world.start(JOB);
    world
}

fn copy(world: &mut World, path: &str) -> Result<u32, String> {
    let destination = "s3://b/ckpt/%j/".into();
    let request = OutRequest { job: JOB, path: path.into(), destination, wait: true, ..OutRequest::default() };
    let record = world.core.find(JOB).unwrap();
    let (key, allowed) = (record.key.clone(), world.core.may_copy(record, &request));
    world.input(Input::Copy(key, request));
    allowed.map_err(|refusal| refusal.code)
}

#[test]
fn copies_are_cloned_at_once_and_delivered_in_order_across_a_restart() {
    let mut world = running(SCRIPT);
    world.store_down = true;
    assert_eq!([copy(&mut world, "work:ckpt/"), copy(&mut world, "/mnt/forebay/job/7/work/ckpt")], [Ok(1), Ok(2)]);
    world.settle();
    let second = world.core.copy_status(world.core.find(JOB).unwrap(), 2).unwrap();
    assert_eq!((second.is_cloned, second.is_over, world.clones.len()), (true, false, 2));
    world.end(JOB, SlurmState::Completed);
    world.restart();
    world.store_down = false;
    world.settle();
    assert_eq!((&world.copied[..], world.exported.len(), world.clones.len()), (&[1, 2][..], 1, 0));
}

#[test]
fn only_a_running_jobs_scratch_can_be_copied() {
    let mut world = running(SCRIPT);
    for path in ["/etc/passwd", "/mnt/forebay/job/8/work/f", "/mnt/forebay/job/7/.forebay", "other:f", "work:../x"] {
        assert_eq!(copy(&mut world, path), Err("E-DIR-VALUE".into()), "{path}");
    }
    world.end(JOB, SlurmState::Completed);
    world.settle();
    assert_eq!(copy(&mut world, "work:f"), Err("E-JOB-IDLE".into()));
}

#[test]
fn undelivered_copies_are_limited_and_delivered_ones_make_room() {
    let mut world = running(SCRIPT);
    for _ in 0..COPIES_MAX {
        copy(&mut world, "work:f").unwrap();
    }
    assert_eq!(copy(&mut world, "work:f"), Err("E-OUT-BUSY".into()));
    world.settle();
    let outputs = world.core.find(JOB).unwrap().outputs.len();
    copy(&mut world, "work:f").unwrap();
    world.settle();
    assert_eq!((world.copied.len(), world.core.find(JOB).unwrap().outputs.len()), (COPIES_MAX + 1, outputs));
}

#[test]
fn every_repeats_a_copy_once_there_are_files_and_ends_with_the_job() {
    let mut world = running("#FOREBAY scratch\n#FOREBAY out work:ckpt/ s3://b/ckpt/ every=2m\n");
    world.nothing_written = true;
    world.settle();
    assert_eq!((world.copied.len(), world.comment(JOB).as_str()), (0, "forebay: running"));
    world.nothing_written = false;
    world.settle();
    assert_eq!(world.copied.len(), 4);
    world.end(JOB, SlurmState::Completed);
    world.settle();
    assert_eq!((world.copied.len(), world.exported.len(), world.clones.len()), (4, 1, 0));
    assert!(matches!(world.phase(JOB), JobPhase::Done | JobPhase::Closed));
}

/// Lets time pass until the clone of a periodic copy is in flight.
fn with_periodic_clone_in_flight() -> World {
    let mut world = running("#FOREBAY scratch\n#FOREBAY out work:ckpt/ s3://b/ckpt/ every=2m\n");
    world.pass_without_clones(125);
    assert_eq!(world.pending.len(), 1);
    world
}

#[test]
fn a_periodic_clone_that_a_cancel_overtakes_is_removed() {
    for then in [AfterEffect::Answered, AfterEffect::Lost] {
        let mut world = with_periodic_clone_in_flight();
        world.end(JOB, SlurmState::Completed);
        world.pass_without_clones(10);
        world.input(Input::Cancel(world.core.find(JOB).unwrap().key.clone()));
        world.pass_without_clones(10);
        world.perform(0, then);
        world.settle();
        assert_eq!((world.phase(JOB), world.copied.len(), world.clones.len()), (JobPhase::Parked, 0, 0), "{then:?}");
    }
}

#[test]
fn a_periodic_clone_that_was_made_although_each_try_failed_is_removed() {
    let mut world = with_periodic_clone_in_flight();
    for _ in 0..1_000 {
        if !world.pending.is_empty() {
            world.perform(0, AfterEffect::Again);
            let (id, _) = world.pending.remove(0);
            world.input(Input::Failed(id, infra()));
        }
        world.pass_without_clones(10);
    }
    assert!(world.core.find(JOB).unwrap().outputs[1].serial() > 1 && world.clones.len() <= 1, "{:?}", world.clones);
    world.settle();
    world.end(JOB, SlurmState::Completed);
    world.settle();
    assert_eq!((world.copied.is_empty(), world.clones.len()), (false, 0));
}

#[test]
fn a_mistake_that_the_caller_was_told_does_not_park_the_job() {
    let mut world = running(SCRIPT);
    copy(&mut world, "work:f").unwrap();
    while !matches!(world.pending[0].0.slot, Slot::Export(_)) {
        world.perform(0, AfterEffect::Answered);
    }
    let (id, _) = world.pending.remove(0);
    world.input(Input::Failed(id, user_problem("E-OUT-TIER", "no such tier", "correct it")));
    world.end(JOB, SlurmState::Completed);
    world.settle();
    assert!(world.phase(JOB) == JobPhase::Done && world.comment(JOB).contains("E-OUT-TIER"), "{}", world.comment(JOB));
}

#[test]
fn jobs_that_overwrite_one_place_take_turns() {
    for (conflict, at_once) in [("overwrite", 1), ("fail", 2)] {
        let mut world = World::new();
        for job in [7, 8] {
            world.submit(
                job,
                &format!("#!/bin/sh\n#FOREBAY scratch\n#FOREBAY out work: s3://b/all/ conflict={conflict}\n"),
            );
            world.settle();
            world.start(job);
        }
        for job in [7, 8] {
            let (path, destination, overwrite) = ("work:".into(), "s3://b/all/".into(), at_once == 1);
            let request = OutRequest { job, path, destination, overwrite, ..OutRequest::default() };
            world.input(Input::Copy(world.core.find(job).unwrap().key.clone(), request));
        }
        while let Some(at) = world.pending.iter().position(|(id, _)| !matches!(id.slot, Slot::Export(_))) {
            world.perform(at, AfterEffect::Answered);
        }
        assert_eq!(world.pending.len(), at_once);
        world.settle();
        assert_eq!(world.copied.len(), 2);
    }
}

#[test]
fn no_copy_is_delivered_after_a_failed_call_or_lost_work_until_its_user_retries() {
    let error = Some("input/output error".to_owned());
    for (close_error, loss) in [(error.clone(), None), (None, error)] {
        let mut world = running("#FOREBAY scratch\n#FOREBAY out work:log/ s3://b/log/ every=2m\n");
        world.paths.insert("0".into(), PathReport { close_error, loss, ..PathReport::default() });
        let key = world.core.find(JOB).unwrap().key.clone();
        for _ in 0..2 {
            let (path, destination) = ("work:f".into(), "s3://b/f/".into());
            world.input(Input::Copy(key.clone(), OutRequest { job: JOB, path, destination, ..OutRequest::default() }));
            world.settle();
        }
        world.restart();
        world.settle();
        assert!(world.copied.is_empty() && world.comment(JOB).contains(INCOMPLETE), "{}", world.comment(JOB));
        world.input(Input::Retry(key));
        world.settle();
        assert_eq!(world.copied.len(), 2);
    }
}
