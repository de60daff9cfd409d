//! Finds out how a process has ended that is not this one's child.
#![allow(unsafe_code, reason = "one ioctl, and the registration of a descriptor")]

use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// The first version of `struct pidfd_info`.
#[repr(C)]
struct Info {
    mask: u64,
    ids: [u32; 13],
    exit_code: i32,
}

/// `PIDFD_INFO_EXIT`.
const EXIT: u64 = 8;

/// Returns once a process has ended, or at once if the runtime cannot watch it.
pub async fn until_ended(pidfd: Arc<OwnedFd>) {
    // SAFETY: the descriptor stays open and the same while its `Arc` is registered.
    if let Ok(end) = unsafe { AsyncFd::register_with_interest(pidfd, Interest::READABLE) } {
        let _ = end.readable().await;
    }
}

/// The wait status of a process that has ended. Before Linux 6.15 it is gone once the parent has taken it.
pub fn exit_status(pid: u32, pidfd: BorrowedFd<'_>) -> Option<i32> {
    let reaped = || {
        let mut info = Info { mask: EXIT, ids: [0; 13], exit_code: 0 };
        let get_info = nix::request_code_readwrite!(0xFF, 11, size_of::<Info>());
        // SAFETY: the request has the size of `info`, and the kernel writes no more.
        let result = unsafe { nix::libc::ioctl(pidfd.as_raw_fd(), get_info, &raw mut info) };
        (result == 0 && info.mask & EXIT != 0).then_some(info.exit_code)
    };
    // The parent can take it between the first two.
    reaped().or_else(|| super::caller::zombie_status(pid)).or_else(reaped)
}
