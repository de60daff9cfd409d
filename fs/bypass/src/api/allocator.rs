//! A first-fit allocator for a channel's data area. Its records are private, so the whole area is usable.

/// Buffers start on multiples of this, as `O_DIRECT` on other filesystems requires.
pub const ALIGNMENT: usize = 4096;
/// The most buffers at a time.
const MAX_BUFFERS: usize = 1024;

pub struct Allocator {
    capacity: u32,
    /// Start and end of the allocated ranges, in order.
    ranges: [(u32, u32); MAX_BUFFERS],
    count: usize,
}

impl Allocator {
    pub fn new(capacity: u32) -> Self {
        Self { capacity, ranges: [(0, 0); MAX_BUFFERS], count: 0 }
    }

    /// Returns the offset of a new buffer.
    pub fn allocate(&mut self, bytes: usize) -> Option<u32> {
        let bytes = u32::try_from(bytes.checked_next_multiple_of(ALIGNMENT)?).ok()?;
        if bytes == 0 || self.count == MAX_BUFFERS {
            return None;
        }
        let used = &self.ranges[..self.count];
        let gap_start = |index: usize| index.checked_sub(1).map_or(0, |previous| used[previous].1);
        let gap_end = |index: usize| used.get(index).map_or(self.capacity, |next| next.0);
        let index = (0..=self.count).find(|&index| gap_end(index) - gap_start(index) >= bytes)?;
        let start = gap_start(index);
        self.ranges.copy_within(index..self.count, index + 1);
        self.ranges[index] = (start, start + bytes);
        self.count += 1;
        Some(start)
    }

    /// Frees the buffer that starts at `offset`. Returns false if there is none.
    pub fn free(&mut self, offset: u32) -> bool {
        let Ok(index) = self.ranges[..self.count].binary_search_by_key(&offset, |range| range.0) else { return false };
        self.ranges.copy_within(index + 1..self.count, index);
        self.count -= 1;
        true
    }
}

#[cfg(test)]
#[path = "allocator_tests.rs"]
mod tests;
