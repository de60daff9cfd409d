//! Complete listings of directories and targets of symlinks, which are kept while their leases last.

use std::sync::Arc;

use bytes::Bytes;
use forebay_meta::is_entry_name;
use forebay_types::{Cred, FileKind, InodeId, LeaseMode};
use forebay_wire::meta::DirEntry;
use forebay_wire::meta::split::part_of;
use rustc_hash::FxHashMap;

use super::{LeaseCache, Nanos, Target};

/// Limits on the entries of all listings, and on the bytes of all targets.
const MAX_ENTRIES: usize = 1 << 17;
const MAX_TARGET_BYTES: usize = 4 << 20;
/// Once this many directories are in doubt, all are.
const MAX_IN_DOUBT: usize = 1 << 16;

/// All entries of a directory, or of one of its partitions.
#[derive(Debug)]
pub struct Listing {
    /// The shard has allowed this caller to read them.
    cred: Cred,
    version: u64,
    /// Sorted by name, each with its cookie.
    entries: Vec<(Bytes, InodeId, FileKind, u64)>,
}

impl Listing {
    /// Takes the entries that a shard has listed for a caller, at this version of their directory.
    pub fn new(cred: Cred, version: u64, entries: &[DirEntry]) -> Self {
        let mut entries = Vec::from_iter(entries.iter().map(|it| (it.name.clone(), it.ino, it.kind, it.cookie)));
        entries.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        Self { cred, version, entries }
    }

    /// The entries in the shard's order, without attributes.
    pub fn entries(&self) -> Vec<DirEntry> {
        let entry = |(name, ino, kind, cookie)| DirEntry { name, ino, kind, cookie, attr: None };
        let mut entries = Vec::from_iter(self.entries.iter().cloned().map(entry));
        entries.sort_unstable_by_key(|entry| entry.cookie);
        entries
    }
}

/// Values with sizes. When it is full, it drops the older half.
#[derive(Debug)]
pub(super) struct Bounded<T> {
    newer: FxHashMap<InodeId, T>,
    older: FxHashMap<InodeId, T>,
    added: usize,
    /// Applies if it is lower than the limit that comes with a value.
    pub limit: usize,
}

impl<T> Default for Bounded<T> {
    fn default() -> Self {
        Self { newer: FxHashMap::default(), older: FxHashMap::default(), added: 0, limit: usize::MAX }
    }
}

impl<T> Bounded<T> {
    fn insert(&mut self, ino: InodeId, size: usize, limit: usize, value: T) {
        if self.added + size > limit.min(self.limit) / 2 {
            (self.older, self.added) = (std::mem::take(&mut self.newer), 0);
        }
        self.added += size;
        self.newer.insert(ino, value);
    }

    fn get(&self, ino: InodeId) -> Option<&T> {
        self.newer.get(&ino).or_else(|| self.older.get(&ino))
    }

    pub fn remove(&mut self, ino: InodeId) {
        self.newer.remove(&ino);
        self.older.remove(&ino);
    }
}

impl LeaseCache {
    /// Caches a listing, unless this client is changing the directory.
    pub fn learn_listing(&mut self, dir: InodeId, listing: Listing) {
        let is_current = self
            .cached_leases
            .get(&dir)
            .is_some_and(|lease| (lease.mode, lease.attr.version) == (LeaseMode::Shared, listing.version));
        let is_in_doubt = self.in_doubt.contains(&dir) || self.in_doubt.len() == MAX_IN_DOUBT;
        if is_current && !is_in_doubt && self.pending_changes.keys().all(|(changed, _)| *changed != dir) {
            self.listings.insert(dir, listing.entries.len(), MAX_ENTRIES, Arc::new(listing));
        }
    }

    /// Stops caching a directory's listing, because a change that got no reply may still apply. A leader does not revoke
    /// a client's lease for that client's own change.
    pub fn doubt_listing(&mut self, dir: InodeId) {
        self.listings.remove(dir);
        if self.in_doubt.len() < MAX_IN_DOUBT {
            self.in_doubt.insert(dir);
        }
    }

    /// A valid listing, and the number of partitions if it is the first of several.
    fn valid_listing(&self, dir: InodeId, now: Nanos) -> Option<(&Arc<Listing>, usize)> {
        let lease = self.valid_lease(dir, now).filter(|lease| lease.mode == LeaseMode::Shared)?;
        let listing = self.listings.get(dir).filter(|listing| listing.version == lease.attr.version)?;
        Some((listing, lease.attr.parts.into()))
    }

    /// A directory's cached listing, if it is valid and was made for this caller.
    pub fn listing(&self, dir: InodeId, cred: &Cred, now: Nanos) -> Option<Arc<Listing>> {
        let (listing, parts) = self.valid_listing(dir, now)?;
        (parts == 0 && listing.cred == *cred).then(|| listing.clone())
    }

    /// What a cached listing says about a name. Invalid names get their errors from the shard.
    pub(super) fn listed_name(&self, dir: InodeId, name: &[u8], now: Nanos) -> Option<Target> {
        let (listing, parts) = self.valid_listing(dir, now)?;
        // The caller may not know the layout.
        if !is_entry_name(name) || parts > 0 && part_of(name, parts) != 0 {
            return None;
        }
        let entries = &listing.entries;
        Some(entries.binary_search_by(|entry| entry.0[..].cmp(name)).ok().map(|at| (entries[at].1, entries[at].2)))
    }

    /// Caches the target of a leased symlink. It never changes.
    pub fn learn_link_target(&mut self, ino: InodeId, target: &[u8]) {
        if self.cached_leases.contains_key(&ino) {
            self.link_targets.insert(
                ino,
                size_of::<Bytes>() + target.len(),
                MAX_TARGET_BYTES,
                Bytes::copy_from_slice(target),
            );
        }
    }

    /// A symlink's cached target, if its lease is valid.
    pub fn link_target(&self, ino: InodeId, now: Nanos) -> Option<Bytes> {
        self.valid_lease(ino, now).and(self.link_targets.get(ino)).cloned()
    }
}
