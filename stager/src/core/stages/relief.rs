//! A job's side of giving space to other jobs. [`crate::core::datasets`] decides which job does.

use forebay_control::node::FaultClass;
use serde::{Deserialize, Serialize};

use crate::core::SlurmState;
use crate::core::effect::{Answer, Slot};
use crate::core::ids::Millis;
use crate::core::reconciler::Reconciler;
use crate::core::record::{Record, Release, Stage};

/// How long after a failed eviction it is tried again.
const EVICT_AGAIN_MS: Millis = 600_000;
/// A scratch that is removed within this time is not evicted.
const REMOVED_SOON_MS: Millis = 30_000;

/// How long Slurm's job list may take to show a requeue.
const REQUEUE_SHOWN_MS: Millis = 120_000;

/// How far the preemption of a job with a grace time has come.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Grace {
    /// The job has yet to get its signal, and then this much time.
    Due(Millis),
    /// It is requeued at this time, or when it exits.
    Until(Millis),
    /// It was requeued at this time.
    Requeued(Millis),
}

/// How far a ready job has been taken back to staging.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub enum Pushback {
    /// Not at all.
    #[default]
    Never,
    /// It was running, and has been requeued for an urgent job.
    Requeued,
    /// It keeps its space until Slurm shows it held, because it may start meanwhile.
    Holding,
    /// It has given up its space.
    Done,
}

/// Where the data of a finished job's scratch is.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub enum Eviction {
    /// In the hot tier.
    #[default]
    Never,
    /// On its way to a cold tier.
    Wanted,
    /// In a cold tier.
    Done,
    /// In the hot tier, because no cold tier took it at this time.
    Failed(Millis),
}

impl Record {
    /// Whether the job has ended, and its scratch only waits to expire or to be delivered by a retry.
    pub(in crate::core) fn keeps_scratch(&self, now: Millis) -> bool {
        let is_kept =
            self.stage == Stage::Done && self.stage_out.remove_at_ms.is_some_and(|at| at > now + REMOVED_SOON_MS);
        self.view.exists && self.next_attempt.is_none() && (is_kept || self.stage_out.parked_ms.is_some())
    }

    pub(in crate::core) fn can_evict_scratch(&self, now: Millis) -> bool {
        let is_due = match self.stage_out.eviction {
            Eviction::Never => true,
            Eviction::Failed(at) => now >= at + EVICT_AGAIN_MS,
            Eviction::Wanted | Eviction::Done => false,
        };
        is_due && self.keeps_scratch(now)
    }
}

impl Reconciler<'_> {
    /// Starts to take a ready job back to staging.
    pub(in crate::core) fn push_back(&mut self, is_limited: bool) {
        self.record.space.was_limited = is_limited;
        (self.record.space.pushback, self.record.hold.wanted) = (Pushback::Holding, true);
    }

    /// Signals and requeues a job that has a grace time. Returns whether that goes on: an exit is then the job's response
    /// to the signal, and no ending.
    pub(in crate::core) fn follow_grace(&mut self) -> bool {
        let Some(grace) = self.record.space.grace else { return false };
        let (record, state) = (&*self.record, self.record.seen.state);
        let has_exited = matches!(state, SlurmState::Completed | SlurmState::Failed) || record.seen.stages_out;
        let is_refused =
            record.retries.iter().any(|it| it.slot == Slot::Requeue && it.problem.class == FaultClass::User);
        let is_over = match grace {
            Grace::Due(_) => record.seen.leaves_its_nodes() && !self.live.runs(&record.key, Slot::Requeue),
            Grace::Until(_) => false,
            Grace::Requeued(at) => self.now >= at + REQUEUE_SHOWN_MS,
        };
        if is_over || is_refused || record.stage != Stage::Running || (state.ending().is_some() && !has_exited) {
            self.record.space.grace = None;
            return false;
        }
        match grace {
            Grace::Requeued(at) => self.wake_at(at + REQUEUE_SHOWN_MS),
            // Its user may have cancelled it.
            Grace::Until(_) if !has_exited && state == SlurmState::Completing => {}
            Grace::Until(at) if !has_exited && self.now < at => self.wake_at(at),
            Grace::Due(_) | Grace::Until(_) => self.want(Slot::Requeue),
        }
        true
    }

    /// Takes Slurm's reply to a signal or a requeue.
    pub(in crate::core) fn preempted(&mut self, answer: &Answer) {
        let space = &mut self.record.space;
        space.grace = match space.grace.filter(|_| !matches!(answer, Answer::NothingThere)) {
            Some(Grace::Due(grace_ms)) => Some(Grace::Until(self.now + grace_ms)),
            grace => {
                space.pushback = Pushback::Requeued;
                grace.map(|_| Grace::Requeued(self.now))
            }
        };
    }

    /// Completes [`Self::push_back`] once the job is held, and evicts a scratch that was chosen.
    pub(in crate::core) fn relieve(&mut self) {
        if self.record.space.pushback == Pushback::Holding {
            if self.record.stage != Stage::Ready {
                (self.record.space.pushback, self.record.hold.wanted) = (Pushback::Never, false);
                self.record.stage_in.is_outdated = false;
            } else if self.record.seen.held && !self.record.hold.wanted && self.record.stage_in.is_outdated {
                self.outdate();
            } else if self.record.seen.held && !self.record.hold.wanted {
                self.give_way();
                let record = &mut *self.record;
                (record.space.pushback, record.hold.release, record.stage_in.wait_since_ms) =
                    (Pushback::Done, Release::Never, self.now);
                self.enter(Stage::Staging);
            }
        }
        if self.record.stage_out.eviction == Eviction::Wanted {
            let is_moving = self.is_replaced() && self.record.owns_job_id_view();
            match self.record.keeps_scratch(self.now) && !is_moving {
                true => self.want(Slot::Evict),
                false => self.record.stage_out.eviction = Eviction::Never,
            }
        }
    }
}
