//! Buffers that requests are read into.
//!
//! A request that fills at least half of its buffer keeps it: the data is used in place, and the buffer returns to the
//! pool when the last reference is dropped. A smaller request is copied out, so that it does not pin a large buffer.

use bytes::Bytes;
use forebay_direct::{BufferPool, PoolBuffer};

/// A pooled buffer for one request.
#[derive(Debug)]
pub(super) struct Buffer {
    pool: &'static BufferPool,
    memory: PoolBuffer,
}

impl Buffer {
    pub fn new(pool: &'static BufferPool, bytes: usize) -> Self {
        Self { pool, memory: pool.take(bytes) }
    }

    pub fn memory(&mut self) -> &mut [u8] {
        self.memory.unfilled()
    }

    /// Returns the first `len` bytes, which were just read into [`Self::memory`]. The buffer is then ready for the next
    /// request.
    pub fn fill(&mut self, len: usize) -> Bytes {
        let bytes = self.memory().len();
        if len < bytes / 2 {
            return Bytes::copy_from_slice(&self.memory()[..len]);
        }
        self.memory.advance(len);
        std::mem::replace(&mut self.memory, self.pool.take(bytes)).freeze()
    }
}

#[cfg(test)]
#[path = "buffer_tests.rs"]
mod tests;
