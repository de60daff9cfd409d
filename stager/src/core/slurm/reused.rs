//! Reused job ids. Slurm restarts its numbering when the controller loses its state, and when the ids wrap around.
//!
//! Two jobs cannot share the view `/job/<id>`. The older job has left its nodes, or lost them with the controller. Once
//! those nodes have flushed, its view moves to `/job/<id>.<submit time>`, where its outputs are exported from and its
//! scratch is kept for the usual time. Only then is the newer job's view created. The stager sends no more Slurm
//! commands for the older job, because they would affect the newer one.

use crate::core::Core;
use crate::core::effect::{Effect, Slot};
use crate::core::ids::{JobKey, Millis};
use crate::core::reconciler::Reconciler;
use crate::core::record::Record;

impl Record {
    /// Whether any part of this job's view may exist at `/job/<id>`.
    pub(in crate::core) fn owns_job_id_view(&self) -> bool {
        self.view.begun && !self.view.aside
    }

    /// Name of the view below `/job`.
    pub fn view_name(&self) -> String {
        if self.view.aside { self.name_aside() } else { self.key.job.to_string() }
    }

    /// Returns the name that the view gets when a newer job reuses the id.
    pub(in crate::core) fn name_aside(&self) -> String {
        format!("{}.{}", self.key.job, self.key.submit_s)
    }
}

impl Core {
    /// Updates whether this job has been replaced by a newer one with its id, or waits for an older one's view to move.
    pub(in crate::core) fn note_id_use(&mut self, key: &JobKey) {
        let first = JobKey { submit_s: 0, ..key.clone() };
        let same_id = |other: &&JobKey| other.cluster == key.cluster && other.job == key.job;
        let is_newest = self.by_job.get(&key.job) == Some(key);
        let mut others =
            self.records.range(first..).take_while(|(other, _)| same_id(other)).filter(|(other, _)| *other != key);
        let waits = is_newest && others.any(|(_, record)| record.owns_job_id_view());
        for (set, holds) in [(&mut self.live.replaced, !is_newest), (&mut self.live.waits_for_id, waits)] {
            if holds {
                set.insert(key.clone())
            } else {
                set.remove(key)
            };
        }
    }

    /// Resumes the newest job with an id after an older job's view has been moved or removed.
    pub(in crate::core) fn wake_newest(&mut self, now: Millis, older: &JobKey, effects: &mut Vec<Effect>) {
        let newest = self.by_job.get(&older.job).filter(|key| *key != older && self.live.waits_for_id.contains(*key));
        if let Some(key) = newest.cloned() {
            self.touch(now, &key, effects, |_| {});
        }
    }
}

impl Reconciler<'_> {
    /// Whether Slurm has reused this job's id for a newer job.
    pub(in crate::core) fn is_replaced(&self) -> bool {
        self.live.replaced.contains(&self.record.key)
    }

    /// Returns true if the view can stay where it is. If a newer job needs its path, returns false and starts to free
    /// it: first drops the dataset holds, which are named after the job id, then moves the view.
    pub(in crate::core) fn view_can_stay(&mut self) -> bool {
        if !self.is_replaced() || !self.record.owns_job_id_view() {
            return true;
        }
        for index in 0..self.record.inputs.len() as u32 {
            self.want_drop(index);
        }
        let uses = |slot: &Slot| slot.uses_view() || matches!(slot, Slot::Remove | Slot::DropHold(_));
        if !self.live.running(&self.record.key).iter().any(|(slot, _)| uses(slot)) {
            self.want(Slot::Aside);
        }
        false
    }
}
