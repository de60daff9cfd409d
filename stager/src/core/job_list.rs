//! Reconciles the records with Slurm's job list: updates known jobs, admits new Forebay jobs and detects missing ones.

use std::collections::{BTreeMap, BTreeSet};

use crate::core::Core;
use crate::core::comment::shows;
use crate::core::effect::{Action, Answer, Effect, EffectId, Failure, Slot};
use crate::core::ids::{JobKey, Millis};
use crate::core::plan::{is_marked, new_record, option_text, read_directives};
use crate::core::record::{Record, Release, Stage};
use crate::core::slurm_job::{SlurmJob, SlurmState};

/// Marks the `afterok` and `afterany` dependencies that the list shows to be fulfilled. Slurm itself checks those of a
/// held job only once a minute.
fn fulfil_dependencies(jobs: &mut [SlurmJob]) {
    let parents: BTreeSet<u32> = jobs.iter().flat_map(SlurmJob::parents).collect();
    // For each parent: whether it has ended, and whether it has succeeded. For an array, that means all its tasks.
    let mut outcomes = BTreeMap::new();
    for job in jobs.iter() {
        let id = job.array_job.unwrap_or(job.job);
        if parents.contains(&id) {
            let (ended, succeeded) = outcomes.entry(id).or_insert((true, true));
            *ended &= job.state.ending().is_some();
            *succeeded &= job.state == SlurmState::Completed;
        }
    }
    let fulfilled = |term: &str| {
        let (kind, parent) = term.strip_suffix("(unfulfilled)")?.split_once(':')?;
        let (ended, succeeded) = *outcomes.get(&parent.trim_end_matches("_*").parse().ok()?)?;
        ((kind == "afterany" && ended) || (kind == "afterok" && succeeded)).then(|| format!("{kind}:{parent}"))
    };
    for job in jobs.iter_mut().filter(|job| job.awaits_dependency()) {
        let terms = job.dependency.split(',').map(|term| fulfilled(term).unwrap_or_else(|| term.to_owned()));
        job.dependency = terms.collect::<Vec<_>>().join(",");
    }
}

impl Core {
    pub(super) fn take_job_list(&mut self, now: Millis, mut jobs: Vec<SlurmJob>, effects: &mut Vec<Effect>) {
        fulfil_dependencies(&mut jobs);
        let mut listed = BTreeSet::new();
        let mut ids = BTreeSet::new();
        let mut unknown = Vec::new();
        let mut arrays = BTreeSet::new();
        self.live.expected_start_s.clear();
        for mut job in jobs {
            ids.insert(job.job);
            arrays.extend(job.array_key().filter(|_| job.state == SlurmState::Pending));
            match self.record_of(&job) {
                Some(key) => {
                    self.live.expected_start_s.extend(job.start_s.take().map(|at| (key.clone(), at)));
                    if !self.waits_unchanged(&key, &job) {
                        self.touch(now, &key, effects, |reconciler| {
                            reconciler.record.observe(&job);
                            reconciler.note_comment();
                        });
                    }
                    listed.insert(key);
                }
                None => unknown.push(job),
            }
        }
        let missing = |record: &&Record| record.missing_since_ms.is_none() && !listed.contains(&record.key);
        let missing: Vec<JobKey> = self.records.values().filter(missing).map(|record| record.key.clone()).collect();
        for key in missing {
            self.touch(now, &key, effects, |reconciler| reconciler.record.missing_since_ms = Some(now));
        }
        self.live.ignored.retain(|job, _| ids.contains(job));
        self.live.candidates.retain(|job, _| ids.contains(job));
        self.live.array_scripts.retain(|array, _| arrays.contains(array));
        self.live.array_probes.retain(|(array, _), _| arrays.contains(array));
        self.catalog.dirty = true;
        for job in unknown {
            self.consider(now, job, effects);
        }
        self.fetch_scripts(effects);
    }

    /// Whether the job is only waiting for nodes, unchanged since the last poll. Most jobs in a long queue are, and
    /// need no work.
    fn waits_unchanged(&self, key: &JobKey, job: &SlurmJob) -> bool {
        self.records.get(key).is_some_and(|record| {
            let released = record.stage == Stage::Ready && record.release == Release::Seen;
            let commented = !record.comments || shows(&job.admin_comment, &record.comment.0);
            let listed = record.missing_since_ms.is_none() && record.seen == *job;
            released && commented && listed && !self.live.untold.contains_key(key)
        })
    }

    /// Finds the record of a job. A requeue changes the submit time and raises the restart count. A new submit time
    /// without a higher count is a different job that reuses the id.
    fn record_of(&self, job: &SlurmJob) -> Option<JobKey> {
        let key = self.by_job.get(&job.job)?;
        let record = self.records.get(key)?;
        let latest = record.next_attempt.unwrap_or(record.attempt);
        let same = job.submit_s == key.submit_s || job.submit_s == record.seen.submit_s || job.restart > latest;
        (same && job.uid == record.seen.uid).then(|| key.clone())
    }

    /// Decides whether a job without a record is ignored, admitted, split, or needs its script fetched.
    fn consider(&mut self, now: Millis, job: SlurmJob, effects: &mut Vec<Effect>) {
        let over = job.state.ending().is_some() || job.state == SlurmState::Completing;
        if over
            || !is_marked(&job)
            || job.het_leader.is_some()
            || self.live.ignored.get(&job.job) == Some(&job.submit_s)
        {
            return;
        }
        if !job.array_pending.is_empty() {
            return self.split_array(&job, effects);
        }
        if !job.batch {
            if option_text(&job).is_empty() {
                self.live.ignored.insert(job.job, job.submit_s);
            } else {
                self.admit(now, job, "", effects);
            }
            return;
        }
        match job.array_key().and_then(|array| self.live.array_scripts.get(&array)).cloned() {
            Some(script) => self.admit(now, job, &script, effects),
            None => drop(self.live.candidates.insert(job.job, job)),
        }
    }

    /// Creates a job's record from its directives, if it has any.
    fn admit(&mut self, now: Millis, mut job: SlurmJob, script: &str, effects: &mut Vec<Effect>) {
        let read = match read_directives(script, option_text(&job)) {
            Ok(None) => {
                self.live.ignored.insert(job.job, job.submit_s);
                return;
            }
            Ok(Some(directives)) => Ok(directives),
            Err(problem) => Err(problem),
        };
        let key = JobKey { cluster: self.policy.cluster.clone(), job: job.job, submit_s: job.submit_s };
        self.live.expected_start_s.extend(job.start_s.take().map(|at| (key.clone(), at)));
        let seen = job.clone();
        let mut record = new_record(key.clone(), job, read, now, &self.policy);
        record.observe(&seen);
        effects.push(Effect::Journal(Box::new(record.clone())));
        let older = self.by_job.insert(key.job, key.clone());
        self.records.insert(key.clone(), record);
        if let Some(older) = older.filter(|older| *older != key) {
            self.touch(now, &older, effects, |_| {});
        }
        self.touch(now, &key, effects, |_| {});
    }

    /// Requests the scripts of candidates, up to the limit on concurrent fetches.
    fn fetch_scripts(&mut self, effects: &mut Vec<Effect>) {
        let fetching = self.live.fetching.iter().filter(|(_, slot)| *slot == Slot::Script).count();
        let mut free = self.policy.max_script_fetches.saturating_sub(fetching);
        let mut asked = Vec::new();
        for job in self.live.candidates.values() {
            if free == 0 {
                break;
            }
            if !self.live.fetching.contains(&(job.job, Slot::Script)) {
                free -= 1;
                asked.push(job.clone());
            }
        }
        for job in asked {
            self.live.fetching.insert((job.job, Slot::Script));
            self.ask(&job, Slot::Script, Action::FetchScript(job.clone()), effects);
        }
    }

    fn ask(&self, job: &SlurmJob, slot: Slot, action: Action, effects: &mut Vec<Effect>) {
        let key = JobKey { cluster: self.policy.cluster.clone(), job: job.job, submit_s: job.submit_s };
        effects.push(Effect::Perform { id: EffectId { key, generation: 0, slot }, action: Box::new(action) });
    }

    pub(super) fn take_script(
        &mut self,
        now: Millis,
        id: &EffectId,
        answer: Result<Answer, Failure>,
        effects: &mut Vec<Effect>,
    ) {
        self.live.fetching.remove(&(id.key.job, id.slot));
        let candidate = self.live.candidates.get(&id.key.job).filter(|job| job.submit_s == id.key.submit_s).cloned();
        if let (Slot::Script, Some(job), Ok(Answer::Script(script))) = (id.slot, candidate, answer) {
            self.live.candidates.remove(&job.job);
            let array = job.array_key();
            self.admit(now, job, script.as_deref().unwrap_or_default(), effects);
            if let (Some(array), Some(script)) = (array, script) {
                self.live.array_scripts.insert(array, script);
                for sibling in std::mem::take(&mut self.live.candidates).into_values() {
                    self.consider(now, sibling, effects);
                }
            }
        }
        // After a failed fetch the job stays a candidate, so the next job list retries it.
        if id.slot == Slot::Script {
            self.fetch_more(id.key.job, effects);
        }
    }

    /// Gives a free fetch slot to the next candidate, skipping the job `but`, whose fetch may have just failed.
    fn fetch_more(&mut self, but: u32, effects: &mut Vec<Effect>) {
        if let Some(failed) = self.live.candidates.remove(&but) {
            self.fetch_scripts(effects);
            self.live.candidates.insert(but, failed);
        } else {
            self.fetch_scripts(effects);
        }
    }

    /// Splits tasks off a held job array, one window at a time. The array is a single entry in Slurm, and a task needs
    /// its own entry so that its view can be created before it starts.
    fn split_array(&mut self, job: &SlurmJob, effects: &mut Vec<Effect>) {
        if !job.held || self.live.fetching.contains(&(job.job, Slot::Split)) {
            return;
        }
        let of_array = |record: &&Record| record.seen.array_job == job.array_job && record.stage <= Stage::Ready;
        let open = self.records.values().filter(of_array).count();
        let free = self.policy.array_window.saturating_sub(open);
        let mut tasks = pending_tasks(&job.array_pending, free.saturating_add(1));
        // Slurm splits nothing off if all tasks are named. Leave one out: the last task is its own entry anyway.
        tasks.pop();
        if !tasks.is_empty() {
            self.live.fetching.insert((job.job, Slot::Split));
            self.ask(
                job,
                Slot::Split,
                Action::SplitArray { job: job.job, tasks, comment: job.admin_comment.clone() },
                effects,
            );
        }
    }
}

/// Returns the first `most` indices of a list such as `0-9:2,12%4`. An abbreviated list ends at its `...`.
fn pending_tasks(text: &str, most: usize) -> Vec<u32> {
    let text = text.split('%').next().unwrap_or_default();
    let mut out = Vec::new();
    for part in text.trim_matches(['[', ']']).split(',') {
        let (range, step) = part.split_once(':').unwrap_or((part, "1"));
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let (Ok(first), Ok(last), Ok(step)) = (first.parse::<u32>(), last.parse::<u32>(), step.parse::<usize>()) else {
            break;
        };
        out.extend((first..=last).step_by(step.max(1)).take(most.saturating_sub(out.len())));
    }
    out
}

#[cfg(test)]
#[path = "job_list_tests.rs"]
mod tests;
