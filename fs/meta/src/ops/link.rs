//! Creates a hard link.

use bytes::Bytes;
use forebay_types::{Errno, FileKind, InodeId};
use forebay_wire::meta::{LinkEffect, MetaReply, Mutation, PeerAction};

use crate::error::Fault;
use crate::namespace::access::{self, WRITE};
use crate::namespace::{dir, name};
use crate::session::Outcome;
use crate::tx::Tx;
use crate::txn::{self, Plan, link::Link, peer, relink};

pub(super) fn apply(
    tx: &mut Tx<'_>,
    m: &Mutation,
    ino: InodeId,
    parent: InodeId,
    name: &Bytes,
) -> Result<Outcome, Fault> {
    let mut dir = dir::need_dir(tx, m.fs, parent, &m.cred)?;
    name::check_new(name)?;
    if dir::find(tx, m.fs, &dir, name)?.is_some() {
        return Err(Errno::Exists.into());
    }
    access::need(&dir, &m.cred, WRITE)?;
    if ino.shard() == tx.me {
        let attr = peer::add_link(tx, m.fs, ino, dir.quota_dir)?;
        if attr.kind == FileKind::Directory {
            let mut inode = dir::need_inode(tx, m.fs, ino)?;
            inode.parent = dir.home();
            tx.put_inode(m.fs, &mut inode);
        }
        dir::insert(tx, m.fs, &mut dir, name, ino, attr.kind);
        let reply = MetaReply::Entry { ino, kind: attr.kind, attr: Some(attr), created: true };
        return Ok(Outcome::Done(reply));
    }
    if (tx.logged || tx.is_copy) && ino.shard().0 < tx.shard_count {
        // The client holds the file exclusively, and has checked that it can get this link.
        let kind = FileKind::Regular;
        dir::insert(tx, m.fs, &mut dir, name, ino, kind);
        relink::note(tx, (parent, name), ino, LinkEffect::Raised(dir.quota_dir));
        return Ok(Outcome::Done(MetaReply::Entry { ino, kind, attr: None, created: true }));
    }
    let id = txn::begin(tx)?;
    dir::hold(tx, m.fs, parent, name, id);
    let plan = Plan::Link(Link { parent, name: name.clone(), ino });
    txn::launch(tx, m, id, plan, vec![(ino.shard(), PeerAction::AddLink { ino, quota_dir: dir.quota_dir })])
}
