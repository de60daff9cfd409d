//! The bytes of mapped pages that no application has stored.
//!
//! A store leaves some bytes of a number as they were, so an array has a run of them for each number. A bit for each byte
//! takes the same memory whatever their pattern.

use std::collections::BTreeMap;
use std::ops::Range;

use forebay_types::ByteRange;
use serde::{Deserialize, Serialize};

/// A bit for each of [`CELL_BYTES`] bytes, from the lowest bit of the first word on.
type Cell = [u64; 32];
const CELL_BYTES: u64 = 8 * size_of::<Cell>() as u64;
const EMPTY: Cell = [0; _];

/// A set of a file's bytes, as cells by their index. No cell is empty.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Padding(BTreeMap<u64, Box<Cell>>);

/// A word with its lowest `count` bits set.
fn below(count: u64) -> u64 {
    if count < 64 { (1 << count) - 1 } else { u64::MAX }
}

fn indexes(range: ByteRange) -> Range<u64> {
    range.offset / CELL_BYTES..range.end().div_ceil(CELL_BYTES)
}

/// The bits of a cell that lie in `range`.
fn clip(index: u64, cell: &Cell, range: ByteRange) -> Cell {
    std::array::from_fn(|word| {
        let start = index * CELL_BYTES + 64 * word as u64;
        cell[word] & below(range.end().saturating_sub(start)) & !below(range.offset.saturating_sub(start))
    })
}

impl Padding {
    /// The bytes that are equal in two versions of the data at `offset`.
    pub fn unchanged(offset: u64, before: &[u8], after: &[u8]) -> Self {
        let end = offset + after.len() as u64;
        let word = |start: u64| {
            let [from, to] = [start, start + 64].map(|at| (at.clamp(offset, end) - offset) as usize);
            let (before, after) = (&before[from..to], &after[from..to]);
            let bits = if before == after {
                below(after.len() as u64)
            } else {
                before.iter().zip(after).rfold(0, |bits, (before, after)| bits << 1 | u64::from(before == after))
            };
            bits.unbounded_shl(offset.saturating_sub(start) as u32)
        };
        let cell = |index| (index, Box::new(std::array::from_fn(|at| word(index * CELL_BYTES + 64 * at as u64))));
        Self(indexes(ByteRange::between(offset, end)).map(cell).filter(|(_, cell)| **cell != EMPTY).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Approximate memory use.
    pub fn memory_bytes(&self) -> u64 {
        (self.0.len() * (size_of::<Cell>() + 32)) as u64
    }

    /// Adds the bytes that `other` has in a range.
    pub fn add_from(&mut self, other: &Self, range: ByteRange) {
        let parts = other.0.range(indexes(range)).map(|(index, cell)| (*index, clip(*index, cell, range)));
        for (index, part) in parts.filter(|(_, part)| *part != EMPTY) {
            self.0.entry(index).or_default().iter_mut().zip(part).for_each(|(ours, theirs)| *ours |= theirs);
        }
    }

    /// Its bytes in these ranges.
    pub fn part(&self, ranges: impl IntoIterator<Item = ByteRange>) -> Self {
        let mut part = Self::default();
        ranges.into_iter().for_each(|range| part.add_from(self, range));
        part
    }

    /// Removes those of its bytes in a range that `other` lacks.
    pub fn keep_common(&mut self, other: &Self, range: ByteRange) {
        let is_emptied = |index: &u64, cell: &mut Box<Cell>| {
            let (inside, theirs) = (clip(*index, cell, range), other.0.get(index).map_or(&EMPTY, |cell| cell));
            (0..cell.len()).for_each(|word| cell[word] ^= inside[word] & !theirs[word]);
            **cell == EMPTY
        };
        self.0.extract_if(indexes(range), is_emptied).for_each(drop);
    }

    /// Its maximal runs within a range, in order.
    pub fn within(&self, range: ByteRange) -> impl Iterator<Item = ByteRange> {
        let cells = self.0.range(indexes(range));
        let words =
            cells.flat_map(move |(index, cell)| (index * CELL_BYTES..).step_by(64).zip(clip(*index, cell, range)));
        let runs = |(start, mut word): (u64, u64)| {
            std::iter::from_fn(move || {
                let first = u64::from((word != 0).then(|| word.trailing_zeros())?);
                let end = first + u64::from((word >> first).trailing_ones());
                word &= !below(end);
                Some(start + first..start + end)
            })
        };
        let mut runs = words.flat_map(runs).peekable();
        std::iter::from_fn(move || {
            let mut run = runs.next()?;
            while let Some(next) = runs.next_if(|next| next.start == run.end) {
                run.end = next.end;
            }
            Some(ByteRange::between(run.start, run.end))
        })
    }
}

#[cfg(test)]
#[path = "padding_tests.rs"]
mod tests;
