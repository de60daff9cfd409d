//! Lets an invalidation wait for the replies in flight that give the kernel timeouts.

use std::mem::DropGuard;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use tokio::sync::Notify;

#[derive(Default)]
pub(super) struct RepliesInFlight {
    count: AtomicUsize,
    waiters: AtomicUsize,
    none_left: Notify,
}

impl RepliesInFlight {
    /// Counts a reply until the result is dropped. Returns `None` while there is a waiter.
    pub fn begin(self: &Arc<Self>) -> Option<impl Send + use<>> {
        let is_open = || self.waiters.load(SeqCst) == 0;
        is_open().then(|| self.count.fetch_add(1, SeqCst))?;
        let guard = DropGuard::new(self.clone(), |this| {
            if this.count.fetch_sub(1, SeqCst) == 1 && this.waiters.load(SeqCst) > 0 {
                this.none_left.notify_waiters();
            }
        });
        is_open().then_some(guard)
    }

    /// Waits until the replies that have begun have arrived.
    pub async fn until_arrived(&self) {
        self.waiters.fetch_add(1, SeqCst);
        let _waiting = DropGuard::new((), |()| _ = self.waiters.fetch_sub(1, SeqCst));
        loop {
            let none_left = self.none_left.notified();
            if self.count.load(SeqCst) == 0 {
                return;
            }
            none_left.await;
        }
    }
}

#[cfg(test)]
#[path = "replies_tests.rs"]
mod tests;
