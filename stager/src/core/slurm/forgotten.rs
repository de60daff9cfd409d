//! Recovery from a Slurm controller crash that loses recent updates.
//!
//! The controller saves its state every few seconds and restarts from the last save. After a crash, a released job may
//! be held again, a job that had nodes may be pending as if it had never started, and comments may be out of date. Only
//! the stager would ever release such a job.
//!
//! A hold that appears after a release counts as the stager's until a job list has shown the job released, even if the
//! user placed it that quickly. A later hold may be the user's. It counts as the stager's only if the comment also
//! predates the release: the stager sets `data ready` only after it has seen the job released.

use crate::core::effect::Slot;
use crate::core::reconciler::Reconciler;
use crate::core::record::{Record, Release, Stage};
use crate::core::slurm::slurm_job::{SlurmJob, SlurmState};
use crate::core::user::comment::{self, shows};

impl Record {
    /// Detects a lost start: the job had nodes and is pending again, but Slurm has not counted a new attempt.
    pub(in crate::core) fn note_lost_start(&mut self, job: &SlurmJob) {
        let same_attempt = job.restart == self.seen.restart && job.submit_s == self.seen.submit_s;
        let was_started = self.seen.state != SlurmState::Pending;
        if same_attempt && was_started && job.state == SlurmState::Pending && self.next_attempt.is_none() {
            self.next_attempt = Some(self.attempt);
            self.repeat_release(job.held);
        }
    }

    /// Tracks whether a release took effect. One job list may be stale, so it takes two that show the job held to
    /// repeat it.
    pub(in crate::core) fn note_release(&mut self, job: &SlurmJob) {
        let is_held = job.state == SlurmState::Pending && job.held && !job.held_by_user();
        match self.hold.release {
            Release::Unseen | Release::Doubted if !is_held => self.hold.release = Release::Seen,
            Release::Unseen => self.hold.release = Release::Doubted,
            Release::Doubted => self.repeat_release(true),
            Release::Never | Release::Seen => {}
        }
    }

    /// Arranges to repeat the release and the comment. The job may have run, so its nodes get a new marks directory.
    fn repeat_release(&mut self, held: bool) {
        self.hold.held |= held;
        self.hold.release = Release::Never;
        self.hold.again += 1;
        self.comment.0.clear();
    }
}

impl Reconciler<'_> {
    /// Whether the job's release is pending or unconfirmed. The comment must not say `data ready` until a job list has
    /// shown the job released.
    pub(in crate::core) fn is_being_released(&self) -> bool {
        self.record.stage == Stage::Ready
            && !self.record.seen.held_by_admin()
            && !self.record.seen.held_by_user()
            && (self.record.hold.held || matches!(self.record.hold.release, Release::Unseen | Release::Doubted))
    }

    /// Checks that Slurm shows the comment that the stager set last, and sets it again if not.
    pub(in crate::core) fn note_comment(&mut self) {
        let (key, told) = (self.record.key.clone(), self.record.comment.0.clone());
        let is_told = !told.is_empty() && self.record.comments && !self.live.runs(&key, Slot::Comment);
        if !is_told || shows(&self.record.seen.admin_comment, &told) {
            self.live.untold.remove(&key);
            return;
        }
        // The first list without the comment may predate the update; the second cannot. The comment is resent only
        // once: if Slurm still does not show it, it never will.
        let looks = match self.live.untold.get(&key) {
            Some((text, looks)) if *text == told => looks.saturating_add(1),
            _ => 1,
        };
        let is_ready = told == comment::of(self.record, self.live, self.policy, self.now);
        self.live.untold.insert(key, (told, looks));
        if looks != 2 {
            return;
        }
        self.record.comment.0.clear();
        let is_held = self.record.seen.state == SlurmState::Pending && self.record.seen.held;
        if self.record.stage == Stage::Ready && is_ready && is_held && self.record.hold.release == Release::Seen {
            self.record.repeat_release(true);
        }
    }
}
