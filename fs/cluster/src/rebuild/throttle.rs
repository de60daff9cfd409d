//! Adaptive rate limit for background work: a budget in bytes per second, reduced while drives are busy.
//!
//! Background and foreground requests share a drive's queue, so the latency of background requests shows the foreground
//! load. While latency is far above the idle latency, the rate is halved repeatedly, but never below 1/16 of the
//! budget, so the work always progresses. Otherwise the rate grows back.
//!
//! Latency rises only when a queue has formed. So work that can wait also gives way to clients as soon as they use the
//! drives ([`Throttle::take_beside`]).

/// A request is slow if it takes this many times as long as the fastest recent one.
const SLOW_FACTOR: u64 = 6;
/// On a fast drive, a request must also take this many times as long, because small delays are not the drive's.
const FAST_DRIVE_FACTOR: u64 = 40;
/// The bounds of that second threshold, in microseconds.
const SLOW_MIN_US: (u64, u64) = (10_000, 30_000);
/// The rate never falls below the budget divided by this.
const MIN_RATE_DIVISOR: u64 = 16;
/// The rate is adjusted once per this many requests.
const ADJUST_EVERY: u32 = 8;
/// Burst allowed after a pause, in milliseconds at the current rate.
const BURST_MS: u64 = 250;

/// An adaptive rate limiter. Times are milliseconds of a monotonic clock.
#[derive(Debug)]
pub struct Throttle {
    budget_per_sec: u64,
    rate_per_sec: u64,
    /// The time at which the rate will have covered all bytes taken so far.
    paid_ms: u64,
    /// Remainder that does not amount to a full millisecond, in bytes times 1000.
    rest: u64,
    least_us: u64,
    requests: u32,
    slow: u32,
}

impl Throttle {
    /// Creates a limiter with a budget in bytes per second.
    pub fn new(budget_per_sec: u64) -> Self {
        let budget_per_sec = budget_per_sec.max(1);
        Self {
            budget_per_sec,
            rate_per_sec: budget_per_sec,
            paid_ms: 0,
            rest: 0,
            least_us: u64::MAX,
            requests: 0,
            slow: 0,
        }
    }

    /// Changes the budget.
    pub fn set_budget(&mut self, budget_per_sec: u64) {
        if self.budget_per_sec != budget_per_sec.max(1) {
            *self = Self { paid_ms: self.paid_ms, ..Self::new(budget_per_sec) };
        }
    }

    /// The current rate in bytes per second.
    pub fn rate_per_sec(&self) -> u64 {
        self.rate_per_sec
    }

    /// Returns to the full budget, for work that must not give way to others.
    pub fn hurry(&mut self) {
        (self.rate_per_sec, self.requests, self.slow) = (self.budget_per_sec, 0, 0);
    }

    /// Charges `bytes` and returns how many milliseconds the caller must wait before transferring them.
    pub fn take(&mut self, now_ms: u64, bytes: u64) -> u64 {
        self.take_beside(now_ms, bytes, 0.0)
    }

    /// Like [`Self::take`], while the drives serve clients for the share `load` of their time. At a load of 1, the rate is
    /// the least one.
    pub fn take_beside(&mut self, now_ms: u64, bytes: u64, load: f64) -> u64 {
        let divisor_percent = 100 + (MIN_RATE_DIVISOR - 1) * (load.clamp(0.0, 1.0) * 100.0) as u64;
        let left_per_sec = (u128::from(self.budget_per_sec) * 100 / u128::from(divisor_percent)) as u64;
        let rate_per_sec = self.rate_per_sec.min(left_per_sec.max(1));
        let begin = self.paid_ms.max(now_ms.saturating_sub(BURST_MS));
        let cost = bytes.saturating_mul(1000).saturating_add(self.rest);
        self.rest = cost % rate_per_sec;
        self.paid_ms = begin.saturating_add(cost / rate_per_sec);
        begin.saturating_sub(now_ms)
    }

    /// Records the latency of a drive request, in microseconds.
    pub fn took(&mut self, us: u64) {
        // Let the minimum drift upwards slowly, because drives and workloads change.
        self.least_us = us.min(self.least_us.saturating_add(self.least_us >> 10));
        self.requests += 1;
        let floor_us = self.least_us.saturating_mul(FAST_DRIVE_FACTOR).clamp(SLOW_MIN_US.0, SLOW_MIN_US.1);
        self.slow += u32::from(us >= floor_us && us / SLOW_FACTOR > self.least_us);
        if self.requests < ADJUST_EVERY {
            return;
        }
        let least = (self.budget_per_sec / MIN_RATE_DIVISOR).max(1);
        self.rate_per_sec = match self.slow * 2 >= self.requests {
            true => (self.rate_per_sec / 2).max(least),
            false => self.rate_per_sec.saturating_add(least).min(self.budget_per_sec),
        };
        (self.requests, self.slow) = (0, 0);
    }
}

#[cfg(test)]
#[path = "throttle_tests.rs"]
mod tests;
