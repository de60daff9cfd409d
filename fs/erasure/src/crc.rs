//! CRC32C (CRC-32/ISCSI), one per block of [`BLOCK_BYTES`]. The same values are used on drives, on the wire and in
//! memory.

#[cfg(target_arch = "x86_64")]
#[allow(unsafe_code, reason = "the CRC instruction needs a processor feature")]
mod interleaved;

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use forebay_types::limits::BLOCK_BYTES;

/// CRC32C of `bytes`.
#[must_use]
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

/// CRC32C of each block; the last one may be short.
#[must_use]
pub fn block_crcs(bytes: &[u8]) -> Vec<u32> {
    let mut crcs = Vec::with_capacity(bytes.len().div_ceil(BLOCK_BYTES));
    #[cfg(target_arch = "x86_64")]
    interleaved::push_leading(bytes, &mut crcs);
    crcs.extend(bytes[crcs.len() * BLOCK_BYTES..].chunks(BLOCK_BYTES).map(crc32c));
    crcs
}

/// [`block_crcs`] of memory that another process may change meanwhile. Such a change affects only the result.
#[must_use]
pub fn shared_block_crcs(words: &[AtomicU64]) -> Vec<u32> {
    const WORDS: usize = BLOCK_BYTES / 8;
    let mut crcs = Vec::with_capacity(words.len().div_ceil(WORDS));
    #[cfg(target_arch = "x86_64")]
    interleaved::push_leading_shared(words, &mut crcs);
    let mut copy = [[0; 8]; WORDS];
    for block in words[crcs.len() * WORDS..].chunks(WORDS) {
        copy.iter_mut().zip(block).for_each(|(to, word)| *to = word.load(Relaxed).to_ne_bytes());
        crcs.push(crc32c(copy[..block.len()].as_flattened()));
    }
    crcs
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
    let found = block_crcs(bytes);
    if found == crcs {
        return Ok(());
    }
    Err(Mismatch { block: found.iter().zip(crcs).take_while(|(found, given)| found == given).count() as u32 })
}

#[cfg(test)]
#[path = "crc_tests.rs"]
mod tests;
