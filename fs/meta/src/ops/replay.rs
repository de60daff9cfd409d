//! Applies the work of a client that has returned after its leases ended, except what conflicts.
//!
//! The rows show whether another session has changed a name. The leader has found the changed bytes and attributes in
//! its [history](crate::history).

use forebay_types::{Errno, FileKind, InodeId, limits};
use forebay_wire::meta::{LoggedOp, MetaError, MutateOp, Mutation, Named, Overlap, ReplayedOp};

use crate::error::Fault;
use crate::namespace::access::{self, Inherited};
use crate::namespace::dir::{self, NewInode};
use crate::namespace::name::conflict_name;
use crate::ops::{create, logged, tmpfile};
use crate::record::Inode;
use crate::session::Outcome;
use crate::tx::Tx;
use crate::txn::relink;

pub(super) fn apply(tx: &mut Tx<'_>, m: &Mutation, ops: &[ReplayedOp]) -> Result<Outcome, Fault> {
    let mut failed = Vec::new();
    for (place, replayed) in (0..).zip(ops) {
        tx.place = place;
        let followed = follow_aside(tx, m, replayed)?;
        let (before, replayed) = (tx.savepoint(), followed.as_ref().unwrap_or(replayed));
        match one(tx, m, replayed) {
            Ok(()) => failed.extend((replayed.overlap == Overlap::Partial).then(|| (place, Errno::Stale.into()))),
            // A transaction holds a name only briefly, so the client sends the whole batch again.
            Err(fault @ (Fault::Broken(_) | Fault::Refused(MetaError::Busy))) => return Err(fault),
            Err(Fault::Refused(error)) => {
                tx.rollback(before);
                if logged::needs_rewrite(tx, ops.last().map(|last| &last.logged), &error)? {
                    return Err(error.into());
                }
                failed.push((place, keep(tx, m, replayed, &error)?.map_or(error, MetaError::from)));
            }
        }
    }
    relink::end_batch(tx, m, failed)
}

/// Gives a new, linked or renamed inode whose name is taken its [`conflict_name`]. Its contents are in no conflict, and may be the
/// only copy. Later operations also rely on its old name being free.
///
/// Returns the operation's error in the reply, from which the client learns where the inode is: `Exists` if it has that
/// name, and `NoEntry` if it has none. With `None` the original error stays.
fn keep(tx: &mut Tx<'_>, m: &Mutation, refused: &ReplayedOp, error: &MetaError) -> Result<Option<Errno>, Fault> {
    let linked = if let MutateOp::Link { ino, .. } = refused.logged.op { Some(ino) } else { None };
    let Some(ino) = refused.logged.ino.or(refused.named.moved).or(linked) else { return Ok(None) };
    // A create that says it moves something was made under a lost lock.
    let is_new = tx.is_level_five && refused.named.moved.is_none();
    let mut aside = ReplayedOp::new(refused.logged.clone(), Named { victim: None, ..refused.named });
    let name = match &mut aside.logged.op {
        MutateOp::Mkdir { name, .. } | MutateOp::Rename { new_name: name, .. } => name,
        MutateOp::Create { name, .. } | MutateOp::Link { name, .. } if is_new => name,
        _ => return Ok(None),
    };
    *name = conflict_name(name, ino);
    // In a split directory its own name may be free, on another shard.
    let may_be_free = is_new && matches!(error, MetaError::Split { .. });
    if !may_be_free && attempt(tx, |tx| one(tx, m, &aside))? {
        return Ok(tx.is_level_five.then_some(Errno::Exists));
    }
    Ok((is_new && attempt(tx, |tx| create_unnamed(tx, m, &refused.logged, ino))?).then_some(Errno::NoEntry))
}

/// Returns false, and changes nothing, if `work` is refused.
fn attempt(tx: &mut Tx<'_>, work: impl FnOnce(&mut Tx<'_>) -> Result<(), Fault>) -> Result<bool, Fault> {
    let before = tx.savepoint();
    match work(tx) {
        Err(Fault::Refused(error)) if error != MetaError::Busy => {
            tx.rollback(before);
            Ok(false)
        }
        done => done.map(|()| true),
    }
}

/// Creates an inode whose directory has been removed, frozen or split, without a name. Its client then links it. If that
/// has crashed, a file ends as after `O_TMPFILE`, and `fsck` finds a directory.
fn create_unnamed(tx: &mut Tx<'_>, m: &Mutation, logged: &LoggedOp, ino: InodeId) -> Result<(), Fault> {
    let (parent, mode, node) = match &logged.op {
        MutateOp::Create { parent, mode, node, .. } => (*parent, *mode, Some(node)),
        MutateOp::Mkdir { parent, mode, .. } => (*parent, *mode, None),
        _ => return Err(Errno::Invalid.into()),
    };
    logged::need_unused(tx, m, ino)?;
    let (cred, kind) = (&logged.cred, node.map_or(FileKind::Directory, create::kind_of));
    let dir = tx.inode(m.fs, parent)?.filter(|dir| dir.is_dir() && dir.attr.nlink > 0 && !dir.frozen);
    // Its mode was chosen for the users who could enter its directory.
    let private = Inherited { gid: cred.gid, mode: mode.mode & 0o700, acl: None, default_acl: None };
    let (parent, class, quota_dir, inherited) = match dir {
        Some(dir) => (dir.home(), dir.class, dir.quota_dir, access::inherit(&dir, cred, mode, kind)),
        None => (InodeId::ROOT, Default::default(), None, private),
    };
    let birth = NewInode { ino, kind, parent, uid: cred.uid, class, quota_dir, inherited };
    let Some(node) = node else {
        let mut inode = Inode { linkable: true, ..dir::born(tx, birth) };
        return dir::insert_inode(tx, m.fs, &mut inode);
    };
    create::check_node(node, cred.uid)?;
    let inode = create::born(tx, birth, node);
    tmpfile::insert(tx, m, inode, true).map(drop)
}

/// A rename or removal of an inode that was [kept](keep) beside its name, changed to find it there.
fn follow_aside(tx: &Tx<'_>, m: &Mutation, replayed: &ReplayedOp) -> Result<Option<ReplayedOp>, Fault> {
    if !tx.is_level_five || replayed.named == Named::default() {
        return Ok(None);
    }
    let (mut followed, named) = (replayed.clone(), replayed.named);
    let (parent, name, ino) = match (&mut followed.logged.op, named.moved, named.victim) {
        (MutateOp::Rename { parent, name, .. }, Some(ino), _)
        | (MutateOp::Unlink { parent, name } | MutateOp::Rmdir { parent, name, .. }, _, Some(ino)) => {
            (*parent, name, ino)
        }
        _ => return Ok(None),
    };
    *name = conflict_name(name, ino);
    let is_aside = dir::find_held(tx, m.fs, parent, name)?.is_some_and(|found| found.ino == ino);
    Ok(is_aside.then_some(followed))
}

fn one(tx: &mut Tx<'_>, m: &Mutation, ReplayedOp { logged, named, overlap }: &ReplayedOp) -> Result<(), Fault> {
    let find = |(parent, name): (InodeId, &[u8])| {
        Ok::<_, Fault>(dir::find(tx, m.fs, &dir::need_inode(tx, m.fs, parent)?, name)?.map(|found| found.ino))
    };
    let victim = logged.op.victim().filter(|(dir, _)| dir.shard() == tx.me).map(find).transpose()?.flatten();
    let moved = match &logged.op {
        MutateOp::Rename { parent, name, .. } => find((*parent, name))?,
        // Another session has removed it too.
        MutateOp::Unlink { .. } | MutateOp::Rmdir { .. } if victim.is_none() => return Ok(()),
        _ => None,
    };
    if *overlap == Overlap::Whole || moved != named.moved || victim.is_some_and(|ino| Some(ino) != named.victim) {
        return Err(Errno::Stale.into());
    }
    if *overlap == Overlap::Appended {
        let moved = at_end(tx, m, logged.clone())?;
        return logged::one(tx, m, &moved);
    }
    logged::one(tx, m, logged)
}

/// Moves the data of a commit to the end of its file.
fn at_end(tx: &Tx<'_>, m: &Mutation, mut logged: LoggedOp) -> Result<LoggedOp, Fault> {
    let MutateOp::Commit { ino, extents, size_at_least, .. } = &mut logged.op else {
        return Err(Errno::Invalid.into());
    };
    *size_at_least = dir::need_inode(tx, m.fs, *ino)?.attr.size;
    for extent in extents {
        extent.range.offset = *size_at_least;
        let end = size_at_least.checked_add(extent.range.len).filter(|end| *end <= limits::FILE_SIZE_MAX);
        *size_at_least = end.ok_or(Errno::TooBig)?;
    }
    Ok(logged)
}
