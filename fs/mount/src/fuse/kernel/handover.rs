//! Empties the kernel's caches before a [restart](crate::restart), because the next program starts without leases.
//!
//! It could invalidate them itself, but only while every request waits, and a large cache takes seconds.

use std::sync::atomic::Ordering;
use std::sync::{Mutex, OnceLock};
use std::time::Instant;

use forebay_client::InvalidationListener;
use forebay_types::InodeId;
use futures::StreamExt;
use futures::future::join_all;
use rustc_hash::FxHashSet;

use super::{Kernel, lock};
use crate::restart::state::SavedDirectories;

/// Inodes that are invalidated concurrently.
const AT_ONCE: usize = 256;

/// The most files that are known to have none of a killed daemon's pages. A full table is cleared.
const MAX_CLEAN_FILES: usize = 1 << 18;

/// After a [takeover](crate::takeover), any closed file may have pages that were valid under the killed daemon's leases. Its
/// opens drop its pages until one of them has certainly returned.
#[derive(Default)]
pub(in crate::fuse) struct UnknownPages(OnceLock<Mutex<FxHashSet<InodeId>>>);

impl UnknownPages {
    pub fn begin(&self) {
        self.0.get_or_init(Mutex::default);
    }

    pub fn exist(&self) -> bool {
        self.0.get().is_some()
    }

    pub fn may_have(&self, ino: InodeId) -> bool {
        self.0.get().is_some_and(|clean| !lock(clean).contains(&ino))
    }

    /// Handles RELEASE.
    pub fn released(&self, ino: InodeId) {
        if let Some(mut clean) = self.0.get().map(lock) {
            if clean.len() >= MAX_CLEAN_FILES {
                clean.clear();
            }
            clean.insert(ino);
        }
    }
}

/// The kernel gets no timeouts until this is dropped, and the files whose pages it uses are recorded.
pub(in crate::fuse) struct Uncached<'a>(&'a Kernel);

impl Drop for Uncached<'_> {
    fn drop(&mut self) {
        self.0.pages.record_use(false);
        self.0.is_caching_stopped.store(false, Ordering::SeqCst);
    }
}

impl Kernel {
    /// Returns when the kernel has no valid dentry or attribute, and pages only of [recently used
    /// files](super::Pages::recently_used).
    pub async fn stop_caching(&self) -> Uncached<'_> {
        let uncached = Uncached(self);
        self.is_caching_stopped.store(true, Ordering::SeqCst);
        self.pages.record_use(true);
        self.replies_in_flight.until_arrived().await;
        futures::stream::iter(self.fs.leased_inodes()).for_each_concurrent(AT_ONCE, |ino| self.forget(ino)).await;
        // A rename carries a dentry's timeout to another name, so one round may not be enough.
        loop {
            let (long_lived, short_end) = lock(&self.dentry_expiry).unexpired(Instant::now());
            if long_lived.is_empty() && short_end.is_none() {
                return uncached;
            }
            join_all(long_lived.into_iter().map(|(dir, names)| self.expire(dir, names))).await;
            if let Some(end) = short_end {
                tokio::time::sleep_until(end.into()).await;
            }
        }
    }

    pub fn save_directories(&self) -> SavedDirectories {
        lock(&self.dir_parents).save()
    }

    pub fn restore_directories(&self, saved: SavedDirectories) {
        lock(&self.dir_parents).restore(saved);
    }
}
