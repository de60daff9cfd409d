//! Name prefetch: lists a directory in which applications look up many files by name.
//!
//! A lookup that misses the cache costs an RPC, which takes as long as listing hundreds of names. So after several such
//! lookups in a leased directory, the next miss first fetches a *trial* page of its entries. Hits on prefetched entries
//! earn a *credit* that pays for further pages. Each trial that does not pay doubles the misses needed for the next. A
//! change to the directory restarts the count and the listing, so a directory that keeps changing is not listed.
//!
//! Pages have no attributes, because a listing starts at the first entry, wherever the applications work, and reading a
//! file's attributes makes its writer flush. The [`StatPrefetcher`](crate::StatPrefetcher) fetches those that follow a
//! file that is used. The [`LeaseCache`](crate::LeaseCache) caches both, as for any listing.
//!
//! Only a complete listing answers for names that do not exist. It is fetched once the lookups of those, and of subdirectories,
//! have cost as much.
//!
//! A *sweep* looks up a tree's files by name, as `git status` does. Its directories may be too small for a trial. So the lookups in
//! all directories earn one more credit, which pays for listings of subtrees, with attributes.
//!
//! Call [`NamePrefetcher::missed`] when a name is not cached. If that returns a page, fetch it and call
//! [`NamePrefetcher::ended`] whatever the outcome. Call [`NamePrefetcher::found`] for each lookup that a shard answered,
//! and [`NamePrefetcher::used`] for each that the cache answered.

use forebay_types::{Attr, FileKind, InodeId, limits};
use forebay_wire::meta::{DirEntry, ReadOp, SUBTREE_ENTRIES};
use rustc_hash::FxHashSet;

use crate::recent_map::RecentMap;

/// Files that a shard must have found in a directory before the first trial.
const TRIAL_MISSES: u32 = 16;
/// Maximum number of times that this threshold doubles.
const MAX_DOUBLINGS: u32 = 6;
/// Entries in a trial page. It must reach beyond the files that were already looked up, even if those are far apart.
const TRIAL_PAGE: u32 = 1024;
/// The least credit that is worth an RPC.
const MIN_PAGE: u32 = 256;
/// The maximum credit, and so the largest page.
const MAX_PAGE: u32 = limits::DIRENTS_PER_REPLY as u32;
/// Credit earned by a hit, in entries. The RPC that it saves costs about as much as this many with their attributes.
const HIT_CREDIT: u32 = 32;
/// Maximum number of directories tracked.
const MAX_DIRECTORIES: usize = 1024;
/// Maximum number of prefetched files tracked as not used yet.
const MAX_UNUSED: usize = 1 << 16;
/// A complete listing needs this many such lookups, and one more for each [`MIN_PAGE`] entries.
const LISTING_MISSES: u64 = 8;
/// The most entries of such a listing.
const MAX_LISTING: u64 = 1 << 16;
/// A sweep's credit for a file that a shard has found, and the credit that a request needs, which it loses if it fails.
const SWEEP_MISS_CREDIT: i64 = 8;
const SWEEP_PRICE: i64 = 256;
/// A sweep ends after this long without a miss.
const SWEEP_PAUSE_NS: u64 = 1_000_000_000;
/// `.` and `..` take the first two cookies.
const BEFORE_NAMES: u64 = 2;

/// The progress of the prefetch in one directory or partition.
#[derive(Default, Debug)]
struct Scan {
    /// The directory's version that `misses` and `after` belong to.
    version: u64,
    /// Files that the shard has found since the last page.
    misses: u32,
    /// Its other lookups since the last complete listing.
    others: u64,
    /// The cookie that the next page follows, if the listing has begun and not ended.
    after: Option<u64>,
    credit: u32,
    /// Trials since the prefetch last paid.
    doublings: u32,
    in_flight: bool,
}

/// The prefetch state of recently used directories.
#[derive(Debug)]
pub struct NamePrefetcher {
    trial_misses: u32,
    max_page: u32,
    scans: RecentMap<InodeId, Scan>,
    unused: FxHashSet<InodeId>,
    /// The credit of the current sweep, in entries, and the time of its last miss.
    sweep: (i64, u64),
}

impl Default for NamePrefetcher {
    fn default() -> Self {
        Self::new(TRIAL_MISSES, MAX_PAGE)
    }
}

impl NamePrefetcher {
    /// Creates a policy that starts after `trial_misses` lookups and requests at most `max_page` entries at a time.
    pub fn new(trial_misses: u32, max_page: u32) -> Self {
        Self {
            trial_misses,
            max_page,
            scans: RecentMap::new(MAX_DIRECTORIES),
            unused: FxHashSet::default(),
            sweep: (0, 0),
        }
    }

    /// A directory's state, restarted if the directory has changed.
    fn scan(&mut self, dir: InodeId, version: u64) -> Option<&mut Scan> {
        if self.scans.get(dir).is_none() {
            self.scans.note(dir, Scan::default());
        }
        let scan = self.scans.get_mut(dir)?;
        if scan.version != version {
            (scan.version, scan.misses, scan.others, scan.after) = (version, 0, 0, None);
        }
        Some(scan)
    }

    /// Records that a shard found an entry in this version of a directory. Subdirectories start no trial, because every
    /// path lookup finds some.
    pub fn found(&mut self, dir: InodeId, version: u64, (ino, kind): (InodeId, FileKind)) {
        self.unused.remove(&ino);
        let Some(scan) = self.scan(dir, version) else { return };
        if kind == FileKind::Directory {
            scan.others += 1;
        } else {
            scan.misses = scan.misses.saturating_add(1);
            self.sweep.0 = i64::from(MAX_PAGE).min(self.sweep.0 + SWEEP_MISS_CREDIT);
        }
    }

    /// Records that a shard found no entry in this version of a directory.
    pub fn not_found(&mut self, dir: InodeId, version: u64) {
        if let Some(scan) = self.scan(dir, version) {
            scan.others += 1;
        }
    }

    /// Whether to list all of a directory or partition after a miss. If so, call [`Self::ended`] afterwards.
    pub fn lists_all(&mut self, dir: &Attr) -> bool {
        let Some(scan) = self.scan(dir.ino, dir.version) else { return false };
        let is_paid = scan.others >= LISTING_MISSES + dir.size / u64::from(MIN_PAGE);
        let lists = is_paid && !scan.in_flight && dir.size + BEFORE_NAMES <= MAX_LISTING;
        if lists {
            (scan.others, scan.in_flight) = (0, true);
        }
        lists
    }

    /// Whether to list the subtree of a directory after a miss in it, and if so, whether the subtrees that follow too. Pass the
    /// reply to [`Self::swept`].
    pub fn sweeps(&mut self, dir: &Attr, now_ns: u64) -> Option<bool> {
        let (credit, missed_at) = &mut self.sweep;
        if now_ns > std::mem::replace(missed_at, now_ns) + SWEEP_PAUSE_NS {
            *credit = 0;
        }
        if *credit < SWEEP_PRICE || dir.parts > 0 || dir.size + BEFORE_NAMES > SUBTREE_ENTRIES {
            return None;
        }
        *credit -= SWEEP_PRICE;
        Some(*credit >= SUBTREE_ENTRIES as i64)
    }

    /// Records the listings that a sweep has fetched.
    pub fn swept(&mut self, listings: &[(InodeId, Vec<DirEntry>)]) {
        let count: usize = listings.iter().map(|(_, entries)| entries.len()).sum();
        if count > 0 {
            self.sweep.0 += SWEEP_PRICE - i64::from(HIT_CREDIT).max(count as i64);
        }
        for (_, entries) in listings {
            self.note_unused(entries.get(BEFORE_NAMES as usize..).unwrap_or_default());
        }
    }

    /// Records that a name is not cached in a directory that is under a shared lease at this version. Returns the page
    /// to fetch, if any. The request works for an unsplit directory and for a partition.
    pub fn missed(&mut self, dir: InodeId, version: u64) -> Option<ReadOp> {
        let (trial_misses, max_page) = (self.trial_misses, self.max_page);
        let scan = self.scan(dir, version).filter(|scan| !scan.in_flight)?;
        let limit = if scan.after.is_some() && scan.credit >= MIN_PAGE {
            scan.credit
        } else if scan.misses >= trial_misses << scan.doublings {
            scan.doublings = (scan.doublings + 1).min(MAX_DOUBLINGS);
            TRIAL_PAGE
        } else {
            return None;
        };
        (scan.misses, scan.credit, scan.in_flight) = (0, 0, true);
        let (after, limit) = (scan.after.unwrap_or(BEFORE_NAMES), limit.min(max_page));
        Some(ReadOp::ReadPart { part: dir, after, below: u64::MAX, limit, with_attrs: false, held: false })
    }

    /// Whether a page of the directory is being fetched.
    pub fn is_in_flight(&self, dir: InodeId) -> bool {
        self.scans.get(dir).is_some_and(|scan| scan.in_flight)
    }

    /// Ends a prefetch. `page` holds the directory's version, the entries, and whether they are the last. It is `None`
    /// if the request failed or the reply granted no caching.
    pub fn ended(&mut self, dir: InodeId, page: Option<(u64, &[DirEntry], bool)>) {
        let Some(scan) = self.scans.get_mut(dir) else { return };
        (scan.in_flight, scan.after) = (false, None);
        let Some((_, entries, end)) = page.filter(|(version, ..)| *version == scan.version) else { return };
        scan.after = entries.last().map(|entry| entry.cookie).filter(|_| !end);
        self.note_unused(entries);
    }

    fn note_unused(&mut self, entries: &[DirEntry]) {
        if self.unused.len() + entries.len() > MAX_UNUSED {
            self.unused.clear();
        }
        self.unused.extend(entries.iter().map(|entry| entry.ino));
    }

    /// Records that the cache answered a lookup. Returns whether that was the first use of a prefetched entry.
    pub fn used(&mut self, dir: InodeId, ino: InodeId) -> bool {
        let is_hit = self.unused.remove(&ino);
        if is_hit {
            self.sweep.0 = i64::from(MAX_PAGE).min(self.sweep.0 + i64::from(HIT_CREDIT));
        }
        if is_hit && let Some(scan) = self.scans.get_mut(dir) {
            scan.credit = (scan.credit + HIT_CREDIT).min(MAX_PAGE);
            if scan.credit >= MIN_PAGE {
                scan.doublings = 0;
            }
        }
        is_hit
    }
}

#[cfg(test)]
#[path = "names_tests.rs"]
mod tests;
