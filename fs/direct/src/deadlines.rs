//! The part of a [journal](crate::Journal) that says until when another party may use what this process has told it.
//!
//! It is a ring of keys, each with a time. A reader can revoke those keys one by one. It must wait for all else: the times
//! that have no key, and those that the ring has overwritten.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};
use std::sync::atomic::{AtomicU64, AtomicUsize};

use crate::arena::{Allocation, Arena};

/// The size of the part, which ends the file.
pub(crate) const BYTES: usize = 2 << 20;
/// Pairs of words. The first pair has the latest time without a key.
const PAIRS: usize = BYTES / 16;

/// Records times by [`monotonic_ns`](crate::monotonic_ns), without a lock.
#[derive(Debug)]
pub struct Deadlines {
    memory: Allocation,
    added: AtomicUsize,
}

impl Deadlines {
    pub(crate) fn in_file(file: &File, start: usize) -> io::Result<Self> {
        let memory = Arc::new(Arena::in_file(file, start..start + BYTES)?).allocate(BYTES);
        Ok(Self { memory: memory.ok_or(io::ErrorKind::OutOfMemory)?, added: AtomicUsize::new(0) })
    }

    fn pair(&self, number: usize) -> &[AtomicU64; 2] {
        &self.memory.words().as_chunks().0[number]
    }

    /// Records a time that a reader must wait for.
    pub fn add(&self, until_ns: u64) {
        let [_, latest] = self.pair(0);
        if latest.load(Relaxed) < until_ns {
            latest.fetch_max(until_ns, Relaxed);
        }
    }

    /// Records a time that a reader need not wait for if it revokes `key`.
    pub fn add_with_key(&self, key: u64, until_ns: u64) {
        let [own_key, own_time] = self.pair(1 + self.added.fetch_add(1, Relaxed) % (PAIRS - 1));
        self.add(own_time.load(Relaxed));
        own_key.store(key, Release);
        own_time.store(until_ns, Release);
    }

    /// Returns the time to wait for, and the keys whose times are after both that and `now_ns`. The writer must not run any
    /// more.
    pub fn read(journal: &File, now_ns: u64) -> io::Result<(u64, Vec<u64>)> {
        let mut bytes = vec![0; BYTES];
        journal.read_exact_at(&mut bytes, journal.metadata()?.len().saturating_sub(BYTES as u64))?;
        let mut pairs = bytes.as_chunks::<8>().0.as_chunks::<2>().0.iter().map(|pair| pair.map(u64::from_ne_bytes));
        let latest = pairs.next().map_or(0, |[_, time]| time).max(now_ns);
        let mut keys: Vec<u64> = pairs.filter(|[_, time]| *time > latest).map(|[key, _]| key).collect();
        keys.sort_unstable();
        keys.dedup();
        Ok((latest, keys))
    }
}
