//! Makes an exemption follow its file or directory through renames.
//!
//! An exempt inode has its path from the policy in an attribute. That counts only while the policy has the path, so
//! nothing needs to find and remove it when the exemption ends.

use forebay_client::{ClientError, Filesystem};
use forebay_types::{Cred, InodeId};
use forebay_wire::meta::XattrWhen;

use crate::unless_gone;

const XATTR: &str = "trusted.forebay.purge-exempt";

/// Marks what is at these paths now. Paths that lead nowhere are skipped.
pub async fn mark(fs: &Filesystem, paths: &[String]) -> Result<(), ClientError> {
    for path in paths {
        let ino = match fs.resolve(&Cred::ROOT, path).await {
            Err(ClientError::Posix(_)) => continue,
            found => found?.ino,
        };
        if is_marked(fs, ino, std::slice::from_ref(path)).await? {
            continue;
        }
        match fs.setxattr(&Cred::ROOT, ino, XATTR.as_bytes(), path.as_bytes(), XattrWhen::Always).await {
            // An owner who has used up its attributes must not stop the purge. Its path still exempts it.
            Err(ClientError::Posix(_)) => {}
            marked => marked?,
        }
    }
    Ok(())
}

/// Whether one of these exemptions has marked an inode.
pub(crate) async fn is_marked(fs: &Filesystem, ino: InodeId, paths: &[String]) -> Result<bool, ClientError> {
    if paths.is_empty() {
        return Ok(false);
    }
    let mark = unless_gone(fs.getxattr(&Cred::ROOT, ino, XATTR.as_bytes()).await)?;
    Ok(mark.is_some_and(|mark| paths.iter().any(|path| path.as_bytes() == &mark[..])))
}
