//! Pipelines: a job resolves its inputs only after the jobs before it have delivered their outputs.
//!
//! Slurm fulfils a dependency when the parent ends, which is before its stage-out, and then stops showing it. The
//! record therefore remembers the parents. A dependency that was fulfilled before the first poll is never seen, so a
//! job also waits for any output of its user that is on its way to one of its sources.

use crate::core::Core;
use crate::core::effect::{Effect, Slot};
use crate::core::ids::Millis;
use crate::core::plan::user_problem;
use crate::core::record::{OutputRecord, OutputState, Record, Stage};
use crate::core::slurm_job::SlurmState;

/// Whether one URI is the other or lies below it.
pub(super) fn overlap(a: &str, b: &str) -> bool {
    let (a, b) = (a.trim_end_matches('/'), b.trim_end_matches('/'));
    let below =
        |inner: &str, outer: &str| inner.strip_prefix(outer).is_some_and(|r| r.is_empty() || r.starts_with('/'));
    !a.is_empty() && !b.is_empty() && (below(a, b) || below(b, a))
}

impl Record {
    fn is_child_of(&self, other: &Self) -> bool {
        self.parents.contains(&other.key.job) || other.seen.array_job.is_some_and(|id| self.parents.contains(&id))
    }

    fn reads(&self, output: &OutputRecord) -> Option<usize> {
        self.inputs.iter().position(|input| overlap(&input.uri, &output.uri))
    }

    /// Returns why this job must wait for `other`, which has left its nodes.
    fn waits_for(&self, other: &Self) -> Option<String> {
        let (job, is_child) = (other.key.job, self.is_child_of(other));
        let feeds = |states: &[OutputState]| {
            other.outputs.iter().any(|output| states.contains(&output.state) && self.reads(output).is_some())
        };
        if other.parked_ms.is_some() {
            let text = || format!("waiting for the parked outputs of job {job}; see: forebay job status {job}");
            return (is_child && feeds(&[OutputState::Parked])).then(text);
        }
        let is_own = other.seen.uid == self.seen.uid && feeds(&[OutputState::Waiting, OutputState::Selected]);
        (is_child || is_own).then(|| format!("waiting for the outputs of job {job}"))
    }
}

impl Core {
    /// Lets the jobs resolve their inputs that no longer wait for other jobs.
    pub(super) fn check_upstream(&mut self, now: Millis, effects: &mut Vec<Effect>) {
        let has_ended = |record: &&Record| {
            let is_missing =
                record.missing_since_ms.is_some() && (Stage::Ready..=Stage::Running).contains(&record.stage);
            is_missing || (Stage::Flushing..=Stage::Outgoing).contains(&record.stage)
        };
        let ended: Vec<&Record> = self.scheduled().filter(has_ended).collect();
        let mut verdicts = Vec::new();
        for record in self.scheduled().filter(|record| record.stage == Stage::Resolving && !record.upstream_done) {
            let reason = match record.seen.state {
                SlurmState::Pending if record.seen.awaits_dependency() => {
                    Some(format!("waiting for its dependency {}", record.seen.dependency))
                }
                SlurmState::Pending => ended.iter().find_map(|other| record.waits_for(other)),
                _ => None,
            };
            verdicts.push((record.key.clone(), reason));
        }
        for (key, reason) in verdicts {
            if reason.is_some() {
                self.show_delay(now, &key, reason, effects);
                continue;
            }
            self.live.delays.remove(&key);
            let lost = self.records.get(&key).and_then(|record| self.lost_output(record));
            self.touch(now, &key, effects, |reconciler| {
                (reconciler.record.upstream_done, reconciler.record.wait_since_ms) = (true, now);
                if let Some((index, text)) = lost {
                    let remedy = "deliver that output, or accept the source as it is";
                    reconciler.input_refused(Slot::Probe(index as u32), user_problem("E-IN-UPSTREAM", text, remedy));
                }
            });
        }
    }

    /// Finds an input that a parent should have written and did not.
    fn lost_output(&self, record: &Record) -> Option<(usize, String)> {
        if record.parents.is_empty() {
            return None;
        }
        self.records.values().filter(|other| record.is_child_of(other)).find_map(|parent| {
            let is_lost = |output: &&OutputRecord| {
                output.state == OutputState::Dropped || parent.skipped_for_unknown_ending(output)
            };
            let text = |output: &OutputRecord| format!("job {} did not deliver {}", parent.key.job, output.uri);
            parent.outputs.iter().filter(is_lost).find_map(|output| Some((record.reads(output)?, text(output))))
        })
    }
}
