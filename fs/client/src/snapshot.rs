//! Reads a snapshot of a filesystem.
//!
//! A snapshot never changes, so its reads need no lease, no registration and no open. Once it is deleted, they fail
//! with [`Errno::Stale`](forebay_types::Errno::Stale).

mod calls;
mod data;
pub(crate) mod mismatches;
mod space;

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use forebay_types::{Attr, Cred, FsId, InodeId, ShardId};
use forebay_wire::meta::{DirEntry, MetaReply, ReadOp, SnapshotInode, SnapshotRead, SnapshotReply};
use forebay_wire::tier::ColdFile;

use crate::filesystem::Filesystem;
use crate::namespace::expect_attr;
use crate::{ClientError, Tree};

/// Reads one snapshot, whose root is [`InodeId::ROOT`]. Cheap to clone; clones share the cached extents.
///
/// Methods without credentials run as the superuser, so the caller checks permissions.
#[derive(Clone)]
pub struct SnapshotReader {
    /// A handle with the snapshot's id. It must not open, prefetch or change anything.
    fs: Arc<Filesystem>,
    maps: Arc<Mutex<data::ExtentMaps>>,
}

impl Filesystem {
    /// A reader of the snapshot `id`. Sends no request.
    pub fn snapshot(&self, id: FsId) -> SnapshotReader {
        SnapshotReader { fs: Arc::new(self.handle_of_snapshot(id)), maps: Arc::default() }
    }
}

impl SnapshotReader {
    /// The snapshot's id.
    pub fn id(&self) -> FsId {
        self.fs.id()
    }

    pub fn tree(&self) -> Tree<'_> {
        Tree::new(&self.fs.names, false)
    }

    /// Looks up a name.
    pub async fn lookup(&self, cred: &Cred, parent: InodeId, name: &[u8]) -> Result<Attr, ClientError> {
        let request = |parent: InodeId| {
            self.fs.shards.read(parent.shard(), cred, ReadOp::Lookup { parent, name: Bytes::copy_from_slice(name) })
        };
        match self.fs.names.placed((parent, name), request).await? {
            MetaReply::Entry { attr: Some(attr), .. } => self.fs.names.whole(attr).await,
            MetaReply::Entry { ino, .. } => self.getattr(ino).await,
            _ => Err(ClientError::UnexpectedReply { what: "a name" }),
        }
    }

    /// Attributes of an inode.
    pub async fn getattr(&self, ino: InodeId) -> Result<Attr, ClientError> {
        let reply = self.fs.shards.read(ino.shard(), &Cred::ROOT, ReadOp::GetAttr { ino }).await?;
        self.fs.names.whole(expect_attr(reply)?).await
    }

    /// Returns the entries after a cookie (0 for the start), and whether the directory ends with them. Requested
    /// attributes may be missing.
    pub async fn readdir(
        &self,
        cred: &Cred,
        dir: InodeId,
        after: u64,
        limit: u32,
        with_attrs: bool,
    ) -> Result<(Vec<DirEntry>, bool), ClientError> {
        self.fs.names.list_parts(cred, dir, after, limit, with_attrs).await
    }

    /// [`Filesystem::list_sorted`] in the snapshot.
    pub async fn list_sorted(
        &self,
        cred: &Cred,
        dir: &Attr,
        from: &[u8],
        limit: u32,
        xattr: &[u8],
    ) -> Result<crate::SortedPage, ClientError> {
        self.fs.list_sorted(cred, dir, from, limit, xattr).await
    }

    /// Target of a symlink.
    pub async fn readlink(&self, ino: InodeId) -> Result<Bytes, ClientError> {
        self.fs.readlink(&Cred::ROOT, ino).await
    }

    /// Value of an extended attribute.
    pub async fn getxattr(&self, cred: &Cred, ino: InodeId, name: &[u8]) -> Result<Bytes, ClientError> {
        self.fs.getxattr(cred, ino, name).await
    }

    /// Names of extended attributes.
    pub async fn listxattr(&self, cred: &Cred, ino: InodeId) -> Result<Vec<Bytes>, ClientError> {
        self.fs.listxattr(cred, ino).await
    }

    /// A page of a shard's inodes, in order, and the `after` of the next page. Start with `InodeId(0)`. A page may be
    /// empty without being the last.
    pub async fn inodes(
        &self,
        shard: ShardId,
        after: InodeId,
    ) -> Result<(Vec<SnapshotInode>, Option<InodeId>), ClientError> {
        match self.fs.ask_about_snapshots(shard, SnapshotRead::Inodes { after }).await? {
            SnapshotReply::Inodes { inodes, next } => Ok((inodes, next)),
            _ => Err(ClientError::UnexpectedReply { what: "a snapshot's inodes" }),
        }
    }

    /// Calls `found` once for each file and cold tier that holds bytes of the file.
    pub async fn cold_files(&self, found: impl FnMut(ColdFile)) -> Result<(), ClientError> {
        self.fs.checker().cold_files(found).await
    }
}
