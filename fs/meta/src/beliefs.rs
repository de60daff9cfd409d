//! What sessions may believe of a shard's inodes, with who must not be told of a change yet, and what a change's author has
//! to be told of what it believes itself. Volatile, on the shard's leader only.
//!
//! The author of a change goes on believing what it knows: its answer carries the new attributes of all that its mutation
//! has changed of it. Of what steps have changed in other shards it is only told that it knows nothing of it any more, with the
//! answer to the whole operation: it cannot be asked for a directory meanwhile, since its kernel holds it locked. Of files it
//! learns like everybody else.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{InodeId, OpId, SessionId};
use forebay_wire::meta::{MetaError, MetaReply, MutateOp, PeerAction, TxnId};

use crate::entry::{Applied, Input};
use crate::lease::{Barrier, Inode, LeaseTable};
use crate::touch::{directory_of, made_by_client, worked_in};

/// Somebody who must not be told of a change yet.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Told {
    /// Who sent the mutation.
    Mutation(OpId),
    /// The shard that asked for the step.
    Step(TxnId, u32),
}

impl Told {
    /// Who is told of an input. `operation`: the mutation that applying it belonged to.
    #[must_use]
    pub fn of(input: &Input, operation: Option<OpId>) -> Option<Self> {
        match input {
            Input::Peer(step) => Some(Self::Step(step.txn, step.step)),
            _ => operation.map(Self::Mutation),
        }
    }
}

/// See the module.
#[derive(Default, Debug)]
pub struct Beliefs {
    /// Who may believe what.
    pub table: LeaseTable,
    /// What others have to give up before these are answered, however often they ask.
    unsettled: BTreeMap<Told, Vec<Barrier>>,
    /// What a mutation has changed of what its own session believes, until it has been told of that.
    own_changes: BTreeMap<OpId, BTreeSet<InodeId>>,
}

impl Beliefs {
    /// Those of a lead that begins.
    #[must_use]
    pub fn new(table: LeaseTable) -> Self {
        Self { table, ..Self::default() }
    }

    /// Whether there is nothing any more that others must give up before this one is told of what was let go ahead in a `term` of the table.
    /// [`MetaError::Busy`] where the lead has begun anew since, though on the same host: who believed what is not known any more, so it has to be
    /// asked for again, which waits until all have introduced themselves.
    pub fn may_tell(&mut self, told: Told, term: u64, now_ns: u64) -> Result<bool, MetaError> {
        if term != self.table.term() {
            return Err(MetaError::Busy);
        }
        let Some(barriers) = self.unsettled.get_mut(&told) else { return Ok(true) };
        barriers.retain(|barrier| !self.table.settled(barrier, now_ns));
        let may = barriers.is_empty();
        if may {
            self.unsettled.remove(&told);
        }
        Ok(may)
    }

    /// What a mutation has changed of what its session believed. Those before `acknowledged_below` have been answered.
    pub fn take_own_changes(&mut self, id: OpId, acknowledged_below: u64) -> BTreeSet<InodeId> {
        // Kept until it is acknowledged: the answer may be lost, and asked for again.
        let own = self.own_changes.get(&id).cloned().unwrap_or_default();
        let answered = OpId { sequence: 0, ..id }..OpId { sequence: acknowledged_below, ..id };
        let answered: Vec<OpId> = self.own_changes.range(answered).map(|(id, _)| *id).collect();
        answered.into_iter().for_each(|id| drop(self.own_changes.remove(&id)));
        own
    }

    /// An entry was applied: others give up what they believe of what it has changed before anybody is told, and its author is
    /// told of what it believes itself.
    pub fn applied(&mut self, input: &Input, applied: &Applied, now_ns: u64) {
        if rearranges_names(input) {
            self.table.end_era();
        }
        let told = Told::of(input, applied.operation);
        let is_own = |inode: &&Inode| !applied.by_anyone.contains(*inode);
        let by_author: Vec<Inode> = applied.changed.iter().filter(is_own).copied().collect();
        if let (Some(author), Some(Told::Mutation(id))) = (applied.author, told) {
            let own = by_author.iter().filter(|inode| self.table.holds(**inode, author)).map(|(_, ino)| *ino);
            let own: Vec<InodeId> = own.chain(applied.beside.iter().copied()).collect();
            if !own.is_empty() {
                self.own_changes.entry(id).or_default().extend(own);
            }
        }
        if let (Input::Mutate(mutation), Some(MetaReply::Logged { .. })) = (input, &applied.reply) {
            for (dir, names) in worked_in(&mutation.op) {
                self.table.note_work((mutation.fs, dir), names);
            }
            // It has them already, and nobody else has seen them: whoever comes next has to ask for them, though the answer that says
            // so is still to come.
            for ino in made_by_client(&mutation.op) {
                let inode = (mutation.fs, ino);
                if by_author.contains(&inode) {
                    self.table.made(inode, mutation.id.session, now_ns);
                }
            }
        }
        self.change(by_author, applied.author, told, now_ns);
        self.change(applied.by_anyone.clone(), None, told, now_ns);
        if let (Some(told), Some((asker, dirs))) = (told, unchanged_directories(input, applied))
            && let Some(barrier) = self.table.looked_at(dirs, Some(asker), now_ns)
        {
            self.unsettled.entry(told).or_default().push(barrier);
        }
    }

    fn change(&mut self, changed: Vec<Inode>, author: Option<SessionId>, told: Option<Told>, now_ns: u64) {
        if let (Some(barrier), Some(told)) = (self.table.changed(changed, author, now_ns), told) {
            self.unsettled.entry(told).or_default().push(barrier);
        }
    }

    /// Forgets what nobody waits for any more.
    pub fn forget_settled(&mut self, now_ns: u64) {
        let table = &self.table;
        self.own_changes.retain(|id, _| table.is_member(id.session));
        self.unsettled.retain(|_, barriers| {
            barriers.retain(|barrier| !table.settled(barrier, now_ns));
            !barriers.is_empty()
        });
    }
}

/// Who hears what is in which directories without changing them: he is refused a name, or finds the file that he would have made. Programs
/// go by that (`mkdir -p` on many nodes at once), so from then on nobody may believe otherwise.
fn unchanged_directories(input: &Input, applied: &Applied) -> Option<(SessionId, Vec<Inode>)> {
    use MutateOp::{Create, Link, Mkdir, Rename, Rmdir, Unlink};
    let (fs, asker, dirs) = match (input, applied.reply.as_ref()?) {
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
    Some((asker, dirs.into_iter().map(|dir| (fs, dir)).collect()))
}

/// Whether names may get places among others, or be counted anew: where a directory is split or mended.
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
#[path = "beliefs_tests.rs"]
mod tests;
