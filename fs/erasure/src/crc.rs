//! CRC32C (CRC-32/ISCSI), one per block of [`BLOCK_BYTES`]. The same values are used on drives, on the wire and in
//! memory.

#[cfg(target_arch = "x86_64")]
#[allow(unsafe_code, reason = "the CRC instruction needs a processor feature")]
mod interleaved;

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crc_fast::CrcAlgorithm::Crc32Iscsi;
use crc_fast::Digest;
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
    push_block_crcs(&[bytes], &mut crcs);
    crcs
}

/// Appends the [`block_crcs`] of data that is in consecutive pieces.
pub(crate) fn push_block_crcs(pieces: &[&[u8]], crcs: &mut Vec<u32>) {
    // The block that the last piece has ended in.
    let mut begun: Option<Digest> = None;
    for mut piece in pieces.iter().copied() {
        if let Some(block) = &mut begun {
            let (head, rest) = piece.split_at(piece.len().min(BLOCK_BYTES - block.get_amount() as usize));
            block.update(head);
            piece = rest;
        }
        crcs.extend(begun.take_if(|block| block.get_amount() == BLOCK_BYTES as u64).map(|it| it.finalize() as u32));
        let ((blocks, tail), before) = (piece.as_chunks::<BLOCK_BYTES>(), crcs.len());
        #[cfg(target_arch = "x86_64")]
        interleaved::push_leading(piece, crcs);
        let left = &blocks[crcs.len() - before..];
        crcs.extend(left.iter().map(|block| crc32c(block)));
        if !tail.is_empty() {
            begun.insert(Digest::new(Crc32Iscsi)).update(tail);
        }
    }
    crcs.extend(begun.map(|block| block.finalize() as u32));
}

/// The [`crc32c`] of whole blocks, from their [`block_crcs`].
#[must_use]
pub fn combine(crcs: &[u32]) -> u32 {
    /// What each bit of a CRC contributes to the CRC of the same data and one more block.
    static SHIFTED: LazyLock<[u32; 32]> = LazyLock::new(|| {
        std::array::from_fn(|bit| crc_fast::checksum_combine(Crc32Iscsi, 1 << bit, 0, BLOCK_BYTES as u64) as u32)
    });
    let shifted = &*SHIFTED;
    let append = |all: u32, next: u32| (0..32).fold(next, |crc, bit| crc ^ (shifted[bit] * ((all >> bit) & 1)));
    crcs.iter().copied().reduce(append).unwrap_or(0)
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
