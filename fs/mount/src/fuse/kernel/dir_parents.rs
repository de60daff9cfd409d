//! Tracks the parent that the kernel has cached for each directory.
//!
//! A directory has exactly one dentry. If a lookup finds a directory that the kernel has cached elsewhere, because
//! another node moved it, the kernel relocates the dentry. It cannot do so while it holds the rename lock, possibly for
//! the very rename that did the lookup, and fails with `ESTALE`. The mount must therefore invalidate the old dentry
//! first, and this table says whether there is one.
//!
//! That invalidation is possible without blocking from Linux 6.18.

use bytes::Bytes;
use forebay_types::{Attr, InodeId};
use rustc_hash::FxHashMap;

use crate::restart::state::{SavedDirectories, SavedDirectory};

/// Maximum number of directories tracked, about 30 MiB. The kernel may cache more; their old dentries are not
/// invalidated.
const MAX_ENTRIES: usize = 1 << 16;

type Place = (InodeId, Bytes);

/// The location, last attributes and lookup count of each directory that the kernel has cached.
#[derive(Default)]
pub(super) struct DirParents {
    /// Each directory's parent; `None` if a local application may have moved it.
    of: FxHashMap<InodeId, Option<InodeId>>,
    at: FxHashMap<Place, InodeId>,
    /// Attributes from each directory's last lookup.
    found: FxHashMap<InodeId, Attr>,
    /// Lookup count: entries sent to the kernel, minus those it has released with FORGET.
    lookups: FxHashMap<InodeId, u64>,
}

impl DirParents {
    /// Records a directory's entry sent to the kernel. Returns whether the kernel may have it under another parent.
    pub fn tell(&mut self, parent: InodeId, name: &Bytes, dir: InodeId) -> bool {
        let known = self.has(dir);
        if !known && self.of.len().max(self.at.len()) >= MAX_ENTRIES {
            return false;
        }
        *self.lookups.entry(dir).or_default() += 1;
        self.at.insert((parent, name.clone()), dir);
        self.of.insert(dir, Some(parent)).is_some_and(|before| before != Some(parent))
    }

    /// Records a local rename or exchange, after which the kernel already has the new location.
    pub fn moved(&mut self, from: (InodeId, &[u8]), to: (InodeId, &[u8])) {
        let [from, to] = [from, to].map(|(dir, name)| (dir, Bytes::copy_from_slice(name)));
        let (moved, other) = (self.at.remove(&from), self.at.remove(&to));
        for dir in [moved, other].into_iter().flatten() {
            self.of.entry(dir).and_modify(|place| *place = None);
        }
        self.at.extend(moved.map(|dir| (to, dir)));
    }

    /// The directory that the kernel has cached under this name, if known.
    pub fn at(&self, parent: InodeId, name: &[u8]) -> Option<InodeId> {
        self.at.get(&(parent, Bytes::copy_from_slice(name))).copied()
    }

    /// Whether the kernel has this directory cached.
    pub fn has(&self, dir: InodeId) -> bool {
        self.of.contains_key(&dir)
    }

    /// Records the attributes of a tracked directory.
    pub fn found(&mut self, attr: &Attr) {
        if self.has(attr.ino) {
            self.found.insert(attr.ino, *attr);
        }
    }

    /// Attributes of a removed directory, for a process that is in it or has just looked it up. As on a local
    /// filesystem, it is empty and has no links.
    pub fn remains(&self, dir: InodeId) -> Option<Attr> {
        self.found.get(&dir).map(|attr| Attr { nlink: 0, size: 0, acl: false, ..*attr })
    }

    pub fn save(&self) -> SavedDirectories {
        let known = self.of.iter().map(|(ino, parent)| SavedDirectory {
            ino: *ino,
            parent: *parent,
            lookups: self.lookups.get(ino).copied().unwrap_or(0),
            attr: self.found.get(ino).copied(),
        });
        let names = self.at.iter().map(|((parent, name), dir)| (*parent, name.clone(), *dir));
        SavedDirectories { known: known.collect(), names: names.collect() }
    }

    pub fn restore(&mut self, saved: SavedDirectories) {
        for SavedDirectory { ino, parent, lookups, attr } in saved.known {
            self.of.insert(ino, parent);
            self.lookups.insert(ino, lookups);
            self.found.extend(attr.map(|attr| (ino, attr)));
        }
        self.at.extend(saved.names.into_iter().map(|(parent, name, dir)| ((parent, name), dir)));
    }

    /// Handles FORGET by subtracting `lookups`. The count may stay positive if the directory's new location was sent
    /// after its old dentry was invalidated.
    pub fn forget(&mut self, ino: InodeId, lookups: u64) {
        if let Some(left) = self.lookups.get_mut(&ino).filter(|left| **left > lookups) {
            *left -= lookups;
            return;
        }
        self.lookups.remove(&ino);
        self.found.remove(&ino);
        if self.of.remove(&ino).is_some() && self.at.len() > 2 * self.of.len() {
            let of = &self.of;
            self.at.retain(|(parent, _), dir| of.get(dir) == Some(&Some(*parent)));
        }
    }
}

#[cfg(test)]
#[path = "dir_parents_tests.rs"]
mod tests;
