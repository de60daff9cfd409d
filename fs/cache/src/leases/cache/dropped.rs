//! Remembers the inodes that have lost their lease here, until the cache above the client has invalidated them too.
//!
//! The client drops a lease before that invalidation, and without one if a reply lists the inode as stale. The leader
//! still counts such a lease and revokes it. A new leader does not know it, so a registration must invalidate the inode.

use forebay_types::{InodeId, ShardId};
use forebay_wire::lease::leased_inode;
use rustc_hash::FxHashMap;

use super::LeaseCache;

/// Identifies one drop of a lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DropNumber(u64);

#[derive(Default, Debug)]
pub(super) struct Dropped {
    inodes: FxHashMap<InodeId, DropNumber>,
    count: u64,
}

impl Dropped {
    pub fn insert(&mut self, ino: InodeId) {
        // Nothing above the client is cached under a permissions lease.
        if leased_inode(ino) == ino {
            self.count += 1;
            self.inodes.insert(ino, DropNumber(self.count));
        }
    }

    /// Call when the inode has a lease again.
    pub fn remove(&mut self, ino: InodeId) {
        self.inodes.remove(&ino);
    }
}

impl LeaseCache {
    /// The inodes whose leases were dropped, and which the cache above may still have. Those that are being flushed are
    /// left out, because a registration reclaims them.
    pub fn dropped(&self) -> impl Iterator<Item = InodeId> {
        self.dropped.inodes.keys().copied().filter(|ino| !self.written_back.contains_key(ino))
    }

    /// An upper bound on the number of [`Self::dropped`] inodes.
    pub fn dropped_count(&self) -> usize {
        self.dropped.inodes.len()
    }

    /// A shard's inodes that a registration does not reclaim, and must invalidate in the cache above.
    pub fn unclaimed(&self, shard: ShardId) -> Vec<InodeId> {
        let mut all = self.shared(shard);
        all.extend(self.dropped().filter(|ino| ino.shard() == shard));
        all
    }

    /// The drop that an invalidation covers if it begins now.
    pub fn last_drop(&self, ino: InodeId) -> Option<DropNumber> {
        self.dropped.inodes.get(&ino).copied()
    }

    /// Records that the cache above has finished an invalidation that began after the drop `number`.
    pub fn invalidated_above(&mut self, ino: InodeId, number: DropNumber) {
        if self.last_drop(ino) == Some(number) {
            self.dropped.remove(ino);
        }
    }
}
