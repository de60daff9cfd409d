//! Defragmentation planning: chooses the small extents of a file to rewrite into one stripe.
//!
//! A part consists of adjacent extents with no holes. It never crosses a file offset that is a multiple of the stripe
//! size, so data that was already defragmented is not rewritten with later data. A part is worth rewriting if its
//! extents average less than [`SMALL_BYTES`]. Each pass turns each part into one extent, so defragmenting an unchanging
//! file terminates.

use forebay_meta::SMALL_BYTES;
use forebay_types::{ByteRange, Extent, Location, limits};

/// Adjacent extents to merge into one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Part {
    /// The range in the file.
    pub range: ByteRange,
    /// The extents that `range` must still have at the time of the exchange, in order.
    pub expect: Vec<Extent>,
}

/// The parts worth rewriting in an extent map or a window of one. `extents` must be sorted. `stripe_bytes` is the data
/// size of a stripe.
pub fn plan(extents: &[Extent], stripe_bytes: u64) -> Vec<Part> {
    let mut parts = neighbours(extents, stripe_bytes);
    parts.retain(|part| part.expect.len() > 1 && part.range.len / (part.expect.len() as u64) < SMALL_BYTES);
    parts
}

/// Groups all hot extents into parts regardless of their size, for data that has to be moved.
pub fn neighbours(extents: &[Extent], stripe_bytes: u64) -> Vec<Part> {
    let stripe_bytes = stripe_bytes.max(1);
    let mut parts: Vec<Part> = Vec::new();
    let mut inline_bytes = 0;
    for extent in extents {
        if matches!(extent.location, Location::Hole | Location::Object(_)) {
            continue;
        }
        for piece in cut(extent, stripe_bytes) {
            let inline = match &piece.location {
                Location::Inline(bytes) => bytes.len() as u64,
                _ => 0,
            };
            let fits = |part: &Part| {
                part.range.end() == piece.range.offset
                    && !piece.range.offset.is_multiple_of(stripe_bytes)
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

/// Splits an extent at multiples of the stripe size.
fn cut(extent: &Extent, stripe_bytes: u64) -> impl Iterator<Item = Extent> + '_ {
    let first = extent.range.offset / stripe_bytes;
    let last = extent.range.end().saturating_sub(1) / stripe_bytes;
    (first..=last).filter_map(move |n| extent.clip(ByteRange::new(n.saturating_mul(stripe_bytes), stripe_bytes)))
}

#[cfg(test)]
#[path = "repack_tests.rs"]
mod tests;
