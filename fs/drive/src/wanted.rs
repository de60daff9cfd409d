//! Selects and verifies the blocks of a chunk read.

use std::ops::Range;

use forebay_erasure::crc;

use crate::index::ChunkKey;
use crate::record::{BLOCK, Record, RecordKind};

/// The blocks of a chunk that a read requests.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BlockSelection {
    /// Block indexes.
    pub blocks: Range<u32>,
    /// Whether to verify their checksums.
    pub checked: bool,
}

impl BlockSelection {
    /// Selects all blocks of a chunk, with verification.
    pub fn all_of(chunk_bytes: u32) -> Self {
        Self { blocks: 0..chunk_bytes / BLOCK as u32, checked: true }
    }

    /// Whether the range is non-empty and lies within a chunk of this size.
    pub fn are_in(&self, chunk_bytes: u32) -> bool {
        !self.blocks.is_empty() && self.blocks.end <= Self::all_of(chunk_bytes).blocks.end
    }

    /// Returns the stored CRC32C of each requested block, from the chunk's `header`. `payload` holds the blocks as
    /// read.
    ///
    /// # Errors
    /// The index of the first corrupt block, if verification is on. If the header does not match `key` and `sequence`,
    /// the index of the first requested block.
    pub fn verify(&self, key: ChunkKey, sequence: u64, header: &[u8], payload: &[u8]) -> Result<Vec<u32>, u32> {
        self.verify_with_table(key, sequence, header, payload).map(|(crcs, _)| crcs)
    }

    /// Like [`Self::verify`], and also returns the CRC32C of every block of the chunk.
    ///
    /// # Errors
    /// As for [`Self::verify`].
    pub fn verify_with_table(
        &self,
        key: ChunkKey,
        sequence: u64,
        header: &[u8],
        payload: &[u8],
    ) -> Result<(Vec<u32>, Vec<u32>), u32> {
        let first = self.blocks.start;
        let record = Record::decode(header).map_err(|_| first)?;
        let RecordKind::Chunk(chunk) = record.kind else { return Err(first) };
        let crcs = chunk.crcs.get(self.blocks.start as usize..self.blocks.end as usize);
        let crcs = crcs.filter(|_| chunk.key == key && record.sequence == sequence).ok_or(first)?.to_vec();
        if self.checked {
            crc::verify(payload, &crcs).map_err(|bad| first + bad.block)?;
        }
        Ok((crcs, chunk.crcs))
    }
}

#[cfg(test)]
#[path = "wanted_tests.rs"]
mod tests;
