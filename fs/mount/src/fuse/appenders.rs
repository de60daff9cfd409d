//! Tracks files that are open for appending, and decides which descriptors use direct I/O as a result.
//!
//! Through the page cache, the kernel splits an append that crosses a page boundary into two requests, between which
//! other nodes can append. It also caches the data at what it thought was the end of the file. So appends use direct
//! I/O. So do readers that open the file meanwhile, because a reader that holds the last page while the file grows past
//! it gets zeros.
//!
//! Some readers still use the page cache (all of them before Linux 6.6). Their pages are invalidated before an append
//! returns, or the kernel would extend the file and keep its stale last page.
//!
//! Appends without direct I/O land in the page cache where the kernel thought the file ended. Readers wait until those
//! pages are invalidated.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use forebay_cache::ByInode;
use forebay_fuse::abi::Handle;
use forebay_types::InodeId;
use nix::libc::{O_ACCMODE, O_APPEND, O_RDONLY, O_WRONLY};

use crate::fuse::kernel::lock;

/// The open append descriptors that use direct I/O.
#[derive(Default)]
pub(super) struct Appenders {
    open: Mutex<BTreeSet<(InodeId, u64)>>,
    /// Files in `open` that have had no pages cached since their last invalidation.
    without_pages: ByInode<Mutex<BTreeSet<InodeId>>>,
    may_be_mapped: AtomicBool,
}

impl Appenders {
    /// Records that the kernel can map direct I/O descriptors (Linux 6.6). Otherwise no readable descriptor uses direct
    /// I/O.
    pub fn allow_mapping(&self) {
        self.may_be_mapped.store(true, Ordering::Relaxed);
    }

    /// Records an `open` with these flags. Returns whether the descriptor uses direct I/O.
    pub fn open(&self, ino: InodeId, handle: Handle, flags: i32) -> bool {
        match flags & O_ACCMODE {
            access if access != O_WRONLY && !self.may_be_mapped.load(Ordering::Relaxed) => false,
            O_RDONLY => lock(&self.open).range((ino, 0)..=(ino, u64::MAX)).next().is_some(),
            _ if flags & O_APPEND == 0 => false,
            _ => {
                lock(&self.open).insert((ino, handle.0));
                true
            }
        }
    }

    /// Whether the descriptor writes with direct I/O.
    pub fn has(&self, ino: InodeId, handle: Handle) -> bool {
        lock(&self.open).contains(&(ino, handle.0))
    }

    /// Records that pages of the file are about to be filled or have been written to.
    pub fn paged(&self, ino: InodeId) {
        self.without_pages.lock(ino).remove(&ino);
    }

    /// Returns whether the file may have cached pages, which the caller must then invalidate.
    pub fn take_pages(&self, ino: InodeId) -> bool {
        self.without_pages.lock(ino).insert(ino)
    }

    pub fn save(&self) -> Vec<(InodeId, u64)> {
        lock(&self.open).iter().copied().collect()
    }

    pub fn restore(&self, handles: Vec<(InodeId, u64)>) {
        lock(&self.open).extend(handles);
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
