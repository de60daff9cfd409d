//! A job's side of its `checkpoint` lines.
//!
//! A line is an output that is never exported itself. Each generation is a [copy](super::copies) of it, and each attempt
//! begins with a restore, which keeps what an earlier attempt has left. [`crate::saves`] judges the files.

use forebay_control::stager::Problem;
use forebay_directive::{Directives, ExpandError, Substitutions};
use forebay_tier::name;
use forebay_wire::tier::Generation;
use serde::{Deserialize, Serialize};

use super::confirmation::Confirmation;
use super::plan::user_problem;
use super::stage_out::{INCOMPLETE, NO_PATH};
use crate::core::reconciler::Reconciler;
use crate::core::record::{InputRecord, Stage};
use crate::core::{Core, Ending, Millis, Occasion, OutputRecord, OutputState, Record, Rest, Restore, Slot};

/// The code of a directory that is being written.
pub const NOT_AT_REST: &str = "E-CKPT-BUSY";
/// The code of a save that no new marker has completed.
pub const OLD_MARKER: &str = "W-CKPT-MARKER";
/// The code of a job that has taken no generation for two intervals, or none of its last save.
pub const UNSAVED: &str = "W-CKPT-UNSAVED";
/// The code of a job that starts with less than its user may expect.
pub const START: &str = "W-CKPT-START";
/// The code of the warning that a job gets an older generation in place of a damaged one.
pub const DAMAGED: &str = "W-CKPT-DAMAGED";
/// The code of an object that differs from the hash in its manifest.
pub const DAMAGED_OBJECT: &str = "E-IN-DAMAGED";
/// Has a directory for each user, and in that one for each place, through which jobs reach their checkpoints.
pub const CHECKPOINTS: &str = "/.forebay/checkpoints";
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
    /// `from=`, if it is a URI.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<String>,
    /// Once the job has had the directory: the id of the generation that it got, or an empty one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub had: Option<String>,
    /// Whether this attempt starts with other saves than the generation [`Self::restored`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_other_saves: bool,
}

/// A file name that stands for a place.
#[must_use]
pub fn place_name(uri: &str) -> String {
    blake3::hash(name::trim(uri).as_bytes()).to_hex()[..16].to_owned()
}

/// Splits a source at the component `gen-newest`, which stands for a checkpoint's newest whole generation.
#[must_use]
pub fn split_newest(uri: &str) -> Option<(&str, &str)> {
    uri.split_once("/gen-newest/").or_else(|| Some((uri.strip_suffix("/gen-newest")?, "")))
}

impl InputRecord {
    /// Replaces `gen-newest` with the generation that the probe has found.
    pub(super) fn pin_generation(&mut self) {
        if let (Some((place, below)), Some(probed)) = (split_newest(&self.uri), &self.probed)
            && let Some(generation) =
                name::trim(&probed.prefix).rsplit('/').nth(name::trim(below).split_terminator('/').count())
        {
            let pinned = format!("{place}/{generation}/{below}");
            self.unpinned_uri = Some(std::mem::replace(&mut self.uri, pinned));
        }
    }

    /// The number that `gen-newest` stands for.
    pub(super) fn pinned_generation(&self) -> Option<u64> {
        let (place, _) = split_newest(self.unpinned_uri.as_ref()?)?;
        self.uri.strip_prefix(place)?.strip_prefix("/gen-")?.split('/').next()?.parse().ok()
    }

    pub(super) fn unpin_generation(&mut self) {
        if let Some(uri) = self.unpinned_uri.take() {
            self.uri = uri;
        }
    }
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
    pub(super) fn of(line: &forebay_directive::Checkpoint, with: &Substitutions) -> Result<Self, ExpandError> {
        let origin = line.origin.as_ref().map(|uri| uri.resolve(with)).transpose()?.map(|place| place.to_string());
        Ok(Self { keep: line.keep, marker: line.marker.clone(), from: line.from, origin, ..Self::default() })
    }
}

impl OutputRecord {
    /// The generation that users are shown: the one that a copy has saved, or that a line has restored.
    pub(in crate::core) fn generation(&self) -> Option<u64> {
        let checkpoint = self.checkpoint.as_ref()?;
        if self.copy.is_some() { checkpoint.saved } else { checkpoint.restored.filter(|_| !checkpoint.has_other_saves) }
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

    /// What the files of a copy must satisfy, if anything.
    pub(in crate::core) fn rest(&self, output: &OutputRecord) -> Option<Rest> {
        let occasion = match self.run.ending {
            _ if output.is_periodic_copy() => Occasion::Periodic,
            None => Occasion::Asked,
            Some(Ending::Success) => Occasion::Success,
            Some(_) => Occasion::Ended,
        };
        let is_asked =
            |it: &OutputRecord| it.has_place_of(output) && it.copy.as_ref().is_some_and(|copy| !copy.token.is_empty());
        let has_generation = |it: &CheckpointRecord| {
            it.restored.max(it.saved) > Some(0)
                || it.origin.is_some()
                || it.had.as_ref().is_some_and(|id| !id.is_empty())
        };
        let own = self.outputs.iter().filter(|it| it.has_place_of(output));
        let rest = Rest {
            has_generation: own.filter_map(|it| it.checkpoint.as_ref()).any(has_generation),
            occasion,
            uri: output.uri.clone(),
            has_asked: self.outputs.iter().any(is_asked),
            allows_open_files: output.checkpoint.is_none(),
            marker: output.checkpoint.as_ref().and_then(|it| it.marker.clone()),
            marks: self.marks(),
        };
        (occasion == Occasion::Periodic || output.checkpoint.is_some()).then_some(rest)
    }

    pub(in crate::core) fn restore(&self, line: &OutputRecord) -> Option<Restore> {
        let OutputRecord { scratch, path, uri, checkpoint, exclude, .. } = line.clone();
        let CheckpointRecord { from, origin, had, .. } = checkpoint?;
        let rest = Rest { occasion: Occasion::Ended, ..self.rest(line)? };
        Some(Restore { scratch, path, uri, from, origin, had, rest, exclude })
    }

    /// The directory of the filesystem at which every job of this user with a line's place sees that line's scratch.
    pub(in crate::core) fn fixed_scratch(&self, line: &OutputRecord) -> String {
        format!("{CHECKPOINTS}/{}/{}", self.seen.uid, place_name(&line.uri))
    }

    /// Warns that the latest save has not become a generation.
    pub(in crate::core) fn unsaved(&self) -> Option<&Problem> {
        self.warnings.iter().find(|warning| [OLD_MARKER, UNSAVED].contains(&warning.code.as_str()))
    }

    fn warn_unsaved(&mut self, text: String, remedy: &str) {
        self.warnings.retain(|warning| warning.code != UNSAVED);
        self.warnings.push(user_problem(UNSAVED, text, remedy));
    }

    pub(super) fn has_checkpoint(&self) -> bool {
        self.checkpoints().next().is_some()
    }

    /// Whether the scratch of a job that has ended has the only copy of its final state.
    pub(in crate::core) fn lacks_last_generation(&self) -> bool {
        let has_failed = |it: &OutputRecord| it.checkpoint.is_some() && it.state == OutputState::Dropped;
        let lacks_step = self.warnings.iter().any(|warning| warning.code == UNSAVED);
        self.run.ending.is_some_and(|it| lacks_step || (it == Ending::Success && self.outputs.iter().any(has_failed)))
    }

    pub(super) fn forget_restores(&mut self) {
        for checkpoint in self.outputs.iter_mut().filter_map(|output| output.checkpoint.as_mut()) {
            if checkpoint.restored.take().is_some() {
                checkpoint.had.get_or_insert_default();
            }
            checkpoint.busy_since_ms = None;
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
            let Generation { number, id, .. } = found.unwrap_or_default();
            (checkpoint.restored, checkpoint.had, checkpoint.has_other_saves) = (Some(number), Some(id), false);
        }
        self.warnings.extend(warnings);
    }

    pub(in crate::core) fn has_other_saves(&mut self, line: usize, newest: u64, warnings: Vec<Problem>) {
        if let Some(checkpoint) = self.outputs.get_mut(line).and_then(|line| line.checkpoint.as_mut()) {
            (checkpoint.restored, checkpoint.has_other_saves) = (Some(newest), true);
            checkpoint.had.get_or_insert_default();
        }
        self.warnings.extend(warnings);
    }

    pub(in crate::core) fn saved(&mut self, index: usize, saved: &Generation, warnings: Vec<Problem>) {
        let Some(copy) = self.outputs.get_mut(index) else { return };
        (copy.state, copy.committed, copy.problem) = (OutputState::Committed, Some((saved.files, saved.bytes)), None);
        copy.checkpoint.iter_mut().for_each(|checkpoint| checkpoint.saved = Some(saved.number));
        self.line_of(index).into_iter().for_each(|line| line.from = None);
        // After the job's end, no later save makes up for one that is lacking, which may be another line's.
        let obsolete: &[&str] = if self.run.ending.is_some() { &[OLD_MARKER] } else { &[OLD_MARKER, UNSAVED] };
        self.warnings
            .retain(|old| !obsolete.contains(&old.code.as_str()) && warnings.iter().all(|new| new.code != old.code));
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
    /// Warns a job that the one before it in its run has ended with saves that are no generation.
    pub(in crate::core) fn unsaved_before(&self, record: &Record) -> Option<Problem> {
        let (line, _) = record.checkpoints().next()?;
        let is_before = |other: &&Record| {
            let is_own = other.key != record.key && other.seen.uid == record.seen.uid;
            // A job that has saved nothing does not make up for the one before it.
            let has_saved = other.unsaved().is_some()
                || other.lacks_last_generation()
                || other.outputs.iter().any(|it| it.checkpoint.as_ref().is_some_and(|it| it.saved.is_some()));
            is_own && has_saved && other.run.started && other.checkpoints().any(|(it, _)| it.has_place_of(line))
        };
        let last = self.records().filter(is_before).max_by_key(|other| other.run.ended_ms)?;
        let why = last.unsaved().or(last.copy_problem().filter(|_| last.lacks_last_generation()))?;
        let text = format!("the job lacks the last saves of job {}: {}", last.key.job, why.text);
        Some(user_problem(START, text, format!("to use them, copy them from {}", last.view_path(&self.policy.mount))))
    }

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

    /// Takes the last generations of an attempt.
    pub(super) fn take_last_generations(&mut self, ending: Ending) {
        let record = &mut *self.record;
        record.warnings.retain(|warning| warning.code != UNSAVED);
        let has_lost = record.run.paths.get(&record.marks()).is_some_and(|report| report.loss.is_some());
        let is_stored = !has_lost && record.run.nodes.iter().all(|node| node.detached);
        let is_due = |it: &CheckpointRecord| {
            record.view.exists
                && record.run.started
                && it.restored.is_some()
                && (ending == Ending::Success || is_stored)
        };
        let due: Vec<OutputRecord> =
            record.checkpoints().filter(|(_, it)| is_due(it)).map(|(line, _)| line.as_copy()).collect();
        for copy in due {
            let index = record.free_index().unwrap_or(record.outputs.len());
            record.put_copy(index, copy, false, Confirmation::Stored, self.now);
            if !is_stored {
                let problem = user_problem(
                    INCOMPLETE,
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
        let (is_busy, is_idle) = (problem.code == NOT_AT_REST, problem.code == NO_PATH);
        if !taken.is_periodic {
            let is_cut = is_busy && self.record.run.ending != Some(Ending::Success);
            if is_cut {
                self.record.warn_unsaved(problem.text.clone(), "to go on from its files, copy them from its scratch");
            }
            return is_idle || is_cut;
        }
        let every_ms = taken.line.and_then(|line| self.record.outputs[line as usize].every_ms).unwrap_or(0);
        let Some(line) = self.record.line_of(index) else { return false };
        line.busy_since_ms = (is_busy || is_idle).then(|| line.busy_since_ms.unwrap_or(now));
        // The first try came after one interval.
        let is_early = line.busy_since_ms.is_some_and(|since| now < since + every_ms.max(BUSY_FOR_MS));
        if is_idle && !is_early {
            let text = format!("no generation was taken for two intervals, because {}", problem.text);
            self.record.warn_unsaved(text, "save in $FOREBAY_CHECKPOINT, and at least as often as every=");
        }
        is_early
    }
}

#[cfg(test)]
#[path = "checkpoints_tests.rs"]
mod tests;
