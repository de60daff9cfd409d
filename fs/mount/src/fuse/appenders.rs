//! Files that are open for appending, and which descriptors go past the kernel's pages because of that.
//!
//! By way of its pages the kernel sends an append that crosses the end of a page in two parts, between which other nodes append; and it keeps
//! the bytes where it took the end to be. So appends go past them. So do those who open the file for reading meanwhile: a reader that has
//! the last page in his hands while the file grows past it gets zeros. For readers that do use pages, as all do before Linux 6.6, those are forgotten before
//! an append is answered: the kernel would make the file longer and keep its last page as it is.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use forebay_fuse::abi::Handle;
use forebay_types::InodeId;
use nix::libc::{O_ACCMODE, O_APPEND, O_RDONLY, O_WRONLY};

use crate::fuse::kernel::lock;

/// See the module.
#[derive(Default)]
pub(super) struct Appenders {
    open: Mutex<BTreeSet<(InodeId, u64)>>,
    /// Those of these files that have got no pages since the kernel was made to forget them.
    without_pages: Mutex<BTreeSet<InodeId>>,
    may_be_mapped: AtomicBool,
}

impl Appenders {
    /// The kernel maps files also by descriptors that go past its pages (Linux 6.6). Otherwise none does that reads.
    pub fn allow_mapping(&self) {
        self.may_be_mapped.store(true, Ordering::Relaxed);
    }

    /// A file is opened with the flags of `open`; whether the descriptor goes past the pages.
    pub fn open(&self, ino: InodeId, handle: Handle, flags: i32) -> bool {
        match flags & O_ACCMODE {
            access if access != O_WRONLY && !self.may_be_mapped.load(Ordering::Relaxed) => false,
            O_RDONLY => lock(&self.open).range((ino, 0)..=(ino, u64::MAX)).next().is_some(),
            _ => flags & O_APPEND != 0 && lock(&self.open).insert((ino, handle.0)),
        }
    }

    /// Whether a descriptor writes past the pages.
    pub fn has(&self, ino: InodeId, handle: Handle) -> bool {
        lock(&self.open).contains(&(ino, handle.0))
    }

    /// Bytes are about to be found for pages of a file, or have been written into them.
    pub fn paged(&self, ino: InodeId) {
        lock(&self.without_pages).remove(&ino);
    }

    /// Whether a file may have pages, which the caller has the kernel forget then.
    pub fn take_pages(&self, ino: InodeId) -> bool {
        lock(&self.without_pages).insert(ino)
    }

    pub fn release(&self, ino: InodeId, handle: Handle) {
        if lock(&self.open).remove(&(ino, handle.0)) {
            self.paged(ino);
        }
    }
}

#[cfg(test)]
#[path = "appenders_tests.rs"]
mod tests;
