//! Inputs that `forebay job in` adds to a running job, and the variables that `forebay job env` shows.
//!
//! A job awaits one added input at a time, which is its last. So one that fails can leave the record without changing
//! the index of another, and a typing mistake does not count against the job.

use std::collections::BTreeMap;

use forebay_control::client::refusal_of;
use forebay_control::stager::{GOES_ON, Problem, Refusal};
use forebay_control::text::short_size;
use forebay_control::user::InRequest;
use forebay_directive::{Directives, Version, env_name, mark};

use crate::core::effect::{Effect, Slot};
use crate::core::ids::{JobKey, Millis};
use crate::core::reconciler::Reconciler;
use crate::core::record::{InputRecord, Record, Stage};
use crate::core::slurm::slurm_job::{SlurmJob, SlurmState};
use crate::core::stages::plan::{inputs, new_record, read_directives, substitutions, user_problem};
use crate::core::{Core, Input, environment};

/// The most inputs that one job can add.
const ADDED_MAX: usize = 64;
/// How long a request is remembered whose job has no record.
const SOUGHT_MS: Millis = 600_000;

/// What a request for one more input leads to.
#[derive(Debug)]
pub enum Addition {
    /// The input is at this path.
    Staged(String),
    /// The caller steps the core with this, and sends the refusal, which says that the work goes on.
    Due(Box<Input>, Refusal),
}

fn refusal(exit_code: u8, code: &str, text: String) -> Refusal {
    Refusal { exit_code, code: code.into(), text }
}

fn goes_on(job: u32) -> Refusal {
    refusal(7, GOES_ON, format!("the input is being staged; see: forebay job status {job}"))
}

/// Reads a directive that has one input and nothing else.
fn read_input(directive: &str, job: &SlurmJob) -> Result<InputRecord, Problem> {
    let read = read_directives("", directive)?.unwrap_or_default();
    let bad = |text: &str, remedy: &str| Err(user_problem("E-DIR-VALUE", text, remedy));
    match &read.inputs[..] {
        [one] if one.source.is_path() => {
            bad("a path of the filesystem is read in place", "make it hot with: forebay dataset prefetch")
        }
        [one] if one.is_writable || matches!(one.version, Version::Id(_)) => {
            bad("a running job cannot add an input with mode=cow or version=ID", "give it to sbatch or salloc")
        }
        [_] if read.outputs.is_empty() && read.workspaces.is_empty() => {
            Ok(InputRecord { is_added: true, is_awaited: true, ..inputs(&read, &substitutions(job), false)?.remove(0) })
        }
        _ => bad("this is not one input", "give one source and its keys, as in an 'in' directive"),
    }
}

impl Record {
    /// Whether an effect is about the input that the job awaits.
    pub(in crate::core) fn awaits(&self, slot: Slot) -> bool {
        let (Slot::Probe(index) | Slot::Dataset(index) | Slot::Import(index) | Slot::Recall(index)) = slot else {
            return false;
        };
        self.inputs.get(index as usize).is_some_and(|input| input.is_awaited)
    }
}

impl Core {
    /// Serves `forebay job in` for the user `uid`, who repeats it until the input is staged or refused.
    pub fn request_input(&mut self, now: Millis, uid: u32, request: &InRequest) -> Result<Addition, Refusal> {
        let (job, is_repeat) = (request.job, request.is_repeat);
        let Some(record) = self.find(job).filter(|record| uid == 0 || uid == record.seen.uid) else {
            let since = self.live.sought.entry((job, uid)).or_insert(now);
            *since = if is_repeat { *since } else { now };
            // The first list after the request may have been fetched before it.
            return Err(match self.live.listed_ms[0] > *since {
                true => refusal(2, "E-JOB-UNKNOWN", format!("you have no running job {job}; see: squeue --me")),
                false => goes_on(job),
            });
        };
        if !(Stage::Ready..=Stage::Running).contains(&record.stage) {
            return Err(refusal(2, "E-JOB-IDLE", format!("job {job} is not running; use: forebay dataset prefetch")));
        }
        let input = read_input(&request.directive, &record.seen).map_err(|problem| refusal_of(&problem))?;
        let source = |it: &InputRecord| {
            (it.unpinned_uri.as_ref().unwrap_or(&it.uri).clone(), it.include.clone(), it.exclude.clone())
        };
        let failure = self.live.refused_inputs.get(&record.key).filter(|(name, _)| is_repeat && *name == input.name);
        let is_taken =
            || refusal(2, "E-DIR-VALUE", format!("job {job} has another input {}; give a name with as=", input.name));
        match (record.inputs.iter().find(|it| env_name(&it.name) == env_name(&input.name)), failure) {
            (Some(known), _) if source(known) != source(&input) => Err(is_taken()),
            (Some(known), _) if known.is_awaited => Err(goes_on(job)),
            (Some(known), _) => {
                let path = known.fixed_path(&self.policy.mount).filter(|_| known.skipped.is_none());
                path.map(Addition::Staged).ok_or_else(is_taken)
            }
            (None, Some((_, problem))) => Err(refusal_of(problem)),
            _ if record.inputs.iter().any(|it| it.is_awaited) => Err(goes_on(job)),
            _ if record.inputs.iter().filter(|it| it.is_added).count() >= ADDED_MAX => Err(refusal(
                2,
                "E-DIR-LIMIT",
                format!("a job can add {ADDED_MAX} inputs; stage a directory above them"),
            )),
            _ => Ok(Addition::Due(Box::new(Input::Add(record.key.clone(), Box::new(input))), goes_on(job))),
        }
    }

    pub(in crate::core) fn add_input(
        &mut self,
        now: Millis,
        key: &JobKey,
        input: InputRecord,
        effects: &mut Vec<Effect>,
    ) {
        self.live.refused_inputs.remove(key);
        self.touch(now, key, effects, |reconciler| reconciler.record.inputs.push(input));
    }

    /// Returns a record for a running job without directives, if its user wants to add an input.
    pub(in crate::core) fn sought_record(&self, now: Millis, job: &SlurmJob) -> Option<Record> {
        let is_sought = [0, job.uid].iter().any(|uid| self.live.sought.contains_key(&(job.job, *uid)));
        if !is_sought || job.state != SlurmState::Running || job.het_leader.is_some() {
            return None;
        }
        let key = JobKey { cluster: self.policy.cluster.clone(), job: job.job, submit_s: job.submit_s };
        let mut record = new_record(key, job.clone(), ("", Ok(Directives::default())), now, &self.policy);
        (record.stage, record.options.is_plain, record.upstream.done, record.comments) =
            (Stage::Running, true, true, false);
        record.observe(job);
        Some(record)
    }

    pub(in crate::core) fn forget_sought(&mut self, now: Millis) {
        self.live.sought.retain(|_, since| now < *since + SOUGHT_MS);
    }

    /// Returns the variables that a job's programs use, without those that only steer its nodes.
    #[must_use]
    pub fn variables(&self, record: &Record) -> BTreeMap<String, String> {
        let mut all = if record.options.is_plain { BTreeMap::new() } else { environment(record, &self.policy) };
        let internal = ["FOREBAY_OPT_", "FOREBAY_MOUNT_", mark::READ_ONLY_VARIABLE, mark::WARNINGS_VARIABLE];
        all.retain(|name, _| !internal.iter().any(|start| name.starts_with(start)));
        for input in record.inputs.iter().filter(|input| !input.is_awaited && input.skipped.is_none()) {
            let name = format!("FOREBAY_IN_{}", env_name(&input.name));
            if input.is_added {
                all.extend(input.fixed_path(&self.policy.mount).map(|path| (name, path)));
            } else if let Some(path) = all.get_mut(&name).filter(|path| path.ends_with(&format!("/in/{}", input.name)))
                && input.probed.as_ref().is_some_and(|probed| probed.file.is_none())
            {
                // As on a node, so that tools follow the link.
                path.push('/');
            }
        }
        all
    }
}

impl Reconciler<'_> {
    /// Stages the input that the job awaits, or takes it out of the record once it has failed.
    pub(in crate::core) fn follow_added_input(&mut self) {
        let is_running = (Stage::Ready..=Stage::Running).contains(&self.record.stage);
        let Some(index) = self.record.inputs.iter().position(|input| input.is_awaited).filter(|_| is_running) else {
            return;
        };
        let (input, slot) = (&self.record.inputs[index], index as u32);
        if input.skipped.is_none() {
            if input.probed.is_none() {
                return self.want(Slot::Probe(slot));
            }
            if input.dataset.is_none() && input.snapshot.is_none() {
                match self.over_limit() {
                    Some(problem) => self.record.inputs[index].skipped = Some(problem),
                    None => self.record.inputs[index].resolve(self.record.seen.uid),
                }
            }
        }
        if self.record.inputs[index].skipped.is_none() {
            self.want_holds();
            // The state of a dataset that has failed for another job counts only once the hold has renewed it.
            let is_over = self.record.inputs[index].inode.is_some() && self.take_dataset_state(index);
            self.record.inputs[index].is_awaited = !is_over || self.record.inputs[index].skipped.is_some();
        }
        let Some(problem) = self.record.inputs[index].skipped.clone() else { return };
        self.want_drop(slot);
        if !self.record.inputs[index].may_hold() {
            let record = &mut *self.record;
            record.retries = record.retries.iter().filter(|retry| !record.awaits(retry.slot)).cloned().collect();
            let name = record.inputs.remove(index).name;
            self.live.refused_inputs.insert(record.key.clone(), (name, problem));
        }
    }

    /// A running job's inputs do not wait for their turn, so together they may take only as much as a user may pin.
    fn over_limit(&self) -> Option<Problem> {
        let added = self.record.inputs.iter().filter(|input| input.is_added).filter_map(|input| input.probed.as_ref());
        let bytes = added.filter(|it| it.snapshot.is_none()).map(|it| it.bytes).fold(0, u64::saturating_add);
        let most = self.catalog.hot_tier()?.percent(self.policy.pinned_percent_per_user);
        let text =
            format!("the added inputs have {}, and a running job may add {}", short_size(bytes), short_size(most));
        (bytes > most)
            .then(|| user_problem("E-IN-QUOTA", text, "ask for less with include=, or submit a job with this input"))
    }
}

#[cfg(test)]
#[path = "added_tests.rs"]
mod tests;
