//! Operations that span shards, and their order.
//!
//! A link, unlink or rename is in the log of its directory's shard, for a rename the old one. It changes its file, and a rename its
//! new directory, in their own mirrors. The batches of one round are applied in any order, so an inode has unacknowledged
//! operations in only one shard's log at a time. A replay can refuse a link or a move. So a file keeps its other names until those
//! are acknowledged, and the old name of a moved file stays free.

use bytes::Bytes;
use forebay_types::{Cred, InodeId, ShardId};
use forebay_wire::meta::{LinkChange, MetaError, MetaReply, MutateOp, Named};

use super::{DelegationCache, LocalResult, Nanos, ShardState};

/// The unacknowledged operations on a loose file, or on an inode of another shard.
#[derive(Debug)]
pub(super) struct Unsent {
    /// The shard whose log has them, and the position of the last one.
    shard: ShardId,
    pub place: u64,
    /// The entries that they have linked to it.
    links: Vec<(InodeId, Bytes)>,
    /// Whether one of them has moved it to another shard's directory.
    is_moved: bool,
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

    /// The parent that two delegated directories have in common.
    pub fn common_parent(&self, dirs: [InodeId; 2]) -> Option<InodeId> {
        let [one, other] = dirs.map(|dir| self.of(dir)?.parent_of(dir));
        one.filter(|_| one == other)
    }

    /// [`Self::run`] from cluster level 5, for an operation that may change other shards' mirrors or move a directory.
    /// `is_valid` says whether a shard's leases are.
    pub fn run_across(
        &mut self,
        is_valid: impl Fn(ShardId) -> bool,
        cred: &Cred,
        op: &MutateOp,
        now: Nanos,
    ) -> LocalResult {
        let Some(id) = op.shard().filter(|id| is_valid(*id)) else { return LocalResult::Nothing };
        let is_held = |change: &LinkChange| {
            is_valid(change.ino.shard()) && self.of(change.ino).is_some_and(|mirror| mirror.may_relink(change))
        };
        let changes = self.shards.get(&id).and_then(|shard| shard.mirror.changes_elsewhere(cred, op));
        let Some(changes) = changes.filter(|all| all.iter().all(is_held)) else { return self.run(true, cred, op, now) };
        for &LinkChange { ino, .. } in &changes {
            match self.shards.get(&ino.shard()) {
                Some(home) if home.seals > 0 => return LocalResult::Sealed,
                Some(home) if self.may_have_untracked(home, ino) => return LocalResult::OtherLog,
                _ => {}
            }
        }
        let (logged, result) = (self.logged, self.run_with(true, true, cred, op, now));
        let Some(at) = self.newest(id).filter(|(place, ..)| *place > logged).map(|(_, done, _)| done.now) else {
            return result;
        };
        for change in changes {
            let Some(home) = self.shards.get_mut(&change.ino.shard()) else { continue };
            if let Err(error) = home.mirror.relink(&LinkChange { at, ..change }) {
                return LocalResult::Answer(MetaReply::Error(MetaError::Storage { reason: error.to_string() }));
            }
        }
        result
    }

    /// Whether an inode may have operations in its own shard's log that have no [`Unsent`].
    fn may_have_untracked(&self, home: &ShardState, ino: InodeId) -> bool {
        let is_tracked = home.mirror.is_loose(ino) || self.unsent.contains_key(&ino);
        let is_in_log = || self.last_of(ino) > 0 || home.named.values().any(|named| named.moved == Some(ino));
        // Files are too many to search the log for each.
        home.is_pending() && !is_tracked && (!home.mirror.has_directory(ino) || is_in_log())
    }

    /// Whether the log must be sent before `op`, which refers to `inodes`, joins the log of `shard`.
    pub(super) fn must_wait(&self, shard: ShardId, op: &MutateOp, inodes: &[InodeId], named: Named) -> bool {
        let waits = |ino: &InodeId, loses_name: bool| {
            self.unsent.get(ino).is_some_and(|unsent| {
                let needs_names = unsent.is_moved || !unsent.links.is_empty() && unsent.find(op).is_none();
                unsent.shard != shard || loses_name && needs_names
            })
        };
        inodes.iter().any(|ino| waits(ino, false))
            || named.moved.iter().chain(&named.victim).any(|ino| waits(ino, true))
            || !self.vacated.is_empty() && self.needs_vacated(op, named)
    }

    /// Whether `op` takes the old name of a file with an unacknowledged move, or removes its directory.
    fn needs_vacated(&self, op: &MutateOp, named: Named) -> bool {
        match op {
            MutateOp::Create { parent, name, .. }
            | MutateOp::Mkdir { parent, name, .. }
            | MutateOp::Link { parent, name, .. }
            | MutateOp::Rename { new_parent: parent, new_name: name, .. } => {
                self.vacated.contains_key(&(*parent, name.clone()))
            }
            MutateOp::Rmdir { .. } => self.vacated.keys().any(|(dir, _)| Some(*dir) == named.victim),
            _ => false,
        }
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
            let unsent =
                self.unsent.entry(ino).or_insert(Unsent { shard, place: 0, links: Vec::new(), is_moved: false });
            unsent.place = self.logged;
            if let MutateOp::Link { parent, name, .. } = op {
                unsent.links.push((*parent, name.clone()));
            } else if let Some(at) = unsent.find(op) {
                unsent.links.swap_remove(at);
            } else if let MutateOp::Rename { parent, name, new_parent, .. } = op
                && new_parent.shard() != shard
                && named.moved == Some(ino)
            {
                unsent.is_moved = true;
                self.vacated.insert((*parent, name.clone()), self.logged);
            }
        }
    }

    /// The inodes of other shards that a shard's unacknowledged operations change. No reply updates their
    /// cached attributes, and they must leave their mirrors if the operations may fail.
    pub fn relinked_by(&self, shard: ShardId) -> Vec<InodeId> {
        let all = self.unsent.iter().filter(|(ino, unsent)| unsent.shard == shard && ino.shard() != shard);
        all.map(|(ino, _)| *ino).collect()
    }
}
