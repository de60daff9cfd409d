//! Cross-shard rename, in three sequential commits.
//!
//! 1. Lock the old name, and [mark](crate::namespace::tree) a directory as moving. Then read from other shards ([`Look`]) to
//!    check sticky-bit ownership, and that no directory becomes its own ancestor.
//! 2. Create the new entry, or reserve it while [closing](super::closing) a directory there. Nothing can fail later.
//! 3. Remove the old entry. Concurrently, insert a reserved name, update the moved inode, and drop the replaced one.
//!
//! The first commit must know what the rename replaces, and relies on the client's hint. If the hint is wrong, the name
//! is only reserved, and the missing steps are *prepared* before the last commit. A refusal undoes all earlier steps.
//!
//! An exchange can move a directory to the old name in another parent. Its ancestry can be checked only after the
//! second commit has marked it. The verdict gets no commit of its own: the remaining steps form one round [guarded by a
//! `Check`](PeerAction::Check), so each stored reply records it. Two leaders may reach different verdicts. But a move
//! that one found valid stays valid while the marks exist, so any step that succeeded decides for all.
//!
//! Entries are in directory partitions ([`crate::namespace::split`]), while parent pointers refer to the directory itself
//! (`home`). Steps for this shard are sent in the same way as steps for others.

use std::collections::BTreeSet;

use bytes::Bytes;
use forebay_types::{Cred, Errno, FileKind, FsId, InodeId};
use forebay_wire::meta::{DirMove, Look, MetaError, MetaReply, NewName, PeerAction, RenameHow, TxnId};
use serde::{Deserialize, Serialize};

use super::closing::Closing;
use super::{Next, ShardAction};
use crate::error::Fault;
use crate::namespace::{access, dir, tree};
use crate::ops::rename::RenameTarget;
use crate::record::Inode;
use crate::tx::Tx;

/// The replies that the rename is waiting for.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
enum State {
    /// Waiting for `PlaceName`, and for the expected target to be closed.
    Place,
    /// Waiting for `Check` if `checks` is set, and for the actual target to be closed.
    Prepare { checks: bool },
    /// Waiting for `Check` and the [steps of an exchange](Rename::exchange).
    Exchange,
    /// The old entry is gone. Waiting for the final steps.
    Commit,
    /// Waiting for `MoveDone`. The client already has its reply.
    Unmark,
    /// Rolling back. The client will get this reply.
    Undo(Box<MetaReply>),
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Rename {
    parent: InodeId,
    name: Bytes,
    new_parent: InodeId,
    new_name: Bytes,
    /// The source and destination directories themselves, never partitions.
    home: InodeId,
    new_home: InodeId,
    ino: InodeId,
    kind: FileKind,
    how: RenameHow,
    cred: Cred,
    expected: Option<InodeId>,
    /// The inode that has or had the new name, and that the rename must update.
    target: Option<(InodeId, FileKind)>,
    /// Whether the new name was only reserved, instead of being inserted at once.
    reserved: bool,
    closing: Closing,
    state: State,
}

impl Rename {
    /// Plans the rename of `name` in `dir` and returns its first steps. `parts` is the expected target, followed by its
    /// other partitions.
    pub fn new(
        cred: &Cred,
        (dir, name): (&Inode, &Bytes),
        new: &RenameTarget<'_>,
        parts: &[InodeId],
    ) -> (Self, Vec<ShardAction>) {
        let RenameTarget { to, ino, kind, how } = *new;
        let (expected, is_dir) = (parts.first().copied(), kind == FileKind::Directory);
        let this = Self {
            parent: dir.attr.ino,
            name: name.clone(),
            new_parent: to.dir,
            new_name: to.name.clone(),
            home: dir.home(),
            // If `to.dir` is a partition, the first reply supplies its directory.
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
        // The destination shard checks ownership of its own files itself, if the directory is sticky.
        let is_elsewhere = |target: &InodeId| is_dir || how == RenameHow::Exchange || target.shard() != to.dir.shard();
        let target = expected.filter(|target| cred.uid != 0 && is_elsewhere(target));
        let look = this.look(access::sticky_owner(dir, cred).map(|_| ino).into_iter().chain(target));
        let (parent, name, from, quota_dir) = (to.dir, to.name.clone(), this.home, dir.quota_dir);
        let new = NewName { parent, name, ino, kind, from, how, expected, quota_dir, look };
        let mut asks = vec![(parent.shard(), PeerAction::PlaceName(Box::new(new)))];
        asks.extend(this.closing.asks());
        (this, asks)
    }

    /// The renamed inode, and the inodes that it may replace or be exchanged with.
    pub fn inodes(&self) -> Vec<InodeId> {
        let named = [Some(self.ino), self.expected, self.target.map(|(target, _)| target)];
        named.into_iter().flatten().chain(self.closing.inodes()).collect()
    }

    /// The directories that the steps may change: the destination, and any that are moved, closed or exchanged.
    pub fn directories(&self) -> Vec<InodeId> {
        let moved = [Some((self.ino, self.kind)), self.target].into_iter().flatten();
        let moved = moved.filter(|(_, kind)| *kind == FileKind::Directory).map(|(ino, _)| ino);
        let left = self.exchanged_dir().map(|_| self.parent);
        let all: BTreeSet<InodeId> = moved.chain([self.new_parent]).chain(left).chain(self.closing.inodes()).collect();
        all.into_iter().collect()
    }

    /// Whether the old entry is gone, or a step of the current round replaces it.
    pub fn has_left(&self) -> bool {
        matches!(self.state, State::Exchange | State::Commit)
    }

    /// The move of the renamed inode, if it is a directory that changes parent.
    fn moved_dir(&self) -> Option<DirMove> {
        let moves = self.kind == FileKind::Directory && self.home != self.new_home;
        moves.then_some(DirMove { ino: self.ino, from: self.home, into: self.new_home })
    }

    /// The move of an exchange's target, if it is a directory that changes parent.
    fn exchanged_dir(&self) -> Option<DirMove> {
        let (ino, kind) = self.target?;
        let moves = self.how == RenameHow::Exchange && kind == FileKind::Directory && self.home != self.new_home;
        moves.then_some(DirMove { ino, from: self.new_home, into: self.home })
    }

    /// Builds the cross-shard checks: whether the caller owns `owned`, and whether the known directory moves are valid.
    fn look(&self, owned: impl IntoIterator<Item = InodeId>) -> Look {
        let moves: Vec<DirMove> = self.moved_dir().into_iter().chain(self.exchanged_dir()).collect();
        let (owns, refused) = (owned.into_iter().map(|ino| (ino, false)), moves.first().map(|_| Errno::Again));
        Look { cred: self.cred.clone(), owns: owns.collect(), moves, refused }
    }

    pub fn answered(&mut self, tx: &mut Tx<'_>, fs: FsId, id: TxnId, replies: &[MetaReply]) -> Result<Next, Fault> {
        let asks = match self.state {
            State::Place => {
                // Ignore refusals to close: before the name is reserved they prove nothing, and the steps are repeated.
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
        if asks.is_empty() { self.end(tx, fs, id) } else { Ok(Next::ShardAction(asks)) }
    }

    /// Continues with the reply to `PlaceName`.
    fn placed(&mut self, tx: &mut Tx<'_>, fs: FsId, reply: &MetaReply) -> Result<Vec<ShardAction>, Fault> {
        match *reply {
            MetaReply::Placed { target, home } => {
                (self.target, self.new_home) = (target, home);
                self.closing.retarget(None);
                self.commit(tx, fs)
            }
            MetaReply::Reserved { target, must_own, home } => {
                (self.target, self.new_home, self.reserved) = (target, home, true);
                let target = target.map(|(ino, _)| ino);
                self.closing
                    .retarget(target.filter(|_| self.kind == FileKind::Directory && self.how == RenameHow::Replace));
                let look = self.look(target.filter(|_| must_own));
                if self.exchanged_dir().is_none() {
                    return self.prepare(tx, fs, must_own.then_some(look));
                }
                self.state = State::Exchange;
                Ok([(tx.me, PeerAction::Check(look))].into_iter().chain(self.exchange()).collect())
            }
            // `Done` means that both names are links to the same file.
            MetaReply::Done | MetaReply::Error(_) => Ok(self.undo(reply.clone())),
            _ => {
                let reason = format!("{reply:?} is not a valid reply to a rename step");
                Ok(self.undo(MetaReply::Error(MetaError::Storage { reason })))
            }
        }
    }

    /// Returns the remaining steps that can still fail, or commits if there are none.
    fn prepare(&mut self, tx: &mut Tx<'_>, fs: FsId, look: Option<Look>) -> Result<Vec<ShardAction>, Fault> {
        self.state = State::Prepare { checks: look.is_some() };
        let check = look.map(|look| (tx.me, PeerAction::Check(look)));
        let asks: Vec<ShardAction> = check.into_iter().chain(self.closing.asks()).collect();
        if asks.is_empty() { self.commit(tx, fs) } else { Ok(asks) }
    }

    /// Removes the old entry, and returns the steps that other shards run concurrently.
    fn commit(&mut self, tx: &mut Tx<'_>, fs: FsId) -> Result<Vec<ShardAction>, Fault> {
        self.leave(tx, fs)?;
        self.state = State::Commit;
        let (parent, name, ino, kind) = (self.new_parent, self.new_name.clone(), self.ino, self.kind);
        let mut asks = self.closing.end(true);
        if self.reserved {
            asks.push((parent.shard(), PeerAction::InsertName { parent, name, ino, kind }));
        }
        // A local inode gets its change time when the old entry is removed, and a file in the destination shard when
        // the new entry is inserted.
        let is_updated = ino.shard() == tx.me || (ino.shard() == parent.shard() && kind != FileKind::Directory);
        if !is_updated || self.moved_dir().is_some() {
            asks.push(tell(ino, kind, self.moved_dir()));
        }
        match self.target {
            Some((ino, kind)) if self.how == RenameHow::Exchange => asks.push(tell(ino, kind, None)),
            Some((_, FileKind::Directory)) | None => {}
            Some((ino, _)) => asks.push((ino.shard(), PeerAction::DropLink { ino, owner: None })),
        }
        Ok(asks)
    }

    /// The steps of an exchange: insert each inode at the other's locked name, and update both inodes.
    fn exchange(&self) -> Vec<ShardAction> {
        let steps = |parent: InodeId, name: &Bytes, (ino, kind), moved| {
            [(parent.shard(), PeerAction::InsertName { parent, name: name.clone(), ino, kind }), tell(ino, kind, moved)]
        };
        let there = steps(self.new_parent, &self.new_name, (self.ino, self.kind), self.moved_dir());
        let back = self.target.map(|target| steps(self.parent, &self.name, target, self.exchanged_dir()));
        there.into_iter().chain(back.into_iter().flatten()).collect()
    }

    /// Aborts the rename, and returns the steps that roll back its changes in other shards.
    fn undo(&mut self, outcome: MetaReply) -> Vec<ShardAction> {
        self.state = State::Undo(Box::new(outcome));
        let (parent, name) = (self.new_parent, self.new_name.clone());
        let release = self.reserved.then_some((parent.shard(), PeerAction::ReleaseName { parent, name }));
        release.into_iter().chain(self.unmark()).chain(self.closing.end(false)).collect()
    }

    /// The step that clears the moving mark set by the destination shard, if there is one.
    fn unmark(&self) -> Option<ShardAction> {
        let (dir, moved) = (self.new_parent, self.exchanged_dir()?.ino);
        Some((dir.shard(), PeerAction::MoveDone { dir, moved }))
    }

    /// Finishes locally after all remote steps are done or rolled back.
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

    /// Removes the old entry, or points it to the target in an exchange.
    fn leave(&self, tx: &mut Tx<'_>, fs: FsId) -> Result<(), Fault> {
        dir::remove_held(tx, fs, self.parent, &self.name)?;
        if let (RenameHow::Exchange, Some((target, kind))) = (self.how, self.target) {
            let mut parent = dir::need_inode(tx, fs, self.parent)?;
            dir::insert(tx, fs, &mut parent, &self.name, target, kind);
        }
        // A directory that changes parent gets its change time from `SetParent`.
        if self.ino.shard() == tx.me && self.moved_dir().is_none() {
            super::peer::touch(tx, fs, self.ino)?;
        }
        Ok(())
    }
}

/// The step that updates a renamed inode's change time, and its parent if that changed.
fn tell(ino: InodeId, kind: FileKind, moved: Option<DirMove>) -> ShardAction {
    match moved {
        Some(moved) => (ino.shard(), PeerAction::SetParent { ino, parent: moved.into }),
        None => (ino.shard(), PeerAction::Moved { ino, kind }),
    }
}
