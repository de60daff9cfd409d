//! Slurm's one hold, which the stager shares with a job's user, and the burst buffer gate.
//!
//! Until a job's data is ready, `job_submit.lua` keeps a user's release from taking effect. It notes that release, or a
//! hold, at the end of the job's own comment. The stager releases a job only if its user does not hold it, and removes
//! the note afterwards. A job that is released early in another way is held again.

use forebay_control::stager::WaitFor;
use forebay_directive::mark::{USER_HELD, USER_RELEASED};

use crate::core::effect::Slot;
use crate::core::ids::Millis;
use crate::core::reconciler::Reconciler;
use crate::core::record::{Record, Release, Stage};
use crate::core::slurm::slurm_job::{SlurmJob, SlurmState};
use crate::core::{Core, attach};

/// Slurm hides how a job ended while it stages out. Without another source of that, the gate opens after this long.
const ENDING_WAIT_MS: Millis = 60_000;

impl SlurmJob {
    /// Returns a job's own comment if it ends with a note of `job_submit.lua`. No other comment is kept.
    pub fn noted(comment: String) -> String {
        if comment.ends_with(USER_HELD) || comment.ends_with(USER_RELEASED) { comment } else { String::new() }
    }

    /// Adds the dependencies that Slurm may have forgotten, and that `job_submit.lua` has noted in the job's comment.
    pub fn with_noted_parents(dependency: &str, comment: &str) -> String {
        let ids = comment.strip_prefix("[forebay afterok:").and_then(|rest| Some(rest.split_once(']')?.0));
        match ids.filter(|ids| ids.split(':').all(|id| id.parse::<u32>().is_ok())) {
            Some(ids) => {
                // The timed terms only give the stager time to hold the job.
                let is_delay =
                    |term: &str| term.is_empty() || ids.split(':').any(|id| term.starts_with(&format!("after:{id}+")));
                dependency
                    .split(',')
                    .filter(|term| !is_delay(term))
                    .fold(format!("afterok:{ids}"), |all, term| all + "," + term)
            }
            None => dependency.to_owned(),
        }
    }

    /// Whether its user has held it while the stager held it too.
    pub fn held_by_user(&self) -> bool {
        self.held && self.comment.ends_with(USER_HELD)
    }

    fn has_failed_dependency(&self) -> bool {
        self.dependency.contains("(failed)")
    }

    pub(in crate::core) fn released_by_user(&self) -> bool {
        self.comment.ends_with(USER_RELEASED)
    }

    pub(in crate::core) fn comment_without_note(&self) -> String {
        self.comment.trim_end_matches(USER_RELEASED).trim_end_matches(USER_HELD).trim_end().to_owned()
    }
}

impl Record {
    /// Works out whose hold a pending job has, and whether it needs one.
    pub(in crate::core) fn note_hold(&mut self, job: &SlurmJob) {
        // An administrator who lifts their own hold also lifts the stager's.
        if !job.held && (self.seen.held_by_admin() || !job.comment.is_empty()) {
            self.hold.held = false;
        }
        self.hold.relabelled = match job.has_failed_dependency() {
            true => job.held && (self.hold.relabelled || !self.seen.held_by_admin()),
            false => job.held && self.hold.relabelled && job.reason != "JobHeldUser",
        };
        if job.state != SlurmState::Pending {
            return;
        }
        if job.held {
            self.hold.held |= job.released_by_user() && !self.release_is_unconfirmed();
        } else if self.before_ready() && !self.options.burst_buffer {
            self.hold.wanted = true;
        }
    }
}

impl Reconciler<'_> {
    /// Lifts the stager's hold, unless the user or an administrator wants the job held.
    pub(in crate::core) fn want_release(&mut self) {
        let (seen, holding) = (&self.record.seen, self.live.runs(&self.record.key, Slot::Hold));
        if self.record.hold.held
            && !holding
            && !self.record.hold.relabelled
            && !seen.held_by_admin()
            && !seen.held_by_user()
        {
            self.want(Slot::Release);
        }
    }

    /// Makes a relabelled hold the stager's again, once the job's user has replaced the failed dependency.
    pub(in crate::core) fn reclaim_hold(&mut self) {
        if self.record.hold.relabelled && !self.record.seen.has_failed_dependency() {
            self.want(Slot::Hold);
        }
    }

    /// Hands a job with `gate=bb` to Slurm once nothing but its transfers remains. Slurm limits the jobs that stage in
    /// at once, so one that may wait for days stays held.
    pub(in crate::core) fn release_to_burst_buffer(&mut self) {
        if self.record.options.burst_buffer && self.record.space.reserved && self.record.blocked.is_none() {
            self.settle_hold();
            self.want_release();
        }
    }

    /// Gives the user's comment back as it was, once the job is no longer held.
    pub(in crate::core) fn remove_note(&mut self) {
        let seen = &self.record.seen;
        let is_released = !seen.held && !self.record.before_ready() && self.record.hold.release != Release::Doubted;
        if !seen.comment.is_empty() && is_released && !seen.leaves_its_nodes() {
            self.want(Slot::UserComment);
        }
    }
}

impl Core {
    /// Tells the core whether Slurm runs Forebay's `burst_buffer.lua`.
    pub fn set_burst_buffer(&mut self, is_installed: bool) {
        self.policy.burst_buffer = is_installed;
    }

    /// Whether Slurm's burst buffer plugin may end a job's stage-in or stage-out. Parked outputs end a stage-out.
    pub fn is_gate_open(&self, job: u32, until: WaitFor, now: Millis) -> bool {
        let Some(record) = self.find(job).filter(|record| record.options.burst_buffer) else { return true };
        match (until, record.stage) {
            (WaitFor::Ready, Stage::Ready) => record.attach == attach::document(record, &self.policy),
            (WaitFor::Ready, stage) => stage > Stage::Ready,
            (WaitFor::Out, Stage::Ready) => record.run.resumed,
            (WaitFor::Out, Stage::Bound | Stage::Running | Stage::Sealed) => false,
            (WaitFor::Out, Stage::Flushing) => record.run.ending.is_none() && now >= record.since_ms + ENDING_WAIT_MS,
            (WaitFor::Out, Stage::Outgoing) => record.stage_out.parked_ms.is_some(),
            (WaitFor::Out, _) => true,
        }
    }
}

#[cfg(test)]
#[path = "holds_tests.rs"]
mod tests;
