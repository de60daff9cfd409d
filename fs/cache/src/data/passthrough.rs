//! Passthrough cache policy: which files get a whole local copy for the kernel to read directly (FUSE passthrough), and
//! which opens use it.
//!
//! The kernel cannot be made to drop a copy, so only [immutable](forebay_types::Attr::sealed) files get one. A file is
//! copied once the bytes read from it reach half its size, so nodes that each read a slice of a large file copy
//! nothing. Eviction works as in the [read cache](crate::ReadCacheIndex): it takes copies that have been unused for
//! long, or since a job began.
//!
//! Invariants:
//!
//! * Either all concurrent opens of a file use its copy or none does. The kernel rejects a mix.
//! * A copy is not evicted while its file is open.
//! * Copies, including those in progress, never exceed the capacity.
//!
//! Call [`PassthroughCache::open`] and [`PassthroughCache::release`] for every file, and [`PassthroughCache::read`] for immutable ones. When `read`
//! returns true, call [`PassthroughCache::begin`] until it returns `None`, and [`PassthroughCache::end`] for each file it returned.

use std::collections::{BTreeMap, VecDeque};

use forebay_types::InodeId;
use forebay_types::limits::BLOCK_BYTES;
use forebay_wire::stats::PassthroughStatus;
use rustc_hash::FxHashMap;

use crate::data::read_cache::EVICTION_AGE_FACTOR;
use crate::recent_map::RecentMap;

/// Maximum number of copies. The kernel holds an inode, a dentry and a file for each, about 1.5 KiB. Each copy is
/// charged at least the capacity divided by this.
const MAX_FILES: u64 = 1 << 20;
/// Maximum number of files whose reads are counted, and of files queued for copying.
const MAX_WATCHED: usize = 1 << 16;

/// A file to copy now.
#[derive(PartialEq, Eq, Debug)]
pub struct CopyJob<C> {
    pub ino: InodeId,
    /// Its size in bytes.
    pub size: u64,
    /// Copies evicted to make space. The caller drops them first.
    pub evicted: Vec<C>,
}

#[derive(Debug)]
struct CacheEntry<C> {
    copy: C,
    bytes: u64,
    /// Sequence number of the last use.
    used: u64,
}

#[derive(Debug)]
struct Open {
    count: u32,
    by_copy: bool,
}

/// The index of local copies and of open files. `C` is the handle that keeps a copy alive.
#[derive(Debug)]
pub struct PassthroughCache<C> {
    capacity_bytes: u64,
    used_bytes: u64,
    kept: FxHashMap<InodeId, CacheEntry<C>>,
    /// Copies in LRU order, each with the value of `missed_bytes` at its last use.
    by_use: BTreeMap<u64, (InodeId, u64)>,
    open: FxHashMap<InodeId, Open>,
    /// Bytes read so far from each file that has no copy.
    watched: RecentMap<InodeId, u64>,
    /// Files queued for copying, with their sizes.
    wanted: VecDeque<(InodeId, u64)>,
    /// Copies in progress, with the bytes reserved for them.
    making: FxHashMap<InodeId, u64>,
    turn: u64,
    /// The last sequence number before the latest job began.
    job_began: u64,
    missed_bytes: u64,
    opens: u64,
}

impl<C> PassthroughCache<C> {
    /// Creates an empty index with the given capacity.
    pub fn new(capacity_bytes: u64) -> Self {
        Self {
            capacity_bytes,
            used_bytes: 0,
            kept: FxHashMap::default(),
            by_use: BTreeMap::new(),
            open: FxHashMap::default(),
            watched: RecentMap::new(MAX_WATCHED),
            wanted: VecDeque::new(),
            making: FxHashMap::default(),
            turn: 0,
            job_began: 0,
            missed_bytes: 0,
            opens: 0,
        }
    }

    /// Records an open and returns the copy that it must use, if any.
    pub fn open(&mut self, ino: InodeId) -> Option<&C> {
        let kept = self.kept.get(&ino);
        let open = self.open.entry(ino).or_insert(Open { count: 0, by_copy: kept.is_some() });
        open.count += 1;
        self.opens += u64::from(open.by_copy);
        kept.filter(|_| open.by_copy).map(|kept| &kept.copy)
    }

    /// Ends one [`Self::open`].
    pub fn release(&mut self, ino: InodeId) {
        let Some(open) = self.open.get_mut(&ino) else { return };
        open.count -= 1;
        if open.count == 0 {
            self.open.remove(&ino);
            self.touch(ino);
        }
    }

    fn touch(&mut self, ino: InodeId) {
        let Some(kept) = self.kept.get_mut(&ino) else { return };
        self.turn += 1;
        self.by_use.remove(&std::mem::replace(&mut kept.used, self.turn));
        self.by_use.insert(self.turn, (ino, self.missed_bytes));
    }

    fn has(&self, ino: InodeId) -> bool {
        self.kept.contains_key(&ino) || self.making.contains_key(&ino)
    }

    /// Records a read of `len` bytes from an immutable file of `size` bytes. Returns whether that queued a copy.
    pub fn read(&mut self, ino: InodeId, size: u64, len: u64) -> bool {
        if self.has(ino) || size > self.capacity_bytes {
            return false;
        }
        self.missed_bytes += len;
        let read = self.watched.get(ino).map_or(len, |before| before + len);
        let is_wanted = read >= size.div_ceil(2) && self.wanted.len() < MAX_WATCHED;
        self.watched.note(ino, if is_wanted { 0 } else { read });
        self.wanted.extend(is_wanted.then_some((ino, size)));
        is_wanted
    }

    /// Returns the next queued file that fits, and reserves space for it until [`Self::end`].
    pub fn begin(&mut self) -> Option<CopyJob<C>> {
        loop {
            let (ino, size) = self.wanted.pop_front()?;
            let bytes = size.next_multiple_of(BLOCK_BYTES as u64).max(self.capacity_bytes / MAX_FILES);
            if !self.has(ino)
                && let Some(evicted) = self.evict(bytes)
            {
                self.used_bytes += bytes;
                self.making.insert(ino, bytes);
                return Some(CopyJob { ino, size, evicted });
            }
        }
    }

    /// Evicts copies until `bytes` are free. Evicts nothing and returns `None` if that is impossible.
    fn evict(&mut self, bytes: u64) -> Option<Vec<C>> {
        let age_limit = self.capacity_bytes.saturating_mul(EVICTION_AGE_FACTOR);
        let idle = self
            .by_use
            .iter()
            .take_while(|(turn, (_, missed))| **turn <= self.job_began || self.missed_bytes - missed >= age_limit);
        let mut idle = idle.map(|(_, (ino, _))| *ino).filter(|ino| !self.open.contains_key(ino));
        let (mut left, mut victims) = (self.used_bytes, Vec::new());
        while left + bytes > self.capacity_bytes {
            let ino = idle.next()?;
            left -= self.kept.get(&ino)?.bytes;
            victims.push(ino);
        }
        self.used_bytes = left;
        let evicted = victims.iter().filter_map(|ino| self.kept.remove(ino)).map(|kept| {
            self.by_use.remove(&kept.used);
            kept.copy
        });
        Some(evicted.collect())
    }

    /// Finishes a copy from [`begin`](Self::begin). `copy` is `None` if it failed.
    pub fn end(&mut self, ino: InodeId, copy: Option<C>) {
        let Some(bytes) = self.making.remove(&ino) else { return };
        match copy {
            Some(copy) => drop(self.kept.insert(ino, CacheEntry { copy, bytes, used: 0 })),
            None => self.used_bytes -= bytes,
        }
        self.touch(ino);
    }

    /// Records the start of a job on this node. Existing copies become evictable unless they are used again.
    pub fn begin_job(&mut self) {
        self.job_began = self.turn;
    }

    /// Each copy with its file and the bytes that it is charged, least recently used first.
    pub fn copies(&self) -> impl Iterator<Item = (InodeId, u64, &C)> {
        self.by_use.values().filter_map(|(ino, _)| self.kept.get(ino).map(|kept| (*ino, kept.bytes, &kept.copy)))
    }

    /// Each open file, its number of opens, and whether they use its copy.
    pub fn open_files(&self) -> impl Iterator<Item = (InodeId, u32, bool)> {
        self.open.iter().map(|(ino, open)| (*ino, open.count, open.by_copy))
    }

    /// Fills an empty index with the results of another's [`Self::copies`] and [`Self::open_files`].
    pub fn inherit(
        &mut self,
        copies: impl IntoIterator<Item = (InodeId, u64, C)>,
        open_files: impl IntoIterator<Item = (InodeId, u32, bool)>,
    ) {
        for (ino, bytes, copy) in copies {
            self.used_bytes += bytes;
            self.kept.insert(ino, CacheEntry { copy, bytes, used: 0 });
            self.touch(ino);
        }
        self.open.extend(open_files.into_iter().map(|(ino, count, by_copy)| (ino, Open { count, by_copy })));
    }

    /// Occupancy and usage statistics.
    pub fn usage(&self) -> PassthroughStatus {
        let Self { capacity_bytes, used_bytes, opens, .. } = *self;
        PassthroughStatus { capacity_bytes, used_bytes, files: self.kept.len() as u64, opens }
    }
}

#[cfg(test)]
#[path = "passthrough_tests.rs"]
mod tests;
