//! Each file's copy of its leased attributes, which a reader checks without taking a node-wide lock.
//!
//! [`Leases::attr`] depends on the lease cache, the delegation cache and the time. A copy holds its result, a
//! generation of each cache and the lease's expiry. It is used only while both generations are unchanged and the expiry
//! has not come, and then it is what `attr` would return:
//!
//! * A change raises the generation while it holds its cache's lock. The lease cache does so for new attributes and
//!   every release, invalidation and registration, and the delegation cache for every access that could change it.
//! * The generations are read before the caches. A copy with the raised generation was therefore made after the change
//!   had released the lock, and a copy from before the change has the old one.
//! * A revocation is acknowledged only after the release, so a later read finds its copy outdated. Cached extents are
//!   used only at the version of these attributes, so they end with them.
//! * Every use compares the expiry with the clock. A renewal only extends a lease, so it needs to raise nothing.

use std::sync::{Mutex, MutexGuard, PoisonError};

use forebay_types::{Attr, InodeId};

use super::Leases;

#[derive(Clone, Copy)]
struct Copied {
    attr: Attr,
    /// Of the inode's lease, and of the delegation cache.
    generations: (u64, u64),
    /// By [`Leases::now`].
    valid_until: u64,
}

/// One file's copy. No other lock is taken while its lock is held.
#[derive(Default)]
pub(crate) struct LeaseCopy(Mutex<Option<Copied>>);

impl LeaseCopy {
    fn lock(&self) -> MutexGuard<'_, Option<Copied>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Leases {
    /// [`Self::attr`] through the inode's own `copy`, which is renewed if it is outdated.
    pub fn attr_through(&self, ino: InodeId, copy: &LeaseCopy) -> Option<Attr> {
        let copied = *copy.lock();
        let generations = (self.generations.of(ino), self.delegations.generation());
        if let Some(copied) = copied.filter(|it| it.generations == generations && self.now() < it.valid_until) {
            return Some(copied.attr);
        }
        let (mirrored, is_gone) = self.delegations.look(|mirrors| (mirrors.attr(ino), mirrors.is_gone(ino)));
        let (attr, valid_until) = {
            let (core, now) = (self.lock(), self.now());
            let attr = match mirrored {
                Some(attr) => core.is_valid(ino.shard(), now).then_some(attr)?,
                None if is_gone => return None,
                // A short TTL ends before the shard's leases do, so it is not copied.
                None if core.mode(ino, now).is_none() => return core.attr(ino, now).copied(),
                None => *core.attr(ino, now)?,
            };
            (attr, now + core.valid_for(ino.shard(), now))
        };
        *copy.lock() = Some(Copied { attr, generations, valid_until });
        Some(attr)
    }
}

#[cfg(test)]
#[path = "copies_tests.rs"]
mod tests;
