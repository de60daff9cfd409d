//! Asks the kernel what its page cache holds of a file.

use core::ops::Range;

use forebay_channel::sys;

/// A multiple of the page size.
pub const PAGE_BYTES: u64 = if cfg!(target_arch = "aarch64") { 64 << 10 } else { 4 << 10 };

/// Whether the kernel has the middle and the end of a non-empty range. Also true if it will not say, as for a file that
/// the caller neither owns nor may write.
pub fn has(fd: i32, range: Range<u64>) -> bool {
    let [middle, last] =
        [range.start.midpoint(range.end), range.end - 1].map(|at| (at / PAGE_BYTES * PAGE_BYTES) as usize);
    let len = last - middle + 1;
    // SAFETY: a new mapping at an address that the kernel chooses aliases nothing, and nothing accesses it.
    let Ok(start) = (unsafe { sys::call(sys::SYS_mmap, [0, len, 0, sys::MAP_PRIVATE, fd as usize, middle]) }) else {
        return true;
    };
    let is_resident = |address: usize| {
        let mut state = 1_u8;
        // SAFETY: the kernel writes one byte for the one page.
        let _ = unsafe { sys::call(sys::SYS_mincore, [address, 1, &raw mut state as usize]) };
        state & 1 == 1
    };
    let has = is_resident(start + len - 1) && is_resident(start);
    // SAFETY: this is the mapping from above.
    let _ = unsafe { sys::call(sys::SYS_munmap, [start, len]) };
    has
}
