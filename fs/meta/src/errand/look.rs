//! What other shards are asked before a step of a rename: who owns what, and whether directories may get other parents ([`crate::tree`]).
//! None may become part of itself, and who asks has to be allowed to move it.
//!
//! A shard tells as much of the way to the root as it has. Where that leaves the shard, the parent's shards are asked whether the child is marked. Its
//! move may have ended in between, so at the end each such child is asked for its parent once more.

use std::collections::{BTreeSet, VecDeque};

use forebay_types::{Cred, Errno, InodeId, ShardId};
use forebay_wire::meta::{DirMove, Look, MetaError, MetaReply, PeerAction, ReadOp, TxnId};

use crate::txn::{Round, peer};

/// What is to be found out.
#[derive(Clone, Copy, Debug)]
enum Question {
    /// Who owns an inode.
    Owner(InodeId),
    /// Whether a directory may be moved at all.
    Movable(DirMove),
    /// How the way goes on from `dir`, to which it has come by `child`.
    Way { moved: InodeId, dir: InodeId, child: Option<InodeId> },
    /// Whether `child` is marked in a part of its parent.
    Part { part: InodeId, child: InodeId },
    /// Whether `child` is still in `dir`.
    Still { dir: InodeId, child: InodeId },
}

/// See the module.
#[derive(Clone, Debug)]
pub(super) struct Looking {
    txn: TxnId,
    cred: Cred,
    /// The first is being asked.
    questions: VecDeque<Question>,
    /// Directories that move, each with those that it would be below.
    below: BTreeSet<(InodeId, InodeId)>,
}

/// What the first step of a round says of that.
pub(super) fn look_of(round: &mut Round) -> Option<&mut Look> {
    match &mut round.asks.first_mut()?.1 {
        PeerAction::Check(look) => Some(look),
        PeerAction::PlaceName(new) => Some(&mut new.look),
        _ => None,
    }
}

/// A `Check` that is going to be refused takes the place of all steps behind it.
pub(super) fn refrain_where_refused(round: &mut Round) {
    if let [(_, PeerAction::Check(look)), behind @ ..] = &mut round.asks[..]
        && peer::check(look).is_err()
    {
        behind.iter_mut().for_each(|(_, action)| *action = PeerAction::Check(look.clone()));
    }
}

impl Looking {
    /// What has to be looked at before a round is asked for.
    pub fn before(round: &mut Round) -> Option<Self> {
        let (txn, Look { cred, owns, moves, .. }) = (round.txn, look_of(round)?);
        let first = |of: &DirMove| [Question::Movable(*of), Question::Way { moved: of.ino, dir: of.into, child: None }];
        let owners = owns.iter().map(|(ino, _)| Question::Owner(*ino));
        let questions: VecDeque<Question> = owners.chain(moves.iter().flat_map(first)).collect();
        let below = moves.iter().map(|of| (of.ino, of.into)).collect();
        (!questions.is_empty()).then(|| Self { txn, cred: cred.clone(), questions, below })
    }

    /// What to ask of which shard.
    pub fn ask(&self) -> (ShardId, ReadOp) {
        let (ino, child) = match self.questions[0] {
            Question::Owner(ino) => return (ino.shard(), ReadOp::GetAttr { ino }),
            Question::Movable(of) => return (of.ino.shard(), ReadOp::Movable { of, cred: self.cred.clone() }),
            Question::Way { dir, child, .. } => (dir, child),
            Question::Part { part, child } => (part, Some(child)),
            Question::Still { child, .. } => (child, None),
        };
        (ino.shard(), ReadOp::Above { txn: self.txn, ino, child })
    }

    /// Notes in `look` what an answer tells, `Again` where the tree has changed meanwhile; itself while there is more to ask.
    pub fn answered(mut self, reply: &MetaReply, look: &mut Look) -> Option<Self> {
        let question = self.questions.pop_front()?;
        look.refused = match self.take_in(question, reply, look) {
            Ok(()) if !self.questions.is_empty() => return Some(self),
            Ok(()) if self.below.iter().any(|(moved, above)| moved == above) => Some(Errno::Invalid),
            verdict => verdict.err(),
        };
        None
    }

    fn take_in(&mut self, question: Question, reply: &MetaReply, look: &mut Look) -> Result<(), Errno> {
        match (question, reply) {
            (Question::Owner(ino), reply) => {
                let owns = matches!(reply, MetaReply::Attr(attr) if attr.uid == self.cred.uid);
                look.owns.iter_mut().filter(|(asked, _)| *asked == ino).for_each(|(_, found)| *found = owns);
                Ok(())
            }
            (Question::Movable(_), MetaReply::Error(MetaError::Posix(errno))) => Err(*errno),
            (Question::Movable(_), MetaReply::Done) | (Question::Part { .. }, MetaReply::Above { .. }) => Ok(()),
            (Question::Still { dir, .. }, MetaReply::Above { path, .. }) if path.first() == Some(&dir) => Ok(()),
            (Question::Way { moved, dir, child }, MetaReply::Above { path, parts }) => {
                if !path.iter().all(|above| self.below.insert((moved, *above))) {
                    return Err(Errno::Again);
                }
                if let Some((top, others)) = path.split_last() {
                    let child = others.last().copied().or(Some(dir));
                    self.questions.push_front(Question::Way { moved, dir: *top, child });
                }
                if let Some(child) = child {
                    parts.iter().for_each(|&part| self.questions.push_front(Question::Part { part, child }));
                    self.questions.push_back(Question::Still { dir, child });
                }
                Ok(())
            }
            _ => Err(Errno::Again),
        }
    }
}
