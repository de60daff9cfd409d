//! Path-based helpers. Symlinks are not followed.

use forebay_types::{Attr, Cred, Errno, FileKind, InodeId};
use forebay_wire::meta::DirEntry;
use futures::TryStreamExt;

use crate::cluster::RetryBudget;
use crate::filesystem::Filesystem;
use crate::{ClientError, Listing, Tree};

/// Maximum depth when walking up to the root. Anything deeper is treated as a cycle.
const DEPTH_MAX: usize = 4096;
/// Entries per request when listing a directory.
const WALK_BATCH: u32 = 1024;

impl Filesystem {
    /// Returns a handle that lists directories and walks trees.
    pub fn tree(&self) -> Tree<'_> {
        Tree::new(&self.names, true)
    }

    /// Resolves a path from the root. Empty components and a leading `/` are ignored.
    pub async fn resolve(&self, cred: &Cred, path: &str) -> Result<Attr, ClientError> {
        let mut at = self.getattr(self.root()).await?;
        for name in components(path) {
            at = self.lookup(cred, at.ino, name.as_bytes()).await?;
        }
        Ok(at)
    }

    /// Returns the directory at a path, creating missing components with `mode`.
    pub async fn make_dirs(&self, cred: &Cred, path: &str, mode: u16) -> Result<Attr, ClientError> {
        let mut at = self.getattr(self.root()).await?;
        for name in components(path) {
            at = self.make_dir(cred, at.ino, name.as_bytes(), mode).await?;
        }
        Ok(at)
    }

    /// Returns a subdirectory, creating it if missing. Fails if the name exists and is not a directory.
    pub async fn make_dir(&self, cred: &Cred, parent: InodeId, name: &[u8], mode: u16) -> Result<Attr, ClientError> {
        let attr = match self.lookup(cred, parent, name).await {
            Err(ClientError::Posix(Errno::NoEntry)) => match self.mkdir(cred, parent, name, mode).await {
                Err(ClientError::Posix(Errno::Exists)) => self.lookup(cred, parent, name).await?,
                made => return made,
            },
            found => found?,
        };
        if attr.kind == FileKind::Directory { Ok(attr) } else { Err(Errno::NotDirectory.into()) }
    }

    /// A directory's parent. The root is its own parent.
    pub async fn parent_of(&self, dir: InodeId) -> Result<InodeId, ClientError> {
        Ok(self.lookup(&Cred::ROOT, dir, b"..").await?.ino)
    }

    /// A directory's absolute path. [`Errno::NoEntry`] if it has been removed or is being moved.
    pub async fn path_of(&self, dir: InodeId) -> Result<String, ClientError> {
        let mut names: Vec<bytes::Bytes> = Vec::new();
        let mut at = dir;
        for _ in 0..DEPTH_MAX {
            if at == self.root() {
                let path: String =
                    names.iter().rev().map(|name| format!("/{}", String::from_utf8_lossy(name))).collect();
                return Ok(if path.is_empty() { "/".into() } else { path });
            }
            let parent = self.parent_of(at).await?;
            names.push(self.name_in(parent, at, usize::MAX).await?);
            at = parent;
        }
        Err(Errno::Loop.into())
    }

    /// Finds a name of `ino` in a directory, giving up after about `most` entries.
    pub(crate) async fn name_in(&self, dir: InodeId, ino: InodeId, most: usize) -> Result<bytes::Bytes, ClientError> {
        let (mut pages, mut searched) = (self.tree().pages(Listing::names(dir)), 0);
        while searched < most
            && let Some(entries) = pages.try_next().await?
        {
            searched += entries.len();
            if let Some(found) = entries.into_iter().find(|entry| entry.ino == ino) {
                return Ok(found.name);
            }
        }
        Err(Errno::NoEntry.into())
    }

    /// All entries of a directory but `.` and `..`, with attributes.
    pub async fn list(&self, cred: &Cred, dir: InodeId) -> Result<Vec<DirEntry>, ClientError> {
        let (mut pages, mut all) = (self.tree().as_user(cred).pages(Listing::with_attrs(dir, WALK_BATCH)), Vec::new());
        while let Some(entries) = pages.try_next().await? {
            for mut entry in entries {
                if entry.attr.is_none() {
                    entry.attr = match self.getattr(entry.ino).await {
                        Ok(attr) => Some(attr),
                        Err(ClientError::Posix(Errno::NoEntry)) => continue,
                        Err(error) => return Err(error),
                    };
                }
                all.push(entry);
            }
        }
        Ok(all)
    }

    /// Reads up to `limit` bytes of the current version of a small file that may be replaced at any time. `None` if the
    /// name does not exist.
    pub async fn read_named(
        &self,
        cred: &Cred,
        dir: InodeId,
        name: &[u8],
        limit: u32,
    ) -> Result<Option<bytes::Bytes>, ClientError> {
        let mut attempts = RetryBudget::new(self.cluster().options().timeout);
        loop {
            let found = match self.lookup(cred, dir, name).await {
                Err(ClientError::Posix(Errno::NoEntry)) => return Ok(None),
                found => found?,
            };
            // Opening makes the client revalidate the file.
            match self.open(cred, found.ino, true, false).await {
                Err(ClientError::Posix(Errno::NoEntry)) => attempts.pause("the file is being replaced").await?,
                opened => {
                    opened?;
                    let content = self.read_all(found.ino, limit).await;
                    let closed = self.release(found.ino).await;
                    return content.and_then(|content| closed.map(|()| Some(content)));
                }
            }
        }
    }

    /// Reads a whole small file.
    pub async fn read_all(&self, ino: InodeId, limit: u32) -> Result<bytes::Bytes, ClientError> {
        let mut out = bytes::BytesMut::new();
        while out.len() < limit as usize {
            let part = self.read(ino, out.len() as u64, (limit - out.len() as u32).min(1 << 20)).await?;
            if part.is_empty() {
                break;
            }
            out.extend_from_slice(&part);
        }
        Ok(out.freeze())
    }
}

fn components(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter(|name| !name.is_empty() && *name != ".")
}
