//! A set of a file's bytes.

use std::collections::BTreeMap;

use forebay_types::ByteRange;

/// A set of bytes, as the end of each maximal range by its start.
#[derive(Default, Debug)]
pub struct RangeSet(BTreeMap<u64, u64>);

impl RangeSet {
    /// Whether it has no byte.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The number of its maximal ranges.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Adds the bytes of a range.
    pub fn insert(&mut self, range: ByteRange) {
        let (mut start, mut end) = (range.offset, range.end());
        while let Some((&from, &to)) = self.0.range(..=end).next_back().filter(|(_, to)| **to >= start) {
            self.0.remove(&from);
            (start, end) = (start.min(from), end.max(to));
        }
        self.0.extend((start < end).then_some((start, end)));
    }

    /// Removes the bytes of a range.
    pub fn remove(&mut self, range: ByteRange) {
        let (start, end) = (range.offset, range.end());
        while let Some((&from, &to)) = self.0.range(..end).next_back().filter(|(_, to)| start < end && **to > start) {
            self.0.remove(&from);
            self.0.extend([(from, start), (end, to)].into_iter().filter(|(from, to)| from < to));
        }
    }

    /// Whether it has every byte of a range.
    pub fn covers(&self, range: ByteRange) -> bool {
        self.0.range(..=range.offset).next_back().is_some_and(|(_, end)| *end >= range.end())
    }

    /// Its parts within a range, in order.
    pub fn within(&self, range: ByteRange) -> impl Iterator<Item = ByteRange> {
        let first = self.0.range(..=range.offset).next_back().map_or(range.offset, |(start, _)| *start);
        self.0
            .range(first..range.end())
            .filter_map(move |(start, end)| ByteRange::between(*start, *end).intersect(range))
    }

    /// Its maximal ranges, in order.
    pub fn ranges(&self) -> impl Iterator<Item = ByteRange> {
        self.0.iter().map(|(start, end)| ByteRange::between(*start, *end))
    }
}

#[cfg(test)]
#[path = "range_set_tests.rs"]
mod tests;
