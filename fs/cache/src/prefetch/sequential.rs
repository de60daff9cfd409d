//! Detects sequential readers, and decides how far to read ahead of them.
//!
//! The kernel's read-ahead is kept short, because it is also how much a page fault fetches. Its requests can arrive out
//! of order, so a reader counts as sequential while its reads cover most of the bytes that it has passed.
//!
//! A reader that began in the middle of a file wants one record of unknown length, such as a tensor of a mapped model.
//! What is fetched beyond its end is wasted, unless another reader wants it. So the readers of a file share a
//! [`ReadHistory`]: read-ahead stops before bytes that have been read, and is paid from a credit that reads earn.

use std::collections::BTreeMap;

use forebay_types::ByteRange;

const MIB: u64 = 1 << 20;
const PAGE_BYTES: u64 = 4096;
/// Smaller reads are not recorded: the kernel merges those of a stream.
pub const STREAM_READ_BYTES: u64 = 32 << 10;
/// A read belongs to a stream if it starts at most this far before or after the end of the stream's farthest read.
pub const STREAM_BEHIND_BYTES: u64 = 8 * MIB;
const STREAM_GAP_BYTES: u64 = 2 * MIB;
/// Read-ahead starts after this many bytes from the start of a file, or from anywhere else.
const FROM_START_BYTES: u64 = MIB / 4;
const FROM_ELSEWHERE_BYTES: u64 = MIB;
/// A window of twice such a size advances by it, so that it takes whole batches of stripes with 8 or 4 data chunks.
const BATCH_STEPS_BYTES: [u64; 2] = [8 * MIB, 4 * MIB];
/// The window that a new reader gets at once, if the credit allows it.
const FIRST_WINDOW_BYTES: u64 = 8 * MIB;
/// Reads earn this part of their bytes as credit.
const CREDIT_DIVISOR: u64 = 4;
/// A long stream's window is this part of what it has read, with or without credit.
const OWN_DIVISOR: u64 = 8;
/// The credit that each separate range of read bytes costs: the kernel has read about that much beyond its ends.
const RANGE_COST_BYTES: i64 = 5 << 18;
/// With this, the first reader of a file gets 1 MiB after 2 MiB.
const FIRST_CREDIT_BYTES: i64 = RANGE_COST_BYTES + (1 << 19);
/// These bound how long an earlier pattern affects a later one.
const MAX_CREDIT_BYTES: i64 = 512 << 20;
const MAX_DEBT_BYTES: i64 = 64 << 20;
/// A history with more separate ranges is emptied.
const MAX_RANGES: usize = 1024;

/// What all readers of one file have read, and how much more may be fetched ahead of them.
#[derive(Debug)]
pub struct ReadHistory {
    /// The end of each range by its start.
    ranges: BTreeMap<u64, u64>,
    credit_bytes: i64,
}

impl Default for ReadHistory {
    fn default() -> Self {
        Self { ranges: BTreeMap::new(), credit_bytes: FIRST_CREDIT_BYTES }
    }
}

impl ReadHistory {
    /// Pays for bytes that are fetched ahead, and takes back the credit of those that have now been read.
    pub fn settle(&mut self, fetched_bytes: u64, used_bytes: u64) {
        self.earn(used_bytes.cast_signed() - fetched_bytes.cast_signed());
    }

    fn earn(&mut self, bytes: i64) {
        self.credit_bytes = self.credit_bytes.saturating_add(bytes).clamp(-MAX_DEBT_BYTES, MAX_CREDIT_BYTES);
    }

    /// Adds a read, and returns whether its first byte has been read before.
    fn record(&mut self, read: ByteRange) -> bool {
        if self.ranges.len() >= MAX_RANGES {
            self.ranges.clear();
        }
        let (mut start, mut end, mut is_repeated) = (read.offset, read.end(), false);
        let mut earned = (read.len / CREDIT_DIVISOR).cast_signed() - RANGE_COST_BYTES;
        while let Some((&from, &to)) = self.ranges.range(..=end.saturating_add(STREAM_READ_BYTES)).next_back()
            && to.saturating_add(STREAM_READ_BYTES) >= start
        {
            self.ranges.remove(&from);
            is_repeated |= (from..to).contains(&read.offset);
            (start, end, earned) = (start.min(from), end.max(to), earned + RANGE_COST_BYTES);
        }
        self.ranges.insert(start, end);
        self.earn(earned);
        is_repeated
    }

    /// The first byte from `offset` on that has been read.
    fn next_read(&self, offset: u64) -> u64 {
        let is_inside = self.ranges.range(..=offset).next_back().is_some_and(|(_, end)| *end > offset);
        if is_inside { offset } else { self.ranges.range(offset..).next().map_or(u64::MAX, |(start, _)| *start) }
    }
}

/// The reads of one reader of one file.
#[derive(Debug)]
pub struct SequentialStream {
    start: u64,
    /// The end of the farthest read.
    next: u64,
    read_bytes: u64,
    /// Everything before this has been fetched or passed.
    fetched_to: u64,
    is_repeating: bool,
}

impl SequentialStream {
    /// A stream whose first read will be at `offset`.
    pub fn new(offset: u64) -> Self {
        Self { start: offset, next: offset, read_bytes: 0, fetched_to: 0, is_repeating: false }
    }

    /// The end of the farthest read.
    pub fn position(&self) -> u64 {
        self.next
    }

    /// Whether its last read was of bytes that had been read before. Then no page cache serves this reader, and it will
    /// ask for what others have read too.
    pub fn is_repeating(&self) -> bool {
        self.is_repeating
    }

    /// How far a read at `offset` is from the stream's position, if it can belong to the stream.
    pub fn distance(&self, offset: u64) -> Option<u64> {
        let earliest = self.next.saturating_sub(STREAM_BEHIND_BYTES).max(self.start.saturating_sub(STREAM_GAP_BYTES));
        (earliest..=self.next.saturating_add(STREAM_GAP_BYTES)).contains(&offset).then(|| offset.abs_diff(self.next))
    }

    /// Records a read, and returns the bytes to fetch now. They start with the read's own, unless those have been
    /// fetched. The caller must [settle](ReadHistory::settle) them. `others` are the file's other streams.
    pub fn advance<'a>(
        &mut self,
        read: ByteRange,
        most_ahead_bytes: u64,
        file: &mut ReadHistory,
        others: impl Iterator<Item = &'a Self>,
    ) -> Option<ByteRange> {
        let (is_first, is_behind) = (self.read_bytes == 0, read.end() <= self.next);
        self.is_repeating = file.record(read);
        (self.start, self.next) = (self.start.min(read.offset), self.next.max(read.end()));
        let passed = self.next - self.start;
        self.read_bytes = (self.read_bytes + read.len).min(passed);
        let is_dense = self.read_bytes >= passed / 3 * 2;
        if !is_dense && passed > 2 * STREAM_BEHIND_BYTES {
            (self.start, self.read_bytes) = (read.offset, read.len);
        }
        let reach = |ahead: u64| {
            let ahead = ahead.min(most_ahead_bytes);
            let step = BATCH_STEPS_BYTES.into_iter().find(|step| 2 * step <= ahead).unwrap_or(MIB);
            read.end().saturating_add(ahead) / step * step
        };
        let end = match self.read_bytes {
            _ if is_first || is_behind || !is_dense => 0,
            bytes if self.start == 0 && bytes >= FROM_START_BYTES => reach((2 * bytes).max(MIB)),
            bytes if bytes >= FROM_ELSEWHERE_BYTES => {
                let affordable = self.fetched_to.saturating_sub(self.next).saturating_add_signed(file.credit_bytes);
                // Records have few different lengths, so this one is probably as long as the next longer one.
                let likely = others.map(|other| other.next - other.start).filter(|len| *len >= passed).min();
                let likely_end = self.start.saturating_add(likely.unwrap_or(0)).min(reach(FIRST_WINDOW_BYTES));
                reach(affordable.min(FIRST_WINDOW_BYTES).max(bytes / OWN_DIVISOR)).max(likely_end)
            }
            _ => 0,
        };
        if end <= read.end() {
            return None;
        }
        let end = if self.is_repeating { end } else { end.min(file.next_read(read.end())) };
        let wanted = ByteRange::between(self.fetched_to.max(read.offset / PAGE_BYTES * PAGE_BYTES), end);
        self.fetched_to = self.fetched_to.max(end);
        (!wanted.is_empty()).then_some(wanted)
    }
}

#[cfg(test)]
#[path = "sequential_tests.rs"]
mod tests;
