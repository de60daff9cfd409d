//! Finds and reads frozen inodes: from the [`Index`] where possible, otherwise from their shards.

use std::mem::DropGuard;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use bytes::Bytes;
use forebay_client::{ClientError, Filesystem, FrozenReader};
use forebay_types::{Attr, ByteRange, Errno, FileKind, InodeId, limits};

use crate::datasets::index::{Cached, ExtentMap, Index};

/// The frozen inodes of a filesystem.
pub(super) struct Files {
    fs: Filesystem,
    pub reader: FrozenReader,
    index: Mutex<Index>,
}

impl Files {
    pub fn new(fs: Filesystem, index_bytes: u64) -> Self {
        Self { reader: FrozenReader::new(fs.clone()), fs, index: Mutex::new(Index::new(index_bytes)) }
    }

    pub fn index(&self) -> MutexGuard<'_, Index> {
        self.index.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Looks a name up in a frozen directory. A miss loads the directory's next page.
    pub async fn lookup(&self, dir: InodeId, name: &Bytes) -> Result<Arc<Cached>, ClientError> {
        let now = Instant::now();
        let after = {
            let mut index = self.index();
            if let Some(found) = index.lookup(dir, name, now) {
                return Ok(found);
            }
            index.begin_load(dir, now)
        };
        if let Some(after) = after {
            // The load must also end when the kernel interrupts the request.
            let mut page = DropGuard::new(None, |page| self.index().end_load(dir, page));
            if after == 0 && self.index().lacks_version(dir) {
                let version = Box::pin(self.fs.getattr(dir)).await?.version;
                self.index().set_version(dir, version);
            }
            *page = Some(Box::pin(self.reader.page(dir, after)).await?);
            drop(page);
            if let Some(found) = self.index().lookup(dir, name, now) {
                return Ok(found);
            }
        }
        if name.len() <= limits::NAME_MAX && self.index().is_loaded(dir) {
            // The client has these attributes under the lease that came with the pages.
            let current = Box::pin(self.fs.getattr(dir)).await?;
            if self.index().check_missing(&current, name) {
                return Err(Errno::NoEntry.into());
            }
        }
        let inode = Box::pin(self.reader.lookup(dir, name)).await?;
        Ok(self.index().add(inode, now))
    }

    /// A frozen inode. [`Errno::Stale`] if its dataset has been removed, or it is not frozen.
    pub async fn inode(&self, ino: InodeId) -> Result<Arc<Cached>, ClientError> {
        let cached = self.index().inode(ino);
        match cached {
            Some(cached) => Ok(cached),
            None => self.fetch(ino).await,
        }
    }

    /// A frozen inode, for a GETATTR request.
    ///
    /// Another node may have run `chmod +x`. The kernel sends GETATTR before it refuses to execute a file, so that
    /// request goes to the shard. The one that follows a read is only about the access time, and does not.
    pub async fn attributes(&self, ino: InodeId) -> Result<Arc<Cached>, ClientError> {
        let cached = self.index().inode(ino);
        let is_final = |file: &Arc<Cached>| !lacks_execute(&file.attr) || file.was_read.swap(false, Ordering::Relaxed);
        match cached.filter(is_final) {
            Some(cached) => Ok(cached),
            None => self.fetch(ino).await,
        }
    }

    /// Notes that the kernel has read from a file; see [`Self::attributes`].
    pub fn note_read(&self, ino: InodeId) {
        if let Some(file) = self.index().inode(ino) {
            file.was_read.store(true, Ordering::Relaxed);
        }
    }

    /// Reads a range of a frozen file; less only where it ends.
    pub async fn read(&self, file: Arc<Cached>, range: ByteRange) -> Result<Vec<Bytes>, ClientError> {
        let (ino, size) = (file.attr.ino, file.attr.size);
        if file.attr.kind != FileKind::Regular {
            return Err(Errno::Invalid.into());
        }
        let range = ByteRange::between(range.offset, range.end().min(size));
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let _prefetched = self.reader.read_ahead_of((ino, size), file.extents(), range).await;
        if file.map != ExtentMap::Long {
            if let Some(pieces) = self.read_mapped(&file, range).await? {
                return Ok(pieces);
            }
            let current = self.fetch(ino).await?;
            if let Some(pieces) = self.read_mapped(&current, range).await? {
                return Ok(pieces);
            }
        }
        Box::pin(self.reader.read_unmapped(ino, range)).await.map_err(missing_is_stale)
    }

    /// `None` if the map is not cached, or is stale.
    async fn read_mapped(&self, file: &Cached, range: ByteRange) -> Result<Option<Vec<Bytes>>, ClientError> {
        let Some(extents) = file.extents() else { return Ok(None) };
        self.reader.read_mapped(extents, range).await
    }

    /// Fetches a frozen inode from its shard, whatever the index has.
    pub async fn fetch(&self, ino: InodeId) -> Result<Arc<Cached>, ClientError> {
        let inode = Box::pin(self.reader.inode(ino)).await.map_err(missing_is_stale)?;
        Ok(self.index().add(inode, Instant::now()))
    }
}

/// Whether `chmod +x` would change a frozen inode.
pub(super) fn lacks_execute(attr: &Attr) -> bool {
    attr.kind == FileKind::Regular && attr.mode & 0o100 == 0
}

fn missing_is_stale(error: ClientError) -> ClientError {
    match error {
        ClientError::Posix(Errno::NoEntry) => Errno::Stale.into(),
        other => other,
    }
}
