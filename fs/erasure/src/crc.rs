//! CRC32C (CRC-32/ISCSI), one per block of [`BLOCK_BYTES`]. The same values are used on drives, on the wire and in
//! memory.

use forebay_types::limits::BLOCK_BYTES;

/// CRC32C of `bytes`.
#[must_use]
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

/// CRC32C of each block; the last one may be short.
#[must_use]
pub fn block_crcs(bytes: &[u8]) -> Vec<u32> {
    bytes.chunks(BLOCK_BYTES).map(crc32c).collect()
}

/// A block does not match its CRC.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("checksum mismatch in block {block}")]
pub struct Mismatch {
    /// Index of the first bad block, relative to the data passed in.
    pub block: u32,
}

/// Checks that block i of `bytes` has the CRC `crcs[i]`, for every block. A missing or extra CRC is also a mismatch.
///
/// # Errors
/// The first block that differs.
pub fn verify(bytes: &[u8], crcs: &[u32]) -> Result<(), Mismatch> {
    let blocks = bytes.len().div_ceil(BLOCK_BYTES);
    for (i, block) in bytes.chunks(BLOCK_BYTES).enumerate() {
        if crcs.get(i) != Some(&crc32c(block)) {
            return Err(Mismatch { block: i as u32 });
        }
    }
    if crcs.len() != blocks {
        return Err(Mismatch { block: blocks as u32 });
    }
    Ok(())
}

#[cfg(test)]
#[path = "crc_tests.rs"]
mod tests;
