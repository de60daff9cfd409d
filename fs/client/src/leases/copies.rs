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

/// One file's copy. It is renewed under the file's lock, so no file may be waited for under the lock of either cache.
#[derive(Clone, Copy, Default)]
pub(crate) struct LeaseCopy(Option<Copied>);

impl Leases {
    fn generations_of(&self, ino: InodeId) -> (u64, u64) {
        (self.generations.of(ino), self.delegations.generation())
    }

    /// Whether the inode's own `copy` has what [`Self::attr`] would return.
    pub fn is_current(&self, ino: InodeId, copy: &LeaseCopy) -> bool {
        copy.0.is_some_and(|it| it.generations == self.generations_of(ino) && self.now() < it.valid_until)
    }

    /// [`Self::attr`] through the inode's own `copy`, which is renewed if it is outdated.
    pub fn attr_through(&self, ino: InodeId, copy: &mut LeaseCopy) -> Option<Attr> {
        if !self.is_current(ino, copy) {
            let generations = self.generations_of(ino);
            copy.0 = self.attr_and_expiry(ino).map(|(attr, valid_until)| Copied { attr, generations, valid_until });
        }
        copy.0.map(|copied| copied.attr)
    }

    /// [`Self::attr_and_expiry`] in the same way. A renewal of the lease outdates the copy too.
    pub fn attr_and_expiry_through(&self, ino: InodeId, copy: &mut LeaseCopy) -> Option<(Attr, u64)> {
        copy.0.take_if(|it| it.valid_until < self.expiry(ino.shard()).load(std::sync::atomic::Ordering::SeqCst));
        self.attr_through(ino, copy).zip(copy.0.map(|it| it.valid_until))
    }
}

#[cfg(test)]
#[path = "copies_tests.rs"]
mod tests;
