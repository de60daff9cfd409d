//! Tests of administrators' holds, job endings that the stager missed, and the nodes' path reports.

use forebay_control::node::{PathBytes, PathReport};
use forebay_control::stager::{JobPhase, JobStatus};

use super::world::{SCRIPT, World};
use super::*;

fn ready_world(script: &str) -> World {
    let mut world = World::new();
    world.submit(7, script);
    world.settle();
    world
}

fn status(world: &World) -> JobStatus {
    world.core.status(world.core.find(7).unwrap(), world.now)
}

fn retry(world: &mut World) {
    let record = world.core.find(7).unwrap();
    assert_eq!(world.core.may_retry(record), Ok(()));
    world.input(Input::Retry(record.key.clone()));
    world.settle();
}

/// Makes Slurm forget the job, with no record of its ending.
fn purge(world: &mut World) {
    world.detach(7);
    world.jobs.clear();
    world.settle();
    world.now += world.policy.unknown_after_ms;
    world.settle();
}

fn held_while_staging() -> World {
    let mut world = World::new();
    world.store_down = true;
    world.submit(7, SCRIPT);
    world.settle();
    world.set_hold(7, Some("JobHeldAdmin"));
    world.settle();
    world
}

#[test]
fn an_admin_hold_stays_until_the_admin_lifts_it() {
    let mut world = held_while_staging();
    world.store_down = false;
    world.settle();
    assert_eq!((world.phase(7), world.jobs[&7].reason.as_str()), (JobPhase::Ready, "JobHeldAdmin"));
    assert_eq!(world.comment(7), "forebay: data ready, but an administrator holds the job");
    world.set_hold(7, None);
    world.settle();
    assert_eq!((world.comment(7).as_str(), world.released.len()), ("forebay: data ready", 0));
}

#[test]
fn early_admin_release_is_held_again() {
    let mut world = held_while_staging();
    world.set_hold(7, None);
    world.settle();
    assert_eq!(world.jobs[&7].reason, "JobHeldUser");
    world.store_down = false;
    world.settle();
    assert_eq!((world.phase(7), world.jobs[&7].held), (JobPhase::Ready, false));
}

#[test]
fn requeuehold_survives_checkpoint_export() {
    let mut world = ready_world(&format!("{SCRIPT}#FOREBAY out work:ckpt/ s3://b/ckpt/%j/ when=requeue\n"));
    world.start(7);
    world.set_hold(7, Some("job requeued in held state"));
    world.requeue(7);
    world.settle();
    assert_eq!((world.phase(7), world.exported.len(), world.jobs[&7].held), (JobPhase::Ready, 1, true));
}

#[test]
fn retry_exports_what_an_unknown_ending_skipped() {
    let mut world = ready_world(&format!("{SCRIPT}#FOREBAY out work:ckpt/ s3://b/ckpt/%j/ when=requeue\n"));
    world.start(7);
    purge(&mut world);
    let before = status(&world);
    assert_eq!((before.phase, before.problem.unwrap().code.as_str()), (JobPhase::Done, "E-OUT-UNKNOWN"));
    assert!(before.comment.contains("forebay job retry 7") && world.exported.is_empty(), "{}", before.comment);
    retry(&mut world);
    assert_eq!((status(&world).problem, &world.exported[..]), (None, &[(7, "work/res".to_owned())][..]));
    assert!(world.core.may_retry(world.core.find(7).unwrap()).is_err());
}

#[test]
fn what_a_failure_skipped_is_reported_and_exported_only_by_a_retry() {
    let mut world = ready_world(SCRIPT);
    world.start(7);
    world.end(7, SlurmState::Failed);
    world.settle();
    assert!(world.exported.is_empty() && world.comment(7).contains("E-OUT-SKIPPED"), "{}", world.comment(7));
    retry(&mut world);
    assert_eq!(world.exported.len(), 1);
}

#[test]
fn a_job_that_ran_entirely_unobserved_keeps_its_scratch() {
    for nodes_marked in [true, false] {
        let mut world = ready_world(&format!("{SCRIPT}#FOREBAY out work:log/ s3://b/log/%j/ when=always\n"));
        world.unwatched = true;
        if nodes_marked {
            world.start(7);
        }
        purge(&mut world);
        assert_eq!((world.phase(7), world.exported.len()), (JobPhase::Done, usize::from(nodes_marked)));
        assert!(world.views.contains("7") && world.holds.is_empty());
        retry(&mut world);
        assert_eq!(world.exported.len(), 2);
    }
}

#[test]
fn path_totals_span_attempts_and_restarts() {
    let mut world = ready_world(SCRIPT);
    let report = |fuse_bytes, unused: &[(&str, &str)]| PathReport {
        bytes: PathBytes { fuse_bytes, rdma_bytes: 1, ..PathBytes::default() },
        unused: unused.iter().map(|(path, why)| ((*path).to_owned(), (*why).to_owned())).collect(),
        ..PathReport::default()
    };
    world.start(7);
    world.paths.insert("0".into(), report(1024, &[("channel", "not\nloaded")]));
    world.requeue(7);
    world.settle();
    world.start(7);
    world.paths.insert("1".into(), report(2048, &[]));
    world.end(7, SlurmState::Completed);
    world.settle();
    world.restart();
    let report = world.core.report(world.core.find(7).unwrap(), world.now);
    let expected = serde_json::json!({
        "fuse_bytes": 3072, "dataset_mount_bytes": 0, "channel_bytes": 0, "tcp_chunk_bytes": 0, "rdma_bytes": 2,
        "unused": {"channel": "not\nloaded"},
    });
    assert_eq!(serde_json::to_value(&report).unwrap()["paths"], expected);
    assert!(report.text.contains("3.0K by FUSE") && report.text.contains("not used: not\\nloaded"), "{}", report.text);
}

#[test]
fn a_loss_in_an_earlier_attempt_parks_the_outputs() {
    let mut world = ready_world(SCRIPT);
    world.start(7);
    world.paths.insert("0".into(), PathReport { loss: Some("/job/7/work/state".into()), ..PathReport::default() });
    world.requeue(7);
    world.settle();
    world.start(7);
    world.end(7, SlurmState::Completed);
    world.settle();
    let text = world.core.report(world.core.find(7).unwrap(), world.now).text;
    assert!(text.contains("E-OUT-INCOMPLETE") && text.contains("/job/7/work/state"), "{text}");
}

#[test]
fn a_job_without_outputs_is_not_ok_after_a_loss() {
    let mut world = World::new();
    world.submit_reader(7, "a", "");
    world.settle();
    world.start(7);
    world.paths.insert("0".into(), PathReport { loss: Some("/shared/state".into()), ..PathReport::default() });
    world.end(7, SlurmState::Completed);
    world.settle();
    assert!(world.comment(7).contains("E-OUT-INCOMPLETE"), "{}", world.comment(7));
}

#[test]
fn a_comment_that_slurm_refuses_is_retried_after_a_pause() {
    let mut world = ready_world(SCRIPT);
    world.start(7);
    let comment = |world: &World| world.pending.iter().position(|(id, _)| id.slot == Slot::Comment);
    let (id, _) = world.pending.remove(comment(&world).expect("the comment changes when the job starts"));
    world.input(Input::Failed(id, user_problem("E-SLURM-REFUSED", "Access denied", "ask the operator")));
    world.list();
    assert_eq!(comment(&world), None);
    world.now += world.policy.backoff_ms.1;
    world.settle();
    assert!(world.comment(7).contains("running"), "{}", world.comment(7));
}
