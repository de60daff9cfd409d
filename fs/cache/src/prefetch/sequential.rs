//! Detects sequential readers, and decides how far to read ahead of them.
//!
//! The kernel's read-ahead is kept short, because it is also how much a page fault fetches. Its requests can arrive out
//! of order, so a reader counts as sequential while its reads cover most of the bytes that it has passed. One that began
//! in the middle of a file may want just one large record, and wastes at most half as much as it has read.

use forebay_types::ByteRange;

const MIB: u64 = 1 << 20;
const PAGE_BYTES: u64 = 4096;
/// A read belongs to a stream if it starts at most this far before or after the end of the stream's farthest read.
pub const STREAM_BEHIND_BYTES: u64 = 8 * MIB;
const STREAM_GAP_BYTES: u64 = 2 * MIB;
/// Read-ahead starts after this many bytes from the start of a file, or from anywhere else.
const FROM_START_BYTES: u64 = MIB / 4;
const FROM_ELSEWHERE_BYTES: u64 = 2 * MIB;
/// A window of twice such a size advances by it, so that it takes whole batches of stripes with 8 or 4 data chunks.
const BATCH_STEPS_BYTES: [u64; 2] = [8 * MIB, 4 * MIB];

/// The reads of one reader of one file.
#[derive(Debug)]
pub struct SequentialStream {
    start: u64,
    /// The end of the farthest read.
    next: u64,
    read_bytes: u64,
    /// Everything before this has been fetched or passed.
    fetched_to: u64,
}

impl SequentialStream {
    /// A stream whose first read will be at `offset`.
    pub fn new(offset: u64) -> Self {
        Self { start: offset, next: offset, read_bytes: 0, fetched_to: 0 }
    }

    /// The end of the farthest read.
    pub fn position(&self) -> u64 {
        self.next
    }

    /// How far a read at `offset` is from the stream's position, if it can belong to the stream.
    pub fn distance(&self, offset: u64) -> Option<u64> {
        let earliest = self.next.saturating_sub(STREAM_BEHIND_BYTES).max(self.start.saturating_sub(STREAM_GAP_BYTES));
        (earliest..=self.next.saturating_add(STREAM_GAP_BYTES)).contains(&offset).then(|| offset.abs_diff(self.next))
    }

    /// Records a read, and returns the bytes to fetch now. They start with the read's own, unless those have been
    /// fetched. With `always`, the read's own are returned even if the reader is not sequential.
    pub fn advance(&mut self, read: ByteRange, most_ahead_bytes: u64, always: bool) -> Option<ByteRange> {
        let (is_first, is_behind) = (self.read_bytes == 0, read.end() <= self.next);
        (self.start, self.next) = (self.start.min(read.offset), self.next.max(read.end()));
        let passed = self.next - self.start;
        self.read_bytes = (self.read_bytes + read.len).min(passed);
        let is_dense = self.read_bytes >= passed / 3 * 2;
        if !is_dense && passed > 2 * STREAM_BEHIND_BYTES {
            (self.start, self.read_bytes) = (read.offset, read.len);
        }
        let ahead = match self.read_bytes {
            _ if is_first || !is_dense => 0,
            bytes if self.start == 0 && bytes >= FROM_START_BYTES => (2 * bytes).max(MIB),
            bytes if bytes >= FROM_ELSEWHERE_BYTES => bytes / 2,
            _ => 0,
        };
        let ahead = ahead.min(most_ahead_bytes);
        if is_behind || (ahead == 0 && !always) {
            return None;
        }
        let own_end = read.end().checked_next_multiple_of(PAGE_BYTES).unwrap_or(u64::MAX);
        let step = BATCH_STEPS_BYTES.into_iter().find(|step| 2 * step <= ahead).unwrap_or(MIB);
        let end = own_end.max(read.end().saturating_add(ahead) / step * step);
        let wanted = ByteRange::between(self.fetched_to.max(read.offset / PAGE_BYTES * PAGE_BYTES), end);
        self.fetched_to = self.fetched_to.max(end);
        (!wanted.is_empty()).then_some(wanted)
    }
}

#[cfg(test)]
#[path = "sequential_tests.rs"]
mod tests;
