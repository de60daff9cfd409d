//! Tunes how glibc's allocator releases freed memory.

use nix::libc::{M_ARENA_MAX, M_MMAP_THRESHOLD, M_TRIM_THRESHOLD, malloc_trim, mallopt};

/// Larger allocations are returned to the kernel as soon as they are freed. This is glibc's maximum.
const LARGE_BYTES: i32 = 32 << 20;
/// Free memory at the end of a thread's heap is returned to the kernel once it reaches this size.
const FREE_BYTES: i32 = 64 << 20;
/// The same two sizes under a memory limit. Chunks and FUSE requests still come from the heap.
const LIMITED_LARGE_BYTES: i32 = 2 << 20;
const LIMITED_FREE_BYTES: i32 = 4 << 20;
/// The most heaps under a memory limit.
const MAX_HEAPS: usize = 64;

fn set(what: i32, value: i32) -> bool {
    // SAFETY: `mallopt` takes two integers, and these settings only affect where memory is kept and for how long.
    unsafe { mallopt(what, value) == 1 }
}

/// Makes the allocator keep freed memory for reuse. Returns whether it accepted the settings; if not, it works as
/// before.
///
/// This is for daemons that move chunks. Without it, each chunk's memory is mapped, zeroed and unmapped by the kernel,
/// which under a hypervisor can cost as much as all other work on the chunk.
pub fn keep_freed_memory() -> bool {
    set(M_MMAP_THRESHOLD, LARGE_BYTES) && set(M_TRIM_THRESHOLD, FREE_BYTES)
}

/// Makes all threads share at most `heaps` heaps, which keep little freed memory. Call it before starting threads.
/// Returns whether the allocator accepted the settings.
pub fn limit_heaps(heaps: usize) -> bool {
    set(M_ARENA_MAX, heaps.clamp(1, MAX_HEAPS) as i32)
        && set(M_MMAP_THRESHOLD, LIMITED_LARGE_BYTES)
        && set(M_TRIM_THRESHOLD, LIMITED_FREE_BYTES)
}

/// Returns the free pages inside all heaps to the kernel. Each heap is locked meanwhile.
pub fn release_freed_memory() {
    // SAFETY: `malloc_trim` takes an integer, and touches only memory that is free.
    unsafe { malloc_trim(0) };
}
