//! Pages that the kernel has read lately.
//!
//! It puts what a program writes into a page, lets go of that, and then sends the write. Another thread may drop the page in between, as any
//! does that finds the file's time changed, and read it again: the page then lacks a write that the kernel takes to be in it.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use forebay_types::InodeId;

/// Reads that are remembered, and for how long: they count while a writer waits for a processor.
const MOST: usize = 256;
const TIME: Duration = Duration::from_secs(1);

struct Read {
    ino: InodeId,
    bytes: Range<u64>,
    thread: u32,
    at: Instant,
}

/// See the module.
#[derive(Default)]
pub(super) struct Refills(Mutex<VecDeque<Read>>);

impl Refills {
    fn lock(&self) -> MutexGuard<'_, VecDeque<Read>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn read(&self, ino: InodeId, bytes: Range<u64>, thread: u32) {
        let mut reads = self.lock();
        if reads.len() == MOST {
            reads.pop_front();
        }
        reads.push_back(Read { ino, bytes, thread, at: Instant::now() });
    }

    /// Whether a write that has arrived may be missing from the pages. The kernel writes to a file's pages one at a time, so
    /// reads before it say nothing of the next.
    pub fn overtook(&self, ino: InodeId, bytes: &Range<u64>, thread: u32) -> bool {
        let (mut found, now) = (false, Instant::now());
        self.lock().retain(|read| {
            let counts = now < read.at + TIME;
            let meets = read.ino == ino && read.bytes.start < bytes.end && bytes.start < read.bytes.end;
            found |= counts && meets && read.thread != thread;
            counts && read.ino != ino
        });
        found
    }
}

#[cfg(test)]
#[path = "refills_tests.rs"]
mod tests;
