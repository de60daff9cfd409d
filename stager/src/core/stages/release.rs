//! The last stages: dropping holds, removing the view and deleting the record. No other module removes a job's data.

use forebay_control::node::FaultClass;
use forebay_control::stager::Problem;

use crate::core::effect::{Effect, Slot};
use crate::core::reconciler::Reconciler;
use crate::core::record::{InputRecord, OutputState, Stage};

/// How often a delivered path is tried to be evicted. A hold of the job itself ends within moments.
const EVICT_TRIES: u32 = 5;

impl Reconciler<'_> {
    /// Drops the job's hold on an input's dataset or snapshot, once no effect in flight can set the hold again.
    pub(in crate::core) fn want_drop(&mut self, index: u32) {
        let Some(input) = self.record.inputs.get(index as usize) else { return };
        if input.may_hold() && !self.live.runs(&self.record.key, Slot::Dataset(index)) {
            self.want(Slot::DropHold(index));
        }
    }

    /// Takes the end of an output's eviction. The results are delivered, so a failure is only a warning.
    pub(in crate::core) fn output_evicted(&mut self, index: u32, failure: Option<Problem>) {
        let slot = Slot::EvictOutput(index);
        let tries = self.record.retries.iter().find(|retry| retry.slot == slot).map_or(1, |retry| retry.tries + 1);
        if let Some(problem) = failure.as_ref().filter(|it| it.class != FaultClass::User && tries < EVICT_TRIES) {
            return self.failed(slot, problem.clone());
        }
        self.record.retries.retain(|retry| retry.slot != slot);
        let Some(output) = self.record.outputs.get_mut(index as usize) else { return };
        output.evicted = Some(true);
        self.record.warnings.extend(failure.map(|problem| {
            let text = format!("{} is delivered, but stays hot: {}", output.path, problem.text);
            super::plan::user_problem("W-OUT-EVICT", text, "run forebay fs evict later")
        }));
    }

    pub(in crate::core) fn releasing(&mut self) {
        for index in 0..self.record.inputs.len() as u32 {
            self.want_drop(index);
        }
        if self.record.inputs.iter().any(InputRecord::may_hold) {
            return;
        }
        if !self.view_can_stay() {
            return;
        }
        let is_due = |it: &crate::core::OutputRecord| it.evicted == Some(false) && it.state == OutputState::Committed;
        if let Some(index) = self.record.outputs.iter().position(is_due) {
            return self.want(Slot::EvictOutput(index as u32));
        }
        let remove_at = self.record.stage_out.remove_at_ms.unwrap_or(self.now);
        if self.now < remove_at {
            return self.wake_at(remove_at);
        }
        if !self.record.view.begun {
            return self.enter(Stage::Closed);
        }
        // A release in flight could still start the job, which would then need its view.
        let needs = |slot: &Slot| slot.uses_view() || *slot == Slot::Release;
        if !self.live.running(&self.record.key).iter().any(|(slot, _)| needs(slot)) {
            self.want(Slot::Remove);
        }
    }

    pub(in crate::core) fn closed(&mut self) {
        let over_at = self.record.since_ms.saturating_add(self.policy.closed_keep_ms);
        if self.now < over_at {
            return self.wake_at(over_at);
        }
        self.effects.push(Effect::Forget(self.record.key.clone()));
    }
}
