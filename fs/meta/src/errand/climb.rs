//! A look at the tree before directories get other parents ([`crate::tree`]): none may become part of itself, and who asks has to be allowed to.
//!
//! A shard tells as much of the way to the root as it has. Where that leaves the shard, the parent's shards are asked whether the child is marked. Its
//! move may have ended in between, so at the end each such child is asked for its parent once more.

use std::collections::{BTreeSet, VecDeque};

use forebay_types::{Cred, Errno, InodeId, ShardId};
use forebay_wire::meta::{DirMove, MetaError, MetaReply, PeerAction, PeerStep, ReadOp, TreeCheck, TxnId};

/// What is to be found out.
#[derive(Clone, Copy, Debug)]
enum Question {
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
pub(super) struct Climb {
    txn: TxnId,
    cred: Cred,
    /// The first is being asked.
    questions: VecDeque<Question>,
    /// Directories that move, each with those that it would be below.
    below: BTreeSet<(InodeId, InodeId)>,
}

/// What a step says of the tree.
pub(super) fn tree_of(step: &mut PeerStep) -> Option<&mut TreeCheck> {
    match &mut step.action {
        PeerAction::CheckTree(tree) => Some(tree),
        PeerAction::PlaceName { tree, .. } => tree.as_deref_mut(),
        _ => None,
    }
}

impl Climb {
    /// What has to be looked at before a step is asked for.
    pub fn before(step: &mut PeerStep) -> Option<Self> {
        let (txn, TreeCheck { moves, cred, .. }) = (step.txn, tree_of(step)?);
        let first = |of: &DirMove| [Question::Movable(*of), Question::Way { moved: of.ino, dir: of.into, child: None }];
        let (questions, below) =
            (moves.iter().flat_map(first).collect(), moves.iter().map(|of| (of.ino, of.into)).collect());
        (!moves.is_empty()).then(|| Self { txn, cred: cred.clone(), questions, below })
    }

    /// What to ask of which shard.
    pub fn ask(&self) -> (ShardId, ReadOp) {
        let (ino, child) = match self.questions[0] {
            Question::Movable(of) => return (of.ino.shard(), ReadOp::Movable { of, cred: self.cred.clone() }),
            Question::Way { dir, child, .. } => (dir, child),
            Question::Part { part, child } => (part, Some(child)),
            Question::Still { child, .. } => (child, None),
        };
        (ino.shard(), ReadOp::Above { txn: self.txn, ino, child })
    }

    /// Whether they may be moved, at the end; `Again` where the tree has changed under the look.
    pub fn answered(&mut self, reply: &MetaReply) -> Option<Result<(), Errno>> {
        let question = self.questions.pop_front()?;
        match self.take_in(question, reply) {
            Ok(()) if !self.questions.is_empty() => None,
            Ok(()) if self.below.iter().any(|(moved, above)| moved == above) => Some(Err(Errno::Invalid)),
            verdict => Some(verdict),
        }
    }

    fn take_in(&mut self, question: Question, reply: &MetaReply) -> Result<(), Errno> {
        match (question, reply) {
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
