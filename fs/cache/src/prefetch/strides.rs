//! Stride detection: predicts the next reads of a file that is read in equal steps.
//!
//! The kernel handles sequential read-ahead. A strided reader, such as of a matrix column or one rank's part of a
//! shared file, would wait for the drives on every record. So once a step has repeated a few times, the following
//! records are prefetched with a growing window.
//!
//! Each handle has its own *stream*, so many processes can stride through one file. A record may be read in several
//! requests. The kernel rounds records out to pages, so steps may differ by one.

use forebay_types::ByteRange;

use crate::recent_map::RecentMap;

/// Maximum number of handles tracked.
const MAX_STREAMS: usize = 1024;
/// Prefetching starts once a step has occurred this many times.
const MIN_REPEATS: u64 = 3;
/// Maximum number of records prefetched.
const MAX_PREFETCHED: u64 = 16;
/// Maximum bytes prefetched, and maximum record size.
const MAX_BYTES: u64 = 4 << 20;
/// A shorter gap between records costs less to fetch than a request does, and is left to [read-around](crate::ReadAround).
const MIN_GAP: u64 = 128 << 10;
/// Records of this size gain little from read-around, so one step is enough to do without it.
const LARGE_BYTES: u64 = 32 << 10;
const PAGE: u64 = 4096;

/// The access pattern of one handle.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Stream {
    /// The record that is being read.
    record: ByteRange,
    /// The offset of the first record, and the steps since then.
    first: u64,
    times: u64,
    /// The size of the longest record.
    longest: u64,
    /// Whether the steps have differed.
    is_rounded: bool,
    /// The last record prefetched, in steps from the first.
    ahead: u64,
}

impl Stream {
    fn starting_at(record: ByteRange) -> Self {
        Self { record, first: record.offset, times: 0, longest: 0, is_rounded: false, ahead: 0 }
    }

    fn mean_step(&self) -> Option<u64> {
        (self.record.offset - self.first).checked_div(self.times)
    }

    fn is_sparse(&self) -> bool {
        self.longest <= MAX_BYTES && self.mean_step() >= Some(self.longest + MIN_GAP)
    }

    /// The bytes that contain the record `steps` after the current one.
    fn predict(&self, steps: u64) -> Option<ByteRange> {
        let (at, slack) = (self.record.offset, if self.is_rounded { PAGE - 1 } else { 0 });
        let after = |passed: u64| at.checked_add(passed.checked_mul(steps)? / self.times);
        let earliest = after(at - self.first - slack)?;
        let latest = after((at - self.first).checked_add(slack)?)?.checked_add(slack)?;
        Some(ByteRange::between(earliest & !slack, (latest & !slack).checked_add(self.longest)?))
    }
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
        let Some(stream) = self.streams.get_mut(handle).filter(|stream| stream.record.offset <= wanted.offset) else {
            self.streams.note(handle, Stream::starting_at(wanted));
            return Vec::new();
        };
        let record = stream.record;
        if wanted.offset <= record.end() {
            stream.record = ByteRange::between(record.offset, record.end().max(wanted.end()));
            return Vec::new();
        }
        match stream.mean_step().map_or(0, |step| step.abs_diff(wanted.offset - record.offset)) {
            0 => {}
            1..=PAGE if wanted.offset.is_multiple_of(PAGE) => stream.is_rounded = true,
            _ => *stream = Stream::starting_at(record),
        }
        (stream.record, stream.times, stream.longest) = (wanted, stream.times + 1, stream.longest.max(record.len));
        if stream.times < MIN_REPEATS || !stream.is_sparse() {
            return Vec::new();
        }
        let most = (stream.times - MIN_REPEATS + 1).min(MAX_PREFETCHED).min(MAX_BYTES / stream.longest.max(1));
        let fetched = stream.ahead.saturating_sub(stream.times);
        stream.ahead = stream.ahead.max(stream.times + most);
        (fetched + 1..=most).map_while(|steps| stream.predict(steps)).collect()
    }

    /// Whether a handle skips most of the bytes around its reads.
    pub fn is_strided(&self, handle: u64) -> bool {
        self.streams
            .get(handle)
            .is_some_and(|stream| (stream.times > 1 || stream.longest >= LARGE_BYTES) && stream.is_sparse())
    }
}

#[cfg(test)]
#[path = "strides_tests.rs"]
mod tests;
