//! A directory is split: all parts are made, then announced, then names move to them, window by window.
//!
//! In order: make every part; where the directory has changed meanwhile, let them follow; announce them in the directory's
//! record. Then, until no names are left to move: keep others off a window of names (a step to this shard itself, since
//! names may be held by others just then), give each part its names, and in one entry take them from the directory and move
//! `until` behind them. The steps that take and give are asked for until they are done; nothing is ever undone.

use forebay_types::{FsId, InodeId, ShardId};
use forebay_wire::meta::{MetaReply, PartFacts, PeerAction};
use serde::{Deserialize, Serialize};

use super::Next;
use crate::error::{Fault, ShardError};
use crate::record::Inode;
use crate::split::{self, Names};
use crate::tx::Tx;

/// Which answer is waited for; of parts, the index.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
enum State {
    Make(usize),
    Follow(usize),
    Take,
    Give(usize),
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct SplitUp {
    pub dir: InodeId,
    parts: Vec<InodeId>,
    /// What the parts were told.
    facts: PartFacts,
    state: State,
}

type Ask = (ShardId, PeerAction);

impl SplitUp {
    /// Where the parts are known to the directory already, names go on moving.
    pub fn new(dir: &Inode, parts: Vec<InodeId>) -> (Self, Ask) {
        let state = if dir.split().is_some() { State::Take } else { State::Make(1) };
        let plan = Self { dir: dir.attr.ino, parts, facts: dir.facts(), state };
        let first = match state {
            State::Make(index) => plan.make(index),
            _ => plan.take(),
        };
        (plan, first)
    }

    /// The directory, its parts, and what has a name that is on its way and may be in two places.
    pub fn inodes(&self, tx: &Tx<'_>, fs: FsId) -> Result<Vec<InodeId>, ShardError> {
        let mut inodes = self.parts.clone();
        match self.on_their_way(tx, fs) {
            Ok(names) => inodes.extend(names),
            Err(Fault::Broken(error)) => return Err(error),
            Err(Fault::Refused(_)) => {}
        }
        Ok(inodes)
    }

    fn on_their_way(&self, tx: &Tx<'_>, fs: FsId) -> Result<Vec<InodeId>, Fault> {
        match tx.inode(fs, self.dir)?.map(|inode| inode.names) {
            Some(Names::Split(split)) if split.is_announced() => {
                let names = split::window(tx, fs, self.dir, &split)?;
                Ok(names.iter().map(|(_, name)| name.ino).collect())
            }
            _ => Ok(Vec::new()),
        }
    }

    fn make(&self, index: usize) -> Ask {
        let (ino, of) = (self.parts[index], self.parts.len() as u16);
        let action = PeerAction::MakePart { ino, dir: self.dir, index: index as u16, of, facts: self.facts.clone() };
        (ino.shard(), action)
    }

    fn follow(&self, index: usize) -> Ask {
        let ino = self.parts[index];
        (ino.shard(), PeerAction::SetPart { ino, facts: self.facts.clone(), mtime: None })
    }

    fn take(&self) -> Ask {
        (self.dir.shard(), PeerAction::TakeNames { dir: self.dir })
    }

    fn ask(&mut self, state: State, (to, action): Ask) -> Next {
        self.state = state;
        Next::Ask(vec![(to, action)])
    }

    /// Waited for: what the state says. No step is refused: those that cannot be done yet are asked for again.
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

    /// Gives the next part its names of the window, from one on; after the last the window has moved.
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
