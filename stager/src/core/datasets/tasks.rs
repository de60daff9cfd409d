//! Starts and stops the datasets' tasks, and applies their results.

use std::collections::{BTreeMap, BTreeSet};

use forebay_control::node::FaultClass;
use forebay_control::stager::Problem;
use forebay_types::{Backoff, Uuid};
use forebay_wire::tier::Donor;
use forebay_wire::tier::{Progress, TaskState};

use super::schedule::{Demand, Demands};
use super::{
    Catalog, Dataset, DatasetAction, DatasetAnswer, DatasetEffect, DatasetInput, Residency, Source, Step, Target,
    overlap,
};
use crate::core::Core;
use crate::core::effect::{Effect, Probed, Slot};
use crate::core::ids::{Millis, dataset_task_id};
use crate::core::policy::Policy;

/// Maximum number of concurrent evictions and removals.
const EVICTIONS_AT_ONCE: usize = 8;
/// Maximum number of datasets in which a recall looks for hot copies. Each costs a lookup per file.
const DONORS_MAX: usize = 4;

impl Dataset {
    /// Notes a new job or prefetch.
    pub(super) fn begin_use(&mut self, now: Millis) {
        (self.used_ms, self.uses) = (now, self.uses.saturating_add(1));
        self.try_again();
    }

    /// Notes that a probe has found this version.
    pub(super) fn note_listed(&mut self, now: Millis, probed: Option<&Probed>) {
        self.listed_ms = now;
        self.try_again();
        // The tier may have been attached again, with another id. The probe of a path counts no files.
        if let (Some(known), Some(probed)) = (&mut self.probed, probed) {
            let (files, bytes) =
                if probed.in_place.is_some() { (known.files, known.bytes) } else { (probed.files, probed.bytes) };
            *known = Probed { files, bytes, ..probed.clone() };
        }
    }

    fn try_again(&mut self) {
        if self.refusal().is_some() || self.evict_problem.is_some() {
            (self.problem, self.evict_problem, self.tries, self.retry_at_ms) = (None, None, 0, 0);
        }
    }

    /// Returns the task that the dataset needs next.
    fn next_step(&self, demand: Option<&Demand>) -> Option<Step> {
        let wanted = |wants: fn(&Demand) -> bool| demand.is_some_and(wants) && self.refusal().is_none();
        let is_needed = demand.is_some_and(|demand| demand.protected || demand.import) && !self.is_leaving();
        match self.residency {
            _ if self.is_holding && !is_needed => Some(Step::Release),
            Residency::Evicting => Some(Step::Evict),
            Residency::Removing => Some(Step::Remove),
            _ if self.imported.is_none() => wanted(|demand| demand.import).then_some(Step::Import),
            Residency::Hot if self.verified_ms.is_some() => None,
            Residency::Filling | Residency::Hot => wanted(Demand::wants_data).then_some(Step::Recall),
            Residency::Cold => None,
        }
    }
}

impl Catalog {
    /// Starts the tasks that are due and stops those that are no longer needed. At most `slots` recalls run at once.
    pub(super) fn drive_datasets(
        &mut self,
        now: Millis,
        demands: &Demands,
        slots: usize,
        policy: &Policy,
        effects: &mut Vec<Effect>,
    ) {
        let is_eviction = |dataset: &&Dataset| matches!(dataset.running, Some(Step::Evict | Step::Remove));
        let mut evictions = self.datasets.values().filter(is_eviction).count();
        let mut recalls = Vec::new();
        for id in self.datasets.keys().copied().collect::<Vec<_>>() {
            let (dataset, demand) = (&self.datasets[&id], demands.get(&id));
            let (next, retry_at_ms) = (dataset.next_step(demand), dataset.retry_at_ms);
            let expires_at = dataset.used_ms.saturating_add(policy.keep_names_ms).max(retry_at_ms);
            let only_names = demand.is_none() && dataset.residency == Residency::Cold && !dataset.has_data;
            match (dataset.running, next) {
                (Some(step), _) if !self.in_flight.contains(&Target::Dataset(id)) => self.start(id, step, effects),
                (Some(step), _) if Some(step) != next && self.stopping.insert(id) => {
                    effects.push(Effect::Dataset(DatasetEffect::Cancel(Target::Dataset(id))));
                }
                (None, Some(_)) if now < retry_at_ms => self.wake_at(retry_at_ms),
                (None, Some(Step::Recall)) => recalls.push(id),
                (None, Some(step @ (Step::Import | Step::Release))) => self.start(id, step, effects),
                (None, None) if dataset.place().is_some() && demand.is_none() => {
                    if !dataset.is_cache {
                        self.forget_place(id);
                    }
                }
                (None, Some(step)) if evictions < EVICTIONS_AT_ONCE => {
                    evictions += 1;
                    self.start(id, step, effects);
                }
                (None, None) if dataset.residency == Residency::Filling => {
                    self.edit(id, |dataset| dataset.residency = Residency::Cold);
                    // The pause after a refusal must not delay the eviction that makes room for the other recalls.
                    if self.ledger.refused.remove(id) {
                        self.edit(id, |dataset| (dataset.problem, dataset.tries, dataset.retry_at_ms) = (None, 0, 0));
                    }
                }
                (None, None) if only_names && now < expires_at => self.wake_at(expires_at),
                (None, None) if only_names => self.edit(id, |dataset| dataset.residency = Residency::Removing),
                _ => {}
            }
        }
        self.start_recalls(recalls, demands, slots, effects);
    }

    /// Starts queued recalls. Users with fewer running recalls go first, then the job that is expected to start first.
    /// Recalls of one source run one after the other, so that the later ones share what the first has fetched.
    fn start_recalls(&mut self, mut queue: Vec<Uuid>, demands: &Demands, slots: usize, effects: &mut Vec<Effect>) {
        let (mut by_user, mut families) = (BTreeMap::<u32, usize>::new(), BTreeSet::new());
        for dataset in self.datasets.values().filter(|dataset| dataset.running == Some(Step::Recall)) {
            *by_user.entry(dataset.source.uid).or_default() += 1;
            families.insert(dataset.family);
        }
        let first_job = |id: &Uuid| demands.get(id).and_then(|demand| demand.first_job.as_ref());
        for _ in by_user.values().sum::<usize>()..slots {
            queue.retain(|id| !families.contains(&self.datasets[id].family));
            let order = |id: &&Uuid| {
                let running = by_user.get(&self.datasets[*id].source.uid).copied().unwrap_or(0);
                (first_job(id).is_none(), running, first_job(id).map(|(rank, _)| *rank))
            };
            let Some(id) = queue.iter().min_by_key(order).copied() else { return };
            *by_user.entry(self.datasets[&id].source.uid).or_default() += 1;
            families.insert(self.datasets[&id].family);
            self.payers.extend(first_job(&id).map(|(_, key)| (id, key.clone())));
            self.start(id, Step::Recall, effects);
        }
    }

    fn start(&mut self, id: Uuid, step: Step, effects: &mut Vec<Effect>) {
        self.edit(id, |dataset| {
            dataset.running = Some(step);
            dataset.is_holding |= step == Step::Import && dataset.place().is_some();
            if step == Step::Release {
                dataset.count_again();
            }
        });
        let dataset = Box::new(self.datasets[&id].clone());
        let donors = if step == Step::Recall { self.donors(&dataset) } else { Vec::new() };
        let task = dataset_task_id(id, dataset.created_ms, dataset.round, step as u8);
        self.perform(Target::Dataset(id), DatasetAction::Run { task, step, dataset, donors }, effects);
    }

    /// Returns the datasets with hot data whose source overlaps this one's, the most similar first.
    fn donors(&self, dataset: &Dataset) -> Vec<Donor> {
        let has_data = |other: &&Dataset| other.id != dataset.id && other.has_data && !other.is_leaving();
        let uri = dataset.linked_from.as_ref().unwrap_or(&dataset.source.uri);
        let overlaps = |other: &&Dataset| other.place().is_none() && overlap(&other.source.uri, uri);
        let mut donors: Vec<&Dataset> = self.datasets.values().filter(has_data).filter(overlaps).collect();
        donors.sort_by_key(|other| {
            let differs = (other.content != dataset.content, other.family != dataset.family);
            (other.residency != Residency::Hot, differs, std::cmp::Reverse(other.listed_ms))
        });
        let donor = |other: &Dataset| Some(Donor { root: other.inode?, prefix: other.probed.as_ref()?.prefix.clone() });
        let links = self.links.values().filter(|link| overlap(&link.source.uri, uri) && !dataset.overlaps(link.path()));
        let links = links.filter_map(|link| Some(Donor { root: link.dir?, prefix: link.prefix.clone() }));
        links.take(DONORS_MAX).chain(donors.into_iter().filter_map(donor).take(DONORS_MAX)).collect()
    }

    fn take_progress(&mut self, id: Uuid, progress: Progress) {
        let Some(dataset) = self.get(id) else { return };
        let is_recall = dataset.running == Some(Step::Recall);
        if dataset.problem.is_some() && progress.state == TaskState::Running && progress.done_files > 0 {
            self.edit(id, |dataset| dataset.problem = None);
        }
        let before = self.progress.get(&id).map_or(0, |progress| progress.moved_bytes);
        self.ledger.recalled[0] += if is_recall { progress.moved_bytes.saturating_sub(before) } else { 0 };
        self.progress.insert(id, progress);
        self.news.insert(id);
    }

    fn finished(&mut self, now: Millis, id: Uuid, step: Step, answer: DatasetAnswer) {
        let Some(dataset) = self.get(id) else { return };
        let (is_leaving, is_unknown) = (dataset.is_leaving(), dataset.probed.is_none());
        if matches!(step, Step::Evict | Step::Remove) {
            let bytes = dataset.hot_bytes;
            self.ledger.note_freed(now, bytes);
        }
        if step == Step::Remove || (is_unknown && answer == DatasetAnswer::Gone) {
            self.datasets.remove(&id);
            return;
        }
        if let (Step::Import, DatasetAnswer::Finished(_, count)) = (step, &answer) {
            self.counted(now, id, count);
        }
        self.edit(id, |dataset| {
            (dataset.round, dataset.tries, dataset.problem) = (dataset.round + 1, 0, None);
            match (step, answer) {
                (Step::Release, _) => dataset.is_holding = false,
                (Step::Import, DatasetAnswer::Finished(inode, done)) => {
                    (dataset.inode, dataset.imported) = (Some(inode), Some((done.files, done.bytes)));
                }
                (Step::Recall, _) if is_leaving => {}
                (Step::Recall, DatasetAnswer::Finished(..)) if dataset.imported.is_some() => {
                    (dataset.residency, dataset.hot_bytes) = (Residency::Hot, dataset.bytes());
                    (dataset.verified_ms, dataset.is_warm) = (Some(now), false);
                }
                (Step::Evict, DatasetAnswer::Demoted) => {
                    (dataset.hot_bytes, dataset.has_data, dataset.is_warm) = (0, false, true);
                    // Its user may have asked for a real eviction meanwhile.
                    if std::mem::take(&mut dataset.demotes) {
                        dataset.residency = Residency::Cold;
                    }
                }
                (Step::Evict, DatasetAnswer::Finished(..)) => {
                    (dataset.residency, dataset.hot_bytes, dataset.has_data) = (Residency::Cold, 0, false);
                    (dataset.evict_problem, dataset.is_warm, dataset.demotes) = (None, false, false);
                }
                _ => dataset.lose_directory(),
            }
        });
    }

    fn failed(&mut self, now: Millis, id: Uuid, problem: Problem, policy: &Policy) {
        self.edit(id, |dataset| {
            let (first, longest) = policy.backoff_ms;
            let pause = Backoff::from_millis(first, longest).after(dataset.tries).pause_ms().max(1);
            dataset.tries = dataset.tries.saturating_add(1);
            dataset.retry_at_ms = now + if problem.class == FaultClass::User { longest.max(1) } else { pause };
            if dataset.residency == Residency::Removing {
                // Some names may be gone, so the next job has to import them again.
                (dataset.imported, dataset.inode) = (None, None);
            }
            if dataset.is_leaving() {
                (dataset.residency, dataset.hot_bytes, dataset.evict_problem) = (Residency::Cold, 0, Some(problem));
            } else {
                dataset.problem = Some(problem);
            }
        });
    }

    /// Creates records for directories that have none, so that their space can be freed, and removes the records whose
    /// directory a restore has removed.
    fn adopt(&mut self, now: Millis, found: Vec<Uuid>) {
        self.inventoried = true;
        let exists: BTreeSet<Uuid> = found.iter().copied().collect();
        let is_gone = |dataset: &&Dataset| dataset.probed.is_none() && !exists.contains(&dataset.id);
        for id in self.datasets.values().filter(is_gone).map(|dataset| dataset.id).collect::<Vec<_>>() {
            self.displace(id, true);
        }
        for id in found {
            self.datasets.entry(id).or_insert_with(|| Dataset::new(id, Source::default(), None, now));
        }
    }
}

impl Core {
    pub(crate) fn take_dataset_input(&mut self, now: Millis, input: DatasetInput, effects: &mut Vec<Effect>) {
        let catalog = &mut self.catalog;
        catalog.dirty = true;
        let (target, answer) = match input {
            DatasetInput::Progress(target @ Target::Dataset(id), progress) if catalog.in_flight.contains(&target) => {
                return catalog.take_progress(id, progress);
            }
            DatasetInput::Answer(target, answer) if catalog.in_flight.remove(&target) => (target, answer),
            _ => return,
        };
        if target == Target::Space {
            catalog.ledger.measure_at_ms = now;
        }
        match (target, answer) {
            (Target::Dataset(id), answer) => self.task_ended(now, id, answer, effects),
            (Target::Prefetch(id), Ok(DatasetAnswer::Probed(probed))) => catalog.listed(now, id, Ok(probed)),
            (Target::Prefetch(id), Err(problem)) => catalog.listed(now, id, Err(problem)),
            (Target::Link(id), answer) => catalog.link_answered(now, id, answer),
            (Target::Source(id), answer) => catalog.relisted(now, id, answer.ok()),
            (_, Ok(DatasetAnswer::Space(space, scratch, quotas))) => catalog.ledger.measured(space, scratch, quotas),
            (_, Ok(DatasetAnswer::Inventory(found))) => catalog.adopt(now, found),
            _ => {}
        }
    }

    fn task_ended(&mut self, now: Millis, id: Uuid, answer: Result<DatasetAnswer, Problem>, effects: &mut Vec<Effect>) {
        let catalog = &mut self.catalog;
        let Some(step) = catalog.get(id).and_then(|dataset| dataset.running) else { return };
        if let Ok(DatasetAnswer::Finished(_, progress)) = &answer {
            catalog.take_progress(id, progress.clone());
        }
        let progress = catalog.progress.remove(&id).filter(|_| step == Step::Recall);
        let (done, moved) = progress.map_or((0, 0), |progress| (progress.done_bytes, progress.moved_bytes));
        catalog.edit(id, |dataset| {
            (dataset.running, dataset.hot_bytes) = (None, dataset.hot_bytes.max(done));
            dataset.fetched_bytes += if dataset.is_warm { 0 } else { moved };
        });
        let (was_stopped, payer) = (catalog.stopping.remove(&id), catalog.payers.remove(&id));
        match answer {
            Ok(answer) => catalog.finished(now, id, step, answer),
            Err(_) if was_stopped => {}
            Err(problem) => {
                catalog.failed(now, id, problem.clone(), &self.policy);
                if step == Step::Recall && problem.code == "E-INFRA-SPACE" {
                    catalog.ledger.refused.add(now, id, catalog.datasets[&id].retry_at_ms);
                }
                if problem.class != FaultClass::User && matches!(step, Step::Import | Step::Recall) {
                    self.count_failure(now, id, step, &problem, effects);
                }
            }
        }
        let Some(payer) = payer else { return };
        self.touch(now, &payer, effects, |reconciler| {
            if let Some(input) = reconciler.record.inputs.iter_mut().find(|input| input.dataset == Some(id)) {
                input.recalled_bytes += moved;
            }
        });
    }

    /// Counts a transient failure against the retry limits of each job that waits for the task.
    fn count_failure(&mut self, now: Millis, id: Uuid, step: Step, problem: &Problem, effects: &mut Vec<Effect>) {
        let mut waiting = Vec::new();
        for record in self.scheduled().filter(|record| record.is_staging()) {
            let waits = |input: &crate::core::InputRecord| {
                input.dataset == Some(id) && input.skipped.is_none() && (step == Step::Import || input.wait_hot)
            };
            waiting.extend(record.inputs.iter().position(waits).map(|index| (record.key.clone(), index as u32)));
        }
        for (key, index) in waiting {
            let slot = if step == Step::Import { Slot::Import(index) } else { Slot::Recall(index) };
            self.touch(now, &key, effects, |reconciler| reconciler.failed(slot, problem.clone()));
        }
    }
}
