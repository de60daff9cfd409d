//! Plans recalls: which parts of a file to fetch.
//!
//! Only extents that are still cold are fetched, so an interrupted recall resumes with the rest. A part's length is a
//! multiple of the stripe size, except where the cold data ends, so that it fills whole stripes. The small pieces that
//! scattered writes leave of an object share a part.

mod batch;

use std::collections::BTreeMap;

pub use batch::{StripeQueue, shares_stripe};
use forebay_types::{ByteRange, Extent, Geometry, Location, ObjectRef, limits};

use crate::pieces::SMALL_BYTES;

/// Target size of a part, in bytes: large enough to keep a store busy, small enough to hold several in memory.
pub const PART_AIM_BYTES: u64 = 4 << 20;
/// The size to which a part may grow so that it holds whole blocks of hashes.
pub const PART_MAX_BYTES: u64 = 16 << 20;

/// A unit of recall: data of one object, and one extent exchange.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Part {
    /// The range of the file in which its extents lie. Other data may lie between them.
    pub range: ByteRange,
    /// The source object, with the offset of the part's first byte.
    pub object: ObjectRef,
    /// The extents that the file must still have when they are exchanged, in order.
    pub expect: Vec<Extent>,
}

impl Part {
    /// The size of its data.
    pub fn bytes(&self) -> u64 {
        cold_bytes(&self.expect)
    }

    /// The ranges of the file that it recalls.
    pub fn ranges(&self) -> impl Iterator<Item = ByteRange> {
        self.expect.iter().map(|extent| extent.range)
    }

    /// How much of the next extent of its object it takes, if it has `room` for more data.
    fn takes(&self, next: &Extent, room: u64) -> u64 {
        let count = self.expect.len() + 1;
        if count > limits::EXTENTS_PER_EXCHANGE
            || count as u64 * next.location.carried_bytes() > limits::INLINE_BYTES_PER_EXCHANGE
        {
            return 0;
        }
        // After a gap, a large extent begins a part, so that its stripes and blocks stay aligned.
        let joins = self.range.end() == next.range.offset || next.range.len < SMALL_BYTES;
        if joins { room.min(next.range.len) } else { 0 }
    }
}

/// Returns the part size: as many whole stripes as fit into [`PART_AIM_BYTES`], and at least one.
pub fn part_bytes(geometry: Geometry) -> u64 {
    let stripe = u64::from(geometry.data.max(1)) * limits::CHUNK_MAX_BYTES as u64;
    (PART_AIM_BYTES / stripe).max(1) * stripe
}

/// [`part_bytes`] for an object that is verified in blocks, so that none is fetched twice unless it exceeds a part. Parts
/// fill whole stripes too, if that leaves them small enough.
pub fn verified_part_bytes(geometry: Geometry, block_bytes: u64) -> u64 {
    let stripe = u64::from(geometry.data.max(1)) * limits::CHUNK_MAX_BYTES as u64;
    let common = (1..=PART_MAX_BYTES / block_bytes).map(|blocks| blocks * block_bytes).find(|it| it % stripe == 0);
    let unit = common.unwrap_or(block_bytes.min(PART_MAX_BYTES));
    (PART_AIM_BYTES / unit).max(1) * unit
}

/// Splits the cold data in the sorted `extents` into parts, each at most `part_bytes` of one object.
pub fn plan(extents: &[Extent], part_bytes: u64) -> Vec<Part> {
    let (mut parts, part_bytes) = (Vec::<Part>::new(), part_bytes.max(1));
    // The last part of each object, and its room.
    let mut open: BTreeMap<_, (usize, u64)> = BTreeMap::new();
    for extent in extents {
        let Location::Object(object) = &extent.location else { continue };
        let (at, room) = open.entry((object.tier, &object.key, &object.etag)).or_insert((usize::MAX, 0));
        let mut rest = extent.range;
        while let Some(next) = extent.clip(rest) {
            let mut len = parts.get(*at).map_or(0, |part| part.takes(&next, *room));
            if len == 0 {
                (*at, *room, len) = (parts.len(), part_bytes, rest.len.min(part_bytes));
                let offset = object.offset + (rest.offset - extent.range.offset);
                parts.push(Part { range: rest, object: ObjectRef { offset, ..object.clone() }, expect: Vec::new() });
            }
            let (part, taken) = (&mut parts[*at], ByteRange::new(rest.offset, len));
            part.expect.extend(next.clip(taken));
            part.range = ByteRange::between(part.range.offset, taken.end());
            (*room, rest) = (*room - len, ByteRange::between(taken.end(), rest.end()));
        }
    }
    parts
}

/// The ranges that a recall still has to fetch. A range that was recalled once is finished, even if it is evicted
/// again. Otherwise the recall of a file that is concurrently written and evicted might never end.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RemainingRanges {
    /// Sorted and disjoint.
    ranges: Vec<ByteRange>,
    idle_passes: u32,
}

impl RemainingRanges {
    /// Starts with all of `range` left to do.
    pub fn all_of(range: ByteRange) -> Self {
        Self { ranges: vec![range], idle_passes: 0 }
    }

    /// Clips the sorted `extents` to the remaining ranges.
    pub fn among(&self, extents: &[Extent]) -> Vec<Extent> {
        let mut left = Vec::new();
        for range in &self.ranges {
            let first = extents.partition_point(|extent| extent.range.end() <= range.offset);
            left.extend(extents[first..].iter().map_while(|extent| extent.clip(*range)));
        }
        left
    }

    /// Records a pass over `tried` parts. `overtaken` are those whose extents had changed; only they remain to do.
    pub fn tried(&mut self, tried: usize, overtaken: &[&Part]) {
        self.idle_passes = if overtaken.len() < tried { 0 } else { self.idle_passes + 1 };
        self.ranges = overtaken.iter().flat_map(|part| part.ranges()).collect();
        self.ranges.sort_unstable_by_key(|range| range.offset);
    }

    /// Whether no range is left.
    pub fn is_nothing(&self) -> bool {
        self.ranges.is_empty()
    }

    /// The number of consecutive passes that completed no part.
    pub fn idle_passes(&self) -> u32 {
        self.idle_passes
    }
}

/// Returns the number of cold bytes in `extents`.
pub fn cold_bytes(extents: &[Extent]) -> u64 {
    extents.iter().filter(|extent| matches!(extent.location, Location::Object(_))).map(|extent| extent.range.len).sum()
}

/// The aligned blocks of zeros that a sparse recall leaves out.
pub const HOLE_BYTES: u64 = 64 << 10;

/// Divides the data at `offset` of a file into runs of blocks, each with whether it has only zeros.
pub fn zero_runs(offset: u64, data: &[u8]) -> Vec<(ByteRange, bool)> {
    let (mut runs, mut at) = (Vec::<(ByteRange, bool)>::new(), 0);
    while at < data.len() {
        let start = offset + at as u64;
        let len = (HOLE_BYTES - start % HOLE_BYTES).min((data.len() - at) as u64);
        let is_zero = data[at..at + len as usize].iter().all(|byte| *byte == 0);
        match runs.last_mut() {
            Some((last, was_zero)) if *was_zero == is_zero => last.len += len,
            _ => runs.push((ByteRange::new(start, len), is_zero)),
        }
        at += len as usize;
    }
    runs
}

#[cfg(test)]
#[path = "recall_tests.rs"]
mod tests;
