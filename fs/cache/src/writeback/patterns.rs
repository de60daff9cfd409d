//! Predicts which bytes of a shared file each writer will write next, so that one request leases many records.
//!
//! The kernel splits a record that is not aligned with pages, so the pattern is taken from *runs* of adjacent writes.
//! A wrong prediction costs a flush when another node wants those bytes. Predictions therefore grow only with the
//! evidence.

use forebay_types::{ByteRange, limits};
use rustc_hash::FxHashMap;

/// Maximum number of writers of one file. A full table is cleared.
const MAX_WRITERS: usize = 1024;
/// A run of this many writes is expected to continue.
const SEQUENTIAL_WRITES: u64 = 16;
/// Records predicted for each one that followed the pattern.
const AHEAD_PER_REPEAT: u64 = 4;

/// The recent writes of each writer of one file.
#[derive(Default, Debug)]
pub struct WritePatterns {
    writers: FxHashMap<u64, Pattern>,
}

#[derive(Default, Debug)]
struct Pattern {
    /// The current run, and the number of writes in it.
    run: Option<ByteRange>,
    writes: u64,
    /// The length of the previous run, and the distance from its start to that of the current one.
    record: u64,
    stride: u64,
    /// How many runs in a row had that length and distance, after the first.
    repeats: u64,
}

impl WritePatterns {
    /// Records a write. `writer` tells concurrent writers apart, as a file handle does.
    pub fn note(&mut self, writer: u64, range: ByteRange) {
        if self.writers.len() >= MAX_WRITERS && !self.writers.contains_key(&writer) {
            self.writers.clear();
        }
        let pattern = self.writers.entry(writer).or_default();
        match pattern.run {
            Some(run) if run.end() == range.offset => {
                pattern.run = Some(ByteRange::between(run.offset, range.end()));
                pattern.writes += 1;
                return;
            }
            Some(run) => {
                let stride = range.offset.saturating_sub(run.offset);
                let repeats = stride > run.len && (run.len, stride) == (pattern.record, pattern.stride);
                pattern.repeats = if repeats { pattern.repeats + 1 } else { 0 };
                (pattern.record, pattern.stride) = (run.len, stride);
            }
            None => {}
        }
        (pattern.run, pattern.writes) = (Some(range), 1);
    }

    /// The ranges that a writer is expected to write, in order, starting with its current run.
    pub fn ahead(&self, writer: u64) -> Vec<ByteRange> {
        let Some(&Pattern { run: Some(run), writes, record, stride, repeats }) = self.writers.get(&writer) else {
            return Vec::new();
        };
        if repeats > 0 && run.len <= record {
            let starts = std::iter::successors(Some(run.offset), |start| start.checked_add(stride));
            let count = (repeats * AHEAD_PER_REPEAT).min(limits::RANGES_AHEAD as u64);
            return starts.take(count as usize).map(|start| ByteRange::new(start, record)).collect();
        }
        if writes >= SEQUENTIAL_WRITES { vec![ByteRange::new(run.end(), run.len)] } else { Vec::new() }
    }
}

#[cfg(test)]
#[path = "patterns_tests.rs"]
mod tests;
