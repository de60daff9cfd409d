//! Tracks directories that the kernel holds locked for blocked requests.
//!
//! The kernel cannot expire a dentry in such a directory until the request gets its reply. A rename or `rmdir` that
//! goes to the shards waits for the delegations of its directories to end. If ending them waited for the kernel in
//! turn, the two would deadlock.

use std::mem::DropGuard;
use std::pin::pin;
use std::task::Poll;

use forebay_types::InodeId;
use tokio::sync::watch;

/// The locked directories. A directory appears once for each request.
#[derive(Default)]
pub(super) struct Locked(watch::Sender<Vec<InodeId>>);

impl Locked {
    /// Runs a request. Calls `dirs` for its locked directories only if it has to wait.
    pub async fn during<T>(&self, dirs: impl FnOnce() -> Vec<InodeId>, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        if let Poll::Ready(done) = std::future::poll_fn(|task| Poll::Ready(work.as_mut().poll(task))).await {
            return done;
        }
        let dirs = DropGuard::new(dirs(), |dirs| self.unlock(&dirs));
        self.0.send_modify(|all| all.extend(&*dirs));
        work.await
    }

    /// Waits until a blocked request holds the directory's lock.
    pub async fn until(&self, dir: InodeId) {
        // Fails only if the sender is dropped, and `self` borrows it.
        let _ = self.0.subscribe().wait_for(|all| all.contains(&dir)).await;
    }

    fn unlock(&self, own: &[InodeId]) {
        self.0.send_modify(|all| {
            for dir in own {
                if let Some(at) = all.iter().position(|known| known == dir) {
                    all.swap_remove(at);
                }
            }
        });
    }
}

#[cfg(test)]
#[path = "locked_tests.rs"]
mod tests;
