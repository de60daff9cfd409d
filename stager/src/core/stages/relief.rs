//! A job's side of giving space to other jobs. [`crate::core::datasets`] decides which job does.

use serde::{Deserialize, Serialize};

use crate::core::effect::Slot;
use crate::core::ids::Millis;
use crate::core::reconciler::Reconciler;
use crate::core::record::{Record, Release, Stage};

/// How long after a failed eviction it is tried again.
const EVICT_AGAIN_MS: Millis = 600_000;
/// A scratch that is removed within this time is not evicted.
const REMOVED_SOON_MS: Millis = 30_000;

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

    /// Completes [`Self::push_back`] once the job is held, and evicts a scratch that was chosen.
    pub(in crate::core) fn relieve(&mut self) {
        if self.record.space.pushback == Pushback::Holding {
            if self.record.stage != Stage::Ready {
                (self.record.space.pushback, self.record.hold.wanted) = (Pushback::Never, false);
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
