//! Plans evictions: which hot data to free, and whether it already has a cold copy.
//!
//! Stripes and inline data are hot; holes have nothing to evict. A part ends where the hot data ends, or where its
//! extent exchange or its object would become too large.
//!
//! [`key`] and [`blocks`] define the objects that eviction writes, and [`policy`] chooses files to evict.

pub mod blocks;
pub mod key;
pub mod policy;

use forebay_types::{Attr, ByteRange, Extent, Location, limits};

use crate::origin::Origin;

/// Maximum size of an object that eviction writes.
pub const OBJECT_MAX_BYTES: u64 = 64 << 20;

/// Files up to this size share an object with others.
pub const PACKED_MAX_BYTES: u64 = 4 << 20;
/// An object of small files is written once it has this much data, or [`PACK_FILES`] files.
pub const PACK_BYTES: u64 = 32 << 20;
/// Maximum number of files in one object.
pub const PACK_FILES: usize = 4096;

/// A unit of eviction: one object, or a range of one, and one extent exchange.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Part {
    /// The range of the file.
    pub range: ByteRange,
    /// The extents that `range` must still have when it is exchanged.
    pub expect: Vec<Extent>,
}

/// Splits the hot data in the sorted `extents` into parts.
#[must_use]
pub fn plan(extents: &[Extent]) -> Vec<Part> {
    let mut parts: Vec<Part> = Vec::new();
    let mut inline_bytes = 0;
    for extent in extents {
        let inline = match &extent.location {
            Location::Inline(bytes) => bytes.len() as u64,
            Location::Stripe(_) | Location::Compressed(_) => 0,
            Location::Hole | Location::Object(_) => continue,
        };
        for piece in cut(extent) {
            let fits = |part: &Part| {
                part.range.end() == piece.range.offset
                    && part.range.len + piece.range.len <= OBJECT_MAX_BYTES
                    && part.expect.len() < limits::EXTENTS_PER_EXCHANGE
                    && inline_bytes + inline <= limits::INLINE_BYTES_PER_EXCHANGE
            };
            match parts.last_mut() {
                Some(part) if fits(part) => {
                    part.range.len += piece.range.len;
                    part.expect.push(piece);
                    inline_bytes += inline;
                }
                _ => {
                    parts.push(Part { range: piece.range, expect: vec![piece] });
                    inline_bytes = inline;
                }
            }
        }
    }
    parts
}

/// Splits an extent into pieces of at most the maximum object size.
fn cut(extent: &Extent) -> impl Iterator<Item = Extent> {
    (0..extent.range.len.div_ceil(OBJECT_MAX_BYTES))
        .filter_map(move |n| extent.clip(ByteRange::new(extent.range.offset + n * OBJECT_MAX_BYTES, OBJECT_MAX_BYTES)))
}

/// Whether a file's hot data already has a cold copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Copy {
    /// The file equals the object that it was imported from.
    Known,
    /// The file may still equal that object; the caller must compare the data.
    Likely,
    /// There is no cold copy.
    None,
}

/// Decides from a file's origin record whether it has a cold copy. The record describes the object as it was, so the
/// caller must check that the object is unchanged.
#[must_use]
pub fn copy(attr: &Attr, origin: Option<&Origin>) -> Copy {
    match origin {
        Some(origin) if origin.holds_for(attr) => Copy::Known,
        Some(origin) if origin.size == attr.size => Copy::Likely,
        _ => Copy::None,
    }
}

/// Returns the number of hot bytes in `extents`.
#[must_use]
pub fn hot_bytes(extents: &[Extent]) -> u64 {
    let is_hot = |extent: &&Extent| {
        matches!(extent.location, Location::Inline(_) | Location::Stripe(_) | Location::Compressed(_))
    };
    extents.iter().filter(is_hot).map(|extent| extent.range.len).sum()
}

#[cfg(test)]
#[path = "evict_tests.rs"]
mod tests;
