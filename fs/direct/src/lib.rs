//! Direct I/O, which bypasses the page cache.
//!
//! Drives and a node's read cache share these helpers: [`open`] opens a file with `O_DIRECT`, [`allocate`] reserves its
//! space, [`AlignedBuffer`] is memory suitable for its reads and writes, and [`keep_freed_memory`] makes the allocator
//! reuse that memory. The crate also has the process's [`BufferPool`], [`Journal`] and [`Sizing`]. It does not
//! interpret file contents.
#![deny(unsafe_code)]

#[allow(unsafe_code, reason = "the pool maps its own memory")]
mod arena;
mod buffer;
mod deadlines;
#[allow(unsafe_code, reason = "mallopt configures the allocator")]
mod heap;
mod journal;
#[allow(unsafe_code, reason = "the C library has no call for memory policies")]
mod numa;
mod plug;
mod pool;
mod sizing;

use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use nix::libc::{EINVAL, O_DIRECT, off_t};

pub use buffer::{AlignedBuffer, Spares};
pub use deadlines::Deadlines;
pub use heap::{keep_freed_memory, limit_heaps, release_freed_memory};
pub use journal::{Journal, Record, monotonic_ns};
pub use numa::stop_numa_balancing;
pub use plug::Plug;
pub use pool::{BufferPool, PoolBuffer, PoolKeeper, PoolStats};
pub use sizing::Sizing;

/// Returns the size of the filesystem that holds `path`, and the bytes that an ordinary user can still write to it.
pub fn disk_space(path: &Path) -> io::Result<(u64, u64)> {
    let found = nix::sys::statvfs::statvfs(path)?;
    Ok((found.blocks() * found.fragment_size(), found.blocks_available() * found.fragment_size()))
}

/// Opens a file read-write with `O_DIRECT`, or without it if the filesystem does not support it. With `new`, creates
/// the file with mode 0600 and fails if it exists.
pub fn open(path: &Path, new: bool) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).mode(0o600).create_new(new);
    match options.clone().custom_flags(O_DIRECT).open(path) {
        // The failed attempt may have created the file, so the second one must not use `O_EXCL`.
        Err(error) if error.raw_os_error() == Some(EINVAL) => {
            options.create_new(false).create(new).truncate(false).open(path)
        }
        other => other,
    }
}

/// Preallocates the first `bytes` of a file, so that a full filesystem fails here and not in a write that was already
/// accepted.
pub fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    let len = off_t::try_from(bytes).map_err(io::Error::other)?;
    nix::fcntl::posix_fallocate(file, 0, len).map_err(io::Error::from)
}

/// Writes `parts` consecutively at offset `at`. Uses one system call unless the write is short.
pub fn write_parts_at(file: &File, mut parts: &mut [IoSlice<'_>], mut at: u64) -> io::Result<()> {
    IoSlice::advance_slices(&mut parts, 0);
    while !parts.is_empty() {
        match nix::sys::uio::pwritev(file, parts, off_t::try_from(at).map_err(io::Error::other)?) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => {
                IoSlice::advance_slices(&mut parts, written);
                at += written as u64;
            }
            Err(nix::errno::Errno::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

#[cfg(test)]
#[path = "lib_tests.rs"]
mod tests;
