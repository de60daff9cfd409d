//! Recent latency statistics: [`forebay_cluster::LatencyStats`] with a clock and a mutex.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use forebay_types::HostId;
use tokio::time::Instant;

/// Tracks the recent latency of log flushes and of RPCs to other hosts.
pub(crate) struct LatencyStats {
    since: Instant,
    core: Mutex<forebay_cluster::LatencyStats>,
}

impl LatencyStats {
    pub fn new() -> Self {
        Self { since: Instant::now(), core: Mutex::default() }
    }

    fn now(&self) -> (u64, MutexGuard<'_, forebay_cluster::LatencyStats>) {
        (self.since.elapsed().as_secs(), self.core.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Records the latency of a log flush.
    pub fn flushed(&self, took: Duration) {
        let (second, mut core) = self.now();
        core.flushed(second, took);
    }

    /// Records the latency of an RPC to `host`.
    pub fn answered(&self, host: HostId, took: Duration) {
        let (second, mut core) = self.now();
        core.answered(second, host, took);
    }

    /// Records a failed RPC to `host`. `waited` is its duration if it timed out.
    pub fn unanswered(&self, host: HostId, waited: Option<Duration>) {
        let (second, mut core) = self.now();
        core.unanswered(second, host, waited);
    }

    /// Returns the flush latency and each other host's reply latency, in microseconds, for the heartbeat.
    pub fn told(&self) -> (u32, Vec<(HostId, u32)>) {
        let (second, core) = self.now();
        (core.flush_us(second), core.answers_us(second))
    }
}
