//! The extent cache of a file: windows of its extent map, as the shard returned them.
//!
//! Windows may overlap. They are valid only for the file version that they came with, which the caller passes to
//! [`ExtentCache::find`]. At most [`EXTENTS_MAX`] extents are cached per file.

use std::collections::BTreeMap;
use std::sync::Arc;

use forebay_types::{Attr, ByteRange, Extent, LifetimeClass};

/// Maximum number of extents cached per file, a few MiB of memory.
const EXTENTS_MAX: usize = 65_536;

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

/// The cached windows of one file's extent map, by offset.
#[derive(Default)]
pub(crate) struct ExtentCache {
    by_offset: BTreeMap<u64, KnownExtents>,
    extents: usize,
}

impl ExtentCache {
    /// Drops all windows.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Any cached window. All have the most recently received version.
    pub fn any(&self) -> Option<&KnownExtents> {
        self.by_offset.values().next()
    }

    /// A window that covers `range` at the given file version.
    pub fn find(&self, version: u64, range: ByteRange) -> Option<&KnownExtents> {
        let (_, nearest) = self.by_offset.range(..=range.offset).next_back()?;
        (nearest.attr.version == version && nearest.cover(range)).then_some(nearest)
    }

    /// Caches a window. First drops all others if they have another version or the limit would be exceeded.
    pub fn add(&mut self, known: KnownExtents) {
        let other = self.any().is_some_and(|any| any.attr.version != known.attr.version);
        if other || self.extents + known.extents.len() > EXTENTS_MAX {
            self.clear();
        }
        self.extents += known.extents.len();
        if let Some(before) = self.by_offset.insert(known.range.offset, known) {
            self.extents -= before.extents.len();
        }
    }
}

#[cfg(test)]
#[path = "extent_cache_tests.rs"]
pub(crate) mod tests;
