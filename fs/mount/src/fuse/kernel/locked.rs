//! Directories that the kernel keeps locked for requests that wait.
//!
//! It forgets no name of such a directory until the request is answered. A rename or `rmdir` that the shards carry out waits for its
//! directories to be delegated no more: were that to wait for the kernel in turn, each would wait for the other.

use std::pin::pin;
use std::task::Poll;

use forebay_types::InodeId;
use tokio::sync::watch;

/// See the module. A directory is there once for each request.
#[derive(Default)]
pub(super) struct Locked(watch::Sender<Vec<InodeId>>);

/// The directories of one request, until it is over or dropped.
struct Noted<'a>(&'a Locked, Vec<InodeId>);

impl Locked {
    /// Does the work of a request; which directories it has locked is asked only if it has to wait.
    pub async fn during<T>(&self, dirs: impl FnOnce() -> Vec<InodeId>, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        if let Poll::Ready(done) = std::future::poll_fn(|task| Poll::Ready(work.as_mut().poll(task))).await {
            return done;
        }
        let noted = Noted(self, dirs());
        self.0.send_modify(|all| all.extend(&noted.1));
        work.await
    }

    /// Ends when a directory is locked for a request that waits.
    pub async fn until(&self, dir: InodeId) {
        // It fails only without a sender, which is borrowed.
        let _ = self.0.subscribe().wait_for(|all| all.contains(&dir)).await;
    }
}

impl Drop for Noted<'_> {
    fn drop(&mut self) {
        let Self(Locked(all), own) = self;
        all.send_modify(|all| {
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
