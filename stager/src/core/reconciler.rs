//! Reconciles one record: decides what must happen next and requests those effects.
//!
//! After any change, [`Reconciler::drive`] derives the wanted effects from the record alone. It skips effects that are in
//! flight or backing off after a failure. Lost replies, duplicate replies and restarts therefore all converge on the
//! same state.

use forebay_control::node::FaultClass;
use forebay_control::stager::Problem;
use forebay_control::view::ControlFile;
use forebay_types::Backoff;

use crate::core::actions;
use crate::core::datasets::Catalog;
use crate::core::effect::{Effect, EffectId, Slot};
use crate::core::ids::Millis;
use crate::core::live::VolatileState;
use crate::core::policy::Policy;
use crate::core::record::{HISTORY_MAX, Record, Retry, Stage};
use crate::core::stages::plan::user_problem;

/// One reconciliation pass over a record, with the state that it needs.
pub(crate) struct Reconciler<'a> {
    pub now: Millis,
    pub policy: &'a Policy,
    pub catalog: &'a Catalog,
    pub record: &'a mut Record,
    pub live: &'a mut VolatileState,
    pub effects: &'a mut Vec<Effect>,
    pub wake: Option<Millis>,
}

impl Reconciler<'_> {
    /// Advances the record as far as possible and requests all effects that are due.
    pub fn drive(&mut self) {
        self.live.unqueue(&self.record.key);
        self.wake = None;
        loop {
            let before = (self.record.stage, self.record.attempt);
            self.follow_slurm();
            self.copies();
            match self.record.stage {
                Stage::New => {}
                Stage::Resolving => self.resolving(),
                Stage::Admitted => self.admitted(),
                Stage::Staging => self.staging(),
                Stage::Ready => self.ready(),
                Stage::Bound | Stage::Running => {}
                Stage::Flushing => self.flushing(),
                Stage::Sealed => self.sealed(),
                Stage::Outgoing => self.outgoing(),
                Stage::Done | Stage::Cancelling => self.releasing(),
                Stage::Closed => self.closed(),
            }
            self.relieve();
            self.note_phase();
            if before == (self.record.stage, self.record.attempt) {
                break;
            }
        }
        self.follow_added_input();
        self.follow_datasets();
        if self.record.hold.wanted {
            self.want(Slot::Hold);
        }
        self.control_files();
        self.comment();
        self.reclaim_hold();
        self.remove_note();
        self.notify();
        self.note_phase();
        self.live.set_wake(&self.record.key, self.wake);
    }

    /// Moves the record to `stage`.
    pub fn enter(&mut self, stage: Stage) {
        if self.record.stage != stage {
            self.record.stage = stage;
            self.record.since_ms = self.now;
            self.note_phase();
        }
    }

    fn note_phase(&mut self) {
        let phase = self.record.phase();
        if self.record.history.last().is_none_or(|(_, last)| *last != phase) {
            if self.record.history.len() >= HISTORY_MAX {
                self.record.history.remove(1);
            }
            self.record.history.push((self.now, phase));
        }
    }

    /// Schedules another pass over the record, no later than `at`.
    pub fn wake_at(&mut self, at: Millis) {
        self.wake = Some(self.wake.map_or(at, |wake| wake.min(at)));
    }

    /// Requests an effect, unless it is in flight or backing off. Transfers are queued instead of started.
    pub fn want(&mut self, slot: Slot) {
        if self.live.runs(&self.record.key, slot) || (slot.is_for_slurm() && self.is_replaced()) {
            return;
        }
        if let Some(retry) = self.record.retries.iter().find(|retry| retry.slot == slot)
            && retry.at_ms > self.now
        {
            return self.wake_at(retry.at_ms);
        }
        let id = (self.record.key.clone(), slot);
        if slot.is_transfer() {
            self.live.queue.insert(id, (self.record.since_ms, self.record.seen.uid));
            return;
        }
        self.perform(slot);
    }

    /// Requests an effect immediately.
    pub fn perform(&mut self, slot: Slot) {
        let key = self.record.key.clone();
        let Some(action) = actions::action_of(self.record, slot, self.live, self.policy, self.now) else { return };
        let generation = self.record.generation;
        self.live.in_flight.insert((key.clone(), slot), generation);
        let id = EffectId { key, generation, slot };
        self.effects.push(Effect::Perform { id, action: Box::new(action) });
    }

    /// Invalidates all effects in flight by starting a new generation, and cancels their tasks.
    pub fn abandon(&mut self) {
        for (slot, generation) in self.live.running(&self.record.key) {
            if slot.is_task() && generation == self.record.generation {
                let id = EffectId { key: self.record.key.clone(), generation, slot };
                self.effects.push(Effect::CancelTask(id));
            }
        }
        self.record.generation += 1;
        self.record.retries.clear();
    }

    /// Handles a failed effect. A user error blocks the job or parks the output; other errors are retried with backoff.
    pub fn failed(&mut self, slot: Slot, problem: Problem) {
        if problem.class == FaultClass::User {
            self.record.retries.retain(|retry| retry.slot != slot);
            return self.refused(slot, problem);
        }
        let old = self.record.retries.iter().position(|retry| retry.slot == slot);
        let old = old.map(|at| self.record.retries.remove(at));
        let tries = old.as_ref().map_or(0, |retry| retry.tries).saturating_add(1);
        let since_ms = old.map_or(self.now, |retry| retry.since_ms);
        let is_output = matches!(slot, Slot::Export(_) | Slot::Clone(_));
        let (first, longest) = if is_output { self.policy.out_backoff_ms } else { self.policy.backoff_ms };
        let pause = Backoff::from_millis(first, longest).after(tries - 1).pause_ms().max(1);
        let waited = self.now.saturating_sub(since_ms);
        if slot.stages_in() && (waited >= self.policy.give_up_ms || tries >= self.policy.tries) {
            let text = format!("{} (tried {tries} times in {} s)", problem.text, waited / 1000);
            let remedy = format!("ask the operator, then: forebay job retry {}", self.record.key.job);
            return self.refused(slot, user_problem("E-STAGE-GIVEUP", text, remedy));
        }
        if is_output && (waited >= self.policy.park_after_ms || tries >= self.policy.out_tries) {
            return self.refused(slot, problem);
        }
        self.record.retries.push(Retry { slot, tries, since_ms, at_ms: self.now + pause, problem });
    }

    /// Handles a failure that persists until the user or the operator fixes something.
    fn refused(&mut self, slot: Slot, problem: Problem) {
        match slot {
            Slot::Export(index) => self.output_refused(index, problem),
            Slot::Clone(index) => self.clone_refused(index, problem),
            slot if self.record.awaits(slot) => self.input_refused(slot, problem),
            slot if slot.stages_in() && self.record.before_ready() => self.input_refused(slot, problem),
            // The user cannot fix the rest. Effects that would be requested again at once are retried after the maximum
            // backoff; failures of status files and the like are ignored.
            Slot::Control(ControlFile::Attach)
            | Slot::Comment
            | Slot::UserComment
            | Slot::RemoveClone(_)
            | Slot::Remove
            | Slot::Aside
            | Slot::Dataset(_)
            | Slot::DropHold(_)
            | Slot::Nodes
            | Slot::Release
            | Slot::Hold
            | Slot::Requeue
            | Slot::CancelJob => {
                let at_ms = self.now + self.policy.backoff_ms.1;
                self.record.retries.push(Retry { slot, tries: 1, since_ms: self.now, at_ms, problem });
            }
            _ => {}
        }
    }
}
