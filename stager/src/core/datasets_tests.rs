//! Scenarios of datasets, space and pipelines. Every dataset has 1,000 bytes.

use forebay_control::dataset::{DatasetRequest, DatasetState};
use forebay_control::stager::JobPhase;

use super::datasets::{DatasetInput, Source, Step};
use super::world::{AfterEffect, World, finished, policy};
use super::*;

pub(super) const ALICE: (u32, u32) = (1000, 1000);

pub(super) fn uri(name: &str) -> String {
    format!("s3://b/{name}/")
}

/// Returns a world whose hot tier holds this many datasets below the high watermark.
pub(super) fn with_room_for(datasets: u64) -> World {
    let mut world = World::with(Policy { high_percent: 95, low_percent: 90, pinned_percent_per_user: 50, ..policy() });
    world.tier.total_bytes = datasets * 1_200;
    world
}

impl World {
    pub(super) fn submit_reader(&mut self, job: u32, name: &str, more: &str) {
        self.sources.insert(uri(name));
        self.submit(job, &format!("#FOREBAY in {} as=d {more}\n", uri(name)));
    }

    pub(super) fn complete(&mut self, job: u32) {
        self.settle();
        assert_eq!(self.phase(job), JobPhase::Ready, "{}", self.comment(job));
        self.start(job);
        self.end(job, SlurmState::Completed);
        self.settle();
    }

    pub(super) fn request(&mut self, request: DatasetRequest) -> Result<(), String> {
        self.core.request_datasets(self.now, ALICE, request).map_err(|refusal| refusal.code)?;
        self.settle();
        Ok(())
    }

    pub(super) fn version_of(&self, job: u32) -> String {
        self.core.status(self.core.find(job).unwrap(), self.now).inputs[0].version.clone().unwrap()
    }

    fn states(&mut self, uid: u32, name: &str) -> Vec<DatasetState> {
        self.core.list_datasets(self.now, uid, Some(&uri(name))).datasets.iter().map(|d| d.state).collect()
    }
}

#[test]
fn hot_dataset_is_imported_and_recalled_once_across_restarts() {
    let mut world = World::new();
    for job in [2, 4] {
        world.submit_reader(job, "a", "");
        world.complete(job);
        world.restart();
    }
    assert_eq!(world.tier.tasks, [(Step::Import, uri("a")), (Step::Recall, uri("a"))]);
    let recalled = |job| world.core.report(world.core.find(job).unwrap(), world.now).recalled_bytes;
    assert_eq!((recalled(2), recalled(4)), (1000, 0));
}

#[test]
fn array_tasks_share_one_probe_and_one_script() {
    let mut world = World::new();
    for job in (2..40).step_by(2) {
        world.submit_reader(job, "a", "");
        let entry = world.jobs.get_mut(&job).unwrap();
        (entry.array_job, entry.submit_s) = (Some(2), 100);
    }
    world.scripts.retain(|job, _| *job == 2);
    world.settle();
    assert_eq!((world.released.len(), world.tier.probes, world.tier.tasks.len()), (19, 1, 2));
}

#[test]
fn least_recently_used_dataset_is_evicted_and_later_removed() {
    let mut world = with_room_for(2);
    for (job, name) in [(2, "a"), (4, "b"), (6, "a"), (8, "c")] {
        world.submit_reader(job, name, "");
        world.complete(job);
    }
    assert_eq!(world.tier.sources(Step::Evict), [uri("b")]);
    assert_eq!(world.tier.directories.len(), 3);
    world.now += world.policy.keep_names_ms;
    world.settle();
    assert_eq!((world.tier.sources(Step::Remove), world.tier.hot.len()), (vec![uri("b").as_str()], 2));
}

#[test]
fn unused_datasets_make_way_for_all_waiting_jobs_at_once() {
    let mut world = with_room_for(3);
    for (job, name) in [(2, "a"), (4, "b"), (6, "c")] {
        world.submit_reader(job, name, "");
        world.complete(job);
    }
    world.tier.tasks.clear();
    for (job, name) in [(8, "d"), (10, "e"), (12, "f")] {
        world.submit_reader(job, name, "");
    }
    world.settle();
    let steps = world.tier.tasks.iter().map(|(step, _)| *step).filter(|step| *step != Step::Import);
    assert_eq!(steps.collect::<Vec<_>>(), [[Step::Evict; 3], [Step::Recall; 3]].concat());
}

#[test]
fn job_waits_for_space_that_a_running_job_holds_or_has_reserved() {
    for script in ["#FOREBAY in s3://b/data/\n", "#FOREBAY scratch capacity=1K\n"] {
        let mut world = with_room_for(1);
        world.submit(2, script);
        world.settle();
        world.start(2);
        world.submit_reader(4, "b", "");
        world.settle();
        assert_eq!(world.comment(4), "forebay: waiting for 1000B of free space in the hot tier");
        assert!(world.tier.sources(Step::Evict).is_empty());
        world.end(2, SlurmState::Completed);
        world.complete(4);
    }
}

#[test]
fn request_larger_than_the_hot_tier_is_held_unless_it_is_lazy() {
    let mut world = World::new();
    world.tier.total_bytes = 900;
    world.submit_reader(2, "a", "");
    world.submit(4, "#FOREBAY scratch capacity=1K\n");
    world.submit_reader(6, "a", "ready=none");
    world.submit_reader(8, "a", "include=nothing");
    world.settle();
    for (job, code) in [(2, "E-IN-SIZE"), (4, "E-IN-SIZE"), (8, "E-IN-EMPTY")] {
        assert!(world.comment(job).contains(code), "{}", world.comment(job));
    }
    assert_eq!((&world.released[..], world.tier.hot.len()), (&[6][..], 0));
}

#[test]
fn data_of_a_job_that_cannot_start_goes_last_and_comes_back() {
    let mut world = with_room_for(1);
    world.submit_reader(2, "a", "");
    world.settle();
    world.submit_reader(4, "b", "");
    world.settle();
    assert_eq!(world.released, [2]);
    world.set_hold(2, Some("JobHeldAdmin"));
    world.complete(4);
    world.set_hold(2, None);
    world.settle();
    assert_eq!(world.tier.sources(Step::Recall), [uri("a"), uri("b"), uri("a")]);
    assert_eq!((world.phase(2), world.holds.len()), (JobPhase::Ready, 1));
}

#[test]
fn users_take_turns_and_each_in_the_expected_order_of_start() {
    let mut world = with_room_for(3);
    world.tier.other_bytes = 3_000;
    for job in [2, 4, 6, 8, 9] {
        world.submit_reader(job, &job.to_string(), "");
    }
    world.jobs.get_mut(&2).unwrap().start_s = Some(world.now / 1000 + 3_600);
    world.jobs.get_mut(&4).unwrap().nice = 10;
    world.settle();
    assert!(world.released.is_empty());
    world.tier.other_bytes = 0;
    world.settle();
    assert_eq!(world.tier.sources(Step::Recall), [uri("6"), uri("9"), uri("8")]);
}

#[test]
fn ready_job_gives_up_its_data_for_a_begin_time_and_not_for_an_estimate() {
    for (reason, evictions) in [("Priority", 0), ("BeginTime", 1)] {
        let mut world = with_room_for(1);
        world.submit_reader(2, "a", "");
        world.settle();
        let job = world.jobs.get_mut(&2).unwrap();
        (job.start_s, job.reason) = (Some(world.now / 1000 + 365 * 86_400), reason.into());
        world.submit_reader(4, "b", "");
        world.settle();
        assert_eq!(world.tier.sources(Step::Evict).len(), evictions, "{reason}");
    }
}

#[test]
fn second_user_needs_no_space_and_an_old_version_is_evicted() {
    let mut world = with_room_for(1);
    world.submit_reader(2, "a", "");
    world.submit_reader(3, "a", "");
    world.settle();
    assert_eq!((world.released.len(), world.tier.hot.len(), world.tier.used_bytes()), (2, 2, 1000));
    world.complete(2);
    world.complete(3);
    world.tier.pin = "q".into();
    world.submit_reader(4, "a", "");
    world.complete(4);
    assert_eq!(world.tier.hot.len(), 1);
    assert_eq!(world.tier.sources(Step::Evict).len(), 2);
    assert!(world.tier.sources(Step::Remove).is_empty(), "a removal would not check for a cold copy");
}

#[test]
fn early_job_starts_while_the_rest_streams_in() {
    let mut world = World::new();
    world.tier.manual = true;
    world.submit_reader(2, "a", "ready=30%");
    world.list();
    let is_recall =
        |action: &datasets::DatasetAction| matches!(action, datasets::DatasetAction::Run { step: Step::Recall, .. });
    while !world.tier.pending.iter().any(|(_, action)| is_recall(action)) {
        match world.pending.is_empty() {
            true => world.perform_for_dataset(0, AfterEffect::Answered),
            false => world.perform(0, AfterEffect::Answered),
        }
    }
    let target = world.tier.pending.iter().find(|(_, action)| is_recall(action)).unwrap().0;
    for (done_bytes, phase) in [(299, JobPhase::Staging), (300, JobPhase::Ready)] {
        world.input(Input::Dataset(DatasetInput::Progress(target, Progress { done_bytes, ..finished(10, 1000) })));
        assert_eq!(world.phase(2), phase);
    }
    world.submit_reader(4, "b", "ready=none");
    world.settle();
    assert_eq!((world.tier.hot.len(), world.attach[&2].env["FOREBAY_IN_D_READY"].as_str()), (2, "0"));
}

#[test]
fn pins_survive_pressure_and_are_limited_and_private() {
    let mut world = with_room_for(2);
    world.sources.extend([uri("a"), uri("b")]);
    world.request(DatasetRequest::Pin { target: uri("a") }).unwrap();
    world.request(DatasetRequest::Prefetch { uri: uri("b"), include: vec![], exclude: vec![], keep_s: 9_999 }).unwrap();
    assert!(world.states(ALICE.0, "b").contains(&DatasetState::Failed), "the user's limit is 1,200 bytes");
    world.restart();
    for (job, name) in [(2, "c"), (4, "d"), (6, "a")] {
        world.submit_reader(job, name, "");
        world.complete(job);
    }
    assert_eq!(world.tier.sources(Step::Recall), [uri("a"), uri("c"), uri("d")]);
    let evict = DatasetRequest::Evict { target: uri("a"), remove: false };
    assert_eq!(world.request(evict.clone()), Err("E-DATASET-BUSY".into()));
    assert!(world.states(1001, "a").is_empty());
    let unpin = DatasetRequest::Unpin { target: uri("a") };
    assert_eq!(world.core.request_datasets(world.now, (1001, 1), unpin.clone()).unwrap_err().code, "E-DATASET-UNKNOWN");
    world.request(unpin).unwrap();
    world.request(evict).unwrap();
    assert_eq!(world.states(ALICE.0, "a"), [DatasetState::Cold]);
}

#[test]
fn prestaged_source_follows_its_versions_until_it_leaves_the_configuration() {
    let source = Source { uri: uri("data"), ..Source::default() };
    let mut world = World::with(Policy { prestage: vec![(source, 3_600_000)], ..policy() });
    world.settle();
    world.tier.pin = "q".into();
    world.settle();
    assert_eq!(world.tier.hot.len(), 1);
    world.now += 3_600_000;
    world.settle();
    let pinned =
        |world: &mut World| world.core.list_datasets(world.now, 0, None).datasets.iter().filter(|d| d.pinned).count();
    assert_eq!((world.tier.hot.len(), pinned(&mut world)), (2, 1));
    world.policy.prestage.clear();
    world.restart();
    assert_eq!(pinned(&mut world), 0);
}

#[test]
fn dataset_that_root_has_removed_is_staged_again() {
    let mut world = World::new();
    world.submit_reader(2, "a", "");
    world.complete(2);
    world.tier.directories.clear();
    world.tier.hot.clear();
    world.submit_reader(4, "a", "");
    world.complete(4);
    assert_eq!((world.tier.sources(Step::Import).len(), world.tier.hot.len()), (2, 1));
}

/// Runs job 2, which writes what job 4 reads, and leaves its export failing.
fn pipeline(dependency: &str) -> World {
    let mut world = World::new();
    world.submit(2, "#FOREBAY scratch\n#FOREBAY out work:r/ s3://b/a/r/\n");
    world.settle();
    world.start(2);
    if !dependency.is_empty() {
        world.submit_reader(4, "a", "");
        world.jobs.get_mut(&4).unwrap().dependency = dependency.into();
        world.settle();
        assert_eq!(world.comment(4), format!("forebay: waiting for its dependency {dependency}"));
    }
    world.store_down = true;
    world.submit_reader(4, "a", "");
    world.end(2, SlurmState::Completed);
    world.settle();
    assert_eq!(world.comment(4), "forebay: waiting for the outputs of job 2");
    world.store_down = false;
    world
}

#[test]
fn dependent_job_lists_its_source_after_the_outputs_are_committed() {
    for dependency in ["afterany:9+5(unfulfilled),afterok:2(unfulfilled)", ""] {
        let mut world = pipeline(dependency);
        assert_eq!(world.tier.probes, 0);
        world.settle();
        assert_eq!((world.exported.len(), world.phase(4)), (1, JobPhase::Ready));
    }
}

#[test]
fn dependent_job_is_held_if_its_input_was_not_delivered() {
    let mut world = pipeline("afterok:2(unfulfilled)");
    world.nothing_written = true;
    world.settle();
    assert!(world.comment(4).contains("E-IN-UPSTREAM job 2 did not deliver s3://b/a/r/"), "{}", world.comment(4));
}

#[test]
fn a_slow_pass_delays_the_next_and_every_job_of_a_long_queue_becomes_ready() {
    let mut world = World::new();
    let jobs = 2 * live::JOBS_AT_ONCE + 1;
    (0..jobs).for_each(|job| world.submit_reader(2 * job as u32 + 2, "a", ""));
    world.list();
    world.core.note_step_time(world.now, world.now + 500);
    while !world.pending.is_empty() {
        world.perform(world.pending.len() - 1, AfterEffect::Answered);
    }
    assert_eq!((world.tier.probes, world.core.catalog.next_wake()), (0, Some(world.now + 2_500)));
    for _ in 0..20 {
        world.round();
    }
    let waiting = world.core.records().find(|record| record.stage != Stage::Ready);
    assert_eq!((world.released.len(), waiting), (jobs, None));
}

#[test]
fn after_a_restore_its_owner_evicts_a_dataset_by_its_uri() {
    let mut world = World::new();
    world.submit_reader(2, "a", "");
    world.complete(2);
    world.tier.note_restore();
    world.restart();
    world.request(DatasetRequest::Evict { target: uri("a"), remove: false }).unwrap();
    assert_eq!(world.tier.sources(Step::Evict), [uri("a")]);
}

#[test]
fn pin_stays_with_its_version_when_the_source_is_prefetched_again() {
    let mut world = World::new();
    world.sources.insert(uri("a"));
    world.request(DatasetRequest::Pin { target: uri("a") }).unwrap();
    world.tier.pin = "q".into();
    world.request(DatasetRequest::Prefetch { uri: uri("a"), include: vec![], exclude: vec![], keep_s: 9_999 }).unwrap();
    world.restart();
    let kept = |world: &mut World| {
        let datasets = world.core.list_datasets(world.now, ALICE.0, None).datasets;
        datasets.iter().map(|it| (it.pinned, it.keep_s.is_some())).collect::<Vec<_>>()
    };
    assert_eq!(kept(&mut world), [(false, true), (true, false)], "the newest comes first");
    world.request(DatasetRequest::Unpin { target: uri("a") }).unwrap();
    world.restart();
    assert_eq!(kept(&mut world), [(false, false); 2]);
}

#[test]
fn named_version_is_read_again_and_never_imported_again() {
    let mut world = World::new();
    world.submit_reader(2, "a", "");
    world.complete(2);
    let (first, short) = (world.version_of(2), &world.version_of(2)[..8]);
    world.tier.pin = "q".into();
    world.submit_reader(4, "a", &format!("version={short}"));
    world.complete(4);
    assert_eq!((world.version_of(4), world.tier.tasks.len()), (first.clone(), 2));
    world.submit_reader(5, "a", &format!("version={short}"));
    world.request(DatasetRequest::Evict { target: first, remove: true }).unwrap();
    world.submit_reader(6, "a", &format!("version={short}"));
    world.settle();
    for job in [5, 6] {
        assert_eq!(world.core.find(job).unwrap().blocked.as_ref().unwrap().code, "E-IN-VERSION");
    }
    assert_eq!(world.tier.sources(Step::Import).len(), 1);
}
