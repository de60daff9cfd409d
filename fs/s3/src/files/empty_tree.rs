//! Frees the name of a tree without objects. In S3 a prefix ends with its last key, but a job's directories stay.

use bytes::Bytes;
use forebay_types::{Attr, Errno, FileKind, InodeId, LockMode};

use super::lock::Lock;
use crate::bucket::Bucket;
use crate::error::{Result, unless};
use crate::key::{KEY_MAX_BYTES, Key};
use crate::record::XATTR;

/// The most directories that one request removes.
const DIRECTORIES_MAX: usize = 10_000;
const PAGE: u32 = 256;

impl Bucket {
    async fn permissions_of(&self, dir: &Attr) -> Result<(u16, u32, Vec<(Bytes, Option<Bytes>)>)> {
        let mut attributes = Vec::new();
        for name in self.fs.listxattr(&self.cred, dir.ino).await?.into_iter().filter(|name| name != XATTR) {
            let value = self.xattr(dir.ino, &name).await?;
            attributes.push((name, value));
        }
        attributes.sort();
        Ok((dir.mode, dir.gid, attributes))
    }

    /// A job has its own umask, so its directories count as plain if they are like the one above.
    async fn may_give_way(&self, path: &str, parent: &Attr, dir: &Attr) -> Result<bool> {
        if self.describe(*dir, true).await?.is_some() {
            return Ok(false);
        }
        if [parent.uid, self.cred.uid].contains(&dir.uid)
            && self.permissions_of(parent).await? == self.permissions_of(dir).await?
        {
            return self.is_unmanaged(path, dir).await;
        }
        self.is_plain(path, parent.ino, dir).await
    }

    /// Removes the directory at a key, or fails with `IsDirectory` if anything in its tree would be lost.
    pub async fn remove_empty_tree(&self, parent: InodeId, key: Key<'_>, top: Attr) -> Result<()> {
        let (mut all, mut at) = (vec![(format!("{}{}", key.parent, key.name), self.getattr(parent).await?, top)], 0);
        while let Some((path, parent, dir)) = all.get(at).cloned() {
            let may = unless(self.may_give_way(&path, &parent, &dir).await, &[Errno::Access])?;
            if may != Some(true) || path.len() > KEY_MAX_BYTES {
                return Err(Errno::IsDirectory.into());
            }
            let mut from = Some(Vec::new());
            while let Some(start) = from {
                let page = self.list(&dir, &start, PAGE).await?;
                from = page.entries.last().filter(|_| !page.is_last).map(|last| [&last.name[..], b"\0"].concat());
                for entry in page.entries {
                    let fits = entry.kind == FileKind::Directory && all.len() < DIRECTORIES_MAX;
                    let name = str::from_utf8(&entry.name).ok().filter(|_| fits).ok_or(Errno::IsDirectory)?;
                    all.push((format!("{path}/{name}"), dir, self.getattr(entry.ino).await?));
                }
            }
            at += 1;
        }
        for (path, parent, dir) in all.iter().rev() {
            let name = path.rsplit('/').next().unwrap_or_default();
            // A PUT may have made it an object since. The caller has the lock of the top.
            let _lock = match dir.ino == top.ino {
                true => None,
                false => Some(Lock::take(&self.fs, parent.ino, name, LockMode::Exclusive).await?),
            };
            if self.describe(*dir, true).await?.is_some() {
                return Err(Errno::IsDirectory.into());
            }
            let removed = self.fs.rmdir(&self.cred, parent.ino, name.as_bytes()).await;
            unless(removed, &[Errno::NotEmpty])?.ok_or(Errno::IsDirectory)?;
        }
        Ok(())
    }
}
