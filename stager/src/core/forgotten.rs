//! What Slurm was told and has forgotten.
//!
//! Its controller saves what it knows every few seconds. One that dies comes back with what it knew then: a job that was released is held
//! again, one that had nodes waits for some as if it never had any, and comments are older ones. Nobody else would set such a job free.
//!
//! A hold that is shown after a release is ours as long as no list has shown the job without it, also where its user was that quick. After
//! that it may be its user's, and is taken for ours only where the comment is older than the release too: `data ready` is said after the job
//! was seen to be free.

use crate::core::comment::{self, shows};
use crate::core::effect::Slot;
use crate::core::record::{Record, Release, Stage};
use crate::core::slurm_job::{SlurmJob, SlurmState};
use crate::core::turn::Turn;

impl Record {
    /// Takes note of a job that waits again though it had nodes, and Slurm has not counted another attempt.
    pub(super) fn note_lost_start(&mut self, job: &SlurmJob) {
        let same_attempt = job.restart == self.seen.restart && job.submit_s == self.seen.submit_s;
        let was_started = self.seen.state != SlurmState::Pending;
        if same_attempt && was_started && job.state == SlurmState::Pending && self.next_attempt.is_none() {
            self.next_attempt = Some(self.attempt);
            self.tell_again(job.held);
        }
    }

    /// Takes note of whether a job that was released is free.
    pub(super) fn note_release(&mut self, job: &SlurmJob) {
        let is_held = job.state == SlurmState::Pending && job.held;
        match self.release {
            Release::Unseen | Release::Doubted if !is_held => self.release = Release::Seen,
            Release::Unseen => self.release = Release::Doubted,
            Release::Doubted => self.tell_again(true),
            Release::Never | Release::Seen => {}
        }
    }

    /// What it was told last is to be told again. It may have run, so its nodes begin anew.
    fn tell_again(&mut self, held: bool) {
        self.held |= held;
        self.release = Release::Never;
        self.again += 1;
        self.comment.0.clear();
    }
}

impl Turn<'_> {
    /// Whether the job may run as far as is known: until a list has shown that, nobody is told that its data is ready.
    pub(super) fn is_being_released(&self) -> bool {
        self.record.stage == Stage::Ready
            && !self.record.seen.held_by_admin()
            && (self.record.held || matches!(self.record.release, Release::Unseen | Release::Doubted))
    }

    /// Looks at whether Slurm shows the comment that it was told last.
    pub(super) fn note_comment(&mut self) {
        let (key, told) = (self.record.key.clone(), self.record.comment.0.clone());
        let is_told = !told.is_empty() && self.record.comments && !self.live.runs(&key, Slot::Comment);
        if !is_told || shows(&self.record.seen.admin_comment, &told) {
            self.live.untold.remove(&key);
            return;
        }
        // This list may have been made before; the next one was not. Where Slurm does not show it after it was told again, it never will.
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
        if self.record.stage == Stage::Ready && is_ready && is_held && self.record.release == Release::Seen {
            self.record.tell_again(true);
        }
    }
}
