//! CRC32C (CRC-32/ISCSI), one per block of [`BLOCK_BYTES`]. The same values are used on drives, on the wire and in
//! memory.

#[cfg(target_arch = "x86_64")]
#[allow(unsafe_code, reason = "the CRC instruction needs a processor feature")]
mod interleaved;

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
