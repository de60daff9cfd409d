//! Creates the directories above a key, and removes them with their last entry.

use forebay_types::{Attr, Errno, FileKind, InodeId, to_hex};
use forebay_wire::meta::XattrWhen;

use crate::bucket::Bucket;
use crate::error::{Result, unless};
use crate::key::names;
use crate::record::{Record, XATTR};

impl Bucket {
    /// The lowest directory of a path that exists. What is created below it inherits the same group, ACL and quota.
    pub async fn lowest_directory(&self, path: &str) -> Result<Attr> {
        Ok(self.walk(path).await?.pop().unwrap_or(self.root))
    }

    pub async fn set_record(&self, attr: &Attr, record: &Record) -> Result<()> {
        Ok(self.fs.setxattr(&self.cred, attr.ino, XATTR, &record.encode(attr), XattrWhen::Always).await?)
    }

    /// Hashes what a directory would lose if it were removed and created again.
    pub async fn settings_of(&self, parent: InodeId, dir: &Attr) -> Result<String> {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&forebay_wire::encode(&(parent, dir.ino, dir.mode, dir.uid, dir.gid)));
        let mut names = self.fs.listxattr(&self.cred, dir.ino).await?;
        names.sort();
        for name in names.iter().filter(|name| *name != XATTR) {
            hasher.update(&forebay_wire::encode(&(name, self.xattr(dir.ino, name).await?)));
        }
        Ok(to_hex(&hasher.finalize().as_bytes()[..16]))
    }

    /// Returns a subdirectory, and creates it as an implicit one if it is missing.
    pub async fn make_directory(&self, parent: InodeId, name: &str) -> Result<Attr> {
        let found = match self.lookup(parent, name).await? {
            Some(found) => found,
            None => match unless(
                self.fs.mkdir(&self.cred, parent, name.as_bytes(), self.directory_mode()).await,
                &[Errno::Exists],
            )? {
                Some(made) => {
                    // A PUT of the directory's own key may have been faster.
                    let mark = Record::implicit(self.settings_of(parent, &made).await?).encode(&made);
                    unless(
                        self.fs.setxattr(&self.cred, made.ino, XATTR, &mark, XattrWhen::Absent).await,
                        &[Errno::Exists],
                    )?;
                    made
                }
                None => self.lookup(parent, name).await?.ok_or(Errno::NoEntry)?,
            },
        };
        if found.kind == FileKind::Directory { Ok(found) } else { Err(Errno::NotDirectory.into()) }
    }

    /// Fails with `NoEntry` if another request removes one of them meanwhile.
    pub async fn make_directories(&self, path: &str) -> Result<InodeId> {
        let mut dir = self.root.ino;
        for name in names(path) {
            dir = self.make_directory(dir, name).await?.ino;
        }
        Ok(dir)
    }

    /// Whether a directory has no permissions, attributes, quota or bucket that a later PUT would not give it again.
    pub async fn is_plain(&self, path: &str, parent: InodeId, dir: &Attr) -> Result<bool> {
        let has_defaults = match self.record(dir).await?.and_then(|record| record.settings) {
            Some(settings) => self.settings_of(parent, dir).await? == settings,
            None => {
                let forebay_types::NewMode { mode, umask } = self.directory_mode();
                (dir.uid, dir.gid, dir.mode) == (self.cred.uid, self.cred.gid, mode & !umask)
                    && self.fs.listxattr(&self.cred, dir.ino).await?.iter().all(|name| name == XATTR)
            }
        };
        Ok(has_defaults && self.is_unmanaged(path, dir).await?)
    }

    /// Whether a directory has neither a bucket nor a quota.
    pub(super) async fn is_unmanaged(&self, path: &str, dir: &Attr) -> Result<bool> {
        Ok(!self.has_bucket_at(path) && self.fs.quota().of_directory(dir.ino).await?.is_none())
    }

    /// Whether a directory is implicit and empty, and has got no permissions, quota or bucket of its own since.
    async fn is_unneeded(&self, path: &str, parent: InodeId, dir: &Attr) -> Result<bool> {
        let Some(Record { is_implicit: true, settings: Some(_), .. }) = self.record(dir).await? else {
            return Ok(false);
        };
        // A listing of one name is cheaper than a removal that fails.
        Ok(self.list(dir, b"", 1).await?.entries.is_empty() && self.is_plain(path, parent, dir).await?)
    }

    /// Removes the unneeded directories of a path, from the lowest up. `dirs` is from [`Self::walk`].
    pub async fn prune(&self, path: &str, dirs: &[Attr]) -> Result<()> {
        const STAYS: [Errno; 4] = [Errno::NotEmpty, Errno::NoEntry, Errno::Access, Errno::NotPermitted];
        let names: Vec<&str> = names(path).collect();
        for at in (1..dirs.len()).rev() {
            let (parent, name) = (dirs[at - 1].ino, names[at - 1].as_bytes());
            if unless(self.is_unneeded(&names[..at].join("/"), parent, &dirs[at]).await, &STAYS)? != Some(true)
                || unless(self.fs.rmdir(&self.cred, parent, name).await, &STAYS)?.is_none()
            {
                break;
            }
        }
        Ok(())
    }
}
