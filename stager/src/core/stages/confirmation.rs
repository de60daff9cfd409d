//! Makes sure that a clone has the files that were meant, before it is delivered.
//!
//! A caller that has gone may be writing its next checkpoint, so it must still be there after the clone. A job that was
//! killed in a save leaves a directory at rest, so without a marker Slurm must still show it running after the clone.

use serde::{Deserialize, Serialize};

use crate::core::reconciler::Reconciler;
use crate::core::{CloneState, Millis, OutputRecord, OutputState, Slot, SlurmState, Stage};

/// A caller asks again every few seconds. After this long it has gone.
const CALLER_GONE_MS: Millis = 30_000;
/// The time that Slurm may take to learn that a job's processes have ended.
const SLURM_LAG_MS: Millis = 2_000;

/// What a copy still needs before it counts.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub enum Confirmation {
    /// Its caller must ask again once the clone exists.
    ByCaller,
    /// A job list that was requested after this time must show the job running.
    BySlurm(Millis),
    /// Its caller may go on once a standby would know that.
    Given,
    /// Nothing.
    #[default]
    Stored,
}

impl OutputRecord {
    pub(super) fn is_unconfirmed(&self) -> bool {
        self.copy
            .as_ref()
            .is_some_and(|copy| matches!(copy.confirmation, Confirmation::ByCaller | Confirmation::BySlurm(_)))
    }
}

impl Reconciler<'_> {
    /// Notes that a copy's caller is still waiting.
    pub(super) fn caller_asked(&mut self, index: usize) {
        let Some(copy) =
            self.record.outputs[index].copy.as_mut().filter(|it| it.confirmation == Confirmation::ByCaller)
        else {
            return;
        };
        let id = (self.record.key.clone(), copy.serial);
        if copy.clone != CloneState::Made {
            self.live.callers.insert(id, self.now);
            return;
        }
        copy.confirmation = Confirmation::Given;
        self.live.callers.remove(&id);
        let uri = self.record.outputs[index].uri.clone();
        self.record.shorten_queue(&uri);
    }

    pub(in crate::core) fn confirmation_stored(&mut self, index: usize) {
        if let Some(copy) = self.record.outputs.get_mut(index).and_then(|output| output.copy.as_mut())
            && copy.confirmation == Confirmation::Given
        {
            copy.confirmation = Confirmation::Stored;
        }
    }

    /// Confirms a selected copy, or drops it if that can no longer happen.
    pub(super) fn confirm(&mut self, index: usize) {
        let (key, record) = (self.record.key.clone(), &mut *self.record);
        let is_on_nodes = record.attachable() && record.missing_since_ms.is_none();
        let is_running =
            record.stage == Stage::Running && matches!(record.seen.state, SlurmState::Running | SlurmState::Suspended);
        let (has_clone, output) = (record.outputs[index].has_clone(), &mut record.outputs[index]);
        let Some(copy) = &mut output.copy else { return };
        let until = match copy.confirmation {
            Confirmation::Stored => return,
            Confirmation::Given => return self.want(Slot::Confirm(index as u32)),
            _ if !is_on_nodes => 0,
            Confirmation::ByCaller => {
                *self.live.callers.entry((key.clone(), copy.serial)).or_insert(self.now) + CALLER_GONE_MS
            }
            Confirmation::BySlurm(_) if !is_running => 0,
            Confirmation::BySlurm(cloned_ms) if has_clone && self.live.listed_ms[0] >= cloned_ms + SLURM_LAG_MS => {
                copy.confirmation = Confirmation::Stored;
                return;
            }
            Confirmation::BySlurm(_) => self.now + SLURM_LAG_MS / 2,
        };
        if self.now < until {
            return self.wake_at(until);
        }
        self.live.callers.remove(&(key.clone(), copy.serial));
        // A caller that returns gets a new copy.
        copy.token.clear();
        // A clone in flight needs its index until its reply, which drives the record again.
        if self.live.runs(&key, Slot::Clone(index as u32)) {
            copy.confirmation = Confirmation::ByCaller;
            self.live.callers.insert((key, copy.serial), 0);
        } else {
            output.assume_clone();
            (output.state, output.problem) = (OutputState::Skipped, None);
        }
    }
}
