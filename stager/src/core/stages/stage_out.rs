//! Stage-out: selects the outputs of a job that has ended, and delivers or parks them.
//!
//! A scratch is removed before its `keep` time only if every output is committed, every node has flushed, and
//! `$FOREBAY_OUT` holds nothing that no output names. That last check runs as one more output at the end of the list,
//! so that it is retried, parked and reported like the others; it leaves the list once it finds nothing.

use std::collections::BTreeMap;

use forebay_control::node::PathReport;
use forebay_control::stager::Problem;
use forebay_directive::{Conflict, Output, When};

use crate::core::Channel;
use crate::core::effect::Slot;
use crate::core::reconciler::Reconciler;
use crate::core::record::{OutputRecord, OutputState, Stage};
use crate::core::slurm::slurm_job::Ending;
use crate::core::stages::plan::user_problem;

/// Error code for an output whose path does not exist.
pub const NO_PATH: &str = "E-OUT-NOPATH";
/// Error code for files that only their user can vouch for.
pub(super) const INCOMPLETE: &str = "E-OUT-INCOMPLETE";

fn incomplete(cause: String) -> Problem {
    let text = format!("a file may be wrong or cut short, because {cause}");
    user_problem(INCOMPLETE, text, "check the files in the scratch; a retry delivers them as they are")
}

/// The failed call that the nodes have reported for the attempt with these marks.
pub(super) fn failed_call(reports: &BTreeMap<String, PathReport>, marks: &str) -> Option<Problem> {
    let error = reports.get(marks)?.close_error.as_ref()?;
    Some(incomplete(format!("a read, a write or a close failed in the job: {error}")))
}

/// The lost work of any attempt, because a later one builds on it.
pub(super) fn lost_work(reports: &BTreeMap<String, PathReport>) -> Option<Problem> {
    let paths = reports.values().find_map(|report| report.loss.as_ref())?;
    Some(incomplete(format!("a node has lost the job's changes to {paths}")))
}

/// Whether an output with this `when` is exported after this ending.
#[must_use]
pub fn selects(when: When, ending: Ending) -> bool {
    match when {
        When::Always => ending != Ending::Requeue,
        When::Success => ending == Ending::Success,
        When::Fail => matches!(ending, Ending::Fail | Ending::Cancelled | Ending::Unknown),
        When::Timeout => ending == Ending::Timeout,
        When::Requeue => ending == Ending::Requeue,
    }
}

impl OutputRecord {
    /// Whether this stands for the check of `$FOREBAY_OUT` and not for an `out` line.
    #[must_use]
    pub fn is_drop_box_check(&self) -> bool {
        self.uri.is_empty()
    }

    fn drop_box_check() -> Self {
        let check = Self::new(Output::DROP_BOX.into(), String::new(), String::new(), When::Always);
        Self { marker: String::new(), state: OutputState::Selected, ..check }
    }

    /// Returns an output with the defaults of an `out` line.
    pub(in crate::core) fn new(scratch: String, path: String, uri: String, when: When) -> Self {
        Self {
            scratch,
            path,
            uri,
            when,
            conflict: Conflict::Fail,
            required: true,
            marker: Output::DEFAULT_MARKER.into(),
            include: Vec::new(),
            exclude: Vec::new(),
            left_out: Vec::new(),
            version_uri: None,
            probed: None,
            state: OutputState::Waiting,
            committed: None,
            saved_bytes: 0,
            problem: None,
            every_ms: None,
            redirected_from: None,
            copy: None,
            checkpoint: None,
            evicted: None,
        }
    }

    /// Returns its path as a directive names it.
    pub(in crate::core) fn shown_path(&self) -> String {
        if self.scratch.is_empty() { self.path.clone() } else { format!("{}:{}", self.scratch, self.path) }
    }
}

impl Reconciler<'_> {
    /// Selects outputs by how the attempt ended.
    pub(in crate::core) fn sealed(&mut self) {
        let ending = self.record.run.ending.unwrap_or(Ending::Unknown);
        let has_view = self.record.view.exists;
        self.record.stage_out.drop_box_checked = false;
        self.record.stage_out.failed_round = (ending != Ending::Success).then_some(self.record.round);
        self.record.user.discarded = None;
        let cut = failed_call(&self.record.run.paths, &self.record.marks());
        let unflushed = self.record.run.nodes.iter().find(|node| !node.detached);
        let unflushed = unflushed
            .map(|it| incomplete(format!("node {} has not flushed its data, or has lost its client", it.node)));
        // Parking at a requeue would keep the next attempt from starting.
        let loss = lost_work(&self.record.run.paths).filter(|_| ending != Ending::Requeue);
        // A job that has failed still delivers its logs and partial results, unless they would replace whole ones.
        let doubt = loss.or(cut.clone().or(unflushed).filter(|_| ending == Ending::Success));
        let copied: Vec<u32> = self.record.outputs.iter().filter_map(|it| it.copy.as_ref()?.line).collect();
        for (line, output) in (0..).zip(&mut self.record.outputs).filter(|(_, output)| output.copy.is_none()) {
            let chosen =
                has_view && output.checkpoint.is_none() && output.probed.is_some() && selects(output.when, ending);
            output.state = if chosen { OutputState::Selected } else { OutputState::Skipped };
            let replaces =
                copied.contains(&line) || output.conflict == Conflict::Overwrite || ending == Ending::Requeue;
            if chosen && let Some(problem) = doubt.as_ref().or(cut.as_ref().filter(|_| replaces)) {
                let parks = output.required && ending != Ending::Requeue;
                output.state = if parks { OutputState::Parked } else { OutputState::Dropped };
                output.problem = Some(problem.clone());
            }
        }
        for line in
            self.record.outputs.clone().iter().filter(|it| it.copy.is_none() && it.state == OutputState::Selected)
        {
            self.record.resume_parked_copies(line);
        }
        self.take_last_generations(ending);
        self.enter(Stage::Outgoing);
    }

    pub(in crate::core) fn outgoing(&mut self) {
        if !self.view_can_stay() {
            return;
        }
        self.plan_drop_box_check();
        // Release 0.1.0 recorded a missing path as `Nothing`, which was reported as a success.
        for output in self.record.outputs.iter_mut().filter(|output| output.state == OutputState::Nothing) {
            output.state = OutputState::Dropped;
        }
        for index in 0..self.record.outputs.len() {
            if self.record.outputs[index].state == OutputState::Selected {
                self.want_export(index);
            }
        }
        if self.record.outputs.iter().any(|output| output.state == OutputState::Selected) {
            self.record.stage_out.parked_ms = None;
            return;
        }
        if self.record.outputs.iter().any(|output| output.state == OutputState::Parked) {
            // The time for which they are kept begins when their user has been told.
            if self.record.retries.iter().any(|retry| retry.slot == Slot::Notice(Channel::Mail)) {
                self.record.stage_out.parked_ms = None;
            }
            let since = *self.record.stage_out.parked_ms.get_or_insert(self.now);
            let over_at =
                since.saturating_add(self.policy.keep_parked_ms).max(self.record.user.keep_until_ms.unwrap_or(0));
            if self.now < over_at {
                return self.wake_at(over_at);
            }
            for output in self.record.outputs.iter_mut().filter(|output| output.state == OutputState::Parked) {
                output.state = OutputState::Dropped;
            }
        }
        self.record.stage_out.parked_ms = None;
        match self.record.next_attempt {
            Some(next) => self.begin_attempt(next),
            None => self.finish(),
        }
    }

    /// Appends the check of `$FOREBAY_OUT` to the outputs, if it is needed.
    fn plan_drop_box_check(&mut self) {
        let record = &mut *self.record;
        if record.next_attempt.is_some() {
            // The next attempt continues with the same view.
            return record.outputs.retain(|output| !output.is_drop_box_check());
        }
        let is_scratch = record.scratch.iter().any(|scratch| scratch.name == Output::DROP_BOX);
        let is_listed = record.outputs.iter().any(|output| output.scratch == Output::DROP_BOX && output.copy.is_none());
        if record.view.exists && !record.stage_out.drop_box_checked && !is_scratch && !is_listed {
            record.outputs.push(OutputRecord::drop_box_check());
        }
    }

    /// Enters `Done` once all outputs are settled, and decides how long the scratch is kept.
    fn finish(&mut self) {
        let record = &self.record;
        let is_obsolete = |output: &OutputRecord| output.copy.is_some() && output.state == OutputState::Skipped;
        let committed =
            record.outputs.iter().all(|output| output.state == OutputState::Committed || is_obsolete(output));
        // A node that missed its flush budget may still write files that the exports do not contain.
        let flushed = record.run.nodes.iter().all(|node| node.detached);
        let all_out = record.outputs.iter().any(|output| output.copy.is_none()) && committed && flushed;
        let keep_ms = if record.is_discarded() {
            0
        } else if record.run.ending == Some(Ending::Unknown) || record.lacks_last_generation() {
            record.stage_out.keep_s.saturating_mul(1000).max(self.policy.keep_parked_ms)
        } else if all_out && !record.stage_out.keep_claimed {
            0
        } else {
            record.stage_out.keep_s.saturating_mul(1000)
        };
        self.record.stage_out.remove_at_ms = Some(self.now.saturating_add(keep_ms)).max(self.record.user.keep_until_ms);
        self.record.retries.clear();
        self.enter(Stage::Done);
    }

    /// Handles an output that cannot be delivered until its user or the operator fixes something.
    pub(in crate::core) fn output_refused(&mut self, index: u32, mut problem: Problem) {
        if problem.code == NO_PATH {
            return self.output_nothing(index);
        }
        if let Some(output) = self.record.outputs.get_mut(index as usize) {
            let is_requested = output.copy.is_some() && !output.is_periodic_copy();
            let parks = output.required || (is_requested && problem.code == "E-STAGE-GIVEUP");
            output.state = if parks { OutputState::Parked } else { OutputState::Dropped };
            if is_requested && problem.code == "E-OUT-EXISTS" {
                let is_overtaken = output.copy.as_ref().is_some_and(|copy| copy.is_overtaken);
                problem.remedy = if is_overtaken {
                    "a newer copy is there, so redirect or discard this one"
                } else {
                    "remove it, or add --overwrite"
                }
                .into();
            }
            output.problem = Some(problem);
        }
    }

    /// The job left nothing at an output's path. That is a failure, and the scratch stays for its `keep` time. It is not
    /// parked: a job that crashed before its first checkpoint would hold space for weeks, and block its own requeue.
    pub(in crate::core) fn output_nothing(&mut self, index: u32) {
        let job = self.record.key.job;
        let Some(output) = self.record.outputs.get_mut(index as usize) else { return };
        if output.is_drop_box_check() {
            self.record.outputs.pop();
            self.record.stage_out.drop_box_checked = true;
            return;
        }
        let hint = if output.path.contains(['*', '?', '[']) { " (wildcards are not expanded)" } else { "" };
        let has_patterns = !(output.include.is_empty() && output.exclude.is_empty());
        let or_empty = if has_patterns { ", or include= and exclude= select none of its files" } else { "" };
        let text = format!("{} does not exist{hint}{or_empty}", output.shown_path());
        let step =
            if has_patterns { "give the results names that are selected" } else { "move the results to that path" };
        let remedy = format!("{step} while the scratch is kept, then: forebay job retry {job}");
        output.problem = Some(user_problem(NO_PATH, text, remedy));
        output.state = OutputState::Dropped;
    }
}

#[cfg(test)]
#[path = "stage_out_tests.rs"]
mod tests;
