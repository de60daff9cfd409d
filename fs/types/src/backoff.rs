//! Exponential backoff for retries.

use std::time::Duration;

/// A pause that doubles with each failure, up to a limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Backoff {
    pause: Duration,
    longest: Duration,
}

impl Backoff {
    pub const fn from_millis(first: u64, longest: u64) -> Self {
        Self { pause: Duration::from_millis(first), longest: Duration::from_millis(longest) }
    }

    /// The pause after the next failure.
    pub fn pause(self) -> Duration {
        self.pause.min(self.longest)
    }

    pub fn pause_ms(self) -> u64 {
        self.pause().as_millis() as u64
    }

    /// The state after that many failures, for a caller that stores only their number.
    #[must_use]
    pub fn after(self, failures: u32) -> Self {
        Self { pause: self.pause.saturating_mul(2u32.saturating_pow(failures)), ..self }
    }

    /// Records a failure, and returns the pause before the next attempt.
    pub fn failed(&mut self) -> Duration {
        std::mem::replace(self, self.after(1)).pause()
    }
}

#[cfg(test)]
#[path = "backoff_tests.rs"]
mod tests;
