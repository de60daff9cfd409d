//! Tunes how glibc's allocator releases freed memory.

use nix::libc::{M_MMAP_THRESHOLD, M_TRIM_THRESHOLD, mallopt};

/// Larger allocations are returned to the kernel as soon as they are freed. This is glibc's maximum.
const LARGE_BYTES: i32 = 32 << 20;
/// Free memory at the end of a thread's heap is returned to the kernel once it reaches this size.
const FREE_BYTES: i32 = 64 << 20;

/// Makes the allocator keep freed memory for reuse. Returns whether it accepted the settings; if not, it works as
/// before.
///
/// This is for daemons that move chunks. Without it, each chunk's memory is mapped, zeroed and unmapped by the kernel,
/// which under a hypervisor can cost as much as all other work on the chunk.
pub fn keep_freed_memory() -> bool {
    // SAFETY: `mallopt` takes two integers, and these settings only affect when memory is released.
    let set = |what, bytes| unsafe { mallopt(what, bytes) } == 1;
    set(M_MMAP_THRESHOLD, LARGE_BYTES) && set(M_TRIM_THRESHOLD, FREE_BYTES)
}
