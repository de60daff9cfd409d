//! Removes an entry that is not a directory.

use bytes::Bytes;
use forebay_types::{Errno, FileKind, InodeId};
use forebay_wire::meta::{LinkEffect, MetaReply, Mutation, PeerAction};

use crate::error::Fault;
use crate::namespace::access::{self, WRITE};
use crate::namespace::dir;
use crate::namespace::name::{self, NameKind};
use crate::session::Outcome;
use crate::tx::Tx;
use crate::txn::{self, Plan, relink, unlink::Unlink};

pub(super) fn apply(tx: &mut Tx<'_>, m: &Mutation, parent: InodeId, name: &Bytes) -> Result<Outcome, Fault> {
    let mut dir = dir::need_dir(tx, m.fs, parent, &m.cred)?;
    if name::check(name)? != NameKind::Plain {
        return Err(Errno::IsDirectory.into());
    }
    let dentry = dir::find(tx, m.fs, &dir, name)?.ok_or(Errno::NoEntry)?;
    access::need(&dir, &m.cred, WRITE)?;
    let owner = access::sticky_owner(&dir, &m.cred);
    let local = if dentry.ino.shard() == tx.me { Some(dir::need_inode(tx, m.fs, dentry.ino)?) } else { None };
    if let Some(inode) = &local {
        access::need_owner(inode, owner)?;
    }
    if dentry.kind == FileKind::Directory {
        return Err(Errno::IsDirectory.into());
    }
    if let Some(inode) = local {
        dir::remove(tx, m.fs, &mut dir, name, &dentry);
        dir::drop_link(tx, m.fs, inode)?;
        return Ok(Outcome::Done(MetaReply::Done));
    }
    if (tx.logged || tx.is_copy) && owner.is_none() {
        // The client holds the file exclusively, or has checked that this is its only link.
        dir::remove(tx, m.fs, &mut dir, name, &dentry);
        relink::note(tx, (parent, name), dentry.ino, LinkEffect::Lowered);
        return Ok(Outcome::Done(MetaReply::Done));
    }
    let id = txn::begin(tx)?;
    dir::hold(tx, m.fs, parent, name, id);
    let plan = Plan::Unlink(Unlink { parent, name: name.clone() });
    txn::launch(tx, m, id, plan, vec![(dentry.ino.shard(), PeerAction::DropLink { ino: dentry.ino, owner })])
}
