//! Memory that O_DIRECT accepts.

use std::sync::{Arc, Mutex, PoisonError};

use forebay_types::limits::BLOCK_BYTES;

use crate::arena::Allocation;

/// Most buffers that are kept for the next.
const SPARE: usize = 32;

/// Bytes whose address is a multiple of [`BLOCK_BYTES`], by taking one block more than asked for.
#[derive(Debug)]
pub struct AlignedBuffer {
    memory: Vec<u8>,
    start: usize,
    len: usize,
    home: Home,
}

/// Where the memory goes when nobody uses it any more.
#[derive(Debug)]
enum Home {
    Nowhere,
    Spares(Spares),
    /// The bytes are this range of a pool, and `memory` is empty.
    Pool(Allocation),
}

impl AlignedBuffer {
    /// `len` zeros.
    #[must_use]
    pub fn zeroed(len: usize) -> Self {
        Self::in_memory(vec![0; len + BLOCK_BYTES], len, Home::Nowhere)
    }

    fn in_memory(memory: Vec<u8>, len: usize, home: Home) -> Self {
        let start = memory.as_ptr().align_offset(BLOCK_BYTES);
        assert!(start < BLOCK_BYTES, "a byte address can always be rounded up to a block");
        Self { memory, start, len, home }
    }

    /// The parts, one after the other.
    #[must_use]
    pub fn of(parts: &[&[u8]]) -> Self {
        Self::zeroed(parts.iter().map(|part| part.len()).sum()).filled_with(parts)
    }

    pub(crate) fn in_pool(allocation: Allocation, len: usize) -> Self {
        Self { memory: Vec::new(), start: 0, len, home: Home::Pool(allocation) }
    }

    /// The parts, one after the other; they have as many bytes as the buffer.
    #[must_use]
    pub fn filled_with(mut self, parts: &[&[u8]]) -> Self {
        let mut rest = self.as_mut();
        for part in parts {
            let (place, after) = rest.split_at_mut(part.len());
            place.copy_from_slice(part);
            rest = after;
        }
        self
    }
}

impl AsRef<[u8]> for AlignedBuffer {
    fn as_ref(&self) -> &[u8] {
        match &self.home {
            Home::Pool(allocation) => &allocation.bytes()[..self.len],
            Home::Nowhere | Home::Spares(_) => &self.memory[self.start..self.start + self.len],
        }
    }
}

impl AsMut<[u8]> for AlignedBuffer {
    fn as_mut(&mut self) -> &mut [u8] {
        match &mut self.home {
            Home::Pool(allocation) => &mut allocation.bytes_mut()[..self.len],
            Home::Nowhere | Home::Spares(_) => &mut self.memory[self.start..self.start + self.len],
        }
    }
}

impl Drop for AlignedBuffer {
    fn drop(&mut self) {
        if let Home::Spares(spares) = &self.home {
            spares.keep(std::mem::take(&mut self.memory));
        }
    }
}

/// Buffers that nobody uses any more, for whoever needs the next ones: to zero memory takes as long as to move it.
#[derive(Clone, Debug, Default)]
pub struct Spares(Arc<Mutex<Vec<Vec<u8>>>>);

impl Spares {
    /// `len` bytes that are to be overwritten, all of them: they are what somebody had there before. The memory comes back when they
    /// are dropped.
    #[must_use]
    pub fn take(&self, len: usize) -> AlignedBuffer {
        let need = len + BLOCK_BYTES;
        // Not much more than is needed: who reads little may keep it for long.
        let fits = |memory: &Vec<u8>| (need..=2 * need).contains(&memory.len());
        let mut spare = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let found = spare.iter().rposition(fits).map(|at| spare.swap_remove(at));
        drop(spare);
        let memory = found.unwrap_or_else(|| vec![0; need]);
        AlignedBuffer::in_memory(memory, len, Home::Spares(self.clone()))
    }

    /// The parts, one after the other.
    #[must_use]
    pub fn take_with(&self, parts: &[&[u8]]) -> AlignedBuffer {
        self.take(parts.iter().map(|part| part.len()).sum()).filled_with(parts)
    }

    fn keep(&self, memory: Vec<u8>) {
        let mut spare = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if spare.len() >= SPARE {
            // What is of no use any more would fill the place for ever.
            spare.remove(0);
        }
        spare.push(memory);
    }
}

#[cfg(test)]
#[path = "buffer_tests.rs"]
mod tests;
