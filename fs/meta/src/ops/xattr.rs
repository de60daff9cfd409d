//! Extended attributes.

use bytes::Bytes;
use forebay_types::{Cred, Errno, FileKind, FsId, InodeId, frozen, limits};
use forebay_wire::meta::{MetaReply, Mutation, XattrWhen};

use crate::error::Fault;
use crate::namespace::access::{self, CAPABILITY, SETGID, STICKY, WRITE};
use crate::namespace::acl;
use crate::namespace::dir;
use crate::record::Inode;
use crate::session::Outcome;
use crate::tx::Tx;
use crate::txn::spread;

/// The namespace of an extended attribute.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Space {
    User,
    Trusted,
    Security,
    /// The access ACL, stored in the inode record.
    AccessAcl,
    /// A directory's default ACL, stored in the inode record.
    DefaultAcl,
}

/// Validates an attribute's name and returns its namespace.
pub(crate) fn space(name: &[u8]) -> Result<Space, Errno> {
    if name.len() > limits::XATTR_NAME_MAX {
        return Err(Errno::Range);
    }
    match name {
        acl::ACCESS => return Ok(Space::AccessAcl),
        acl::DEFAULT => return Ok(Space::DefaultAcl),
        _ => {}
    }
    let spaces = [(&b"user."[..], Space::User), (b"trusted.", Space::Trusted), (b"security.", Space::Security)];
    let found = spaces.iter().find(|(prefix, _)| name.starts_with(prefix)).ok_or(Errno::NotSupported)?;
    if name.len() == found.0.len() || name.contains(&0) {
        return Err(Errno::Invalid);
    }
    Ok(found.1)
}

fn need_change(inode: &Inode, cred: &Cred, name: &[u8]) -> Result<(), Errno> {
    let owner = access::owns(inode, cred);
    match space(name)? {
        _ if inode.frozen && cred.uid != 0 => Err(Errno::NotPermitted),
        Space::User => {
            let dir = inode.is_dir();
            if !dir && inode.attr.kind != FileKind::Regular {
                return Err(Errno::NotPermitted);
            }
            if dir && inode.attr.mode & STICKY != 0 && !owner {
                return Err(Errno::NotPermitted);
            }
            access::need(inode, cred, WRITE)
        }
        // Security modules and file capabilities are for the superuser, as on Linux without such a module.
        Space::Trusted | Space::Security if cred.uid != 0 => Err(Errno::NotPermitted),
        Space::Trusted | Space::Security => Ok(()),
        Space::AccessAcl | Space::DefaultAcl if inode.attr.kind == FileKind::Symlink => Err(Errno::NotSupported),
        Space::AccessAcl | Space::DefaultAcl if !owner => Err(Errno::NotPermitted),
        Space::AccessAcl | Space::DefaultAcl => Ok(()),
    }
}

/// Bytes that a name takes in an inode's list of names.
pub(crate) fn listed_bytes(name: &[u8]) -> u32 {
    name.len() as u32 + 1
}

/// Recomputes the inode's extended attribute flags and list size from its rows.
pub(crate) fn recount(tx: &Tx<'_>, fs: FsId, inode: &mut Inode) -> Result<(), Fault> {
    let ino = inode.attr.ino;
    let range = tx.keys.of_inode(b'X', fs, ino);
    let prefix = range.0.len();
    let rows = tx.scan(&range, limits::XATTR_LIST_MAX)?;
    inode.xattr_list_bytes = rows.iter().map(|(key, _)| listed_bytes(&key[prefix..])).sum();
    inode.attr.xattrs |= !rows.is_empty();
    inode.attr.capability = tx.get_raw(&tx.keys.xattr(fs, ino, CAPABILITY))?.is_some();
    Ok(())
}

fn changed(tx: &mut Tx<'_>, m: &Mutation, mut inode: Inode) -> MetaReply {
    inode.attr.ctime = tx.now;
    tx.put_inode(m.fs, &mut inode);
    MetaReply::Done
}

pub(super) fn set(
    tx: &mut Tx<'_>,
    m: &Mutation,
    ino: InodeId,
    name: &Bytes,
    value: &Bytes,
    when: XattrWhen,
) -> Result<Outcome, Fault> {
    let mut inode = dir::need_inode(tx, m.fs, ino)?;
    if let space @ (Space::AccessAcl | Space::DefaultAcl) = space(name)? {
        need_change(&inode, &m.cred, name)?;
        need_short(value)?;
        return set_acl(tx, m, inode, space, value);
    }
    if name == frozen::XATTR {
        need_change(&inode, &m.cred, name)?;
        crate::namespace::frozen::freeze(tx, m.fs, &mut inode)?;
        put(tx, m, &mut inode, (name, &Bytes::from_static(b"1")), when)?;
    } else {
        put(tx, m, &mut inode, (name, value), when)?;
    }
    Ok(Outcome::Done(changed(tx, m, inode)))
}

fn need_short(value: &[u8]) -> Result<(), Errno> {
    if value.len() > limits::XATTR_VALUE_MAX { Err(Errno::TooLong) } else { Ok(()) }
}

/// Sets an attribute other than an ACL. Modifies `inode`, which the caller must write back.
pub(super) fn put(
    tx: &mut Tx<'_>,
    m: &Mutation,
    inode: &mut Inode,
    (name, value): (&Bytes, &Bytes),
    when: XattrWhen,
) -> Result<(), Fault> {
    need_change(inode, &m.cred, name)?;
    need_short(value)?;
    if matches!(space(name)?, Space::AccessAcl | Space::DefaultAcl) {
        return Err(Errno::Invalid.into());
    }
    let key = tx.keys.xattr(m.fs, inode.attr.ino, name);
    let exists = tx.get_raw(&key)?.is_some();
    match when {
        XattrWhen::Absent if exists => return Err(Errno::Exists.into()),
        XattrWhen::Present if !exists => return Err(Errno::NoData.into()),
        _ => {}
    }
    let listed = inode.xattr_list_bytes + if exists { 0 } else { listed_bytes(name) };
    if listed as usize > limits::XATTR_LIST_MAX {
        return Err(Errno::NoSpace.into());
    }
    inode.xattr_list_bytes = listed;
    tx.put(key, value);
    inode.attr.capability |= &name[..] == CAPABILITY;
    inode.attr.xattrs = true;
    Ok(())
}

/// Sets an ACL, or removes it if the value is empty. An access ACL also sets the permission bits, and is not stored if
/// they can express it.
fn set_acl(tx: &mut Tx<'_>, m: &Mutation, mut inode: Inode, space: Space, value: &[u8]) -> Result<Outcome, Fault> {
    let list = acl::decode(value)?;
    if space == Space::DefaultAcl {
        if !inode.is_dir() {
            return if list.is_some() { Err(Errno::Access.into()) } else { Ok(Outcome::Done(MetaReply::Done)) };
        }
        inode.default_acl = list.map(Box::new);
        return changed_lists(tx, m, inode);
    }
    if let Some(list) = &list {
        inode.attr.mode = inode.attr.mode & !0o777 | list.mode();
        if m.cred.uid != 0 && !m.cred.in_group(inode.attr.gid) {
            inode.attr.mode &= !SETGID;
        }
    }
    inode.acl = list.filter(|list| !list.is_mode()).map(Box::new);
    changed_lists(tx, m, inode)
}

/// [`changed`] for an ACL change, which must also reach the partitions of a split directory.
fn changed_lists(tx: &mut Tx<'_>, m: &Mutation, inode: Inode) -> Result<Outcome, Fault> {
    let ino = inode.attr.ino;
    let reply = changed(tx, m, inode);
    spread::after(tx, m, ino, false, reply)
}

pub(super) fn remove(tx: &mut Tx<'_>, m: &Mutation, ino: InodeId, name: &Bytes) -> Result<Outcome, Fault> {
    let mut inode = dir::need_inode(tx, m.fs, ino)?;
    need_change(&inode, &m.cred, name)?;
    if let space @ (Space::AccessAcl | Space::DefaultAcl) = space(name)? {
        return set_acl(tx, m, inode, space, &[]);
    }
    if inode.frozen && name == frozen::XATTR {
        return Err(Errno::NotPermitted.into());
    }
    let key = tx.keys.xattr(m.fs, ino, name);
    if tx.get_raw(&key)?.is_none() {
        return Err(Errno::NoData.into());
    }
    tx.delete(key);
    inode.xattr_list_bytes = inode.xattr_list_bytes.saturating_sub(listed_bytes(name));
    inode.attr.capability &= &name[..] != CAPABILITY;
    Ok(Outcome::Done(changed(tx, m, inode)))
}
