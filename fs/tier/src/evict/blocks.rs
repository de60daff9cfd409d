//! The layout of an evicted object: blocks of data, each followed by its checksum.
//!
//! One ranged request thus fetches any part of the data together with the checksums that cover it. A checksum also
//! covers the object's name and the block's index, so data in the wrong place is detected too. The offsets and sizes in
//! extents count only the data.
//!
//! In the encrypted layout a block is encrypted, and its authentication tag takes the place of the checksum.

use forebay_crypto::{DataKey, ObjectCipher};
use forebay_types::ByteRange;

use crate::name;

/// Data in each block but the last.
pub const BLOCK_BYTES: u64 = 16 << 10;
/// A checksum is this many leading bytes of a BLAKE3 hash.
const CHECKSUM_BYTES: usize = 16;
const STORED_BLOCK_BYTES: u64 = BLOCK_BYTES + CHECKSUM_BYTES as u64;

/// The size of an object with this much data.
pub fn stored_bytes(data_bytes: u64) -> u64 {
    data_bytes + data_bytes.div_ceil(BLOCK_BYTES) * CHECKSUM_BYTES as u64
}

/// The size of the data in an object of this size. Returns `None` if no object has that size.
pub fn data_bytes(stored: u64) -> Option<u64> {
    let data = stored.checked_sub(stored.div_ceil(STORED_BLOCK_BYTES) * CHECKSUM_BYTES as u64)?;
    (stored_bytes(data) == stored).then_some(data)
}

/// The part of an object with `data_bytes` of data that [`decode`] needs for `range` of that data.
pub fn stored_range(data_bytes: u64, range: ByteRange) -> ByteRange {
    let end = range.end().div_ceil(BLOCK_BYTES) * STORED_BLOCK_BYTES;
    ByteRange::between(range.offset / BLOCK_BYTES * STORED_BLOCK_BYTES, end.min(stored_bytes(data_bytes)))
}

fn checksum(key: &str, index: u64, data: &[u8]) -> [u8; CHECKSUM_BYTES] {
    // The data comes first, because BLAKE3 is fastest on aligned input.
    let mut hasher = blake3::Hasher::new();
    hasher.update(data).update(&index.to_le_bytes()).update(name::split(key).1.as_bytes());
    let mut first = [0; CHECKSUM_BYTES];
    first.copy_from_slice(&hasher.finalize().as_bytes()[..CHECKSUM_BYTES]);
    first
}

/// Turns data, in pieces of any size, into the bytes of an object.
#[derive(Debug)]
pub struct Encoder {
    key: String,
    index: u64,
    /// Bytes of data still to come.
    left: u64,
    block: Vec<u8>,
    cipher: Option<ObjectCipher>,
}

impl Encoder {
    /// Starts the object `key`, which is to hold exactly `data_bytes` of data.
    pub fn new(key: &str, data_bytes: u64) -> Self {
        Self { key: key.to_owned(), index: 0, left: data_bytes, block: Vec::new(), cipher: None }
    }

    /// Encrypts the object if its key says so.
    ///
    /// # Panics
    /// If it does, and there is no `data_key`.
    #[must_use]
    pub fn with_key(self, data_key: Option<&DataKey>) -> Self {
        let cipher =
            || data_key.expect("only a data key gives an object such a key").object_cipher(name::split(&self.key).1);
        Self { cipher: super::key::is_encrypted(&self.key).then(cipher), ..self }
    }

    /// Takes the next piece of data, and returns the blocks that it completes.
    pub fn encode(&mut self, mut data: &[u8]) -> Vec<u8> {
        let mut stored = Vec::with_capacity(stored_bytes((self.block.len() + data.len()) as u64) as usize);
        while !data.is_empty() {
            let (taken, rest) = data.split_at(data.len().min(BLOCK_BYTES as usize - self.block.len()));
            self.block.extend_from_slice(taken);
            (data, self.left) = (rest, self.left.saturating_sub(taken.len() as u64));
            if self.block.len() as u64 == BLOCK_BYTES || self.left == 0 {
                let sum = match &self.cipher {
                    Some(cipher) => cipher.encrypt(self.index, &mut self.block),
                    None => checksum(&self.key, self.index, &self.block),
                };
                stored.extend_from_slice(&self.block);
                stored.extend_from_slice(&sum);
                self.block.clear();
                self.index += 1;
            }
        }
        stored
    }
}

/// A block that is missing or does not match its checksum.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the block at byte {offset} does not match its checksum")]
pub struct Damaged {
    /// Where the block begins in the object.
    pub offset: u64,
}

/// Verifies `stored`, the [`stored_range`] for `range`, and returns the data of `range`.
///
/// # Errors
/// [`Damaged`] for the first block that fails.
pub fn decode(key: &str, range: ByteRange, stored: &[u8]) -> Result<Vec<u8>, Damaged> {
    decode_blocks(key, None, range, stored)
}

/// [`decode`] for either layout. An encrypted object must have one of `data_keys`.
///
/// # Errors
/// [`Damaged`] for the first block that fails.
pub fn decode_with(key: &str, data_keys: &[DataKey], range: ByteRange, stored: &[u8]) -> Result<Vec<u8>, Damaged> {
    if !super::key::is_encrypted(key) {
        return decode(key, range, stored);
    }
    let mut furthest = range.offset / BLOCK_BYTES * STORED_BLOCK_BYTES;
    for data_key in data_keys {
        match decode_blocks(key, Some(&data_key.object_cipher(name::split(key).1)), range, stored) {
            Ok(data) => return Ok(data),
            Err(Damaged { offset }) => furthest = furthest.max(offset),
        }
    }
    Err(Damaged { offset: furthest })
}

fn decode_blocks(
    key: &str,
    cipher: Option<&ObjectCipher>,
    range: ByteRange,
    stored: &[u8],
) -> Result<Vec<u8>, Damaged> {
    let (mut data, mut scratch) = (Vec::with_capacity(range.len as usize), Vec::new());
    let mut blocks = stored.chunks(STORED_BLOCK_BYTES as usize);
    for index in range.offset / BLOCK_BYTES..range.end().div_ceil(BLOCK_BYTES) {
        let damaged = Damaged { offset: index * STORED_BLOCK_BYTES };
        let stored = blocks.next().ok_or(damaged)?;
        let block = match cipher {
            Some(cipher) => {
                stored.clone_into(&mut scratch);
                cipher.decrypt(index, &mut scratch)
            }
            None => {
                let parts = stored.split_last_chunk::<CHECKSUM_BYTES>();
                parts.filter(|(block, sum)| **sum == checksum(key, index, block)).map(|(block, _)| block)
            }
        };
        let start = index * BLOCK_BYTES;
        let wanted = range.offset.saturating_sub(start) as usize..(range.end() - start).min(BLOCK_BYTES) as usize;
        data.extend_from_slice(block.and_then(|block| block.get(wanted)).ok_or(damaged)?);
    }
    Ok(data)
}

#[cfg(test)]
#[path = "blocks_tests.rs"]
mod tests;
