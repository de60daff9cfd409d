//! The reads that precede a rename step. They check ownership for sticky directories, that the caller may move each
//! directory, and that no directory becomes its own ancestor ([`crate::namespace::tree`]).
//!
//! Each shard returns as much of the path to the root as it stores. Where the path leaves a shard, the parent's shards
//! are asked whether the child is marked as moving. The child's move may have finished between those two reads, so at
//! the end each such child's parent is read again.

use std::collections::{BTreeSet, VecDeque};

use forebay_types::{Cred, Errno, InodeId, ShardId};
use forebay_wire::meta::{DirMove, Look, MetaError, MetaReply, PeerAction, ReadOp, TxnId};

use crate::txn::{Round, peer};

/// One pending read.
#[derive(Clone, Copy, Debug)]
enum PendingRead {
    /// The owner of an inode.
    Owner(InodeId),
    /// Whether a directory may be moved at all.
    Movable(DirMove),
    /// The path upwards from `dir`, which the walk reached from `child`.
    Way { moved: InodeId, dir: InodeId, child: Option<InodeId> },
    /// Whether `child` is marked as moving in a partition of its parent.
    Part { part: InodeId, child: InodeId },
    /// Whether `child` is still in `dir`.
    Still { dir: InodeId, child: InodeId },
}

/// The state of the reads before one round.
#[derive(Clone, Debug)]
pub(super) struct RenameChecks {
    txn: TxnId,
    cred: Cred,
    /// Pending reads; the first is in flight.
    questions: VecDeque<PendingRead>,
    /// Pairs of a moving directory and one of its future ancestors.
    below: BTreeSet<(InodeId, InodeId)>,
}

/// The checks carried by the first step of a round, if it has any.
pub(super) fn look_of(round: &mut Round) -> Option<&mut Look> {
    match &mut round.asks.first_mut()?.1 {
        PeerAction::Check(look) => Some(look),
        PeerAction::PlaceName(new) => Some(&mut new.look),
        _ => None,
    }
}

/// If a round starts with a `Check` that will fail, replaces all later steps with that check, so that they do nothing.
pub(super) fn skip_steps_if_refused(round: &mut Round) {
    if let [(_, PeerAction::Check(look)), behind @ ..] = &mut round.asks[..]
        && peer::check(look).is_err()
    {
        behind.iter_mut().for_each(|(_, action)| *action = PeerAction::Check(look.clone()));
    }
}

impl RenameChecks {
    /// The reads needed before `round` is sent; `None` if there are none.
    pub fn before(round: &mut Round) -> Option<Self> {
        let (txn, Look { cred, owns, moves, .. }) = (round.txn, look_of(round)?);
        let first =
            |of: &DirMove| [PendingRead::Movable(*of), PendingRead::Way { moved: of.ino, dir: of.into, child: None }];
        let owners = owns.iter().map(|(ino, _)| PendingRead::Owner(*ino));
        let questions: VecDeque<PendingRead> = owners.chain(moves.iter().flat_map(first)).collect();
        let below = moves.iter().map(|of| (of.ino, of.into)).collect();
        (!questions.is_empty()).then(|| Self { txn, cred: cred.clone(), questions, below })
    }

    /// The next read and its target shard.
    pub fn ask(&self) -> (ShardId, ReadOp) {
        let (ino, child) = match self.questions[0] {
            PendingRead::Owner(ino) => return (ino.shard(), ReadOp::GetAttr { ino }),
            PendingRead::Movable(of) => return (of.ino.shard(), ReadOp::Movable { of, cred: self.cred.clone() }),
            PendingRead::Way { dir, child, .. } => (dir, child),
            PendingRead::Part { part, child } => (part, Some(child)),
            PendingRead::Still { child, .. } => (child, None),
        };
        (ino.shard(), ReadOp::Above { txn: self.txn, ino, child })
    }

    /// Records a reply in `look`, as `Again` if the tree changed meanwhile. Returns `self` while more reads are needed.
    pub fn answered(mut self, reply: &MetaReply, look: &mut Look) -> Option<Self> {
        let question = self.questions.pop_front()?;
        look.refused = match self.take_in(question, reply, look) {
            Ok(()) if !self.questions.is_empty() => return Some(self),
            Ok(()) if self.below.iter().any(|(moved, above)| moved == above) => Some(Errno::Invalid),
            verdict => verdict.err(),
        };
        None
    }

    fn take_in(&mut self, question: PendingRead, reply: &MetaReply, look: &mut Look) -> Result<(), Errno> {
        match (question, reply) {
            (PendingRead::Owner(ino), reply) => {
                let owns = matches!(reply, MetaReply::Attr(attr) if attr.uid == self.cred.uid);
                look.owns.iter_mut().filter(|(asked, _)| *asked == ino).for_each(|(_, found)| *found = owns);
                Ok(())
            }
            (PendingRead::Movable(_), MetaReply::Error(MetaError::Posix(errno))) => Err(*errno),
            (PendingRead::Movable(_), MetaReply::Done) | (PendingRead::Part { .. }, MetaReply::Above { .. }) => Ok(()),
            (PendingRead::Still { dir, .. }, MetaReply::Above { path, .. }) if path.first() == Some(&dir) => Ok(()),
            (PendingRead::Way { moved, dir, child }, MetaReply::Above { path, parts }) => {
                if !path.iter().all(|above| self.below.insert((moved, *above))) {
                    return Err(Errno::Again);
                }
                if let Some((top, others)) = path.split_last() {
                    let child = others.last().copied().or(Some(dir));
                    self.questions.push_front(PendingRead::Way { moved, dir: *top, child });
                }
                if let Some(child) = child {
                    parts.iter().for_each(|&part| self.questions.push_front(PendingRead::Part { part, child }));
                    self.questions.push_back(PendingRead::Still { dir, child });
                }
                Ok(())
            }
            _ => Err(Errno::Again),
        }
    }
}
