//! A lock-free histogram of latencies.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use forebay_wire::stats::{LATENCY_BOUNDS_US, LATENCY_BUCKETS, Latencies};

/// Counts latencies in the buckets of [`LATENCY_BOUNDS_US`].
#[derive(Debug, Default)]
pub struct Histogram {
    buckets: [AtomicU64; LATENCY_BUCKETS],
    sum_us: AtomicU64,
}

impl Histogram {
    /// Counts one operation.
    pub fn record(&self, latency: Duration) {
        let us = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        self.buckets[LATENCY_BOUNDS_US.partition_point(|bound| *bound < us)].fetch_add(1, Relaxed);
        self.sum_us.fetch_add(us, Relaxed);
    }

    /// Returns the counts so far.
    pub fn latencies(&self) -> Latencies {
        let buckets = self.buckets.each_ref().map(|count| count.load(Relaxed));
        Latencies { buckets, sum_us: self.sum_us.load(Relaxed) }
    }
}
