//! Block-aligned buffers for `O_DIRECT`.

use std::sync::{Arc, Mutex, PoisonError};

use forebay_types::limits::BLOCK_BYTES;

use crate::arena::Allocation;

/// Maximum number of buffers kept for reuse.
const SPARE: usize = 32;

/// A buffer whose address is a multiple of [`BLOCK_BYTES`]. On the heap, it allocates one extra block for alignment.
#[derive(Debug)]
pub struct AlignedBuffer {
    memory: Vec<u8>,
    start: usize,
    len: usize,
    home: Home,
}

/// Where the memory is returned when the buffer is dropped.
#[derive(Debug)]
enum Home {
    Nowhere,
    Spares(Spares),
    /// The data is in this range of a pool, and `memory` is empty.
    Pool(Allocation),
}

impl AlignedBuffer {
    /// Allocates `len` zeroed bytes.
    pub fn zeroed(len: usize) -> Self {
        Self::in_memory(vec![0; len + BLOCK_BYTES], len, Home::Nowhere)
    }

    fn in_memory(memory: Vec<u8>, len: usize, home: Home) -> Self {
        let start = memory.as_ptr().align_offset(BLOCK_BYTES);
        assert!(start < BLOCK_BYTES, "a byte address can always be rounded up to a block");
        Self { memory, start, len, home }
    }

    /// Allocates a buffer that holds the concatenation of `parts`.
    pub fn of(parts: &[&[u8]]) -> Self {
        Self::zeroed(parts.iter().map(|part| part.len()).sum()).filled_with(parts)
    }

    pub(crate) fn in_pool(allocation: Allocation, len: usize) -> Self {
        Self { memory: Vec::new(), start: 0, len, home: Home::Pool(allocation) }
    }

    /// Fills the buffer with the concatenation of `parts`, whose total length must equal the buffer's.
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

/// A free list of buffers. Reuse avoids zeroing new memory, which costs as much as copying it.
#[derive(Clone, Debug, Default)]
pub struct Spares(Arc<Mutex<Vec<Vec<u8>>>>);

impl Spares {
    /// Returns a buffer of `len` bytes with stale contents, all of which the caller must overwrite. Dropping the buffer
    /// returns its memory to the list.
    pub fn take(&self, len: usize) -> AlignedBuffer {
        let need = len + BLOCK_BYTES;
        // Reuse at most 2x the needed size, because the result of a small read may be held for long.
        let fits = |memory: &Vec<u8>| (need..=2 * need).contains(&memory.len());
        let mut spare = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let found = spare.iter().rposition(fits).map(|at| spare.swap_remove(at));
        drop(spare);
        let memory = found.unwrap_or_else(|| vec![0; need]);
        AlignedBuffer::in_memory(memory, len, Home::Spares(self.clone()))
    }

    /// Returns a buffer that holds the concatenation of `parts`.
    pub fn take_with(&self, parts: &[&[u8]]) -> AlignedBuffer {
        self.take(parts.iter().map(|part| part.len()).sum()).filled_with(parts)
    }

    fn keep(&self, memory: Vec<u8>) {
        let mut spare = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if spare.len() >= SPARE {
            // Evict an old buffer. Otherwise sizes that are no longer used would fill the list forever.
            spare.remove(0);
        }
        spare.push(memory);
    }
}

#[cfg(test)]
#[path = "buffer_tests.rs"]
mod tests;
