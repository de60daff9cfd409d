//! The `ioctl` that asks a mount to make everything durable. Most kernels pass neither `syncfs` nor `umount` on to a
//! FUSE daemon.
#![allow(unsafe_code, reason = "an ioctl")]

use std::fs::File;
use std::os::fd::AsRawFd;

use nix::errno::Errno;

/// The command number. It has no argument, and is valid on any file or directory of the mount.
pub const COMMAND: u32 = 0xfb << 8 | 0xa2;

/// Sends [`COMMAND`] and waits for the result.
pub fn request(file: &File) -> Result<(), Errno> {
    // SAFETY: the command has no argument, so the kernel accesses no memory of this process.
    Errno::result(unsafe { nix::libc::ioctl(file.as_raw_fd(), COMMAND.into(), 0usize) }).map(drop)
}
