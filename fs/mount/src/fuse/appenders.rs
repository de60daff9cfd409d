//! Files that are open for appending, and which descriptors go past the kernel's pages because of that.
//!
//! By way of its pages the kernel sends an append that crosses the end of a page in two parts, between which other nodes append; and it keeps
//! the bytes where it took the end to be. So appends go past them. So do those who open the file for reading meanwhile: a reader that has
//! the last page in his hands while the file grows past it gets zeros.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use forebay_fuse::abi::Handle;
use forebay_types::InodeId;
use nix::libc::{O_ACCMODE, O_APPEND, O_RDONLY, O_WRONLY};

/// See the module.
#[derive(Default)]
pub(super) struct Appenders {
    open: Mutex<BTreeSet<(InodeId, u64)>>,
    may_be_mapped: AtomicBool,
}

impl Appenders {
    fn lock(&self) -> MutexGuard<'_, BTreeSet<(InodeId, u64)>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The kernel maps files also by descriptors that go past its pages (Linux 6.6). Otherwise none does that reads.
    pub fn allow_mapping(&self) {
        self.may_be_mapped.store(true, Ordering::Relaxed);
    }

    /// A file is opened with the flags of `open`; whether the descriptor goes past the pages.
    pub fn open(&self, ino: InodeId, handle: Handle, flags: i32) -> bool {
        match flags & O_ACCMODE {
            access if access != O_WRONLY && !self.may_be_mapped.load(Ordering::Relaxed) => false,
            O_RDONLY => self.lock().range((ino, 0)..=(ino, u64::MAX)).next().is_some(),
            _ => flags & O_APPEND != 0 && self.lock().insert((ino, handle.0)),
        }
    }

    /// Whether a descriptor writes past the pages.
    pub fn has(&self, ino: InodeId, handle: Handle) -> bool {
        self.lock().contains(&(ino, handle.0))
    }

    pub fn release(&self, ino: InodeId, handle: Handle) {
        self.lock().remove(&(ino, handle.0));
    }
}

#[cfg(test)]
#[path = "appenders_tests.rs"]
mod tests;
