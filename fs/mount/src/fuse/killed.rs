//! Detects killed processes that cannot exit because the kernel is writing their pages back.
//!
//! The kernel does not say which process a page belongs to, and signals do not reach a process that waits for one. So
//! while pages wait for buffer space, because storage hosts are down or slow, the mount polls `/proc`.

use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

/// Polling interval. It delays a killed process's exit by a little more than this.
const LOOK: Duration = Duration::from_secs(1);

/// Time and result of the last check.
#[derive(Default)]
pub(super) struct Killed {
    seen: Mutex<Option<(Instant, bool)>>,
}

impl Killed {
    /// Waits until some process on this node has been killed and is in an uninterruptible wait. There is no way to tell
    /// whether it waits for a page of this mount. If it does not, the client buffers somewhat more than its limit while
    /// that lasts.
    pub async fn are_stuck(&self) {
        loop {
            if self.seen.lock().await.is_some_and(|(at, stuck)| stuck && at.elapsed() < LOOK) {
                return;
            }
            // There is no notification when another process is killed, so poll.
            tokio::time::sleep(LOOK).await;
            let mut seen = self.seen.lock().await;
            if seen.is_none_or(|(at, _)| at.elapsed() >= LOOK) {
                let stuck = tokio::task::spawn_blocking(forebay_fuse::is_killed_program_stuck).await.unwrap_or(false);
                *seen = Some((Instant::now(), stuck));
            }
        }
    }
}
