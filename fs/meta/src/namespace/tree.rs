//! Cycle prevention: no directory becomes its own ancestor, even when shards move directories concurrently.
//!
//! A transaction *marks* a directory as moving, on the shard that holds its entry, from before it reads the tree until
//! the directory records its new parent. It then walks from the destination to the root ([`crate::TxnDriver`]), and waits
//! or aborts if it meets another transaction's mark. Among moves that would form a cycle, the last to mark finds each
//! of the others marked or finished. It therefore either waits, or reaches its own directory and is refused. Moves that
//! are not above each other's destinations do not interact.
//!
//! Invariant: a directory's `parent` is the directory that holds its entry, unless it is marked there.

use forebay_types::{Cred, Errno, FsId, InodeId};
use forebay_wire::meta::{DirMove, MetaError, MetaReply, TxnId};

use crate::error::Fault;
use crate::namespace::access::{self, WRITE};
use crate::namespace::dir;
use crate::record::Inode;
use crate::tx::Tx;
use crate::txn::waits_for;

/// The maximum number of levels per walk. No path has more, and corruption may have created a cycle.
const LEVELS: usize = 2048;

/// Marks `moved`, whose entry is in `dir`, as being moved by `txn`.
pub(crate) fn mark(tx: &mut Tx<'_>, fs: FsId, dir: InodeId, moved: InodeId, txn: TxnId) {
    tx.put(tx.keys.moving(fs, dir, moved), &txn);
}

/// Removes the [`mark`] if it is still `txn`'s: the directory may have moved back and been marked by another
/// transaction.
pub(crate) fn unmark(tx: &mut Tx<'_>, fs: FsId, dir: InodeId, moved: InodeId, txn: TxnId) -> Result<(), Fault> {
    if mover(tx, fs, dir, moved)? == Some(txn) {
        tx.delete(tx.keys.moving(fs, dir, moved));
    }
    Ok(())
}

fn mover(tx: &Tx<'_>, fs: FsId, dir: InodeId, moved: InodeId) -> Result<Option<TxnId>, Fault> {
    tx.get("move", &tx.keys.moving(fs, dir, moved))
}

/// A directory's parent, or a partition's directory; `None` for the root.
fn up(dir: &Inode) -> Option<InodeId> {
    Some(if dir.is_part() { dir.home() } else { dir.parent }).filter(|up| *up != dir.attr.ino)
}

/// Loads a directory if it is on this shard and not split, so that all marks on its children are here.
fn local_unsplit_dir(tx: &Tx<'_>, fs: FsId, ino: InodeId) -> Result<Option<Inode>, Fault> {
    let found = if ino.shard() == tx.me { tx.inode(fs, ino)? } else { None };
    Ok(found.filter(|dir| dir.split().is_none()))
}

/// Answers [`forebay_wire::meta::ReadOp::Movable`].
pub(crate) fn movable(tx: &Tx<'_>, fs: FsId, of: &DirMove, cred: &Cred) -> Result<MetaReply, Fault> {
    let moved = dir::need_live_dir(tx, fs, of.ino)?;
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
    let mut at = dir::need_live_dir(tx, fs, ino)?;
    child.map_or(Ok(()), |child| need_unmarked(ino, child))?;
    let parts = at.split().map_or_else(Vec::new, |split| split.parts[1..].to_vec());
    let mut path = Vec::new();
    while let Some(parent) = up(&at).filter(|_| path.len() < LEVELS) {
        path.push(parent);
        let Some(dir) = local_unsplit_dir(tx, fs, parent)? else { break };
        need_unmarked(parent, at.attr.ino)?;
        at = dir;
    }
    Ok(MetaReply::Above { path, parts })
}

/// A directory of this shard and its ancestors, as far up as this shard knows that none of them is moving.
fn stable_ancestors(tx: &Tx<'_>, fs: FsId, ino: InodeId) -> Result<Vec<InodeId>, Fault> {
    let (mut at, mut path) = (dir::need_inode(tx, fs, ino)?, vec![ino]);
    while let Some(parent) = up(&at).filter(|_| path.len() < LEVELS)
        && let Some(dir) = local_unsplit_dir(tx, fs, parent)?
        && mover(tx, fs, parent, at.attr.ino)?.is_none()
    {
        path.push(parent);
        at = dir;
    }
    Ok(path)
}

/// Whether this shard alone can tell that `moved` may move from `from` to `into`, all three being on this shard. That
/// is so if it stores both paths up to a common ancestor and nothing on them is moving. Fails if the move would create
/// a cycle.
pub(crate) fn can_move_locally(
    tx: &Tx<'_>,
    fs: FsId,
    moved: InodeId,
    from: InodeId,
    into: InodeId,
) -> Result<bool, Fault> {
    let (old, new) = (stable_ancestors(tx, fs, moved)?, stable_ancestors(tx, fs, into)?);
    if new.contains(&moved) {
        return Err(Errno::Invalid.into());
    }
    // Paths that meet end at the same directory.
    Ok(old.get(1) == Some(&from) && old.last() == new.last())
}
