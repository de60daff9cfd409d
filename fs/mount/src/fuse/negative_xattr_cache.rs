//! Negative cache for ACL and file capability xattrs.
//!
//! The kernel requests ACLs on every permission check that the mode bits alone do not grant, and file capabilities
//! before a first write. Almost no inode has either, and its attributes say so. The kernel has usually just received
//! those attributes, so answering from them is no staler than the rest of the same check, and saves a round trip. The
//! shard checks permissions itself in any case.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use forebay_types::{Attr, InodeId};
use rustc_hash::FxHashMap;

/// How long a cached entry is valid.
const TTL: Duration = Duration::from_secs(1);
/// Maximum number of inodes. A full cache is cleared.
const MAX_INODES: usize = 8192;

#[derive(Clone, Copy, Debug)]
struct Seen {
    at: Instant,
    acl: bool,
    capability: bool,
}

/// Which xattrs inodes lack, according to attributes recently sent to the kernel.
#[derive(Default)]
pub(super) struct NegativeXattrCache {
    seen: Mutex<FxHashMap<InodeId, Seen>>,
}

impl NegativeXattrCache {
    /// Records attributes that are being sent to the kernel.
    pub fn record_sent(&self, attr: &Attr) {
        let mut seen = self.lock();
        if seen.len() >= MAX_INODES {
            seen.clear();
        }
        seen.insert(attr.ino, Seen { at: Instant::now(), acl: attr.acl, capability: attr.capability });
    }

    /// Invalidates the inode's entry after an xattr was set or removed.
    pub fn changed(&self, ino: InodeId) {
        self.lock().remove(&ino);
    }

    /// Whether the inode is known to have no ACLs.
    pub fn lacks_lists(&self, ino: InodeId) -> bool {
        self.fresh(ino).is_some_and(|seen| !seen.acl)
    }

    /// Whether the inode is known to have no file capabilities.
    pub fn lacks_capability(&self, ino: InodeId) -> bool {
        self.fresh(ino).is_some_and(|seen| !seen.capability)
    }

    fn fresh(&self, ino: InodeId) -> Option<Seen> {
        self.lock().get(&ino).filter(|seen| seen.at.elapsed() < TTL).copied()
    }

    fn lock(&self) -> MutexGuard<'_, FxHashMap<InodeId, Seen>> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
