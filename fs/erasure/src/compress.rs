//! Compresses data block by block into a *frame*, and decompresses any part of a frame.
//!
//! Blocks are [`limits::COMPRESSION_BLOCK_BYTES`] long. A block that shrinks by less than 1/16 is stored raw. Data that
//! shrinks by less than 1/8 overall gets no frame, because readers of a frame must read whole blocks. To keep
//! incompressible data cheap, compression stops if the first, middle and last blocks all fail to shrink.

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};
use forebay_types::{Codec, FrameRef, FrameWindow, limits};

use crate::layout::within;

/// The Zstandard compression level, chosen for speed.
const ZSTD_LEVEL: i32 = 1;

/// After this many stripes in a row that did not compress, only every [`PROBE_INTERVAL`]th is tried.
const PROBED_STRIPES: u64 = 4;
const PROBE_INTERVAL: u64 = 32;

/// Spares a stream that does not compress most attempts at it.
#[derive(Debug, Default)]
pub struct Backoff {
    /// The stripes since the last one that compressed.
    stripes: u64,
}

impl Backoff {
    /// Counts a stripe, and returns whether to try to compress it.
    pub fn next_is_probed(&mut self) -> bool {
        self.stripes += 1;
        self.stripes <= PROBED_STRIPES || self.stripes.is_multiple_of(PROBE_INTERVAL)
    }

    /// Call when a stripe has compressed.
    pub fn reset(&mut self) {
        self.stripes = 0;
    }
}

/// A block failed to decompress.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a block compressed with {codec:?} does not decompress to {expected} bytes: {reason}")]
pub struct CompressionError {
    codec: Codec,
    expected: usize,
    reason: String,
}

/// Compressed data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Frame {
    /// The length of each block in `stored`. A raw block has its original length.
    pub blocks: Vec<u32>,
    /// The concatenated blocks.
    pub stored: Vec<u8>,
}

/// Compresses consecutive pieces of up to [`limits::FRAME_MAX_BYTES`] in all. Returns `None` if the data is larger, or
/// the saving is too small.
#[must_use]
pub fn compress(codec: Codec, pieces: &[Bytes]) -> Option<Frame> {
    const BLOCK_BYTES: usize = limits::COMPRESSION_BLOCK_BYTES;
    let len: usize = pieces.iter().map(Bytes::len).sum();
    if len == 0 || len > limits::FRAME_MAX_BYTES {
        return None;
    }
    let blocks = len.div_ceil(BLOCK_BYTES);
    let block = |n: usize| match within(pieces, n * BLOCK_BYTES..(n + 1) * BLOCK_BYTES)[..] {
        [whole] => Cow::Borrowed(whole),
        ref parts => Cow::Owned(parts.concat()),
    };
    let mut packer = Packer::new(codec)?;
    let mut packed: Vec<Option<Option<Vec<u8>>>> = vec![None; blocks];
    for probe in [0, blocks / 2, blocks - 1] {
        if packed[probe].is_none() {
            packed[probe] = Some(packer.pack(&block(probe)));
        }
    }
    if packed.iter().flatten().all(Option::is_none) {
        return None;
    }
    let mut frame = Frame { blocks: Vec::with_capacity(blocks), stored: Vec::with_capacity(len) };
    for (block, packed) in (0..blocks).map(block).zip(packed) {
        let packed = packed.unwrap_or_else(|| packer.pack(&block));
        let stored = packed.as_deref().unwrap_or(&block);
        frame.blocks.push(stored.len() as u32);
        frame.stored.extend_from_slice(stored);
    }
    (frame.stored.len() <= len / 8 * 7).then_some(frame)
}

enum Packer {
    Lz4(Vec<u8>),
    Zstd(zstd::bulk::Compressor<'static>),
}

impl Packer {
    /// Returns `None` if the compressor cannot be allocated.
    fn new(codec: Codec) -> Option<Self> {
        match codec {
            Codec::Lz4 => {
                Some(Self::Lz4(vec![0; lz4_flex::block::get_maximum_output_size(limits::COMPRESSION_BLOCK_BYTES)]))
            }
            Codec::Zstd => zstd::bulk::Compressor::new(ZSTD_LEVEL).ok().map(Self::Zstd),
        }
    }

    /// Compresses a block. Returns `None` if it should be stored raw.
    fn pack(&mut self, block: &[u8]) -> Option<Vec<u8>> {
        let packed = match self {
            Self::Lz4(room) => {
                let len = lz4_flex::block::compress_into(block, room).ok()?;
                room[..len].to_vec()
            }
            Self::Zstd(compressor) => compressor.compress(block).ok()?,
        };
        (packed.len() <= block.len() / 16 * 15).then_some(packed)
    }
}

/// Decompresses a window of a frame. `stored` holds the stripe's bytes in the range [`FrameWindow::stored`].
///
/// # Errors
///
/// A block does not decompress to the size that the frame records. Its checksums were valid, so the writer was at
/// fault.
pub fn decompress(frame: &FrameRef, window: &FrameWindow, stored: Bytes) -> Result<Bytes, CompressionError> {
    let is_whole = |block: usize| frame.blocks[block] as usize == frame.block_bytes(block);
    if window.blocks.clone().all(is_whole) {
        return Ok(stored.slice(window.within.clone()));
    }
    let sizes = window.blocks.clone().map(|block| (frame.blocks[block] as usize, frame.block_bytes(block)));
    let mut out = BytesMut::zeroed(sizes.clone().map(|(_, bytes)| bytes).sum());
    let (mut from, mut to) = (0, 0);
    for (len, bytes) in sizes {
        let (packed, room) = (&stored[from..from + len], &mut out[to..to + bytes]);
        unpack(frame.codec, packed, room)?;
        (from, to) = (from + len, to + bytes);
    }
    Ok(out.freeze().slice(window.within.clone()))
}

fn unpack(codec: Codec, packed: &[u8], room: &mut [u8]) -> Result<(), CompressionError> {
    let expected = room.len();
    if packed.len() == expected {
        room.copy_from_slice(packed);
        return Ok(());
    }
    let found = match codec {
        Codec::Lz4 => lz4_flex::block::decompress_into(packed, room).map_err(|error| error.to_string()),
        Codec::Zstd => zstd::bulk::decompress_to_buffer(packed, room).map_err(|error| error.to_string()),
    };
    let fail = |reason| CompressionError { codec, expected, reason };
    match found {
        Ok(len) if len == expected => Ok(()),
        Ok(len) => Err(fail(format!("got {len} bytes"))),
        Err(reason) => Err(fail(reason)),
    }
}

#[cfg(test)]
#[path = "compress_tests.rs"]
mod tests;
