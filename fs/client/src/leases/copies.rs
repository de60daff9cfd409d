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
#[derive(Default)]
pub(crate) struct LeaseCopy(Option<Copied>);

impl Leases {
    /// [`Self::attr`] through the inode's own `copy`, which is renewed if it is outdated.
    pub fn attr_through(&self, ino: InodeId, copy: &mut LeaseCopy) -> Option<Attr> {
        let generations = (self.generations.of(ino), self.delegations.generation());
        if copy.0.is_none_or(|it| it.generations != generations || it.valid_until <= self.now()) {
            copy.0 = self.attr_and_expiry(ino).map(|(attr, valid_until)| Copied { attr, generations, valid_until });
        }
        copy.0.map(|copied| copied.attr)
    }
}

#[cfg(test)]
#[path = "copies_tests.rs"]
mod tests;
