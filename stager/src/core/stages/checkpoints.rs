//! A job's side of its `checkpoint` lines.
//!
//! A line is an output that is never exported itself. Each generation is a [copy](super::copies) of it, and each attempt
//! begins with a restore.

use forebay_control::stager::Problem;
use forebay_directive::{Directives, Substitutions};
use forebay_wire::tier::Generation;
use serde::{Deserialize, Serialize};

use super::confirmation::Confirmation;
use super::plan::user_problem;
use super::stage_out::NO_PATH;
use crate::core::reconciler::Reconciler;
use crate::core::record::Stage;
use crate::core::{Core, Ending, Millis, OutputRecord, OutputState, Record, Rest, Restore, Slot};

/// The code of a directory that is being written.
pub const NOT_AT_REST: &str = "E-CKPT-BUSY";
/// The code of a save that no new marker has completed.
pub const OLD_MARKER: &str = "W-CKPT-MARKER";
/// How soon a periodic generation is tried again after that, and how long at least that is no failure.
pub(super) const BUSY_RETRY_MS: Millis = 5_000;
pub(super) const BUSY_FOR_MS: Millis = 60_000;
/// The newest generations that may wait behind the one being delivered. Each keeps its data in the hot tier.
const QUEUED_MAX: usize = 2;

/// What a `checkpoint` line and its copies have beyond an output.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct CheckpointRecord {
    /// `keep=`.
    pub keep: u32,
    /// `marker=`, unless this is a copy that the job has asked for.
    pub marker: Option<String>,
    /// `from=`, until the job has published a generation.
    pub from: Option<u64>,
    /// The generation that this attempt starts with, once it is in place; 0 for none.
    pub restored: Option<u64>,
    /// The generation that has a copy's files.
    pub saved: Option<u64>,
    /// Since when the periodic copies have found the directory being written.
    pub busy_since_ms: Option<Millis>,
}

/// Warns of each checkpoint whose place is the same for all tasks of an array.
pub(super) fn shared_by_array(directives: &Directives, with: &Substitutions) -> Vec<Problem> {
    let next = Substitutions {
        job: with.job.wrapping_add(1),
        array_task: Some(with.array_task.unwrap_or(0).wrapping_add(1)),
        ..with.clone()
    };
    let lines = directives.outputs.iter().filter(|line| with.array_job.is_some() && line.checkpoint.is_some());
    let warning = |line: &forebay_directive::Output| {
        let [own, other] = [with, &next].map(|with| line.destination.resolve(with).ok().map(|it| it.to_string()));
        let text = format!("the tasks of this array run in turn, and resume from each other at {}", own.as_ref()?);
        (own == other).then(|| user_problem("W-ARRAY-CKPT", text, "put %a in that place, unless they are one run"))
    };
    lines.filter_map(warning).collect()
}

impl CheckpointRecord {
    pub(super) fn of(line: &forebay_directive::Checkpoint) -> Self {
        Self { keep: line.keep, marker: line.marker.clone(), from: line.from, ..Self::default() }
    }
}

impl OutputRecord {
    pub(in crate::core) fn rest(&self, marks: String) -> Option<Rest> {
        let (is_unannounced, checkpoint) = (self.is_periodic_copy(), self.checkpoint.as_ref());
        let rest = Rest {
            is_unannounced,
            allows_open_files: checkpoint.is_none(),
            marker: checkpoint.and_then(|it| it.marker.clone()),
            marks,
        };
        (is_unannounced || checkpoint.is_some()).then_some(rest)
    }

    pub(in crate::core) fn restore(&self) -> Option<Restore> {
        let Self { scratch, path, uri, checkpoint, .. } = self.clone();
        Some(Restore { scratch, path, uri, from: checkpoint?.from })
    }

    /// The generation that users are shown: the one that a copy has saved, or that a line has restored.
    pub(in crate::core) fn generation(&self) -> Option<u64> {
        let checkpoint = self.checkpoint.as_ref()?;
        if self.copy.is_some() { checkpoint.saved } else { checkpoint.restored }
    }

    /// Whether it is a periodic copy that was skipped, and still stands for the generation before it.
    pub(in crate::core) fn keeps_generation(&self) -> bool {
        self.state == OutputState::Skipped
            && self.checkpoint.is_some()
            && self.committed.is_some()
            && self.problem.is_none()
    }
}

impl Record {
    /// Iterates over the `checkpoint` lines.
    pub(in crate::core) fn checkpoints(&self) -> impl Iterator<Item = (&OutputRecord, &CheckpointRecord)> {
        self.outputs
            .iter()
            .filter(|line| line.copy.is_none())
            .filter_map(|line| Some((line, line.checkpoint.as_ref()?)))
    }

    pub(super) fn has_checkpoint(&self) -> bool {
        self.checkpoints().next().is_some()
    }

    /// Whether the scratch of a job that has succeeded has the only copy of its final state.
    pub(super) fn lacks_last_generation(&self) -> bool {
        let has_failed = |it: &OutputRecord| it.checkpoint.is_some() && it.state == OutputState::Dropped;
        self.run.ending == Some(Ending::Success) && self.outputs.iter().any(has_failed)
    }

    pub(super) fn forget_restores(&mut self) {
        for checkpoint in self.outputs.iter_mut().filter_map(|output| output.checkpoint.as_mut()) {
            (checkpoint.restored, checkpoint.busy_since_ms) = (None, None);
        }
        self.warnings.retain(|warning| !warning.code.starts_with("W-CKPT-"));
    }

    /// The state of the line that a copy is of.
    pub(super) fn line_of(&mut self, copy: usize) -> Option<&mut CheckpointRecord> {
        let line = self.outputs.get(copy)?.copy.as_ref()?.line?;
        self.outputs.get_mut(line as usize)?.checkpoint.as_mut()
    }

    pub(in crate::core) fn restored(&mut self, line: usize, found: Option<Generation>, warnings: Vec<Problem>) {
        if let Some(checkpoint) = self.outputs.get_mut(line).and_then(|line| line.checkpoint.as_mut()) {
            checkpoint.restored = Some(found.map_or(0, |found| found.number));
        }
        self.warnings.extend(warnings);
    }

    pub(in crate::core) fn saved(&mut self, index: usize, saved: &Generation, warnings: Vec<Problem>) {
        let Some(copy) = self.outputs.get_mut(index) else { return };
        (copy.state, copy.committed, copy.problem) = (OutputState::Committed, Some((saved.files, saved.bytes)), None);
        copy.checkpoint.iter_mut().for_each(|checkpoint| checkpoint.saved = Some(saved.number));
        self.line_of(index).into_iter().for_each(|line| line.from = None);
        self.warnings.retain(|old| old.code != OLD_MARKER && warnings.iter().all(|new| new.code != old.code));
        self.warnings.extend(warnings);
        self.supersede_copies(index);
    }

    /// Gives up the generations that newer ones have overtaken while the store is slow or away.
    pub(super) fn shorten_queue(&mut self, uri: &str) {
        let is_queued = |copy: &&mut OutputRecord| {
            let is_due = matches!(copy.state, OutputState::Selected | OutputState::Parked);
            is_due && copy.checkpoint.is_some() && copy.uri == uri && copy.has_clone() && !copy.is_unconfirmed()
        };
        let mut queue: Vec<_> = self.outputs.iter_mut().filter(is_queued).collect();
        queue.sort_by_key(|copy| copy.serial());
        let running = queue.iter().position(|copy| copy.state == OutputState::Selected);
        let older = queue.len().saturating_sub(QUEUED_MAX);
        // A copy that is not required has a caller who waits for it.
        for (_, copy) in
            queue.into_iter().enumerate().take(older).filter(|(at, copy)| Some(*at) != running && copy.required)
        {
            (copy.state, copy.problem) = (OutputState::Skipped, None);
        }
    }
}

impl Core {
    /// The failed last generations that a retry may take. An old state must not overtake that of a later job.
    pub(in crate::core) fn retriable_generations(&self, record: &Record) -> Vec<usize> {
        let is_retriable = |index: &usize| {
            let output = &record.outputs[*index];
            let is_newest = || {
                record
                    .outputs
                    .iter()
                    .all(|it| it.copy.is_none() || !it.has_place_of(output) || it.serial() <= output.serial())
            };
            let follows = |other: &Record| {
                let is_later =
                    other.upstream.done && other.run.ended_ms.is_none_or(|at| Some(at) > record.run.ended_ms);
                is_later && other.key != record.key && other.checkpoints().any(|(line, _)| line.has_place_of(output))
            };
            output.checkpoint.is_some()
                && output.state == OutputState::Dropped
                && is_newest()
                && !self.records().any(follows)
        };
        let has_succeeded =
            record.stage == Stage::Done && record.run.ending == Some(Ending::Success) && self.has_scratch(record);
        (0..record.outputs.len()).filter(|_| has_succeeded).filter(is_retriable).collect()
    }
}

impl Reconciler<'_> {
    /// Restores the checkpoints once the job has its space. Returns whether all are in place.
    pub(super) fn restore_checkpoints(&mut self) -> bool {
        let lacks = |at: &usize| {
            self.record.outputs[*at].copy.is_none()
                && self.record.outputs[*at].checkpoint.as_ref().is_some_and(|it| it.restored.is_none())
        };
        let lacking: Vec<usize> = (0..self.record.outputs.len()).filter(lacks).collect();
        if self.record.space.reserved && self.record.blocked.is_none() {
            lacking.iter().for_each(|line| self.want(Slot::Restore(*line as u32)));
        }
        lacking.is_empty()
    }

    /// Takes the last generations of an attempt. Only a marker can show that a job which did not succeed has finished its save.
    pub(super) fn take_last_generations(&mut self, ending: Ending) {
        let record = &mut *self.record;
        let has_lost = record.run.paths.get(&record.marks()).is_some_and(|report| report.loss.is_some());
        let is_stored = !has_lost && record.run.nodes.iter().all(|node| node.detached);
        let is_due = |it: &CheckpointRecord| {
            record.view.exists
                && record.run.started
                && it.restored.is_some()
                && (ending == Ending::Success || (it.marker.is_some() && is_stored))
        };
        let due: Vec<OutputRecord> =
            record.checkpoints().filter(|(_, it)| is_due(it)).map(|(line, _)| line.as_copy()).collect();
        for copy in due {
            let index = record.free_index().unwrap_or(record.outputs.len());
            record.put_copy(index, copy, false, Confirmation::Stored, self.now);
            if !is_stored {
                let problem = user_problem(
                    "E-OUT-INCOMPLETE",
                    "no last generation was taken, because a node has not stored all its data",
                    "submit the job again",
                );
                (record.outputs[index].state, record.outputs[index].problem) = (OutputState::Dropped, Some(problem));
            }
        }
    }

    /// Whether it is no failure that a checkpoint's copy was not taken for this reason.
    pub(super) fn may_skip_generation(&mut self, index: usize, problem: &Problem) -> bool {
        let (copy, now) = (&self.record.outputs[index], self.now);
        let Some(taken) = copy.copy.as_ref().filter(|it| copy.checkpoint.is_some() && it.token.is_empty()) else {
            return false;
        };
        if !taken.is_periodic {
            return problem.code == NO_PATH
                || (problem.code == NOT_AT_REST && self.record.run.ending != Some(Ending::Success));
        }
        let every_ms = taken.line.and_then(|line| self.record.outputs[line as usize].every_ms).unwrap_or(0);
        let Some(line) = self.record.line_of(index) else { return false };
        line.busy_since_ms = (problem.code == NOT_AT_REST).then(|| line.busy_since_ms.unwrap_or(now));
        line.busy_since_ms.is_some_and(|since| now < since + every_ms.max(BUSY_FOR_MS))
    }
}

#[cfg(test)]
#[path = "checkpoints_tests.rs"]
mod tests;
