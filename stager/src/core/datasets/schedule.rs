//! The scheduling pass, which matches datasets and space to the jobs and prefetches that need them.

use std::collections::BTreeMap;

use forebay_types::Uuid;

use super::{Dataset, Residency, Source, Target};
use crate::core::Core;
use crate::core::effect::Effect;
use crate::core::ids::{JobKey, Millis};
use crate::core::live::JOBS_AT_ONCE;
use crate::core::record::{InputRecord, Record, Stage};
use crate::core::slurm::slurm_job::SlurmState;

/// A pass reads every active job and dataset. For this many of them, the next pass waits one millisecond longer.
const ENTRIES_PER_MS: usize = 20;
/// The pause after a pass, as a multiple of its time, and at most.
const PAUSE_PER_PASS: Millis = 4;
const PAUSE_MAX_MS: Millis = 5_000;
/// The most passes of one step, so that decisions which undo each other cannot stop the stager.
const PASSES_MAX: u32 = 1000;
/// A dataset that is used again after this long is checked in the background, because root may have evicted it.
const VERIFY_AFTER_MS: Millis = 3_600_000;

/// A job's place in the order in which Slurm is expected to start jobs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Rank {
    /// Whether the job cannot start soon: it has a hold that is not the stager's, or its start is beyond the horizon.
    pub deferred: bool,
    start_ms: Millis,
    nice: i64,
    submit_s: u64,
    job: u32,
}

/// What jobs and prefetches want from one dataset.
#[derive(Default, Debug)]
pub(super) struct Demand {
    /// The jobs that link to it.
    pub jobs: Vec<JobKey>,
    /// Whether a job holds it or it is pinned, so that it must not be evicted.
    pub protected: bool,
    /// Whether a prefetch keeps it.
    pub kept: bool,
    /// Whether its names are needed.
    pub import: bool,
    /// The first job that has its space and wants the data.
    pub first_job: Option<(Rank, JobKey)>,
}

impl Demand {
    /// Whether the data should be in the hot tier.
    pub fn wants_data(&self) -> bool {
        self.kept || self.first_job.is_some()
    }
}

pub(super) type Demands = BTreeMap<Uuid, Demand>;

impl Record {
    /// Whether the scheduling pass must consider this job.
    pub(crate) fn is_scheduled(&self) -> bool {
        (Stage::Resolving..=Stage::Outgoing).contains(&self.stage) || self.holds_datasets()
    }

    pub(super) fn holds_datasets(&self) -> bool {
        self.inputs.iter().any(|input| input.dataset.is_some() && !input.dropped)
    }

    /// Whether the job has yielded, and its datasets cannot be evicted yet.
    pub(super) fn is_dropping_holds(&self) -> bool {
        self.space.yielded && self.holds_datasets()
    }

    /// Whether the job has been granted its space and may still use it.
    pub(super) fn has_space(&self) -> bool {
        let granted = self.stage == Stage::Staging && self.space.reserved && self.blocked.is_none();
        (granted || (Stage::Ready..=Stage::Running).contains(&self.stage)) && !self.space.yielded
    }

    /// Whether the job is staging and nothing stops it.
    pub(super) fn is_staging(&self) -> bool {
        self.stage == Stage::Staging && self.blocked.is_none()
    }

    /// Returns the inputs that the job will read, with their datasets.
    pub(super) fn used_inputs(&self) -> impl Iterator<Item = (&InputRecord, Uuid)> {
        self.inputs.iter().filter(|input| input.skipped.is_none()).filter_map(|input| Some((input, input.dataset?)))
    }
}

impl super::Catalog {
    /// The last measurement of the hot tier.
    pub(crate) fn hot_tier(&self) -> Option<super::Space> {
        self.ledger.space
    }

    /// Creates the record of an input's dataset if there is none. An input that release 0.1.0 staged brings its state.
    fn register(&mut self, now: Millis, record: &Record, input: &InputRecord) {
        let Some(id) = input.dataset else { return };
        if self.get(id).is_some_and(|dataset| dataset.probed.is_some() || dataset.is_leaving()) {
            return;
        }
        let (uri, include, exclude) = (input.uri.clone(), input.include.clone(), input.exclude.clone());
        let source = Source { uid: record.seen.uid, gid: record.seen.gid, uri, include, exclude, link: None };
        let mut dataset = Dataset::new(id, source, input.probed.clone(), now);
        dataset.linked_from = input.link.as_ref().and_then(|it| self.link_at(&it.path)).map(|it| it.source.uri.clone());
        if input.imported.is_some() && !input.is_path() {
            (dataset.inode, dataset.imported, dataset.has_data) = (input.inode, input.imported, true);
        }
        if input.hot && !input.is_path() {
            (dataset.residency, dataset.hot_bytes) = (Residency::Hot, dataset.bytes());
        }
        self.datasets.insert(id, dataset);
        self.unsaved.insert(Target::Dataset(id));
    }

    /// Notes that a job has set its hold on an input's directory. A dataset that had failed is tried again.
    pub(crate) fn note_held(
        &mut self,
        now: Millis,
        record: &Record,
        input: &InputRecord,
        inode: forebay_types::InodeId,
    ) {
        self.register(now, record, input);
        let Some(id) = input.dataset else { return };
        let had_news = self.news.contains(&id);
        self.edit(id, |dataset| {
            if dataset.inode.is_some_and(|known| known != inode) {
                dataset.lose_directory();
            }
            let is_older = dataset.verified_ms.is_none_or(|at| at / 1000 <= record.seen.submit_s);
            if input.is_path() && is_older && dataset.residency == Residency::Hot && dataset.running.is_none() {
                dataset.count_again();
            }
            dataset.verified_ms = dataset.verified_ms.filter(|at| now < at + VERIFY_AFTER_MS);
            dataset.has_data = true;
            dataset.begin_use(now);
            if !input.is_earlier {
                dataset.note_listed(now, input.probed.as_ref());
            }
        });
        if let Some(used) = &input.link {
            self.edit(used.version, |version| {
                version.begin_use(now);
                version.has_data |= used.mounted.is_some();
            });
            self.news.remove(&used.version);
        }
        // The other jobs of a hot dataset have nothing to learn from this.
        if !had_news && self.get(id).is_some_and(|dataset| dataset.residency == Residency::Hot) {
            self.news.remove(&id);
        }
    }

    /// Returns the version of an input's selection whose id starts with `wanted`, if the user still has its names.
    pub(crate) fn find_version(&self, uid: u32, input: &InputRecord, wanted: &str) -> Option<&Dataset> {
        self.datasets.values().filter(|it| it.has_names() && it.probed.is_some()).find(
            |Dataset { id, source, .. }| {
                (source.uid, &source.include, &source.exclude, &source.link)
                    == (uid, &input.include, &input.exclude, &None)
                    && source.uri.trim_end_matches('/') == input.uri.trim_end_matches('/')
                    && id.to_string().starts_with(wanted)
            },
        )
    }

    /// Notes that a job has dropped its hold.
    pub(crate) fn note_dropped(&mut self, now: Millis, id: Uuid) {
        if let Some(dataset) = self.datasets.get_mut(&id) {
            dataset.used_ms = now;
            self.unsaved.insert(Target::Dataset(id));
        }
    }
}

impl Core {
    /// Runs passes until nothing more changes, or the next pass has to wait.
    pub(crate) fn schedule(&mut self, now: Millis, effects: &mut Vec<Effect>) {
        let mut passes = 0;
        while self.catalog.next_wake().is_some_and(|at| at <= now) {
            passes += 1;
            debug_assert!(passes <= PASSES_MAX, "the passes undo each other's decisions");
            if passes > PASSES_MAX {
                self.catalog.earliest_pass_ms = now + PAUSE_MAX_MS;
                return;
            }
            let catalog = &mut self.catalog;
            (catalog.dirty, catalog.wake_ms, catalog.last_pass_ms) = (false, None, now);
            catalog.earliest_pass_ms = now + ((catalog.jobs.len() + catalog.datasets.len()) / ENTRIES_PER_MS) as Millis;
            self.check_upstream(now, effects);
            self.follow_sources(now, effects);
            self.drive_links(now, effects);
            self.catalog.drive_prefetches(now, &self.policy, effects);
            let demands = self.demands(now);
            self.catalog.remove_versions(now, &demands);
            self.allocate(now, &demands, effects);
            // Granting space has changed the jobs that want data.
            let demands = self.demands(now);
            let slots = self.policy.max_transfers.saturating_sub(self.live.transfers.len());
            self.catalog.drive_datasets(now, &demands, slots, &self.policy, effects);
            for id in std::mem::take(&mut self.catalog.news) {
                // A job that has all its data has nothing to learn.
                let is_served =
                    |record: &Record| record.stage > Stage::Staging && record.inputs.iter().all(|it| it.hot);
                let jobs = demands.get(&id).into_iter().flat_map(|demand| &demand.jobs);
                let jobs: Vec<_> = jobs.filter(|key| !self.records.get(key).is_some_and(is_served)).collect();
                self.drive_jobs(now, jobs.into_iter(), effects);
            }
        }
    }

    /// Drives the first of some jobs now, and the others in the next steps.
    pub(super) fn drive_jobs<'a>(
        &mut self,
        now: Millis,
        mut jobs: impl Iterator<Item = &'a JobKey>,
        effects: &mut Vec<Effect>,
    ) {
        jobs.by_ref().take(JOBS_AT_ONCE).for_each(|key| self.touch(now, key, effects, |_| {}));
        jobs.for_each(|key| self.live.set_wake(key, Some(now)));
    }

    /// Tells the core how long the step at `began` took. If that had a slow pass, the next one waits, so that on a slow
    /// or busy machine the passes do not crowd out the jobs' own work.
    pub fn note_step_time(&mut self, began: Millis, ended: Millis) {
        if self.catalog.last_pass_ms == began {
            let pause_ms = ((ended - began) * PAUSE_PER_PASS).min(PAUSE_MAX_MS);
            self.catalog.earliest_pass_ms = self.catalog.earliest_pass_ms.max(ended + pause_ms);
        }
    }

    /// Iterates over the jobs that a pass considers.
    pub(super) fn scheduled(&self) -> impl Iterator<Item = &Record> {
        self.catalog.jobs.iter().filter_map(|key| self.records.get(key))
    }

    /// Ranks a job. Slurm gives a held job no priority and no estimate, so its begin time, nice value and age decide.
    pub(super) fn rank(&self, record: &Record, now: Millis) -> Rank {
        let job = &record.seen;
        let start_ms = self.live.expected_start_s.get(&record.key).map_or(now, |at| at.saturating_mul(1000).max(now));
        let is_ours = record.hold.held || record.hold.wanted || record.release_is_unconfirmed();
        let held_by_others = job.held_by_admin() || job.held_by_user() || (job.held && !is_ours);
        let is_late = start_ms > now.saturating_add(self.policy.pin_horizon_ms);
        let deferred = job.state == SlurmState::Pending && (held_by_others || is_late);
        Rank { deferred, start_ms, nice: job.nice, submit_s: record.key.submit_s, job: record.key.job }
    }

    /// Derives what is wanted from each dataset, and creates the records that are missing.
    pub(super) fn demands(&mut self, now: Millis) -> Demands {
        for record in self.catalog.jobs.iter().filter_map(|key| self.records.get(key)).collect::<Vec<_>>() {
            for input in &record.inputs {
                self.catalog.register(now, record, input);
            }
        }
        let mut demands = Demands::new();
        for record in self.scheduled() {
            let rank = self.rank(record, now);
            for input in &record.inputs {
                if let Some(used) = &input.link {
                    let demand = demands.entry(used.version).or_default();
                    demand.protected |= !input.dropped;
                    demand.jobs.extend((demand.jobs.last() != Some(&record.key)).then(|| record.key.clone()));
                }
                let Some(id) = input.dataset else { continue };
                let demand = demands.entry(id).or_default();
                if demand.jobs.last() != Some(&record.key) {
                    demand.jobs.push(record.key.clone());
                }
                demand.protected |= !input.dropped;
                if input.skipped.is_some() {
                    continue;
                }
                // An import would give an earlier version the files of today.
                demand.import |= (record.is_staging() || record.has_space()) && !input.is_earlier;
                if record.has_space() && demand.first_job.as_ref().is_none_or(|(first, _)| rank < *first) {
                    demand.first_job = Some((rank, record.key.clone()));
                }
            }
        }
        for prefetch in self.catalog.prefetches.values() {
            let Some(id) = prefetch.dataset else { continue };
            let demand = demands.entry(id).or_default();
            demand.import = true;
            demand.kept |= prefetch.admitted;
            demand.protected |= prefetch.admitted && prefetch.until_ms.is_none();
        }
        self.catalog.link_demands(&mut demands);
        demands
    }
}
