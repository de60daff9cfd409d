//! CRC32C of several blocks at once.
//!
//! The processor's CRC instruction takes three cycles, and one can start in every cycle. Independent blocks keep it busy
//! without the work of combining partial results, and also keep several loads from memory in flight.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use forebay_types::limits::BLOCK_BYTES;

/// The blocks that are computed together.
const LANES: usize = 8;
const WORDS: usize = BLOCK_BYTES / 8;

/// Appends the CRCs of the leading blocks of `bytes` that form whole groups, if the processor has the instruction.
pub(super) fn push_leading(bytes: &[u8], crcs: &mut Vec<u32>) {
    if std::arch::is_x86_feature_detected!("sse4.2") {
        for group in bytes.as_chunks::<{ LANES * BLOCK_BYTES }>().0 {
            // SAFETY: the processor has the feature.
            crcs.extend(unsafe { group_crcs(group) });
        }
    }
}

#[target_feature(enable = "sse4.2")]
fn group_crcs(group: &[u8; LANES * BLOCK_BYTES]) -> [u32; LANES] {
    let (words, mut crcs) = (group.as_chunks::<8>().0, [u64::from(u32::MAX); LANES]);
    for word in 0..WORDS {
        for (lane, crc) in crcs.iter_mut().enumerate() {
            *crc = std::arch::x86_64::_mm_crc32_u64(*crc, u64::from_le_bytes(words[lane * WORDS + word]));
        }
    }
    crcs.map(|crc| !(crc as u32))
}

/// [`push_leading`] for memory that another process may change.
pub(super) fn push_leading_shared(words: &[AtomicU64], crcs: &mut Vec<u32>) {
    if std::arch::is_x86_feature_detected!("sse4.2") {
        for group in words.as_chunks::<{ LANES * WORDS }>().0 {
            // SAFETY: the processor has the feature.
            crcs.extend(unsafe { shared_group_crcs(group) });
        }
    }
}

#[target_feature(enable = "sse4.2")]
fn shared_group_crcs(words: &[AtomicU64; LANES * WORDS]) -> [u32; LANES] {
    let mut crcs = [u64::from(u32::MAX); LANES];
    for word in 0..WORDS {
        for (lane, crc) in crcs.iter_mut().enumerate() {
            *crc = std::arch::x86_64::_mm_crc32_u64(*crc, words[lane * WORDS + word].load(Relaxed));
        }
    }
    crcs.map(|crc| !(crc as u32))
}
