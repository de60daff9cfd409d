//! Server fallback: mutations that run on the shard although they name inodes in the mirror.
//!
//! See [`DelegationCache`] for the protocol.

use std::collections::BTreeMap;

use forebay_meta::ShardError;
use forebay_meta::touch::unlinked;
use forebay_types::{Attr, InodeId};
use forebay_wire::meta::{MetaAnswer, MetaError, MetaReply, MutateOp};

use super::acquisition::ANY_FILE;
use super::{DOUBTFUL_FOR_NS, DelegationCache, FreezeGuard, Nanos};

/// The mirrors that a fallback freezes, and whether it must wait for the log.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ServerFallback {
    /// The seals to break when it ends.
    pub seals: Vec<FreezeGuard>,
    /// The log has to be sent first.
    pub send_first: bool,
    /// The [conflicting files](DelegationCache::conflicting_files), and the seals to break once they are released.
    pub files: (Vec<InodeId>, Vec<FreezeGuard>),
    /// The inodes for [`DelegationCache::over`].
    pub inodes: Vec<InodeId>,
}

impl DelegationCache {
    /// Starts a fallback, and freezes each mirror that contains an inode named by `op`.
    pub fn begin_fallback(&mut self, op: &MutateOp) -> ServerFallback {
        let seals: Vec<FreezeGuard> = op.inodes().into_iter().filter_map(|ino| self.seal(ino)).collect();
        let files = self.conflicting_files(op);
        let of_each_shard = BTreeMap::from_iter(files.iter().map(|ino| (ino.shard(), *ino)));
        let file_seals = of_each_shard.into_values().filter_map(|ino| self.seal(ino)).collect();
        // Namespace changes stay ordered across all directories.
        let is_behind = |ino: &InodeId| self.is_gone(*ino) || self.replays(ino.shard());
        let send_first = !seals.is_empty() || changes_entries(op) || op.inodes().iter().any(is_behind);
        self.count_fallback(op);
        self.acquisitions.note_fallback(op);
        let inodes = Vec::from_iter(op.inodes().into_iter().chain(self.unlinked_files(op)));
        for ino in &inodes {
            *self.in_flight.entry(*ino).or_default() += 1;
            self.acquisitions.touch(*ino);
        }
        ServerFallback { seals, send_first, files: (files, file_seals), inodes }
    }

    /// The files whose entries `op` removes or moves. In a directory that is not delegated, that can be [`ANY_FILE`].
    fn unlinked_files(&self, op: &MutateOp) -> Vec<InodeId> {
        let find = |(dir, name)| if self.has_directory(dir) { self.find(dir, name) } else { Some(ANY_FILE) };
        unlinked(op).into_iter().filter_map(find).collect()
    }

    /// Ends a mutation that names `inodes`. `certain` says whether the shard replied.
    pub fn over(&mut self, inodes: &[InodeId], certain: bool, now: Nanos) {
        self.doubtful.retain(|_, until| *until > now);
        for ino in inodes {
            if let Some(count) = self.in_flight.get_mut(ino) {
                *count -= 1;
                if *count == 0 {
                    self.in_flight.remove(ino);
                }
            }
            if !certain {
                self.doubtful.insert(*ino, now + DOUBTFUL_FOR_NS);
            }
        }
    }

    /// Files in the mirror that `op` would make stale: those it names, and those whose entry it removes, moves or
    /// replaces.
    pub fn conflicting_files(&self, op: &MutateOp) -> Vec<InodeId> {
        let mut files = op.inodes();
        files.extend(self.unlinked_files(op));
        if files.contains(&ANY_FILE) {
            files.extend(self.shards.values().flat_map(|shard| shard.mirror.loose_files()));
        }
        if let MutateOp::ReplaceUnchanged { old, new, .. } = op {
            files.extend(new.iter().chain([old]));
        }
        files.retain(|ino| self.has_file(*ino));
        files
    }

    /// Delegated directories that a mutation names.
    pub fn directories_of(&self, op: &MutateOp) -> Vec<InodeId> {
        let mut directories = op.inodes();
        directories.retain(|ino| self.has_directory(*ino));
        directories
    }

    /// Updates the frozen `directories` from the shard's reply, if there is one. Returns those whose new state is
    /// unknown, which the caller must release.
    pub fn end_fallback(
        &mut self,
        op: &MutateOp,
        answer: Option<&MetaAnswer>,
        directories: &[InodeId],
    ) -> Result<Vec<InodeId>, (InodeId, ShardError)> {
        let refused = answer.is_some_and(|answer| matches!(answer.reply, MetaReply::Error(MetaError::Posix(_))));
        let done = answer.filter(|answer| !matches!(answer.reply, MetaReply::Error(_)));
        if refused {
            return Ok(Vec::new());
        }
        let mut left = Vec::new();
        for &dir in directories {
            let grants = done.map(|answer| &answer.grants).into_iter().flatten();
            let now = grants.map(|grant| &grant.attr).find(|attr| attr.ino == dir);
            let followed = match (now, done) {
                (Some(now), Some(done)) => self.follow(op, &done.reply, now).map_err(|error| (dir, error))?,
                _ => false,
            };
            if !followed {
                left.push(dir);
            }
        }
        Ok(left)
    }

    /// Applies the shard's change of an entry to a frozen directory. Returns false if the mirror cannot reproduce it.
    fn follow(&mut self, op: &MutateOp, reply: &MetaReply, dir: &Attr) -> Result<bool, ShardError> {
        let Some(shard) = self.shards.get_mut(&dir.ino.shard()) else { return Ok(false) };
        // The client does not know the order of concurrent mutations on the shard, and so not their entries' positions.
        if shard.mirror.attr(dir.ino).is_none_or(|here| here.version + 1 != dir.version) {
            return Ok(false);
        }
        match (op, reply) {
            (MutateOp::Mkdir { name, .. } | MutateOp::Link { name, .. }, MetaReply::Entry { ino, kind, .. })
            | (MutateOp::Create { name, .. }, MetaReply::Entry { ino, kind, created: true, .. }) => {
                shard.mirror.name_made(dir, name, *ino, *kind)?;
            }
            (MutateOp::Unlink { name, .. } | MutateOp::Rmdir { name, .. }, MetaReply::Done) => {
                shard.mirror.name_removed(dir, name)?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}

/// Whether a mutation changes directory entries. Such mutations stay ordered across all directories.
fn changes_entries(op: &MutateOp) -> bool {
    matches!(
        op,
        MutateOp::Create { .. }
            | MutateOp::Mkdir { .. }
            | MutateOp::CreateTree { .. }
            | MutateOp::Unlink { .. }
            | MutateOp::Rmdir { .. }
            | MutateOp::Rename { .. }
            | MutateOp::Link { .. }
            | MutateOp::ReplaceUnchanged { .. }
    )
}

#[cfg(test)]
#[path = "fallback_tests.rs"]
mod tests;
