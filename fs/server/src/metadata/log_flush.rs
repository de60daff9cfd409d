//! Group commit for a host's drivers: one flush of the store's log serves every driver that has written before it.
//!
//! The first driver that needs a flush does it, and those that arrive meanwhile share the next one. Drivers that only
//! apply entries are not held up, as they would be behind a flushed write of RocksDB.
//!
//! Invariant: [`LogFlush::write`] returns only after a flush that *began* after its write. A driver sends votes and
//! acknowledgements after that call, so none leaves before it is durable.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Instant;

use forebay_env::{Batch, Durability, Kv, KvError};

use super::pulse::LatencyStats;

#[derive(Default)]
struct Flushes {
    begun: u64,
    ended: u64,
    /// After a failed flush, nothing is known to be durable any more.
    failure: Option<String>,
}

/// Makes drivers' batches durable.
pub(super) struct LogFlush {
    kv: Arc<dyn Kv>,
    pulse: Arc<LatencyStats>,
    drivers: usize,
    flushes: Mutex<Flushes>,
    ended: Condvar,
}

impl LogFlush {
    pub fn new(kv: Arc<dyn Kv>, pulse: Arc<LatencyStats>, drivers: usize) -> Self {
        Self { kv, pulse, drivers, flushes: Mutex::default(), ended: Condvar::new() }
    }

    /// Writes a batch, and returns when it is durable.
    pub fn write(&self, batch: Batch) -> Result<(), KvError> {
        if self.drivers == 1 {
            return self.timed(|| self.kv.write(batch, Durability::Flushed));
        }
        self.kv.write(batch, Durability::Buffered)?;
        let lock = || self.flushes.lock().unwrap_or_else(PoisonError::into_inner);
        let mut flushes = lock();
        let needed = flushes.begun + 1;
        loop {
            if let Some(reason) = &flushes.failure {
                return Err(KvError { reason: reason.clone() });
            }
            if flushes.ended >= needed {
                return Ok(());
            }
            if flushes.begun > flushes.ended {
                flushes = self.ended.wait(flushes).unwrap_or_else(PoisonError::into_inner);
                continue;
            }
            flushes.begun += 1;
            drop(flushes);
            let result = self.timed(|| self.kv.flush_log());
            flushes = lock();
            (flushes.ended, flushes.failure) = (flushes.begun, result.err().map(|error| error.reason));
            self.ended.notify_all();
        }
    }

    fn timed(&self, flush: impl FnOnce() -> Result<(), KvError>) -> Result<(), KvError> {
        let since = Instant::now();
        flush().inspect(|()| self.pulse.flushed(since.elapsed()))
    }
}

#[cfg(test)]
#[path = "log_flush_tests.rs"]
mod tests;
