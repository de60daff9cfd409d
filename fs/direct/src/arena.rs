//! The pool's memory: one mapping, anonymous or of a [journal](crate::Journal)'s file, handed out in page-aligned ranges.
//!
//! Allocation is first fit from the lowest address, so the kernel backs only as much of the mapping as was ever in use
//! at one time. A freed range first goes to a small cache of the thread that allocated it, where the next request for
//! the same length finds it without the shared lock. Threads that free others' buffers thus keep no memory.
//!
//! Invariant: each byte belongs to the free list, to one cache or to exactly one [`Allocation`].

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::num::NonZeroUsize;
use std::ops::Range;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use forebay_types::limits::BLOCK_BYTES;
use nix::libc;
use nix::sys::mman::{MapFlags, MmapAdvise, ProtFlags, madvise, mmap, mmap_anonymous, munmap};

/// Trimming works in multiples of this, which every page size divides.
const TRIM_UNIT_BYTES: usize = 2 << 20;
/// Number of caches. Further threads share them.
const CACHES: usize = 32;
/// A cache holds at most this much, and all together at most half of the arena.
const CACHE_BYTES: usize = 8 << 20;

/// Free ranges that are kept for one thread.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Cache {
    /// Offsets by length.
    ranges: BTreeMap<usize, Vec<usize>>,
    bytes: usize,
}

fn cache_of_this_thread() -> usize {
    static THREADS: AtomicUsize = AtomicUsize::new(0);
    thread_local!(static CACHE: usize = THREADS.fetch_add(1, Relaxed) % CACHES);
    CACHE.with(|cache| *cache)
}

#[derive(Debug)]
pub(crate) struct Arena {
    base: NonNull<u8>,
    len: usize,
    /// Where the mapping begins in its file, if it has one.
    file_offset: Option<usize>,
    collapses: bool,
    ranges: Mutex<Ranges>,
    /// Lock order: one of these, then `ranges`.
    caches: [Mutex<Cache>; CACHES],
    /// Length of the prefix that a device may have pinned. Locked for the whole of a trim.
    pinned: Mutex<usize>,
}

#[derive(Debug, Default)]
struct Ranges {
    /// Length of each free range by its offset. No two are adjacent.
    free: BTreeMap<usize, usize>,
    /// Includes the caches.
    used_bytes: usize,
    /// The allocations that no cache has served.
    allocations: u64,
    /// End of the highest range allocated since the last trim.
    touched_end: usize,
}

// SAFETY: the arena only does arithmetic on `base`; the bytes are reached through allocations, which do not overlap.
unsafe impl Send for Arena {}
// SAFETY: as above, and the bookkeeping is behind mutexes.
unsafe impl Sync for Arena {}

impl Arena {
    /// Maps `bytes`, rounded down to whole blocks. The arena is empty if the mapping fails.
    pub fn new(bytes: usize) -> Self {
        let wanted = NonZeroUsize::new(bytes / BLOCK_BYTES * BLOCK_BYTES);
        let (base, len) = wanted.and_then(|len| Some((map(len)?, len.get()))).unwrap_or((NonNull::dangling(), 0));
        Self::on(base, len, None)
    }

    /// Maps a page-aligned part of a memory file that cannot shrink, and that no other mapping changes.
    pub fn in_file(file: &File, part: Range<usize>) -> io::Result<Self> {
        let len = NonZeroUsize::new(part.len()).ok_or(io::ErrorKind::InvalidInput)?;
        let access = ProtFlags::PROT_READ | ProtFlags::PROT_WRITE;
        // A huge page needs an aligned address. Dropping an arena leaves room for one, unless another thread takes it.
        let near =
            NonZeroUsize::new(Self::new(part.len() + TRIM_UNIT_BYTES).base().addr().next_multiple_of(TRIM_UNIT_BYTES));
        // SAFETY: the address is only a hint, and nothing else writes to this part of the file.
        let base = unsafe { mmap(near, len, access, MapFlags::MAP_SHARED, file, part.start as i64) }?.cast();
        Ok(Self::on(base, part.len(), Some(part.start)))
    }

    /// Has the kernel back a file's arena with huge pages as it grows. Most kernels ignore the usual advice for such memory.
    pub fn with_huge_pages(mut self) -> Self {
        self.collapses = true;
        self
    }

    /// Asks for a huge page in each unit that begins in `grown`, except the first.
    fn collapse(&self, grown: Range<usize>) {
        const MADV_COLLAPSE: libc::c_int = 25;
        let first = grown.start.max(1).next_multiple_of(TRIM_UNIT_BYTES);
        for unit in (first..grown.end).step_by(TRIM_UNIT_BYTES).filter(|unit| unit + TRIM_UNIT_BYTES <= self.len) {
            // The kernel collapses no unit that is empty.
            for (len, advice) in [(1, libc::MADV_POPULATE_WRITE), (TRIM_UNIT_BYTES, MADV_COLLAPSE)] {
                // SAFETY: the range lies in the mapping, and neither advice changes content. Failure leaves small pages.
                unsafe { libc::madvise(self.base().add(unit).cast(), len, advice) };
            }
        }
    }

    /// Where `data` lies in the arena's file, if all of it does.
    pub fn file_offset_of(&self, data: &[u8]) -> Option<usize> {
        Some(self.file_offset? + self.offset_of(data)?)
    }

    pub fn offset_of(&self, data: &[u8]) -> Option<usize> {
        let offset = data.as_ptr().addr().checked_sub(self.base().addr())?;
        (offset < self.len && data.len() <= self.len - offset).then_some(offset)
    }

    fn on(base: NonNull<u8>, len: usize, file_offset: Option<usize>) -> Self {
        // SAFETY: the advice changes no content. It keeps users' data out of core dumps.
        let _ = unsafe { madvise(base.cast(), len, MmapAdvise::MADV_DONTDUMP) };
        // Huge pages save page faults and TLB misses. A process that moves little data stays below them.
        if let Some(rest) = len.checked_sub(TRIM_UNIT_BYTES) {
            // SAFETY: the range lies in the mapping, and the advice changes no content.
            let _ = unsafe { madvise(base.add(TRIM_UNIT_BYTES).cast(), rest, MmapAdvise::MADV_HUGEPAGE) };
        }
        let free = (len > 0).then_some((0, len)).into_iter().collect();
        let ranges = Mutex::new(Ranges { free, ..Ranges::default() });
        Self { base, len, file_offset, collapses: false, ranges, caches: Default::default(), pinned: Mutex::new(0) }
    }

    pub fn base(&self) -> *mut u8 {
        self.base.as_ptr()
    }

    pub fn capacity_bytes(&self) -> usize {
        self.len
    }

    pub fn used_bytes(&self) -> usize {
        let cached: usize = (0..CACHES).map(|cache| self.cache(cache).bytes).sum();
        self.ranges().used_bytes.saturating_sub(cached)
    }

    pub fn shared_allocations(&self) -> u64 {
        self.ranges().allocations
    }

    fn cache(&self, index: usize) -> MutexGuard<'_, Cache> {
        self.caches[index].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Moves a cache's ranges to the free list.
    fn drain(&self, cache: &mut Cache) {
        if cache.bytes == 0 {
            return;
        }
        let (Cache { ranges: cached, bytes }, mut ranges) = (std::mem::take(cache), self.ranges());
        ranges.used_bytes -= bytes;
        for (len, offsets) in cached {
            offsets.into_iter().for_each(|offset| ranges.release(offset, len));
        }
    }

    fn drain_all(&self) {
        (0..CACHES).for_each(|cache| self.drain(&mut self.cache(cache)));
    }

    fn ranges(&self) -> MutexGuard<'_, Ranges> {
        self.ranges.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Allocates a range of at least `bytes`, if there is one.
    pub fn allocate(self: &Arc<Self>, bytes: usize) -> Option<Allocation> {
        let (len, home) = (bytes.max(1).checked_next_multiple_of(BLOCK_BYTES)?, cache_of_this_thread());
        let cached = {
            let mut cache = self.cache(home);
            cache.ranges.get_mut(&len).and_then(Vec::pop).inspect(|_| cache.bytes -= len)
        };
        let offset = cached.or_else(|| self.allocate_lowest(len)).or_else(|| {
            self.drain_all();
            self.allocate_lowest(len)
        })?;
        Some(Allocation { arena: Arc::clone(self), offset, len, home })
    }

    fn allocate_lowest(&self, len: usize) -> Option<usize> {
        let mut ranges = self.ranges();
        ranges.allocations += 1;
        let (&offset, &room) = ranges.free.iter().find(|(_, room)| **room >= len)?;
        ranges.free.remove(&offset);
        if room > len {
            ranges.free.insert(offset + len, room - len);
        }
        ranges.used_bytes += len;
        let grown = ranges.touched_end..offset + len;
        ranges.touched_end = grown.start.max(grown.end);
        drop(ranges);
        if self.collapses {
            self.collapse(grown);
        }
        Some(offset)
    }

    /// Permanently exempts the first `bytes` from trimming.
    pub fn pin(&self, bytes: usize) {
        let mut pinned = self.pinned.lock().unwrap_or_else(PoisonError::into_inner);
        *pinned = bytes.max(*pinned);
    }

    /// Releases the pages of free ranges beyond the first `keep_bytes` to the kernel. Returns the number of bytes
    /// released.
    pub fn trim(&self, keep_bytes: usize) -> usize {
        // A device keeps using the old pages of a pinned range, so the process would no longer see what it transfers.
        let pinned = self.pinned.lock().unwrap_or_else(PoisonError::into_inner);
        let from = keep_bytes.max(*pinned).min(self.len);
        // Take the ranges off the free list instead of holding its lock, so allocations do not wait for the system
        // calls.
        self.drain_all();
        let idle = self.ranges().take_idle(from);
        let advice = if self.file_offset.is_some() { MmapAdvise::MADV_REMOVE } else { MmapAdvise::MADV_DONTNEED };
        for &(offset, len) in &idle {
            // SAFETY: the range lies in the mapping, and is in no allocation and not in the free list. Failure only
            // leaves the pages in place.
            let _ = unsafe { madvise(self.base.add(offset).cast(), len, advice) };
            self.ranges().release(offset, len);
        }
        idle.iter().map(|(_, len)| len).sum()
    }
}

fn map(len: NonZeroUsize) -> Option<NonNull<u8>> {
    let access = ProtFlags::PROT_READ | ProtFlags::PROT_WRITE;
    // SAFETY: a new private mapping at an address that the kernel chooses aliases nothing.
    let base = unsafe { mmap_anonymous(None, len, access, MapFlags::MAP_PRIVATE | MapFlags::MAP_NORESERVE) }.ok()?;
    Some(base.cast())
}

impl Drop for Arena {
    fn drop(&mut self) {
        if self.len > 0 {
            // SAFETY: this is the mapping that `new` made, and every allocation holds the arena, so none is left.
            let _ = unsafe { munmap(self.base.cast(), self.len) };
        }
    }
}

impl Ranges {
    /// Adds a range to the free list, merged with its neighbours.
    fn release(&mut self, offset: usize, len: usize) {
        let end = offset + len + self.free.remove(&(offset + len)).unwrap_or(0);
        let before = self.free.range(..offset).next_back().filter(|(at, len)| **at + **len == offset);
        let start = before.map_or(offset, |(at, _)| *at);
        self.free.insert(start, end - start);
    }

    /// Removes from the free list, and returns, all complete trim units at or after `from` that may have been touched.
    fn take_idle(&mut self, from: usize) -> Vec<(usize, usize)> {
        let touched_end = self.touched_end.next_multiple_of(TRIM_UNIT_BYTES);
        let mut idle = Vec::new();
        for (offset, len) in self.free.clone() {
            let start = offset.max(from).next_multiple_of(TRIM_UNIT_BYTES);
            let end = (offset + len).min(touched_end) / TRIM_UNIT_BYTES * TRIM_UNIT_BYTES;
            if start >= end {
                continue;
            }
            self.free.remove(&offset);
            self.free
                .extend([(offset, start - offset), (end, offset + len - end)].into_iter().filter(|left| left.1 > 0));
            if end == touched_end {
                self.touched_end = start;
            }
            idle.push((start, end - start));
        }
        idle
    }
}

/// A range of an arena, free again when this is dropped.
#[derive(Debug)]
pub(crate) struct Allocation {
    arena: Arc<Arena>,
    offset: usize,
    len: usize,
    /// The cache of the thread that allocated it.
    home: usize,
}

impl Allocation {
    pub fn bytes(&self) -> &[u8] {
        // SAFETY: the range lies in the mapping, which `self.arena` keeps; mapped memory is initialised; and only this
        // allocation has the range.
        unsafe { std::slice::from_raw_parts(self.arena.base().add(self.offset), self.len) }
    }

    pub fn bytes_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `bytes`, and `&mut self` excludes every other reference to the range.
        unsafe { std::slice::from_raw_parts_mut(self.arena.base().add(self.offset), self.len) }
    }

    /// The memory as words that several threads may change. Do not mix this with [`Self::bytes`].
    pub fn words(&self) -> &[AtomicU64] {
        // SAFETY: as in `bytes`, and an allocation is page-aligned. Atomics may change behind a shared reference.
        unsafe { std::slice::from_raw_parts(self.arena.base().add(self.offset).cast(), self.len / 8) }
    }

    /// Stores a word in one step, after all earlier stores and before all later ones, even if the process is killed.
    pub fn publish(&mut self, word: usize, value: u64) {
        let place = &mut self.bytes_mut()[word * 8..][..8];
        // SAFETY: an allocation is page-aligned, so these eight bytes are aligned, and the borrow is exclusive.
        unsafe { AtomicU64::from_ptr(place.as_mut_ptr().cast()) }.swap(value, SeqCst);
    }
}

impl AsRef<[u8]> for Allocation {
    fn as_ref(&self) -> &[u8] {
        self.bytes()
    }
}

/// Fills an allocation with pieces. It is free again when this and all of them are dropped.
#[derive(Debug)]
pub(crate) struct Appender {
    block: Arc<Allocation>,
    filled: usize,
}

/// Bytes that an [`Appender`] has stored.
pub(crate) struct Piece(Arc<Allocation>, Range<usize>);

impl Appender {
    pub fn new(block: Allocation) -> Self {
        Self { block: Arc::new(block), filled: 0 }
    }

    /// Copies `data`, if there is room.
    pub fn append(&mut self, data: &[u8]) -> Option<Piece> {
        let (block, start) = (&self.block, self.block.offset + self.filled);
        self.filled = Some(self.filled + data.len()).filter(|end| *end <= block.len)?;
        // SAFETY: the target lies in the allocation, after all pieces, and nothing else refers to the allocation.
        unsafe { std::ptr::copy_nonoverlapping(data.as_ptr(), block.arena.base().add(start), data.len()) };
        Some(Piece(block.clone(), start..start + data.len()))
    }
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: the range lies in the allocation, which this keeps, and its appender never writes there again.
        unsafe { std::slice::from_raw_parts(self.0.arena.base().add(self.1.start), self.1.len()) }
    }
}

impl Drop for Allocation {
    fn drop(&mut self) {
        let mut cache = self.arena.cache(self.home);
        cache.ranges.entry(self.len).or_default().push(self.offset);
        cache.bytes += self.len;
        // All of it goes, or lengths that are no longer asked for would stay.
        if cache.bytes > CACHE_BYTES.min(self.arena.len / (2 * CACHES)) {
            self.arena.drain(&mut cache);
        }
    }
}
