//! The staging state machine. It is pure and synchronous: no I/O, clock or randomness.
//!
//! The daemon calls [`Core::step`] with one [`Input`] at a time, makes the journal effects durable, performs the other
//! effects in any order, and feeds each reply back as an input. An effect may run any number of times before its reply
//! and never after it, so the core requests an effect that undoes another only when that one is no longer in flight.
//! [`Core::recover`] restarts from the journal and requests again every effect that was in flight.
//!
//! Invariants (debug builds run [`Core::check_invariants`] after each step):
//!
//! * A job is released only once its nodes may attach it.
//! * If a job had nodes, none of its data is removed before its selected outputs are settled and its scratch expires.
//! * At most [`Policy::max_transfers`] transfers are in flight.

mod actions;
mod answers;
mod attach;
pub mod datasets;
mod delivery;
mod effect;
mod ids;
mod live;
mod options;
mod policy;
mod reconciler;
mod record;
mod slurm;
mod stages;
mod user;

use std::collections::{BTreeMap, BTreeSet};

use forebay_control::stager::{Amendment, JobReport, JobStatus, OutRequest};
use forebay_wire::tier::Progress;

pub use actions::export_prefix;
pub use attach::{AttachDocument, environment};
pub use delivery::{Export, Occasion, OutputFiles, Rest, Restore};
pub use effect::{
    Action, Answer, CloneSource, Effect, EffectId, Failure, InputLink, JobRef, NodeMark, Probed, ScratchDir, Slot,
    ViewSpec, Work,
};
pub use ids::{JobKey, Millis, TaskKind, dataset_id, task_id};
pub use options::{JobOptions, WorkspaceRecord};
pub use policy::Policy;
pub use record::{InputRecord, NodeRecord, OutputRecord, OutputState, RECORD_VERSION, Record, Release, Retry, Stage};
pub use slurm::priorities::Priorities;
pub use slurm::slurm_job::{Ending, SlurmJob, SlurmState};
pub use stages::added::Addition;
pub use stages::checkpoints::{
    CHECKPOINTS, CheckpointRecord, DAMAGED, DAMAGED_OBJECT, NOT_AT_REST, OLD_MARKER, START, UNSAVED, place_name,
    split_newest,
};
pub use stages::confirmation::Confirmation;
pub use stages::copies::{CloneState, CopyRecord, CopyStatus};
pub use stages::plan::{MARK, outside_problem, read_directives, substitutions, user_problem};
pub use stages::relief::{Eviction, Pushback};
pub use stages::stage_out::{NO_PATH, selects};
pub use user::comment::{MAX_CHARS as COMMENT_MAX_CHARS, merge as merge_comment};
pub use user::notice::{Channel, Notice, UserRecord};
pub use user::paths::add_report;
pub use user::status::dangling_link;

use datasets::{Catalog, DatasetInput, Entry};
use live::VolatileState;
use reconciler::Reconciler;

/// The invariants are checked after each step only up to this many records, because the check reads them all.
const CHECKED_RECORDS_MAX: usize = 200;

/// An event that drives the state machine.
#[derive(Clone, PartialEq, Debug)]
pub enum Input {
    /// Slurm's complete job list.
    Snapshot(Vec<SlurmJob>),
    /// An effect succeeded.
    Done(EffectId, Answer),
    /// An effect failed.
    Failed(EffectId, Failure),
    /// A task reported progress.
    Progress(EffectId, Progress),
    /// A user ran `forebay job retry`; see [`Core::may_retry`].
    Retry(JobKey),
    /// A user ran `forebay job cancel`; see [`Core::may_cancel`].
    Cancel(JobKey),
    /// A user ran `forebay job redirect`, `discard` or `keep`; see [`Core::may_amend`].
    Amend(JobKey, Amendment),
    /// A job ran `forebay job out`; see [`Core::may_copy`].
    Copy(JobKey, OutRequest),
    /// A job ran `forebay job in`; see [`Core::request_input`].
    Add(JobKey, Box<InputRecord>),
    /// A dataset effect ended or reported progress.
    Dataset(DatasetInput),
    /// Time has passed.
    Tick,
}

/// The staging state machine: all job records and their in-memory state.
pub struct Core {
    policy: Policy,
    records: BTreeMap<JobKey, Record>,
    by_job: BTreeMap<u32, JobKey>,
    live: VolatileState,
    catalog: Catalog,
}

impl Core {
    /// Creates a core with no jobs.
    #[must_use]
    pub fn new(policy: Policy) -> Self {
        Self {
            policy,
            records: BTreeMap::new(),
            by_job: BTreeMap::new(),
            live: VolatileState::default(),
            catalog: Catalog::default(),
        }
    }

    /// Creates a core that resumes from journaled records. The caller must then send [`Input::Tick`].
    #[must_use]
    pub fn recover(policy: Policy, records: Vec<Record>, now: Millis) -> Self {
        let mut core = Self::new(policy);
        for record in records {
            let key = record.key.clone();
            let newest = core.by_job.get(&key.job).is_none_or(|other| other.submit_s <= key.submit_s);
            if newest {
                core.by_job.insert(key.job, key.clone());
            }
            core.live.set_wake(&key, Some(now));
            core.catalog.jobs.extend(record.is_scheduled().then(|| key.clone()));
            core.records.insert(key, record);
        }
        core
    }

    /// Adds the journaled datasets and prefetches, and the site's `[[prestage]]` entries, before the first step.
    #[must_use]
    pub fn with_datasets(mut self, entries: Vec<Entry>, now: Millis) -> Self {
        self.catalog.restore(entries);
        self.catalog.configure(now, &self.policy);
        self
    }

    /// Handles one input and appends the resulting effects to `effects`, journal effects first.
    pub fn step(&mut self, now: Millis, input: Input, effects: &mut Vec<Effect>) {
        let mut out = Vec::new();
        match input {
            Input::Snapshot(jobs) => self.take_job_list(now, jobs, &mut out),
            Input::Done(id, answer) => self.take_answer(now, id, Ok(answer), &mut out),
            Input::Failed(id, failure) => self.take_answer(now, id, Err(failure), &mut out),
            Input::Progress(id, progress) => self.take_progress(now, &id, progress, &mut out),
            Input::Retry(key) => self.retry(now, &key, &mut out),
            Input::Cancel(key) => self.cancel(now, &key, &mut out),
            Input::Amend(key, amendment) => self.amend(now, &key, amendment, &mut out),
            Input::Copy(key, request) => self.copy(now, &key, &request, &mut out),
            Input::Add(key, input) => self.add_input(now, &key, *input, &mut out),
            Input::Dataset(input) => self.take_dataset_input(now, input, &mut out),
            Input::Tick => {}
        }
        for key in self.live.due(now) {
            self.touch(now, &key, &mut out, |_| {});
        }
        // Exports go before recalls, because they free space. The pass may queue more of them.
        self.start_transfers(now, &mut out);
        self.schedule(now, &mut out);
        self.start_transfers(now, &mut out);
        self.catalog.save(effects);
        let (journal, rest): (Vec<_>, Vec<_>) =
            out.into_iter().partition(|effect| matches!(effect, Effect::Journal(_) | Effect::Forget(_)));
        effects.extend(journal);
        effects.extend(rest);
        if cfg!(debug_assertions) && self.records.len() <= CHECKED_RECORDS_MAX {
            self.check_invariants();
        }
    }

    /// Returns the latest time at which the caller must send [`Input::Tick`].
    #[must_use]
    pub fn next_deadline(&self) -> Option<Millis> {
        self.live.next_wake().into_iter().chain(self.catalog.next_wake()).min()
    }

    /// Applies `change` to a record, requests the effects that follow, and journals the record if it changed.
    fn touch(
        &mut self,
        now: Millis,
        key: &JobKey,
        effects: &mut Vec<Effect>,
        change: impl FnOnce(&mut Reconciler<'_>),
    ) {
        self.note_id_use(key);
        let Some(record) = self.records.get_mut(key) else { return };
        let before = record.clone();
        let first = effects.len();
        let mut reconciler = Reconciler {
            now,
            policy: &self.policy,
            catalog: &self.catalog,
            record,
            live: &mut self.live,
            effects,
            wake: None,
        };
        change(&mut reconciler);
        reconciler.drive();
        if reconciler.record.stage != Stage::Staging {
            reconciler.live.rate_from.remove(key);
        }
        let made_room = before.owns_job_id_view() && !reconciler.record.owns_job_id_view();
        let changed = (*reconciler.record != before).then(|| Effect::Journal(Box::new(reconciler.record.clone())));
        if reconciler.record.is_scheduled() {
            self.catalog.dirty |= self.catalog.jobs.insert(key.clone()) || changed.is_some();
        } else {
            self.catalog.dirty |= self.catalog.jobs.remove(key);
            self.live.delays.remove(key);
        }
        effects.extend(changed);
        if effects[first..].iter().any(|effect| matches!(effect, Effect::Forget(_))) {
            self.records.remove(key);
            self.live.forget(key);
            if self.by_job.get(&key.job) == Some(key) {
                self.by_job.remove(&key.job);
            }
        }
        if made_room {
            self.wake_newest(now, key, effects);
        }
    }

    /// Starts queued transfers, in fair-share order, until the concurrency limit is reached.
    fn start_transfers(&mut self, now: Millis, effects: &mut Vec<Effect>) {
        let slots = self.policy.max_transfers.saturating_sub(self.catalog.recalls());
        while self.live.transfers.len() < slots {
            let Some((key, slot)) = self.next_transfer() else { return };
            let queued = self.live.queue.remove(&(key.clone(), slot));
            let Some(record) = self.records.get_mut(&key) else { continue };
            let mut reconciler = Reconciler {
                now,
                policy: &self.policy,
                catalog: &self.catalog,
                record,
                live: &mut self.live,
                effects,
                wake: None,
            };
            reconciler.perform(slot);
            if let (true, Some((_, uid))) = (self.live.runs(&key, slot), queued) {
                self.live.transfers.insert((key, slot), uid);
            }
        }
    }

    /// Returns the newest record with this job id.
    #[must_use]
    pub fn find(&self, job: u32) -> Option<&Record> {
        self.by_job.get(&job).and_then(|key| self.records.get(key))
    }

    /// The last known entries of the jobs that have left Slurm's list before their ending was seen, or whose ending
    /// it hides while they stage out.
    pub fn missing_without_ending(&self) -> impl Iterator<Item = &SlurmJob> {
        let missing =
            self.records.values().filter(|record| record.missing_since_ms.is_some() || record.seen.stages_out);
        missing.filter(|record| record.awaits_ending()).map(|record| &record.seen)
    }

    /// Whether an array has tasks that have no record yet.
    #[must_use]
    pub fn has_more_tasks(&self, array: u32) -> bool {
        self.live.unsplit.contains_key(&array) || self.live.candidates.values().any(|job| job.array_job == Some(array))
    }

    /// Iterates over all records.
    pub fn records(&self) -> impl Iterator<Item = &Record> {
        self.records.values()
    }

    /// Returns a record's status, as `forebay job status` shows it.
    #[must_use]
    pub fn status(&self, record: &Record, now: Millis) -> JobStatus {
        user::status::job_status(record, &self.live, &self.policy, now)
    }

    /// Returns a record's report, as `forebay job report` shows it.
    #[must_use]
    pub fn report(&self, record: &Record, now: Millis) -> JobReport {
        user::status::report(record, &self.live, &self.policy, now)
    }

    /// Panics if an invariant of the core is violated.
    pub fn check_invariants(&self) {
        assert!(
            self.live.transfers.len() <= self.policy.max_transfers,
            "{} transfers in flight, but the limit is {}",
            self.live.transfers.len(),
            self.policy.max_transfers
        );
        for id in self.live.transfers.keys() {
            assert!(self.live.in_flight.contains_key(id), "{id:?} counts as a transfer but is not in flight");
        }
        let mut views = BTreeSet::new();
        for record in self.records.values().filter(|record| record.owns_job_id_view()) {
            assert!(views.insert(record.key.job), "two jobs {} use one view", record.key.job);
        }
        for (key, record) in &self.records {
            assert!(key == &record.key, "record {key} carries the key {}", record.key);
            if self.live.runs(key, Slot::Remove) {
                record.assert_removable();
            }
        }
    }
}

impl Record {
    /// Checks invariant I1: nothing that a job wrote is removed before its outputs are settled.
    fn assert_removable(&self) {
        let settled = |state| !matches!(state, OutputState::Selected | OutputState::Parked);
        assert!(
            matches!(self.stage, Stage::Done | Stage::Cancelling | Stage::Closed),
            "{} is removed while it is {:?}",
            self.key,
            self.stage
        );
        assert!(
            self.outputs.iter().all(|output| settled(output.state)),
            "{} is removed with outputs pending",
            self.key
        );
    }
}

#[cfg(test)]
#[path = "datasets_tests.rs"]
mod datasets_tests;
#[cfg(test)]
#[path = "order_tests.rs"]
mod order_tests;
#[cfg(test)]
#[path = "slurm_tests.rs"]
mod slurm_tests;
#[cfg(test)]
#[path = "snapshot_tests.rs"]
mod snapshot_tests;
#[cfg(test)]
#[path = "core_tests.rs"]
mod tests;
#[cfg(test)]
mod tier_model;
#[cfg(test)]
mod world;
