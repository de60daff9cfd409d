//! The checksums of recently read chunks, so that a read in the middle of a chunk need not fetch its header block too.
//!
//! A table is stored under the sequence number of its record. A drive never uses that number again, so a table cannot
//! become stale: a chunk that is rewritten or moved gets a new record.

use std::collections::VecDeque;
use std::ops::Range;

use forebay_direct::Sizing;
use rustc_hash::FxHashMap;

/// The tables that a drive keeps however little memory there is. They cover up to 8 GiB of chunks.
const LEAST_TABLES: usize = 32_768;
/// The memory that the table of a full chunk takes.
const TABLE_BYTES: u64 = 352;

/// The CRC32C of each block, by record. The oldest table is evicted first.
#[derive(Default)]
pub(super) struct ChecksumCache {
    tables: FxHashMap<u64, Vec<u32>>,
    /// Sequence numbers, oldest first. May include some that were removed since.
    order: VecDeque<u64>,
    /// The tables that fit into the drive's share of memory, once it has [`LEAST_TABLES`].
    most: Option<usize>,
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
        if self.order.len() >= LEAST_TABLES
            && self.order.len() >= *self.most.get_or_insert_with(|| tables_within(&Sizing::of_this_machine()))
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

fn tables_within(sizing: &Sizing) -> usize {
    (sizing.checksum_cache_bytes / TABLE_BYTES) as usize
}

#[cfg(test)]
#[path = "checksums_tests.rs"]
mod tests;
