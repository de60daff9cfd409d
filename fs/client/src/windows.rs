//! What is known of where a file's bytes are: extents, a window of the file at a time, as its shard told them.
//!
//! Windows may overlap. They count as long as the file is of the version that they were told with; who asks says which
//! that is ([`Windows::find`]). Kept are at most [`EXTENTS_MAX`] extents of a file.

use std::collections::BTreeMap;
use std::sync::Arc;

use forebay_types::{Attr, ByteRange, Extent, LifetimeClass};

/// Extents kept of one file: a few MiB of memory.
const EXTENTS_MAX: usize = 65_536;

/// Extents of a part of a file, as a shard told them.
#[derive(Clone, Debug)]
pub(crate) struct KnownExtents {
    pub range: ByteRange,
    pub attr: Attr,
    pub class: LifetimeClass,
    /// In order.
    pub extents: Arc<Vec<Extent>>,
}

impl KnownExtents {
    /// Whether they answer for `range`.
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

/// See the module.
#[derive(Default)]
pub(crate) struct Windows {
    by_offset: BTreeMap<u64, KnownExtents>,
    extents: usize,
}

impl Windows {
    /// Nothing is known any more.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// What was told last of any part.
    pub fn any(&self) -> Option<&KnownExtents> {
        self.by_offset.values().next()
    }

    /// A window that answers for a range of the file in this version.
    pub fn find(&self, version: u64, range: ByteRange) -> Option<&KnownExtents> {
        let (_, nearest) = self.by_offset.range(..=range.offset).next_back()?;
        (nearest.attr.version == version && nearest.cover(range)).then_some(nearest)
    }

    /// Keeps a window; those of other versions, and all others where there are too many, are forgotten.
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
#[path = "windows_tests.rs"]
pub(crate) mod tests;
