use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use forebay_env::{Pair, Visitor};

use super::*;

thread_local! {
    /// The number of this thread's last write.
    static LAST_WRITE: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// A log whose flush covers only the writes before its start, and fails from the flush number `fails_from` on.
#[derive(Default)]
struct Log {
    written: AtomicU64,
    durable: AtomicU64,
    flushes: AtomicU64,
    fails_from: u64,
}

impl Kv for Log {
    fn get(&self, _: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        Ok(None)
    }
    fn scan(&self, _: &[u8], _: &[u8], _: usize) -> Result<Vec<Pair>, KvError> {
        Ok(Vec::new())
    }
    fn last(&self, _: &[u8], _: &[u8]) -> Result<Option<Pair>, KvError> {
        Ok(None)
    }
    fn visit(&self, _: &[u8], _: &[u8], _: &mut Visitor<'_>) -> Result<(), KvError> {
        Ok(())
    }
    fn write(&self, _: Batch, durability: Durability) -> Result<(), KvError> {
        LAST_WRITE.set(self.written.fetch_add(1, SeqCst) + 1);
        if durability == Durability::Flushed { self.flush_log() } else { Ok(()) }
    }
    fn flush_log(&self) -> Result<(), KvError> {
        let covered = self.written.load(SeqCst);
        // A flush takes time, so that other writes arrive during it.
        std::thread::sleep(Duration::from_micros(500));
        if self.flushes.fetch_add(1, SeqCst) == self.fails_from {
            return Err(KvError { reason: "I/O error".into() });
        }
        self.durable.fetch_max(covered, SeqCst);
        Ok(())
    }
}

/// Lets eight drivers write 100 batches each, or until an error. Returns the writes that succeeded, and the flushes.
fn run(fails_from: u64) -> (usize, u64) {
    let log = Arc::new(Log { fails_from, ..Log::default() });
    let flush = LogFlush::new(log.clone(), Arc::new(LatencyStats::new()), 8);
    let driver = || {
        let acknowledged = (0..100).map_while(|_| flush.write(Batch::default()).ok());
        acknowledged.inspect(|()| assert!(log.durable.load(SeqCst) >= LAST_WRITE.get())).count()
    };
    let written = std::thread::scope(|scope| {
        [(); 8].map(|()| scope.spawn(driver)).into_iter().map(|thread| thread.join().unwrap()).sum()
    });
    (written, log.flushes.load(SeqCst))
}

#[test]
fn no_write_returns_before_it_is_durable_and_flushes_are_shared() {
    let (written, flushes) = run(u64::MAX);
    assert!(written == 800 && flushes < 800, "{written} writes, {flushes} flushes");
}

#[test]
fn a_failed_flush_fails_every_driver_for_good() {
    let (written, flushes) = run(10);
    assert!(written <= 80 && flushes == 11, "{written} writes, {flushes} flushes");
}
