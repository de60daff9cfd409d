//! The memory that a host uses for file data.

use forebay_direct::Sizing;

/// A host's limits on file data in memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HostMemory {
    /// For chunks that several clients read.
    pub chunk_cache_bytes: u64,
    /// For transfers from cold to hot. The mover's other limits follow from it.
    pub recall_bytes: u64,
}

impl HostMemory {
    /// For hosts that share a process, or that must not depend on the machine.
    pub const SMALL: Self = Self { chunk_cache_bytes: 64 << 20, recall_bytes: 64 << 20 };

    /// For the only host of a machine.
    pub fn of(sizing: &Sizing) -> Self {
        // Recalled data and its parity pass through the buffer pool, which must keep room for clients' requests.
        Self { chunk_cache_bytes: sizing.block_cache_bytes, recall_bytes: sizing.pool_bytes / 8 }
    }
}

#[cfg(test)]
#[path = "memory_tests.rs"]
mod tests;
