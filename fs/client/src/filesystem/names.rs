//! The calls that read the namespace.

use bytes::Bytes;
use forebay_types::{Attr, Cred, InodeId};
use forebay_wire::meta::DirEntry;

use super::Filesystem;
use crate::ClientError;

impl Filesystem {
    /// An inode's cached attributes with local changes applied. `None` if not cached, or for a split directory.
    pub fn seen(&self, ino: InodeId) -> Option<Attr> {
        self.names.local.seen(ino)
    }

    /// Looks up a name.
    pub async fn lookup(&self, cred: &Cred, parent: InodeId, name: &[u8]) -> Result<Attr, ClientError> {
        self.names.lookup(cred, parent, name).await
    }

    /// Attributes of an inode.
    pub async fn getattr(&self, ino: InodeId) -> Result<Attr, ClientError> {
        if let Some(file) = self.files.find(ino) {
            self.write_back.settle_unleased(&file).await?;
        }
        self.names.getattr(ino).await
    }

    /// Returns the entries after a cookie (0 for the start), and whether the directory ends with them. Requested
    /// attributes may be missing. A full listing returns each entry that exists throughout exactly once.
    pub async fn readdir(
        &self,
        cred: &Cred,
        dir: InodeId,
        after: u64,
        limit: u32,
        with_attrs: bool,
    ) -> Result<(Vec<DirEntry>, bool), ClientError> {
        self.names.readdir(cred, dir, after, limit, with_attrs).await
    }

    /// Target of a symlink.
    pub async fn readlink(&self, cred: &Cred, ino: InodeId) -> Result<Bytes, ClientError> {
        self.names.readlink(cred, ino).await
    }

    /// Value of an extended attribute.
    pub async fn getxattr(&self, cred: &Cred, ino: InodeId, name: &[u8]) -> Result<Bytes, ClientError> {
        self.names.getxattr(cred, ino, name).await
    }

    /// Whether a directory is split and all entries have moved to their partitions.
    pub async fn is_spread(&self, dir: InodeId) -> Result<bool, ClientError> {
        self.names.is_spread(dir).await
    }

    /// Lets the times and the size of a directory lag while this client and others keep creating or removing files in it.
    /// The times lag by at most 0.1 s, and the size until this client pauses for as long.
    pub fn allow_lazy_directory_times(&self) {
        self.names.allow_lazy_directory_times();
    }
}
