//! Exponential backoff for retries.

/// Delay after the first failure, in milliseconds.
pub const FIRST_MS: u64 = 200;
/// Maximum delay, in milliseconds. It bounds how long a recovered store stays idle.
pub const LONGEST_MS: u64 = 15_000;

/// A delay that doubles with each consecutive failure.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backoff {
    failures: u32,
}

impl Backoff {
    /// Records a failure and returns the delay before the next attempt, in milliseconds.
    pub fn failed(&mut self) -> u64 {
        let wait = FIRST_MS.saturating_mul(1 << self.failures.min(32)).min(LONGEST_MS);
        self.failures += 1;
        wait
    }
}

#[cfg(test)]
#[path = "backoff_tests.rs"]
mod tests;
