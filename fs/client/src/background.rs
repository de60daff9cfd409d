//! A filesystem's background tasks, such as write-back and lease renewal.
//!
//! They hold their own handles, so dropping a handle does not stop them. A task that panics starts again, because the
//! final flush needs it. The program's panic hook decides whether the program goes on after that.

use std::panic::AssertUnwindSafe;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use forebay_program::panics;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::task::JoinSet;

/// Keeps a task that always panics from spinning. It is far shorter than a lease.
const RESTART_PAUSE: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(crate) struct Background {
    tasks: Mutex<JoinSet<()>>,
}

impl Background {
    /// Runs the task that `start` returns until it finishes, or until [`Self::stop`].
    pub fn spawn(&self, name: &'static str, start: Box<dyn Fn() -> BoxFuture<'static, ()> + Send>) {
        self.lock().spawn(async move {
            loop {
                let task = futures::future::select(start(), injected_panic(name).boxed());
                if AssertUnwindSafe(task).catch_unwind().await.is_ok() {
                    return;
                }
                tracing::error!(name, "a background task panicked, and starts again");
                tokio::time::sleep(RESTART_PAUSE).await;
            }
        });
    }

    pub fn stop(&self) {
        self.lock().abort_all();
    }

    fn lock(&self) -> MutexGuard<'_, JoinSet<()>> {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Never returns. Panics when a test asks for it.
async fn injected_panic(name: &str) {
    while panics::injects() {
        panics::inject(name);
        tokio::time::sleep(panics::INJECTION_INTERVAL).await;
    }
    std::future::pending().await
}
