//! Remembers that a descriptor or a device did not qualify, so that most calls for it skip the checks.
//!
//! A hint can only send a call to the kernel. A stale hint, a collision or a race therefore costs speed and nothing else.

use core::sync::atomic::{AtomicU32, Ordering::Relaxed};

/// Calls that skip the checks before one repeats them.
pub const SKIPPED_CALLS: u8 = 63;

/// A direct-mapped table. An entry has the low 24 bits of its key and the number of calls left to skip.
pub struct Backoff<const N: usize>([AtomicU32; N]);

impl<const N: usize> Backoff<N> {
    pub const fn new() -> Self {
        Self([const { AtomicU32::new(0) }; N])
    }

    /// Counts a call. Returns true if it should go straight to the kernel.
    pub fn skips(&self, key: u32) -> bool {
        let entry = &self.0[key as usize % N];
        let value = entry.load(Relaxed);
        let skips = value & !0xff == key << 8 && value & 0xff != 0;
        if skips {
            entry.store(value - 1, Relaxed);
        }
        skips
    }

    /// Makes the next `calls` calls for a key skip.
    pub fn set(&self, key: u32, calls: u8) {
        self.0[key as usize % N].store(key << 8 | u32::from(calls), Relaxed);
    }
}

#[cfg(test)]
#[path = "hints_tests.rs"]
mod tests;
