//! Descriptors that a program has inherited through `execve`, and knows only by their numbers.
//!
//! Rust opens every descriptor with close-on-exec. So one without that flag, above standard error, has no owner yet.
#![allow(unsafe_code, reason = "descriptors that are known by number")]

use std::io;
use std::os::fd::{FromRawFd, OwnedFd, RawFd};

use nix::errno::Errno;
use nix::libc;

fn check(number: RawFd) -> io::Result<()> {
    // SAFETY: `F_GETFD` takes no pointer and changes nothing.
    let flags = Errno::result(unsafe { libc::fcntl(number, libc::F_GETFD) })?;
    if number > libc::STDERR_FILENO && flags & libc::FD_CLOEXEC == 0 { Ok(()) } else { Err(Errno::EBADF.into()) }
}

/// Returns a copy of an inherited descriptor. The original stays open, also across another `execve`.
pub fn duplicate(number: RawFd) -> io::Result<OwnedFd> {
    check(number)?;
    // SAFETY: `F_DUPFD_CLOEXEC` takes no pointer.
    let copy = Errno::result(unsafe { libc::fcntl(number, libc::F_DUPFD_CLOEXEC, libc::STDERR_FILENO + 1) })?;
    // SAFETY: the descriptor was just created and has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(copy) })
}

/// Closes an inherited descriptor. Does nothing for any other number.
pub fn close(number: RawFd) {
    if check(number).is_ok() {
        // SAFETY: an inherited descriptor has no owner.
        drop(unsafe { OwnedFd::from_raw_fd(number) });
    }
}
