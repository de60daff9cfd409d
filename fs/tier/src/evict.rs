//! Plans evictions: which hot data to free, and in which objects.
//!
//! Stripes and inline data are hot; holes have nothing to evict. A part ends where its extent exchange or its object would
//! become too large, or at a gap next to a large extent. Consecutive parts share an object, which has only their data.
//!
//! [`key`] and [`blocks`] define the objects that eviction writes, and [`policy`] chooses files to evict.

pub mod blocks;
pub mod key;
pub mod policy;

use forebay_types::{ByteRange, Extent, Location, ObjectRef, limits};

use crate::pieces::{SMALL_BYTES, pieces};

/// Maximum size of an object that eviction writes.
pub const OBJECT_MAX_BYTES: u64 = 64 << 20;

/// Files up to this size share an object with others.
pub const PACKED_MAX_BYTES: u64 = 4 << 20;
/// An object of small files is written once it has this much data, or [`PACK_FILES`] files.
pub const PACK_BYTES: u64 = 32 << 20;
/// Maximum number of files in one object.
pub const PACK_FILES: usize = 4096;

/// Most separate ranges in one exchange. Each names its object, whose key may be as long as a path.
pub const RUNS_PER_EXCHANGE: usize = limits::EXTENTS_PER_EXCHANGE / 2;

/// A unit of eviction: a range of an object, and one extent exchange.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Part {
    /// The extents that the file must still have when they are exchanged, in order.
    pub expect: Vec<Extent>,
}

impl Part {
    /// The size of its data.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        hot_bytes(&self.expect)
    }

    /// Its data, as extents of at most `piece_bytes`.
    pub fn pieces(&self, piece_bytes: u64) -> impl Iterator<Item = Extent> {
        self.expect.iter().flat_map(move |extent| pieces(std::slice::from_ref(extent), extent.range, piece_bytes))
    }

    /// The extents that replace it. `locate` gets each contiguous range of the file, in order.
    pub fn moved_to(&self, mut locate: impl FnMut(ByteRange) -> Location) -> Vec<Extent> {
        let runs = self.expect.chunk_by(|one, next| one.range.end() == next.range.offset);
        let ranges = runs.map(|run| ByteRange::between(run[0].range.offset, run[run.len() - 1].range.end()));
        ranges.map(|range| Extent { range, location: locate(range) }).collect()
    }

    /// The extents that replace it if `object` has its data back to back, from `offset` on.
    #[must_use]
    pub fn packed_in(&self, object: &ObjectRef, mut offset: u64) -> Vec<Extent> {
        self.moved_to(|range| {
            offset += range.len;
            Location::Object(ObjectRef { offset: offset - range.len, ..object.clone() })
        })
    }
}

/// Splits the hot data in the sorted `extents` into parts.
#[must_use]
pub fn plan(extents: &[Extent]) -> Vec<Part> {
    let mut parts: Vec<Part> = Vec::new();
    let (mut bytes, mut carried_bytes, mut runs, mut last) = (0, 0, 0, ByteRange::default());
    for piece in extents.iter().filter(|extent| is_hot(extent)).flat_map(cut) {
        let (range, carried) = (piece.range, piece.location.carried_bytes());
        let is_apart = last.end() != range.offset;
        // A large run may still equal the file's source though its neighbours do not.
        let fits = (!is_apart || runs < RUNS_PER_EXCHANGE && last.len.max(range.len) < SMALL_BYTES)
            && bytes + range.len <= OBJECT_MAX_BYTES
            && carried_bytes + carried <= limits::INLINE_BYTES_PER_EXCHANGE;
        match parts.last_mut().filter(|part| fits && part.expect.len() < limits::EXTENTS_PER_EXCHANGE) {
            Some(part) => {
                part.expect.push(piece);
                (bytes, carried_bytes, runs) =
                    (bytes + range.len, carried_bytes + carried, runs + usize::from(is_apart));
            }
            None => {
                parts.push(Part { expect: vec![piece] });
                (bytes, carried_bytes, runs) = (range.len, carried, 1);
            }
        }
        last = range;
    }
    parts
}

/// Divides a file's parts among objects.
#[must_use]
pub fn objects(parts: Vec<Part>) -> Vec<Vec<Part>> {
    let (mut objects, mut bytes): (Vec<Vec<Part>>, u64) = (Vec::new(), 0);
    for part in parts {
        bytes += part.bytes();
        match objects.last_mut().filter(|_| bytes <= OBJECT_MAX_BYTES) {
            Some(object) => object.push(part),
            None => {
                bytes = part.bytes();
                objects.push(vec![part]);
            }
        }
    }
    objects
}

fn is_hot(extent: &Extent) -> bool {
    matches!(extent.location, Location::Inline(_) | Location::Stripe(_) | Location::Compressed(_))
}

/// Splits an extent into pieces of at most the maximum object size.
fn cut(extent: &Extent) -> impl Iterator<Item = Extent> {
    (0..extent.range.len.div_ceil(OBJECT_MAX_BYTES))
        .filter_map(move |n| extent.clip(ByteRange::new(extent.range.offset + n * OBJECT_MAX_BYTES, OBJECT_MAX_BYTES)))
}

/// Returns the number of hot bytes in `extents`.
#[must_use]
pub fn hot_bytes(extents: &[Extent]) -> u64 {
    extents.iter().filter(|extent| is_hot(extent)).map(|extent| extent.range.len).sum()
}

#[cfg(test)]
#[path = "evict_tests.rs"]
mod tests;
