//! Plans recalls: which parts of a file to fetch.
//!
//! Only extents that are still cold are fetched, so an interrupted recall resumes with the rest. A part's length is a
//! multiple of the stripe size, except where the cold data ends, so that it fills whole stripes.

mod batch;

pub use batch::{StripeQueue, shares_stripe};
use forebay_types::{ByteRange, Extent, Geometry, Location, ObjectRef, limits};

/// Target size of a part, in bytes: large enough to keep a store busy, small enough to hold several in memory.
pub const PART_AIM_BYTES: u64 = 4 << 20;

/// A unit of recall: one read from the cold tier and one extent exchange.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Part {
    /// The range of the file.
    pub range: ByteRange,
    /// The source object, with the offset of the part's first byte.
    pub object: ObjectRef,
    /// The extents that `range` must still have when it is exchanged.
    pub expect: Vec<Extent>,
}

impl Part {
    /// The range to read from the object.
    #[must_use]
    pub fn object_range(&self) -> ByteRange {
        ByteRange::new(self.object.offset, self.range.len)
    }
}

/// Returns the part size: as many whole stripes as fit into [`PART_AIM_BYTES`], and at least one.
#[must_use]
pub fn part_bytes(geometry: Geometry) -> u64 {
    let stripe = u64::from(geometry.data.max(1)) * limits::CHUNK_MAX_BYTES as u64;
    (PART_AIM_BYTES / stripe).max(1) * stripe
}

/// Splits the cold data in the sorted `extents` into parts, each at most `part_bytes` of one object.
#[must_use]
pub fn plan(extents: &[Extent], part_bytes: u64) -> Vec<Part> {
    let mut runs: Vec<Part> = Vec::new();
    for extent in extents {
        let Location::Object(object) = &extent.location else { continue };
        match runs.last_mut() {
            Some(run) if continues(run, extent, object) => {
                run.range.len += extent.range.len;
                run.expect.push(extent.clone());
            }
            _ => runs.push(Part { range: extent.range, object: object.clone(), expect: vec![extent.clone()] }),
        }
    }
    runs.iter().flat_map(|run| cut(run, part_bytes)).collect()
}

fn continues(run: &Part, extent: &Extent, object: &ObjectRef) -> bool {
    let same = run.object.tier == object.tier && run.object.key == object.key && run.object.etag == object.etag;
    same && run.range.end() == extent.range.offset
        && run.object_range().end() == object.offset
        && run.expect.len() < limits::EXTENTS_PER_MESSAGE / 4
}

fn cut(run: &Part, part_bytes: u64) -> impl Iterator<Item = Part> {
    let part_bytes = part_bytes.max(1);
    (0..run.range.len.div_ceil(part_bytes)).map(move |n| {
        let skip = n * part_bytes;
        let range = ByteRange::new(run.range.offset + skip, part_bytes.min(run.range.len - skip));
        Part {
            range,
            object: ObjectRef { offset: run.object.offset + skip, ..run.object.clone() },
            expect: run.expect.iter().filter_map(|extent| extent.clip(range)).collect(),
        }
    })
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
    #[must_use]
    pub fn all_of(range: ByteRange) -> Self {
        Self { ranges: vec![range], idle_passes: 0 }
    }

    /// Clips the sorted `extents` to the remaining ranges.
    #[must_use]
    pub fn among(&self, extents: &[Extent]) -> Vec<Extent> {
        let mut left = Vec::new();
        for range in &self.ranges {
            let first = extents.partition_point(|extent| extent.range.end() <= range.offset);
            left.extend(extents[first..].iter().map_while(|extent| extent.clip(*range)));
        }
        left
    }

    /// Records a pass over `tried` parts. `overtaken` are the ranges whose extents had changed; only they remain to do.
    pub fn tried(&mut self, tried: usize, mut overtaken: Vec<ByteRange>) {
        self.idle_passes = if overtaken.len() < tried { 0 } else { self.idle_passes + 1 };
        overtaken.sort_unstable_by_key(|range| range.offset);
        self.ranges = overtaken;
    }

    /// Whether no range is left.
    #[must_use]
    pub fn is_nothing(&self) -> bool {
        self.ranges.is_empty()
    }

    /// The number of consecutive passes that completed no part.
    #[must_use]
    pub fn idle_passes(&self) -> u32 {
        self.idle_passes
    }
}

/// Returns the number of cold bytes in `extents`.
#[must_use]
pub fn cold_bytes(extents: &[Extent]) -> u64 {
    extents.iter().filter(|extent| matches!(extent.location, Location::Object(_))).map(|extent| extent.range.len).sum()
}

#[cfg(test)]
#[path = "recall_tests.rs"]
mod tests;
