//! Reconciles the records with Slurm's job list: updates known jobs, admits new Forebay jobs and detects missing ones.

use std::collections::{BTreeMap, BTreeSet};

use crate::core::effect::{Action, Answer, Effect, EffectId, Failure, Slot};
use crate::core::ids::{JobKey, Millis};
use crate::core::record::{Record, Stage};
use crate::core::slurm::slurm_job::{SlurmJob, SlurmState};
use crate::core::stages::plan::{is_marked, is_plain_dependant, new_record, option_text, read_directives};
use crate::core::user::comment::{merge, shows};
use crate::core::{Core, JobRef};

use forebay_directive::mark::{COMMENT_AFTER, COMMENT_AFTER_HELD};

impl Core {
    pub(in crate::core) fn take_job_list(&mut self, now: Millis, mut jobs: Vec<SlurmJob>, effects: &mut Vec<Effect>) {
        crate::core::slurm::dependencies::settle(&mut jobs);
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
                            let parents = reconciler.record.upstream.parents.len();
                            reconciler.record.observe(&job);
                            if reconciler.record.upstream.parents.len() > parents {
                                reconciler.await_new_parent();
                            }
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
        self.forget_sought(now);
        self.live.ignored.retain(|job, _| ids.contains(job));
        self.live.candidates.retain(|job, _| ids.contains(job));
        self.live.array_scripts.retain(|array, _| arrays.contains(array));
        self.live.array_probes.retain(|(array, _), _| arrays.contains(array));
        self.catalog.dirty = true;
        self.live.unsplit.clear();
        self.live.listed_ms = [self.live.listed_ms[1], now];
        let mut open = BTreeMap::new();
        for array in self.records.values().filter(|record| record.stage <= Stage::Ready).map(|it| it.seen.array_job) {
            *open.entry(array).or_insert(0) += 1;
        }
        for job in unknown {
            let leader = job.het_leader.and_then(|leader| self.find(leader));
            if let Some(key) = leader.filter(|it| !it.upstream.components.contains(&job.job)).map(|it| it.key.clone()) {
                self.touch(now, &key, effects, |reconciler| reconciler.record.upstream.components.extend([job.job]));
            }
            if job.array_pending.is_empty() {
                self.consider(now, job, effects);
            } else if is_plain_dependant(&job) && !(is_marked(&job) && job.held) && self.follows_delivery(&job) {
                self.adopt_array(&job, effects);
            } else if self.is_unseen(&job) && job.held {
                let open = open.get(&job.array_job).copied().unwrap_or(0);
                self.live.unsplit.insert(job.job, (job.uid, open));
                self.split_array(&job, open, effects);
            }
        }
        self.fetch_scripts(effects);
    }

    /// Whether the job is unchanged since the last poll, and needs no work. That is true of most jobs in a long queue.
    fn waits_unchanged(&self, key: &JobKey, job: &SlurmJob) -> bool {
        self.records.get(key).is_some_and(|record| {
            let has_ended = job.state.ending().is_some();
            let commented = !record.comments || has_ended || shows(&job.admin_comment, &record.comment.0);
            let listed = record.missing_since_ms.is_none() && record.seen == *job;
            let is_settled = !record.release_is_unconfirmed() && (job.held || !record.before_ready());
            is_settled && commented && listed && (has_ended || !self.live.untold.contains_key(key))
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

    /// Whether an entry without a record is that of a Forebay job which has yet to be examined.
    fn is_unseen(&self, job: &SlurmJob) -> bool {
        let is_ignored = self.live.ignored.get(&job.job) == Some(&job.submit_s);

        !job.leaves_its_nodes()
            && (is_marked(job) || (job.array_pending.is_empty() && self.follows_delivery(job)))
            && job.het_leader.is_none()
            && !is_ignored
    }

    /// Whether a job must wait for another's outputs. `job_submit.lua` cannot mark one whose dependency is added later.
    fn follows_delivery(&self, job: &SlurmJob) -> bool {
        let delivers =
            |parent| self.find(parent).is_some_and(|it| it.stage <= Stage::Outgoing && !it.outputs.is_empty());
        job.state == SlurmState::Pending && job.ok_parents().any(delivers)
    }

    /// Marks and then holds such an array, as its submission would have. The mark records whether its user holds it.
    fn adopt_array(&mut self, job: &SlurmJob, effects: &mut Vec<Effect>) {
        let (array, parents) =
            (JobRef(job.job.to_string()), job.ok_parents().map(|id| id.to_string()).collect::<Vec<_>>());
        let ours = format!("{COMMENT_AFTER}{}{}", parents.join(" "), if job.held { COMMENT_AFTER_HELD } else { "" });
        let action = if is_marked(job) {
            Action::Hold(array)
        } else {
            Action::Comment { job: array, text: merge(&job.admin_comment, &ours) }
        };
        if self.live.fetching.insert((job.job, Slot::Split)) {
            self.ask(job, Slot::Split, action, effects);
        }
    }

    /// Decides whether a job without a record is ignored, admitted, or needs its script fetched.
    fn consider(&mut self, now: Millis, job: SlurmJob, effects: &mut Vec<Effect>) {
        if !self.is_unseen(&job) {
            if let Some(record) = self.sought_record(now, &job) {
                self.insert(now, record, effects);
            }
            return;
        }
        if is_plain_dependant(&job) {
            return self.admit(now, job, "", effects);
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
            Ok(None) if is_plain_dependant(&job) => Ok(Default::default()),
            Ok(None) => {
                self.live.ignored.insert(job.job, job.submit_s);
                return;
            }
            Ok(Some(request)) => Ok(request),
            Err(problem) => Err(problem),
        };
        let key = JobKey { cluster: self.policy.cluster.clone(), job: job.job, submit_s: job.submit_s };
        self.live.expected_start_s.extend(job.start_s.take().map(|at| (key.clone(), at)));
        let seen = job.clone();
        let mut record = new_record(key, job, (script, read), now, &self.policy);
        record.observe(&seen);
        self.insert(now, record, effects);
    }

    fn insert(&mut self, now: Millis, record: Record, effects: &mut Vec<Effect>) {
        let key = record.key.clone();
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

    pub(in crate::core) fn take_script(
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
                let siblings = self.live.candidates.extract_if(.., |_, job| job.array_key() == Some(array));
                for (_, sibling) in siblings.collect::<Vec<_>>() {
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
    fn split_array(&mut self, job: &SlurmJob, open: usize, effects: &mut Vec<Effect>) {
        if self.live.fetching.contains(&(job.job, Slot::Split)) {
            return;
        }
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
