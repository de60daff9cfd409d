//! Keeps the runtime polling its sockets and timers while a worker waits for the lock of a stalled shard.
//!
//! One idle worker of tokio polls for all. If it wakes a single task that then blocks, no other worker takes its place
//! until a task arrives from outside the runtime.

use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(100);

/// Runs until it is cancelled.
pub(super) async fn run() {
    let ((_running, stopped), runtime) = (channel::<()>(), tokio::runtime::Handle::current());
    let nudge = move || {
        while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
            runtime.spawn(async {});
        }
    };
    match std::thread::Builder::new().name("nudge".into()).spawn(nudge) {
        Ok(_) => std::future::pending().await,
        Err(error) => tracing::warn!(%error, "cannot start a thread; a stalled shard may delay the others"),
    }
}
