//! Detects a task that has stalled.
//!
//! Movers retry transient errors forever. That suits an outage of seconds, but would leave a job waiting for hours with
//! no feedback. The stager therefore cancels a stalled task, and the core counts a failure: it backs off, retries
//! within the site's limits (`[stage_in] retries, give_up`, `[stage_out] retries, park_after`), and then hands the
//! problem to the user.

use std::time::{Duration, Instant};

use forebay_wire::tier::{Progress, TaskState};

/// How long a task may keep retrying without making progress.
pub const STALL_MAX: Duration = Duration::from_secs(60);

/// The stall detector of one task.
#[derive(Default, Debug)]
pub struct StallDetector {
    since: Option<(Instant, Done)>,
}

/// Files done, bytes done and bytes moved.
type Done = (u64, u64, u64);

impl StallDetector {
    /// Records the task's progress at `now`. Returns true if it has been retrying without progress for
    /// [`STALL_MAX`].
    pub fn is_reached(&mut self, now: Instant, progress: &Progress) -> bool {
        if !matches!(progress.state, TaskState::Retrying(_)) {
            self.since = None;
            return false;
        }
        let done = (progress.done_files, progress.done_bytes, progress.moved_bytes);
        match self.since {
            Some((since, before)) if before == done => now.saturating_duration_since(since) >= STALL_MAX,
            _ => {
                self.since = Some((now, done));
                false
            }
        }
    }
}

#[cfg(test)]
#[path = "stall_detector_tests.rs"]
mod tests;
