//! The dentry cache for leased directories. It is bounded and evicts the oldest entries; a miss costs an RPC.
//!
//! [Prefetched](EntrySource::Ahead) entries have a separate limit, so a listing of millions does not evict entries in use
//! in other directories. Likewise, when `ls -l` lists more than fits and looks up the evicted entries, those lookups do
//! not evict the entries it needs later.

use bytes::Bytes;
use forebay_types::InodeId;
use rustc_hash::FxHashMap;

use super::Target;

/// Limit on entries that applications used: the same as the client's limit on leased inodes.
const MAX_USED: usize = 1 << 18;
/// Limit on prefetched entries: several times the 100,000 that `find` reads before it examines any.
const MAX_PREFETCHED: usize = 1 << 19;
/// Eviction scans all entries, so it frees 1/`PART` of the capacity at a time.
const PART: usize = 4;
/// A directory's table is shrunk when its capacity exceeds `SLACK * (entries + 1)`.
const SLACK: usize = 8;

/// How an entry got into the cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EntrySource {
    /// An application looked it up or changed it.
    Used,
    /// It was prefetched with others, as in a listing.
    Ahead,
}

/// The cached entries of both kinds. An entry is in at most one of the two.
#[derive(Debug)]
pub(super) struct Names {
    used: Fifo,
    ahead: Fifo,
}

impl Default for Names {
    fn default() -> Self {
        Self::with_limits(MAX_USED, MAX_PREFETCHED)
    }
}

impl Names {
    fn with_limits(used: usize, ahead: usize) -> Self {
        Self { used: Fifo { most: used, ..Fifo::default() }, ahead: Fifo { most: ahead, ..Fifo::default() } }
    }

    /// Lowers the limits on the entries of each kind.
    pub fn limit(&mut self, used: usize, ahead: usize) {
        self.used.most = used.clamp(PART, MAX_USED);
        self.ahead.most = ahead.clamp(PART, MAX_PREFETCHED);
    }

    pub fn get(&self, dir: InodeId, name: &[u8]) -> Option<Target> {
        self.used.get(dir, name).or_else(|| self.ahead.get(dir, name))
    }

    /// Inserts an entry. It is not evicted until later entries of its kind fill 3/4 of their capacity.
    pub fn insert(&mut self, dir: InodeId, name: &Bytes, target: Target, learned: EntrySource) {
        let (own, other) = match learned {
            EntrySource::Used => (&mut self.used, &mut self.ahead),
            EntrySource::Ahead => (&mut self.ahead, &mut self.used),
        };
        other.remove(dir, name);
        own.insert(dir, name, target);
    }

    pub fn remove(&mut self, dir: InodeId, name: &[u8]) {
        self.used.remove(dir, name);
        self.ahead.remove(dir, name);
    }

    pub fn remove_directory(&mut self, dir: InodeId) {
        self.used.remove_directory(dir);
        self.ahead.remove_directory(dir);
    }
}

/// The target of each name, with its insertion sequence number.
type Table = FxHashMap<Bytes, (Target, u64)>;

/// Entries of one kind, evicted first in, first out.
#[derive(Default, Debug)]
struct Fifo {
    most: usize,
    directories: FxHashMap<InodeId, Table>,
    len: usize,
    inserted: u64,
}

impl Fifo {
    fn get(&self, dir: InodeId, name: &[u8]) -> Option<Target> {
        self.directories.get(&dir)?.get(name).map(|(target, _)| *target)
    }

    fn insert(&mut self, dir: InodeId, name: &Bytes, target: Target) {
        if self.len >= self.most {
            self.evict();
        }
        self.inserted += 1;
        let before = self.directories.entry(dir).or_default().insert(name.clone(), (target, self.inserted));
        self.len += usize::from(before.is_none());
    }

    fn evict(&mut self) {
        let last_to_go = self.inserted - (self.most - self.most / PART) as u64;
        self.directories.retain(|_, table| {
            table.retain(|_, (_, number)| *number > last_to_go);
            fit(table);
            !table.is_empty()
        });
        self.len = self.directories.values().map(Table::len).sum();
    }

    fn remove(&mut self, dir: InodeId, name: &[u8]) {
        if let Some(table) = self.directories.get_mut(&dir)
            && table.remove(name).is_some()
        {
            self.len -= 1;
            fit(table);
        }
    }

    fn remove_directory(&mut self, dir: InodeId) {
        self.len -= self.directories.remove(&dir).map_or(0, |table| table.len());
    }
}

/// Shrinks a sparse table, so that a directory that once had many entries does not keep their memory while leased.
fn fit(table: &mut Table) {
    if table.capacity() > (table.len() + 1) * SLACK {
        table.shrink_to_fit();
    }
}

#[cfg(test)]
#[path = "names_tests.rs"]
mod tests;
