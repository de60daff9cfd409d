//! The permissions of a file that replaces another. It must refuse every user whom the old one refused.

use forebay_types::{Attr, Errno};
use forebay_wire::meta::{SetAttr, XattrWhen};

use crate::bucket::Bucket;
use crate::error::{Result, unless};

pub const ACL: &[u8] = b"system.posix_acl_access";
const OWNER_BITS: u16 = 0o700;

/// Gives the user's new file the group, the ACL and the mode of their old one. What another user has chosen for a file
/// only takes rights away, because any user who can write the directory can put a file at a key.
pub async fn take_over(bucket: &Bucket, new: &Attr, old: &Attr) -> Result<()> {
    if bucket.is_private {
        return Ok(());
    }
    let (Bucket { fs, cred, .. }, is_own) = (bucket, old.uid == new.uid);
    let (new_acl, old_acl) = (bucket.xattr(new.ino, ACL).await?, bucket.xattr(old.ino, ACL).await?);
    let mut has_group = new.gid == old.gid;
    if is_own && !has_group {
        let set = fs.set(cred, new.ino, SetAttr { gid: Some(old.gid), ..SetAttr::default() }).await;
        has_group = unless(set, &[Errno::NotPermitted])?.is_some();
    }
    let narrowed = new.mode & (old.mode | OWNER_BITS);
    let mode = match &old_acl {
        _ if has_group && old_acl == new_acl && is_own => old.mode & 0o777,
        _ if has_group && old_acl == new_acl => narrowed,
        Some(acl) if has_group && is_own => {
            return Ok(fs.setxattr(cred, new.ino, ACL, acl, XattrWhen::Always).await?);
        }
        None if has_group && is_own => {
            unless(fs.removexattr(cred, new.ino, ACL).await, &[Errno::NoData])?;
            old.mode & 0o777
        }
        // A user may now be in the other one of the two classes.
        None if new_acl.is_none() => narrowed & (OWNER_BITS | ((old.mode >> 3 & old.mode & 0o7) * 0o11)),
        _ => narrowed & OWNER_BITS,
    };
    if mode != new.mode || new_acl != old_acl {
        fs.set(cred, new.ino, SetAttr { mode: Some(mode), ..SetAttr::default() }).await?;
    }
    Ok(())
}
