//! Server fallback: mutations that run on the shard although they name inodes in the mirror.
//!
//! See [`DelegationCache`] for the protocol.

use forebay_meta::ShardError;
use forebay_types::{Attr, InodeId};
use forebay_wire::meta::{MetaAnswer, MetaError, MetaReply, MutateOp};

use super::{DOUBTFUL_FOR_NS, DelegationCache, FreezeGuard, Nanos};

/// The mirrors that a fallback freezes, and whether it must wait for the log.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ServerFallback {
    /// The seals to break when it ends.
    pub seals: Vec<FreezeGuard>,
    /// The log has to be sent first.
    pub send_first: bool,
}

impl DelegationCache {
    /// Starts a fallback, and freezes each mirror that contains an inode named by `op`.
    pub fn begin_fallback(&mut self, op: &MutateOp) -> ServerFallback {
        let seals: Vec<FreezeGuard> = op.inodes().into_iter().filter_map(|ino| self.seal(ino)).collect();
        // Namespace changes stay ordered across all directories.
        let is_behind = |ino: &InodeId| self.is_gone(*ino) || self.replays(ino.shard());
        let send_first = !seals.is_empty() || changes_entries(op) || op.inodes().iter().any(is_behind);
        self.spread.count(op);
        for ino in op.inodes() {
            *self.in_flight.entry(ino).or_default() += 1;
            if let Some(acquisition) = &mut self.acquisitions.in_flight {
                acquisition.touched.insert(ino);
            }
        }
        ServerFallback { seals, send_first }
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
        match op {
            MutateOp::Unlink { parent, name } => files.extend(self.find(*parent, name)),
            MutateOp::ReplaceUnchanged { old, new, .. } => files.extend(new.iter().chain([old])),
            MutateOp::Rename { parent, name, new_parent, new_name, .. } => {
                files.extend(self.find(*parent, name));
                files.extend(self.find(*new_parent, new_name));
            }
            _ => {}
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
            (MutateOp::Mkdir { name, .. }, MetaReply::Entry { ino, kind, .. })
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
