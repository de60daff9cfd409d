//! Creates an unnamed file that is open from the start (`O_TMPFILE`).

use forebay_types::{FileKind, InodeId, NewMode};
use forebay_wire::meta::{MetaReply, Mutation};

use crate::entry::Effect;
use crate::error::Fault;
use crate::namespace::access::{self, WRITE};
use crate::namespace::dir::{self, NewInode};
use crate::record::Inode;
use crate::tx::Tx;

pub(super) fn apply(
    tx: &mut Tx<'_>,
    m: &Mutation,
    parent: InodeId,
    mode: NewMode,
    linkable: bool,
) -> Result<MetaReply, Fault> {
    let dir = dir::need_dir(tx, m.fs, parent, &m.cred)?;
    access::need(&dir, &m.cred, WRITE)?;
    let kind = FileKind::Regular;
    let inherited = access::inherit(&dir, &m.cred, mode, kind);
    let ino = dir::next_ino(tx)?;
    let (uid, class, quota_dir) = (m.cred.uid, dir.class, dir.quota_dir);
    let inode = dir::born(tx, NewInode { ino, kind, parent: dir.home(), uid, class, quota_dir, inherited });
    insert(tx, m, inode, linkable)
}

pub(super) fn insert(tx: &mut Tx<'_>, m: &Mutation, mut inode: Inode, linkable: bool) -> Result<MetaReply, Fault> {
    let (ino, kind) = (inode.attr.ino, inode.attr.kind);
    inode.attr.nlink = 0;
    inode.linkable = linkable;
    dir::insert_inode(tx, m.fs, &mut inode)?;
    tx.put_raw(tx.keys.orphan(m.fs, ino), Vec::new());
    tx.effects.push(Effect::Opened { fs: m.fs, session: m.id.session, ino });
    Ok(MetaReply::Entry { ino, kind, attr: Some(inode.attr), created: true })
}
