//! Applies the work of a client that has returned after its leases ended, except what conflicts.
//!
//! The rows show whether another session has changed a name. The leader has found the changed bytes and attributes in
//! its [history](crate::history).

use forebay_types::{Errno, InodeId, limits};
use forebay_wire::meta::{LoggedOp, MetaError, MetaReply, MutateOp, Mutation, Named, Overlap, ReplayedOp};

use crate::error::Fault;
use crate::namespace::dir;
use crate::ops::logged;
use crate::quota;
use crate::tx::Tx;
use crate::txn::let_go;

pub(super) fn apply(tx: &mut Tx<'_>, m: &Mutation, ops: &[ReplayedOp]) -> Result<MetaReply, Fault> {
    let mut failed = Vec::new();
    for (place, replayed) in (0..).zip(ops) {
        let before = tx.savepoint();
        match one(tx, m, replayed) {
            Ok(()) => failed.extend((replayed.overlap == Overlap::Partial).then(|| (place, Errno::Stale.into()))),
            // A transaction holds a name only briefly, so the client sends the whole batch again.
            Err(fault @ (Fault::Broken(_) | Fault::Refused(MetaError::Busy))) => return Err(fault),
            Err(Fault::Refused(error)) => {
                tx.rollback(before);
                if logged::needs_rewrite(tx, ops.last().map(|last| &last.logged), &error)? {
                    return Err(error.into());
                }
                failed.push((place, error));
                keep_aside(tx, m, replayed)?;
            }
        }
    }
    let_go::tell(tx, m.fs)?;
    Ok(MetaReply::Logged { failed, over: quota::over_by_growth(tx, m.fs)? })
}

/// Gives a new directory or a renamed inode whose name is taken the name `NAME.conflict-INODE`. Its contents are in no
/// conflict, and may be the only copy. Later operations also rely on its old name being free.
fn keep_aside(tx: &mut Tx<'_>, m: &Mutation, refused: &ReplayedOp) -> Result<(), Fault> {
    let mut aside = ReplayedOp::new(refused.logged.clone(), Named { victim: None, ..refused.named });
    let ino = refused.logged.ino.or(refused.named.moved);
    let (MutateOp::Mkdir { name, .. } | MutateOp::Rename { new_name: name, .. }, Some(ino)) =
        (&mut aside.logged.op, ino)
    else {
        return Ok(());
    };
    let suffix = format!(".conflict-{}", ino.0);
    *name = [&name[..name.len().min(limits::NAME_MAX - suffix.len())], suffix.as_bytes()].concat().into();
    let before = tx.savepoint();
    match one(tx, m, &aside) {
        Err(Fault::Refused(error)) if error != MetaError::Busy => {
            tx.rollback(before);
            Ok(())
        }
        kept => kept,
    }
}

fn one(tx: &mut Tx<'_>, m: &Mutation, ReplayedOp { logged, named, overlap }: &ReplayedOp) -> Result<(), Fault> {
    let find = |(parent, name): (InodeId, &[u8])| {
        Ok::<_, Fault>(dir::find(tx, m.fs, &dir::need_inode(tx, m.fs, parent)?, name)?.map(|found| found.ino))
    };
    let victim = logged.op.victim().map(find).transpose()?.flatten();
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
