//! Files past the page cache.
//!
//! Job: what drives and the read cache of a node need alike: a file that is open with `O_DIRECT` ([`open`]) and has its
//! space ([`allocate`]), and memory that can be read into and written from there ([`AlignedBuffer`]), which is kept for the next
//! one ([`keep_freed_memory`]). Also the process's [`BufferPool`] and its [`Sizing`]. Does not know what is in the files.
#![deny(unsafe_code)]

#[allow(unsafe_code, reason = "the pool maps its own memory")]
mod arena;
mod buffer;
#[allow(unsafe_code, reason = "the allocator is told how to work by its own function")]
mod heap;
mod pool;
mod sizing;

use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use nix::libc::{EINVAL, O_DIRECT, off_t};

pub use buffer::{AlignedBuffer, Spares};
pub use heap::keep_freed_memory;
pub use pool::{BufferPool, PoolBuffer, PoolStats};
pub use sizing::Sizing;

/// Opens a file for reading and writing with `O_DIRECT`, or without where its filesystem has none. With `new` it is made,
/// for its owner alone, and nothing may be there before.
pub fn open(path: &Path, new: bool) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).mode(0o600).create_new(new);
    match options.clone().custom_flags(O_DIRECT).open(path) {
        // The failed attempt may have made the file, so the second one must not insist on making it.
        Err(error) if error.raw_os_error() == Some(EINVAL) => {
            options.create_new(false).create(new).truncate(false).open(path)
        }
        other => other,
    }
}

/// Takes the space for a file's first `bytes` now, so that a full filesystem is found out here and not by a write that was
/// promised.
pub fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    let len = off_t::try_from(bytes).map_err(io::Error::other)?;
    nix::fcntl::posix_fallocate(file, 0, len).map_err(io::Error::from)
}

/// Writes `parts` one after the other from position `at`, with one system call unless that writes only some.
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
