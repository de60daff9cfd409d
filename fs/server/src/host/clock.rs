//! The host's clock.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use forebay_types::Timestamp;

/// Provides wall-clock time for file timestamps and monotonic time for durations.
pub(crate) struct Clock {
    started: Instant,
    /// Seconds added to the wall clock. Zero except in tests.
    offset_secs: AtomicI64,
}

impl Clock {
    pub fn new() -> Self {
        Self { started: Instant::now(), offset_secs: AtomicI64::new(0) }
    }

    /// Milliseconds since the host started.
    pub fn millis(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// Nanoseconds since the host started.
    pub fn nanos(&self) -> u64 {
        self.started.elapsed().as_nanos() as u64
    }

    /// Wall-clock time. It can jump either way, so nothing may be numbered, ordered or deleted by it.
    pub fn wall(&self) -> Timestamp {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let secs = since.as_secs() as i64 + self.offset_secs.load(Ordering::Relaxed);
        Timestamp { secs, nanos: since.subsec_nanos() }
    }

    /// Moves the time that [`Self::wall`] returns.
    pub fn step_wall(&self, secs: i64) {
        self.offset_secs.fetch_add(secs, Ordering::Relaxed);
    }
}
