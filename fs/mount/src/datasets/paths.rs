//! The nodes of the dataset mount that lead from its root to a job's inputs.
//!
//! ```text
//! job/<id>/in/<name>/...              the dataset that the view's symlink names
//! .forebay/inputs/<dataset>/<name>    likewise, at a path that does not depend on the job
//! .forebay/datasets/<dataset>/...
//! ro/...                              the same tree again, on which the read-only mount sits
//! ```
//!
//! So an input has the same path below both mounts, and keeps the last component that its `as=` gave it. The kernel
//! allows a directory only one name, so a dataset's directories get a node id for each path. Its files do not, and
//! so all jobs share their cached pages.

use bytes::Bytes;
use forebay_fuse::abi::NodeId;
use forebay_types::{FileKind, InodeId};
use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};

use crate::fuse::convert;
use crate::restart::state::{SavedPlace, SavedPlaces};
use crate::takeover::{Note, notes};

/// The directory of the dataset mount on which the read-only mount sits.
pub(crate) const READ_ONLY: &str = "ro";
/// Set in the node ids that are not inode numbers.
const ALLOCATED: u64 = 1 << 63;

/// The place of a node in that tree.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) enum Place {
    Root,
    /// `job`
    Jobs,
    /// `job/<id>`
    View,
    /// `job/<id>/in`, or `.forebay/inputs/<dataset>`
    Inputs,
    /// `job/<id>/in/<name>`, while it is shown as a symlink because it leads to no frozen dataset.
    Input,
    /// A frozen directory at or below `job/<id>/in/<name>`.
    Frozen,
    /// `.forebay`
    Control,
    /// `.forebay/datasets`, whose visible entries are all frozen.
    Datasets,
    /// `.forebay/inputs`
    Versions,
}

impl Place {
    /// The place of an entry of this directory; `None` if an ordinary inode of that name is hidden.
    pub fn child(self, name: &[u8]) -> Option<Self> {
        match (self, name) {
            (Self::Root, b"job") => Some(Self::Jobs),
            (Self::Root, b".forebay") => Some(Self::Control),
            (Self::Jobs, _) => Some(Self::View),
            (Self::View, b"in") | (Self::Versions, _) => Some(Self::Inputs),
            (Self::Inputs, _) => Some(Self::Input),
            (Self::Control, b"datasets") => Some(Self::Datasets),
            (Self::Control, b"inputs") => Some(Self::Versions),
            _ => None,
        }
    }

    /// The only kind of inode that is shown in this place.
    pub fn kind(self) -> FileKind {
        if self == Self::Input { FileKind::Symlink } else { FileKind::Directory }
    }
}

/// A node's parent, name and inode.
type Path = (u64, Bytes, InodeId);

struct Node {
    path: Path,
    place: Place,
    lookups: u64,
    note: Option<forebay_direct::Record>,
}

impl Node {
    fn save(&self, node: u64) -> SavedPlace {
        SavedPlace { node, path: self.path.clone(), place: self.place, lookups: self.lookups }
    }

    fn set_lookups(&mut self, (node, is_read_only): (u64, bool), lookups: u64) {
        self.lookups = lookups;
        self.note = notes::keep(|| Note::Place { is_read_only, place: self.save(node) });
    }
}

/// The nodes with allocated ids that the kernel holds.
#[derive(Default)]
pub(super) struct Places {
    nodes: FxHashMap<u64, Node>,
    ids: FxHashMap<Path, u64>,
    allocated: u64,
    is_read_only: bool,
}

impl Places {
    pub fn new(is_read_only: bool) -> Self {
        Self { is_read_only, ..Self::default() }
    }

    /// The inode and the place of a node. A frozen inode whose number is its node id has no place.
    pub fn of(&self, node: NodeId) -> (InodeId, Option<Place>) {
        match self.nodes.get(&node.0) {
            Some(known) => (known.path.2, Some(known.place)),
            None if node == NodeId::ROOT => (InodeId::ROOT, Some(Place::Root)),
            None => (convert::inode(node), None),
        }
    }

    /// Counts a successful lookup, and returns the node's id.
    pub fn looked_up(&mut self, parent: NodeId, name: &[u8], ino: InodeId, place: Place) -> NodeId {
        // A copy, because the name is a slice of the kernel's request.
        let path = (parent.0, Bytes::copy_from_slice(name), ino);
        let id = *self.ids.entry(path.clone()).or_insert_with(|| {
            self.allocated += 1;
            ALLOCATED | self.allocated
        });
        let node = self.nodes.entry(id).or_insert(Node { path, place, lookups: 0, note: None });
        node.set_lookups((id, self.is_read_only), node.lookups + 1);
        NodeId(id)
    }

    pub fn save(&self) -> SavedPlaces {
        SavedPlaces { allocated: self.allocated, nodes: self.nodes.iter().map(|(id, node)| node.save(*id)).collect() }
    }

    pub fn restore(&mut self, saved: SavedPlaces) {
        self.allocated = saved.nodes.iter().map(|it| it.node & !ALLOCATED).fold(saved.allocated, u64::max);
        for SavedPlace { node: id, path, place, lookups } in saved.nodes {
            self.ids.insert(path.clone(), id);
            let node = self.nodes.entry(id).or_insert(Node { path, place, lookups, note: None });
            node.set_lookups((id, self.is_read_only), lookups);
        }
    }

    /// Counts the kernel's FORGET.
    pub fn forget(&mut self, node: NodeId, lookups: u64) {
        let Some(known) = self.nodes.get_mut(&node.0) else { return };
        if let left @ 1.. = known.lookups.saturating_sub(lookups) {
            known.set_lookups((node.0, self.is_read_only), left);
        } else {
            self.ids.remove(&known.path);
            self.nodes.remove(&node.0);
        }
    }
}

#[cfg(test)]
#[path = "paths_tests.rs"]
mod tests;
