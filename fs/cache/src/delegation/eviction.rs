//! Eviction from mirrors that use too much memory, and the limits on all shards' mirrors and logs together.

use forebay_meta::DelegatedTree;
use forebay_types::InodeId;

use super::{DelegationCache, files_of};

/// Memory of a logged operation without its file data.
const OP_BYTES: u64 = 768;

/// Limits on all shards together.
#[derive(Clone, Copy, Debug)]
pub(super) struct Totals {
    mirror_bytes: usize,
    log_bytes: u64,
}

/// The largest limit on each of `sizes` that keeps their sum within `total`.
fn fair_share(mut sizes: Vec<usize>, total: usize) -> usize {
    sizes.sort_unstable();
    let mut left = total;
    for (index, size) in sizes.iter().enumerate() {
        let share = left / (sizes.len() - index);
        if *size > share {
            return share;
        }
        left -= size;
    }
    total
}

impl DelegationCache {
    /// Limits the rows of all mirrors together, and the memory of all unacknowledged operations. The largest mirrors
    /// are [shrunk](Self::evict) first. Operations are never dropped: further ones wait until the log is shorter.
    pub fn limit_totals(&mut self, mirror_bytes: usize, log_bytes: u64) {
        self.totals = Some(Totals { mirror_bytes, log_bytes });
    }

    /// An upper estimate, because not all of the file data is inline.
    fn log_memory_bytes(&self) -> u64 {
        self.pending() * OP_BYTES + self.unacked_bytes()
    }

    /// Whether the logs together are over their limit.
    pub(super) fn are_logs_full(&self) -> bool {
        self.totals.is_some_and(|totals| self.log_memory_bytes() > totals.log_bytes)
    }

    /// Whether the log must be sent at once: to keep it from filling up, or because mirrors shrink only afterwards.
    pub(super) fn is_short_of_memory(&self) -> bool {
        self.totals.is_some_and(|Totals { mirror_bytes, log_bytes }| {
            self.log_memory_bytes() > log_bytes / 2 || self.bytes() > mirror_bytes.saturating_add(mirror_bytes / 4)
        })
    }

    /// Shrinks mirrors that exceed `limit_bytes` or their share of the [total](Self::limit_totals), and returns the
    /// inodes to release, grouped by shard.
    ///
    /// If the log has been sent, the oldest files are reduced to their attributes until 1/4 of the limit is free. If
    /// the mirror is still over the limit, all files are released. If that does not free 1/4 either, so is the half of
    /// the directories that changed least recently, and at least one. A continuously busy mirror is left alone until it
    /// is 25% over the limit.
    pub fn evict(&mut self, limit_bytes: usize) -> Vec<InodeId> {
        let sizes = || self.shards.values().map(|shard| shard.mirror.bytes()).collect();
        let share = self.totals.map_or(usize::MAX, |totals| fair_share(sizes(), totals.mirror_bytes));
        let limit_bytes = limit_bytes.min(share);
        let (enough, far_too_much) = (limit_bytes / 4 * 3, limit_bytes.saturating_add(limit_bytes / 4));
        let mut too_many = Vec::new();
        for shard in self.shards.values_mut() {
            let is_still = !shard.is_pending() && shard.seals == 0;
            let mirror = &mut shard.mirror;
            if mirror.bytes() <= if is_still { limit_bytes } else { far_too_much } {
                continue;
            }
            while mirror.bytes() > limit_bytes && mirror.evict_former_directory() {}
            let mut files = files_of(mirror);
            files.sort_unstable();
            for ino in &files {
                if !is_still || mirror.bytes() <= enough {
                    break;
                }
                mirror.thin_out(*ino);
            }
            if mirror.bytes() <= limit_bytes {
                continue;
            }
            let without_files = mirror.bytes() - files.len() * DelegatedTree::RECORD_BYTES;
            too_many.extend(files);
            if without_files > enough {
                let mut directories: Vec<InodeId> = mirror.directories().collect();
                directories.sort_by_key(|dir| mirror.attr(*dir).map(|attr| attr.ctime));
                directories.truncate((directories.len() / 2).max(1));
                too_many.extend(directories);
            }
        }
        too_many
    }
}

#[cfg(test)]
#[path = "eviction_tests.rs"]
mod tests;
