use forebay_control::stager::JobPhase;
use forebay_wire::tier::{Progress, TaskState};

use crate::core::Input;
use crate::core::datasets::{DatasetAction, DatasetInput, Step, Target};
use crate::core::datasets_tests::{uri, with_room_for};
use crate::core::world::{AfterEffect, World, finished};

/// Two jobs read each of three datasets. The first two recalls run, and have stored `stored` bytes each.
fn with_recalls_under_way(stored: u64) -> World {
    let mut world = with_room_for(3);
    world.tier.manual = true;
    for (job, name) in [(2, "a"), (4, "b"), (6, "c"), (8, "a"), (10, "b"), (12, "c")] {
        world.submit_reader(job, name, "");
    }
    let is_recall = |(_, action): &(_, DatasetAction)| matches!(action, DatasetAction::Run { step: Step::Recall, .. });
    for _ in 0..20 {
        world.list();
        while !world.pending.is_empty() {
            world.perform(0, AfterEffect::Answered);
        }
        while let Some(index) = world.tier.pending.iter().position(|it| !is_recall(it)) {
            world.perform_for_dataset(index, AfterEffect::Answered);
        }
        world.now += 1_000;
        world.input(Input::Tick);
    }
    let recalls: Vec<Target> = world.tier.pending.iter().filter(|it| is_recall(it)).map(|it| it.0).collect();
    assert_eq!(recalls.len(), 2);
    for target in recalls {
        let Target::Dataset(id) = target else { panic!("{target:?}") };
        world.tier.partly_hot.insert(id, stored);
        let progress = Progress { state: TaskState::Running, done_files: 1, done_bytes: stored, ..finished(10, 1000) };
        world.input(Input::Dataset(DatasetInput::Progress(target, progress)));
    }
    world
}

#[test]
fn partly_hot_inputs_do_not_wait_for_each_other() {
    // The drives report the lost space as used, or as free.
    for (other_bytes, unusable_bytes) in [(2_200, 0), (0, 2_200)] {
        let mut world = with_recalls_under_way(600);
        (world.tier.other_bytes, world.tier.unusable_bytes) = (other_bytes, Some(unusable_bytes));
        for job in [2, 8, 4, 10, 6, 12] {
            // Each job may have to wait for the longest pause between two attempts.
            world.settle();
            world.complete(job);
        }
        assert_eq!(world.tier.sources(Step::Recall), [uri("a"), uri("b"), uri("c")]);
    }
}

#[test]
fn a_restarted_stager_learns_again_that_recalls_are_refused() {
    for rounds in [1, 5, 12] {
        let mut world = with_recalls_under_way(600);
        (world.tier.other_bytes, world.tier.unusable_bytes) = (0, Some(2_200));
        for job in [2, 8, 4, 10, 6, 12] {
            (0..rounds).for_each(|_| world.round());
            world.restart();
            world.settle();
            world.complete(job);
        }
    }
}

#[test]
fn no_more_data_is_evicted_than_the_first_jobs_need() {
    let mut world = with_recalls_under_way(600);
    (world.tier.other_bytes, world.tier.unusable_bytes) = (2_200, Some(0));
    world.settle();
    assert_eq!((world.phase(2), world.phase(8)), (JobPhase::Ready, JobPhase::Ready));
    assert!(!world.tier.sources(Step::Evict).contains(&uri("a").as_str()));
    assert!(world.comment(4).contains("of free space in the hot tier"), "{}", world.comment(4));
}

#[test]
fn a_brief_refusal_evicts_nothing() {
    let mut world = with_recalls_under_way(600);
    world.tier.unusable_bytes = Some(3_600);
    (0..5).for_each(|_| world.round());
    assert_eq!(world.phase(2), JobPhase::WaitInfra);
    world.tier.unusable_bytes = None;
    world.settle();
    assert_eq!((world.phase(12), world.tier.sources(Step::Evict)), (JobPhase::Ready, vec![]));
}

#[test]
fn a_refused_recall_that_then_waits_for_its_store_holds_up_no_other_job() {
    let mut world = with_recalls_under_way(600);
    world.tier.unusable_bytes = Some(3_600);
    world.settle();
    world.submit(14, "#FOREBAY scratch capacity=1K\n");
    world.settle();
    assert!(world.comment(14).contains("of free space in the hot tier"), "{}", world.comment(14));
    (world.tier.total_bytes, world.tier.unusable_bytes, world.store_down) = (10_000, None, true);
    world.settle();
    assert_eq!((world.phase(2), world.phase(14)), (JobPhase::WaitInfra, JobPhase::Ready));
}
