//! The ordinary inodes that the dataset mount shows: those on the way from its root to a job's inputs.
//!
//! ```text
//! job/<id>/in/<name> -> ../../../.forebay/datasets/<dataset>
//! .forebay/datasets/<dataset>/...
//! ```
//!
//! So an input has the same path below both mounts, and keeps the last component that its `as=` gave it.

use forebay_types::{FileKind, InodeId};
use rustc_hash::FxHashMap;

/// The place of an ordinary inode in that tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Place {
    Root,
    /// `job`
    Jobs,
    /// `job/<id>`
    View,
    /// `job/<id>/in`
    Inputs,
    /// `job/<id>/in/<name>`, a symlink.
    Input,
    /// `.forebay`
    Control,
    /// `.forebay/datasets`, whose visible entries are all frozen.
    Datasets,
}

impl Place {
    /// The place of an entry of this directory; `None` if an ordinary inode of that name is hidden.
    pub fn child(self, name: &[u8]) -> Option<Self> {
        match (self, name) {
            (Self::Root, b"job") => Some(Self::Jobs),
            (Self::Root, b".forebay") => Some(Self::Control),
            (Self::Jobs, _) => Some(Self::View),
            (Self::View, b"in") => Some(Self::Inputs),
            (Self::Inputs, _) => Some(Self::Input),
            (Self::Control, b"datasets") => Some(Self::Datasets),
            _ => None,
        }
    }

    /// The only kind of inode that is shown in this place.
    pub fn kind(self) -> FileKind {
        if self == Self::Input { FileKind::Symlink } else { FileKind::Directory }
    }
}

/// The ordinary inodes that the kernel holds, each with its place and its lookup count.
#[derive(Default)]
pub(super) struct Places(FxHashMap<InodeId, (Place, u64)>);

impl Places {
    /// The place of an inode; `None` for a frozen one.
    pub fn of(&self, ino: InodeId) -> Option<Place> {
        if ino == InodeId::ROOT { Some(Place::Root) } else { self.0.get(&ino).map(|(place, _)| *place) }
    }

    /// Counts a successful lookup.
    pub fn looked_up(&mut self, ino: InodeId, place: Place) {
        let entry = self.0.entry(ino).or_insert((place, 0));
        *entry = (place, entry.1 + 1);
    }

    /// Counts the kernel's FORGET.
    pub fn forget(&mut self, ino: InodeId, lookups: u64) {
        let Some((_, count)) = self.0.get_mut(&ino) else { return };
        *count = count.saturating_sub(lookups);
        if *count == 0 {
            self.0.remove(&ino);
        }
    }
}

#[cfg(test)]
#[path = "paths_tests.rs"]
mod tests;
