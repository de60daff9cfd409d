//! No directory becomes part of itself, though shards move directories at the same time.
//!
//! A transaction *marks* a directory as moving, in the shard that has its name, from before it looks at the tree until the directory knows its
//! new parent. Then it climbs from the new place to the root ([`crate::errand`]); a mark of another transaction on the way has it wait, or
//! give up. Of moves that would make a circle together, the one that marked last finds each of the others marked or done: so it waits, or
//! comes to its own directory and is refused. Moves that are not above each other's new places know nothing of each other.
//!
//! Invariant: a directory's `parent` is where its name is, unless it is marked there.

use forebay_types::{Cred, Errno, FsId, InodeId};
use forebay_wire::meta::{DirMove, MetaError, MetaReply, TxnId};

use crate::access::{self, WRITE};
use crate::dir;
use crate::error::Fault;
use crate::record::Inode;
use crate::tx::Tx;
use crate::txn::waits_for;

/// Most directories that are climbed at a time: a path has room for no more, and damage may have made a circle.
const LEVELS: usize = 2048;

/// A directory that has its name in `dir` is about to move.
pub(crate) fn mark(tx: &mut Tx<'_>, fs: FsId, dir: InodeId, moved: InodeId, txn: TxnId) {
    tx.put(tx.keys.moving(fs, dir, moved), &txn);
}

/// The end of [`mark`]. The directory may be back by now, and marked by another.
pub(crate) fn unmark(tx: &mut Tx<'_>, fs: FsId, dir: InodeId, moved: InodeId, txn: TxnId) -> Result<(), Fault> {
    if mover(tx, fs, dir, moved)? == Some(txn) {
        tx.delete(tx.keys.moving(fs, dir, moved));
    }
    Ok(())
}

fn mover(tx: &Tx<'_>, fs: FsId, dir: InodeId, moved: InodeId) -> Result<Option<TxnId>, Fault> {
    tx.get("move", &tx.keys.moving(fs, dir, moved))
}

/// What a directory is in, or is a part of; nothing for the root.
fn up(dir: &Inode) -> Option<InodeId> {
    Some(if dir.is_part() { dir.home() } else { dir.parent }).filter(|up| *up != dir.attr.ino)
}

/// A directory all of whose marks are in this shard.
fn whole_here(tx: &Tx<'_>, fs: FsId, ino: InodeId) -> Result<Option<Inode>, Fault> {
    let found = if ino.shard() == tx.me { tx.inode(fs, ino)? } else { None };
    Ok(found.filter(|dir| dir.split().is_none()))
}

/// Answers [`forebay_wire::meta::ReadOp::Movable`].
pub(crate) fn movable(tx: &Tx<'_>, fs: FsId, of: &DirMove, cred: &Cred) -> Result<MetaReply, Fault> {
    let moved = dir::need_living_dir(tx, fs, of.ino)?;
    access::need(&moved, cred, WRITE)?;
    if moved.parent == of.from { Ok(MetaReply::Done) } else { Err(Errno::Again.into()) }
}

/// Answers [`forebay_wire::meta::ReadOp::Above`].
pub(crate) fn above(
    tx: &Tx<'_>,
    fs: FsId,
    txn: TxnId,
    ino: InodeId,
    child: Option<InodeId>,
) -> Result<MetaReply, Fault> {
    let need_unmarked = |dir, child| match mover(tx, fs, dir, child)?.filter(|other| *other != txn) {
        None => Ok(()),
        Some(other) if waits_for(txn, other) => Err(Fault::from(MetaError::Busy)),
        Some(_) => Err(Errno::Again.into()),
    };
    let mut at = dir::need_living_dir(tx, fs, ino)?;
    child.map_or(Ok(()), |child| need_unmarked(ino, child))?;
    let parts = at.split().map_or_else(Vec::new, |split| split.parts[1..].to_vec());
    let mut path = Vec::new();
    while let Some(parent) = up(&at).filter(|_| path.len() < LEVELS) {
        path.push(parent);
        let Some(dir) = whole_here(tx, fs, parent)? else { break };
        need_unmarked(parent, at.attr.ino)?;
        at = dir;
    }
    Ok(MetaReply::Above { path, parts })
}

/// A directory of this shard and those above it, as far as this shard knows that none of them moves.
fn at_rest(tx: &Tx<'_>, fs: FsId, ino: InodeId) -> Result<Vec<InodeId>, Fault> {
    let (mut at, mut path) = (dir::need_inode(tx, fs, ino)?, vec![ino]);
    while let Some(parent) = up(&at).filter(|_| path.len() < LEVELS)
        && let Some(dir) = whole_here(tx, fs, parent)?
        && mover(tx, fs, parent, at.attr.ino)?.is_none()
    {
        path.push(parent);
        at = dir;
    }
    Ok(path)
}

/// Whether this shard alone can tell that one of its directories may go from one of its directories into another: it knows the way from both up to
/// one that they are both below, and nothing on these ways moves. An error where it may not.
pub(crate) fn moves_here(tx: &Tx<'_>, fs: FsId, moved: InodeId, from: InodeId, into: InodeId) -> Result<bool, Fault> {
    let (old, new) = (at_rest(tx, fs, moved)?, at_rest(tx, fs, into)?);
    if new.contains(&moved) {
        return Err(Errno::Invalid.into());
    }
    // Ways that meet go on together.
    Ok(old.get(1) == Some(&from) && old.last() == new.last())
}
