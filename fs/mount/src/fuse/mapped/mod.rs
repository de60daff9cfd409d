//! Finds the bytes that applications have stored through shared mappings.
//!
//! The kernel writes back whole pages, and two nodes may have stored to different bytes of one page. So the mount keeps
//! a [copy](copies) of each page that it gives to the kernel, and [merges](forebay_client::Filesystem::merge_pages) only
//! the bytes that differ from it.
//!
//! FUSE does not report `mmap`. A writable shared mapping needs a descriptor that is open for reading and writing, so
//! every file with such a descriptor is tracked. Any page that the kernel has can be mapped later without a request,
//! so a copy goes only after its page. A [stream](MappedFiles::is_stream) saves the copies by keeping no pages.

mod copies;
mod old_ends;

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use forebay_cache::{ByInode, SparseMutex};
use forebay_fuse::abi::Handle;
use forebay_types::{ByteRange, InodeId};
use rustc_hash::{FxHashMap, FxHashSet};

use crate::fuse::kernel::lock;
use crate::fuse::kernel::pages::{INVALIDATION_TIMEOUT, Pages};
use crate::restart::state::SavedMappedFile;
use copies::PageCopies;
use old_ends::OldEnds;

/// All copies together may take this fraction of the node's memory, and at least [`LEAST_LIMIT_BYTES`].
const MEMORY_DIVISOR: u64 = 16;
const LEAST_LIMIT_BYTES: u64 = 256 << 20;
/// A file counts as a stream once its copies take this much.
const STREAM_BYTES: u64 = 16 << 20;
/// Smaller writes are cheaper to copy than to invalidate.
const STREAM_WRITE_BYTES: u64 = 256 << 10;

struct File {
    /// The descriptors that are open for reading and writing.
    handles: FxHashSet<u64>,
    copies: PageCopies,
    /// Whether the kernel has written pages back.
    has_had_stores: bool,
}

type Files = FxHashMap<InodeId, Arc<Mutex<File>>>;

/// The files that may have a writable shared mapping.
pub(super) struct MappedFiles {
    pages: Arc<Pages>,
    files: ByInode<SparseMutex<Files>>,
    pub old_ends: Arc<OldEnds>,
    /// Memory of all copies.
    bytes: AtomicU64,
    limit_bytes: u64,
    is_trimming: AtomicBool,
}

/// The memory that all copies may take.
pub(crate) fn page_copy_limit_bytes(options: &crate::MountOptions) -> u64 {
    let memory = nix::sys::sysinfo::sysinfo().map_or(0, |info| info.ram_total());
    options.within_memory((memory / MEMORY_DIVISOR).max(LEAST_LIMIT_BYTES), |limits| limits.page_copy_bytes)
}

/// A write-back in progress. Dropping it updates the copies. A successor must still find the stores in a resent request until
/// the journal has them.
pub(super) struct WritingBack<'a> {
    files: &'a Arc<MappedFiles>,
    file: Arc<Mutex<File>>,
    offset: u64,
    data: Bytes,
}

impl Drop for WritingBack<'_> {
    fn drop(&mut self) {
        self.files.change(&mut lock(&self.file), |copies| copies.write(self.offset, &self.data));
        self.files.trim_if_over_limit();
    }
}

impl MappedFiles {
    pub fn new(pages: Arc<Pages>, options: &crate::MountOptions) -> Arc<Self> {
        let limit_bytes = page_copy_limit_bytes(options);
        let (files, bytes, is_trimming) = Default::default();
        Arc::new(Self { old_ends: OldEnds::new(pages.clone()), pages, files, bytes, limit_bytes, is_trimming })
    }

    /// Records a descriptor that is open for reading and writing. Returns true if the kernel must drop the pages that
    /// it has, because they have no copies.
    pub fn opened(&self, ino: InodeId, handle: Handle) -> bool {
        let new = || File {
            handles: FxHashSet::default(),
            copies: PageCopies::new(ino, self.pages.page_bytes),
            has_had_stores: false,
        };
        let mut files = self.files.lock(ino);
        let mut file = lock(files.entry(ino).or_insert_with(|| Arc::new(Mutex::new(new()))));
        file.handles.insert(handle.0);
        file.handles.len() == 1
    }

    /// Whether the file is open for reading and writing.
    pub fn has(&self, ino: InodeId) -> bool {
        self.find(ino).is_some()
    }

    /// Handles RELEASE, which follows the write-back of the descriptor's mappings.
    pub fn released(&self, ino: InodeId, handle: Handle) {
        let mut files = self.files.lock(ino);
        let Some(entry) = files.get(&ino).cloned() else { return };
        let mut file = lock(&entry);
        if file.handles.remove(&handle.0) && file.handles.is_empty() {
            files.remove(&ino);
            drop(files);
            self.change(&mut file, |copies| copies.drop_older_than(u64::MAX));
        }
    }

    /// Records the reply to a READ of pages. The kernel fills the rest of `range` with zeros.
    pub fn filled(self: &Arc<Self>, ino: InodeId, range: ByteRange, pieces: &[Bytes]) {
        self.record(ino, |copies| copies.fill(range.offset..range.end(), pieces));
    }

    /// Records data that was written through the page cache.
    pub fn written(self: &Arc<Self>, ino: InodeId, offset: u64, data: &[u8]) {
        self.record(ino, |copies| copies.write(offset, data));
    }

    /// Whether a write through the page cache is a large one of whole pages, to a large file that has only been written.
    /// The caller then invalidates its pages instead of calling [`Self::written`].
    pub fn is_stream(&self, ino: InodeId, bytes: &Range<u64>) -> bool {
        let is_stream =
            |file: &File| !file.has_had_stores && !file.copies.was_filled && file.copies.memory_bytes() >= STREAM_BYTES;
        bytes.end - bytes.start >= STREAM_WRITE_BYTES
            && (bytes.start | bytes.end).is_multiple_of(self.pages.page_bytes)
            && self.find(ino).is_some_and(|file| is_stream(&lock(&file)))
    }

    /// Records that the kernel drops the whole pages of `bytes` and zeroes the rest.
    pub fn zeroed(&self, ino: InodeId, bytes: Range<u64>) {
        if let Some(file) = self.find(ino) {
            self.change(&mut lock(&file), |copies| copies.zero(bytes));
        }
    }

    /// Begins a write-back, and returns what the pages held before the stores. For a page without a copy, every byte
    /// of the result differs from `data`.
    pub fn writing_back<'a>(
        self: &'a Arc<Self>,
        ino: InodeId,
        offset: u64,
        data: &Bytes,
    ) -> (Bytes, Option<WritingBack<'a>>) {
        let Some(entry) = self.find(ino) else { return (data.iter().map(|byte| !byte).collect(), None) };
        let mut file = lock(&entry);
        file.has_had_stores = true;
        (
            self.old_ends.with_zeros(ino, offset, data, file.copies.read(offset, data)),
            Some(WritingBack { files: self, file: entry.clone(), offset, data: data.clone() }),
        )
    }

    /// Whether the file is known to be mapped.
    pub fn has_had_stores(&self, ino: InodeId) -> bool {
        self.find(ino).is_some_and(|file| lock(&file).has_had_stores)
    }

    /// Whether the kernel may have a page that can take stores, in any file except this one.
    pub fn has_pages_besides(&self, ino: Option<InodeId>) -> bool {
        let own = ino.and_then(|ino| self.find(ino));
        let own = own.as_ref().map(|file| lock(file));
        self.bytes.load(Ordering::Relaxed) > own.as_ref().map_or(0, |file| file.copies.memory_bytes())
    }

    /// The files that are open for reading and writing.
    pub fn all(&self) -> Vec<InodeId> {
        self.files.parts().flat_map(|part| Vec::from_iter(part.lock().keys().copied())).collect()
    }

    /// Makes the kernel write back the file's mapped pages, and drop all.
    pub async fn invalidate(&self, ino: InodeId) {
        self.pages.forget(ino, self.pages.pending_invalidation(ino)).await;
        self.pages.until_invalidated(ino).await;
    }

    fn find(&self, ino: InodeId) -> Option<Arc<Mutex<File>>> {
        self.files.of(ino).if_used(|files| files.get(&ino).cloned())
    }

    /// Changes a file's copies, and counts their memory.
    fn change(&self, file: &mut File, change: impl FnOnce(&mut PageCopies)) {
        let before = file.copies.memory_bytes();
        change(&mut file.copies);
        self.bytes.fetch_add(file.copies.memory_bytes(), Ordering::Relaxed);
        self.bytes.fetch_sub(before, Ordering::Relaxed);
    }

    fn record(self: &Arc<Self>, ino: InodeId, change: impl FnOnce(&mut PageCopies)) {
        let Some(entry) = self.find(ino) else { return };
        let mut file = lock(&entry);
        // The last handle may have been released meanwhile.
        if !file.handles.is_empty() {
            self.change(&mut file, change);
        }
        self.trim_if_over_limit();
    }

    fn trim_if_over_limit(self: &Arc<Self>) {
        if self.bytes.load(Ordering::Relaxed) > self.limit_bytes && !self.is_trimming.swap(true, Ordering::Relaxed) {
            let this = self.clone();
            tokio::spawn(async move {
                this.trim_to(this.limit_bytes / 2).await;
                this.is_trimming.store(false, Ordering::Relaxed);
            });
        }
    }

    /// Drops the pages and the copies of the largest files, until all copies take at most `bytes`.
    pub async fn trim_to(&self, bytes: u64) {
        let mut files: Vec<_> = self.files.parts().flat_map(|part| part.lock().clone()).collect();
        files.sort_by_cached_key(|(_, file)| std::cmp::Reverse(lock(file).copies.memory_bytes()));
        for (ino, file) in files {
            if self.bytes.load(Ordering::Relaxed) <= bytes {
                break;
            }
            let age = lock(&file).copies.begin_age();
            // A copy must stay for as long as the kernel may have its page.
            if tokio::time::timeout(10 * INVALIDATION_TIMEOUT, self.invalidate(ino)).await.is_ok() {
                self.change(&mut lock(&file), |copies| copies.drop_older_than(age));
            }
        }
    }

    pub fn save(&self) -> Vec<SavedMappedFile> {
        let save = |(ino, file): (InodeId, Arc<Mutex<File>>)| {
            let file = lock(&file);
            SavedMappedFile {
                ino,
                handles: file.handles.iter().copied().collect(),
                is_mapped: file.has_had_stores.then_some(true),
                pages: file.copies.save(),
            }
        };
        self.files.parts().flat_map(|part| part.lock().clone()).map(save).collect()
    }

    pub fn restore(&self, files: Vec<SavedMappedFile>) {
        for SavedMappedFile { ino, handles, is_mapped, pages } in files {
            let (handles, copies) = (handles.into_iter().collect(), PageCopies::new(ino, self.pages.page_bytes));
            let mut file = File { handles, copies, has_had_stores: is_mapped == Some(true) };
            for (start, data) in pages {
                self.change(&mut file, |copies| copies.fill(start..start + 1, &[data]));
            }
            self.files.lock(ino).insert(ino, Arc::new(Mutex::new(file)));
        }
    }
}
