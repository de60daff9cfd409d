//! The write buffer of one file: data that is not durable yet.

use std::collections::BTreeMap;

use bytes::Bytes;
use forebay_types::ByteRange;

/// Smaller pieces are merged with the preceding piece, because applications may write single bytes.
const SMALL_BYTES: usize = 4096;
/// Approximate memory overhead of a piece.
const PIECE_BYTES: u64 = 128;

/// A file's dirty data, as non-overlapping pieces by offset.
#[derive(Clone, Debug, Default)]
pub struct WriteBuffer {
    pieces: BTreeMap<u64, Bytes>,
    bytes: u64,
}

impl WriteBuffer {
    /// Bytes held.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Approximate memory use, including the per-piece overhead of scattered writes.
    pub fn memory_bytes(&self) -> u64 {
        self.bytes + self.pieces.len() as u64 * PIECE_BYTES
    }

    /// Whether the buffer is empty.
    pub fn is_empty(&self) -> bool {
        self.pieces.is_empty()
    }

    /// The offset just past the last byte, or 0 if the buffer is empty.
    pub fn end(&self) -> u64 {
        self.pieces.last_key_value().map_or(0, |(at, piece)| at + piece.len() as u64)
    }

    /// The pieces, in order.
    pub fn pieces(&self) -> impl Iterator<Item = (u64, &Bytes)> {
        self.pieces.iter().map(|(at, piece)| (*at, piece))
    }

    /// Writes `data` at `offset`, replacing any buffered data there.
    pub fn write(&mut self, offset: u64, data: Bytes) {
        if data.is_empty() {
            return;
        }
        self.remove(ByteRange::new(offset, data.len() as u64));
        self.bytes += data.len() as u64;
        let (mut at, mut piece) = (offset, data);
        // Each merge grows a piece by at least half, so a byte is copied only a few times, however many writes there
        // are.
        while piece.len() < SMALL_BYTES
            && let Some((&start, before)) = self.pieces.range(..at).next_back()
            && start + before.len() as u64 == at
            && before.len() < SMALL_BYTES.min(2 * piece.len() + 1)
        {
            piece = [&before[..], &piece[..]].concat().into();
            at = start;
            self.pieces.remove(&start);
        }
        self.pieces.insert(at, piece);
    }

    /// Discards the data in a range.
    pub fn remove(&mut self, range: ByteRange) {
        if range.is_empty() {
            return;
        }
        let first = self.pieces.range(..range.offset).next_back().map(|(at, _)| *at).unwrap_or(range.offset);
        let touched: Vec<u64> = self
            .pieces
            .range(first..range.end())
            .filter(|(at, piece)| **at + piece.len() as u64 > range.offset)
            .map(|(at, _)| *at)
            .collect();
        for at in touched {
            let piece = self.pieces.remove(&at).expect("key was just seen");
            let end = at + piece.len() as u64;
            self.bytes -= piece.len() as u64;
            if at < range.offset {
                self.keep(at, piece.slice(..(range.offset - at) as usize));
            }
            if end > range.end() {
                self.keep(range.end(), piece.slice((range.end() - at) as usize..));
            }
        }
    }

    fn keep(&mut self, at: u64, piece: Bytes) {
        self.bytes += piece.len() as u64;
        self.pieces.insert(at, piece);
    }

    /// Removes and returns the data before `end`.
    #[must_use]
    pub fn take_below(&mut self, end: u64) -> Self {
        let rest = self.part(ByteRange::between(end, u64::MAX));
        self.truncate(end);
        std::mem::replace(self, rest)
    }

    /// Removes and returns the first half of the pieces, which ends no appended write early. A single piece is halved.
    #[must_use]
    pub fn take_first_half(&mut self) -> Self {
        let middle = self.pieces.keys().nth(self.pieces.len() / 2).copied().unwrap_or(0);
        self.take_below(if self.pieces.len() > 1 { middle } else { middle.midpoint(self.end()) })
    }

    /// Discards all data from offset `size` on.
    pub fn truncate(&mut self, size: u64) {
        self.remove(ByteRange::between(size, u64::MAX));
    }

    /// Returns the buffered data within a range.
    #[must_use]
    pub fn part(&self, range: ByteRange) -> Self {
        let first = self.pieces.range(..=range.offset).next_back().map_or(range.offset, |(at, _)| *at);
        let mut part = Self::default();
        for (at, piece) in self.pieces.range(first..range.end().max(first)) {
            if let Some(cut) = ByteRange::new(*at, piece.len() as u64).intersect(range) {
                part.keep(cut.offset, piece.slice((cut.offset - at) as usize..(cut.end() - at) as usize));
            }
        }
        part
    }

    /// Returns the first `len` buffered bytes at or after offset `from`, if there are that many without a gap.
    #[must_use]
    pub fn contiguous(&self, from: u64, len: u64) -> Option<Self> {
        let covers = self.pieces.range(..=from).next_back().is_some_and(|(at, piece)| at + piece.len() as u64 > from);
        let start = if covers { from } else { *self.pieces.range(from..).next()?.0 };
        // Cheap check for the common case: the writer has not got that far yet.
        if self.end() - start < len {
            return None;
        }
        Some(self.part(ByteRange::new(start, len))).filter(|part| part.bytes == len)
    }

    /// Whether it holds every byte of `other`, with the same value.
    pub fn holds(&self, other: &Self) -> bool {
        other.pieces().all(|(start, theirs)| {
            let part = self.part(ByteRange::new(start, theirs.len() as u64));
            let is_same = |(at, ours): (u64, &Bytes)| {
                let theirs = &theirs[(at - start) as usize..][..ours.len()];
                std::ptr::eq(theirs, &ours[..]) || theirs == &ours[..]
            };
            part.bytes == theirs.len() as u64 && part.pieces().all(is_same)
        })
    }

    /// Copies the bytes it holds of `offset ..` into `out`, and returns whether it holds all of them.
    pub fn read(&self, offset: u64, out: &mut [u8]) -> bool {
        let wanted = ByteRange::new(offset, out.len() as u64);
        let first = self.pieces.range(..=offset).next_back().map_or(offset, |(at, _)| *at);
        let mut copied = 0;
        for (at, piece) in self.pieces.range(first..wanted.end().max(first)) {
            let held = ByteRange::new(*at, piece.len() as u64);
            let Some(cut) = held.intersect(wanted) else { continue };
            let from = (cut.offset - at) as usize;
            let to = (cut.offset - offset) as usize;
            let len = cut.len as usize;
            out[to..to + len].copy_from_slice(&piece[from..from + len]);
            copied += len;
        }
        copied == out.len()
    }

    /// Restores data whose write-back failed. Data that was written since then takes precedence.
    pub fn restore_unflushed(&mut self, mut older: Self) {
        for (at, piece) in &self.pieces {
            older.remove(ByteRange::new(*at, piece.len() as u64));
        }
        self.bytes += older.bytes;
        self.pieces.extend(older.pieces);
    }
}

#[cfg(test)]
#[path = "buffer_tests.rs"]
mod tests;
