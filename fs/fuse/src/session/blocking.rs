//! System calls that the kernel may hold until a request has been answered: they wait for pages which that has locked.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use nix::errno::Errno;
use nix::unistd::{Pid, gettid};
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinHandle;

use super::caller;

/// How often a thread is looked at that has not come back: nobody says when it begins to wait. The runtime's clock is no finer.
const LOOK_AGAIN: Duration = Duration::from_millis(1);

/// Such a call, on a thread that carries out no request. It goes on when this is dropped.
#[derive(Debug)]
pub struct Blocking {
    thread: Arc<OnceLock<Pid>>,
    task: JoinHandle<Result<(), Errno>>,
    outcome: Option<Result<(), Errno>>,
    /// Kept for as long as such calls usually take: many quick ones share a few threads, and slow ones hold up no others.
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
            call()
        });
        Self { thread, task, outcome: None, turn }
    }

    /// Waits for what it comes to; `None` as soon as it is found waiting in the kernel, a millisecond from now at the earliest.
    pub async fn unless_held(&mut self) -> Option<Result<(), Errno>> {
        loop {
            self.wait_briefly().await;
            if self.outcome.is_some() || self.is_held() {
                return self.outcome;
            }
        }
    }

    /// Whether it is waiting in the kernel just now.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.thread.get().is_some_and(|thread| caller::is_held(*thread))
    }

    /// Waits for what it comes to, however long it is held. `ENODEV` where the runtime is over.
    pub async fn end(mut self) -> Result<(), Errno> {
        self.wait_briefly().await;
        match self.outcome {
            Some(outcome) => outcome,
            None => self.task.await.unwrap_or(Err(Errno::ENODEV)),
        }
    }

    async fn wait_briefly(&mut self) {
        if self.outcome.is_none() {
            let ended = tokio::time::timeout(LOOK_AGAIN, &mut self.task).await.ok();
            (self.outcome, self.turn) = (ended.map(|ended| ended.unwrap_or(Err(Errno::ENODEV))), None);
        }
    }
}
