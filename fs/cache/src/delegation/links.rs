//! Hard links, and the order of the operations on files that can have entries on several shards.
//!
//! A link or an unlink is in the log of its directory's shard, and changes its file in that file's own mirror. The batches of
//! one round are applied in any order, so a file has unacknowledged operations in only one shard's log at a time. A replay
//! can refuse a link, so a file also keeps its older names until its links are acknowledged.

use bytes::Bytes;
use forebay_types::{Cred, InodeId, ShardId};
use forebay_wire::meta::{LinkChange, MetaError, MetaReply, MutateOp, Named};

use super::{DelegationCache, LocalResult, Nanos};

/// The unacknowledged operations on a loose file, or on a file of another shard.
#[derive(Debug)]
pub(super) struct Unsent {
    /// The shard whose log has them, and the position of the last one.
    shard: ShardId,
    pub place: u64,
    /// The entries that they have linked to it.
    links: Vec<(InodeId, Bytes)>,
}

impl Unsent {
    /// Where the entry that `op` unlinks is among the links.
    fn find(&self, op: &MutateOp) -> Option<usize> {
        let MutateOp::Unlink { parent, name } = op else { return None };
        self.links.iter().rposition(|(dir, linked)| dir == parent && linked == name)
    }
}

impl DelegationCache {
    /// The file that `op` links or unlinks in a delegated directory.
    pub fn linked_file(&self, op: &MutateOp) -> Option<InodeId> {
        match op {
            MutateOp::Link { ino, parent, .. } => self.has_directory(*parent).then_some(*ino),
            MutateOp::Unlink { parent, name } => self.find(*parent, name),
            _ => None,
        }
    }

    /// [`Self::run`] for a link or an unlink of `ino`, which is on another shard than the directory. The leases of both
    /// shards must be valid.
    pub fn run_across(&mut self, ino: InodeId, cred: &Cred, op: &MutateOp, now: Nanos) -> LocalResult {
        let Some(id) = op.shard().filter(|_| self.linked_file(op) == Some(ino)) else { return LocalResult::Nothing };
        let count = self.shards.get(&id).and_then(|shard| shard.mirror.link_count_of(op));
        let Some((count, home)) = count.zip(self.shards.get(&ino.shard())) else { return LocalResult::Nothing };
        if !home.mirror.may_relink(ino, count) {
            return LocalResult::Nothing;
        }
        if home.seals > 0 {
            return LocalResult::Sealed;
        }
        // Only the operations on loose files are tracked one by one.
        if home.is_pending() && !home.mirror.is_loose(ino) {
            return LocalResult::Full;
        }
        let (logged, result) = (self.logged, self.run_with(true, Some(ino), cred, op, now));
        let at = self.newest(id).filter(|(place, ..)| *place > logged).map(|(_, done, _)| done.now);
        let Some((at, home)) = at.zip(self.shards.get_mut(&ino.shard())) else { return result };
        match home.mirror.relink(&LinkChange { ino, at, count }) {
            Ok(()) => result,
            Err(error) => LocalResult::Answer(MetaReply::Error(MetaError::Storage { reason: error.to_string() })),
        }
    }

    /// Whether the log must be sent before `op`, which refers to `inodes`, joins the log of `shard`.
    pub(super) fn must_wait(&self, shard: ShardId, op: &MutateOp, inodes: &[InodeId], named: Named) -> bool {
        let waits = |ino: &InodeId, loses_name: bool| {
            self.unsent.get(ino).is_some_and(|unsent| {
                unsent.shard != shard || loses_name && !unsent.links.is_empty() && unsent.find(op).is_none()
            })
        };
        inodes.iter().any(|ino| waits(ino, false))
            || named.moved.iter().chain(&named.victim).any(|ino| waits(ino, true))
    }

    /// Records the operation that has just been logged.
    pub(super) fn note_unsent(&mut self, shard: ShardId, op: &MutateOp, inodes: &[InodeId], named: Named) {
        for ino in inodes.iter().copied().chain(named.moved).chain(named.victim) {
            if ino.shard() != shard {
                self.gone.insert(ino, self.logged);
                self.acquisitions.touch(ino);
            } else if !self.of(ino).is_some_and(|mirror| mirror.is_loose(ino)) {
                continue;
            }
            let unsent = self.unsent.entry(ino).or_insert(Unsent { shard, place: 0, links: Vec::new() });
            unsent.place = self.logged;
            if let MutateOp::Link { parent, name, .. } = op {
                unsent.links.push((*parent, name.clone()));
            } else if let Some(at) = unsent.find(op) {
                unsent.links.swap_remove(at);
            }
        }
    }

    /// The files of other shards whose link counts a shard's unacknowledged operations change. No reply updates their
    /// cached attributes, and they must leave their mirrors if the operations may fail.
    pub fn relinked_by(&self, shard: ShardId) -> Vec<InodeId> {
        let all = self.unsent.iter().filter(|(ino, unsent)| unsent.shard == shard && ino.shard() != shard);
        all.map(|(ino, _)| *ino).collect()
    }
}
