//! Mirrors that take too much memory.

use forebay_meta::Mirror;
use forebay_types::InodeId;

use super::{Mirrors, files_of};

impl Mirrors {
    /// Makes room in mirrors of more than `limit_bytes`, and says what has to be given back for that, shard after shard.
    ///
    /// Where everything logged has been sent, only the records of the oldest files are kept, of as many as it takes for a quarter to be free. Where
    /// that is too much still, all files go; and where that frees no quarter either, the half of the directories that were not changed for longest, one at
    /// least. A mirror in which something is done without pause is left alone until it has a quarter too much.
    pub fn make_room(&mut self, limit_bytes: usize) -> Vec<InodeId> {
        let (enough, far_too_much) = (limit_bytes / 4 * 3, limit_bytes.saturating_add(limit_bytes / 4));
        let mut too_many = Vec::new();
        for shard in self.shards.values_mut() {
            let is_still = !shard.is_pending() && shard.seals == 0;
            let mirror = &mut shard.mirror;
            if mirror.bytes() <= if is_still { limit_bytes } else { far_too_much } {
                continue;
            }
            while mirror.bytes() > limit_bytes && mirror.forget_left() {}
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
            let without_files = mirror.bytes() - files.len() * Mirror::RECORD_BYTES;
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
