//! Byte ranges of files, and extents that map them to stored data.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Codec, Geometry, StripeId, TierId, limits};

/// `offset .. offset + len` of a file, in bytes. Never wraps: `offset + len` is at most 2^64 - 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Default)]
pub struct ByteRange {
    /// First byte.
    pub offset: u64,
    /// Number of bytes. An empty range is valid and overlaps nothing.
    pub len: u64,
}

impl ByteRange {
    /// The range of `len` bytes at `offset`, shortened if it would pass 2^64 - 1.
    pub fn new(offset: u64, len: u64) -> Self {
        Self { offset, len: len.min(u64::MAX - offset) }
    }

    /// The range from `start` up to, not including, `end`; empty if `end` is not after `start`.
    pub fn between(start: u64, end: u64) -> Self {
        Self { offset: start, len: end.saturating_sub(start) }
    }

    /// One past the last byte.
    pub fn end(self) -> u64 {
        self.offset + self.len
    }

    /// Whether the range has no bytes.
    pub fn is_empty(self) -> bool {
        self.len == 0
    }

    /// The overlap of two ranges, or `None` if they are disjoint.
    #[must_use]
    pub fn intersect(self, other: Self) -> Option<Self> {
        let range = Self::between(self.offset.max(other.offset), self.end().min(other.end()));
        (!range.is_empty()).then_some(range)
    }
}

impl fmt::Debug for ByteRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}..{}", self.offset, self.end())
    }
}

/// Maps a byte range of a file to immutable data.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Extent {
    /// The range in the file; never empty.
    pub range: ByteRange,
    /// Where the data is stored.
    pub location: Location,
}

/// Where an extent's data is stored.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Location {
    /// Not stored; reads as zeros.
    Hole,
    /// In the metadata record itself. The length equals the range's, and is at most [`crate::limits::INLINE_MAX`].
    Inline(Bytes),
    /// In a stripe of the hot tier.
    Stripe(StripeRef),
    /// In an object of a cold tier.
    Object(ObjectRef),
    /// In a stripe of the hot tier, compressed.
    Compressed(FrameRef),
}

/// A position in a stripe's data, which is the concatenation of its data chunks.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, Debug)]
pub struct StripeRef {
    pub stripe: StripeId,
    /// The stripe's erasure code.
    pub geometry: Geometry,
    /// Bytes in each of its chunks, a multiple of [`crate::limits::BLOCK_BYTES`].
    pub chunk_bytes: u32,
    /// Offset of the first byte in the stripe's data.
    pub offset: u32,
}

/// A position in a *frame*: a run of data that is compressed block by block and stored contiguously in a stripe. Each
/// block holds [`limits::COMPRESSION_BLOCK_BYTES`] uncompressed bytes, except the last, which holds the remainder.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize, Debug)]
pub struct FrameRef {
    /// Where the frame begins.
    pub at: StripeRef,
    /// How its blocks are compressed.
    pub codec: Codec,
    /// Uncompressed size of the frame, at most [`limits::FRAME_MAX_BYTES`].
    pub frame_bytes: u32,
    /// Stored size of each block. A block whose stored size equals its uncompressed size is not compressed.
    pub blocks: Arc<[u32]>,
    /// Offset of the first byte in the uncompressed frame.
    pub offset: u32,
}

/// The part of a frame that must be read to get a range of its data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FrameWindow {
    /// Indexes of the blocks to read.
    pub blocks: Range<usize>,
    /// Position of those blocks in the stripe's data.
    pub stored: Range<u32>,
    /// Position of the requested bytes in the decompressed blocks.
    pub within: Range<usize>,
}

impl FrameRef {
    /// Stored size of the frame.
    pub fn stored_bytes(&self) -> u64 {
        self.blocks.iter().map(|block| u64::from(*block)).sum()
    }

    /// Uncompressed size of a block.
    pub fn block_bytes(&self, block: usize) -> usize {
        (self.frame_bytes as usize)
            .saturating_sub(block * limits::COMPRESSION_BLOCK_BYTES)
            .min(limits::COMPRESSION_BLOCK_BYTES)
    }

    /// Whether the block table is consistent and the frame has `len` bytes starting at `offset`.
    pub fn is_sound(&self, len: u64) -> bool {
        let block = |(n, stored): (usize, &u32)| *stored > 0 && *stored as usize <= self.block_bytes(n);
        self.frame_bytes as usize <= limits::FRAME_MAX_BYTES
            && self.blocks.len() == (self.frame_bytes as usize).div_ceil(limits::COMPRESSION_BLOCK_BYTES)
            && self.blocks.iter().enumerate().all(block)
            && u64::from(self.offset) + len <= u64::from(self.frame_bytes)
    }

    /// Returns what to read for `len` bytes starting at `offset`. The frame must have that many.
    pub fn window(&self, len: u32) -> FrameWindow {
        let unit = limits::COMPRESSION_BLOCK_BYTES;
        let (from, to) = (self.offset as usize, self.offset as usize + len as usize);
        let blocks = from / unit..to.div_ceil(unit).min(self.blocks.len());
        let before: u32 = self.blocks[..blocks.start].iter().sum();
        let stored: u32 = self.blocks[blocks.clone()].iter().sum();
        let start = self.at.offset + before;
        FrameWindow {
            within: from - blocks.start * unit..to - blocks.start * unit,
            stored: start..start + stored,
            blocks,
        }
    }

    /// Stored size of `len` bytes of the frame. It is computed pro rata, so it does not depend on which bytes they are.
    fn share(&self, len: u64) -> u64 {
        len.saturating_mul(self.stored_bytes()).div_ceil(u64::from(self.frame_bytes).max(1)).min(len)
    }
}

/// A position in an object of a cold tier, pinned to one version of the object.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize, Debug)]
pub struct ObjectRef {
    pub tier: TierId,
    /// The object's key below the tier's root.
    pub key: String,
    /// The object's expected entity tag. A read that finds a different one fails, so that versions are never mixed.
    pub etag: String,
    /// Size of the whole object, in bytes.
    pub object_bytes: u64,
    /// Offset of the first byte in the object.
    pub offset: u64,
}

impl Location {
    /// The location of the `len` bytes that start `skip` bytes into this one.
    #[must_use]
    pub fn slice(&self, skip: u64, len: u64) -> Self {
        match self {
            Self::Hole => Self::Hole,
            Self::Inline(bytes) => Self::Inline(bytes.slice(skip as usize..(skip + len) as usize)),
            Self::Stripe(r) => Self::Stripe(StripeRef { offset: r.offset + skip as u32, ..*r }),
            Self::Object(r) => Self::Object(ObjectRef { offset: r.offset + skip, ..r.clone() }),
            Self::Compressed(r) => Self::Compressed(FrameRef { offset: r.offset + skip as u32, ..r.clone() }),
        }
    }

    /// The data's position in a stripe, if it is in one. For compressed data, this is the start of the frame.
    pub fn stripe(&self) -> Option<StripeRef> {
        match self {
            Self::Stripe(at) => Some(*at),
            Self::Compressed(frame) => Some(frame.at),
            Self::Hole | Self::Inline(_) | Self::Object(_) => None,
        }
    }

    /// The bytes that this adds to a message besides a few numbers: inline data, or the name of an object.
    pub fn carried_bytes(&self) -> u64 {
        match self {
            Self::Inline(bytes) => bytes.len() as u64,
            Self::Object(object) => (object.key.len() + object.etag.len()) as u64,
            Self::Hole | Self::Stripe(_) | Self::Compressed(_) => 0,
        }
    }

    /// Bytes that compression saves, before parity, for an extent of `len` bytes at this location.
    pub fn saved_bytes(&self, len: u64) -> u64 {
        match self {
            Self::Compressed(frame) => len - frame.share(len),
            Self::Hole | Self::Inline(_) | Self::Stripe(_) | Self::Object(_) => 0,
        }
    }
}

impl Extent {
    /// The part of this extent within `range`, or `None` if they do not overlap.
    #[must_use]
    pub fn clip(&self, range: ByteRange) -> Option<Self> {
        let cut = self.range.intersect(range)?;
        Some(Self { range: cut, location: self.location.slice(cut.offset - self.range.offset, cut.len) })
    }
}

#[cfg(test)]
#[path = "extent_tests.rs"]
mod tests;
