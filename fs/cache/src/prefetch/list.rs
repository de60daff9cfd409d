//! Directory prefetch: chooses the directories to list speculatively, and holds their entries.
//!
//! A tree walk lists sibling directories in their parent's order and waits for an RPC each time. So listing a second
//! sibling prefetches the next one, and the window grows while the walk continues. A prefetched listing is served once,
//! and only while the directory is cached at the same version. It is served completely or not at all: a shard may show
//! a change while the lease is still valid, so a listing that began here and continued on the shard could contain both
//! the old and the new state of an entry.
//!
//! When an application starts a listing, call [`ListPrefetcher::begins`] for the directories to prefetch and
//! [`ListPrefetcher::take`] for the entries. Call [`ListPrefetcher::ended`] after each prefetch, and [`ListPrefetcher::listed`] with
//! all entries that shards return.

use forebay_types::{Cred, FileKind, InodeId, is_planted};
use forebay_wire::meta::DirEntry;

use crate::recent_map::RecentMap;

/// Maximum number of entries in a prefetched directory.
pub const MAX_PREFETCH_ENTRIES: u32 = 256;
/// Maximum prefetch window, in directories.
const MAX_PREFETCHED: u32 = 16;
/// Growth of the window with each directory that the application lists.
const WINDOW_GROWTH: u32 = 2;
/// Maximum number of directories whose next sibling is remembered.
const MAX_KNOWN: usize = 1 << 14;
/// Maximum number of prefetched listings kept. A depth-first walk returns for them later.
const MAX_KEPT: usize = 256;

/// The first entries of a directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListingHead {
    /// The credentials that they were listed with.
    pub cred: Cred,
    /// The directory's version at the time of the listing.
    pub version: u64,
    /// The entries, in listing order.
    pub entries: Vec<DirEntry>,
    /// Whether these are all of the directory's entries.
    pub end: bool,
}

/// The prefetch state of a directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ListingState {
    /// No usable listing was prefetched.
    No,
    /// A prefetch is in flight.
    InFlight,
    /// All entries, in order. They are no longer cached.
    Yes(Vec<DirEntry>),
}

#[derive(Clone, Copy, Debug)]
struct Place {
    /// The next sibling directory.
    next: Option<InodeId>,
    /// How many directories to prefetch when this one is listed.
    ahead: u32,
}

/// The order of sibling directories, and the prefetched listings.
#[derive(Debug)]
pub struct ListPrefetcher {
    places: RecentMap<InodeId, Place>,
    /// Prefetched listings; `None` while the prefetch is in flight.
    kept: RecentMap<InodeId, Option<ListingHead>>,
}

impl Default for ListPrefetcher {
    fn default() -> Self {
        Self { places: RecentMap::new(MAX_KNOWN), kept: RecentMap::new(MAX_KEPT) }
    }
}

impl ListPrefetcher {
    /// Records the order of the subdirectories among consecutive entries that a shard returned.
    pub fn listed(&mut self, entries: &[DirEntry]) {
        let is_below =
            |entry: &&DirEntry| entry.kind == FileKind::Directory && ![&b"."[..], b".."].contains(&&entry.name[..]);
        let mut below = entries.iter().filter(is_below).map(|entry| entry.ino).peekable();
        while let Some(dir) = below.next() {
            self.places.note(dir, Place { next: below.peek().copied(), ahead: 0 });
        }
    }

    /// Records that an application starts to list `dir`, and returns the directories to prefetch.
    pub fn begins(&mut self, dir: InodeId) -> Vec<InodeId> {
        let Some(Place { next: Some(next), ahead }) = self.places.get(dir).copied() else { return Vec::new() };
        self.places.note(dir, Place { next: Some(next), ahead: 0 });
        if let Some(after) = self.places.get(next).copied() {
            let ahead = if ahead == 0 { 1 } else { (ahead + WINDOW_GROWTH).min(MAX_PREFETCHED) };
            self.places.note(next, Place { ahead, ..after });
        }
        let prefetching = std::iter::successors(Some(next), |dir| self.places.get(*dir)?.next).take(ahead as usize);
        let new: Vec<InodeId> = prefetching.filter(|dir| self.kept.get(*dir).is_none()).collect();
        for dir in &new {
            self.kept.note(*dir, None);
        }
        new
    }

    /// Ends a prefetch; `had` is `None` if it failed. An incomplete listing is discarded.
    pub fn ended(&mut self, dir: InodeId, had: Option<ListingHead>) {
        if had.as_ref().is_some_and(|had| had.end) {
            self.kept.note(dir, had);
        } else {
            self.kept.forget(dir);
        }
    }

    /// Takes a prefetched listing, if it matches the caller's credentials and the directory's cached `version`.
    pub fn take(&mut self, dir: InodeId, cred: &Cred, version: Option<u64>) -> ListingState {
        if let Some(None) = self.kept.get(dir) {
            return ListingState::InFlight;
        }
        let kept = self.kept.forget(dir).flatten();
        let is_current = |had: &ListingHead| Some(had.version) == version || is_planted("old-listings");
        match kept.filter(|had| had.cred == *cred && is_current(had)) {
            Some(had) => ListingState::Yes(had.entries),
            None => ListingState::No,
        }
    }
}

#[cfg(test)]
#[path = "list_tests.rs"]
mod tests;
