//! A cache of frozen inodes with a memory limit.
//!
//! Directories are loaded a page at a time, one page for each lookup that misses, so a shuffled pass over a dataset
//! costs about two metadata requests per 1,024 files. A full index loads no more pages: evicting directories that are
//! in use would make every lookup of a large shuffled dataset load a page. Inodes that were fetched alone go into a
//! small queue instead, where the reads that follow a lookup find them.
//!
//! An import may still be adding names, so the pages show that a name is missing only while the directory has the
//! version that it had before the first of them was loaded.
//!
//! A page brings attributes and extent maps of up to 8 extents. The index uses at most 1/64 of the node's memory (64
//! MiB to 8 GiB): about 500 bytes per file, plus the data of files of up to 16 KiB. When it is full, directories that
//! were idle for a minute are evicted.
//!
//! The client's lease on a directory shows its version, and is the only lease that the dataset mount uses. A directory
//! with an entry that is not frozen, or that root still owns, gets an RPC for each missing name.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use forebay_client::FrozenPage;
use forebay_types::frozen::FrozenInode;
use forebay_types::{Attr, Extent, FileKind, InodeId, Location};
use rustc_hash::FxHashMap;

/// How long a frozen inode is cached, here and again in the kernel.
pub(super) const FROZEN_TTL: Duration = Duration::from_secs(3600);
/// A full index evicts the directories in which no name was looked up for this long.
const IDLE: Duration = Duration::from_secs(60);
/// Memory for inodes that were fetched alone, unless pages have less.
const RECENT_BYTES: u64 = 32 << 20;
/// Estimated cost of an entry's allocations and hash table slots.
const OVERHEAD_BYTES: usize = 128;

/// A cached frozen inode.
#[derive(Debug)]
pub(super) struct Cached {
    pub attr: Attr,
    pub map: ExtentMap,
    /// Whether the file was read since the kernel last got its attributes.
    pub was_read: AtomicBool,
}

/// What is known about the location of a file's data.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum ExtentMap {
    /// All of its extents.
    Complete(Box<[Extent]>),
    /// Its page came without the map; fetching the inode alone may return it.
    Omitted,
    /// The map is long or has cold extents: the client's ordinary read path fetches it in windows.
    Long,
}

impl Cached {
    fn new(inode: FrozenInode, without_extents: ExtentMap) -> Self {
        let map = inode.extents.map_or(without_extents, |extents| ExtentMap::Complete(extents.into()));
        Self { attr: inode.attr, map, was_read: AtomicBool::new(false) }
    }

    /// Its extents, if all of them are cached.
    pub fn extents(&self) -> Option<&[Extent]> {
        if let ExtentMap::Complete(extents) = &self.map { Some(extents) } else { None }
    }

    fn bytes(&self) -> u64 {
        let extents = self.extents().unwrap_or_default();
        let heap = |extent: &Extent| match &extent.location {
            Location::Inline(data) => data.len(),
            Location::Compressed(frame) => size_of_val(&frame.blocks[..]),
            _ => 0,
        };
        (size_of::<Self>() + OVERHEAD_BYTES + size_of_val(extents) + extents.iter().map(heap).sum::<usize>()) as u64
    }
}

/// Whether a frozen inode's attributes are final. An import creates a directory as root and then gives it to its user.
pub(super) fn is_settled(attr: &Attr) -> bool {
    attr.kind != FileKind::Directory || attr.uid != 0
}

struct Directory {
    /// Users choose the names, so the table has a keyed hash.
    names: HashMap<Box<[u8]>, InodeId>,
    /// The cookie at which the next page starts; `None` once the last page is loaded.
    next: Option<u64>,
    /// A version that the directory had before its first page was requested.
    version: Option<u64>,
    /// The number of entries that the pages since then have brought.
    listed: u64,
    is_loading: bool,
    created: Instant,
    used: Instant,
    bytes: u64,
}

/// The cache.
pub(super) struct Index {
    limit_bytes: u64,
    paged_bytes: u64,
    directories: FxHashMap<InodeId, Directory>,
    paged: FxHashMap<InodeId, Arc<Cached>>,
    recent: FxHashMap<InodeId, Arc<Cached>>,
    /// Oldest first. An inode that was fetched again is here twice; `recent` has the newer one.
    recent_order: VecDeque<(Instant, Arc<Cached>)>,
    recent_bytes: u64,
}

impl Index {
    /// An empty index that loads pages until they take `limit_bytes`.
    pub fn new(limit_bytes: u64) -> Self {
        Self {
            limit_bytes,
            paged_bytes: 0,
            directories: FxHashMap::default(),
            paged: FxHashMap::default(),
            recent: FxHashMap::default(),
            recent_order: VecDeque::new(),
            recent_bytes: 0,
        }
    }

    /// Estimated memory in use.
    pub fn bytes(&self) -> u64 {
        self.paged_bytes + self.recent_bytes
    }

    /// A cached inode.
    pub fn inode(&self, ino: InodeId) -> Option<Arc<Cached>> {
        self.recent.get(&ino).or_else(|| self.paged.get(&ino)).cloned()
    }

    /// The inode of a name, if its page is loaded.
    pub fn lookup(&mut self, dir: InodeId, name: &[u8], now: Instant) -> Option<Arc<Cached>> {
        let directory = self.directories.get_mut(&dir)?;
        directory.used = now;
        let ino = *directory.names.get(name)?;
        self.inode(ino)
    }

    /// The cookie of the page to load after a miss, which the caller must end with [`Self::end_load`]. `None` if the
    /// index is full, or the directory is loaded or being loaded.
    pub fn begin_load(&mut self, dir: InodeId, now: Instant) -> Option<u64> {
        if self.paged_bytes >= self.limit_bytes {
            return None;
        }
        // A frozen inode has only the version of a split directory's first partition.
        let version = self.inode(dir).filter(|known| known.attr.parts == 0).map(|known| known.attr.version);
        let directory = self.directories.entry(dir).or_insert_with(|| {
            let bytes = (size_of::<Directory>() + OVERHEAD_BYTES) as u64;
            self.paged_bytes += bytes;
            Directory {
                names: HashMap::new(),
                next: Some(0),
                version,
                listed: 0,
                is_loading: false,
                created: now,
                used: now,
                bytes,
            }
        });
        let after = directory.next.filter(|_| !directory.is_loading)?;
        directory.is_loading = true;
        Some(after)
    }

    /// Whether the version of a directory that is being loaded is unknown.
    pub fn lacks_version(&self, dir: InodeId) -> bool {
        self.directories.get(&dir).is_some_and(|directory| directory.version.is_none())
    }

    /// Records a directory's version. Only the loader of its first page may call this, before it requests that page.
    pub fn set_version(&mut self, dir: InodeId, version: u64) {
        if let Some(directory) = self.directories.get_mut(&dir) {
            directory.version = Some(version);
        }
    }

    /// Whether a directory's last page is loaded.
    pub fn is_loaded(&self, dir: InodeId) -> bool {
        self.directories.get(&dir).is_some_and(|directory| directory.next.is_none())
    }

    /// Whether a directory with these current attributes is known to lack a name. If it has changed since it was
    /// loaded, the next misses load it again.
    pub fn check_missing(&mut self, dir: &Attr, name: &[u8]) -> bool {
        let Some(directory) = self.directories.get_mut(&dir.ino).filter(|directory| directory.next.is_none()) else {
            return false;
        };
        if directory.version != Some(dir.version) {
            (directory.next, directory.version, directory.listed) = (Some(0), Some(dir.version), 0);
            return false;
        }
        // A directory's size is its number of entries. Pages omit those that are not frozen or settled yet, and these
        // can become so without a change of the directory.
        directory.listed == dir.size && !directory.names.contains_key(name)
    }

    /// Adds the page that [`Self::begin_load`] asked for; `None` if loading failed or was abandoned.
    pub fn end_load(&mut self, dir: InodeId, page: Option<FrozenPage>) {
        let Some(directory) = self.directories.get_mut(&dir) else { return };
        directory.is_loading = false;
        let Some(page) = page else { return };
        directory.next = page.next;
        for (name, inode) in page.entries.into_iter().filter(|(_, inode)| is_settled(&inode.attr)) {
            directory.listed += 1;
            if directory.names.contains_key(&name[..]) {
                continue;
            }
            let cached = Cached::new(inode, ExtentMap::Omitted);
            let bytes = cached.bytes() + name.len() as u64;
            directory.bytes += bytes;
            self.paged_bytes += bytes;
            directory.names.insert(name[..].into(), cached.attr.ino);
            self.paged.insert(cached.attr.ino, Arc::new(cached));
        }
    }

    /// Adds an inode that was fetched alone. It takes precedence over the copy that came with a page.
    pub fn add(&mut self, inode: FrozenInode, now: Instant) -> Arc<Cached> {
        let cached = Arc::new(Cached::new(inode, ExtentMap::Long));
        // The copy from a page would come back when this one is evicted.
        if self.paged.get(&cached.attr.ino).is_some_and(|paged| paged.attr.mode != cached.attr.mode) {
            self.paged.remove(&cached.attr.ino);
        }
        if is_settled(&cached.attr) {
            self.recent_bytes += cached.bytes();
            self.recent.insert(cached.attr.ino, cached.clone());
            self.recent_order.push_back((now, cached.clone()));
            while self.recent_bytes > RECENT_BYTES.min(self.limit_bytes) {
                self.evict_oldest();
            }
        }
        cached
    }

    /// Evicts what is older than [`FROZEN_TTL`], and idle directories if the index is full.
    pub fn expire(&mut self, now: Instant) {
        while self.recent_order.front().is_some_and(|(added, _)| now - *added >= FROZEN_TTL) {
            self.evict_oldest();
        }
        let is_full = self.paged_bytes >= self.limit_bytes;
        self.directories.retain(|_, directory| {
            let is_due = now - directory.created >= FROZEN_TTL || (is_full && now - directory.used >= IDLE);
            let stays = directory.is_loading || !is_due;
            if !stays {
                self.paged_bytes -= directory.bytes;
                for ino in directory.names.values() {
                    self.paged.remove(ino);
                }
            }
            stays
        });
    }

    fn evict_oldest(&mut self) {
        let Some((_, oldest)) = self.recent_order.pop_front() else { return };
        self.recent_bytes -= oldest.bytes();
        if self.recent.get(&oldest.attr.ino).is_some_and(|newest| Arc::ptr_eq(newest, &oldest)) {
            self.recent.remove(&oldest.attr.ino);
        }
    }
}

#[cfg(test)]
#[path = "index_tests.rs"]
pub(super) mod tests;
