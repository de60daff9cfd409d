//! Splits a directory: creates all partitions, announces them, then moves entries to them one window at a time.
//!
//! If the directory's attributes change while the partitions are being created, the partitions are updated before they
//! are announced in the directory's record.
//!
//! For each window, the transaction first locks its entries. This is a step to the shard itself, because other
//! transactions may hold locks on them. It then copies the entries to their partitions. One log entry deletes them from
//! the directory and advances `until` past them. The lock and copy steps are retried until they succeed; nothing is
//! ever undone.

use forebay_types::{FsId, InodeId, ShardId};
use forebay_wire::meta::{MetaReply, PartFacts, PeerAction};
use serde::{Deserialize, Serialize};

use super::Next;
use crate::error::{Fault, ShardError};
use crate::namespace::split::{self, Names};
use crate::record::Inode;
use crate::tx::Tx;

/// The step that the split is waiting for, with the index of its partition.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
enum State {
    Make(usize),
    Follow(usize),
    Take,
    Give(usize),
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct SplitTxn {
    pub dir: InodeId,
    parts: Vec<InodeId>,
    /// The attributes that were sent to the partitions.
    facts: PartFacts,
    state: State,
}

type ShardAction = (ShardId, PeerAction);

impl SplitTxn {
    /// Plans a split and returns its first step. If the partitions are already announced, it resumes moving entries.
    pub fn new(dir: &Inode, parts: Vec<InodeId>) -> (Self, ShardAction) {
        let state = if dir.split().is_some() { State::Take } else { State::Make(1) };
        let plan = Self { dir: dir.attr.ino, parts, facts: dir.facts(), state };
        let first = match state {
            State::Make(index) => plan.make(index),
            _ => plan.take(),
        };
        (plan, first)
    }

    /// The directory, its partitions, and the inodes whose entries are moving and may exist in two places.
    pub fn inodes(&self, tx: &Tx<'_>, fs: FsId) -> Result<Vec<InodeId>, ShardError> {
        let mut inodes = self.parts.clone();
        match self.in_transit(tx, fs) {
            Ok(names) => inodes.extend(names),
            Err(Fault::Broken(error)) => return Err(error),
            Err(Fault::Refused(_)) => {}
        }
        Ok(inodes)
    }

    fn in_transit(&self, tx: &Tx<'_>, fs: FsId) -> Result<Vec<InodeId>, Fault> {
        match tx.inode(fs, self.dir)?.map(|inode| inode.names) {
            Some(Names::Split(split)) if split.is_announced() => {
                let names = split::window(tx, fs, self.dir, &split)?;
                Ok(names.iter().map(|(_, name)| name.ino).collect())
            }
            _ => Ok(Vec::new()),
        }
    }

    fn make(&self, index: usize) -> ShardAction {
        let (ino, of) = (self.parts[index], self.parts.len() as u16);
        let action = PeerAction::MakePart { ino, dir: self.dir, index: index as u16, of, facts: self.facts.clone() };
        (ino.shard(), action)
    }

    fn follow(&self, index: usize) -> ShardAction {
        let ino = self.parts[index];
        (ino.shard(), PeerAction::SetPart { ino, facts: self.facts.clone(), mtime: None })
    }

    fn take(&self) -> ShardAction {
        (self.dir.shard(), PeerAction::TakeNames { dir: self.dir })
    }

    fn ask(&mut self, state: State, (to, action): ShardAction) -> Next {
        self.state = state;
        Next::ShardAction(vec![(to, action)])
    }

    /// Handles the reply to the current step. No step fails: one that cannot run yet is retried.
    pub fn answered(&mut self, tx: &mut Tx<'_>, fs: FsId, _: &MetaReply) -> Result<Next, Fault> {
        match self.state {
            State::Make(index) if index + 1 < self.parts.len() => {
                let ask = self.make(index + 1);
                Ok(self.ask(State::Make(index + 1), ask))
            }
            State::Follow(index) if index + 1 < self.parts.len() => {
                let ask = self.follow(index + 1);
                Ok(self.ask(State::Follow(index + 1), ask))
            }
            State::Make(_) | State::Follow(_) => self.announce(tx, fs),
            State::Take => self.give(tx, fs, 1),
            State::Give(index) => self.give(tx, fs, index + 1),
        }
    }

    fn announce(&mut self, tx: &mut Tx<'_>, fs: FsId) -> Result<Next, Fault> {
        let Some(mut inode) = tx.inode(fs, self.dir)? else { return Ok(Next::Finish(MetaReply::Done)) };
        let now = inode.facts();
        if (PartFacts { version: self.facts.version, ..now.clone() }) != self.facts {
            self.facts = now;
            let ask = self.follow(1);
            return Ok(self.ask(State::Follow(1), ask));
        }
        if let Names::Split(split) = &mut inode.names {
            split.parts.clone_from(&self.parts);
        }
        inode.attr.parts = self.parts.len() as u16;
        tx.put_inode(fs, &mut inode);
        let ask = self.take();
        Ok(self.ask(State::Take, ask))
    }

    /// Copies the window's entries to the next partition with an index of at least `from`. After the last one, advances
    /// to the next window.
    fn give(&mut self, tx: &mut Tx<'_>, fs: FsId, from: usize) -> Result<Next, Fault> {
        let Some(mut inode) = tx.inode(fs, self.dir)? else { return Ok(Next::Finish(MetaReply::Done)) };
        let Names::Split(split) = &inode.names else { return Ok(Next::Finish(MetaReply::Done)) };
        let names = split::window(tx, fs, self.dir, split)?;
        if let Some(index) = names.iter().map(|(part, _)| *part).filter(|part| *part >= from).min() {
            let names = names.into_iter().filter(|(part, _)| *part == index).map(|(_, name)| name).collect();
            let part = self.parts[index];
            return Ok(self.ask(State::Give(index), (part.shard(), PeerAction::GiveNames { part, names })));
        }
        if split::pass_window(tx, fs, &mut inode)? {
            let ask = self.take();
            return Ok(self.ask(State::Take, ask));
        }
        Ok(Next::Finish(MetaReply::Done))
    }
}
