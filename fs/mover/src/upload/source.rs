//! Reads the snapshot that is being uploaded.

use bytes::Bytes;
use forebay_client::{ClientError, Listing, SnapshotReader};
use forebay_tier::upload::{self, Parts, Span};
use forebay_types::{ByteRange, Cred, Errno, FileKind, FsId, InodeId, ShardId};
use forebay_wire::meta::SnapshotInode;
use forebay_wire::tier::TierError;
use futures::{FutureExt, TryStreamExt};

use crate::task::Work;

/// A snapshot of the task's filesystem. Its reads retry transient errors.
#[derive(Clone, Copy)]
pub(super) struct Source<'a> {
    pub work: &'a Work,
    pub snapshot: FsId,
}

/// Returns the error for a snapshot that does not exist any more.
pub(super) fn deleted(snapshot: FsId) -> TierError {
    let number = snapshot.snapshot_number();
    let reason = format!(
        "snapshot {number} was deleted before its upload was complete: remove the unfinished upload with 'forebay \
         snapshot delete', and upload another snapshot"
    );
    TierError::Invalid { reason }
}

impl<'a> Source<'a> {
    fn explain(self, error: TierError) -> TierError {
        if matches!(error, TierError::Filesystem { errno: Errno::Stale, .. }) { deleted(self.snapshot) } else { error }
    }

    /// Starts to read all inodes, in order of their ids.
    pub async fn pages(self) -> Result<Pages<'a>, TierError> {
        let mut shards: Vec<ShardId> = self.work.stores.map().await?.shards.iter().map(|shard| shard.id).collect();
        shards.sort_unstable();
        shards.reverse();
        Ok(Pages { source: self, shards, after: InodeId(0) })
    }

    /// Returns the values and the spans of an inode.
    pub async fn describe(self, inode: &SnapshotInode) -> Result<(Parts, Vec<Span>), TierError> {
        let (id, name) = (self.snapshot, format!("{} of the snapshot", inode.attr.ino));
        let described = self.work.retry_on_fs(&name, move |fs| describe(fs.snapshot(id), inode).boxed()).await;
        described.map_err(|error| self.explain(error))
    }

    /// Reads the data of a span of the file with this id. If that data is lost, the error has the file's path.
    pub async fn read(self, file: u64, span: &Span) -> Result<Bytes, TierError> {
        let id = self.snapshot;
        let cause = match self
            .work
            .retry_on_fs("the snapshot's data", move |fs| read(fs.snapshot(id), file, span).boxed())
            .await
        {
            Err(error @ TierError::Filesystem { .. }) => return Err(self.explain(error)),
            Err(cause) => cause,
            data => return data,
        };
        let ino = upload::ino_of(file);
        let mut paths = crate::paths::find(&self.work.filesystem().await?, Some(id), [ino].into()).await;
        let reason = format!(
            "cannot be read ({cause}): put the object back and upload again, or remove the file, delete this upload and \
             upload a new snapshot; 'forebay scrub' lists all such files"
        );
        Err(TierError::NotCopyable { path: paths.remove(&ino).unwrap_or_else(|| ino.to_string()), reason })
    }

    /// Reads a range of the file with this id.
    pub async fn read_range(self, file: u64, range: ByteRange) -> Result<Bytes, TierError> {
        let (id, ino) = (self.snapshot, upload::ino_of(file));
        let look = move |fs: forebay_client::Filesystem| async move { fs.snapshot(id).extents(ino, range).await };
        let extents = self.work.retry_on_fs("", look).await.map_err(|error| self.explain(error))?;
        self.read(file, &Span { range, extents }).await
    }
}

/// A position in the inodes of all shards.
pub(super) struct Pages<'a> {
    source: Source<'a>,
    /// The shards that are left, with the current one last.
    shards: Vec<ShardId>,
    after: InodeId,
}

impl Pages<'_> {
    /// Returns the next inodes. A page may be empty.
    pub async fn next_page(&mut self) -> Result<Option<Vec<SnapshotInode>>, TierError> {
        let Some(shard) = self.shards.last().copied() else { return Ok(None) };
        let (source, id, after) = (self.source, self.source.snapshot, self.after);
        let page = source.work.retry_on_fs("", move |fs| async move { fs.snapshot(id).inodes(shard, after).await });
        let (inodes, next) = page.await.map_err(|error| source.explain(error))?;
        self.after = next.unwrap_or(InodeId(0));
        if next.is_none() {
            self.shards.pop();
        }
        Ok(Some(inodes))
    }
}

async fn read(reader: SnapshotReader, file: u64, span: &Span) -> Result<Bytes, ClientError> {
    let data = reader.read_listed(upload::ino_of(file), &span.extents, span.range).await?;
    if data.len() as u64 == span.range.len { Ok(data) } else { Err(ClientError::UnexpectedReply { what: "a read" }) }
}

async fn describe(reader: SnapshotReader, inode: &SnapshotInode) -> Result<(Parts, Vec<Span>), ClientError> {
    let (ino, root) = (inode.attr.ino, Cred::ROOT);
    let attr = if inode.attr.parts > 0 { reader.getattr(ino).await? } else { inode.attr };
    let (mut xattrs, mut entries, mut spans) = (Vec::new(), Vec::new(), Vec::new());
    if attr.acl || attr.xattrs {
        for name in reader.listxattr(&root, ino).await? {
            let value = reader.getxattr(&root, ino, &name).await?;
            xattrs.push((name.to_vec(), value.to_vec()));
        }
    }
    if attr.kind == FileKind::Directory {
        entries = reader.tree().pages(Listing::names(ino)).try_concat().await?;
    } else if attr.kind == FileKind::Regular && attr.size > 0 {
        spans = match &inode.extents {
            Some(extents) => upload::spans(extents, attr.size),
            None => upload::spans(&reader.extents(ino, ByteRange::new(0, attr.size)).await?, attr.size),
        };
    }
    Ok((upload::describe(&attr, &inode.target, xattrs, &entries), spans))
}
