//! Keeps the error of a `close` for the other processes that share the open file.
//!
//! A child closes the descriptors that it has inherited, and ignores the result. The writer would otherwise never learn
//! that its data was discarded.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use forebay_fuse::Errno;
use forebay_fuse::abi::Handle;

/// For each open file whose `close` has failed: the thread that got the error, and the error.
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

    /// Returns and forgets the error, for an `fsync` or the file's release.
    pub fn take(&self, handle: Handle) -> Result<(), Errno> {
        self.lock().remove(&handle.0).map_or(Ok(()), |(_, errno)| Err(errno))
    }
}
