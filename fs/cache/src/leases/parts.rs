//! Split directories: maps each name to its partition, and merges the partitions' attributes.
//!
//! A cached layout never becomes wrong, because partitions are permanent and an entry that has moved to its partition
//! stays there. It therefore needs no lease. A client with an outdated layout gets a `Split` error, fetches the current
//! layout and retries on the right partition.

use std::sync::Arc;

use forebay_types::{Attr, InodeId, is_planted};
use forebay_wire::meta::Layout;
use rustc_hash::FxHashMap;

/// The known layouts of split directories.
#[derive(Default, Debug)]
pub struct PartitionMap {
    layouts: FxHashMap<InodeId, Arc<Layout>>,
    /// The directory that each partition but the first belongs to.
    homes: FxHashMap<InodeId, InodeId>,
    /// A version that each directory had after its split. An earlier one may count entries that have moved since.
    settled: FxHashMap<InodeId, u64>,
}

impl crate::Table for PartitionMap {
    fn is_empty(&self) -> bool {
        self.layouts.is_empty()
    }
}

/// Whether a name is a real entry, not `.` or `..`.
fn is_plain(name: &[u8]) -> bool {
    name != b"." && name != b".."
}

impl PartitionMap {
    /// A directory's layout, if it is known to be split.
    pub fn layout(&self, dir: InodeId) -> Option<Arc<Layout>> {
        self.layouts.get(&dir).cloned()
    }

    /// The layout of a directory with these attributes, if its partitions' attributes may simply be added to them.
    pub fn settled_layout(&self, first: &Attr) -> Option<Arc<Layout>> {
        self.settled.get(&first.ino).filter(|version| first.version >= **version).and_then(|_| self.layout(first.ino))
    }

    /// Records attributes that were requested after the directory's split was known to be complete.
    pub fn settle(&mut self, first: &Attr) {
        let version = self.settled.entry(first.ino).or_insert(first.version);
        *version = first.version.min(*version);
    }

    /// A directory's partitions, except the first.
    pub fn others(&self, dir: InodeId) -> Vec<InodeId> {
        self.layouts.get(&dir).map_or_else(Vec::new, |layout| layout.parts[1..].to_vec())
    }

    /// The partition that holds a name.
    pub fn place(&self, dir: InodeId, name: &[u8]) -> InodeId {
        match self.layouts.get(&dir).filter(|_| is_plain(name)) {
            Some(layout) => layout.parts[layout.part_of(name)],
            None => dir,
        }
    }

    /// The directory that a partition belongs to. Any other inode maps to itself.
    pub fn home(&self, ino: InodeId) -> InodeId {
        self.homes.get(&ino).copied().unwrap_or(ino)
    }

    /// Whether the cached layout shows entries still moving between partitions. `dir` may be a partition.
    pub fn is_being_split(&self, dir: InodeId) -> bool {
        self.layouts.get(&self.home(dir)).is_some_and(|layout| layout.until.is_some())
    }

    /// Caches a layout and returns the newest one known. Replies may arrive in any order.
    pub fn learn(&mut self, dir: InodeId, layout: Layout) -> Arc<Layout> {
        let layout = if is_planted("early-moves") { Layout { until: None, ..layout } } else { layout };
        self.homes.extend(layout.parts.iter().skip(1).map(|part| (*part, dir)));
        let is_older = |old: &Arc<Layout>| match (&old.until, &layout.until) {
            (None, _) => true,
            (Some(old), Some(new)) => old >= new,
            (Some(_), None) => false,
        };
        match self.layouts.get(&dir) {
            Some(old) if is_older(old) => old.clone(),
            _ => {
                let layout = Arc::new(layout);
                self.layouts.insert(dir, layout.clone());
                layout
            }
        }
    }
}

/// Merges the attributes of a directory's partitions. The merged version grows with each partition's.
pub fn merge_attrs(first: Attr, others: impl Iterator<Item = Attr>) -> Attr {
    others.fold(first, |all, part| Attr {
        size: all.size + part.size,
        nlink: all.nlink.saturating_add(part.nlink.saturating_sub(2)),
        mtime: all.mtime.max(part.mtime),
        ctime: all.ctime.max(part.ctime),
        version: all.version.wrapping_add(part.version),
        ..all
    })
}

#[cfg(test)]
#[path = "parts_tests.rs"]
mod tests;
