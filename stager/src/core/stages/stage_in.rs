//! Stage-in: the stages `Resolving`, `Admitted`, `Staging` and `Ready`.

use forebay_control::stager::Problem;
use forebay_directive::OnError;

use crate::core::effect::Slot;
use crate::core::reconciler::Reconciler;
use crate::core::record::{InputRecord, Stage};
use crate::core::stages::plan::user_problem;
use crate::core::stages::relief::Pushback;

impl Reconciler<'_> {
    /// Whether staging is paused, because it waits for the user, for other jobs or for old holds to be dropped. Also enforces the
    /// stage-in timeout.
    fn is_paused(&mut self) -> bool {
        if self.record.stage_in.withdrawn {
            for index in 0..self.record.inputs.len() as u32 {
                self.want_drop(index);
            }
        }
        if self.record.stage_in.restage && !self.drop_for_restage() {
            return true;
        }
        if let Some(problem) = &self.record.blocked {
            if self.record.stage_in.on_error == OnError::Cancel && !self.record.stage_in.withdrawn {
                let remedy = "fix the cause, and submit the job again".to_owned();
                self.record.stage_in.cancelled_for = Some(Problem { remedy, ..problem.clone() });
                self.want(Slot::CancelJob);
            }
            return true;
        }
        if self.record.stage == Stage::Resolving && !self.record.upstream.done {
            return true;
        }
        let late_at = self.record.stage_in.wait_since_ms.saturating_add(self.record.stage_in.wait_ms);
        if self.now < late_at {
            self.wake_at(late_at);
            return false;
        }
        let text = format!("data was not staged within {} s", self.record.stage_in.wait_ms / 1000);
        let remedy = format!("forebay job retry {} restarts the wait", self.record.key.job);
        self.input_refused(Slot::View, user_problem("E-STAGE-LATE", text, remedy));
        self.record.blocked.is_some()
    }

    /// Drops the holds of previously staged inputs. Once all are dropped, resets the inputs and returns true.
    fn drop_for_restage(&mut self) -> bool {
        for index in 0..self.record.inputs.len() as u32 {
            self.want_drop(index);
        }
        if self.record.inputs.iter().any(InputRecord::may_hold) {
            return false;
        }
        self.record.stage_in.restage = false;
        self.reset_inputs();
        true
    }

    /// Handles a permanent stage-in failure. Blocks the job, unless its error policy lets it start without the input.
    pub fn input_refused(&mut self, slot: Slot, problem: Problem) {
        let index = match slot {
            Slot::Probe(index) | Slot::Dataset(index) | Slot::Import(index) | Slot::Recall(index) => Some(index),
            Slot::CloneInput(index) => Some(index),
            _ => None,
        };
        // The files of a workspace are recalled as they are read.
        let is_workspace = index.and_then(|it| self.record.inputs.get(it as usize)).is_some_and(|it| it.is_workspace);
        if self.record.stage_in.on_error != OnError::Start && !self.record.awaits(slot) && !is_workspace {
            let is_damaged = problem.code == super::checkpoints::DAMAGED_OBJECT && self.record.before_ready();
            if let Some(input) =
                index.and_then(|index| self.record.inputs.get_mut(index as usize)).filter(|_| is_damaged)
            {
                input.damaged_generation = input.pinned_generation();
            }
            self.record.blocked = Some(problem);
            return;
        }
        match index.and_then(|index| self.record.inputs.get_mut(index as usize)) {
            Some(input) => input.skipped = Some(problem),
            None if problem.code == "E-STAGE-LATE" => {
                for input in self.record.inputs.iter_mut().filter(|input| !input.hot) {
                    input.wait_hot = false;
                    input.skipped = input.imported.is_none().then(|| problem.clone());
                }
                self.record.stage_in.wait_ms = u64::MAX;
            }
            None => self.record.blocked = Some(problem),
        }
    }

    pub(in crate::core) fn resolving(&mut self) {
        if self.is_paused() {
            return;
        }
        if self.record.options.is_plain {
            self.settle_hold();
            return self.enter(Stage::Ready);
        }
        for index in 0..self.record.options.workspaces.len() {
            if self.record.options.workspaces[index].path.is_none() {
                self.want(Slot::Workspace(index as u32));
            }
        }
        let found = (0..self.record.inputs.len()).filter(|index| self.find_input(*index)).count();
        for index in 0..self.record.outputs.len() {
            if self.record.outputs[index].probed.is_none() {
                self.want(Slot::ProbeOut(index as u32));
            }
        }
        let waits_for_id = self.live.waits_for_id.contains(&self.record.key);
        let workspaces_known = self.record.options.workspaces.iter().all(|workspace| workspace.path.is_some());
        if found == self.record.inputs.len()
            && workspaces_known
            && !waits_for_id
            && self.record.outputs.iter().all(|output| output.probed.is_some())
        {
            let uid = self.record.seen.uid;
            self.record.inputs.iter_mut().for_each(|input| input.resolve(uid));
            self.record.view.begun = true;
            self.enter(Stage::Admitted);
        }
    }

    pub(in crate::core) fn admitted(&mut self) {
        if self.is_paused() {
            return;
        }
        self.want_holds();
        if !self.record.inputs.iter().all(|input| input.inode.is_some() || input.skipped.is_some()) {
            return;
        }
        if !self.record.view.exists {
            return self.want(Slot::View);
        }
        self.enter(Stage::Staging);
    }

    pub(in crate::core) fn staging(&mut self) {
        if self.is_paused() {
            return;
        }
        let staged = (0..self.record.inputs.len()).filter(|index| self.take_dataset_state(*index)).count();
        let can_fall_back =
            |it: &InputRecord| it.damaged_generation.is_some_and(|at| it.pinned_generation() == Some(at));
        if self.record.inputs.iter().any(can_fall_back) {
            return self.try_again_with(None);
        }
        if self.restore_checkpoints()
            && staged == self.record.inputs.len()
            && self.record.space.reserved
            && self.record.blocked.is_none()
        {
            self.settle_hold();
            return self.enter(Stage::Ready);
        }
        self.release_to_burst_buffer();
    }

    /// Releases the job in Slurm, but only after `attach.json` allows nodes to attach.
    pub(in crate::core) fn ready(&mut self) {
        if self.record.hold.held && self.record.space.pushback != Pushback::Holding && self.attach_is_written() {
            self.want_release();
        }
    }

    /// Cancels a wanted hold. It may already have taken effect, so it is treated as a hold that must be released.
    pub(in crate::core) fn settle_hold(&mut self) {
        self.record.hold.held |= self.record.hold.wanted;
        self.record.hold.wanted = false;
    }
}
