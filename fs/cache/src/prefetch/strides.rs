//! Stride detection: predicts the next reads of a file that is read in equal steps.
//!
//! The kernel handles sequential read-ahead. A strided reader, such as of a matrix column or one rank's part of a
//! shared file, would wait for the drives on every record. So once a step has repeated a few times, the following
//! records are prefetched with a growing window.
//!
//! Each handle has its own *stream*, so many processes can stride through one file. A record may be read in several
//! requests.

use forebay_types::ByteRange;

use crate::recent_map::RecentMap;

/// Maximum number of handles tracked.
const MAX_STREAMS: usize = 1024;
/// Prefetching starts once a step has occurred this many times.
const MIN_REPEATS: u32 = 3;
/// Maximum number of records prefetched.
const MAX_PREFETCHED: u64 = 8;
/// Maximum bytes prefetched, and maximum record size.
const MAX_BYTES: u64 = 4 << 20;
/// Shorter steps touch enough of each stripe to trigger [read-around](crate::ReadAround) instead.
const MIN_STEP: u64 = 1 << 20;

/// The access pattern of one handle.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Stream {
    /// The record that is being read.
    record: ByteRange,
    step: u64,
    /// How many times in a row `step` has occurred.
    times: u32,
    /// The offset of the last record prefetched.
    ahead: u64,
}

/// The stride detector, with one stream per handle.
#[derive(Debug)]
pub struct StrideDetector {
    streams: RecentMap<u64, Stream>,
}

impl Default for StrideDetector {
    fn default() -> Self {
        Self { streams: RecentMap::new(MAX_STREAMS) }
    }
}

impl StrideDetector {
    /// Records a read through `handle` and returns the ranges to prefetch.
    pub fn reads(&mut self, handle: u64, wanted: ByteRange) -> Vec<ByteRange> {
        let new = Stream { record: wanted, step: 0, times: 0, ahead: wanted.offset };
        let Some(mut stream) = self.streams.get(handle).copied() else {
            self.streams.note(handle, new);
            return Vec::new();
        };
        let record = stream.record;
        if (record.offset..=record.end()).contains(&wanted.offset) {
            stream.record = ByteRange::between(record.offset, record.end().max(wanted.end()));
            self.streams.note(handle, stream);
            return Vec::new();
        }
        let step = wanted.offset.saturating_sub(record.offset);
        let times = if step == stream.step { stream.times + 1 } else { 1 };
        let ahead = if times == 1 { wanted.offset } else { stream.ahead.max(wanted.offset) };
        stream = Stream { record: wanted, step, times, ahead };
        let mut next = Vec::new();
        if times >= MIN_REPEATS && step >= MIN_STEP && record.len <= MAX_BYTES {
            let most = u64::from(times - MIN_REPEATS + 1).min(MAX_PREFETCHED).min(MAX_BYTES / record.len.max(1));
            let records = (1..=most).map_while(|n| wanted.offset.checked_add(n.checked_mul(step)?));
            next = records.filter(|at| *at > ahead).map(|at| ByteRange::new(at, record.len)).collect();
            stream.ahead = next.last().map_or(ahead, |last| last.offset);
        }
        self.streams.note(handle, stream);
        next
    }
}

#[cfg(test)]
#[path = "strides_tests.rs"]
mod tests;
