//! Runs system calls that may block until a FUSE request gets its reply, because they need pages that it has locked.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use nix::errno::Errno;
use nix::unistd::{Pid, gettid};
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinHandle;

use super::caller;

/// Polling interval for a call that has not returned, since nothing signals that it has blocked. This is the resolution
/// of the runtime's timer.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A system call running on a thread that serves no requests. It continues if this is dropped.
#[derive(Debug)]
pub struct Blocking {
    thread: Arc<OnceLock<Pid>>,
    task: JoinHandle<Result<(), Errno>>,
    outcome: Option<Result<(), Errno>>,
    /// Held only for as long as such calls usually take, so that fast calls share a few threads and slow ones block no
    /// others.
    turn: Option<OwnedSemaphorePermit>,
}

impl Blocking {
    pub(super) fn start(
        turn: Option<OwnedSemaphorePermit>,
        call: impl FnOnce() -> Result<(), Errno> + Send + 'static,
    ) -> Self {
        let thread = Arc::new(OnceLock::new());
        let own = thread.clone();
        let task = tokio::task::spawn_blocking(move || {
            own.get_or_init(gettid);
            super::own_calls::run(call)
        });
        Self { thread, task, outcome: None, turn }
    }

    /// Waits for the result. Returns `None` once the call is seen blocked in the kernel, after 1 ms at the earliest.
    pub async fn unless_held(&mut self) -> Option<Result<(), Errno>> {
        loop {
            self.wait_briefly().await;
            if self.outcome.is_some() || self.is_held() {
                return self.outcome;
            }
        }
    }

    /// Whether the call is currently blocked in the kernel.
    pub fn is_held(&self) -> bool {
        self.thread.get().is_some_and(|thread| caller::is_held(*thread))
    }

    /// Waits for the result, however long the call blocks. Returns `ENODEV` if the runtime has shut down.
    pub async fn end(mut self) -> Result<(), Errno> {
        self.wait_briefly().await;
        match self.outcome {
            Some(outcome) => outcome,
            None => self.task.await.unwrap_or(Err(Errno::ENODEV)),
        }
    }

    async fn wait_briefly(&mut self) {
        if self.outcome.is_none() {
            let ended = tokio::time::timeout(POLL_INTERVAL, &mut self.task).await.ok();
            (self.outcome, self.turn) = (ended.map(|ended| ended.unwrap_or(Err(Errno::ENODEV))), None);
        }
    }
}
