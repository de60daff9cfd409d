//! The leader's lease state: the lease table, the replies held until revocations finish, and the cache updates owed to
//! the originator of each change. It lives only in the shard leader's memory.
//!
//! The originator of a change keeps its leases, because its reply carries the new attributes of every leased inode that
//! the mutation changed. Directories that transaction steps changed on other shards are listed as stale in the final
//! reply, and the client invalidates them. They cannot be revoked earlier, because the originator's kernel holds them
//! locked. Its leases on files that such steps change are revoked like any other session's.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{InodeId, OpId, SessionId};
use forebay_wire::meta::{MetaError, MetaReply, MutateOp, PeerAction, TxnId};

use crate::entry::{Applied, Input};
use crate::leader::lease::{Barrier, Inode, LeaseTable};
use crate::touch::{changes_per_directory, directory_of, made_by_client};

/// Identifies a reply that is held until revocations finish.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum HeldReply {
    /// The reply to a client's mutation.
    Mutation(OpId),
    /// The reply to a transaction step, sent to the shard that requested it.
    Step(TxnId, u32),
    /// The first steps of a transaction that moves or replaces a name. Their effects must not be visible while another
    /// session caches that name, and its lock keeps it from being read again.
    Start(TxnId),
}

impl HeldReply {
    /// The reply that belongs to `input`, if any. `operation` is the mutation that applying the input was part of.
    pub fn of(input: &Input, operation: Option<OpId>) -> Option<Self> {
        match input {
            Input::Peer(step) => Some(Self::Step(step.txn, step.step)),
            _ => operation.map(Self::Mutation),
        }
    }
}

/// The leader's lease table and the replies that wait on it.
#[derive(Default, Debug)]
pub struct LeaderLeases {
    /// Which session holds which lease.
    pub table: LeaseTable,
    /// The revocations that must finish before each reply is sent, including replies to retries.
    unsettled: BTreeMap<HeldReply, Vec<Barrier>>,
    /// The inodes that each mutation changed and its own session caches, kept until the reply is acknowledged.
    own_changes: BTreeMap<OpId, BTreeSet<InodeId>>,
}

impl LeaderLeases {
    /// Creates the state for a new leadership term.
    pub fn new(table: LeaseTable) -> Self {
        Self { table, ..Self::default() }
    }

    /// Whether a reply may be sent, because all revocations that it waits for have finished. `term` is the table's term
    /// when the request was admitted.
    ///
    /// Returns [`MetaError::Busy`] if a new term has begun since, even on the same host. The old term's leases are then
    /// unknown, so the requester must retry, and the retry waits until all sessions have registered.
    pub fn can_reply(&mut self, told: HeldReply, term: u64, now_ns: u64) -> Result<bool, MetaError> {
        if term != self.table.term() {
            return Err(MetaError::Busy);
        }
        let Some(barriers) = self.unsettled.get_mut(&told) else { return Ok(true) };
        barriers.retain(|barrier| !self.table.settled(barrier, now_ns));
        let may = barriers.is_empty();
        if may {
            self.unsettled.remove(&told);
        } else {
            barriers.iter().for_each(|barrier| self.table.note_barrier(barrier));
        }
        Ok(may)
    }

    /// Returns the inodes that mutation `id` changed and its own session caches. Also drops the records of that
    /// session's mutations before `acknowledged_below`, whose replies it has received.
    pub fn take_own_changes(&mut self, id: OpId, acknowledged_below: u64) -> BTreeSet<InodeId> {
        // Keep the record until it is acknowledged: the reply may be lost and the request retried.
        let own = self.own_changes.get(&id).cloned().unwrap_or_default();
        let answered = OpId { sequence: 0, ..id }..OpId { sequence: acknowledged_below, ..id };
        let answered: Vec<OpId> = self.own_changes.range(answered).map(|(id, _)| *id).collect();
        answered.into_iter().for_each(|id| drop(self.own_changes.remove(&id)));
        own
    }

    /// Handles an applied entry. Revokes other sessions' leases on the changed inodes, holds the reply until they are
    /// released, and records which of the originator's cached inodes changed.
    pub fn applied(&mut self, input: &Input, applied: &Applied, now_ns: u64) {
        self.table.make_room(now_ns);
        if !applied.changed.is_empty() || applied.reply.is_none() {
            self.table.missed.record(input);
        }
        if let Input::Mutate(mutation) = input
            && let MutateOp::Mkdir { parent, .. } = mutation.op
        {
            self.table.note_subdirectory((mutation.fs, parent), mutation.id.session, now_ns);
        }
        if rearranges_names(input) {
            self.table.end_era();
        }
        let told = HeldReply::of(input, applied.operation);
        let is_own = |inode: &&Inode| !applied.by_anyone.contains(*inode);
        let (mut by_originator, mut by_anyone): (Vec<Inode>, _) =
            (applied.changed.iter().filter(is_own).copied().collect(), applied.by_anyone.clone());
        if !keeps_permissions(input) {
            by_originator.extend(self.table.permission_leases_on(&by_originator));
            by_anyone.extend(self.table.permission_leases_on(&by_anyone));
        }
        if let (Some(author), Some(HeldReply::Mutation(id))) = (applied.author, told) {
            let own = by_originator.iter().filter(|inode| self.table.holds(**inode, author)).map(|(_, ino)| *ino);
            let own: Vec<InodeId> = own.chain(applied.remote_dirs.iter().copied()).collect();
            if !own.is_empty() {
                self.own_changes.entry(id).or_default().extend(own);
            }
        }
        if let (Input::Mutate(mutation), None | Some(MetaReply::Logged { .. })) = (input, &applied.reply) {
            for (dir, names) in changes_per_directory(&mutation.op) {
                self.table.note_work((mutation.fs, dir), names);
            }
            // The client already has these inodes and no other session has seen them. Record its exclusive leases now,
            // so that the next session must revoke them even though the reply that grants them has not been sent yet.
            for ino in made_by_client(&mutation.op) {
                let inode = (mutation.fs, ino);
                if by_originator.contains(&inode) {
                    self.table.made(inode, mutation.id.session, now_ns);
                }
            }
        }
        for inode in &applied.changed {
            if let Input::Mutate(mutation) = input
                && let MutateOp::Commit { extents, .. } = &mutation.op
            {
                self.table.committed(*inode, mutation.id.session, extents.iter().map(|extent| extent.range), now_ns);
            } else {
                self.table.end_sharing(*inode, now_ns);
            }
        }
        self.change(by_originator, applied.author, told, now_ns);
        self.change(by_anyone, None, told, now_ns);
        if let Some(author) = applied.author {
            self.table.note_own_revocations(&applied.by_anyone, author);
        }
        if let Some((txn, dir)) = locked_directory(input, applied) {
            self.change(vec![dir], applied.author, Some(HeldReply::Start(txn)), now_ns);
        }
        if let (Some(told), Some((requester, dirs))) = (told, unchanged_directories(input, applied))
            && let Some(barrier) = self.table.looked_at(dirs, Some(requester), now_ns)
        {
            self.unsettled.entry(told).or_default().push(barrier);
        }
    }

    fn change(&mut self, changed: Vec<Inode>, author: Option<SessionId>, told: Option<HeldReply>, now_ns: u64) {
        if let (Some(barrier), Some(told)) = (self.table.changed(changed, author, now_ns), told) {
            self.unsettled.entry(told).or_default().push(barrier);
        }
    }

    /// Drops finished revocation barriers and the records of sessions that are no longer registered.
    pub fn drop_settled(&mut self, now_ns: u64) {
        let table = &self.table;
        self.own_changes.retain(|id, _| table.is_member(id.session));
        self.unsettled.retain(|_, barriers| {
            barriers.retain(|barrier| !table.settled(barrier, now_ns));
            !barriers.is_empty()
        });
    }
}

/// The transaction that an entry has started to move or replace a name, and the directory of that name.
fn locked_directory(input: &Input, applied: &Applied) -> Option<(TxnId, Inode)> {
    let Input::Mutate(m) = input else { return None };
    let (MutateOp::Rename { parent, .. } | MutateOp::ReplaceUnchanged { parent, .. }) = m.op else { return None };
    applied.effects.iter().find_map(|effect| match effect {
        crate::Effect::Send(round) if round.needs_revocations() => Some((round.txn, (m.fs, parent))),
        _ => None,
    })
}

/// The session and the directories whose contents a reply reveals without changing them: a name operation failed, or a
/// create found an existing file. Applications rely on such results (`mkdir -p` on many nodes at once), so no client
/// may still cache an older state when the reply is sent.
fn unchanged_directories(input: &Input, applied: &Applied) -> Option<(SessionId, Vec<Inode>)> {
    use MutateOp::{Create, Link, Mkdir, Rename, Rmdir, Unlink};
    let (fs, requester, dirs) = match (input, applied.reply.as_ref()?) {
        (Input::Mutate(m), MetaReply::Error(_) | MetaReply::Entry { created: false, .. }) => match m.op {
            Create { parent, .. }
            | Mkdir { parent, .. }
            | Link { parent, .. }
            | Unlink { parent, .. }
            | Rmdir { parent, .. } => (m.fs, m.id.session, vec![parent]),
            Rename { parent, new_parent, .. } => (m.fs, m.id.session, vec![parent, new_parent]),
            _ => return None,
        },
        (Input::Peer(step), MetaReply::Error(_)) => (step.fs, step.author, vec![directory_of(&step.action)?]),
        _ => return None,
    };
    Some((requester, dirs.into_iter().map(|dir| (fs, dir)).collect()))
}

/// Whether `input` is known to leave the owner, mode, ACLs and link count of every directory as they are.
fn keeps_permissions(input: &Input) -> bool {
    use MutateOp::{Accessed, AccessedAll, Create, Link, Tmpfile, Unlink};
    let Input::Mutate(mutation) = input else { return false };
    matches!(
        mutation.op,
        Create { .. } | Link { .. } | Unlink { .. } | Tmpfile { .. } | Accessed { .. } | AccessedAll { .. }
    )
}

/// Whether `input` may insert entries between existing cookies or recount a directory's entries, as splits and repairs
/// do.
fn rearranges_names(input: &Input) -> bool {
    match input {
        Input::Mutate(mutation) => matches!(mutation.op, MutateOp::Repair(_)),
        Input::Peer(step) => matches!(
            step.action,
            PeerAction::TakeNames { .. }
                | PeerAction::SetPart { .. }
                | PeerAction::GiveNames { .. }
                | PeerAction::MakePart { .. }
        ),
        _ => false,
    }
}

#[cfg(test)]
#[path = "held_replies_tests.rs"]
mod tests;
