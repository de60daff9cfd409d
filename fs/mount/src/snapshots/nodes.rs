//! Node ids and inode numbers below `.snapshots`.
//!
//! Node ids have the top bit set, which no live inode has. The id of a node is made of its snapshot and its inode, so a
//! file handle works on any mount. Where those two do not fit, the id is a count that only this mount knows.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use forebay_direct::Record;
use forebay_fuse::abi::NodeId;
use forebay_types::{FsId, InodeId};

use crate::restart::state::SavedSnapshotNode;
use crate::takeover::{Note, notes};

const TOP_BIT: u64 = 1 << 63;
/// The node of `.snapshots` itself, and its inode number. It is not in the table.
pub(super) const DIRECTORY_NODE: NodeId = NodeId(TOP_BIT);

/// Marks a node id that has the snapshot's number above [`INODE_BITS`] bits of the inode.
const STABLE_BIT: u64 = 1 << 62;
const INODE_BITS: u32 = 40;

/// An inode of a snapshot.
type Key = (FsId, InodeId);

fn stable_node((snapshot, ino): Key) -> Option<NodeId> {
    let number = u64::from(snapshot.0.checked_sub(FsId::FIRST_SNAPSHOT.0)?);
    let fits = number < STABLE_BIT >> INODE_BITS && ino.0 < 1 << INODE_BITS;
    fits.then_some(NodeId(TOP_BIT | STABLE_BIT | number << INODE_BITS | ino.0))
}

/// The inode that a node id names by itself, if it does.
pub(super) fn key_of(node: NodeId) -> Option<Key> {
    let number = (node.0 & (STABLE_BIT - 1)) >> INODE_BITS;
    let key = (FsId(FsId::FIRST_SNAPSHOT.0 + number as u32), InodeId(node.0 & ((1 << INODE_BITS) - 1)));
    (stable_node(key) == Some(node)).then_some(key)
}

/// Whether a node is `.snapshots` or below it.
pub(super) fn is_snapshot_node(node: NodeId) -> bool {
    node.0 & TOP_BIT != 0
}

/// The `st_ino` of a snapshot's inode. It differs from the live file's, and is the same on every node.
pub(super) fn shown_number(snapshot: FsId, ino: InodeId) -> u64 {
    let mixed = u64::from(snapshot.0).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    TOP_BIT | (ino.0 ^ (mixed >> 1))
}

/// The number under which an inode's shard keeps its locks. No live inode has it.
pub(super) fn lock_number(snapshot: FsId, ino: InodeId) -> InodeId {
    InodeId::new(ino.shard(), InodeId(shown_number(snapshot, ino)).counter())
}

struct Slot<T> {
    key: Key,
    lookups: u64,
    value: T,
    note: Option<Record>,
}

impl<T> Slot<T> {
    fn set_lookups(&mut self, node: NodeId, lookups: u64) {
        let (snapshot, ino) = self.key;
        self.lookups = lookups;
        // A successor then asks the shard for extended attributes.
        let saved = SavedSnapshotNode { node: node.0, snapshot, ino, lookups, has_xattrs: true };
        self.note = notes::keep(|| Note::SnapshotNode(saved));
    }
}

/// The nodes that the kernel knows, each with a value.
pub(super) struct Nodes<T> {
    slots: HashMap<NodeId, Slot<T>>,
    ids: HashMap<Key, NodeId>,
    /// The last id that was counted.
    pub last: u64,
}

impl<T> Nodes<T> {
    pub fn new() -> Self {
        Self { slots: HashMap::new(), ids: HashMap::new(), last: 0 }
    }

    pub fn get(&self, node: NodeId) -> Option<&T> {
        self.slots.get(&node).map(|slot| &slot.value)
    }

    pub fn find(&self, key: Key) -> Option<&T> {
        self.get(*self.ids.get(&key)?)
    }

    /// Counts a lookup of an inode and returns its node. A known node keeps its value.
    pub fn look_up(&mut self, key: Key, value: T) -> NodeId {
        let node = *self.ids.entry(key).or_insert_with(|| {
            stable_node(key).unwrap_or_else(|| {
                self.last += 1;
                NodeId(TOP_BIT | self.last)
            })
        });
        let slot = self.slots.entry(node).or_insert(Slot { key, lookups: 0, value, note: None });
        slot.set_lookups(node, slot.lookups + 1);
        node
    }

    /// Each node with its inode, its count of lookups and its value.
    pub fn all(&self) -> impl Iterator<Item = (NodeId, Key, u64, &T)> {
        self.slots.iter().map(|(node, slot)| (*node, slot.key, slot.lookups, &slot.value))
    }

    /// Adds an item of another table's [`Self::all`].
    pub fn inherit(&mut self, node: NodeId, key: Key, lookups: u64, value: T) {
        self.ids.insert(key, node);
        self.last = self.last.max(if key_of(node).is_some() { 0 } else { node.0 & !TOP_BIT });
        self.slots.entry(node).or_insert(Slot { key, lookups, value, note: None }).set_lookups(node, lookups);
    }

    /// Ends some lookups of a node. Removes it and returns its value if none is left.
    pub fn forget(&mut self, node: NodeId, lookups: u64) -> Option<T> {
        let Entry::Occupied(mut slot) = self.slots.entry(node) else { return None };
        if let left @ 1.. = slot.get().lookups.saturating_sub(lookups) {
            slot.get_mut().set_lookups(node, left);
            return None;
        }
        let Slot { key, value, .. } = slot.remove();
        self.ids.remove(&key);
        Some(value)
    }
}

#[cfg(test)]
#[path = "nodes_tests.rs"]
mod tests;
