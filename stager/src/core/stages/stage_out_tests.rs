use forebay_control::client::wait_code;
use forebay_control::stager::{JobPhase, JobStatus, WaitFor};

use super::*;
use crate::core::world::{AfterEffect, SCRIPT, World, infra};
use crate::core::{Action, Input, Record, SlurmState, Work, export_prefix};

const JOB: u32 = 7;

fn running(script: &str) -> World {
    let mut world = World::new();
    world.submit(JOB, script);
    world.settle();
    world.start(JOB);
    world.settle();
    world
}

fn status(world: &World) -> JobStatus {
    world.core.status(world.core.find(JOB).unwrap(), world.now)
}

fn has_view(world: &World) -> bool {
    world.views.contains(&JOB.to_string())
}

fn retry(world: &mut World) {
    let key = world.core.find(JOB).unwrap().key.clone();
    world.input(Input::Retry(key));
}

/// Performs all effects, failing the check of `$FOREBAY_OUT` as if it contained files. Returns the number of checks.
fn settle_with_full_drop_box(world: &mut World) -> usize {
    let mut checks = 0;
    world.list();
    while let Some((id, action)) = world.pending.first().cloned() {
        if matches!(action, Action::Run { work: Work::CheckDropBox { .. }, .. }) {
            checks += 1;
            world.pending.remove(0);
            world.input(Input::Failed(id, user_problem("E-OUT-UNCLAIMED", "files", "move them")));
        } else {
            world.perform(0, AfterEffect::Answered);
        }
    }
    checks
}

#[test]
fn nothing_is_delivered_while_the_nodes_reports_cannot_be_read() {
    let mut world = running(SCRIPT);
    world.end(JOB, SlurmState::Completed);
    // Well beyond the time that the nodes get to flush.
    for _ in 0..300 {
        world.now += 1000;
        world.list();
        world.input(Input::Tick);
        while let Some((id, action)) = world.pending.first().cloned() {
            if matches!(action, Action::ReadNodes { .. }) {
                world.pending.remove(0);
                world.input(Input::Failed(id, infra()));
            } else {
                world.perform(0, AfterEffect::Answered);
            }
        }
    }
    assert_eq!((world.exported.len(), has_view(&world)), (0, true));
    world.settle();
    assert_eq!((world.phase(JOB), world.exported.len()), (JobPhase::Closed, 1));
}

#[test]
fn missing_path_fails_keeps_scratch_and_can_be_retried() {
    let mut world = running(SCRIPT);
    world.nothing_written = true;
    world.end(JOB, SlurmState::Completed);
    world.settle();
    let failed = status(&world);
    assert!(failed.comment.contains("OUT=FAILED E-OUT-NOPATH work:res/"), "{}", failed.comment);
    assert_eq!((failed.phase, wait_code(&failed, WaitFor::Out), has_view(&world)), (JobPhase::Done, 6, true));
    world.nothing_written = false;
    retry(&mut world);
    world.settle();
    assert_eq!((world.phase(JOB), world.exported.len(), has_view(&world)), (JobPhase::Closed, 1, false));
}

#[test]
fn missing_path_keeps_scratch_for_keep_time_only() {
    let mut world = running("#!/bin/sh\n#FOREBAY scratch keep=1h\n#FOREBAY out work:*.log s3://b/l/ when=fail\n");
    world.nothing_written = true;
    world.end(JOB, SlurmState::Failed);
    world.settle();
    assert!(status(&world).comment.contains("wildcards are not expanded") && has_view(&world));
    world.now += 3_600_000;
    world.settle();
    assert!(status(&world).comment.contains("OUT=FAILED") && !has_view(&world));
}

#[test]
fn files_in_the_drop_box_park_the_job_until_they_are_gone() {
    let mut world = running(SCRIPT);
    world.end(JOB, SlurmState::Completed);
    assert_eq!(settle_with_full_drop_box(&mut world), 1);
    world.restart();
    world.now += 2 * 24 * 3_600_000;
    world.settle();
    let parked = status(&world);
    assert!(parked.comment.contains("OUT=PARKED E-OUT-UNCLAIMED") && has_view(&world), "{}", parked.comment);
    assert!(parked.outputs[0].committed, "the named output does not wait for it");
    retry(&mut world);
    world.settle();
    let done = status(&world);
    assert_eq!((done.phase, done.outputs.len(), wait_code(&done, WaitFor::Out)), (JobPhase::Closed, 1, 0));
}

#[test]
fn the_drop_box_is_checked_unless_a_directive_names_it() {
    let checks = |line: &str| {
        let mut world = running(&format!("#!/bin/sh\n#FOREBAY {line}\n"));
        world.end(JOB, SlurmState::Failed);
        settle_with_full_drop_box(&mut world)
    };
    assert_eq!(["scratch", "out out: s3://b/o/", "scratch name=out"].map(checks), [1, 0, 0]);
}

#[test]
fn files_in_the_drop_box_do_not_hold_up_a_requeue() {
    let mut world = running(SCRIPT);
    world.end(JOB, SlurmState::Completed);
    settle_with_full_drop_box(&mut world);
    world.requeue(JOB);
    world.settle();
    assert_eq!((world.phase(JOB), status(&world).outputs.len(), has_view(&world)), (JobPhase::Ready, 1, true));
}

#[test]
fn a_node_that_has_not_flushed_parks_the_outputs_and_keeps_the_scratch() {
    let mut world = running(SCRIPT);
    world.jobs.get_mut(&JOB).unwrap().state = SlurmState::Completed;
    world.settle();
    assert_eq!((world.phase(JOB), world.exported.len()), (JobPhase::Parked, 0));
    let record = world.core.find(JOB).unwrap();
    assert!(record.outputs[0].problem.as_ref().unwrap().text.contains("has not flushed"));
    world.input(Input::Retry(record.key.clone()));
    world.settle();
    assert_eq!((world.phase(JOB), world.exported.len(), has_view(&world)), (JobPhase::Done, 1, true));
}

#[test]
fn missing_path_in_0_1_0_record_is_a_failure() {
    let mut world = running(&format!("{SCRIPT}#FOREBAY out work:log/ s3://b/log/\n"));
    world.store_down = true;
    world.end(JOB, SlurmState::Completed);
    world.settle();
    for record in world.journal.values_mut() {
        record.outputs[0].state = OutputState::Nothing;
        record.outputs[0].problem = Some(user_problem(NO_PATH, "work:res/ does not exist", "check"));
        let mut json = serde_json::to_value(&*record).unwrap();
        json.as_object_mut().unwrap().remove("drop_box_checked").unwrap();
        *record = serde_json::from_value::<Record>(json).unwrap();
    }
    world.store_down = false;
    world.restart();
    world.now += world.policy.out_backoff_ms.1;
    world.settle();
    assert!(status(&world).comment.contains("OUT=FAILED E-OUT-NOPATH") && has_view(&world));
    assert!(world.core.find(JOB).unwrap().stage_out.drop_box_checked);
}

#[test]
fn a_version_keeps_the_form_of_its_destination() {
    let version = |prefix| export_prefix(prefix, Conflict::Version, 2);
    assert_eq!(["res/", "res/m.pt", ""].map(version), ["res.attempt-2/", "res/m.pt.attempt-2", ".attempt-2/"]);
    assert_eq!(export_prefix("res/", Conflict::Fail, 2), "res/");
}
