//! Eviction from mirrors that use too much memory.

use forebay_meta::DelegatedTree;
use forebay_types::InodeId;

use super::{DelegationCache, files_of};

impl DelegationCache {
    /// Shrinks mirrors that exceed `limit_bytes`, and returns the inodes to release, grouped by shard.
    ///
    /// If the log has been sent, the oldest files are reduced to their attributes until 1/4 of the limit is free. If
    /// the mirror is still over the limit, all files are released. If that does not free 1/4 either, so is the half of
    /// the directories that changed least recently, and at least one. A continuously busy mirror is left alone until it
    /// is 25% over the limit.
    pub fn evict(&mut self, limit_bytes: usize) -> Vec<InodeId> {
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
