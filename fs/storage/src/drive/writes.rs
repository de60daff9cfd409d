//! Joins adjacent records into one device write, and lets the writes of a stream share flushes.
//!
//! The core does not order the writes in flight, so a joined write that is torn or fails leaves nothing that separate
//! writes could not. The core flushes as soon as it learns that a write has completed, so [`FlushPacer`] reports the
//! large writes of a busy drive late. To the core that is a slower device.

use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_direct::BufferPool;
use forebay_drive::BLOCK;
use forebay_types::limits;

/// A write of this size takes no further record, and counts as part of a stream. A full batch of chunks reaches it.
const STREAM_WRITE_BYTES: usize = limits::PAYLOAD_MAX_BYTES;
/// The writes of streams start a flush when they have this many bytes, or this long after the previous start.
const FLUSH_BYTES: usize = 4 << 20;
pub(super) const FLUSH_INTERVAL: Duration = Duration::from_millis(2);
/// That interval while further writes are in flight, which can share the flush.
const BUSY_FLUSH_INTERVAL: Duration = Duration::from_millis(20);

/// The core's writes that one device write has.
#[derive(Default)]
pub(super) struct Records {
    pub numbers: Vec<u64>,
    bytes: usize,
}

/// Block-aligned parts to write at a device offset.
pub(super) struct DeviceWrite {
    pub at: u64,
    pub parts: Vec<Bytes>,
    pub records: Records,
}

/// Adds a header and its payload to the last of `writes` if they follow it on the device, and otherwise to a new one.
/// The payload is copied only if it is unaligned.
pub(super) fn join(writes: &mut Vec<DeviceWrite>, number: u64, at: u64, head: &[u8], payload: Bytes) {
    let follows =
        |last: &mut DeviceWrite| last.at + last.records.bytes as u64 == at && last.records.bytes < STREAM_WRITE_BYTES;
    let mut write =
        writes.pop_if(follows).unwrap_or_else(|| DeviceWrite { at, parts: Vec::new(), records: Records::default() });
    write.records.numbers.push(number);
    write.records.bytes += head.len() + payload.len();
    let pool = BufferPool::global();
    write.parts.push(Bytes::from_owner(pool.take_for_overwrite(head.len()).filled_with(&[head])));
    if !payload.is_empty() {
        write.parts.push(if payload.as_ptr().addr().is_multiple_of(BLOCK) { payload } else { pool.copy_in(&payload) });
    }
    writes.push(write);
}

/// Decides when the core learns of completed writes. It delays neither a small write nor any on an idle drive.
#[derive(Default)]
pub(super) struct FlushPacer {
    completed: Records,
    in_flight: usize,
    /// The number of the last small write. It becomes durable only with all earlier writes.
    urgent_upto: u64,
    released_at: Option<Instant>,
}

impl FlushPacer {
    pub fn begin(&mut self, records: &Records) {
        self.in_flight += 1;
        if records.bytes < STREAM_WRITE_BYTES {
            self.urgent_upto = records.numbers.iter().copied().fold(self.urgent_upto, u64::max);
        }
    }

    /// A write that fails is not reported here, and none follows it.
    pub fn complete(&mut self, records: Records) {
        self.in_flight -= 1;
        self.completed.numbers.extend(records.numbers);
        self.completed.bytes += records.bytes;
    }

    /// How long the completed writes may still wait; `None` if there are none.
    pub fn delay(&self, now: Instant) -> Option<Duration> {
        let is_due = *self.completed.numbers.iter().min()? <= self.urgent_upto || self.completed.bytes >= FLUSH_BYTES;
        let since = self.released_at.filter(|_| !is_due);
        let interval = if self.in_flight > 0 { BUSY_FLUSH_INTERVAL } else { FLUSH_INTERVAL };
        Some(since.map_or(Duration::ZERO, |since| (since + interval).saturating_duration_since(now)))
    }

    /// Returns the writes to report now. The lowest number is last: the core starts its flush only then, for all.
    pub fn release(&mut self, now: Instant) -> Vec<u64> {
        if self.delay(now) != Some(Duration::ZERO) {
            return Vec::new();
        }
        self.released_at = Some(now);
        let mut numbers = std::mem::take(&mut self.completed).numbers;
        numbers.sort_unstable_by_key(|number| std::cmp::Reverse(*number));
        numbers
    }
}

#[cfg(test)]
#[path = "writes_tests.rs"]
mod tests;
