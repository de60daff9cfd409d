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
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use forebay_cache::ByInode;
use forebay_fuse::abi::Handle;
use forebay_types::InodeId;
use nix::libc::{O_ACCMODE, O_DIRECT, O_DSYNC, O_RDONLY, O_WRONLY};
use rustc_hash::FxHashMap;

use crate::fuse::kernel::lock;
use crate::fuse::{appends, writes};

const UNKNOWN: u64 = u64::MAX;

/// A file that is open for writing with direct I/O.
#[derive(Default)]
struct File {
    writers: Vec<Handle>,
    /// The kernel has no page from here on.
    cached_end: u64,
}

/// The open descriptors that write with direct I/O.
#[derive(Default)]
pub(super) struct DirectIo {
    files: ByInode<Mutex<FxHashMap<InodeId, File>>>,
    may_be_mapped: AtomicBool,
    has_streams: AtomicBool,
}

impl DirectIo {
    /// Records that the kernel can map direct I/O descriptors (Linux 6.6). Otherwise no readable descriptor uses direct
    /// I/O, and no stream.
    pub fn allow_mapping(&self, has_streams: bool) {
        self.may_be_mapped.store(true, Ordering::Relaxed);
        self.has_streams.store(has_streams, Ordering::Relaxed);
    }

    /// Records an `open` with these flags. Returns whether the descriptor uses direct I/O. If it does and writes at
    /// offsets, the open must have the kernel drop the file's pages.
    pub fn open(&self, ino: InodeId, handle: Handle, flags: i32, has_readers: impl FnOnce() -> bool) -> bool {
        let mut files = self.files.lock(ino);
        let writers = files.get(&ino).map_or_default(|file| file.writers.as_slice());
        let is_direct = match flags & O_ACCMODE {
            // A resent OPEN finds its handle.
            _ if writers.contains(&handle) => return true,
            access if access != O_WRONLY && !self.may_be_mapped.load(Ordering::Relaxed) => false,
            _ if appends(handle) => true,
            // It has no pages anyway, and the kernel then refreshes the size before an asynchronous read.
            _ if flags & O_DIRECT != 0 => false,
            O_RDONLY => !writers.is_empty(),
            // Through the page cache, the kernel syncs once for each call instead of each request.
            O_WRONLY => self.has_streams.load(Ordering::Relaxed) && flags & O_DSYNC == 0 && !has_readers(),
            _ => writers.iter().any(|writer| !appends(*writer)),
        };
        if is_direct && writes(handle) {
            let file = files.entry(ino).or_default();
            file.writers.push(handle);
            if appends(handle) {
                file.cached_end = UNKNOWN;
            }
        }
        is_direct
    }

    /// Whether the descriptor writes with direct I/O.
    pub fn has(&self, ino: InodeId, handle: Handle) -> bool {
        self.files.lock(ino).get(&ino).is_some_and(|file| file.writers.contains(&handle))
    }

    /// Whether the file is written with direct I/O, and may have pages from `offset` on, which would lack such a write.
    pub fn has_pages(&self, ino: InodeId, offset: u64) -> bool {
        self.files.lock(ino).get(&ino).is_some_and(|file| offset < file.cached_end)
    }

    /// Whether any descriptor of the file writes with direct I/O.
    pub fn has_writers(&self, ino: InodeId) -> bool {
        self.files.lock(ino).contains_key(&ino)
    }

    /// Records that pages of the file up to `end` are about to be filled or have been written to.
    pub fn paged(&self, ino: InodeId, end: u64) {
        if let Some(file) = self.files.lock(ino).get_mut(&ino) {
            file.cached_end = file.cached_end.max(end);
        }
    }

    /// Call after a direct write of `bytes`, which is `None` for an append. Returns what the caller must invalidate.
    pub fn take_stale(&self, ino: InodeId, bytes: Option<Range<u64>>) -> Option<Range<u64>> {
        let mut files = self.files.lock(ino);
        let cached_end = &mut files.get_mut(&ino)?.cached_end;
        match bytes {
            Some(bytes) if *cached_end != UNKNOWN => (bytes.start < *cached_end).then_some(bytes),
            _ => (std::mem::take(cached_end) > 0).then_some(0..u64::MAX),
        }
    }

    pub fn save(&self) -> Vec<(InodeId, u64)> {
        let mut saved = Vec::new();
        for part in self.files.parts() {
            saved.extend(lock(part).iter().flat_map(|(ino, file)| file.writers.iter().map(|writer| (*ino, writer.0))));
        }
        saved
    }

    pub fn restore(&self, handles: Vec<(InodeId, u64)>) {
        for (ino, handle) in handles {
            self.files.lock(ino).entry(ino).or_default().writers.push(Handle(handle));
            self.paged(ino, UNKNOWN);
        }
    }

    pub fn release(&self, ino: InodeId, handle: Handle) {
        let mut files = self.files.lock(ino);
        let Some(file) = files.get_mut(&ino) else { return };
        file.writers.retain(|writer| *writer != handle);
        if file.writers.is_empty() {
            files.remove(&ino);
        }
    }
}

#[cfg(test)]
#[path = "direct_io_tests.rs"]
mod tests;
