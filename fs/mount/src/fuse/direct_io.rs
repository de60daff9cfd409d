//! Decides which descriptors use direct I/O, and tracks the pages that their writes make stale.
//!
//! *Appends* do. Through the page cache, the kernel splits an append that crosses a page boundary into two requests,
//! between which other nodes can append. It also caches the data at what it thought was the end of the file.
//!
//! *Streams* do: write-only descriptors of a file that is not open for reading. Each write is a request anyway, and the
//! first reader would drop the pages to update the access time.
//!
//! So do descriptors that open the file meanwhile, because a reader that holds the last page while the file grows past
//! it gets zeros. Applications may map those, so they, and therefore streams, need Linux 6.6.
//!
//! Mappings and `splice` still use the page cache, and so do some readers beside an append. Their pages are invalidated
//! before a write returns, or the kernel would extend the file and keep its stale last page.
//!
//! Appends without direct I/O land in the page cache where the kernel thought the file ended. Readers wait until those
//! pages are invalidated.

use std::ops::Range;

use forebay_fuse::abi::Handle;
use nix::libc::{O_ACCMODE, O_DIRECT, O_DSYNC, O_RDONLY, O_WRONLY};

use crate::fuse::{appends, writes};

const UNKNOWN: u64 = u64::MAX;

/// What the kernel and the mount's options allow.
#[derive(Clone, Copy, Default)]
pub(super) struct Support {
    /// Whether the kernel can map direct I/O descriptors (Linux 6.6). Otherwise no readable descriptor uses direct I/O.
    pub may_be_mapped: bool,
    pub has_streams: bool,
}

/// The descriptors of a file that write with direct I/O.
#[derive(Default)]
pub(super) struct DirectIo {
    pub writers: Vec<Handle>,
    /// The kernel has no page from here on. It is 0 without writers.
    cached_end: u64,
}

impl DirectIo {
    /// Records an `open` with these flags. Returns whether the descriptor uses direct I/O. If it does and writes at
    /// offsets, the open must have the kernel drop the file's pages.
    pub fn open(&mut self, support: Support, handle: Handle, flags: i32, has_readers: impl FnOnce() -> bool) -> bool {
        let is_direct = match flags & O_ACCMODE {
            // A resent OPEN finds its handle.
            _ if self.writers.contains(&handle) => return true,
            access if access != O_WRONLY && !support.may_be_mapped => false,
            _ if appends(handle) => true,
            // It has no pages anyway, and the kernel then refreshes the size before an asynchronous read.
            _ if flags & O_DIRECT != 0 => false,
            O_RDONLY => !self.writers.is_empty(),
            // Through the page cache, the kernel syncs once for each call instead of each request.
            O_WRONLY => support.has_streams && flags & O_DSYNC == 0 && !has_readers(),
            _ => self.writers.iter().any(|writer| !appends(*writer)),
        };
        if is_direct && writes(handle) {
            self.writers.push(handle);
            if appends(handle) {
                self.cached_end = UNKNOWN;
            }
        }
        is_direct
    }

    /// Whether the file is written with direct I/O, and may have pages from `offset` on, which would lack such a write.
    pub fn has_pages(&self, offset: u64) -> bool {
        offset < self.cached_end
    }

    /// Records that pages of the file up to `end` are about to be filled or have been written to.
    pub fn paged(&mut self, end: u64) {
        if !self.writers.is_empty() {
            self.cached_end = self.cached_end.max(end);
        }
    }

    /// Call after a direct write of `bytes`, which is `None` for an append. Returns what the caller must invalidate.
    pub fn take_stale(&mut self, bytes: Option<Range<u64>>) -> Option<Range<u64>> {
        match bytes {
            Some(bytes) if self.cached_end != UNKNOWN => self.has_pages(bytes.start).then_some(bytes),
            _ => (std::mem::take(&mut self.cached_end) > 0).then_some(0..u64::MAX),
        }
    }

    /// Adds a writer that an earlier daemon has opened.
    pub fn restore(&mut self, handle: Handle) {
        self.writers.push(handle);
        self.cached_end = UNKNOWN;
    }

    pub fn release(&mut self, handle: Handle) {
        self.writers.retain(|writer| *writer != handle);
        if self.writers.is_empty() {
            *self = Self::default();
        }
    }
}

#[cfg(test)]
#[path = "direct_io_tests.rs"]
mod tests;
