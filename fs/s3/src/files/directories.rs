//! Creates the directories above a key, and removes them with their last entry.

use forebay_types::{Attr, Errno, FileKind, InodeId};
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

    /// Returns a subdirectory, and creates it as an implicit one if it is missing.
    pub async fn make_directory(&self, parent: InodeId, name: &str) -> Result<Attr> {
        let found = match self.lookup(parent, name).await? {
            Some(found) => found,
            None => match unless(
                self.fs.mkdir(&self.cred, parent, name.as_bytes(), self.new_mode(0o777)).await,
                &[Errno::Exists],
            )? {
                Some(made) => {
                    // A PUT of the directory's own key may have been faster.
                    let mark = Record::implicit().encode(&made);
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

    /// Removes the implicit directories of a path that are empty, from the lowest up. `dirs` is from [`Self::walk`].
    pub async fn prune(&self, path: &str, dirs: &[Attr]) -> Result<()> {
        const STAYS: [Errno; 4] = [Errno::NotEmpty, Errno::NoEntry, Errno::Access, Errno::NotPermitted];
        let names: Vec<&str> = names(path).collect();
        for at in (1..dirs.len()).rev() {
            let record = unless(self.record(&dirs[at]).await, &STAYS)?.flatten();
            // A listing of one name is cheaper than a removal that fails.
            let is_unneeded = record.is_some_and(|record| record.is_implicit)
                && unless(self.list(&dirs[at], b"", 1).await, &STAYS)?.is_some_and(|page| page.entries.is_empty());
            let (parent, name) = (dirs[at - 1].ino, names[at - 1].as_bytes());
            if !is_unneeded || unless(self.fs.rmdir(&self.cred, parent, name).await, &STAYS)?.is_none() {
                break;
            }
        }
        Ok(())
    }
}
