//! Rename over shards, in three commits one after the other.
//!
//! 1. The old name is held, and a directory [marked](crate::tree). Then other shards are asked what takes no commit ([`Look`]): who owns what a
//!    sticky directory has, and whether a directory would become part of itself.
//! 2. The new name is placed; or it is reserved, while a directory that has it is [closed](super::closing). After that nothing can be refused.
//! 3. The old name goes here. Meanwhile a reserved name is inserted, what was moved is told so, and what was replaced is dropped.
//!
//! That takes knowing from the start what has the new name, for which the client's word is taken. Where it is something else, the name is reserved,
//! and what is missing is *prepared* before the last commit. A refusal undoes what was done.
//!
//! Where a directory gets the old name in another parent, by an exchange, the tree can be looked at only when that is marked, by the second commit. No
//! commit is spent on keeping what was found: all that is left is one round [behind a `Check`](PeerAction::Check), so each answer keeps it. Two leaders
//! may find different things. But what one has found possible stays so while the marks are there: any step that was done decides for all.
//!
//! Names are in parts of directories ([`crate::split`]), what is said of directories is said of the whole (`home`). Steps go to this shard, too,
//! the same way as to others.

use std::collections::BTreeSet;

use bytes::Bytes;
use forebay_types::{Cred, Errno, FileKind, FsId, InodeId};
use forebay_wire::meta::{DirMove, Look, MetaError, MetaReply, NewName, PeerAction, RenameHow, TxnId};
use serde::{Deserialize, Serialize};

use super::closing::Closing;
use super::{Ask, Next};
use crate::error::Fault;
use crate::ops::rename::Arrival;
use crate::record::Inode;
use crate::tx::Tx;
use crate::{access, dir, tree};

/// Which answers are waited for.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
enum State {
    /// To `PlaceName`, and of what is expected to be replaced.
    Place,
    /// To `Check`, where it `checks`, and of what is to be replaced.
    Prepare { checks: bool },
    /// To `Check` and to the [steps of an exchange](Rename::exchange).
    Exchange,
    /// The old name is gone.
    Commit,
    /// To `MoveDone`; the rename has its answer.
    Unmark,
    /// Nothing is renamed, and this is the answer.
    Undo(Box<MetaReply>),
}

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
    expected: Option<InodeId>,
    /// What has or had the new name, and has to hear of the rename.
    target: Option<(InodeId, FileKind)>,
    /// Whether the new name was reserved, and not placed at once.
    reserved: bool,
    closing: Closing,
    state: State,
}

impl Rename {
    /// Of a name in `dir`, with its first steps. `parts`: what is expected to have the new name, and its other parts.
    pub fn new(cred: &Cred, (dir, name): (&Inode, &Bytes), new: &Arrival<'_>, parts: &[InodeId]) -> (Self, Vec<Ask>) {
        let Arrival { to, ino, kind, how } = *new;
        let (expected, is_dir) = (parts.first().copied(), kind == FileKind::Directory);
        let this = Self {
            parent: dir.attr.ino,
            name: name.clone(),
            new_parent: to.dir,
            new_name: to.name.clone(),
            home: dir.home(),
            // Of a part, known with the first answer.
            new_home: if to.dir == dir.attr.ino { dir.home() } else { to.dir },
            ino,
            kind,
            how,
            cred: cred.clone(),
            expected,
            target: None,
            reserved: false,
            closing: Closing::new(if is_dir && how == RenameHow::Replace { parts } else { &[] }),
            state: State::Place,
        };
        // The new name's shard knows who owns its files, and whether that counts.
        let is_elsewhere = |target: &InodeId| is_dir || how == RenameHow::Exchange || target.shard() != to.dir.shard();
        let target = expected.filter(|target| cred.uid != 0 && is_elsewhere(target));
        let look = this.look(access::sticky_owner(dir, cred).map(|_| ino).into_iter().chain(target));
        let (parent, name, from, quota_dir) = (to.dir, to.name.clone(), this.home, dir.quota_dir);
        let new = NewName { parent, name, ino, kind, from, how, expected, quota_dir, look };
        let mut asks = vec![(parent.shard(), PeerAction::PlaceName(Box::new(new)))];
        asks.extend(this.closing.asks());
        (this, asks)
    }

    /// What is moved, and what it may replace or change places with.
    pub fn inodes(&self) -> Vec<InodeId> {
        let named = [Some(self.ino), self.expected, self.target.map(|(target, _)| target)];
        named.into_iter().flatten().chain(self.closing.inodes()).collect()
    }

    /// The directories that its steps may change: where the name goes, and what is moved, closed or changes places.
    pub fn directories(&self) -> Vec<InodeId> {
        let moved = [Some((self.ino, self.kind)), self.target].into_iter().flatten();
        let moved = moved.filter(|(_, kind)| *kind == FileKind::Directory).map(|(ino, _)| ino);
        let left = self.exchanged_dir().map(|_| self.parent);
        let all: BTreeSet<InodeId> = moved.chain([self.new_parent]).chain(left).chain(self.closing.inodes()).collect();
        all.into_iter().collect()
    }

    /// Whether the old name is gone, or goes by a step.
    pub fn has_left(&self) -> bool {
        matches!(self.state, State::Exchange | State::Commit)
    }

    /// What is moved, where it is a directory that gets another parent.
    fn moved_dir(&self) -> Option<DirMove> {
        let moves = self.kind == FileKind::Directory && self.home != self.new_home;
        moves.then_some(DirMove { ino: self.ino, from: self.home, into: self.new_home })
    }

    /// The same of what it changes places with.
    fn exchanged_dir(&self) -> Option<DirMove> {
        let (ino, kind) = self.target?;
        let moves = self.how == RenameHow::Exchange && kind == FileKind::Directory && self.home != self.new_home;
        moves.then_some(DirMove { ino, from: self.new_home, into: self.home })
    }

    /// What is to be found out: who owns these, and whether the directories that are known to move may.
    fn look(&self, owned: impl IntoIterator<Item = InodeId>) -> Look {
        let moves: Vec<DirMove> = self.moved_dir().into_iter().chain(self.exchanged_dir()).collect();
        let (owns, refused) = (owned.into_iter().map(|ino| (ino, false)), moves.first().map(|_| Errno::Again));
        Look { cred: self.cred.clone(), owns: owns.collect(), moves, refused }
    }

    pub fn answered(&mut self, tx: &mut Tx<'_>, fs: FsId, id: TxnId, replies: &[MetaReply]) -> Result<Next, Fault> {
        let asks = match self.state {
            State::Place => {
                // What was refused before the name was reserved says nothing, and is asked for again.
                self.closing.answered(&replies[1..]);
                self.placed(tx, fs, &replies[0])?
            }
            State::Prepare { checks } => {
                let (check, of_parts) = replies.split_at(usize::from(checks));
                let unclosed = self.closing.answered(of_parts);
                match check.iter().find(|reply| **reply != MetaReply::Done).cloned().or(unclosed) {
                    Some(why) => self.undo(why),
                    None => self.prepare(tx, fs, None)?,
                }
            }
            State::Exchange if replies.contains(&MetaReply::Done) => {
                self.state = State::Commit;
                let steps = self.exchange().into_iter().zip(&replies[1..]);
                steps.filter(|(_, reply)| **reply != MetaReply::Done).map(|(step, _)| step).collect()
            }
            State::Exchange => self.undo(replies[0].clone()),
            State::Commit | State::Undo(_) => Vec::new(),
            State::Unmark => return Ok(Next::Finish(MetaReply::Done)),
        };
        if asks.is_empty() { self.end(tx, fs, id) } else { Ok(Next::Ask(asks)) }
    }

    /// Goes on with the answer to `PlaceName`.
    fn placed(&mut self, tx: &mut Tx<'_>, fs: FsId, reply: &MetaReply) -> Result<Vec<Ask>, Fault> {
        match *reply {
            MetaReply::Placed { target, home } => {
                (self.target, self.new_home) = (target, home);
                self.closing.aim_at(None);
                self.commit(tx, fs)
            }
            MetaReply::Reserved { target, must_own, home } => {
                (self.target, self.new_home, self.reserved) = (target, home, true);
                let target = target.map(|(ino, _)| ino);
                self.closing
                    .aim_at(target.filter(|_| self.kind == FileKind::Directory && self.how == RenameHow::Replace));
                let look = self.look(target.filter(|_| must_own));
                if self.exchanged_dir().is_none() {
                    return self.prepare(tx, fs, must_own.then_some(look));
                }
                self.state = State::Exchange;
                Ok([(tx.me, PeerAction::Check(look))].into_iter().chain(self.exchange()).collect())
            }
            // `Done`: they are two names of one file.
            MetaReply::Done | MetaReply::Error(_) => Ok(self.undo(reply.clone())),
            _ => {
                let reason = format!("{reply:?} is no answer to a step of a rename");
                Ok(self.undo(MetaReply::Error(MetaError::Storage { reason })))
            }
        }
    }

    /// Asks for what may be refused still, or commits where there is nothing.
    fn prepare(&mut self, tx: &mut Tx<'_>, fs: FsId, look: Option<Look>) -> Result<Vec<Ask>, Fault> {
        self.state = State::Prepare { checks: look.is_some() };
        let check = look.map(|look| (tx.me, PeerAction::Check(look)));
        let asks: Vec<Ask> = check.into_iter().chain(self.closing.asks()).collect();
        if asks.is_empty() { self.commit(tx, fs) } else { Ok(asks) }
    }

    /// The old name goes; what other shards have to do meanwhile.
    fn commit(&mut self, tx: &mut Tx<'_>, fs: FsId) -> Result<Vec<Ask>, Fault> {
        self.leave(tx, fs)?;
        self.state = State::Commit;
        let (parent, name, ino, kind) = (self.new_parent, self.new_name.clone(), self.ino, self.kind);
        let mut asks = self.closing.end(true);
        if self.reserved {
            asks.push((parent.shard(), PeerAction::InsertName { parent, name, ino, kind }));
        }
        // What is here hears of it when its old name goes, and a file of the new name's shard when it gets that.
        let hears = ino.shard() == tx.me || (ino.shard() == parent.shard() && kind != FileKind::Directory);
        if !hears || self.moved_dir().is_some() {
            asks.push(tell(ino, kind, self.moved_dir()));
        }
        match self.target {
            Some((ino, kind)) if self.how == RenameHow::Exchange => asks.push(tell(ino, kind, None)),
            Some((_, FileKind::Directory)) | None => {}
            Some((ino, _)) => asks.push((ino.shard(), PeerAction::DropLink { ino, owner: None })),
        }
        Ok(asks)
    }

    /// Two inodes get each other's names, which are both held, and are told so.
    fn exchange(&self) -> Vec<Ask> {
        let steps = |parent: InodeId, name: &Bytes, (ino, kind), moved| {
            [(parent.shard(), PeerAction::InsertName { parent, name: name.clone(), ino, kind }), tell(ino, kind, moved)]
        };
        let there = steps(self.new_parent, &self.new_name, (self.ino, self.kind), self.moved_dir());
        let back = self.target.map(|target| steps(self.parent, &self.name, target, self.exchanged_dir()));
        there.into_iter().chain(back.into_iter().flatten()).collect()
    }

    /// Nothing is renamed; what other shards have to take back.
    fn undo(&mut self, outcome: MetaReply) -> Vec<Ask> {
        self.state = State::Undo(Box::new(outcome));
        let (parent, name) = (self.new_parent, self.new_name.clone());
        let release = self.reserved.then_some((parent.shard(), PeerAction::ReleaseName { parent, name }));
        release.into_iter().chain(self.unmark()).chain(self.closing.end(false)).collect()
    }

    /// The step that takes away a mark which the new name's shard has made.
    fn unmark(&self) -> Option<Ask> {
        let (dir, moved) = (self.new_parent, self.exchanged_dir()?.ino);
        Some((dir.shard(), PeerAction::MoveDone { dir, moved }))
    }

    /// All is done, or undone, but for what is here.
    fn end(&mut self, tx: &mut Tx<'_>, fs: FsId, id: TxnId) -> Result<Next, Fault> {
        if self.kind == FileKind::Directory {
            tree::unmark(tx, fs, self.parent, self.ino, id)?;
        }
        if let State::Undo(outcome) = &self.state {
            dir::release(tx, fs, self.parent, &self.name);
            return Ok(Next::Finish((**outcome).clone()));
        }
        self.state = State::Unmark;
        Ok(self.unmark().map_or(Next::Finish(MetaReply::Done), |ask| Next::Tell(MetaReply::Done, ask)))
    }

    /// The old name goes, or to what had the new one.
    fn leave(&self, tx: &mut Tx<'_>, fs: FsId) -> Result<(), Fault> {
        dir::remove_held(tx, fs, self.parent, &self.name)?;
        if let (RenameHow::Exchange, Some((target, kind))) = (self.how, self.target) {
            let mut parent = dir::need_inode(tx, fs, self.parent)?;
            dir::insert(tx, fs, &mut parent, &self.name, target, kind);
        }
        // A directory that gets another parent hears of both at once.
        if self.ino.shard() == tx.me && self.moved_dir().is_none() {
            super::peer::touch(tx, fs, self.ino)?;
        }
        Ok(())
    }
}

/// The step that tells an inode that it has another name.
fn tell(ino: InodeId, kind: FileKind, moved: Option<DirMove>) -> Ask {
    match moved {
        Some(moved) => (ino.shard(), PeerAction::SetParent { ino, parent: moved.into }),
        None => (ino.shard(), PeerAction::Moved { ino, kind }),
    }
}
