//! The stages from ready to flushed, which follow the job's state in Slurm.

use std::collections::BTreeMap;

use forebay_control::node::PathReport;
use forebay_directive::When;

use crate::core::effect::{NodeMark, Slot};
use crate::core::reconciler::Reconciler;
use crate::core::record::{NodeRecord, OutputRecord, OutputState, Record, Stage};
use crate::core::slurm::slurm_job::{Ending, SlurmJob, SlurmState};

impl Record {
    /// Updates the record from the job's entry in Slurm's list.
    pub(in crate::core) fn observe(&mut self, job: &SlurmJob) {
        self.missing_since_ms = None;
        let mut job = job.clone();
        // Slurm (22.05) raises the restart count as soon as a requeue is requested, but changes the submit time only
        // when the last node is free. Until then the count is one ahead of the attempt that the entry describes.
        if job.leaves_its_nodes() && job.submit_s == self.seen.submit_s {
            job.restart = job.restart.min(self.next_attempt.unwrap_or(self.attempt));
        }
        if job.restart > self.next_attempt.unwrap_or(self.attempt) {
            self.next_attempt = Some(job.restart);
        }
        self.upstream.parents.extend(job.parents());
        self.upstream.ok_parents.extend(job.ok_parents());
        self.upstream.follows_task |= job.dependency.contains("aftercorr");
        self.note_lost_start(&job);
        self.note_release(&job);
        self.note_hold(&job);
        if job.restart == self.attempt {
            let has_nodes = job.state.on_nodes() || (job.state.ending().is_some() && !job.nodes.is_empty());
            self.run.started |= has_nodes;
        }
        self.seen = job;
    }

    /// Whether the stager still has to learn how this attempt ends.
    pub(in crate::core) fn awaits_ending(&self) -> bool {
        self.stage <= Stage::Running || (self.stage == Stage::Flushing && self.run.ending.is_none())
    }

    /// Whether the output was skipped only because the job's ending is unknown.
    pub(in crate::core) fn skipped_for_unknown_ending(&self, output: &OutputRecord) -> bool {
        let exportable = output.probed.is_some() && output.when != When::Requeue && output.checkpoint.is_none();
        self.run.ending == Some(Ending::Unknown) && output.state == OutputState::Skipped && exportable
    }

    /// Whether the job has asked for an output, and it was skipped because the job did not succeed.
    pub(in crate::core) fn skipped_for_ending(&self, output: &OutputRecord) -> bool {
        let has_failed = self.run.ending.is_some_and(|ending| !matches!(ending, Ending::Success | Ending::Requeue));
        let is_result = output.when == When::Success && output.probed.is_some();
        (has_failed && is_result && output.state == OutputState::Skipped) || self.skipped_for_unknown_ending(output)
    }

    fn wants_requeue_outputs(&self) -> bool {
        self.has_checkpoint() || self.outputs.iter().any(|output| output.when == When::Requeue)
    }
}

impl Reconciler<'_> {
    /// Advances the record to match the job's state in Slurm.
    pub(in crate::core) fn follow_slurm(&mut self) {
        if self.record.missing_since_ms.is_some() {
            return self.follow_missing();
        }
        if let Some(next) = self.record.next_attempt {
            return self.follow_requeue(next);
        }
        if self.follow_grace() {
            return;
        }
        let state = self.record.seen.state;
        let stage = self.record.stage;
        if stage <= Stage::Running && state.ending().is_some() {
            return self.attempt_ended(state.ending());
        }
        match (stage, state) {
            (Stage::Ready, SlurmState::Configuring) => self.enter(Stage::Bound),
            (Stage::Ready | Stage::Bound, SlurmState::Running | SlurmState::Suspended) => self.enter(Stage::Running),
            (Stage::Ready | Stage::Bound | Stage::Running, SlurmState::Completing) => self.attempt_ended(None),
            (Stage::Flushing, _) if self.record.run.ending.is_none() => {
                if let Some(ending) = state.ending() {
                    self.learn_ending(ending);
                }
            }
            _ => {}
        }
    }

    /// Handles a job that has left its nodes, or has ended without ever getting any.
    fn attempt_ended(&mut self, ending: Option<Ending>) {
        self.abandon();
        self.record.blocked = None;
        self.record.hold.held = false;
        self.record.hold.wanted = false;
        // A job that was ready can have run, ended and been forgotten while the stager was stopped.
        let unobserved = self.record.stage == Stage::Ready && ending == Some(Ending::Unknown);
        if !self.record.run.started && !self.record.run.resumed && !unobserved && self.record.stage_out.copies == 0 {
            return self.enter(Stage::Cancelling);
        }
        self.enter(Stage::Flushing);
        if let Some(ending) = ending {
            self.learn_ending(ending);
        }
    }

    fn learn_ending(&mut self, ending: Ending) {
        self.record.run.ending = Some(ending);
        self.record.run.ended_ms = Some(self.now);
        self.record.run.nodes_read_ms = None;
    }

    /// Handles a job that is missing from Slurm's list. After a timeout its ending is unknown, never a success.
    fn follow_missing(&mut self) {
        let Some(since) = self.record.missing_since_ms else { return };
        let touched = self.record.run.started || self.record.run.resumed || self.record.stage == Stage::Ready;
        if !self.record.awaits_ending() {
            return;
        }
        let wait_limit = if self.is_replaced() {
            0
        } else if touched {
            self.policy.unknown_after_ms
        } else {
            self.policy.gone_after_ms
        };
        let over_at = since.saturating_add(wait_limit);
        if self.now < over_at {
            return self.wake_at(over_at);
        }
        if self.record.stage == Stage::Flushing {
            self.learn_ending(Ending::Unknown);
        } else {
            self.attempt_ended(Some(Ending::Unknown));
        }
    }

    /// Handles a requeue: Slurm has given the job a new attempt.
    fn follow_requeue(&mut self, next: u32) {
        match self.record.stage {
            Stage::New | Stage::Resolving | Stage::Admitted | Stage::Staging => {
                self.record.next_attempt = None;
                self.record.attempt = next;
                self.record.run.started = false;
                // Create the view again for the new attempt number. Its contents are kept.
                if self.record.stage == Stage::Staging {
                    self.record.view.exists = false;
                    self.enter(Stage::Admitted);
                }
            }
            // Wait for the release in flight, or it would race with the hold that the requeue outputs need.
            Stage::Ready if self.live.runs(&self.record.key, Slot::Release) => {}
            // Includes `Ready`, because an attempt may start and end between two polls.
            Stage::Ready | Stage::Bound | Stage::Running => {
                self.record.run.started = true;
                if !self.record.wants_requeue_outputs() {
                    return self.begin_attempt(next);
                }
                self.record.hold.wanted = !self.record.seen.held_by_admin();
                self.enter(Stage::Flushing);
                self.learn_ending(Ending::Requeue);
            }
            Stage::Flushing if self.record.run.ending != Some(Ending::Requeue) => {
                if !self.record.wants_requeue_outputs() {
                    return self.begin_attempt(next);
                }
                self.record.hold.wanted = !self.record.seen.held_by_admin();
                self.learn_ending(Ending::Requeue);
            }
            Stage::Flushing | Stage::Sealed => {}
            Stage::Outgoing => self.record.hold.wanted |= !self.record.hold.held && !self.record.seen.held,
            Stage::Done | Stage::Closed | Stage::Cancelling => self.stage_again(next),
        }
    }

    /// Starts the next attempt with the scratch that the last one left. The inputs are still staged and held.
    pub(in crate::core) fn begin_attempt(&mut self, next: u32) {
        self.abandon();
        self.reset_attempt(next);
        if self.record.has_checkpoint() {
            self.record.stage_in.wait_since_ms = self.now;
            return self.enter(Stage::Staging);
        }
        self.settle_hold();
        self.enter(Stage::Ready);
    }

    fn reset_attempt(&mut self, next: u32) {
        let record = &mut *self.record;
        record.run.resumed |= record.run.started;
        record.attempt = next;
        record.next_attempt = None;
        record.run.started = record.seen.restart == next && record.seen.state.on_nodes();
        record.run.nodes.clear();
        (record.space.was_limited, record.space.grace) = (false, None);
        if record.space.pushback == super::relief::Pushback::Requeued {
            record.space.pushback = Default::default();
        }
        record.forget_restores();
        record.run.nodes_read_ms = None;
        record.run.ended_ms = None;
        record.run.ending = None;
        record.stage_out.parked_ms = None;
        record.stage_out.remove_at_ms = None;
        record.outputs.retain(|output| !output.is_drop_box_check());
        record.stage_out.eviction = Default::default();
        for output in record.outputs.iter_mut().filter(|output| output.copy.is_none()) {
            output.state = OutputState::Waiting;
            output.committed = None;
            output.problem = None;
            output.evicted = output.evicted.map(|_| false);
        }
    }

    /// Restarts staging for a job that was requeued after its holds were dropped.
    fn stage_again(&mut self, next: u32) {
        let busy = |slot: &Slot| matches!(slot, Slot::Remove | Slot::DropHold(_) | Slot::Release);
        if self.live.running(&self.record.key).iter().any(|(slot, _)| busy(slot)) {
            return;
        }
        self.abandon();
        let scratch_left = self.record.stage == Stage::Done && self.record.view.exists;
        self.reset_attempt(next);
        self.record.run.resumed &= scratch_left;
        self.record.outputs.retain(|output| output.copy.is_none());
        self.record.round += 1;
        (self.record.stage_in.restage, self.record.upstream.done) = (true, false);
        self.record.stage_in.withdrawn = false;
        self.record.hold.wanted = self.record.seen.state == SlurmState::Pending && !self.record.seen.held;
        self.record.stage_in.wait_since_ms = self.now;
        self.enter(Stage::Resolving);
    }

    /// Stages a pending job again that `scontrol update` has given a new parent, whose outputs may be its inputs.
    pub(in crate::core) fn await_new_parent(&mut self) {
        let record = &*self.record;
        if record.upstream.done
            && record.stage <= Stage::Ready
            && record.blocked.is_none()
            && record.seen.state == SlurmState::Pending
        {
            self.abandon();
            let record = &mut *self.record;
            (record.round, record.stage_in.restage, record.upstream.done) = (record.round + 1, true, false);
            record.hold.wanted |= !record.seen.held;
            self.enter(Stage::Resolving);
        }
    }

    /// Clears the state of the inputs, so that they are probed and held again.
    pub(in crate::core) fn reset_inputs(&mut self) {
        (self.record.view.exists, self.record.space.reserved, self.record.space.yielded) = (false, false, false);
        self.record.forget_restores();
        self.record.inputs.retain(|input| !input.is_added);
        self.record.options.workspaces.iter_mut().for_each(|workspace| workspace.path = None);
        self.record.inputs.retain(|input| !input.is_workspace);
        for input in &mut self.record.inputs {
            (input.probed, input.link, input.is_earlier) = (None, None, false);
            input.unpin_generation();
            (input.dataset, input.snapshot) = (None, None);
            input.inode = None;
            input.imported = None;
            (input.hot, input.streamed, input.cloned) = (false, false, false);
            input.dropped = false;
            input.skipped = None;
        }
    }

    /// Waits until every node that attached the attempt has flushed, or the flush budget has run out.
    pub(in crate::core) fn flushing(&mut self) {
        let (Some(ended), Some(_)) = (self.record.run.ended_ms, self.record.run.ending) else { return };
        // A view moves aside only after its nodes have flushed, and none can attach it there.
        if !self.record.view.exists || self.record.view.aside {
            return self.enter(Stage::Sealed);
        }
        if let Some(read) = self.record.run.nodes_read_ms {
            let over_at = ended.saturating_add(self.policy.flush_budget_ms);
            if self.record.run.nodes.iter().all(|node| node.detached) || self.now >= over_at {
                return self.flushed();
            }
            let again_at = read.saturating_add(self.policy.flush_poll_ms).min(over_at);
            if self.now < again_at {
                return self.wake_at(again_at);
            }
        }
        if self.attach_is_written() {
            self.want(Slot::Nodes);
        }
    }

    /// Moves on to the outputs, unless neither Slurm nor any node shows that the job has run.
    fn flushed(&mut self) {
        self.record.run.started |= !self.record.run.nodes.is_empty();
        if self.record.run.started || self.record.run.resumed || self.record.run.ending != Some(Ending::Unknown) {
            return self.enter(Stage::Sealed);
        }
        if self.is_replaced() && self.record.stage_out.copies == 0 {
            return self.enter(Stage::Cancelling);
        }
        // Export nothing until the user retries, but keep the scratch as after any unknown ending.
        for output in self.record.outputs.iter_mut().filter(|output| output.copy.is_none()) {
            output.state = OutputState::Skipped;
        }
        self.enter(Stage::Outgoing);
    }

    /// Records which nodes are attached, and the traffic of those that have detached.
    pub(in crate::core) fn nodes_read(&mut self, marks: Vec<NodeMark>, paths: BTreeMap<String, PathReport>) {
        self.record.run.paths.extend(paths);
        self.record.run.nodes =
            marks.into_iter().map(|mark| NodeRecord { node: mark.node, detached: mark.detached }).collect();
        self.record.run.nodes_read_ms = Some(self.now);
    }
}
