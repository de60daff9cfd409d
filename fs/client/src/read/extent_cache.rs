//! The extent cache of a file: windows of its extent map, as the shard returned them.
//!
//! Windows are disjoint. They are aligned where their neighbours allow, and grow with each miss until one fills a reply,
//! so random reads of a huge file cache its map in few RPCs. They are valid only for the file version that they came
//! with, which the caller passes to [`ExtentCache::find`]. All files share one [budget](ExtentBudget).

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use forebay_types::{Attr, ByteRange, Extent, LifetimeClass, limits};

use crate::read::extent_budget::{ExtentBudget, StoredExtents};

/// The size of a file's first window, unless its extents are known to be too small for that.
const FIRST_WINDOW_BYTES: u64 = 64 << 20;
const MIN_WINDOW_BYTES: u64 = 1 << 20;
/// After this many misses, a window has 1 TiB.
const MAX_GROWTH: u32 = 7;
/// A file's only window does not count against the budget if it has at most this many extents, as after an open.
const FEW_EXTENTS: usize = 16;

/// The extents of one range of a file, as a shard returned them.
#[derive(Clone, Debug)]
pub(crate) struct KnownExtents {
    pub range: ByteRange,
    pub attr: Attr,
    pub class: LifetimeClass,
    /// Sorted by offset.
    pub extents: Arc<Vec<Extent>>,
}

impl KnownExtents {
    /// Whether this window covers `range`, up to the end of the file.
    pub fn cover(&self, range: ByteRange) -> bool {
        let end = range.end().min(self.attr.size);
        self.range.offset <= range.offset && end <= self.range.end()
    }

    /// The parts of extents that are in a range, in order.
    pub fn parts(&self, wanted: ByteRange) -> impl Iterator<Item = Extent> + '_ {
        let first = self.extents.partition_point(|extent| extent.range.end() <= wanted.offset);
        let within = self.extents[first..].iter().take_while(move |extent| extent.range.offset < wanted.end());
        within.filter_map(move |extent| extent.clip(wanted))
    }
}

struct Window {
    end: u64,
    stored: Arc<StoredExtents>,
}

/// The cached windows of one file's extent map.
#[derive(Default)]
pub(crate) struct ExtentCache {
    /// The attributes and the class that the windows came with.
    file: Option<(Attr, LifetimeClass)>,
    by_offset: BTreeMap<u64, Window>,
    /// The number of windows added for this version.
    added: u32,
    /// How many bytes of the file a full reply describes, judging by the last one; 0 if that is unknown.
    reply_bytes: u64,
    /// The locks of the windows that are being fetched, by offset.
    fetches: BTreeMap<u64, Weak<tokio::sync::Mutex<()>>>,
}

impl ExtentCache {
    /// Drops all windows.
    pub fn clear(&mut self) {
        (self.file, self.by_offset, self.added) = (None, BTreeMap::new(), 0);
    }

    /// The attributes and the class that came with the windows, if there are any.
    pub fn file(&self) -> Option<&(Attr, LifetimeClass)> {
        self.file.as_ref()
    }

    fn window_at(&self, offset: u64) -> Option<(u64, &Window)> {
        let (start, window) = self.by_offset.range(..=offset).next_back()?;
        (!window.stored.is_evicted()).then_some((*start, window))
    }

    /// Extents that cover `range` at the given file version.
    pub fn find(&self, version: u64, range: ByteRange) -> Option<KnownExtents> {
        let &(attr, class) = self.file.as_ref().filter(|(attr, _)| attr.version == version)?;
        let known = |start: u64, window: &Window| {
            Some(KnownExtents {
                range: ByteRange::between(start, window.end),
                attr,
                class,
                extents: window.stored.get()?,
            })
        };
        let (start, window) = self.by_offset.range(..=range.offset).next_back()?;
        let first = known(*start, window)?;
        if first.cover(range) {
            return Some(first);
        }
        let (mut extents, mut at, mut part) = (Vec::new(), range.offset, first);
        while part.range.end() > at {
            extents.extend(part.parts(ByteRange::between(at, range.end().min(part.range.end()))));
            at = part.range.end();
            if at >= range.end().min(attr.size) {
                let range = ByteRange::between(range.offset, at.min(range.end()));
                return Some(KnownExtents { range, attr, class, extents: Arc::new(extents) });
            }
            part = known(at, self.by_offset.get(&at)?)?;
        }
        None
    }

    /// The window to fetch for the first byte of `read` that is not cached at this version.
    pub fn plan(&mut self, version: u64, read: ByteRange) -> ByteRange {
        if self.file.is_some_and(|(attr, _)| attr.version < version) {
            self.clear();
        }
        self.by_offset.retain(|_, window| !window.stored.is_evicted());
        let (mut missing, mut gap_start) = (read.offset, 0);
        while let Some((_, before)) = self.window_at(missing) {
            gap_start = before.end;
            if before.end <= missing {
                break;
            }
            missing = before.end;
        }
        let gap_end = self.by_offset.range(missing..).map(|(start, _)| *start).find(|start| *start > missing);
        let mut size = FIRST_WINDOW_BYTES << (2 * self.added.min(MAX_GROWTH));
        if let Some(bits) = self.reply_bytes.checked_ilog2() {
            size = size.min(1 << bits).max(MIN_WINDOW_BYTES);
        }
        let aligned = ByteRange::new(missing / size * size, size);
        ByteRange::between(
            aligned.offset.max(gap_start),
            aligned.end().max(read.end()).min(gap_end.unwrap_or(u64::MAX)),
        )
    }

    /// The lock that lets one task at a time fetch a planned window.
    pub fn fetch_lock(&mut self, window: ByteRange) -> Arc<tokio::sync::Mutex<()>> {
        self.fetches.retain(|_, lock| lock.strong_count() > 0);
        let lock = self.fetches.get(&window.offset).and_then(Weak::upgrade).unwrap_or_default();
        self.fetches.insert(window.offset, Arc::downgrade(&lock));
        lock
    }

    /// Caches a window, in place of those that it overlaps or that have another version.
    pub fn add(&mut self, known: KnownExtents, budget: &ExtentBudget) {
        let KnownExtents { range, attr, class, extents } = known;
        if self.file.is_some_and(|(cached, _)| cached.version != attr.version) {
            self.clear();
        }
        self.file = Some((attr, class));
        if self.window_at(range.offset).is_some_and(|(_, window)| window.end >= range.end()) {
            return;
        }
        if extents.len() > FEW_EXTENTS {
            let described = ByteRange::between(range.offset, range.end().min(attr.size)).len;
            self.reply_bytes = (described / extents.len() as u64).saturating_mul(limits::EXTENTS_PER_MESSAGE as u64);
        }
        self.by_offset.retain(|start, window| window.end <= range.offset || range.end() <= *start);
        let is_small = self.by_offset.is_empty() && extents.len() <= FEW_EXTENTS;
        let stored = if is_small { StoredExtents::free_of_charge(extents) } else { budget.store(extents) };
        self.by_offset.insert(range.offset, Window { end: range.end(), stored });
        self.added = self.added.saturating_add(1);
    }
}

#[cfg(test)]
#[path = "extent_cache_tests.rs"]
pub(crate) mod tests;
