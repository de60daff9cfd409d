//! Where the kernel has directories in mind.
//!
//! A directory is in one place, and the kernel knows that. Where it finds one that it has somewhere else in mind, as another node has
//! moved it, it moves it too; but not while it holds directories for a rename, maybe the very one that looks for this
//! name: that ends with `ESTALE`. So it has to be told before that it may forget the old place, and this is who knows that there is one.

use bytes::Bytes;
use forebay_types::{Attr, InodeId};
use rustc_hash::FxHashMap;

/// Directories whose places are kept, in about 30 MiB. The kernel may know more; their old places it is not told of.
const MOST: usize = 1 << 16;

type Place = (InodeId, Bytes);

/// See the module.
#[derive(Default)]
pub(super) struct Places {
    /// The directory that one is in; `None` where this node's own programs may have moved it.
    of: FxHashMap<InodeId, Option<InodeId>>,
    at: FxHashMap<Place, InodeId>,
    /// Attributes that it was last found with.
    found: FxHashMap<InodeId, Attr>,
    /// How often its place was told, less what the kernel has forgotten.
    lookups: FxHashMap<InodeId, u64>,
}

impl Places {
    /// The kernel is told where a directory is; whether it may have it in mind elsewhere.
    pub fn tell(&mut self, parent: InodeId, name: &Bytes, dir: InodeId) -> bool {
        let known = self.has(dir);
        if !known && self.of.len().max(self.at.len()) >= MOST {
            return false;
        }
        *self.lookups.entry(dir).or_default() += 1;
        self.at.insert((parent, name.clone()), dir);
        self.of.insert(dir, Some(parent)).is_some_and(|before| before != Some(parent))
    }

    /// A program of this node has moved something from one name to another, or exchanged them: the kernel knows where it is now.
    pub fn moved(&mut self, from: (InodeId, &[u8]), to: (InodeId, &[u8])) {
        let [from, to] = [from, to].map(|(dir, name)| (dir, Bytes::copy_from_slice(name)));
        let (moved, other) = (self.at.remove(&from), self.at.remove(&to));
        for dir in [moved, other].into_iter().flatten() {
            self.of.entry(dir).and_modify(|place| *place = None);
        }
        self.at.extend(moved.map(|dir| (to, dir)));
    }

    /// The directory that the kernel has in mind by a name, as far as that is known.
    pub fn at(&self, parent: InodeId, name: &[u8]) -> Option<InodeId> {
        self.at.get(&(parent, Bytes::copy_from_slice(name))).copied()
    }

    /// Whether the kernel has a directory in mind.
    pub fn has(&self, dir: InodeId) -> bool {
        self.of.contains_key(&dir)
    }

    /// A directory whose place was told has these attributes.
    pub fn found(&mut self, attr: &Attr) {
        if self.has(attr.ino) {
            self.found.insert(attr.ino, *attr);
        }
    }

    /// What is left of a directory that is gone, for who is in it or has just found it: as on a local disk, it is empty and has no links.
    pub fn remains(&self, dir: InodeId) -> Option<Attr> {
        self.found.get(&dir).map(|attr| Attr { nlink: 0, size: 0, acl: false, ..*attr })
    }

    /// The kernel has forgotten so many of the times that it was told of an inode. It may have been told again since: of the new place of
    /// a directory, after it was made to forget the old one.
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
#[path = "places_tests.rs"]
mod tests;
