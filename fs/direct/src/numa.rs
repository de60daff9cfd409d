//! Exempts a process from automatic NUMA balancing.

use nix::libc::{self, c_int, c_ulong};

/// Keeps the kernel from making the pages of this thread, and of those that it starts, inaccessible from time to time to
/// see who uses them. A thread that is being killed cannot fault such a page back in.
///
/// Any explicit policy has that effect, so one from `numactl` stays. This one allocates as the default does. It fails in a
/// kernel without NUMA, which does not balance, and in a container that forbids the call.
pub fn stop_numa_balancing() {
    let (mut mode, no_nodes, zero): (c_int, _, c_ulong) = (-1, std::ptr::null_mut::<c_ulong>(), 0);
    // SAFETY: the first call writes only `mode`, and the second takes no memory.
    unsafe {
        libc::syscall(libc::SYS_get_mempolicy, &raw mut mode, no_nodes, zero, zero, zero);
        if mode == libc::MPOL_DEFAULT {
            libc::syscall(libc::SYS_set_mempolicy, libc::MPOL_LOCAL, no_nodes, zero);
        }
    }
}
