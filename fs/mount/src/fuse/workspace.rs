//! Keeps the directory of a workspace as closed as `forebay workspace share` has left it.
//!
//! `cp -a`, `rsync -a` and `tar` give their target the group, the mode and the ACLs of their source, and fail if they may
//! not. So such a change succeeds, but only what it takes away has an effect.

use bytes::Bytes;
use forebay_client::{ClientError, narrowed_acl};
use forebay_types::{Attr, Cred, Errno, FileKind, InodeId};
use forebay_wire::meta::SetAttr;
use forebay_wire::xattr;

use crate::fuse::{Ops, Outcome};

const ACCESS_ACL: &[u8] = b"system.posix_acl_access";
const DEFAULT_ACL: &[u8] = b"system.posix_acl_default";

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

    /// Returns the value to set in place of an attribute's `wanted` one, if that is an ACL of a workspace. An empty one
    /// stands for a removal.
    pub(super) async fn closed_acl(&self, ino: InodeId, name: &[u8], wanted: &[u8]) -> Outcome<Option<Bytes>> {
        let found = if name == ACCESS_ACL || name == DEFAULT_ACL { self.as_workspace(ino).await? } else { None };
        let Some(attr) = found else { return Ok(None) };
        let now = self.value_of(ino, name).await?;
        if name == DEFAULT_ACL && wanted.is_empty() {
            // Without it, only the umask would limit new files.
            return Ok((!now.is_empty()).then_some(now));
        }
        let mode = if name == ACCESS_ACL { attr.mode } else { default_mode(&now) };
        Ok(Some(narrowed_acl(mode, &now, wanted)?))
    }
}

/// The most that a default ACL gives to new entries, as a mode. Its last two entries are those of the mask or the group,
/// and of others. Without one, this is what the usual umask leaves.
fn default_mode(acl: &[u8]) -> u16 {
    match acl.as_rchunks::<8>().1 {
        [.., group, other] => 0o700 | u16::from(group[2]) << 3 | u16::from(other[2]),
        _ => 0o755,
    }
}
