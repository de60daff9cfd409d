//! Rename over shards.
//!
//! The source name is held, and a directory [marked](crate::tree). In order, each where it applies: reserve the new name at its directory; see that no
//! directory would become part of itself; check the moved inode; close a replaced directory, or check a replaced file. From here on nothing can be
//! refused: insert the new name, which frees it. Then the old name goes here, and meanwhile what was moved is told that it was, a directory its new
//! parent, and what was replaced is dropped. That is the answer.
//!
//! Where the name can be taken as it is, which is so for most, it is reserved and inserted in one step, after all that has to be checked. So three
//! commits are waited for one after the other: the old name is held, the new one placed, the old one removed.
//!
//! An exchange does the same with what has the new name: it is marked and checked like the moved inode, gets the old name in place of its
//! removal, and its new parent. Before that point a refusal undoes what was done: release the new name, revive the replaced directory, take the
//! marks away, free the source name.
//!
//! Names are in parts of directories ([`crate::split`]), what is said of directories is said of the whole (`home`).
//!
//! Steps go to this shard, too, the same way as to others.

use bytes::Bytes;
use forebay_types::{Cred, Errno, FileKind, FsId, InodeId, ShardId};
use forebay_wire::meta::{DirMove, MetaError, MetaReply, Mutation, PeerAction, RenameHow, TreeCheck, TxnId};
use serde::{Deserialize, Serialize};

use super::Next;
use super::closing::{Closed, Closing};
use crate::dir;
use crate::error::Fault;
use crate::ops::rename::Place;
use crate::record::{Dentry, Inode};
use crate::tree;
use crate::tx::Tx;

/// Which answer is waited for.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
enum State {
    Reserve,
    CheckTree,
    CheckMoved,
    Place,
    TakeTarget,
    TakePart,
    Insert,
    SetParent,
    SetTargetParent,
    DropTarget,
    MoveDone,
    UndoReserve,
    UndoTarget,
    UndoMove,
}

/// Once the new name is there.
const AFTER_INSERT: [State; 3] = [State::SetParent, State::SetTargetParent, State::DropTarget];
/// Once the new name is reserved.
const AFTER_RESERVE: [State; 4] = [State::CheckTree, State::CheckMoved, State::TakeTarget, State::Insert];

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Rename {
    parent: InodeId,
    name: Bytes,
    new_parent: InodeId,
    new_name: Bytes,
    /// The directories that the names are in.
    home: InodeId,
    new_home: InodeId,
    ino: InodeId,
    kind: FileKind,
    how: RenameHow,
    cred: Cred,
    /// The directory whose quota both directories count for.
    quota_dir: Option<InodeId>,
    /// Who must own the moved inode.
    owner: Option<u32>,
    target: Option<(InodeId, FileKind)>,
    /// Who must own the target.
    target_owner: Option<u32>,
    /// Whether the new name is reserved.
    reserved: bool,
    /// Whether the shard that has the new name has told what is there that it was moved.
    told: bool,
    /// Whether the tree was looked at before the name was reserved.
    checked: bool,
    /// The target, where it is a directory that is to go.
    closing: Option<Closing>,
    /// The answer, once it was refused.
    outcome: MetaReply,
    state: State,
}

type Ask = (ShardId, PeerAction);

impl Rename {
    pub fn new(
        m: &Mutation,
        from: Place<'_>,
        to: Place<'_>,
        (dentry, dir): (&Dentry, &Inode),
        how: RenameHow,
        owner: Option<u32>,
    ) -> Self {
        Self {
            parent: from.dir,
            name: from.name.clone(),
            new_parent: to.dir,
            new_name: to.name.clone(),
            home: dir.home(),
            // Of a part, known once the name is reserved.
            new_home: if to.dir == from.dir { dir.home() } else { to.dir },
            ino: dentry.ino,
            kind: dentry.kind,
            how,
            cred: m.cred.clone(),
            quota_dir: dir.quota_dir,
            owner,
            target: None,
            target_owner: None,
            reserved: false,
            told: false,
            checked: false,
            closing: None,
            outcome: MetaReply::Done,
            state: State::Reserve,
        }
    }

    /// What is moved, and what it replaces or changes places with.
    pub fn inodes(&self) -> Vec<InodeId> {
        let parts = self.closing.iter().flat_map(|closing| closing.parts().iter().copied());
        self.target.map(|(target, _)| target).into_iter().chain([self.ino]).chain(parts).collect()
    }

    /// The directories that its steps may change: where the name goes, and what is moved, replaced (with all its parts) or changes
    /// places.
    pub fn directories(&self) -> Vec<InodeId> {
        let parts = self.closing.iter().flat_map(|closing| closing.parts().iter().copied());
        let moved = [Some((self.ino, self.kind)), self.target].into_iter().flatten();
        let moved = moved.filter(|(_, kind)| *kind == FileKind::Directory).map(|(ino, _)| ino);
        moved.chain([self.new_parent]).chain(parts).collect()
    }

    /// The first step. `whole`: the directory that the old name is in has no parts.
    pub fn first(&mut self, whole: bool) -> Ask {
        // Into another part of the same directory nothing is moved.
        let is_known = whole || self.parent == self.new_parent || self.kind != FileKind::Directory;
        // Another name of the same file may take its place whoever owns it.
        let is_free = self.owner.is_none() || self.moves_dir();
        let at_once = is_known && is_free && self.how != RenameHow::Exchange;
        self.go(&[if at_once { State::Place } else { State::Reserve }]).expect("a rename always asks for the new name")
    }

    fn moves_dir(&self) -> bool {
        self.kind == FileKind::Directory && self.home != self.new_home
    }

    /// Whether the target is a directory that gets another parent.
    fn moves_target_dir(&self) -> bool {
        let dir = self.target.is_some_and(|(_, kind)| kind == FileKind::Directory);
        self.how == RenameHow::Exchange && dir && self.home != self.new_home
    }

    /// Directories that get another parent, where there are any and the tree has not been looked at.
    fn tree(&self) -> Option<TreeCheck> {
        let (home, new_home) = (self.home, self.new_home);
        let moved = DirMove { ino: self.ino, from: home, into: new_home, owner: self.owner };
        let target = self.target.map(|(ino, _)| DirMove { ino, from: new_home, into: home, owner: self.target_owner });
        let moved = self.moves_dir().then_some(moved);
        let moves: Vec<DirMove> = moved.into_iter().chain(target.filter(|_| self.moves_target_dir())).collect();
        (!self.checked && !moves.is_empty()).then(|| TreeCheck {
            moves,
            cred: self.cred.clone(),
            refused: Some(Errno::Again),
        })
    }

    /// Whether the old name is gone.
    pub fn has_left(&self) -> bool {
        AFTER_INSERT.contains(&self.state)
    }

    /// The step of a state; none where it does not apply.
    fn ask(&mut self, state: State) -> Option<Ask> {
        let (parent, name) = (self.new_parent, self.new_name.clone());
        let (ino, kind) = (self.ino, self.kind);
        match state {
            State::Reserve | State::Place => {
                let (how, cred, quota_dir) = (self.how, self.cred.clone(), self.quota_dir);
                let action = match state {
                    State::Place => PeerAction::PlaceName {
                        parent,
                        name,
                        ino,
                        kind,
                        how,
                        cred,
                        quota_dir,
                        tree: self.tree().map(Box::new),
                    },
                    _ => PeerAction::ReserveName { parent, name, ino, kind, how, cred, quota_dir },
                };
                Some((parent.shard(), action))
            }
            State::CheckTree => Some((self.parent.shard(), PeerAction::CheckTree(self.tree()?))),
            // Of a directory that moves, that was looked at with the tree.
            State::CheckMoved => (self.owner.is_some() && !self.moves_dir())
                .then(|| (ino.shard(), PeerAction::MayMove { ino, owner: self.owner })),
            State::TakeTarget => {
                let (target, kind) = self.target?;
                let owner = self.target_owner;
                match kind {
                    _ if self.moves_target_dir() => None,
                    FileKind::Directory if self.how != RenameHow::Exchange => {
                        self.closing = Some(Closing::new(target));
                        Some((target.shard(), PeerAction::KillDirectory { ino: target, owner }))
                    }
                    _ => owner.is_some().then_some((target.shard(), PeerAction::MayMove { ino: target, owner })),
                }
            }
            State::Insert => Some((parent.shard(), PeerAction::InsertName { parent, name, ino, kind })),
            State::SetParent if self.moves_dir() => {
                Some((ino.shard(), PeerAction::SetParent { ino, parent: self.new_home }))
            }
            // What is here hears of it when its old name goes.
            State::SetParent => {
                let hears = self.told || ino.shard() == self.parent.shard();
                (!hears).then_some((ino.shard(), PeerAction::Moved { ino, kind }))
            }
            State::SetTargetParent => {
                let (ino, kind) = self.target.filter(|_| self.how == RenameHow::Exchange)?;
                let parent = self.home;
                let moves = self.moves_target_dir();
                let action =
                    if moves { PeerAction::SetParent { ino, parent } } else { PeerAction::Moved { ino, kind } };
                Some((ino.shard(), action))
            }
            State::DropTarget if self.how == RenameHow::Exchange => None,
            State::DropTarget if self.closing.is_some() => self.closing.as_mut()?.drop_next(),
            State::DropTarget => self.target.map(|(ino, _)| (ino.shard(), PeerAction::DropLink { ino, owner: None })),
            State::MoveDone | State::UndoMove => {
                let (moved, kind) = self.target.filter(|_| self.how == RenameHow::Exchange)?;
                (kind == FileKind::Directory).then_some((parent.shard(), PeerAction::MoveDone { dir: parent, moved }))
            }
            State::UndoReserve => self.reserved.then_some((parent.shard(), PeerAction::ReleaseName { parent, name })),
            State::UndoTarget => self.closing.as_mut()?.revive(),
            // What to ask depends on the answer before.
            State::TakePart => None,
        }
    }

    /// The first of the states that applies.
    fn go(&mut self, states: &[State]) -> Option<Ask> {
        for state in states {
            if let Some(ask) = self.ask(*state) {
                self.state = *state;
                return Some(ask);
            }
        }
        None
    }

    pub fn answered(&mut self, tx: &mut Tx<'_>, fs: FsId, id: TxnId, reply: &MetaReply) -> Result<Next, Fault> {
        if let (true, MetaReply::Error(_)) = (self.can_be_refused(), reply) {
            return self.give_up(tx, fs, id, reply.clone());
        }
        let next = match self.state {
            State::Reserve | State::Place => match reply {
                MetaReply::Placed { home } => {
                    self.new_home = *home;
                    self.told = self.ino.shard() == self.new_parent.shard() && self.kind != FileKind::Directory;
                    self.leave(tx, fs)?;
                    self.go(&AFTER_INSERT)
                }
                MetaReply::Reserved { target, owner, home } => {
                    (self.new_home, self.target, self.target_owner, self.reserved) = (*home, *target, *owner, true);
                    self.checked = self.state == State::Place;
                    if target.is_some_and(|(ino, _)| ino == self.ino) {
                        // Two names of one file: nothing is to be done.
                        self.target = None;
                        return self.give_up(tx, fs, id, MetaReply::Done);
                    }
                    if self.new_home == self.ino {
                        // Into a part of itself.
                        return self.give_up(tx, fs, id, MetaReply::Error(Errno::Invalid.into()));
                    }
                    self.go(&AFTER_RESERVE)
                }
                _ => return self.odd(tx, fs, id),
            },
            State::CheckTree => self.go(&AFTER_RESERVE[1..]),
            State::CheckMoved => self.go(&AFTER_RESERVE[2..]),
            State::TakeTarget | State::TakePart => match self.closing.as_mut().map(|closing| closing.answered(reply)) {
                Some(Closed::Ask(ask)) => {
                    self.state = State::TakePart;
                    Some(ask)
                }
                Some(Closed::Not(_)) => return self.odd(tx, fs, id),
                Some(Closed::Whole) | None => self.go(&[State::Insert]),
            },
            State::Insert => {
                self.leave(tx, fs)?;
                self.go(&AFTER_INSERT)
            }
            State::SetParent => self.go(&AFTER_INSERT[1..]),
            State::SetTargetParent => self.go(&AFTER_INSERT[2..]),
            State::DropTarget if self.closing.is_some() => self.go(&AFTER_INSERT[2..]),
            State::DropTarget => None,
            State::MoveDone => return Ok(Next::Finish(MetaReply::Done)),
            State::UndoReserve => self.go(&[State::UndoTarget, State::UndoMove]),
            State::UndoTarget => self.go(&[State::UndoTarget, State::UndoMove]),
            State::UndoMove => None,
        };
        match next {
            Some((to, action)) => Ok(Next::Ask(to, action)),
            None => self.end(tx, fs, id),
        }
    }

    fn can_be_refused(&self) -> bool {
        matches!(
            self.state,
            State::Reserve | State::CheckTree | State::CheckMoved | State::Place | State::TakeTarget | State::TakePart
        )
    }

    /// An answer that does not fit the step: as good as a refusal.
    fn odd(&mut self, tx: &mut Tx<'_>, fs: FsId, id: TxnId) -> Result<Next, Fault> {
        let reason = format!("an answer to {id:?} does not fit its step");
        self.give_up(tx, fs, id, MetaReply::Error(MetaError::Storage { reason }))
    }

    fn give_up(&mut self, tx: &mut Tx<'_>, fs: FsId, id: TxnId, outcome: MetaReply) -> Result<Next, Fault> {
        self.outcome = outcome;
        match self.go(&[State::UndoReserve, State::UndoTarget, State::UndoMove]) {
            Some((to, action)) => Ok(Next::Ask(to, action)),
            None => {
                // What was refused was the first thing that was asked for.
                self.state = State::UndoMove;
                self.end(tx, fs, id)
            }
        }
    }

    /// All is done, or undone, but for what is here.
    fn end(&mut self, tx: &mut Tx<'_>, fs: FsId, id: TxnId) -> Result<Next, Fault> {
        if self.kind == FileKind::Directory {
            tree::unmark(tx, fs, self.parent, self.ino, id)?;
        }
        if matches!(self.state, State::UndoReserve | State::UndoTarget | State::UndoMove) {
            dir::release(tx, fs, self.parent, &self.name);
            return Ok(Next::Finish(self.outcome.clone()));
        }
        Ok(match self.go(&[State::MoveDone]) {
            Some((to, action)) => Next::Tell(MetaReply::Done, to, action),
            None => Next::Finish(MetaReply::Done),
        })
    }

    /// The old name goes, or to what had the new one.
    fn leave(&self, tx: &mut Tx<'_>, fs: FsId) -> Result<(), Fault> {
        dir::remove_held(tx, fs, self.parent, &self.name)?;
        if let (RenameHow::Exchange, Some((target, kind))) = (self.how, self.target) {
            let mut parent = dir::need_inode(tx, fs, self.parent)?;
            dir::insert(tx, fs, &mut parent, &self.name, target, kind);
        }
        // A directory that gets another parent hears of both at once.
        if self.ino.shard() == tx.me
            && !self.moves_dir()
            && let Some(mut moved) = tx.inode(fs, self.ino)?
        {
            moved.attr.ctime = tx.now;
            tx.put_inode(fs, &mut moved);
        }
        Ok(())
    }
}
