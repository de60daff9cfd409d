//! How many requests a host keeps in flight to one store.
//!
//! By Little's law, a request rate needs that rate times the latency in flight. The latency used is the shortest recent
//! one: longer ones include queueing, which more requests would only make worse.

/// The request rate that a host aims at, per millisecond.
const REQUESTS_PER_MS: u64 = 2;
/// The lowest limit, for stores that reply at once.
pub const LEAST: usize = 16;
/// The highest limit.
pub const MOST: usize = 256;
/// The limit until a request has ended.
pub const FIRST: usize = 32;
/// A latency is remembered for one to two such periods.
const PERIOD_MS: u64 = 10_000;

/// The recent latencies of one store. Times are milliseconds of a monotonic clock.
#[derive(Clone, Debug, Default)]
pub struct Concurrency {
    period: u64,
    shortest_ms: Option<u64>,
    shortest_before_ms: Option<u64>,
}

impl Concurrency {
    /// Records how long a request took, and returns the new limit.
    pub fn record(&mut self, now_ms: u64, took_ms: u64) -> usize {
        let period = now_ms / PERIOD_MS;
        if period != self.period {
            self.shortest_before_ms = self.shortest_ms.take().filter(|_| period == self.period + 1);
            self.period = period;
        }
        let shortest_ms = *self.shortest_ms.insert(took_ms.min(self.shortest_ms.unwrap_or(u64::MAX)));
        let latency_ms = shortest_ms.min(self.shortest_before_ms.unwrap_or(u64::MAX));
        latency_ms.saturating_mul(REQUESTS_PER_MS).clamp(LEAST as u64, MOST as u64) as usize
    }
}

#[cfg(test)]
#[path = "concurrency_tests.rs"]
mod tests;
