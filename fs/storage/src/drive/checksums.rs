//! The checksums of recently read chunks, so that a read in the middle of a chunk need not fetch its header block too.
//!
//! A table is stored under the sequence number of its record. A drive never uses that number again, so a table cannot
//! become stale: a chunk that is rewritten or moved gets a new record.

use std::collections::VecDeque;
use std::ops::Range;

use rustc_hash::FxHashMap;

/// Maximum number of tables per drive. They take about 11 MiB and cover up to 8 GiB of chunks.
const TABLES_MAX: usize = 32_768;

/// The CRC32C of each block, by record. The oldest table is evicted first.
#[derive(Default)]
pub(super) struct ChecksumCache {
    tables: FxHashMap<u64, Vec<u32>>,
    /// Sequence numbers, oldest first. May include some that were removed since.
    order: VecDeque<u64>,
}

impl ChecksumCache {
    /// The checksums of `blocks`, if the record's table is cached.
    pub(super) fn find(&self, sequence: u64, blocks: &Range<u32>) -> Option<Vec<u32>> {
        self.tables.get(&sequence)?.get(blocks.start as usize..blocks.end as usize).map(<[u32]>::to_vec)
    }

    /// Caches the table of a header that was verified.
    pub(super) fn keep(&mut self, sequence: u64, table: Vec<u32>) {
        if self.tables.insert(sequence, table).is_some() {
            return;
        }
        if self.order.len() == TABLES_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.tables.remove(&oldest);
        }
        self.order.push_back(sequence);
    }

    pub(super) fn forget(&mut self, sequence: u64) {
        self.tables.remove(&sequence);
    }
}

#[cfg(test)]
#[path = "checksums_tests.rs"]
mod tests;
