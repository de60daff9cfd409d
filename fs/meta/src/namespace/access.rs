//! Permission checks, and the group, mode and ACLs that new inodes inherit.

use forebay_types::{Acl, Cred, Errno, FileKind, FsId, NewMode};

use crate::ops::xattr::listed_bytes;
use crate::record::Inode;
use crate::tx::Tx;

pub(crate) const READ: u16 = 4;
pub(crate) const WRITE: u16 = 2;
pub(crate) const SEARCH: u16 = 1;

pub(crate) const SETGID: u16 = 0o2000;
pub(crate) const STICKY: u16 = 0o1000;
const GROUP_EXEC: u16 = 0o010;
const GROUP_BITS: u16 = 0o070;
const PERMISSIONS: u16 = 0o777;

/// The extended attribute that holds file capabilities.
pub(crate) const CAPABILITY: &[u8] = b"security.capability";

/// Whether the mode bits and the ACL grant the caller all of `want`. A frozen inode is never writable, except by the
/// superuser. The superuser passes every check here; execute permission is checked on the node that runs the file.
pub(crate) fn may(inode: &Inode, cred: &Cred, want: u16) -> bool {
    let is_granted = || cred.is_checked_by_kernel() || grants(&inode.attr, inode.acl.as_deref(), cred, want);
    cred.uid == 0 || (!(inode.frozen && want & WRITE != 0) && is_granted())
}

/// Whether the caller may give a file to a group, or set its set-group-id bit.
pub(crate) fn may_use_group(cred: &Cred, gid: u32) -> bool {
    cred.is_checked_by_kernel() || cred.in_group(gid)
}

/// Whether an inode's mode and access ACL give a user other than root the bits `want` of `rwx`. `acl` is the value of
/// its extended attribute, or empty. A caller whose groups [only the kernel knows](Cred::checked_by_kernel) may be in any.
pub fn mode_permits(attr: &forebay_types::Attr, acl: &[u8], cred: &Cred, want: u16) -> bool {
    let Ok(acl) = crate::namespace::acl::decode(acl) else { return false };
    let groups = acl.iter().flat_map(|acl| &acl.groups).map(|(gid, _)| *gid).chain([attr.gid]);
    let member = cred.is_checked_by_kernel().then(|| Cred::of_user(cred.uid, cred.gid, groups));
    member.iter().chain([cred]).any(|cred| grants(attr, acl.as_ref(), cred, want))
}

fn grants(attr: &forebay_types::Attr, acl: Option<&forebay_types::Acl>, cred: &Cred, want: u16) -> bool {
    let bits = if cred.uid == attr.uid {
        attr.mode >> 6
    } else if let Some(acl) = acl.filter(|_| attr.mode & GROUP_BITS != 0) {
        // Like Linux, ignore an ACL whose mask is empty: its named users then count as others.
        return acl.permits(cred, attr.gid, want as forebay_types::Perm);
    } else if cred.in_group(attr.gid) {
        attr.mode >> 3
    } else {
        attr.mode
    };
    bits & want == want
}

pub(crate) fn need(inode: &Inode, cred: &Cred, want: u16) -> Result<(), Errno> {
    may(inode, cred, want).then_some(()).ok_or(Errno::Access)
}

/// Whether the caller is the owner or the superuser.
pub(crate) fn owns(inode: &Inode, cred: &Cred) -> bool {
    cred.uid == 0 || cred.uid == inode.attr.uid
}

/// The uid that must own an inode for the caller to remove it from `dir`. This is the caller's uid if the directory is
/// sticky and belongs to another user, and `None` if there is no restriction.
pub(crate) fn sticky_owner(dir: &Inode, cred: &Cred) -> Option<u32> {
    (dir.attr.mode & STICKY != 0 && !owns(dir, cred)).then_some(cred.uid)
}

/// Checks the ownership that [`sticky_owner`] requires.
pub(crate) fn need_owner(inode: &Inode, owner: Option<u32>) -> Result<(), Errno> {
    match owner {
        Some(uid) if uid != inode.attr.uid => Err(Errno::NotPermitted),
        _ => Ok(()),
    }
}

/// Removes file capabilities, and with `setid` also the set-id bits, after a change of data or owner. The caller writes
/// the inode.
pub(crate) fn drop_privileges(tx: &mut Tx<'_>, fs: FsId, inode: &mut Inode, setid: bool) {
    if std::mem::take(&mut inode.attr.capability) {
        tx.delete(tx.keys.xattr(fs, inode.attr.ino, CAPABILITY));
        inode.xattr_list_bytes = inode.xattr_list_bytes.saturating_sub(listed_bytes(CAPABILITY));
    }
    if setid {
        inode.attr.clear_setid();
    }
}

/// What a new inode inherits from its parent directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Inherited {
    pub gid: u32,
    /// Permission bits, and [`forebay_types::frozen::MODE_BIT`].
    pub mode: u16,
    pub acl: Option<Box<Acl>>,
    pub default_acl: Option<Box<Acl>>,
}

/// Computes the group, mode and ACLs of an inode created in `parent`.
pub(crate) fn inherit(parent: &Inode, cred: &Cred, new: NewMode, kind: FileKind) -> Inherited {
    let is_dir = kind == FileKind::Directory;
    let mut mode = new.mode & 0o7777 | crate::namespace::frozen::mode_bit(parent);
    let mut gid = cred.gid;
    if parent.attr.mode & SETGID != 0 {
        gid = parent.attr.gid;
        let foreign = cred.uid != 0 && !cred.in_group(gid);
        if is_dir {
            mode |= SETGID;
        } else if foreign && mode & GROUP_EXEC != 0 {
            mode &= !SETGID;
        }
    }
    match &parent.default_acl {
        Some(default) if kind != FileKind::Symlink => {
            let (acl, permissions) = default.born(mode);
            Inherited {
                gid,
                mode: mode & !PERMISSIONS | permissions,
                acl: (!acl.is_mode()).then(|| Box::new(acl)),
                default_acl: is_dir.then(|| default.clone()),
            }
        }
        _ => Inherited { gid, mode: mode & !(new.umask & PERMISSIONS), acl: None, default_acl: None },
    }
}

/// Rejects a change to the data of an immutable (sealed) file.
pub(crate) fn need_mutable(inode: &Inode) -> Result<(), Errno> {
    if inode.attr.sealed { Err(Errno::NotPermitted) } else { Ok(()) }
}

#[cfg(test)]
#[path = "access_tests.rs"]
mod tests;
