//! Delivery while a job runs: `forebay job out`, and `every=`.
//!
//! The files are first cloned, which shares their data, so that the job can change them at once. The clone is then
//! exported and removed. Each copy is one more output of the record, so it is retried, parked and reported like the
//! others. Outputs to the same place are exported in the order in which they were taken.

use std::collections::BTreeMap;

use forebay_control::node::{FaultClass, PathReport};
use forebay_control::stager::{OutRequest, OutputStatus, Problem, Refusal};
use forebay_directive::{Conflict, Output, Scratch, ScratchPath, Uri, ValueError, When};
use serde::{Deserialize, Serialize};

use super::checkpoints::BUSY_FOR_MS;
use crate::core::datasets::overlap;
use crate::core::effect::{Effect, Slot};
use crate::core::ids::{JobKey, Millis};
use crate::core::reconciler::Reconciler;
use crate::core::record::{OutputRecord, OutputState, Record, Stage};
use crate::core::stages::checkpoints::BUSY_RETRY_MS;
use crate::core::stages::confirmation::Confirmation;
use crate::core::stages::plan::substitutions;
use crate::core::stages::stage_out::{INCOMPLETE, NO_PATH, failed_call, lost_work};
use crate::core::user::status;
use crate::core::{Core, WorkspaceRecord};

/// The most copies in a record. The oldest one that is over makes room for a new one.
const COPIES_MAX: usize = 32;

/// What an output that is a copy has beyond an `out` line.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct CopyRecord {
    /// Numbers the job's copies, and names the clone.
    pub serial: u32,
    /// The `out` line that has the same destination. The two may replace each other's objects.
    pub line: Option<u32>,
    /// Whether that line's `every=` asked for it.
    pub is_periodic: bool,
    /// When it was requested.
    pub at_ms: Millis,
    /// The state of its clone.
    pub clone: CloneState,
    /// What it needs before it is exported.
    #[serde(default)]
    pub confirmation: Confirmation,
    /// [`OutRequest::token`], if the job has asked for it.
    #[serde(default)]
    pub token: String,
    /// Whether newer files have reached its place, which a retry must not replace.
    #[serde(default)]
    pub is_overtaken: bool,
    /// How often a newer copy has had it tried again.
    #[serde(default)]
    pub tries: u32,
    /// Why its clone is refused once it is confirmed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub doubt: Option<Problem>,
}

/// The state of a copy's clone.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum CloneState {
    /// It does not exist yet.
    Wanted,
    /// It exists. That of a spent copy may exist.
    Made,
    /// It is no longer needed, and has been removed.
    Removed,
}

/// How far a copy has come.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CopyStatus {
    /// Whether its clone exists, and its caller must ask again.
    pub needs_caller: bool,
    /// Whether the job may change the files again.
    pub is_cloned: bool,
    /// Whether it has been delivered or has failed.
    pub is_over: bool,
    /// Whether it has failed, and its clone is kept for another try.
    pub is_parked: bool,
    /// What users see of it.
    pub output: OutputStatus,
}

fn without_code(error: ValueError) -> String {
    format!("{}; {}", error.text, error.remedy)
}

impl OutputRecord {
    /// A line's next copy.
    pub(super) fn as_copy(&self) -> Self {
        Self { every_ms: None, probed: None, problem: None, ..self.clone() }
    }

    pub(in crate::core) fn has_place_of(&self, other: &Self) -> bool {
        self.uri.trim_end_matches('/') == other.uri.trim_end_matches('/')
    }

    /// Whether a retry may take or send it again. An old state must not become a checkpoint's newest generation.
    pub(in crate::core) fn can_be_retried(&self) -> bool {
        !self.is_periodic_copy()
            && (self.state == OutputState::Parked || (self.state == OutputState::Dropped && self.checkpoint.is_none()))
    }

    pub(in crate::core) fn is_periodic_copy(&self) -> bool {
        self.copy.as_ref().is_some_and(|copy| copy.is_periodic)
    }

    /// Whether it is a copy that needs nothing more.
    fn is_spent_copy(&self) -> bool {
        let is_given_up = self.state == OutputState::Dropped && !self.can_be_retried();
        self.copy.is_some() && (matches!(self.state, OutputState::Committed | OutputState::Skipped) || is_given_up)
    }

    /// Whether it is a parked copy whose caller was told that it would be delivered.
    fn has_undelivered_files(&self) -> bool {
        self.state == OutputState::Parked && self.required && self.has_clone() && self.checkpoint.is_none()
    }

    pub(super) fn has_clone(&self) -> bool {
        self.copy.as_ref().is_some_and(|copy| copy.clone == CloneState::Made)
    }

    /// Has the clone of a spent copy removed, which may exist although no reply has said so. A reply can time out, be
    /// lost in a restart, or be made obsolete by a cancel or by the job's end.
    pub(super) fn assume_clone(&mut self) {
        if let Some(copy) = &mut self.copy {
            copy.clone = CloneState::Made;
        }
    }

    /// Orders the outputs by when their files were taken.
    pub(in crate::core) fn serial(&self) -> u32 {
        self.copy.as_ref().map_or(u32::MAX, |copy| copy.serial)
    }
}

impl Record {
    /// Whether a copy has failed, and can be retried although the job is still running.
    pub(in crate::core) fn has_failed_copy(&self) -> bool {
        self.outputs.iter().any(|output| output.copy.is_some() && output.can_be_retried())
    }

    /// Why a copy has failed, unless a later one has made up for it.
    pub(in crate::core) fn copy_problem(&self) -> Option<&Problem> {
        self.outputs.iter().filter(|output| output.copy.is_some()).find_map(|output| output.problem.as_ref())
    }

    /// The workspace that an output's first component names, unless a scratch has that name.
    pub(in crate::core) fn workspace_named(&self, name: &str) -> Option<&WorkspaceRecord> {
        let is_scratch = name == Output::DROP_BOX || self.scratch.iter().any(|dir| dir.name == name);
        self.options.workspaces.iter().find(|used| used.name == name && !is_scratch)
    }

    /// Whether an output's files are in a workspace.
    #[must_use]
    pub fn delivers_from_workspace(&self) -> bool {
        self.outputs.iter().any(|output| self.workspace_named(&output.scratch).is_some())
    }

    fn copy_with(&self, token: &str) -> Option<usize> {
        self.outputs
            .iter()
            .position(|output| output.copy.as_ref().is_some_and(|copy| copy.token == token && !token.is_empty()))
    }

    /// Returns the index that the next copy gets, if there is room for one.
    pub(super) fn free_index(&self) -> Option<usize> {
        let copies = || self.outputs.iter().enumerate().filter(|(_, output)| output.copy.is_some());
        if copies().count() < COPIES_MAX {
            return Some(self.outputs.len());
        }
        let is_free =
            |output: &OutputRecord| output.is_spent_copy() && !output.has_clone() && !output.is_periodic_copy();
        copies().filter(|(_, output)| is_free(output)).min_by_key(|(_, output)| output.serial()).map(|(at, _)| at)
    }

    /// Splits what `forebay job out` names into a scratch directory and a path below it.
    fn scratch_path(&self, text: &str) -> Result<(String, String), String> {
        let in_view = text.strip_prefix('/').and(text.split_once(&format!("/job/{}/", self.key.job)));
        let in_checkpoint = self.checkpoints().find_map(|(line, _)| {
            Some((line.scratch.clone(), text.split_once(&format!("{}/", self.fixed_scratch(line)))?.1.to_owned()))
        });
        let (scratch, path) = match in_view {
            _ if let Some(found) = in_checkpoint => found,
            Some((_, below)) => {
                let (scratch, path) = below.split_once('/').unwrap_or((below, ""));
                (scratch.to_owned(), path.to_owned())
            }
            None if text.starts_with('/') => {
                let below = |used: &WorkspaceRecord| {
                    Some((
                        used.name.clone(),
                        format!("{text}/").split_once(&format!("{}/", used.path.as_ref()?))?.1.to_owned(),
                    ))
                };
                let mut usable =
                    self.options.workspaces.iter().filter(|used| self.workspace_named(&used.name).is_some());
                usable.find_map(below).ok_or("it is not in the job's scratch or workspaces")?
            }
            None => {
                let parsed = ScratchPath::parse(text).map_err(without_code)?;
                let path = parsed.resolve(&substitutions(&self.seen)).map_err(|error| error.to_string())?;
                (Scratch::directory(parsed.scratch()), path)
            }
        };
        let is_own = [Output::DROP_BOX, crate::fs::CLONED_INPUTS].contains(&scratch.as_str());
        if is_own || self.scratch.iter().any(|dir| dir.name == scratch) || self.workspace_named(&scratch).is_some() {
            return Ok((scratch, path));
        }
        Err(format!("the job has no scratch directory '{scratch}'"))
    }

    fn requested_generation(&self, request: &OutRequest) -> Result<OutputRecord, String> {
        let named = (!request.path.is_empty()).then(|| self.scratch_path(&request.path)).transpose()?;
        let is_named = |line: &&OutputRecord| {
            named.as_ref().is_none_or(|(scratch, path)| {
                *scratch == line.scratch && path.trim_end_matches('/') == line.path.trim_end_matches('/')
            })
        };
        let mut copy = match self.checkpoints().map(|(line, _)| line).filter(is_named).collect::<Vec<_>>()[..] {
            [line] => OutputRecord { required: !request.wait, ..line.as_copy() },
            [] if self.has_checkpoint() => return Err(format!("no line has the directory {:?}", request.path)),
            [] => return Err("the job has no such line; add one as in '#FOREBAY checkpoint work:ckpt/ URL'".into()),
            _ => return Err("the job has several; name its directory".into()),
        };
        copy.checkpoint.iter_mut().for_each(|checkpoint| checkpoint.marker = None);
        Ok(copy)
    }

    /// Builds the output that a request stands for.
    fn requested_copy(&self, request: &OutRequest) -> Result<OutputRecord, Refusal> {
        let invalid = |what: &str, reason: String| Refusal {
            exit_code: 2,
            code: "E-DIR-VALUE".into(),
            text: format!("{what:?}: {reason}"),
        };
        if request.is_checkpoint {
            return self.requested_generation(request).map_err(|reason| invalid("checkpoint", reason));
        }
        let (scratch, path) = self.scratch_path(&request.path).map_err(|reason| invalid(&request.path, reason))?;
        let uri = Uri::parse(&request.destination).map_err(without_code);
        let uri = uri.and_then(|uri| uri.resolve(&substitutions(&self.seen)).map_err(|error| error.to_string()));
        let uri = uri.map_err(|reason| invalid(&request.destination, reason))?.to_string();
        if self.checkpoints().any(|(line, _)| line.uri.trim_end_matches('/') == uri.trim_end_matches('/')) {
            return Err(invalid(&uri, "it is the place of a checkpoint; use: forebay job checkpoint".into()));
        }
        let conflict = if request.overwrite { Conflict::Overwrite } else { Conflict::Fail };
        let mut output = OutputRecord::new(scratch, path, uri, When::Always);
        // A caller who waits learns of a mistake while the job can still correct it.
        output.required = !request.wait;
        (output.conflict, output.exclude) = (conflict, self.tmpdir_patterns(&output));
        Ok(output)
    }

    /// Makes `output` the job's newest copy, at `index`.
    pub(super) fn put_copy(
        &mut self,
        index: usize,
        mut output: OutputRecord,
        is_periodic: bool,
        confirmation: Confirmation,
        now: Millis,
    ) {
        self.resume_parked_copies(&output);
        self.stage_out.copies += 1;
        let line = self.outputs.iter().position(|line| line.copy.is_none() && line.has_place_of(&output));
        let line = line.map(|line| line as u32);
        output.copy = Some(CopyRecord {
            serial: self.stage_out.copies,
            line,
            is_periodic,
            at_ms: now,
            clone: CloneState::Wanted,
            confirmation,
            token: String::new(),
            is_overtaken: false,
            tries: 0,
            doubt: None,
        });
        output.state = OutputState::Selected;
        self.retries.retain(|retry| retry.slot.output() != Some(index as u32));
        match self.outputs.get_mut(index) {
            Some(old) => *old = output,
            None => self.outputs.push(output),
        }
    }

    /// Tries the parked copies to a place again, before `newer` goes there. They may have files that it lacks.
    pub(super) fn resume_parked_copies(&mut self, newer: &OutputRecord) {
        for older in self.outputs.iter_mut().filter(|it| it.has_undelivered_files() && it.has_place_of(newer)) {
            let needs_user =
                older.problem.as_ref().is_some_and(|it| ["E-OUT-CANCELLED", INCOMPLETE].contains(&&*it.code));
            if let Some(copy) = older.copy.as_mut().filter(|copy| !copy.is_overtaken && !needs_user) {
                // The task of the last try would only repeat its result.
                copy.tries += 1;
                (older.state, older.problem) = (OutputState::Selected, None);
            }
        }
    }

    /// Ends the failed copies that a delivered output has made obsolete. A retry would put older files in its place.
    pub(in crate::core) fn supersede_copies(&mut self, index: usize) {
        let Some(newer) = self.outputs.get(index).cloned() else { return };
        let place = |output: &OutputRecord| (output.scratch.clone(), output.path.trim_end_matches('/').to_owned());
        for older in
            self.outputs.iter_mut().filter(|older| older.serial() < newer.serial() && overlap(&older.uri, &newer.uri))
        {
            older.copy.iter_mut().for_each(|copy| copy.is_overtaken = true);
            if older.has_undelivered_files() || !older.has_place_of(&newer) {
                continue;
            }
            let has_failed = matches!(older.state, OutputState::Parked | OutputState::Dropped);
            // A periodic copy carries the failure of the one before it.
            if (has_failed || older.state == OutputState::Skipped)
                && (place(older) == place(&newer) || !older.has_clone())
            {
                (older.state, older.problem) = (OutputState::Skipped, None);
            }
        }
    }
}

impl Core {
    /// Checks that a copy can be taken now, and returns the number that it will have.
    pub fn may_copy(&self, record: &Record, request: &OutRequest) -> Result<u32, Refusal> {
        let job = record.key.job;
        let refusal = |code: &str, text: String| Refusal { exit_code: 2, code: code.into(), text };
        if let Some(index) = record.copy_with(&request.token) {
            return Ok(record.outputs[index].serial());
        }
        if !(Stage::Ready..=Stage::Running).contains(&record.stage) || !record.view.exists {
            let text = format!("job {job} is not running with a scratch; after its end, use: forebay job redirect");
            return Err(refusal("E-JOB-IDLE", text));
        }
        record.requested_copy(request)?;
        if record.free_index().is_none() {
            let text = format!("job {job} has {COPIES_MAX} undelivered copies; see: forebay job status {job}");
            return Err(Refusal { exit_code: 6, ..refusal("E-OUT-BUSY", text) });
        }
        Ok(record.stage_out.copies + 1)
    }

    pub(in crate::core) fn copy(&mut self, now: Millis, key: &JobKey, request: &OutRequest, effects: &mut Vec<Effect>) {
        if self.records.get(key).is_none_or(|record| self.may_copy(record, request).is_err()) {
            return;
        }
        self.touch(now, key, effects, |reconciler| {
            let record = &mut *reconciler.record;
            if let Some(index) = record.copy_with(&request.token) {
                return reconciler.caller_asked(index);
            }
            if let (Ok(output), Some(index)) = (record.requested_copy(request), record.free_index()) {
                let confirmation = if request.token.is_empty() { Confirmation::Stored } else { Confirmation::ByCaller };
                record.put_copy(index, output, false, confirmation, now);
                record.outputs[index].copy.iter_mut().for_each(|copy| copy.token.clone_from(&request.token));
            }
        });
    }

    /// Returns how far a copy has come; `None` if the record no longer has it.
    #[must_use]
    pub fn copy_status(&self, record: &Record, serial: u32) -> Option<CopyStatus> {
        let index = record.outputs.iter().position(|output| output.serial() == serial)?;
        let output = &record.outputs[index];
        let copy = output.copy.as_ref()?;
        Some(CopyStatus {
            needs_caller: output.is_unconfirmed() && (output.has_clone() || copy.token.is_empty()),
            is_cloned: copy.clone != CloneState::Wanted && copy.confirmation == Confirmation::Stored,
            is_over: output.state != OutputState::Selected,
            is_parked: output.has_undelivered_files(),
            output: status::output_status(record, &self.live, index),
        })
    }

    /// The next queued transfer. Two jobs that overwrite one place at once would leave a mixture, so they take turns.
    pub(in crate::core) fn next_transfer(&self) -> Option<(JobKey, Slot)> {
        let output = |(key, slot): &(JobKey, Slot)| match slot {
            Slot::Export(index) => self.records.get(key)?.outputs.get(*index as usize),
            _ => None,
        };
        let running: Vec<&OutputRecord> = self.live.transfers.keys().filter_map(output).collect();
        let collides = |next: &OutputRecord| {
            running
                .iter()
                .any(|it| [it.conflict, next.conflict].contains(&Conflict::Overwrite) && overlap(&it.uri, &next.uri))
        };
        self.live.next_transfer(|id| !output(id).is_some_and(collides))
    }
}

impl Reconciler<'_> {
    /// Takes the periodic copies that are due, and advances all copies.
    pub(in crate::core) fn copies(&mut self) {
        let is_moving = self.is_replaced() && self.record.owns_job_id_view();
        if !self.record.view.exists || self.record.stage > Stage::Outgoing || is_moving {
            return;
        }
        for index in 0..self.record.outputs.len() {
            if self.record.outputs[index].state == OutputState::Selected {
                self.confirm(index);
            }
            self.refuse_if_in_doubt(index);
            self.skip_if_cancelled(index);
            self.copy_if_due(index);
        }
        for index in 0..self.record.outputs.len() {
            let output = &self.record.outputs[index];
            if output.is_spent_copy() && output.has_clone() {
                self.want(Slot::RemoveClone(index as u32));
            }
        }
        for index in 0..self.record.outputs.len() {
            let output = &self.record.outputs[index];
            if output.copy.is_some() && output.state == OutputState::Selected {
                self.want_export(index);
            }
        }
    }

    /// The clone stays, so that a retry delivers the files as they were.
    fn refuse_if_in_doubt(&mut self, index: usize) {
        let OutputRecord { state: OutputState::Selected, copy: Some(copy), .. } = &mut self.record.outputs[index]
        else {
            return;
        };
        if copy.confirmation == Confirmation::Stored
            && let Some(problem) = copy.doubt.take()
        {
            self.output_refused(index as u32, problem);
        }
    }

    /// `forebay job cancel` parks every transfer, but no retry resumes a periodic copy.
    fn skip_if_cancelled(&mut self, index: usize) {
        let output = &mut self.record.outputs[index];
        // The reply to a clone in flight drives the record again.
        if output.is_periodic_copy()
            && output.state == OutputState::Parked
            && !self.live.runs(&self.record.key, Slot::Clone(index as u32))
        {
            output.assume_clone();
            (output.state, output.problem) = (OutputState::Skipped, None);
        }
    }

    /// Requests the next step of a selected output.
    pub(in crate::core) fn want_export(&mut self, index: usize) {
        let output = &self.record.outputs[index];
        if output.copy.as_ref().is_some_and(|copy| copy.clone != CloneState::Made) {
            if !self.awaits_space() {
                self.want(Slot::Clone(index as u32));
            }
            return;
        }
        let goes_first = |other: &OutputRecord| {
            other.state == OutputState::Selected && other.serial() < output.serial() && overlap(&other.uri, &output.uri)
        };
        let is_in_doubt = output.copy.as_ref().is_some_and(|copy| copy.doubt.is_some());
        if !output.is_unconfirmed() && !is_in_doubt && !self.record.outputs.iter().any(goes_first) {
            self.want(Slot::Export(index as u32));
        }
    }

    /// Whether an attempt has ended, and a clone that it has no use for still takes quota that its last ones may need.
    fn awaits_space(&self) -> bool {
        let frees_space = |(slot, _): &(Slot, u64)| match slot {
            Slot::Clone(index) => self.record.outputs.get(*index as usize).is_some_and(OutputRecord::is_unconfirmed),
            slot => matches!(slot, Slot::RemoveClone(_)),
        };
        self.record.stage > Stage::Running && self.live.running(&self.record.key).iter().any(frees_space)
    }

    /// Each line with `every=` has one periodic copy at a time. The next is taken when that one is over.
    fn copy_if_due(&mut self, line: usize) {
        let record = &*self.record;
        let Some(every_ms) = record.outputs[line].every_ms.filter(|_| record.stage == Stage::Running) else { return };
        let is_of_line = |output: &OutputRecord| {
            output.copy.as_ref().is_some_and(|copy| copy.is_periodic && copy.line == Some(line as u32))
        };
        let index = record.outputs.iter().position(is_of_line).unwrap_or(record.outputs.len());
        let last = record.outputs.get(index);
        let is_busy = self.live.running(&record.key).iter().any(|(slot, _)| slot.output() == Some(index as u32));
        if is_busy || last.is_some_and(|last| !last.is_spent_copy() || last.has_clone()) {
            return;
        }
        let taken_ms = last.and_then(|last| last.copy.as_ref()).map_or(0, |copy| copy.at_ms);
        let checkpoint = record.outputs[line].checkpoint.as_ref();
        let pause_ms = if let Some(since_ms) = checkpoint.and_then(|it| it.busy_since_ms) {
            every_ms.min(BUSY_RETRY_MS.max(taken_ms.saturating_sub(since_ms) / 10))
        } else if last.and_then(|last| last.problem.as_ref()).is_some_and(|problem| problem.code == "E-OUT-COPY") {
            // The job may save at the same interval, so that each copy would meet a save.
            every_ms.min(BUSY_FOR_MS)
        } else {
            every_ms
        };
        let due_ms = taken_ms.max(record.since_ms).saturating_add(pause_ms);
        if self.now < due_ms {
            return self.wake_at(due_ms);
        }
        // An earlier failure stays visible until a copy succeeds.
        let problem = last.and_then(|last| last.problem.clone());
        let mut copy = OutputRecord { required: false, problem, ..record.outputs[line].as_copy() };
        // So does the last generation.
        if let (Some(checkpoint), Some(last)) = (&mut copy.checkpoint, last) {
            (checkpoint.saved, copy.committed) = (last.generation(), last.committed);
        }
        let confirmation = if checkpoint.is_some_and(|it| it.marker.is_none()) {
            Confirmation::BySlurm(self.now)
        } else {
            Confirmation::Stored
        };
        self.record.put_copy(index, copy, true, confirmation, self.now);
    }

    /// A checkpoint's saves are judged by their files instead, so that a trainer can save again after a full scratch.
    pub(in crate::core) fn cloned(&mut self, index: u32, reports: &BTreeMap<String, PathReport>) {
        let doubt = lost_work(reports).or_else(|| failed_call(reports, &self.record.marks()));
        if let Some(OutputRecord { copy: Some(copy), checkpoint: None, .. }) =
            self.record.outputs.get_mut(index as usize)
        {
            copy.doubt = doubt;
        }
        self.set_clone(index, CloneState::Made);
    }

    pub(in crate::core) fn set_clone(&mut self, index: u32, state: CloneState) {
        if let Some(copy) = self.record.outputs.get_mut(index as usize).and_then(|output| output.copy.as_mut()) {
            copy.clone = state;
            if let Confirmation::BySlurm(cloned_ms) = &mut copy.confirmation {
                *cloned_ms = self.now;
            }
        }
        if let Some(line) = self.record.line_of(index as usize).filter(|_| state == CloneState::Made) {
            line.busy_since_ms = None;
        }
    }

    /// Handles files that cannot be cloned. There is nothing to park.
    pub(in crate::core) fn clone_refused(&mut self, index: u32, problem: Problem) {
        let Some(copy) = self.record.outputs.get_mut(index as usize).and_then(|output| output.copy.as_mut()) else {
            return;
        };
        // A retry is its user's own decision.
        copy.confirmation = Confirmation::Stored;
        let may_skip = self.may_skip_generation(index as usize, &problem);
        let output = &mut self.record.outputs[index as usize];
        if output.is_periodic_copy() && problem.class != FaultClass::User {
            output.assume_clone();
        }
        (output.state, output.problem) = match output.is_periodic_copy() && problem.code == NO_PATH {
            // The job has not written anything new yet.
            true => (OutputState::Skipped, None),
            false if may_skip => (OutputState::Skipped, output.problem.take()),
            false => (OutputState::Dropped, Some(problem)),
        };
    }
}

#[cfg(test)]
#[path = "copies_tests.rs"]
mod tests;
