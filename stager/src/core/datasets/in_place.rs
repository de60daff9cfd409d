//! Datasets that are a path of the filesystem. Such a dataset has no directory of its own: its import counts the files
//! and sets a hold on them, and its record ends with the hold.

use forebay_types::{InodeId, Uuid};
use forebay_wire::tier::Progress;

use super::{Catalog, Dataset, Residency, overlap};
use crate::core::ids::Millis;

/// Returns the rest of a path, empty or from its `/` on, if it is at or below `top`.
pub fn below<'a>(top: &str, path: &'a str) -> Option<&'a str> {
    path.strip_prefix(top.trim_end_matches('/')).filter(|rest| rest.is_empty() || rest.starts_with('/'))
}

impl Dataset {
    /// If it is read in place: its path on the nodes, without symlinks, and its inode.
    pub fn place(&self) -> Option<(&str, InodeId)> {
        self.probed.as_ref()?.place()
    }

    /// Whether the stager may evict its data once nothing needs it.
    pub(super) fn is_spare(&self) -> bool {
        self.place().is_none() || self.is_cache
    }

    pub(super) fn overlaps(&self, path: &str) -> bool {
        self.place().is_some_and(|(own, _)| overlap(own, path))
    }

    /// Makes the next job wait for a new count, because the files may have changed.
    pub(super) fn count_again(&mut self) {
        self.imported = None;
        if !self.is_leaving() {
            self.residency = Residency::Cold;
        }
    }
}

impl Catalog {
    /// Takes the count of a path. One without cold data needs no recall, and so no place in the queue of transfers.
    pub(super) fn counted(&mut self, now: Millis, id: Uuid, count: &Progress) {
        let Some((path, _)) = self.get(id).and_then(Dataset::place) else { return };
        // A count does not show what is on warm drives, or what a link has added meanwhile.
        let is_certain =
            self.ledger.warm.space.total_bytes == 0 && !self.links.values().any(|link| overlap(link.path(), path));
        self.edit(id, |dataset| {
            (dataset.hot_bytes, dataset.verified_ms) = (count.done_bytes, Some(now));
            if let Some(probed) = &mut dataset.probed {
                (probed.files, probed.bytes) = (count.files, count.bytes);
            }
            if is_certain && count.done_bytes == count.bytes && !dataset.is_leaving() {
                dataset.residency = Residency::Hot;
            }
        });
    }

    /// Deletes the record of a path that nothing needs. What it has recalled in a link becomes that link's cache.
    pub(super) fn forget_place(&mut self, id: Uuid) {
        self.edit(id, |_| {});
        let Some(gone) = self.datasets.remove(&id) else { return };
        let Some(cache) = gone.place().and_then(|(path, _)| self.link_at(path)?.cache()) else { return };
        self.edit(cache, |cache| {
            (cache.has_data, cache.hot_bytes) = (true, cache.hot_bytes.max(gone.hot_bytes));
            (cache.used_ms, cache.uses) = (cache.used_ms.max(gone.used_ms), cache.uses.saturating_add(gone.uses));
        });
    }
}

#[cfg(test)]
#[path = "in_place_tests.rs"]
mod tests;
