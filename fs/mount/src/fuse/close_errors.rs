//! Keeps the error about discarded data until each of a file's writers has got it.
//!
//! The client reports it once, and that call's result may not reach the writer. A child closes the descriptors that it has
//! inherited, and `touch` one of its own, and both ignore the result. The kernel splits a large `write` into several
//! requests, and turns the failure of any but the first into a short count.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

use forebay_fuse::Errno;
use forebay_fuse::abi::Handle;

/// The thread of an error that a call on another descriptor has got.
const NO_THREAD: u32 = u32::MAX;

/// The error of one open file.
#[derive(Clone, Copy)]
struct Kept {
    errno: Errno,
    /// The thread whose `close` has got it.
    closed_by: u32,
    /// Whether the next write fails with it.
    fails_next_write: bool,
}

/// The open files that have such an error.
#[derive(Default)]
pub(super) struct CloseErrors {
    by_handle: Mutex<HashMap<u64, Kept>>,
    /// The size of the map, so that writes take no lock while it is empty.
    len: AtomicUsize,
}

/// The error of a call that has failed on a quota or for lack of space.
fn kept(result: Result<(), Errno>) -> Option<Kept> {
    let errno = result.err().filter(|errno| matches!(*errno, Errno::EDQUOT | Errno::ENOSPC))?;
    Some(Kept { errno, closed_by: NO_THREAD, fails_next_write: false })
}

impl CloseErrors {
    fn with<T>(&self, work: impl FnOnce(&mut HashMap<u64, Kept>) -> T) -> T {
        let mut errors = self.by_handle.lock().unwrap_or_else(PoisonError::into_inner);
        let result = work(&mut errors);
        self.len.store(errors.len(), Ordering::Release);
        result
    }

    /// Takes the result of a thread's `close`, and returns what it is told.
    pub fn closed(&self, handle: Handle, pid: u32, result: Result<(), Errno>) -> Result<(), Errno> {
        self.with(|errors| {
            errors.extend(kept(result).map(|kept| (handle.0, Kept { closed_by: pid, ..kept })));
            result
                .and(errors.get(&handle.0).filter(|kept| kept.closed_by != pid).map_or(Ok(()), |kept| Err(kept.errno)))
        })
    }

    /// If a call has failed on a limit, keeps that for the `fsync` or `close` of these open files.
    pub fn share(&self, result: Result<(), Errno>, writers: impl FnOnce() -> Vec<Handle>) -> Result<(), Errno> {
        if let Some(kept) = kept(result) {
            // Under the lock, so that no entry is added after its release.
            self.with(|errors| {
                for writer in writers() {
                    errors.entry(writer.0).or_insert(kept).closed_by = NO_THREAD;
                }
            });
        }
        result
    }

    /// Takes the result of a write request, which the program may see as a short count. If it has failed on a limit, so does
    /// the write of the remainder, and then the `fsync` or `close`.
    pub fn written(&self, handle: Handle, result: Result<(), Errno>) -> Result<(), Errno> {
        if let Some(kept) = kept(result) {
            self.with(|errors| errors.insert(handle.0, Kept { fails_next_write: true, ..kept }));
        }
        result
    }

    /// Fails the first write after one that has failed.
    pub fn admit_write(&self, handle: Handle) -> Result<(), Errno> {
        if self.len.load(Ordering::Acquire) == 0 {
            return Ok(());
        }
        self.with(|errors| {
            let Some(kept) = errors.get_mut(&handle.0) else { return Ok(()) };
            if std::mem::take(&mut kept.fails_next_write) { Err(kept.errno) } else { Ok(()) }
        })
    }

    /// Returns and forgets the error, for an `fsync` or the file's release.
    pub fn take(&self, handle: Handle) -> Result<(), Errno> {
        self.with(|errors| errors.remove(&handle.0)).map_or(Ok(()), |kept| Err(kept.errno))
    }
}

#[cfg(test)]
#[path = "close_errors_tests.rs"]
mod tests;
