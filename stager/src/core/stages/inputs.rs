//! A job's side of its datasets: probes, holds, readiness and progress. The tasks belong to [`crate::core::datasets`].

use forebay_control::stager::Problem;
use forebay_wire::tier::{LeftOut, LeftOutReason, Progress, TaskState};

use crate::core::Core;
use crate::core::datasets::{Residency, Step};
use crate::core::effect::{Answer, EffectId, Slot};
use crate::core::ids::{JobKey, Millis};
use crate::core::live::{ArrayKey, SharedProbe};
use crate::core::reconciler::Reconciler;
use crate::core::record::{Record, Stage};
use crate::core::stages::plan::user_problem;
use crate::core::user::status::totals;

/// The codes of an object that its source no longer has.
const GONE: [&str; 2] = ["E-IN-404", "E-IN-CHANGED"];

impl Record {
    /// Returns the key under which the tasks of an array share the probe of an input. A retry probes the source again.
    fn shared_probe_key(&self, index: usize) -> Option<(ArrayKey, String)> {
        let array = self.seen.array_key().filter(|_| self.round == 0 && !self.upstream.follows_task)?;
        // A path may be replaced while the array runs, and its probe costs little.
        let input = self.inputs.get(index).filter(|input| !input.is_path())?;
        Some((array, format!("{:?}", (&input.uri, &input.include, &input.exclude))))
    }
}

impl Core {
    /// Passes a reply about an input on to the datasets. Returns the array tasks that may have waited for it.
    pub(in crate::core) fn note_input_answer(
        &mut self,
        now: Millis,
        id: &EffectId,
        answer: Option<&Answer>,
    ) -> Vec<JobKey> {
        let Some(record) = self.records.get(&id.key) else { return Vec::new() };
        let (Slot::Probe(index) | Slot::Dataset(index) | Slot::DropHold(index)) = id.slot else { return Vec::new() };
        let Some(input) = record.inputs.get(index as usize) else { return Vec::new() };
        match (id.slot, answer, input.dataset) {
            (Slot::Dataset(_), Some(Answer::Dataset(inode)), _) => self.catalog.note_held(now, record, input, *inode),
            (Slot::DropHold(_), Some(_), Some(dataset)) => self.catalog.note_dropped(now, dataset),
            (Slot::Probe(_), _, _) if record.seen.array_job.is_some() => {
                if let (Some(key), Some(Answer::Probed(probed))) = (record.shared_probe_key(index as usize), answer) {
                    self.live.array_probes.insert(key, SharedProbe::Done(probed.clone()));
                }
                let others = self.catalog.jobs.iter().filter_map(|key| self.records.get(key));
                let waits =
                    |other: &&Record| other.stage == Stage::Resolving && other.seen.array_job == record.seen.array_job;
                return others.filter(waits).map(|other| other.key.clone()).collect();
            }
            _ => {}
        }
        Vec::new()
    }
}

impl Reconciler<'_> {
    /// Probes an input, unless another task of the array has done so or is doing so.
    pub(in crate::core) fn want_probe(&mut self, index: usize) {
        let slot = Slot::Probe(index as u32);
        let Some(shared) = self.record.shared_probe_key(index) else { return self.want(slot) };
        match self.live.array_probes.get(&shared) {
            Some(SharedProbe::Done(probed)) => {
                self.record.inputs[index].probed = Some(probed.clone());
                self.record.retries.retain(|retry| retry.slot != slot);
            }
            Some(SharedProbe::Asked(key, slot)) if self.live.runs(key, *slot) => {}
            _ => {
                self.want(slot);
                self.live.array_probes.insert(shared, SharedProbe::Asked(self.record.key.clone(), slot));
            }
        }
    }

    /// Creates and holds the directories of the inputs' datasets. One that is being removed has to be gone first.
    pub(in crate::core) fn want_holds(&mut self) {
        for index in 0..self.record.inputs.len() {
            let input = &self.record.inputs[index];
            let dropping = self.live.runs(&self.record.key, Slot::DropHold(index as u32));
            let dataset = input.dataset.and_then(|id| self.catalog.get(id));
            let removing = dataset.is_some_and(|dataset| dataset.residency == Residency::Removing);
            if input.inode.is_none() && input.skipped.is_none() && !dropping && !removing {
                self.want(Slot::Dataset(index as u32));
            }
        }
    }

    /// Copies a dataset's state into a staging job's input. Returns whether the job can start as far as it goes.
    pub(in crate::core) fn take_dataset_state(&mut self, index: usize) -> bool {
        let (catalog, slot) = (self.catalog, index as u32);
        let input = &mut self.record.inputs[index];
        let dataset = input.dataset.and_then(|id| catalog.get(id)).filter(|_| input.skipped.is_none());
        let Some(dataset) = dataset else {
            return input.skipped.is_some() || (input.snapshot.is_some() && input.inode.is_some());
        };
        (input.imported, input.hot) = (dataset.imported, dataset.residency == Residency::Hot);
        let hot_bytes = u128::from(catalog.hot_bytes(dataset));
        let has_share = |percent: u8| hot_bytes * 100 >= u128::from(dataset.bytes()) * u128::from(percent);
        let is_enough = dataset.residency == Residency::Filling && input.ready_percent.is_some_and(has_share);
        let is_staged = input.imported.is_some() && (input.hot || !input.wait_hot || is_enough);
        let has_patterns = !(input.include.is_empty() && input.exclude.is_empty());
        let refusal = if has_patterns && input.imported.is_some_and(|(files, _)| files == 0) {
            let files = input
                .probed
                .as_ref()
                .map_or(0, |probed| probed.files + LeftOut::count_of(&probed.left_out, LeftOutReason::Excluded));
            let text = format!("include= and exclude= select none of the {files} files of {}", input.uri);
            Some(user_problem("E-IN-EMPTY", text, "patterns are relative to the source, and a directory is 'train/'"))
        } else if input.is_earlier && input.imported.is_none() {
            Some(input.lacks_version("its directory has been removed"))
        } else {
            let is_gone = |problem: &Problem| input.wanted.is_some() && GONE.contains(&problem.code.as_str());
            let refusal = dataset.refusal().filter(|_| !is_staged);
            refusal.map(|problem| if is_gone(problem) { input.lacks_version(&problem.text) } else { problem.clone() })
        };
        let is_held = input.inode.is_some();
        if is_staged || dataset.problem.is_none() || refusal.is_some() {
            self.record.retries.retain(|retry| retry.slot != Slot::Import(slot) && retry.slot != Slot::Recall(slot));
        }
        let Some(problem) = refusal else {
            let input = &self.record.inputs[index];
            let needs_clone = input.cow && !input.cloned;
            if needs_clone && is_staged && is_held && self.record.space.reserved {
                self.want(Slot::CloneInput(slot));
            }
            return is_staged && is_held && !needs_clone;
        };
        self.input_refused(Slot::Import(slot), problem);
        self.record.inputs[index].skipped.is_some()
    }

    /// Keeps the job's holds in step with whether it has yielded, and shows its datasets' progress as its own.
    pub(in crate::core) fn follow_datasets(&mut self) {
        let is_active = (Stage::Staging..=Stage::Running).contains(&self.record.stage);
        if self.record.space.yielded {
            // A snapshot stays held: dropping it would free no space, and it could not be staged again.
            for index in 0..self.record.inputs.len() {
                if self.record.inputs[index].snapshot.is_none() {
                    self.want_drop(index as u32);
                }
            }
        } else if is_active && self.record.blocked.is_none() && self.record.view.exists {
            self.want_holds();
        }
        let (catalog, key) = (self.catalog, self.record.key.clone());
        let mut is_recalling = false;
        for (index, input) in self.record.inputs.iter_mut().enumerate() {
            let (import, recall) = (Slot::Import(index as u32), Slot::Recall(index as u32));
            self.live.progress.remove(&(key.clone(), import));
            self.live.progress.remove(&(key.clone(), recall));
            let Some(dataset) = input.dataset.and_then(|id| catalog.get(id)).filter(|_| is_active) else { continue };
            input.streamed = self.record.stage > Stage::Staging && !input.hot && dataset.residency == Residency::Hot;
            let Some(progress) = catalog.progress(dataset.id) else { continue };
            let moved_bytes = if catalog.is_payer(dataset.id, &key) { progress.moved_bytes } else { 0 };
            let slot = match dataset.running {
                Some(Step::Import) => import,
                Some(Step::Recall) => recall,
                _ => continue,
            };
            is_recalling |= slot == recall && progress.state == TaskState::Running;
            self.live.progress.insert((key.clone(), slot), Progress { moved_bytes, ..progress.clone() });
        }
        if is_recalling {
            let ready_bytes = totals(self.record, self.live).ready_bytes;
            self.live.rate_from.entry(key).or_insert((self.now, ready_bytes));
        }
    }

    /// Gives up the job's space and holds. A ready job stays ready: its names remain, and reads recall what is missing.
    pub(in crate::core) fn give_way(&mut self) {
        (self.record.space.yielded, self.record.space.reserved) = (true, false);
        if self.record.stage <= Stage::Ready {
            self.record.inputs.iter_mut().filter(|input| input.snapshot.is_none()).for_each(|input| input.hot = false);
        }
    }

    /// Takes the holds again after [`Self::give_way`]. Returns false while one is still being dropped.
    pub(in crate::core) fn resume(&mut self) -> bool {
        if !self.record.space.yielded {
            return true;
        }
        if self.live.running(&self.record.key).iter().any(|(slot, _)| matches!(slot, Slot::DropHold(_))) {
            return false;
        }
        self.record.space.yielded = false;
        self.record.retries.retain(|retry| !matches!(retry.slot, Slot::DropHold(_)));
        for input in self.record.inputs.iter_mut().filter(|input| input.skipped.is_none() && input.snapshot.is_none()) {
            (input.dropped, input.inode) = (false, None);
        }
        true
    }
}
