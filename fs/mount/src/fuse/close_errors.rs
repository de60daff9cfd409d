//! Keeps the error about discarded data for a file's other writers.
//!
//! The client reports it once. A child closes the descriptors that it has inherited, and `touch` one of its own, and both
//! ignore the result. The writer would otherwise never learn that its data was discarded.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use forebay_fuse::Errno;
use forebay_fuse::abi::Handle;

/// The thread of an error that a call on another descriptor has got.
const NO_THREAD: u32 = u32::MAX;

/// For each open file with such an error: the thread whose `close` has got it, and the error.
#[derive(Default)]
pub(super) struct CloseErrors(Mutex<HashMap<u64, (u32, Errno)>>);

impl CloseErrors {
    fn lock(&self) -> MutexGuard<'_, HashMap<u64, (u32, Errno)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the result of a thread's `close`, and returns what it is told.
    pub fn closed(&self, handle: Handle, pid: u32, result: Result<(), Errno>) -> Result<(), Errno> {
        let mut errors = self.lock();
        if let Err(errno @ (Errno::EDQUOT | Errno::ENOSPC)) = result {
            errors.insert(handle.0, (pid, errno));
        }
        result.and(errors.get(&handle.0).filter(|(told, _)| *told != pid).map_or(Ok(()), |(_, errno)| Err(*errno)))
    }

    /// If a call has failed on a limit, keeps that for the file's other open files that write.
    pub fn share(&self, result: Result<(), Errno>, others: impl FnOnce() -> Vec<Handle>) -> Result<(), Errno> {
        if let Err(errno @ (Errno::EDQUOT | Errno::ENOSPC)) = result {
            // Under the lock, so that no entry is added after its release.
            let mut errors = self.lock();
            errors.extend(others().into_iter().map(|other| (other.0, (NO_THREAD, errno))));
        }
        result
    }

    /// Returns and forgets the error, for an `fsync` or the file's release.
    pub fn take(&self, handle: Handle) -> Result<(), Errno> {
        self.lock().remove(&handle.0).map_or(Ok(()), |(_, errno)| Err(errno))
    }
}
