//! Tracks recent page reads that may race with a write.
//!
//! The kernel copies written data into a page, unlocks the page, and then sends the WRITE. In between, another thread
//! may drop the page, as any thread does that sees a changed mtime, and read it again. The page then lacks a write that
//! the kernel assumes it contains.
//!
//! So a page read waits for overlapping writes in flight, and a page that was read just before a write is invalidated
//! again before the write returns.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::{Duration, Instant};

use forebay_types::InodeId;

/// How many reads each part of the table of open files keeps, and for how long. They must outlast a writer's wait to be scheduled.
const MAX_ENTRIES: usize = 256;
const TIME: Duration = Duration::from_secs(1);

struct Read {
    ino: InodeId,
    bytes: Range<u64>,
    thread: u32,
    at: Instant,
}

/// The most recent page reads, oldest first.
#[derive(Default)]
pub(super) struct RecentPageReads(VecDeque<Read>);

impl RecentPageReads {
    pub fn read(&mut self, ino: InodeId, bytes: Range<u64>, thread: u32) {
        let reads = &mut self.0;
        if reads.len() == MAX_ENTRIES {
            reads.pop_front();
        }
        reads.push_back(Read { ino, bytes, thread, at: Instant::now() });
    }

    /// Returns whether a write that has just arrived may be missing from the page cache. Also drops the file's recorded
    /// reads: the kernel serialises buffered writes to a file, so they cannot affect the next write.
    pub fn overtook(&mut self, ino: InodeId, bytes: &Range<u64>, thread: u32) -> bool {
        let (mut found, now) = (false, Instant::now());
        self.0.retain(|read| {
            let counts = now < read.at + TIME;
            let meets = read.ino == ino && read.bytes.start < bytes.end && bytes.start < read.bytes.end;
            found |= counts && meets && read.thread != thread;
            counts && read.ino != ino
        });
        found
    }
}

#[cfg(test)]
#[path = "recent_page_reads_tests.rs"]
mod tests;
