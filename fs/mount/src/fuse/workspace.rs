//! Keeps the directory of a workspace as closed as `forebay workspace share` has left it.
//!
//! `cp -a`, `rsync -a` and `tar` give their target the group, the mode and the ACL of their source, and fail if they may
//! not. So such a change succeeds, but only what it takes away has an effect.

use bytes::Bytes;
use forebay_client::{ClientError, narrowed_acl};
use forebay_types::{Attr, Cred, Errno, FileKind, InodeId};
use forebay_wire::meta::SetAttr;
use forebay_wire::xattr;

use crate::fuse::{Ops, Outcome};

const ACCESS_ACL: &[u8] = b"system.posix_acl_access";

impl Ops {
    /// Returns an attribute's value, which is empty if the inode lacks it.
    async fn value_of(&self, ino: InodeId, name: &[u8]) -> Outcome<Bytes> {
        match self.fs.getxattr(&Cred::ROOT, ino, name).await {
            Err(ClientError::Posix(Errno::NoData)) => Ok(Bytes::new()),
            value => value,
        }
    }

    /// Returns the attributes of an inode that is the directory of a workspace.
    async fn as_workspace(&self, ino: InodeId) -> Outcome<Option<Attr>> {
        let attr = self.fs.getattr(ino).await?;
        let may_be = attr.kind == FileKind::Directory && attr.xattrs;
        Ok((may_be && !self.value_of(ino, xattr::WORKSPACE.as_bytes()).await?.is_empty()).then_some(attr))
    }

    /// Takes from a change what would open a workspace.
    pub(super) async fn keep_closed(&self, ino: InodeId, mut set: SetAttr) -> Outcome<SetAttr> {
        if (set.gid.is_some() || set.mode.is_some_and(|mode| mode & 0o077 != 0))
            && let Some(now) = self.as_workspace(ino).await?
        {
            set.mode = set.mode.map(|mode| mode & (now.mode | !0o077));
            set.gid = set.gid.map(|gid| if now.mode & 0o070 == 0 { gid } else { now.gid });
        }
        Ok(set)
    }

    /// Returns the value to set in place of an attribute's `wanted` one, if that is the ACL of a workspace.
    pub(super) async fn closed_acl(&self, ino: InodeId, name: &[u8], wanted: &[u8]) -> Outcome<Option<Bytes>> {
        let found = if name == ACCESS_ACL { self.as_workspace(ino).await? } else { None };
        let Some(now) = found else { return Ok(None) };
        Ok(Some(narrowed_acl(now.mode, &self.value_of(ino, ACCESS_ACL).await?, wanted)?))
    }
}
