//! Buffers that requests are read into.
//!
//! A request that fills at least half of its buffer keeps it: the data is used in place, and the buffer returns to the
//! pool when the last reference is dropped. A smaller request is copied out, so that it does not pin a large buffer.
//! From [`POOLED_FROM_BYTES`] on the copy is in the pool too, where a journal can keep the data without a second copy.
//!
//! A thread that is being killed cannot fault in a page, and the kernel then fails the request that it was copying. So the
//! pages that a request may reach are touched before the read, and those of a reply before the write.

use bytes::Bytes;
use forebay_direct::{BufferPool, PoolBuffer};

/// The smallest page of any kernel.
pub(super) const PAGE_BYTES: usize = 4096;

/// A write's header costs a whole page of the pool, which would be too large a share of a shorter request.
const POOLED_FROM_BYTES: usize = 8 * PAGE_BYTES;

/// Faults in the pages of a reply's data.
pub(super) fn touch(data: &[u8]) {
    std::hint::black_box(data.iter().step_by(PAGE_BYTES).chain(data.last()).fold(0, |all, byte| all | byte));
}

/// A pooled buffer for one request.
#[derive(Debug)]
pub(super) struct Buffer {
    pool: &'static BufferPool,
    memory: PoolBuffer,
    resident_bytes: usize,
}

impl Buffer {
    pub fn new(pool: &'static BufferPool, bytes: usize) -> Self {
        Self { pool, memory: pool.take(bytes), resident_bytes: 0 }
    }

    /// Keeps the first `bytes` resident, also in the buffers that follow this one.
    pub fn resident(mut self, bytes: usize) -> Self {
        self.resident_bytes = bytes;
        self.memory().iter_mut().take(bytes).step_by(PAGE_BYTES).for_each(|byte| *byte = 0);
        self
    }

    pub fn memory(&mut self) -> &mut [u8] {
        self.memory.unfilled()
    }

    /// Returns the first `len` bytes, which were just read into [`Self::memory`]. The buffer is then ready for the next
    /// request.
    pub fn fill(&mut self, len: usize) -> Bytes {
        let bytes = self.memory().len();
        if len < bytes / 2 {
            let request = &self.memory.unfilled()[..len];
            if len >= POOLED_FROM_BYTES {
                return self.pool.copy_in(request);
            }
            // Shorter requests are mostly metadata.
            if len >= PAGE_BYTES {
                self.pool.count_copy(len);
            }
            return Bytes::copy_from_slice(request);
        }
        self.memory.advance(len);
        let next = Self::new(self.pool, bytes).resident(self.resident_bytes);
        std::mem::replace(self, next).memory.freeze()
    }
}

#[cfg(test)]
#[path = "buffer_tests.rs"]
mod tests;
