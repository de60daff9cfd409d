//! The process's buffer pool: the memory that file data passes through.
//!
//! The pool is one contiguous, page-aligned mapping, so a device (RDMA, io_uring) can register it once. Taking a buffer
//! never waits: when the pool is full, the buffer comes from the heap and [`PoolStats::heap_fallbacks`] counts it.
//!
//! Memory is reused without being cleared. A [`PoolBuffer`] therefore exposes only the bytes that were put into it,
//! which keeps one user's old data out of another's file or padding. Long-lived data, such as a cache's, must be
//! [copied out](BufferPool::copy_out), or it would drain the pool.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use crate::arena::Arena;
use crate::buffer::AlignedBuffer;
use crate::sizing::Sizing;

/// [`BufferPool::trim`] leaves this much in place for the next burst.
const KEPT_BYTES: usize = 32 << 20;

static GLOBAL: OnceLock<BufferPool> = OnceLock::new();

/// A pool of page-aligned buffers of any size.
#[derive(Debug)]
pub struct BufferPool {
    arena: Arc<Arena>,
    heap_fallbacks: AtomicU64,
    copied_bytes: AtomicU64,
    keepers: Arc<Keepers>,
}

/// Each [`PoolKeeper`] holds a reference to this.
#[derive(Debug, Default)]
struct Keepers {
    /// Whether one has been dropped since the last trim.
    has_one_left: AtomicBool,
}

/// See [`BufferPool::keep`].
#[derive(Debug)]
pub struct PoolKeeper(Arc<Keepers>);

impl Drop for PoolKeeper {
    fn drop(&mut self) {
        self.0.has_one_left.store(true, Ordering::Relaxed);
    }
}

/// A pool's size and use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PoolStats {
    /// Size of the pool.
    pub capacity_bytes: u64,
    /// Bytes in buffers that are in use.
    pub used_bytes: u64,
    /// Buffers that came from the heap because the pool was full.
    pub heap_fallbacks: u64,
    /// Bytes copied by `copy_in` and `copy_out`, or reported with [`BufferPool::count_copy`].
    pub copied_bytes: u64,
}

impl BufferPool {
    /// The pool of this process, created on first use with [`Sizing::pool_bytes`] of this machine.
    pub fn global() -> &'static Self {
        GLOBAL.get_or_init(|| Self::new(Sizing::of_this_machine().pool_bytes as usize))
    }

    /// Creates the pool of this process with at most `most_bytes`. Returns false if it already exists and is larger.
    pub fn limit_global(most_bytes: u64) -> bool {
        let pool = GLOBAL.get_or_init(|| Self::new(Sizing::of_this_machine().pool_bytes.min(most_bytes) as usize));
        pool.stats().capacity_bytes <= most_bytes
    }

    /// Creates a separate pool. It uses only address space until buffers are used.
    pub fn new(bytes: usize) -> Self {
        Self::on(Arc::new(Arena::new(bytes)))
    }

    fn on(arena: Arc<Arena>) -> Self {
        Self { arena, heap_fallbacks: AtomicU64::new(0), copied_bytes: AtomicU64::new(0), keepers: Arc::default() }
    }

    /// Creates the pool of this process on an arena, unless it exists.
    pub(crate) fn place_global(arena: Arc<Arena>) {
        GLOBAL.get_or_init(|| Self::on(arena));
    }

    /// Returns an empty buffer with a capacity of exactly `capacity` bytes.
    pub fn take(&self, capacity: usize) -> PoolBuffer {
        PoolBuffer { memory: self.take_for_overwrite(capacity), filled: 0 }
    }

    /// Returns `len` bytes with stale contents, for a device read. The caller must overwrite them all or discard the
    /// buffer.
    pub fn take_for_overwrite(&self, len: usize) -> AlignedBuffer {
        match self.arena.allocate(len) {
            Some(allocation) => AlignedBuffer::in_pool(allocation, len),
            None => {
                self.heap_fallbacks.fetch_add(1, Ordering::Relaxed);
                AlignedBuffer::zeroed(len)
            }
        }
    }

    /// Copies `data` into a pool buffer.
    pub fn copy_in(&self, data: &[u8]) -> Bytes {
        self.count_copy(data.len());
        let mut buffer = self.take(data.len());
        buffer.extend_from_slice(data);
        buffer.freeze()
    }

    /// Copies `data` to the heap if it is in the pool, and otherwise returns it unchanged.
    pub fn copy_out(&self, data: Bytes) -> Bytes {
        if !self.contains(&data) {
            return data;
        }
        self.count_copy(data.len());
        Bytes::copy_from_slice(&data)
    }

    /// Records that the caller copied `len` payload bytes which a device or the kernel could have placed directly.
    pub fn count_copy(&self, len: usize) {
        self.copied_bytes.fetch_add(len as u64, Ordering::Relaxed);
    }

    /// Whether all of `data` lies in the pool's mapping.
    pub fn contains(&self, data: &[u8]) -> bool {
        self.arena.offset_of(data).is_some()
    }

    /// Returns the address and length of the first `most_bytes` of the mapping (`usize::MAX` for all), to register with
    /// a device. The range is valid as long as the pool, and is never trimmed again. Buffers are allocated from the
    /// front first.
    pub fn pin(&self, most_bytes: usize) -> (*mut u8, usize) {
        let len = most_bytes.min(self.arena.capacity_bytes());
        self.arena.pin(len);
        (self.arena.base(), len)
    }

    /// Suspends [`Self::trim`] until the result is dropped, so that a job's next burst faults in no pages. The trim after
    /// that runs despite other keepers, because their jobs may not need as much.
    #[must_use]
    pub fn keep(&self) -> PoolKeeper {
        PoolKeeper(self.keepers.clone())
    }

    /// Releases unused pages to the kernel, except the first 32 MiB and pinned pages. Returns the number of bytes
    /// released.
    pub fn trim(&self) -> usize {
        let is_due = self.keepers.has_one_left.swap(false, Ordering::Relaxed) || Arc::strong_count(&self.keepers) == 1;
        if is_due { self.arena.trim(KEPT_BYTES) } else { 0 }
    }

    /// The number of buffers for which the pool took the lock that all threads share.
    pub fn shared_allocations(&self) -> u64 {
        self.arena.shared_allocations()
    }

    /// Current size and use.
    pub fn stats(&self) -> PoolStats {
        PoolStats {
            capacity_bytes: self.arena.capacity_bytes() as u64,
            used_bytes: self.arena.used_bytes() as u64,
            heap_fallbacks: self.heap_fallbacks.load(Ordering::Relaxed),
            copied_bytes: self.copied_bytes.load(Ordering::Relaxed),
        }
    }
}

/// A page-aligned buffer that is filled from the front. Its address never changes. `as_ref` gives the filled part.
#[derive(Debug)]
pub struct PoolBuffer {
    memory: AlignedBuffer,
    filled: usize,
}

impl PoolBuffer {
    /// Bytes filled.
    pub fn len(&self) -> usize {
        self.filled
    }

    /// Whether nothing is filled.
    pub fn is_empty(&self) -> bool {
        self.filled == 0
    }

    /// The spare capacity, for `read` or a device to write into before [`Self::advance`] is called. Its contents are
    /// stale, and the caller must not read them.
    pub fn unfilled(&mut self) -> &mut [u8] {
        &mut self.memory.as_mut()[self.filled..]
    }

    /// Marks `len` more bytes as filled. The caller must have overwritten all of them through [`Self::unfilled`].
    ///
    /// # Panics
    /// If `len` exceeds the spare capacity.
    pub fn advance(&mut self, len: usize) {
        assert!(len <= self.unfilled().len(), "a buffer cannot be filled beyond its capacity");
        self.filled += len;
    }

    /// Appends `data`.
    ///
    /// # Panics
    /// If `data` exceeds the spare capacity.
    pub fn extend_from_slice(&mut self, data: &[u8]) {
        self.unfilled()[..data.len()].copy_from_slice(data);
        self.filled += data.len();
    }

    /// Converts the filled part to `Bytes`. The memory returns to the pool when the last clone or slice is dropped.
    pub fn freeze(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

impl AsRef<[u8]> for PoolBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.memory.as_ref()[..self.filled]
    }
}

#[cfg(test)]
#[path = "pool_tests.rs"]
mod tests;
