//! Reads [frozen](forebay_types::frozen) inodes without opening them and without leases.
//!
//! The caller may cache what it gets for as long as it likes. A stale extent map cannot return wrong bytes: stripes
//! never change and their ids are never reused, so a read either finds the same bytes or finds the stripe gone.

use std::collections::BTreeMap;

use bytes::Bytes;
use forebay_types::frozen::{FrozenInode, INODES_PER_REQUEST};
use forebay_types::{ByteRange, Cred, Errno, Extent, InodeId, ShardId};
use forebay_wire::meta::{DirEntry, MetaReply, ReadOp};

use crate::filesystem::Filesystem;
use crate::namespace::is_plain;
use crate::read::ahead::Prefetched;
use crate::stripe::ReadError;
use crate::{ClientError, Tree};

/// Reads the frozen inodes of a filesystem as the superuser. The caller checks permissions.
#[derive(Clone)]
pub struct FrozenReader {
    fs: Filesystem,
}

/// One page of a frozen directory.
#[derive(Debug)]
pub struct FrozenPage {
    /// The frozen entries, without `.` and `..`.
    pub entries: Vec<(Bytes, FrozenInode)>,
    /// The cookie at which the next page starts; `None` after the last page.
    pub next: Option<u64>,
}

impl FrozenReader {
    /// A reader that uses the session and the caches of `fs`.
    pub fn new(fs: Filesystem) -> Self {
        Self { fs }
    }

    /// Lists without leases, also the entries that are not frozen.
    pub fn tree(&self) -> Tree<'_> {
        Tree::new(&self.fs.names, false)
    }

    /// Looks a name up. [`Errno::NoEntry`] also if its inode is not frozen.
    pub async fn lookup(&self, dir: InodeId, name: &Bytes) -> Result<FrozenInode, ClientError> {
        let root = Cred::ROOT;
        let request = |parent: InodeId| {
            self.fs.shards.read(parent.shard(), &root, ReadOp::FrozenLookup { parent, name: name.clone() })
        };
        match self.fs.names.placed((dir, name), request).await? {
            MetaReply::Entry { ino, .. } => self.inode(ino).await,
            reply => expect_frozen(reply)?.pop().ok_or_else(|| Errno::NoEntry.into()),
        }
    }

    /// Fetches one inode. [`Errno::NoEntry`] also if it is not frozen.
    pub async fn inode(&self, ino: InodeId) -> Result<FrozenInode, ClientError> {
        self.inodes_of_shard(ino.shard(), vec![ino]).await?.pop().ok_or_else(|| Errno::NoEntry.into())
    }

    /// Up to [`INODES_PER_REQUEST`] entries of a directory after a cookie, without attributes, and whether the
    /// directory ends with them.
    pub async fn names(&self, dir: InodeId, after: u64) -> Result<(Vec<DirEntry>, bool), ClientError> {
        let (entries, end) =
            self.fs.names.list_parts(&Cred::ROOT, dir, after, INODES_PER_REQUEST as u32, false).await?;
        let end = end || entries.is_empty();
        Ok((entries, end))
    }

    /// Fetches the inodes of one page of [`Self::names`], with one request to each shard that has any of them.
    pub async fn inodes(&self, entries: &[DirEntry]) -> Result<BTreeMap<InodeId, FrozenInode>, ClientError> {
        let mut by_shard: BTreeMap<ShardId, Vec<InodeId>> = BTreeMap::new();
        for entry in entries.iter().filter(|entry| is_plain(&entry.name)) {
            by_shard.entry(entry.ino.shard()).or_default().push(entry.ino);
        }
        let requests = by_shard.into_iter().map(|(shard, inodes)| self.inodes_of_shard(shard, inodes));
        let found = futures::future::try_join_all(requests).await?;
        Ok(found.into_iter().flatten().map(|inode| (inode.attr.ino, inode)).collect())
    }

    /// The entries of a directory after a cookie, with their inodes.
    pub async fn page(&self, dir: InodeId, after: u64) -> Result<FrozenPage, ClientError> {
        let (names, end) = self.names(dir, after).await?;
        let mut inodes = self.inodes(&names).await?;
        let next = names.last().filter(|_| !end).map(|last| last.cookie);
        let entries = names.into_iter().filter_map(|entry| Some((entry.name, inodes.remove(&entry.ino)?))).collect();
        Ok(FrozenPage { entries, next })
    }

    /// Reads a range that lies inside a file, given the file's complete extent map. `None` if the map is stale because
    /// the data has been moved, evicted or deleted.
    pub async fn read_mapped(&self, extents: &[Extent], range: ByteRange) -> Result<Option<Vec<Bytes>>, ClientError> {
        let parts = extents.iter().filter_map(|extent| extent.clip(range)).collect();
        match self.fs.fetcher.fetch_all(Default::default(), parts, range).await {
            Ok(pieces) => Ok(Some(pieces)),
            Err(ReadError::Gone) => Ok(None),
            Err(ReadError::Failed(error)) => Err(error),
        }
    }

    /// [`Filesystem::read_ahead_of`] for a file of `size` bytes. Pass its extent map if that is complete.
    pub async fn read_ahead_of(
        &self,
        (ino, size): (InodeId, u64),
        extents: Option<&[Extent]>,
        read: ByteRange,
    ) -> Prefetched {
        let Some(extents) = extents else { return self.fs.read_ahead_of(ino, read).await };
        let parts = async |wanted| Some(extents.iter().filter_map(|extent| extent.clip(wanted)).collect());
        self.fs.fetcher.prefetch((ino, size), read, parts).await
    }

    /// Starts fetching the hot data of several files' extents, with one request for all that share a stripe. Reads find
    /// the data while the result exists.
    pub fn prefetch<'a>(&self, extents: impl Iterator<Item = &'a Extent>) -> Prefetched {
        self.fs.fetcher.prefetch_stripes(extents)
    }

    /// Reads a file whose map is long or has cold extents, which are recalled. Call [`Self::release`] afterwards.
    pub async fn read_unmapped(&self, ino: InodeId, range: ByteRange) -> Result<Vec<Bytes>, ClientError> {
        // The stride detector tells streams apart by handle, and these files have none.
        self.fs.reads(!ino.0, ino, range);
        self.fs.read_pieces(ino, range.offset, range.len as u32).await
    }

    /// Frees the extents that [`Self::read_unmapped`] has cached for a file.
    pub fn release(&self, ino: InodeId) {
        self.fs.files.forget(ino);
    }

    async fn inodes_of_shard(&self, shard: ShardId, inodes: Vec<InodeId>) -> Result<Vec<FrozenInode>, ClientError> {
        expect_frozen(self.fs.shards.read(shard, &Cred::ROOT, ReadOp::FrozenInodes { inodes }).await?)
    }
}

fn expect_frozen(reply: MetaReply) -> Result<Vec<FrozenInode>, ClientError> {
    match reply {
        MetaReply::Frozen(inodes) => Ok(inodes),
        _ => Err(ClientError::UnexpectedReply { what: "frozen inodes" }),
    }
}
