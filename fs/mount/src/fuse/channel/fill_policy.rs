//! Decides whether large reads of a file fill the page cache, and so use the kernel, or bypass it.
//!
//! After a bypassed read, a second epoch is as slow as the first. So reads bypass only where a second read is unlikely or
//! would miss anyway.

use forebay_types::InodeId;
use rustc_hash::FxHashMap;

use super::open_files::OpenId;

/// A thread's first file of at least this size on the main mount counts as a checkpoint, which is read once.
const CHECKPOINT_BYTES: u64 = 256 << 20;
/// The most threads and files that are remembered. Full tables are cleared.
const REMEMBERED: usize = 4096;

pub(super) struct FillPolicy {
    memory_bytes: u64,
    first_files: FxHashMap<u32, InodeId>,
    /// The handle through which each checkpoint was read.
    read_once: FxHashMap<InodeId, u64>,
}

impl FillPolicy {
    pub fn new(memory_bytes: u64) -> Self {
        Self { memory_bytes, first_files: FxHashMap::default(), read_once: FxHashMap::default() }
    }

    /// Whether the page cache could keep a file of this size.
    pub fn fits(&self, size: u64) -> bool {
        size <= self.memory_bytes / 2
    }

    /// Whether to cache a file of the main mount that `thread` is about to read. A checkpoint is cached from its second
    /// open on, so that the other ranks of a node share one copy.
    pub fn fills(&mut self, thread: u32, (ino, handle): OpenId, size: u64) -> bool {
        if size < CHECKPOINT_BYTES || !self.fits(size) {
            return self.fits(size);
        }
        if self.first_files.len() >= REMEMBERED {
            (self.first_files, self.read_once) = Default::default();
        }
        *self.first_files.entry(thread).or_insert(ino) != ino
            || *self.read_once.entry(ino).or_insert(handle.0) != handle.0
    }
}

#[cfg(test)]
#[path = "fill_policy_tests.rs"]
mod tests;
