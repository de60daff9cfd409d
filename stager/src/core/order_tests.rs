//! Property tests with reordered effects, lost and duplicate replies, and restarts. The invariants must hold
//! throughout, and every job must finish once the faults stop.

use forebay_control::stager::{JobPhase, OutRequest};
use proptest::prelude::*;

use super::world::{AfterEffect, SCRIPT, World};
use super::*;

#[derive(Clone, Debug)]
enum Event {
    /// A caller of `job out` or `job checkpoint` asks, for the first time or again.
    Copy(u32, u8),
    /// An administrator holds or releases a job.
    Hold(u32, bool),
    /// A standby continues from the journal, once the session has ended.
    Takeover,
    /// Everything works for a second.
    Round,
    List,
    Perform {
        pick: usize,
        then: AfterEffect,
    },
    PerformForDataset {
        pick: usize,
        then: AfterEffect,
    },
    Restart,
    Pass(Millis),
    Start(u32),
    End(u32, SlurmState),
    Requeue(u32),
    Leave(u32),
    Reuse(u32),
    Save,
    Forget,
    Store(bool),
    Watch(bool),
    Retry(u32),
    Cancel(u32),
}

/// Job 4 follows job 2, and shares its checkpoint with job 3. Jobs 5 and 6 are an array.
const JOBS: [u32; 6] = [1, 2, 3, 4, 5, 6];
const CHECKPOINT: &str = "#FOREBAY checkpoint work:c/ s3://b/run/ every=20s\n";

fn job() -> impl Strategy<Value = u32> {
    prop::sample::select(JOBS.to_vec())
}

fn then() -> impl Strategy<Value = AfterEffect> {
    prop_oneof![6 => Just(AfterEffect::Answered), 1 => Just(AfterEffect::AnsweredTwice), 1 => Just(AfterEffect::Again), 1 => Just(AfterEffect::Lost)]
}

fn event() -> impl Strategy<Value = Event> {
    let ends = vec![SlurmState::Completed, SlurmState::Failed, SlurmState::Timeout, SlurmState::Cancelled];
    prop_oneof![
        8 => (any::<usize>(), then()).prop_map(|(pick, then)| Event::Perform { pick, then }),
        5 => (any::<usize>(), then()).prop_map(|(pick, then)| Event::PerformForDataset { pick, then }),
        4 => Just(Event::List),
        3 => (job(), 0u8..2).prop_map(|(job, caller)| Event::Copy(job, caller)),
        1 => (job(), any::<bool>()).prop_map(|(job, holds)| Event::Hold(job, holds)),
        1 => Just(Event::Takeover),
        3 => Just(Event::Round),
        1 => Just(Event::Restart),
        2 => (1u64..120_000).prop_map(Event::Pass),
        4 => job().prop_map(Event::Start),
        1 => (job(), prop::sample::select(ends)).prop_map(|(job, state)| Event::End(job, state)),
        1 => job().prop_map(Event::Requeue),
        1 => job().prop_map(Event::Leave),
        1 => job().prop_map(Event::Reuse),
        1 => Just(Event::Save),
        1 => Just(Event::Forget),
        1 => any::<bool>().prop_map(Event::Store),
        1 => any::<bool>().prop_map(Event::Watch),
        1 => job().prop_map(Event::Retry),
        1 => job().prop_map(Event::Cancel),
    ]
}

fn apply(world: &mut World, event: Event) {
    match event {
        Event::List => world.list(),
        Event::Perform { pick, then } if !world.pending.is_empty() => {
            world.perform(pick % world.pending.len(), then);
        }
        Event::PerformForDataset { pick, then } if !world.tier.pending.is_empty() => {
            world.perform_for_dataset(pick % world.tier.pending.len(), then);
        }
        Event::Restart => world.restart(),
        Event::Round => world.round(),
        Event::Takeover => {
            world.now += 40_000;
            world.restart();
        }
        Event::Hold(job, holds)
            if world.jobs[&job].state == SlurmState::Pending && world.jobs[&job].held_by_admin() != holds =>
        {
            world.set_hold(job, holds.then_some("JobHeldAdmin"));
            world.list();
        }
        Event::Copy(job, caller) => {
            let (path, destination) = ("work:c/".into(), format!("s3://b/copy/{job}/"));
            let request = OutRequest {
                job,
                path,
                destination,
                is_checkpoint: caller == 0,
                token: caller.to_string(),
                ..OutRequest::default()
            };
            if let Some(key) = world.core.find(job).map(|record| record.key.clone()) {
                world.input(Input::Copy(key, request));
            }
        }
        Event::Pass(ms) => {
            world.now += ms;
            world.input(Input::Tick);
        }
        Event::Start(job) => {
            let entry = &world.jobs[&job];
            if entry.state == SlurmState::Pending && !entry.held {
                world.start(job);
            }
        }
        Event::End(job, state) if world.jobs[&job].state.ending().is_none() => {
            let ran = world.jobs[&job].state == SlurmState::Running;
            world.end(job, if ran { state } else { SlurmState::Cancelled });
        }
        Event::Requeue(job) if world.jobs[&job].state == SlurmState::Running => world.requeue_begins(job),
        Event::Leave(job) if world.jobs[&job].state == SlurmState::Completing => world.requeue_is_over(job),
        Event::Reuse(job) => world.reuse(job),
        Event::Save => world.saved = world.jobs.clone(),
        Event::Forget => world.forget(),
        Event::Store(down) => world.store_down = down,
        Event::Watch(watch) => world.unwatched = !watch,
        Event::Retry(job) | Event::Cancel(job) => {
            let key = world.core.find(job).map(|record| record.key.clone());
            if let Some(key) = key {
                let retry = matches!(event, Event::Retry(_));
                world.input(if retry { Input::Retry(key) } else { Input::Cancel(key) });
            }
        }
        _ => {}
    }
    let writers = world
        .core
        .records()
        .filter(|it| it.checkpoints().next().is_some() && (Stage::Ready..=Stage::Running).contains(&it.stage));
    assert!(writers.count() <= 1, "two jobs may write one checkpoint");
}

fn begin() -> World {
    let mut world = World::new();
    // Job 1's scratch and job 3's second source do not fit into the hot tier together.
    world.sources.insert("s3://b/more/".into());
    (world.tier.manual, world.tier.total_bytes) = (true, 2_300);
    for job in JOBS {
        let more = match job {
            2 => "#FOREBAY out work:ckpt/ s3://b/ckpt/%j/ when=requeue\n",
            3 => &format!("#FOREBAY in s3://b/more/\n{CHECKPOINT}"),
            4 => CHECKPOINT,
            5 | 6 => "#FOREBAY use workspace=w\n#FOREBAY out w:log/ s3://b/log/%j/ every=30s\n",
            _ => "#FOREBAY scratch name=big capacity=1K\n",
        };
        world.submit(job, &format!("{SCRIPT}{more}"));
    }
    world.jobs.get_mut(&4).unwrap().dependency = "afterany:2(unfulfilled)".into();
    for (job, task) in [(5, 0), (6, 1)] {
        let entry = world.jobs.get_mut(&job).unwrap();
        (entry.array_job, entry.array_task, entry.submit_s, entry.uid) = (Some(6), Some(task), 106, 1000);
    }
    world
}

/// [`World::settle`] in fewer steps.
fn settle(world: &mut World) {
    for _ in 0..50 {
        world.now += 9_000;
        world.round();
    }
}

/// Stops the faults, retries every job, and lets all jobs run to completion.
fn calm_down(world: &mut World) {
    (world.store_down, world.tier.manual) = (false, false);
    world.unwatched = false;
    JOBS.into_iter().for_each(|job| apply(world, Event::Hold(job, false)));
    for round in 0..12 {
        if round > 0 && world.jobs.values().all(|job| job.state.ending().is_some()) {
            break;
        }
        settle(world);
        let keys: Vec<JobKey> = world.core.records().map(|record| record.key.clone()).collect();
        for key in keys {
            world.input(Input::Retry(key));
        }
        settle(world);
        for job in JOBS {
            let entry = &world.jobs[&job];
            match entry.state {
                SlurmState::Pending if !entry.held => world.start(job),
                SlurmState::Running if round > 1 => world.end(job, SlurmState::Completed),
                SlurmState::Completing => world.requeue_is_over(job),
                _ => {}
            }
        }
    }
    world.settle();
    world.now += 31 * 24 * 3_600_000;
    world.settle();
}

/// Seeds are not persisted, because each failure gets its own named regression test.
fn config() -> ProptestConfig {
    let asked = std::env::var("PROPTEST_CASES").ok().and_then(|cases| cases.parse().ok());
    ProptestConfig { cases: asked.unwrap_or(32), failure_persistence: None, ..ProptestConfig::default() }
}

proptest! {
    #![proptest_config(config())]

    // The model asserts each effect's preconditions when it performs the effect.
    #[test]
    fn any_effect_order_loses_nothing_and_terminates(
        events in prop::collection::vec(event(), 1..120)
    ) {
        let mut world = begin();
        world.list();
        for event in events {
            apply(&mut world, event);
        }
        calm_down(&mut world);
        for job in JOBS {
            let entry = &world.jobs[&job];
            prop_assert!(entry.state.ending().is_some(), "job {} never ran: {:?} {:?}", job, entry, world.core.find(job));
            let closed = world.core.find(job).is_none_or(|record| record.phase() == JobPhase::Closed);
            prop_assert!(closed, "job {}: {:?}", job, world.core.find(job));
        }
        prop_assert!(world.views.is_empty() && world.holds.is_empty(), "{:?} {:?}", world.views, world.holds);
    }

    #[test]
    fn journal_always_matches_records(events in prop::collection::vec(event(), 1..60)) {
        let mut world = begin();
        world.list();
        for event in events {
            apply(&mut world, event);
            let live: Vec<Record> = world.core.records().cloned().collect();
            let kept: Vec<Record> = world.journal.values().cloned().collect();
            prop_assert_eq!(live, kept);
        }
    }

    #[test]
    fn repeated_job_list_changes_nothing(events in prop::collection::vec(event(), 1..60)) {
        let mut world = begin();
        world.list();
        for event in events {
            apply(&mut world, event);
        }
        // A comment that Slurm does not show is resent after the second list without it.
        world.list();
        world.list();
        let before: Vec<Record> = world.core.records().cloned().collect();
        let pending = world.pending.len();
        world.list();
        world.list();
        prop_assert_eq!(before, world.core.records().cloned().collect::<Vec<_>>());
        prop_assert_eq!(pending, world.pending.len());
    }
}

/// Runs a job's staging until the effect in `slot` is pending.
fn up_to(slot: Slot) -> World {
    let mut world = World::new();
    world.submit(7, SCRIPT);
    world.list();
    while !asks(&world, slot) {
        world.perform(0, AfterEffect::Answered);
    }
    world
}

fn asks(world: &World, slot: Slot) -> bool {
    world.pending.iter().any(|(id, _)| id.slot == slot)
}

fn perform(world: &mut World, slot: Slot, then: AfterEffect) {
    let at = world.pending.iter().position(|(id, _)| id.slot == slot).expect("it is asked for");
    world.perform(at, then);
}

#[test]
fn dataset_hold_is_not_dropped_while_being_set() {
    let mut world = up_to(Slot::Dataset(0));
    perform(&mut world, Slot::Dataset(0), AfterEffect::Again);
    world.end(7, SlurmState::Cancelled);
    assert_eq!((world.phase(7), world.holds.len()), (JobPhase::Cancelling, 1));
    assert!(!asks(&world, Slot::DropHold(0)), "a hold that is set after its drop would stay for ever");
    perform(&mut world, Slot::Dataset(0), AfterEffect::Answered);
    perform(&mut world, Slot::DropHold(0), AfterEffect::Answered);
    assert!(world.holds.is_empty());
    world.settle();
    assert_eq!((world.phase(7), world.holds.len()), (JobPhase::Closed, 0));
}

#[test]
fn hold_with_lost_reply_is_dropped_on_cancel() {
    let mut world = up_to(Slot::Dataset(0));
    perform(&mut world, Slot::Dataset(0), AfterEffect::Lost);
    world.end(7, SlurmState::Cancelled);
    world.settle();
    assert_eq!((world.phase(7), world.holds.len()), (JobPhase::Closed, 0));
}

#[test]
fn view_removal_waits_for_release_in_flight() {
    let mut world = up_to(Slot::Release);
    world.end(7, SlurmState::Cancelled);
    while let Some(at) = world.pending.iter().position(|(id, _)| id.slot != Slot::Release) {
        world.perform(at, AfterEffect::Answered);
    }
    assert!(world.views.contains("7") && world.holds.is_empty());
    perform(&mut world, Slot::Release, AfterEffect::Answered);
    world.settle();
    assert_eq!((world.phase(7), world.views.len()), (JobPhase::Closed, 0));
}

#[test]
fn restaging_waits_for_release_in_flight() {
    let mut world = up_to(Slot::Release);
    world.end(7, SlurmState::Cancelled);
    world.requeue(7);
    while let Some(at) = world.pending.iter().position(|(id, _)| id.slot != Slot::Release) {
        world.perform(at, AfterEffect::Answered);
    }
    let round = |world: &World| world.core.find(7).unwrap().round;
    assert_eq!(round(&world), 0, "the release that is under way would set free what is held to be staged");
    assert!(!asks(&world, Slot::Hold) && !asks(&world, Slot::Probe(0)));
    perform(&mut world, Slot::Release, AfterEffect::Answered);
    world.list();
    assert_eq!(round(&world), 1);
    assert!(asks(&world, Slot::Hold), "what the release has set free is held again");
    world.settle();
    assert_eq!((world.phase(7), world.released.len()), (JobPhase::Ready, 2));
}

#[test]
fn the_view_of_a_forgotten_start_goes_after_its_id_is_reused() {
    use Event::{Forget, Reuse, Round, Save, Start};
    let mut world = begin();
    world.list();
    [Round, Round, Save, Start(2), Forget, Save, Reuse(2)].into_iter().for_each(|event| apply(&mut world, event));
    calm_down(&mut world);
    assert!(world.views.is_empty(), "{:?}", world.core.records().find(|it| it.key.job == 2));
}

#[test]
fn a_held_job_that_has_yielded_does_not_get_its_hot_data_back_at_once() {
    use Event::{Hold, Pass, Perform, Round};
    let mut world = begin();
    world.list();
    let answer = Perform { pick: 4_555_055_978_254_860_368, then: AfterEffect::Answered };
    [Round, Pass(23_484), Round, Round, Hold(6, true), answer].into_iter().for_each(|event| apply(&mut world, event));
    assert!(world.core.find(6).unwrap().space.yielded);
    calm_down(&mut world);
    assert!(world.jobs.values().all(|job| job.state.ending().is_some()));
}

#[test]
fn a_cancelled_periodic_copy_does_not_park_its_job() {
    use Event::{Cancel, End, Pass, Perform, Round, Start, Store};
    let mut world = begin();
    world.list();
    let answer = |pick| Perform { pick, then: AfterEffect::Answered };
    let ends = [Round, Round, Start(5), Pass(30_000), End(5, SlurmState::Failed), Store(true)];
    let flushes = [answer(461_036_066_657_573_055), answer(5_684_959_639_593_437_063)];
    ends.into_iter().chain(flushes).for_each(|event| apply(&mut world, event));
    let record = world.core.find(5).unwrap();
    assert_eq!(record.stage, Stage::Outgoing);
    assert!(record.outputs.iter().any(|it| it.is_periodic_copy() && it.state == OutputState::Selected));

    apply(&mut world, Cancel(5));
    apply(&mut world, Store(false));
    let key = world.core.find(5).unwrap().key.clone();
    world.input(Input::Retry(key));
    settle(&mut world);
    assert_eq!(world.phase(5), JobPhase::Done);
}
