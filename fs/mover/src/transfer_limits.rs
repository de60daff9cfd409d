//! How much a host transfers at once, given its memory and its drives.

use forebay_tier::share;

/// The limits on all transfers of a host.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TransferLimits {
    /// Data that transfers from cold to hot may hold in memory. Parity and network buffers come on top.
    pub(crate) down_bytes: u64,
    /// The same for transfers from hot to cold, where each large file holds several parts.
    pub(crate) up_bytes: u64,
    /// Recalled parts and batches that are written to the drives at once. More would only queue there.
    pub(crate) writes: u32,
}

/// The writes that keep one drive busy.
const WRITES_PER_DRIVE: u64 = 4;

impl TransferLimits {
    /// The limits of the smallest host.
    pub const LEAST: Self = Self { down_bytes: 64 << 20, up_bytes: 240 << 20, writes: 8 };

    /// The largest multiple of [`Self::LEAST`] whose transfers from cold to hot fit `recall_bytes`, with no more writes
    /// than the drives can use.
    pub fn new(recall_bytes: u64, drives: usize) -> Self {
        let Self { down_bytes, up_bytes, writes } = Self::LEAST;
        let (times, writes) = ((recall_bytes / down_bytes).max(1), u64::from(writes));
        let writes = (drives as u64 * WRITES_PER_DRIVE).clamp(writes, writes * times) as u32;
        Self { down_bytes: down_bytes * times, up_bytes: up_bytes * times, writes }
    }

    /// The files whose uploads such a host spreads at once. Each waits for shares, so they must not fill a host's table
    /// of shares. The smallest host spreads none.
    pub(crate) fn spread_uploads(&self) -> usize {
        if self.up_bytes > Self::LEAST.up_bytes { 4 } else { 0 }
    }

    /// The shares of a recall that keep such a host's memory in use, although each has fewer parts left as it ends.
    pub(crate) fn recall_shares(&self) -> usize {
        (2 * self.down_bytes / share::BYTES_MAX) as usize
    }
}

#[cfg(test)]
#[path = "transfer_limits_tests.rs"]
mod tests;
