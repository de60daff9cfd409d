//! Groups small files so that each group fills one stripe and each file lies within one chunk.
//!
//! A file with a stripe of its own is spread over all data drives, and reading it takes one request to each. A file
//! within one chunk takes one request.

use forebay_types::{Geometry, limits};

const CHUNK_BYTES: u64 = limits::CHUNK_MAX_BYTES as u64;

/// Whether a file of this size shares a stripe. Smaller ones are stored inline, and larger ones do not fit a chunk.
pub fn shares_stripe(size_bytes: u64) -> bool {
    size_bytes > limits::INLINE_MAX as u64 && size_bytes <= CHUNK_BYTES
}

/// Files of one metadata shard that are waiting for a stripe, at most [`limits::FILES_PER_COMMIT`].
#[derive(Debug)]
pub struct StripeQueue<T> {
    data_chunks: usize,
    files: Vec<(u64, T)>,
}

impl<T> StripeQueue<T> {
    /// An empty queue for stripes of this geometry.
    pub fn new(geometry: Geometry) -> Self {
        Self { data_chunks: usize::from(geometry.data.max(1)), files: Vec::new() }
    }

    /// Adds a file. Returns the files of one stripe once the queue is full.
    pub fn push(&mut self, size_bytes: u64, file: T) -> Option<Vec<T>> {
        self.files.push((size_bytes, file));
        if self.files.len() < limits::FILES_PER_COMMIT { None } else { self.take_stripe() }
    }

    /// Removes the oldest file and the others that fit its stripe, trying those closest in size first: all chunks of a
    /// stripe have one length, so uneven files would waste space. Returns `None` if the queue is empty.
    pub fn take_stripe(&mut self) -> Option<Vec<T>> {
        let oldest = self.files.first()?.0;
        let mut candidates: Vec<(usize, u64)> = self.files.iter().map(|(size, _)| *size).enumerate().collect();
        candidates.sort_by_key(|(_, size)| size.abs_diff(oldest));
        let (mut sizes, mut chosen) = (Vec::new(), vec![false; self.files.len()]);
        for (index, size) in candidates {
            let at = sizes.partition_point(|other| *other >= size);
            sizes.insert(at, size);
            chosen[index] = index == 0 || fullest_chunk(&sizes, self.data_chunks) <= CHUNK_BYTES;
            if !chosen[index] {
                sizes.remove(at);
            }
        }
        let mut chosen = chosen.into_iter();
        Some(self.files.extract_if(.., |_| chosen.next() == Some(true)).map(|(_, file)| file).collect())
    }
}

/// Bytes in the fullest chunk when each size, largest first, goes to the emptiest one: the rule by which the client lays
/// out a stripe (`StripeLayout::for_several`).
fn fullest_chunk(descending_sizes: &[u64], data_chunks: usize) -> u64 {
    let mut chunks = vec![0; data_chunks];
    for size in descending_sizes {
        if let Some(emptiest) = chunks.iter_mut().min() {
            *emptiest += size;
        }
    }
    chunks.into_iter().max().unwrap_or(0)
}

#[cfg(test)]
#[path = "batch_tests.rs"]
mod tests;
