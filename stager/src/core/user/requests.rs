//! User requests: `forebay job retry` and `forebay job cancel`.

use forebay_control::stager::Refusal;

use crate::core::Core;
use crate::core::datasets::UPSTREAM;
use crate::core::effect::Effect;
use crate::core::ids::{JobKey, Millis};
use crate::core::reconciler::Reconciler;
use crate::core::record::{OutputState, Record, Stage};
use crate::core::stages::plan::user_problem;

fn refusal(exit_code: u8, code: &str, text: String) -> Refusal {
    Refusal { exit_code, code: code.into(), text }
}

impl Core {
    /// Checks that the job has something to retry.
    pub fn may_retry(&self, record: &Record) -> Result<(), Refusal> {
        let job = record.key.job;
        if record.stage == Stage::New {
            let text = format!(
                "job {job}: its directives can no longer be changed; scancel {job}, correct them, submit again"
            );
            return Err(refusal(2, "E-RETRY-SCRIPT", text));
        }
        let stuck_in = record.before_ready() && (record.blocked.is_some() || !record.retries.is_empty());
        let stuck_out =
            record.stage == Stage::Outgoing && (record.stage_out.parked_ms.is_some() || !record.retries.is_empty());
        let lost = record.stage == Stage::Done
            && self.has_scratch(record)
            && record.outputs.iter().any(|output| {
                (output.state == OutputState::Dropped && output.checkpoint.is_none())
                    || record.skipped_for_ending(output)
            });
        let waits = record.waits_for_delivery() && self.live.delays.contains_key(&record.key);
        if stuck_in
            || stuck_out
            || lost
            || !self.retriable_generations(record).is_empty()
            || waits
            || (record.attachable() && record.has_failed_copy())
        {
            return Ok(());
        }
        Err(refusal(2, "E-RETRY-NOTHING", format!("job {job} has nothing to retry (it is {:?})", record.stage)))
    }

    /// Checks that the job has a stage-in or stage-out to cancel.
    pub fn may_cancel(&self, record: &Record) -> Result<(), Refusal> {
        if record.before_ready() || record.stage == Stage::Outgoing {
            return Ok(());
        }
        let job = record.key.job;
        let text =
            format!("job {job} is {:?}: no data is being moved for it; scancel {job} cancels the job", record.stage);
        Err(refusal(2, "E-CANCEL-NOTHING", text))
    }

    pub(in crate::core) fn retry(&mut self, now: Millis, key: &JobKey, effects: &mut Vec<Effect>) {
        if let Some(record) = self.records.get(key).filter(|record| self.may_retry(record).is_ok()) {
            let generations = self.retriable_generations(record);
            self.touch(now, key, effects, |reconciler| {
                generations.into_iter().for_each(|index| reconciler.record.outputs[index].state = OutputState::Parked);
                reconciler.try_again();
            });
        }
    }

    pub(in crate::core) fn cancel(&mut self, now: Millis, key: &JobKey, effects: &mut Vec<Effect>) {
        if self.records.get(key).is_some_and(|record| self.may_cancel(record).is_ok()) {
            self.touch(now, key, effects, |reconciler| reconciler.withdraw());
        }
    }
}

impl Reconciler<'_> {
    fn try_again(&mut self) {
        self.record.upstream.ignored |= self.record.waits_for_delivery();
        self.try_again_with(None);
    }

    /// Tries again what has failed. Of the outputs that were skipped, it delivers `only` this one, or else all.
    pub(in crate::core) fn try_again_with(&mut self, only: Option<usize>) {
        self.abandon();
        self.record.round += 1;
        if self.record.before_ready() {
            // Other jobs may have begun to write its sources meanwhile, unless its user has just accepted them.
            let blocked = self.record.blocked.take();
            let accepts = blocked.is_some_and(|problem| problem.code == UPSTREAM);
            // A job with a checkpoint must wait for its turn again.
            self.record.upstream.done &= accepts && self.record.checkpoints().next().is_none();
            self.record.upstream.accepted = accepts && !self.record.upstream.done;
            self.record.stage_in.withdrawn = false;
            self.record.stage_in.cancelled_for = None;
            self.record.stage_in.wait_since_ms = self.now;
            self.record.stage_in.restage = true;
            return self.enter(Stage::Resolving);
        }
        // Skipped outputs are selected only in `Done`, once all others are settled. Retrying a parked or missing log
        // must not also publish results that may be bad.
        let has_failure = self
            .record
            .outputs
            .iter()
            .any(|output| output.state == OutputState::Dropped && output.checkpoint.is_none());
        for index in 0..self.record.outputs.len() {
            let output = &self.record.outputs[index];
            let is_meant =
                only.map_or(!has_failure || self.record.skipped_for_unknown_ending(output), |it| it == index);
            if self.record.stage == Stage::Done && is_meant && self.record.skipped_for_ending(output) {
                self.record.outputs[index].state = OutputState::Selected;
            }
        }

        for output in self.record.outputs.iter_mut().filter(|output| output.can_be_retried()) {
            output.state = OutputState::Selected;
            output.problem = None;
        }
        if self.record.stage < Stage::Outgoing {
            return;
        }
        self.record.stage_out.parked_ms = None;
        self.record.stage_out.remove_at_ms = None;
        self.enter(Stage::Outgoing);
    }

    /// Cancels the job's transfers. The data that the job wrote is kept.
    fn withdraw(&mut self) {
        self.abandon();
        let job = self.record.key.job;
        let remedy = format!("forebay job retry {job} resumes, scancel {job} ends the job");
        if self.record.before_ready() {
            self.record.stage_in.withdrawn = true;
            self.record.blocked.get_or_insert(user_problem("E-STAGE-CANCELLED", "staging was cancelled", remedy));
            return;
        }
        let moving = |state| state == OutputState::Selected;
        for output in self.record.outputs.iter_mut().filter(|output| moving(output.state)) {
            output.state = OutputState::Parked;
            output.problem = Some(user_problem("E-OUT-CANCELLED", "copying was cancelled", remedy.clone()));
        }
    }
}
