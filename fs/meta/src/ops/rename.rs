//! Renames an entry, replacing any entry with the new name. This takes one log entry if this shard has all the state
//! involved, and a cross-shard transaction otherwise. A client's operation log leaves other shards' parts to [`relink`].

use bytes::Bytes;
use forebay_types::{Cred, Errno, FileKind, FsId, InodeId};
use forebay_wire::meta::{LinkEffect, MetaError, MetaReply, MovedEntry, Mutation, RenameHow};

use crate::error::Fault;
use crate::namespace::access::{self, WRITE};
use crate::namespace::dir;
use crate::namespace::name::{self, NameKind};
use crate::namespace::split::Names;
use crate::namespace::tree;
use crate::quota;
use crate::record::Dentry;
use crate::session::Outcome;
use crate::tx::Tx;
use crate::txn::{self, Plan, closing::expected_parts, moved::Moved, relink, rename::Rename};

/// A name in a directory.
#[derive(Clone, Copy)]
pub(crate) struct Place<'a> {
    pub dir: InodeId,
    pub name: &'a Bytes,
}

/// The inode being renamed, and its destination.
pub(crate) struct RenameTarget<'a> {
    pub to: Place<'a>,
    pub ino: InodeId,
    pub kind: FileKind,
    pub how: RenameHow,
}

/// What a rename finds at its destination.
pub(crate) struct Found {
    pub target: Option<Dentry>,
    /// The user that must own the target, if the directory is sticky.
    pub owner: Option<u32>,
}

/// Checks that a rename may create its entry in a directory of this shard. The target's owner and emptiness are left to
/// the shard that holds the target.
pub(crate) fn check_arrival(tx: &Tx<'_>, fs: FsId, cred: &Cred, new: &RenameTarget<'_>) -> Result<Found, Fault> {
    let dir = dir::need_dir(tx, fs, new.to.dir, cred)?;
    let target = dir::find(tx, fs, &dir, new.to.name)?;
    match new.how {
        RenameHow::NoReplace if target.is_some() => return Err(Errno::Exists.into()),
        RenameHow::Exchange if target.is_none() => return Err(Errno::NoEntry.into()),
        _ => {}
    }
    let owner = access::sticky_owner(&dir, cred);
    if target.is_some_and(|t| t.ino == new.ino) {
        return Ok(Found { target, owner });
    }
    access::need(&dir, cred, WRITE)?;
    let moves_dir = new.kind == FileKind::Directory;
    if new.how == RenameHow::Exchange {
        if moves_dir {
            dir::need_subdir_capacity(&dir)?;
        }
        return Ok(Found { target, owner });
    }
    match target.map(|t| t.kind == FileKind::Directory) {
        Some(true) if !moves_dir => return Err(Errno::IsDirectory.into()),
        Some(false) if moves_dir => return Err(Errno::NotDirectory.into()),
        None if moves_dir => dir::need_subdir_capacity(&dir)?,
        _ => {}
    }
    Ok(Found { target, owner })
}

pub(super) fn apply(
    tx: &mut Tx<'_>,
    m: &Mutation,
    from: Place<'_>,
    to: Place<'_>,
    how: RenameHow,
    expected: &[InodeId],
) -> Result<Outcome, Fault> {
    let mut dir = dir::need_dir(tx, m.fs, from.dir, &m.cred)?;
    if name::check(from.name)? != NameKind::Plain || name::check(to.name)? != NameKind::Plain {
        return Err(if how == RenameHow::NoReplace { Errno::Exists } else { Errno::Busy }.into());
    }
    let dentry = dir::find(tx, m.fs, &dir, from.name)?.ok_or(Errno::NoEntry)?;
    if from.dir == to.dir && from.name == to.name {
        let exists = how == RenameHow::NoReplace;
        return if exists { Err(Errno::Exists.into()) } else { Ok(Outcome::Done(MetaReply::Done)) };
    }
    if to.dir == dentry.ino {
        return Err(Errno::Invalid.into());
    }
    if relink::is_uncounted(tx, from.dir, from.name) {
        return Err(Errno::Stale.into());
    }
    access::need(&dir, &m.cred, WRITE)?;
    let owner = access::sticky_owner(&dir, &m.cred);
    let new = RenameTarget { to, ino: dentry.ino, kind: dentry.kind, how };
    let mut replaced = expected.first().copied().filter(|ino| ino.shard().0 < tx.shard_count);
    if to.dir.shard() == tx.me {
        let into = dir::need_dir(tx, m.fs, to.dir, &m.cred)?;
        let (home, new_home) = (dir.home(), into.home());
        let same_dir = home == new_home;
        let moves_dir = dentry.kind == FileKind::Directory && !same_dir;
        if new_home == dentry.ino {
            return Err(Errno::Invalid.into());
        }
        // A file in this shard can switch quota directories in the same entry. A remote inode or a directory tree
        // cannot.
        let needs_recount =
            dentry.kind != FileKind::Directory && dentry.ino.shard() == tx.me && how != RenameHow::Exchange;
        if !needs_recount {
            quota::need_same(dir.quota_dir, &into)?;
        }
        let found = check_arrival(tx, m.fs, &m.cred, &new)?;
        if found.target.is_some_and(|t| t.ino == dentry.ino) {
            return Ok(Outcome::Done(MetaReply::Done));
        }
        let here = |ino: InodeId| ino.shard() == tx.me;
        let moved_known = here(dentry.ino) || (owner.is_none() && !moves_dir);
        let target = found.target;
        replaced = target.map(|target| target.ino);
        if how == RenameHow::Exchange {
            let target = target.ok_or(Errno::NoEntry)?;
            if here(dentry.ino)
                && here(target.ino)
                && (same_dir
                    || can_move_locally(tx, m.fs, &dentry, from, to)? && can_move_locally(tx, m.fs, &target, to, from)?)
            {
                let homes = (home, new_home);
                return exchange_at_once(tx, m, (from, to), (&dentry, &target), (owner, found.owner), homes);
            }
        } else {
            let target_known = match target {
                Some(t) => here(t.ino) && !is_shared(tx, m.fs, t.ino)?,
                None => true,
            };
            if moved_known && target_known && (same_dir || can_move_locally(tx, m.fs, &dentry, from, to)?) {
                at_once(tx, m, from, to, &dentry, &found, owner)?;
                return notify_moved(tx, m, to, &dentry);
            }
        }
    } else if is_logged(tx)
        && owner.is_none()
        && how != RenameHow::Exchange
        && dentry.kind != FileKind::Directory
        && to.dir.shard().0 < tx.shard_count
    {
        // The client holds the new parent too, and has checked that the file can get a name there that is free.
        let (name, cred) = (to.name.clone(), m.cred.clone());
        let entry = MovedEntry { name, ino: dentry.ino, kind: dentry.kind, quota_dir: dir.quota_dir, cred };
        dir::remove(tx, m.fs, &mut dir, from.name, &dentry);
        relink::note_move(tx, m.fs, (from.dir, from.name), to.dir, entry);
        if dentry.ino.shard() == tx.me {
            txn::peer::touch(tx, m.fs, dentry.ino)?;
        }
        return notify_moved(tx, m, to, &dentry);
    }
    let id = txn::begin(tx)?;
    dir::hold(tx, m.fs, from.dir, from.name, id);
    if dentry.kind == FileKind::Directory && from.dir != to.dir {
        tree::mark(tx, m.fs, from.dir, dentry.ino, id);
    }
    let mut parts = expected_parts(tx, replaced, expected);
    if parts.contains(&dentry.ino) || parts.contains(&to.dir) {
        // The hint is wrong: closing these directories would block the rename itself.
        parts.clear();
    }
    let (plan, first) = Rename::new(&m.cred, (&dir, from.name), &new, &parts);
    txn::launch(tx, m, id, Plan::Rename(Box::new(plan)), first)
}

fn is_logged(tx: &Tx<'_>) -> bool {
    tx.is_copy || tx.logged && tx.is_level_five
}

/// Finishes a rename whose entries have changed. If the inode is in another shard, updates its change time there.
fn notify_moved(tx: &mut Tx<'_>, m: &Mutation, to: Place<'_>, dentry: &Dentry) -> Result<Outcome, Fault> {
    if dentry.ino.shard() == tx.me {
        return Ok(Outcome::Done(MetaReply::Done));
    }
    if is_logged(tx) {
        relink::note(tx, (to.dir, to.name), dentry.ino, LinkEffect::Kept);
        return Ok(Outcome::Done(MetaReply::Done));
    }
    let id = txn::begin(tx)?;
    let moved = Moved { ino: dentry.ino, kind: dentry.kind };
    let first = moved.first();
    txn::launch(tx, m, id, Plan::Moved(moved), vec![first])
}

fn at_once(
    tx: &mut Tx<'_>,
    m: &Mutation,
    from: Place<'_>,
    to: Place<'_>,
    dentry: &Dentry,
    found: &Found,
    owner: Option<u32>,
) -> Result<(), Fault> {
    let homes = [from.dir, to.dir].map(|dir| dir::need_inode(tx, m.fs, dir).map(|dir| dir.home()));
    let [home, new_home] = homes;
    let (home, new_home) = (home?, new_home?);
    let moves_dir = dentry.kind == FileKind::Directory && home != new_home;
    let mut moved = if dentry.ino.shard() == tx.me { Some(dir::need_inode(tx, m.fs, dentry.ino)?) } else { None };
    if let Some(moved) = &moved {
        access::need_owner(moved, owner)?;
        if moves_dir {
            access::need(moved, &m.cred, WRITE)?;
        }
    }
    let replaced = found.target.map(|t| dir::need_inode(tx, m.fs, t.ino)).transpose()?;
    if let Some(replaced) = &replaced {
        access::need_owner(replaced, found.owner)?;
        if replaced.is_dir() {
            if replaced.dying.is_some() {
                return Err(MetaError::Busy.into());
            }
            dir::need_empty(tx, m.fs, replaced.attr.ino)?;
        }
    }
    let mut source = dir::need_inode(tx, m.fs, from.dir)?;
    dir::remove(tx, m.fs, &mut source, from.name, dentry);
    let mut dest = dir::need_inode(tx, m.fs, to.dir)?;
    if let Some(target) = &found.target {
        dir::remove(tx, m.fs, &mut dest, to.name, target);
    }
    dir::insert(tx, m.fs, &mut dest, to.name, dentry.ino, dentry.kind);
    if let Some(moved) = &mut moved {
        moved.attr.ctime = tx.now;
        if source.quota_dir != dest.quota_dir {
            if moved.is_dir() || moved.attr.nlink != 1 {
                return Err(Errno::CrossDevice.into());
            }
            moved.quota_dir = dest.quota_dir;
        }
        if moves_dir {
            moved.parent = new_home;
        }
        tx.put_inode(m.fs, moved);
    }
    if let Some(replaced) = replaced {
        dir::drop_link(tx, m.fs, replaced)?;
    }
    Ok(())
}

/// Swaps two entries whose inodes are both in this shard.
fn exchange_at_once(
    tx: &mut Tx<'_>,
    m: &Mutation,
    (from, to): (Place<'_>, Place<'_>),
    (there, here): (&Dentry, &Dentry),
    (owner, target_owner): (Option<u32>, Option<u32>),
    (home, new_home): (InodeId, InodeId),
) -> Result<Outcome, Fault> {
    let same_dir = home == new_home;
    for (dentry, owner, into) in [(there, owner, new_home), (here, target_owner, home)] {
        let mut inode = dir::need_inode(tx, m.fs, dentry.ino)?;
        access::need_owner(&inode, owner)?;
        if inode.is_dir() && !same_dir {
            if inode.dying.is_some() {
                return Err(MetaError::Busy.into());
            }
            access::need(&inode, &m.cred, WRITE)?;
            inode.parent = into;
        }
        inode.attr.ctime = tx.now;
        tx.put_inode(m.fs, &mut inode);
    }
    dir::replace(tx, m.fs, from.dir, from.name, there, here)?;
    dir::replace(tx, m.fs, to.dir, to.name, here, there)?;
    Ok(Outcome::Done(MetaReply::Done))
}

/// Whether a directory has, or is about to have, partitions in other shards. If so, one log entry cannot remove it.
fn is_shared(tx: &Tx<'_>, fs: FsId, ino: InodeId) -> Result<bool, Fault> {
    Ok(tx.inode(fs, ino)?.is_some_and(|inode| inode.names != Names::Whole))
}

/// Whether this shard alone can verify that the move creates no cycle. Always true for a non-directory.
fn can_move_locally(tx: &Tx<'_>, fs: FsId, dentry: &Dentry, from: Place<'_>, to: Place<'_>) -> Result<bool, Fault> {
    Ok(dentry.kind != FileKind::Directory || tree::can_move_locally(tx, fs, dentry.ino, from.dir, to.dir)?)
}
