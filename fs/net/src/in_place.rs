//! Receives a reply's payload straight into memory that another process shares.
//!
//! A connection's reader task does the receiving, and it outlives the caller. So each write holds the lock of the call's
//! [`Landing`] and never waits, and the caller empties the landing under that lock when it ends or is dropped. The reader
//! then discards the rest of the payload, and the connection stays usable.
//!
//! Only clear TCP does this. Encrypted data must be authenticated where no other process can see or change it, and an RDMA
//! write cannot be withdrawn without ending the link.

use std::os::fd::BorrowedFd;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fmt, io};

/// Memory that another process can change at any time. Its contents must serve only that process.
pub trait SharedMemory: Send + Sync {
    /// Copies bytes to offset `at`.
    fn copy_in(&self, at: usize, bytes: &[u8]);

    /// Receives up to `len` bytes to offset `at` without waiting, and returns their number.
    fn receive(&self, socket: BorrowedFd<'_>, at: usize, len: usize) -> io::Result<usize>;

    /// The `len` bytes at offset `at`. Both are multiples of 8.
    fn words(&self, at: usize, len: usize) -> &[AtomicU64];
}

/// A position in shared memory.
#[derive(Clone)]
pub struct Destination {
    pub memory: Arc<dyn SharedMemory>,
    /// The offset in it.
    pub at: usize,
}

impl Destination {
    /// The position `bytes` further on.
    #[must_use]
    pub fn after(&self, bytes: usize) -> Self {
        Self { memory: self.memory.clone(), at: self.at + bytes }
    }
}

/// Where the payload of one reply goes, if it has exactly `len` bytes.
pub(crate) struct Landing {
    pub len: usize,
    /// `None` once the caller has left.
    to: Mutex<Option<Destination>>,
    /// Whether the whole payload has been written.
    pub is_filled: AtomicBool,
}

impl Landing {
    fn lock(&self) -> MutexGuard<'_, Option<Destination>> {
        self.to.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes the start of the payload.
    pub fn copy_in(&self, bytes: &[u8]) {
        if let Some(to) = &*self.lock() {
            to.memory.copy_in(to.at, bytes);
        }
    }

    /// Receives more of the payload after its first `done` bytes. Returns 0 if the caller has left.
    pub fn receive(&self, socket: BorrowedFd<'_>, done: usize) -> io::Result<usize> {
        self.lock().as_ref().map_or(Ok(0), |to| to.memory.receive(socket, to.at + done, self.len - done))
    }
}

impl fmt::Debug for Landing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Landing").field("len", &self.len).finish_non_exhaustive()
    }
}

/// The caller's end of a [`Landing`]. Nothing is written after it is dropped.
pub(crate) struct LandingGuard(pub Arc<Landing>);

impl LandingGuard {
    pub fn new(to: Destination, len: usize) -> Self {
        Self(Arc::new(Landing { len, to: Mutex::new(Some(to)), is_filled: AtomicBool::new(false) }))
    }

    pub fn is_filled(&self) -> bool {
        self.0.is_filled.load(Ordering::Acquire)
    }
}

impl Drop for LandingGuard {
    fn drop(&mut self) {
        *self.0.lock() = None;
    }
}

#[cfg(test)]
#[path = "in_place_tests.rs"]
mod tests;
