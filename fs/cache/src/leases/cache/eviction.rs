//! Chooses the leases to evict when a client has too many: those granted longest ago. Each of the client's own changes
//! in a directory grants it again, so a directory in active use counts as recent.

use forebay_types::{FileKind, InodeId};

use super::{LeaseCache, Nanos};

/// Memory of a cached name: a slot of 56 bytes in a table that may be mostly empty, and the name's allocation.
const NAME_BYTES: usize = 320;
/// A short target of a symlink takes this many times the bytes that are counted for it.
const BYTES_PER_TARGET_BYTE: usize = 4;

/// A candidate for eviction. Older leases sort first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct EvictionCandidate {
    granted_by: u64,
    /// A file created in a directory is evicted before that directory.
    is_directory: bool,
    /// The leased inode.
    pub ino: InodeId,
}

impl LeaseCache {
    /// Keeps names, listings and symlinks' targets within about `bytes` of memory together.
    pub fn limit_names(&mut self, bytes: usize) {
        let entries = bytes / NAME_BYTES;
        self.names.limit(entries / 4, entries / 2);
        self.listings.limit = entries / 8;
        self.link_targets.limit = bytes / 8 / BYTES_PER_TARGET_BYTE;
    }

    /// Returns up to `count` of the oldest leases, oldest first, by scanning all of them. Skips shards whose leases
    /// have expired, because their leaders would not revoke them.
    pub fn oldest(&self, count: usize, now: Nanos) -> Vec<EvictionCandidate> {
        let good = self.cached_leases.iter().filter(|(ino, _)| self.is_valid(ino.shard(), now));
        let mut all: Vec<EvictionCandidate> = good
            .map(|(&ino, cached_lease)| EvictionCandidate {
                granted_by: cached_lease.granted_by,
                is_directory: cached_lease.attr.kind == FileKind::Directory,
                ino,
            })
            .collect();
        if count < all.len() {
            all.select_nth_unstable(count);
            all.truncate(count);
        }
        all.sort_unstable();
        all
    }

    /// Whether the lease still exists and has not been granted again since.
    pub fn is_old(&self, old: &EvictionCandidate) -> bool {
        self.cached_leases.get(&old.ino).is_some_and(|cached_lease| cached_lease.granted_by == old.granted_by)
    }
}
