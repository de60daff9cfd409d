//! Measures how often small reads return to a region while a cache could still hold it.
//!
//! It keeps the keys of recently read regions, without their data, up to the cache's size. The result thus depends only
//! on the reads, and measuring it fetches nothing.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;

/// A share of 100%.
pub(super) const ALL: u64 = 1 << 16;
/// The share of repeated reads is a moving average over about this many reads.
const WINDOW: u64 = 64;
/// A smaller region counts as this size, which bounds the number of keys.
const MIN_REGION_BYTES: u64 = 64 << 10;

/// The recently read regions, and the share of reads that repeat one.
#[derive(Debug)]
pub(super) struct Reuse<K> {
    max_bytes: u64,
    bytes: u64,
    /// Number of reads of each region.
    reads: HashMap<K, u32>,
    /// The regions with their sizes, oldest first.
    order: VecDeque<(K, u64)>,
    repeated: u64,
}

impl<K: Copy + Eq + Hash> Reuse<K> {
    /// Models a cache of `max_bytes`. Until reads show otherwise, it assumes that they repeat.
    pub fn new(max_bytes: u64) -> Self {
        Self { max_bytes, bytes: 0, reads: HashMap::new(), order: VecDeque::new(), repeated: ALL }
    }

    /// Records a read in a region of `bytes`, and returns the number of earlier reads of it.
    pub fn read(&mut self, region: K, bytes: u64) -> u32 {
        self.repeated -= self.repeated / WINDOW;
        if let Some(reads) = self.reads.get_mut(&region) {
            self.repeated += ALL / WINDOW;
            return std::mem::replace(reads, reads.saturating_add(1));
        }
        let bytes = bytes.max(MIN_REGION_BYTES);
        self.reads.insert(region, 1);
        self.order.push_back((region, bytes));
        self.bytes += bytes;
        while self.bytes > self.max_bytes
            && let Some((oldest, bytes)) = self.order.pop_front()
        {
            self.reads.remove(&oldest);
            self.bytes -= bytes;
        }
        0
    }

    /// Counts a region's reads from zero again.
    pub fn restart(&mut self, region: K) {
        if let Some(reads) = self.reads.get_mut(&region) {
            *reads = 0;
        }
    }

    /// The share of reads that a full cache would serve, out of [`ALL`]. For random reads it grows in proportion to the
    /// regions held, so it is known long before the cache is full.
    pub fn expected_hits(&self) -> u64 {
        (self.repeated.saturating_mul(self.max_bytes) / self.bytes.max(1)).min(ALL)
    }
}

#[cfg(test)]
#[path = "reuse_tests.rs"]
mod tests;
