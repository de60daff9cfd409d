use forebay_control::stager::JobPhase;
use forebay_control::text::short_size;

use super::world::{AfterEffect, SCRIPT, World};
use super::*;

fn ready_world(script: &str) -> World {
    let mut world = World::new();
    world.submit(7, script);
    world.settle();
    assert_eq!(world.phase(7), JobPhase::Ready);
    world
}

#[test]
fn job_is_staged_run_and_exported() {
    let mut world = ready_world(SCRIPT);
    assert_eq!(world.released, [7]);
    let document = world.attach[&7].clone();
    assert!(document.ready);
    assert_eq!(document.env["FOREBAY_IN_DATA"], "/mnt/forebay/job/7/in/data");
    assert_eq!(document.env["FOREBAY_WORK"], "/mnt/forebay/job/7/work");
    assert_eq!(world.holds.len(), 1);
    world.start(7);
    world.settle();
    assert_eq!(world.phase(7), JobPhase::Running);
    world.end(7, SlurmState::Completed);
    world.settle();
    assert_eq!(world.exported, [(7, "work/res".to_owned())]);
    assert_eq!(world.phase(7), JobPhase::Closed);
    assert!(world.views.is_empty() && world.holds.is_empty());
    assert!(world.comment(7).starts_with("forebay:v1 in=1000B"), "{}", world.comment(7));
    let report = world.core.report(world.core.find(7).unwrap(), world.now);
    assert_eq!(report.nodes, ["n1", "n2"]);
    assert!(report.text.contains("COMMITTED"), "{}", report.text);
    assert!(report.text.contains("compression saved"), "{}", report.text);
}

#[test]
fn missing_source_waits_for_user_retry() {
    let mut world = World::new();
    world.sources.clear();
    world.submit(7, SCRIPT);
    world.settle();
    assert_eq!(world.phase(7), JobPhase::WaitUser);
    let comment = world.comment(7);
    assert!(comment.contains("E-IN-404") && comment.contains("forebay job retry 7"), "{comment}");
    assert!(world.released.is_empty());
    world.sources.insert("s3://b/data/".into());
    let key = world.core.find(7).unwrap().key.clone();
    world.input(Input::Retry(key));
    world.settle();
    assert_eq!((world.phase(7), world.released.as_slice()), (JobPhase::Ready, &[7][..]));
}

#[test]
fn store_outage_is_waited_out() {
    let mut world = World::new();
    world.store_down = true;
    world.submit(7, SCRIPT);
    world.settle();
    assert_eq!(world.phase(7), JobPhase::WaitInfra);
    assert!(world.comment(7).starts_with("forebay: waiting since"), "{}", world.comment(7));
    world.store_down = false;
    world.settle();
    assert_eq!(world.phase(7), JobPhase::Ready);
}

#[test]
fn lasting_store_outage_gives_up() {
    let mut world = World::new();
    world.store_down = true;
    world.submit(7, SCRIPT);
    world.settle();
    world.now += world.policy.give_up_ms;
    world.settle();
    assert_eq!(world.phase(7), JobPhase::WaitUser);
    assert!(world.comment(7).contains("E-STAGE-GIVEUP"), "{}", world.comment(7));
}

#[test]
fn a_pending_job_that_is_cancelled_leaves_nothing() {
    let mut world = ready_world(SCRIPT);
    world.end(7, SlurmState::Cancelled);
    world.settle();
    assert_eq!(world.phase(7), JobPhase::Closed);
    assert!(world.views.is_empty() && world.holds.is_empty() && world.exported.is_empty());
}

#[test]
fn failed_job_keeps_scratch_and_skips_success_outputs() {
    let mut world = ready_world(SCRIPT);
    world.start(7);
    world.end(7, SlurmState::Failed);
    world.settle();
    assert_eq!(world.phase(7), JobPhase::Done);
    assert!(world.exported.is_empty() && world.views.contains("7") && world.holds.is_empty());
    world.now += 24 * 3_600_000;
    world.settle();
    assert_eq!(world.phase(7), JobPhase::Closed);
}

#[test]
fn requeue_keeps_scratch_and_inputs() {
    let mut world = ready_world(SCRIPT);
    world.start(7);
    world.settle();
    world.requeue(7);
    world.settle();
    let document = world.attach[&7].clone();
    assert_eq!((document.restart, document.ready), (1, true));
    assert_eq!(document.env["FOREBAY_RESUMED"], "1");
    assert!(world.exported.is_empty());
    assert_eq!(world.core.records().count(), 1, "a requeue is the same job though Slurm changes its submit time");
    world.start(7);
    world.end(7, SlurmState::Completed);
    world.settle();
    assert_eq!(world.exported.len(), 1);
}

#[test]
fn requeue_seen_while_completing_keeps_record_and_scratch() {
    let mut world = ready_world(SCRIPT);
    world.start(7);
    world.requeue_begins(7);
    assert_eq!(world.phase(7), JobPhase::Flushing);
    world.settle();
    assert!(!world.attach[&7].ready, "nothing attaches while the last attempt leaves its nodes");
    world.requeue_is_over(7);
    world.settle();
    assert_eq!(world.core.records().count(), 1, "{:?}", world.core.records().collect::<Vec<_>>());
    assert_eq!((world.attach[&7].restart, world.attach[&7].ready), (1, true));
    assert_eq!(world.attach[&7].env["FOREBAY_RESUMED"], "1");
    // A job cancelled in that state has had nodes, so its scratch is kept.
    world.start(7);
    world.requeue_begins(7);
    world.end(7, SlurmState::Cancelled);
    world.settle();
    assert_eq!((world.phase(7), world.core.records().count()), (JobPhase::Done, 1));
    assert!(world.views.contains("7"));
}

#[test]
fn reused_job_id_gets_a_separate_view() {
    type Before = (&'static str, fn(&mut World));
    let before: [Before; 5] = [
        ("has not started", |_| {}),
        ("runs", |world| world.start(7)),
        ("leaves its nodes for another attempt", |world| {
            world.start(7);
            world.requeue_begins(7);
        }),
        ("has failed, its scratch is kept", |world| {
            world.start(7);
            world.end(7, SlurmState::Failed);
        }),
        ("cannot deliver", |world| {
            world.start(7);
            world.store_down = true;
            world.end(7, SlurmState::Completed);
            world.settle();
            world.now += world.policy.park_after_ms;
        }),
    ];
    for (what, arrange) in before {
        let mut world = ready_world(SCRIPT);
        arrange(&mut world);
        world.settle();
        let ran = world.owed.contains_key("7");
        let released = world.released.len();
        world.reuse(7);
        world.store_down = false;
        world.settle();
        assert_eq!((world.phase(7), world.released.len()), (JobPhase::Ready, released + 1), "{what}");
        assert!(world.attach[&7].ready && !world.attach[&7].env.contains_key("FOREBAY_RESUMED"), "{what}");
        assert_eq!(world.holds.len(), 1, "{what}: the new job's hold");
        assert_eq!(world.views.contains("7.107"), ran, "{what}: {:?}", world.views);
        // Nothing that happens to the older job affects the newer job's view and hold.
        world.start(7);
        let older = world.core.records().next().unwrap().key.clone();
        world.input(Input::Retry(older));
        world.settle();
        world.now += 62 * 24 * 3_600_000;
        world.settle();
        assert_eq!(world.views.iter().collect::<Vec<_>>(), ["7"], "{what}");
        assert_eq!((world.phase(7), world.holds.len()), (JobPhase::Running, 1), "{what}");
    }
}

#[test]
fn attempt_between_two_polls_keeps_its_scratch() {
    let requeued_unseen = || {
        let mut world = ready_world(SCRIPT);
        world.unwatched = true;
        world.start(7);
        world.requeue(7);
        world.unwatched = false;
        world.settle();
        world
    };
    let world = requeued_unseen();
    assert_eq!(world.attach[&7].restart, 1);
    assert_eq!(world.attach[&7].env["FOREBAY_RESUMED"], "1");
    let mut world = requeued_unseen();
    world.end(7, SlurmState::Cancelled);
    world.settle();
    assert_eq!(world.phase(7), JobPhase::Done);
    assert!(world.views.contains("7"), "what the first attempt wrote is kept");
}

#[test]
fn requeue_outputs_are_exported_before_next_attempt() {
    let script = format!("{SCRIPT}#FOREBAY out work:ckpt/ s3://b/ckpt/%j/ when=requeue\n");
    let mut world = ready_world(&script);
    world.start(7);
    world.settle();
    world.store_down = true;
    world.requeue(7);
    world.settle();
    assert!(!world.attach[&7].ready, "the next attempt may not attach while the checkpoint is copied");
    assert!(world.jobs[&7].held);
    world.store_down = false;
    world.now += 3_600_000 / 2;
    world.settle();
    assert_eq!(world.exported, [(7, "work/ckpt".to_owned())]);
    assert!(world.attach[&7].ready && !world.jobs[&7].held);
}

#[test]
fn job_released_early_by_user_exports_nothing() {
    let mut world = World::new();
    world.store_down = true;
    world.submit(7, SCRIPT);
    world.settle();
    world.start(7);
    world.settle();
    assert_eq!(world.phase(7), JobPhase::WaitInfra);
    world.end(7, SlurmState::Failed);
    world.store_down = false;
    world.settle();
    assert!(matches!(world.phase(7), JobPhase::Done | JobPhase::Closed));
    assert!(world.exported.is_empty() && world.holds.is_empty());
}

#[test]
fn job_forgotten_by_slurm_is_not_a_success() {
    let script = format!("{SCRIPT}#FOREBAY out work:log/ s3://b/log/%j/ when=always\n");
    let mut world = ready_world(&script);
    world.start(7);
    world.settle();
    world.jobs.clear();
    world.detach(7);
    world.settle();
    assert_eq!(world.phase(7), JobPhase::Running, "not before the time is over");
    world.now += world.policy.unknown_after_ms;
    world.settle();
    assert_eq!(world.exported, [(7, "work/log".to_owned())]);
    assert!(world.views.contains("7"), "its scratch is kept");
}

#[test]
fn undeliverable_output_is_parked_until_retry() {
    let mut world = ready_world(SCRIPT);
    world.start(7);
    world.store_down = true;
    world.end(7, SlurmState::Completed);
    world.settle();
    world.now += world.policy.park_after_ms;
    world.settle();
    assert_eq!(world.phase(7), JobPhase::Parked);
    assert!(world.comment(7).contains("OUT=PARKED") && world.views.contains("7"), "{}", world.comment(7));
    world.store_down = false;
    let key = world.core.find(7).unwrap().key.clone();
    world.input(Input::Retry(key));
    world.settle();
    assert_eq!((world.phase(7), world.exported.len()), (JobPhase::Closed, 1));
}

#[test]
fn site_retry_limits_are_honoured() {
    let mut world = World::with(Policy { tries: 3, out_tries: 2, ..super::world::policy() });
    world.store_down = true;
    world.submit(7, SCRIPT);
    world.settle();
    assert_eq!(world.phase(7), JobPhase::WaitUser);
    let comment = world.comment(7);
    assert!(comment.contains("E-STAGE-GIVEUP") && comment.contains("tried 3 times"), "{comment}");
    world.store_down = false;
    let key = world.core.find(7).unwrap().key.clone();
    world.input(Input::Retry(key));
    world.settle();
    assert_eq!(world.phase(7), JobPhase::Ready);
    world.start(7);
    world.store_down = true;
    world.end(7, SlurmState::Completed);
    world.settle();
    assert_eq!(world.phase(7), JobPhase::Parked);
}

#[test]
fn outputs_use_their_own_backoff() {
    let mut world = World::with(Policy { out_backoff_ms: (200_000, 200_000), ..super::world::policy() });
    world.submit(7, SCRIPT);
    world.settle();
    world.start(7);
    world.store_down = true;
    world.end(7, SlurmState::Completed);
    // `settle` advances the clock by 500 s.
    world.settle();
    let record = world.core.find(7).unwrap();
    let tries: Vec<u32> = record.retries.iter().map(|retry| retry.tries).collect();
    assert_eq!((world.phase(7), tries.as_slice()), (JobPhase::Outgoing, [3].as_slice()), "{:?}", record.retries);
}

#[test]
fn missing_output_path_is_reported() {
    let mut world = ready_world(SCRIPT);
    world.start(7);
    world.nothing_written = true;
    world.end(7, SlurmState::Completed);
    world.settle();
    let status = world.core.status(world.core.find(7).unwrap(), world.now);
    assert_eq!(status.outputs[0].problem.as_ref().unwrap().code, "E-OUT-NOPATH");
}

#[test]
fn a_lazy_job_is_ready_without_a_recall() {
    let mut world = World::new();
    world.submit(7, &format!("{SCRIPT}#FOREBAY opt gate=lazy\n"));
    world.settle();
    assert_eq!(world.phase(7), JobPhase::Ready);
    assert_eq!(world.attach[&7].env["FOREBAY_IN_DATA_READY"], "0");
}

#[test]
fn a_syntax_error_waits_for_the_user() {
    let mut world = World::new();
    world.submit(7, "#!/bin/sh\n#FOREBAY inn s3://b/x\n");
    world.settle();
    assert_eq!(world.phase(7), JobPhase::WaitUser);
    assert!(world.core.may_retry(world.core.find(7).unwrap()).is_err());
}

#[test]
fn a_job_without_directives_is_left_alone() {
    let mut world = World::new();
    world.submit(7, "#!/bin/sh\ntrue\n");
    world.settle();
    assert!(world.core.find(7).is_none() && world.journal.is_empty() && world.comments.is_empty());
}

#[test]
fn an_array_has_all_tasks_but_one_split_off() {
    let mut world = World::new();
    world.submit(7, SCRIPT);
    let entry = world.jobs.get_mut(&7).unwrap();
    (entry.array_job, entry.array_pending) = (Some(7), "0-3%2".into());
    world.list();
    let Some((_, Action::SplitArray { job: 7, tasks, .. })) = world.pending.first() else { panic!() };
    assert_eq!(*tasks, [0, 1, 2], "Slurm splits nothing off where all are named");
    world.policy.array_window = 2;
    world.restart();
    world.list();
    let Some((_, Action::SplitArray { job: 7, tasks, .. })) = world.pending.first() else { panic!() };
    assert_eq!(*tasks, [0, 1]);
}

#[test]
fn user_hold_is_not_released() {
    let mut world = World::new();
    world.submit(7, SCRIPT);
    world.jobs.get_mut(&7).unwrap().admin_comment = forebay_directive::mark::COMMENT_USER_HOLD.into();
    world.settle();
    assert_eq!((world.phase(7), world.released.len()), (JobPhase::Ready, 0));
}

#[test]
fn user_can_cancel_and_retry_staging() {
    let mut world = World::new();
    world.store_down = true;
    world.submit(7, SCRIPT);
    world.settle();
    let key = world.core.find(7).unwrap().key.clone();
    world.input(Input::Cancel(key.clone()));
    world.store_down = false;
    world.settle();
    assert_eq!((world.phase(7), world.holds.len()), (JobPhase::WaitUser, 0));
    world.input(Input::Retry(key));
    world.settle();
    assert_eq!((world.phase(7), world.holds.len()), (JobPhase::Ready, 1));
}

#[test]
fn comments_preserve_other_parts_and_sizes_are_short() {
    assert_eq!(merge_comment("forebay: a | site note", "forebay: b"), "forebay: b | site note");
    assert_eq!(merge_comment("", "forebay: b"), "forebay: b");
    assert_eq!(short_size(1_319_413_953_331), "1.1T");
    assert_eq!(short_size(512 << 30), "512G");
}

#[test]
fn ids_are_deterministic_and_differ_between_attempts() {
    let key = JobKey { cluster: "lab".into(), job: 7, submit_s: 1 };
    let id = |attempt, round| task_id(&key, attempt, TaskKind::Export, 0, round);
    assert_eq!(id(0, 0), id(0, 0));
    assert!(id(0, 0) != id(1, 0) && id(0, 0) != id(0, 1));
    let set = |uid, pin| dataset_id(uid, "s3://b/x/", &[], &[], pin);
    assert!(set(1, "p") != set(2, "p") && set(1, "p") != set(1, "q"));
}

/// Returns a world whose job has just been released. Slurm's saved state is from before the release.
fn released_world() -> World {
    let mut world = World::new();
    world.submit(7, SCRIPT);
    world.saved = world.jobs.clone();
    while world.released.is_empty() {
        world.list();
        while world.released.is_empty() && !world.pending.is_empty() {
            world.perform(0, AfterEffect::Answered);
        }
    }
    world
}

/// Runs `moment`, then restarts Slurm's controller with its state from before the release. Checks that the job becomes
/// ready again and completes.
fn goes_on_after(moment: impl FnOnce(&mut World)) -> World {
    let mut world = released_world();
    moment(&mut world);
    world.forget();
    world.settle();
    assert_eq!((world.phase(7), world.jobs[&7].held), (JobPhase::Ready, false));
    assert_eq!(world.jobs[&7].admin_comment, "forebay: data ready");
    let released = world.released.len();
    world.settle();
    assert_eq!(world.released.len(), released, "it is free");
    world.start(7);
    world.end(7, SlurmState::Completed);
    world.settle();
    assert_eq!(world.phase(7), JobPhase::Closed);
    world
}

#[test]
fn release_lost_by_slurm_is_repeated() {
    let start_and_end = |world: &mut World| {
        world.settle();
        world.start(7);
        world.end(7, SlurmState::Completed);
    };
    let at_once = goes_on_after(|_| {});
    assert_eq!((at_once.released.len(), at_once.exported.len()), (2, 1));
    let seen_free = goes_on_after(World::settle);
    assert_eq!((seen_free.released.len(), seen_free.exported.len()), (2, 1));
    let unseen = goes_on_after(|world| {
        world.settle();
        world.unwatched = true;
        start_and_end(world);
        world.unwatched = false;
    });
    assert_eq!((unseen.released.len(), unseen.exported.len()), (2, 1));
    let running = goes_on_after(|world| {
        world.settle();
        world.start(7);
        world.settle();
    });
    assert_eq!((running.released.len(), running.exported.len()), (2, 1));
    goes_on_after(start_and_end);
    let delivered = goes_on_after(|world| {
        start_and_end(world);
        world.settle();
    });
    assert_eq!((delivered.released.len(), delivered.exported.len()), (2, 2), "Slurm runs it again");
}

#[test]
fn stale_job_list_does_not_undo_a_release() {
    let mut world = released_world();
    let now = world.jobs.clone();
    world.jobs.get_mut(&7).unwrap().held = true;
    world.list();
    world.jobs = now;
    world.settle();
    assert_eq!((world.released.len(), world.attach[&7].marks.as_str()), (1, "0"));
    assert_eq!(world.comment(7), "forebay: data ready");
}

#[test]
fn user_hold_after_release_stays() {
    let mut world = ready_world(SCRIPT);
    world.jobs.get_mut(&7).unwrap().held = true;
    world.settle();
    assert_eq!((world.released.len(), world.jobs[&7].held), (1, true));
}

#[test]
fn lost_comment_is_resent_once() {
    let mut world = World::new();
    world.sources.clear();
    world.submit(7, SCRIPT);
    world.settle();
    let told = world.comments.len();
    world.jobs.get_mut(&7).unwrap().admin_comment = forebay_directive::mark::COMMENT_WAITING.into();
    world.settle();
    assert_eq!(world.comments.len(), told + 1);
    assert!(world.jobs[&7].admin_comment.contains("E-IN-404"));
    for _ in 0..5 {
        world.jobs.get_mut(&7).unwrap().admin_comment = "forebay: something else".into();
        world.list();
        while !world.pending.is_empty() {
            world.perform(0, AfterEffect::Answered);
        }
    }
    assert_eq!(world.comments.len(), told + 2);
}
