//! How many requests a host keeps in flight to one store.
//!
//! The limit changes once per *round*, which is as many requests as the limit. It doubles while the round's fastest
//! request is about as fast as the store's latency without load, the *base*. Otherwise even that request has queued, more
//! requests would only lengthen the queue, and the limit falls. Taking the fastest keeps large requests among small ones
//! from looking like a queue.
//!
//! The base may only rise at the lowest limit. At a higher one it would include the host's own queue, and so raise the
//! limit without end.

/// The request rate that a host aims at, per millisecond. By Little's law it needs that times the base in flight.
const REQUESTS_PER_MS: u64 = 2;
/// The lowest limit, which is also the first.
pub const LEAST: usize = 16;
/// The highest limit.
pub const MOST: usize = 256;
/// A base that no round has confirmed for this long is measured again.
const BASE_LIFETIME_MS: u64 = 10_000;
/// Variation in latency that does not count as a queue, in addition to half of the base.
const JITTER_MS: u64 = 2;

/// The request limit of one store. Times are milliseconds of a monotonic clock.
#[derive(Clone, Debug)]
pub struct Concurrency {
    limit: usize,
    base_ms: u64,
    confirmed_at_ms: u64,
    round_requests: usize,
    round_fastest_ms: u64,
}

impl Default for Concurrency {
    fn default() -> Self {
        Self { limit: LEAST, base_ms: u64::MAX, confirmed_at_ms: 0, round_requests: 0, round_fastest_ms: u64::MAX }
    }
}

impl Concurrency {
    /// Records how long a request took, and returns the new limit.
    pub fn record(&mut self, now_ms: u64, took_ms: u64) -> usize {
        self.round_fastest_ms = self.round_fastest_ms.min(took_ms);
        self.round_requests += 1;
        if self.round_requests >= self.limit {
            self.round_requests = 0;
            let fastest_ms = std::mem::replace(&mut self.round_fastest_ms, u64::MAX);
            self.end_round(now_ms, fastest_ms);
        }
        self.limit
    }

    fn end_round(&mut self, now_ms: u64, fastest_ms: u64) {
        let is_expired = self.limit == LEAST && now_ms.saturating_sub(self.confirmed_at_ms) >= BASE_LIFETIME_MS;
        if is_expired || fastest_ms < self.base_ms {
            self.base_ms = fastest_ms;
        }
        let wanted = if fastest_ms - self.base_ms <= self.base_ms / 2 + JITTER_MS {
            self.confirmed_at_ms = now_ms;
            self.limit * 2
        } else {
            self.limit * 3 / 4
        };
        let needed = self.base_ms.saturating_mul(REQUESTS_PER_MS).min(MOST as u64) as usize;
        self.limit = wanted.min(needed).max(LEAST);
    }
}

#[cfg(test)]
#[path = "concurrency_tests.rs"]
mod tests;
