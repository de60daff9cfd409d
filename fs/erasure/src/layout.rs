//! Maps a stripe's data to its chunks.
//!
//! A stripe's data is the concatenation of its data chunks: byte b is in chunk b / chunk_bytes. Reads cover whole
//! blocks, because each checksum covers a block.

use std::ops::Range;

use bytes::Bytes;
use forebay_types::{Geometry, limits};

/// Why a stripe layout is invalid.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LayoutError {
    /// The data is empty, or too large for a stripe of this geometry.
    #[error("{data_bytes} bytes do not fit a {geometry} stripe, which holds 1 to {most_bytes}")]
    Size {
        geometry: Geometry,
        /// Bytes to lay out.
        data_bytes: usize,
        /// Maximum data size of such a stripe.
        most_bytes: usize,
    },
    /// The chunk size is zero, not a multiple of the block size, or above the limit.
    #[error("chunks of {chunk_bytes} bytes: a chunk is 1 to 64 blocks of 4096 bytes")]
    Chunk {
        /// The chunk size in bytes.
        chunk_bytes: u32,
    },
}

/// A stripe's geometry and chunk size.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StripeLayout {
    /// Data and parity chunks.
    pub geometry: Geometry,
    /// Bytes in each chunk: a multiple of [`limits::BLOCK_BYTES`], at most [`limits::CHUNK_MAX_BYTES`].
    pub chunk_bytes: u32,
}

/// The part of a requested range that lies in one chunk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Piece {
    /// The data chunk, 0 to k-1.
    pub index: u8,
    /// The requested byte range within the chunk.
    pub bytes: Range<u32>,
    /// The chunk's blocks that cover that range.
    pub blocks: Range<u32>,
    /// Offset of the first requested byte in the stripe's data.
    pub stripe_offset: u32,
}

impl Piece {
    /// The requested byte range, relative to the start of `blocks`.
    pub fn within_blocks(&self) -> Range<usize> {
        let base = self.blocks.start * limits::BLOCK_BYTES as u32;
        (self.bytes.start - base) as usize..(self.bytes.end - base) as usize
    }
}

impl StripeLayout {
    /// The layout with the smallest chunks that holds `data_bytes` bytes.
    ///
    /// # Errors
    /// The data is empty, or too large for a stripe.
    pub fn for_data(geometry: Geometry, data_bytes: usize) -> Result<Self, LayoutError> {
        let k = usize::from(geometry.data);
        let most_bytes = k * limits::CHUNK_MAX_BYTES;
        if data_bytes == 0 || data_bytes > most_bytes {
            return Err(LayoutError::Size { geometry, data_bytes, most_bytes });
        }
        let chunk_bytes = data_bytes.div_ceil(k).next_multiple_of(limits::BLOCK_BYTES) as u32;
        Ok(Self { geometry, chunk_bytes })
    }

    /// Lays out items that are read independently, and returns each item's offset in the stripe's data. Each item lies
    /// within one chunk, so that one drive serves it. If that does not fit, or would leave more than 1/5 of the stripe
    /// empty, the items are concatenated instead.
    ///
    /// Items go largest first into the emptiest chunk (Graham's LPT rule), so the fullest chunk is at most 1/3 above
    /// the optimum.
    ///
    /// # Errors
    /// The data is empty, or too large for a stripe.
    pub fn for_several(geometry: Geometry, sizes: &[usize]) -> Result<(Self, Vec<u32>), LayoutError> {
        let total: usize = sizes.iter().sum();
        let end_to_end = Self::for_data(geometry, total)?;
        let mut order: Vec<usize> = (0..sizes.len()).collect();
        order.sort_by_key(|&n| std::cmp::Reverse(sizes[n]));
        let mut filled = vec![0; usize::from(geometry.data)];
        let mut places = vec![(0, 0); sizes.len()];
        for n in order {
            let Some((chunk, bytes)) = filled.iter_mut().enumerate().min_by_key(|(_, bytes)| **bytes) else { break };
            places[n] = (chunk, *bytes);
            *bytes += sizes[n];
        }
        let fullest = filled.into_iter().max().unwrap_or(0);
        let chunk_bytes = fullest.next_multiple_of(limits::BLOCK_BYTES);
        let room = usize::from(geometry.data) * chunk_bytes;
        if chunk_bytes <= limits::CHUNK_MAX_BYTES && room - total <= room / 5 {
            let offset = |(chunk, at): (usize, usize)| (chunk * chunk_bytes + at) as u32;
            let layout = Self { geometry, chunk_bytes: chunk_bytes as u32 };
            return Ok((layout, places.into_iter().map(offset).collect()));
        }
        let offsets = sizes.iter().scan(0, |at, size| {
            let offset = *at as u32;
            *at += size;
            Some(offset)
        });
        Ok((end_to_end, offsets.collect()))
    }

    /// The layout of an existing stripe.
    ///
    /// # Errors
    /// The chunk size is invalid.
    pub fn new(geometry: Geometry, chunk_bytes: u32) -> Result<Self, LayoutError> {
        let bytes = chunk_bytes as usize;
        if bytes == 0 || !bytes.is_multiple_of(limits::BLOCK_BYTES) || bytes > limits::CHUNK_MAX_BYTES {
            return Err(LayoutError::Chunk { chunk_bytes });
        }
        Ok(Self { geometry, chunk_bytes })
    }

    /// The stripe's data capacity in bytes.
    pub fn data_bytes(self) -> u32 {
        u32::from(self.geometry.data) * self.chunk_bytes
    }

    /// The stripe's size on drives, including parity but not headers.
    pub fn stored_bytes(self) -> u64 {
        self.geometry.width() as u64 * u64::from(self.chunk_bytes)
    }

    /// Splits `len` bytes at `offset` of the stripe's data into per-chunk pieces, in order. The range is clipped to the
    /// stripe's data.
    pub fn pieces(self, offset: u32, len: u32) -> Vec<Piece> {
        let block = limits::BLOCK_BYTES as u32;
        let end = offset.saturating_add(len).min(self.data_bytes());
        let mut at = offset;
        let mut pieces = Vec::new();
        while at < end {
            let index = at / self.chunk_bytes;
            let base = index * self.chunk_bytes;
            let bytes = at - base..end.min(base + self.chunk_bytes) - base;
            let blocks = bytes.start / block..bytes.end.div_ceil(block);
            let next = base + bytes.end;
            pieces.push(Piece { index: index as u8, bytes, blocks, stripe_offset: at });
            at = next;
        }
        pieces
    }
}

/// The non-empty parts of consecutive pieces that lie in `range`.
pub(crate) fn within(pieces: &[Bytes], range: Range<usize>) -> Vec<&[u8]> {
    let (mut start, mut found) = (0, Vec::new());
    for piece in pieces {
        let (from, to) = (range.start.max(start), range.end.min(start + piece.len()));
        if from < to {
            found.push(&piece[from - start..to - start]);
        }
        start += piece.len();
    }
    found
}

#[cfg(test)]
#[path = "layout_tests.rs"]
mod tests;
