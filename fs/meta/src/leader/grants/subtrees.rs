//! Grants the leases on a subtree. The client may never use them, so no other session's lease is revoked for them.

use forebay_env::Kv;
use forebay_types::{InodeId, Timestamp};
use forebay_wire::meta::{DelegatedDirectory, DirEntry};

use super::{GrantBuilder, moving_inodes};
use crate::error::ShardError;
use crate::namespace::name::is_entry_name;

impl<K: Kv> GrantBuilder<'_, K> {
    fn is_complete(&self, ino: InodeId) -> bool {
        self.table.is_complete((self.fs, ino), self.to, self.now)
    }

    /// The entries' attributes travel in their grants alone.
    pub(super) fn for_listings(&mut self, listings: &mut Vec<(InodeId, Vec<DirEntry>)>) -> Result<(), ShardError> {
        for (dir, mut entries) in std::mem::take(listings) {
            if !self.is_complete(dir) || !self.shared_as(dir, None)? {
                continue;
            }
            for entry in &mut entries {
                if let Some(attr) = entry.attr.take().filter(|_| is_entry_name(&entry.name))
                    && self.is_complete(entry.ino)
                {
                    self.shared_as(entry.ino, Some(&attr))?;
                }
            }
            listings.push((dir, entries));
        }
        Ok(())
    }

    pub(super) fn for_delegations(
        &mut self,
        directories: &mut Vec<DelegatedDirectory>,
        wall: Timestamp,
    ) -> Result<(), ShardError> {
        for mut directory in std::mem::take(directories) {
            let parent = self.shard.may_delegate(self.fs, directory.dir);
            let moving = parent.map(|parent| moving_inodes(self.shard, self.table, self.fs, Some(parent)));
            let is_at_rest = moving.is_ok_and(|moving| !moving.contains(&directory.dir));
            // A directory that the session already holds may have unsent changes.
            if is_at_rest && self.is_complete(directory.dir) && self.exclusive_or_nothing(directory.dir)? {
                (directory.delegated.now, directory.delegated.era) = (wall, self.table.era());
                directory.files.retain(|(ino, _)| self.is_complete(*ino));
                self.for_adoption(&mut directory.files)?;
                directories.push(directory);
            }
        }
        Ok(())
    }
}
