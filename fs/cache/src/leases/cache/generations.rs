//! Counters that show, without the lock around a [`LeaseCache`], whether a copy of a lease is still current.
//!
//! An inode's counter rises whenever its leased attributes change or are dropped, and whenever its shard's leases may
//! end earlier than they would have. Inodes share counters, so it also rises at other times.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use forebay_types::InodeId;

use super::LeaseCache;
use crate::ByInode;

/// The generation of each inode's lease. Only its [`LeaseCache`] raises them.
#[derive(Default, Debug)]
pub struct Generations(ByInode<AtomicU64>);

impl Generations {
    /// The current generation of an inode's lease.
    pub fn of(&self, ino: InodeId) -> u64 {
        self.0.of(ino).load(SeqCst)
    }

    pub(super) fn raise(&self, ino: InodeId) {
        self.0.of(ino).fetch_add(1, SeqCst);
    }

    pub(super) fn raise_all(&self) {
        for generation in self.0.parts() {
            generation.fetch_add(1, SeqCst);
        }
    }
}

impl LeaseCache {
    /// The generations of this cache's leases.
    pub fn generations(&self) -> Arc<Generations> {
        self.generations.clone()
    }
}
