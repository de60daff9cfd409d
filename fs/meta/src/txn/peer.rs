//! The participant side of a transaction: executes steps that a shard, possibly this one, requests.
//!
//! Each step runs once, and its reply is stored until the source reports that the transaction has ended. A step that
//! meets another transaction's lock either replies [`Errno::Again`], which makes the source abort with `Busy`, or is
//! retried ([`retries_until_done`]).

use bytes::Bytes;
use forebay_types::{Attr, Errno, FileKind, FsId, InodeId, limits};
use forebay_wire::meta::{Look, MetaError, MetaReply, NewName, PeerAction, PeerStep, RenameHow, TxnId};

use super::waits_for;
use crate::data::loans;
use crate::error::Fault;
use crate::key;
use crate::namespace::access::{self, Inherited};
use crate::namespace::dir::{self, NewInode};
use crate::namespace::name::{self, NameKind};
use crate::namespace::split;
use crate::namespace::tree;
use crate::ops::rename::{Place, RenameTarget, check_arrival};
use crate::quota::{self, Enforce};
use crate::tx::Tx;

/// Executes a step, or returns its stored reply if it has run before.
pub(crate) fn answer(tx: &mut Tx<'_>, step: &PeerStep) -> Result<MetaReply, Fault> {
    let source = step.txn.source;
    let forgotten = tx.get_raw(&tx.keys.forgotten(source))?.map_or(0, |bytes| key::number(&bytes, 0));
    if step.txn.number < forgotten {
        // A delayed duplicate from a transaction that has ended.
        return Ok(MetaReply::Error(Errno::Stale.into()));
    }
    let key = tx.keys.answer(step.txn, step.step);
    if let Some(reply) = tx.get("answer", &key)? {
        return Ok(reply);
    }
    if step.forget_below > forgotten {
        tx.put_raw(tx.keys.forgotten(source), step.forget_below.to_be_bytes().to_vec());
        let from = tx.keys.answer(TxnId { source, number: forgotten }, 0);
        let to = tx.keys.answer(TxnId { source, number: step.forget_below }, 0);
        tx.delete_all(&(from, to))?;
    }
    let before = tx.savepoint();
    let acted = act(tx, step).and_then(|reply| quota::settle(tx, Enforce::Yes).map(|()| reply));
    let reply = match acted {
        Ok(reply) => reply,
        // Store no reply: the source retries the step until it succeeds.
        Err(Fault::Refused(error)) if retries_until_done(tx, step, &error)? => return Err(MetaError::Busy.into()),
        Err(Fault::Refused(error)) => {
            tx.rollback(before);
            // This reply is final, so store `Again`. A `Busy` reply means that the step did not run and must be resent.
            MetaReply::Error(if error == MetaError::Busy { Errno::Again.into() } else { error })
        }
        Err(broken) => return Err(broken),
    };
    tx.put(key, &reply);
    Ok(reply)
}

/// Whether a refused step should be retried until it succeeds, instead of aborting its transaction.
fn retries_until_done(tx: &Tx<'_>, step: &PeerStep, refusal: &MetaError) -> Result<bool, Fault> {
    Ok(match &step.action {
        PeerAction::MakePart { .. } | PeerAction::TakeNames { .. } | PeerAction::GiveNames { .. } => true,
        // A rename locks its old name. If two renames want each other's names, one waits; a cycle of them never all
        // wait.
        PeerAction::PlaceName(new) if new.kind != FileKind::Directory => {
            let holder = dir::holder(tx, step.fs, new.parent, &new.name)?;
            *refusal == MetaError::Busy && holder.is_some_and(|holder| waits_for(step.txn, holder))
        }
        _ => false,
    })
}

fn act(tx: &mut Tx<'_>, step: &PeerStep) -> Result<MetaReply, Fault> {
    let (fs, txn) = (step.fs, step.txn);
    match &step.action {
        PeerAction::MakeDirectory { ino, parent, mode, uid, gid, class, acl, default_acl, quota_dir } => {
            tx.local(*ino)?;
            let (acl, default_acl) = (acl.clone(), default_acl.clone());
            let inherited = Inherited { gid: *gid, mode: *mode, acl, default_acl };
            let kind = FileKind::Directory;
            let (ino, parent, quota_dir) = (*ino, *parent, *quota_dir);
            let birth = NewInode { ino, kind, parent, uid: *uid, class: *class, quota_dir, inherited };
            let mut inode = dir::born(tx, birth);
            dir::insert_inode(tx, fs, &mut inode)?;
            Ok(MetaReply::Attr(inode.attr))
        }
        PeerAction::KillDirectory { ino } => kill(tx, fs, txn, *ino, None),
        PeerAction::ReviveDirectory { ino } => revive(tx, fs, txn, *ino),
        PeerAction::AddLink { ino, quota_dir } => add_link(tx, fs, *ino, *quota_dir).map(MetaReply::Attr),
        PeerAction::RemoveDirectory { ino, owner } => match kill(tx, fs, txn, *ino, *owner)? {
            MetaReply::Done => drop_link(tx, fs, txn, *ino, None),
            layout => Ok(layout),
        },
        PeerAction::DropLink { ino, owner } => drop_link(tx, fs, txn, *ino, *owner),
        PeerAction::DropUnchanged { ino, owner, content } => match dir::need_inode(tx, fs, *ino)?.attr.content() {
            found if found != *content => Err(Errno::Stale.into()),
            _ if tx.held => Err(Errno::Busy.into()),
            _ => drop_link(tx, fs, txn, *ino, *owner),
        },
        PeerAction::DropLinks { inodes } => {
            tx.prefetch_inodes(fs, inodes)?;
            for ino in inodes {
                if let Some(inode) = tx.inode(fs, *ino)?.filter(|inode| !inode.is_dir() && inode.attr.nlink > 0) {
                    dir::drop_link(tx, fs, inode)?;
                }
            }
            Ok(MetaReply::Done)
        }
        PeerAction::Relink { changes } => super::relink::apply(tx, fs, changes),
        PeerAction::PlaceName(new) => place(tx, fs, txn, new),
        PeerAction::InsertName { parent, name, ino, kind } => insert(tx, fs, txn, (*parent, name), (*ino, *kind)),
        PeerAction::ReleaseName { parent, name } => {
            need_held(tx, fs, txn, *parent, name)?;
            dir::release(tx, fs, *parent, name);
            Ok(MetaReply::Done)
        }
        PeerAction::SetParent { ino, parent } => {
            let mut inode = dir::need_inode(tx, fs, *ino)?;
            inode.parent = *parent;
            inode.attr.ctime = tx.now;
            tx.put_inode(fs, &mut inode);
            Ok(MetaReply::Done)
        }
        PeerAction::Moved { ino, .. } => {
            touch(tx, fs, *ino)?;
            Ok(MetaReply::Done)
        }
        PeerAction::Check(look) => check(look).map(|()| MetaReply::Done),
        PeerAction::MoveDone { dir, moved } => tree::unmark(tx, fs, *dir, *moved, txn).map(|()| MetaReply::Done),
        PeerAction::MakePart { ino, dir, index, of, facts } => {
            split::make_part(tx, fs, *ino, (*dir, *index, *of), facts).map(|()| MetaReply::Done)
        }
        PeerAction::SetPart { ino, facts, mtime } => {
            split::set_part(tx, fs, *ino, facts, *mtime).map(|()| MetaReply::Done)
        }
        PeerAction::Lend { loans } => loans::lend(tx, loans).map(|()| MetaReply::Done),
        PeerAction::LendWhole { loans, borrowed } => crate::data::pins::lend_whole(tx, loans, borrowed),
        PeerAction::Return { loans } => loans::drop_returned(tx, loans).map(|()| MetaReply::Done),
        PeerAction::TakeNames { dir } => split::take_names(tx, fs, *dir).map(|()| MetaReply::Done),
        PeerAction::GiveNames { part, names } => split::give_names(tx, fs, *part, names).map(|()| MetaReply::Done),
    }
}

/// Executes [`PeerAction::Check`].
pub(crate) fn check(look: &Look) -> Result<(), Fault> {
    verdict(look, |_| true, true)
}

/// The verdict of a rename's cross-shard checks: ownership of the inodes that `count` selects, and ancestry if `moves`.
fn verdict(look: &Look, count: impl Fn(InodeId) -> bool, moves: bool) -> Result<(), Fault> {
    if look.owns.iter().any(|&(ino, owns)| count(ino) && !owns) {
        return Err(Errno::NotPermitted.into());
    }
    look.refused.filter(|_| moves).map_or(Ok(()), |errno| Err(errno.into()))
}

/// Increments a file's link count. This may be the first link of an `O_TMPFILE` file, or of a directory that a
/// replay has left without a name, whose count includes that link already.
pub(crate) fn add_link(tx: &mut Tx<'_>, fs: FsId, ino: InodeId, quota_dir: Option<InodeId>) -> Result<Attr, Fault> {
    let mut inode = dir::need_inode(tx, fs, ino)?;
    if inode.is_dir() && !inode.linkable {
        return Err(Errno::NotPermitted.into());
    }
    // A directory may have only `lost+found` left to go to.
    if !inode.is_dir() {
        quota::need_same(quota_dir, &inode)?;
    }
    match inode.attr.nlink {
        _ if inode.is_dir() => {}
        0 if !inode.linkable => return Err(Errno::NoEntry.into()),
        0 => tx.delete(tx.keys.orphan(fs, ino)),
        limits::LINK_MAX.. => return Err(Errno::TooManyLinks.into()),
        _ => {}
    }
    inode.linkable = false;
    inode.attr.nlink += u32::from(!inode.is_dir());
    inode.attr.ctime = tx.now;
    tx.put_inode(fs, &mut inode);
    Ok(inode.attr)
}

fn kill(tx: &mut Tx<'_>, fs: FsId, txn: TxnId, ino: InodeId, owner: Option<u32>) -> Result<MetaReply, Fault> {
    let mut inode = dir::need_live_dir(tx, fs, ino)?;
    access::need_owner(&inode, owner)?;
    if inode.dying.is_some_and(|other| other != txn) {
        return Err(MetaError::Busy.into());
    }
    if inode.is_being_split() {
        return Err(MetaError::Busy.into());
    }
    dir::need_empty(tx, fs, ino)?;
    inode.dying = Some(txn);
    tx.put_inode(fs, &mut inode);
    Ok(inode.split().map_or(MetaReply::Done, |split| MetaReply::Layout(Box::new(split.layout()))))
}

fn revive(tx: &mut Tx<'_>, fs: FsId, txn: TxnId, ino: InodeId) -> Result<MetaReply, Fault> {
    if let Some(mut inode) = tx.inode(fs, ino)?.filter(|inode| inode.dying == Some(txn)) {
        inode.dying = None;
        tx.put_inode(fs, &mut inode);
    }
    Ok(MetaReply::Done)
}

/// Updates the change time of a renamed inode, if it still exists.
pub(crate) fn touch(tx: &mut Tx<'_>, fs: FsId, ino: InodeId) -> Result<(), Fault> {
    if let Some(mut inode) = tx.inode(fs, ino)? {
        inode.attr.ctime = tx.now;
        tx.put_inode(fs, &mut inode);
    }
    Ok(())
}

/// Decrements a file's link count, or removes a directory that the transaction has closed.
fn drop_link(tx: &mut Tx<'_>, fs: FsId, txn: TxnId, ino: InodeId, owner: Option<u32>) -> Result<MetaReply, Fault> {
    let mut inode = dir::need_inode(tx, fs, ino)?;
    access::need_owner(&inode, owner)?;
    if inode.is_dir() && inode.dying != Some(txn) {
        return Err(Errno::IsDirectory.into());
    }
    inode.dying = None;
    dir::drop_link(tx, fs, inode)?;
    Ok(MetaReply::Done)
}

/// Inserts a name that the transaction has reserved, replacing any existing entry.
fn insert(
    tx: &mut Tx<'_>,
    fs: FsId,
    txn: TxnId,
    (parent, name): (InodeId, &Bytes),
    (ino, kind): (InodeId, FileKind),
) -> Result<MetaReply, Fault> {
    need_held(tx, fs, txn, parent, name)?;
    dir::release(tx, fs, parent, name);
    let mut dir = dir::need_inode(tx, fs, parent)?;
    if let Some(replaced) = dir::find_held(tx, fs, parent, name)? {
        dir::remove(tx, fs, &mut dir, name, &replaced);
    }
    dir::insert(tx, fs, &mut dir, name, ino, kind);
    // A directory may be delegated, and the delegation must be revoked first, so its change time needs a separate step.
    if ino.shard() == tx.me && kind != FileKind::Directory {
        touch(tx, fs, ino)?;
    }
    Ok(MetaReply::Done)
}

/// Executes [`PeerAction::PlaceName`].
fn place(tx: &mut Tx<'_>, fs: FsId, txn: TxnId, new: &NewName) -> Result<MetaReply, Fault> {
    let NewName { parent, ref name, ino, kind, how, ref look, .. } = *new;
    if name::check(name)? != NameKind::Plain {
        return Err(Errno::Busy.into());
    }
    let mut dir = dir::need_dir(tx, fs, parent, &look.cred)?;
    quota::need_same(new.quota_dir, &dir)?;
    let found = check_arrival(tx, fs, &look.cred, &RenameTarget { to: Place { dir: parent, name }, ino, kind, how })?;
    let (old, home, exchanges) = (found.target.map(|old| old.ino), dir.home(), how == RenameHow::Exchange);
    if old == Some(ino) {
        return Ok(MetaReply::Done);
    }
    // Errors about the destination take precedence, as in a rename within one shard.
    let kept = found.owner.and(old);
    verdict(look, |owned| owned == ino || Some(owned) == kept, home != new.from)?;
    dir::hold(tx, fs, parent, name, txn);
    let mut target = found.target.map(|old| (old.ino, old.kind));
    let is_dir = target.is_some_and(|(_, kind)| kind == FileKind::Directory);
    if let Some((old, _)) = target.take_if(|(old, _)| old.shard() == tx.me && !is_dir && !exchanges) {
        drop_link(tx, fs, txn, old, found.owner)?;
    }
    let must_own = kept.is_some_and(|old| !look.owns.contains(&(old, true)));
    let moves_dir = is_dir && exchanges && home != new.from;
    match target {
        // Only reserve the name. Fsck learns from the source's record which inode briefly has no entry, so the target
        // must be the expected one. A directory must be closed before it is replaced.
        Some((old, _)) if Some(old) != new.expected || must_own || moves_dir || (is_dir && !exchanges) => {
            if moves_dir {
                tree::mark(tx, fs, parent, old, txn);
            }
            // Rewrite the directory to invalidate cached entries: other effects of the rename may be visible before the
            // insert.
            tx.put_inode(fs, &mut dir);
            Ok(MetaReply::Reserved { target, must_own, home })
        }
        _ => insert(tx, fs, txn, (parent, name), (ino, kind)).map(|_| MetaReply::Placed { target, home }),
    }
}

fn need_held(tx: &Tx<'_>, fs: FsId, txn: TxnId, dir: InodeId, name: &[u8]) -> Result<(), Fault> {
    match dir::holder(tx, fs, dir, name)? {
        Some(holder) if holder == txn => Ok(()),
        _ => Err(Errno::Stale.into()),
    }
}
