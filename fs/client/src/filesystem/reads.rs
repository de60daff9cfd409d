//! The calls that read data.

use std::fs::File;
use std::sync::Arc;

use bytes::Bytes;
use forebay_direct::Plug;
use forebay_net::Destination;
use forebay_types::{Attr, ByteRange, Cred, InodeId};
use forebay_wire::meta::ReadOp;
use forebay_wire::stats::ReadCacheStatus;
use futures::future::BoxFuture;

use super::Filesystem;
use crate::leases::LeaseCopy;
use crate::read::View;
use crate::read::fetcher::{ahead, joined, window};
use crate::read::node_cache::ReadCache;
use crate::{ClientError, Prefetched, wall_clock};

/// One read of a file. It looks at the file once, and its steps look again only if the file or its lease has changed.
pub struct FileRead<'a> {
    fs: &'a Filesystem,
    file: Arc<crate::file::File>,
    range: ByteRange,
    /// Absent unless the file was clean and leased, and its extents cached.
    seen: Option<Seen>,
}

struct Seen {
    changes: u64,
    lease: LeaseCopy,
    attr: Attr,
    view: View,
}

impl FileRead<'_> {
    fn current(&self) -> Option<&Seen> {
        let (leases, file) = (&self.fs.shards.leases, &self.file);
        self.seen.as_ref().filter(|seen| seen.changes == file.changes() && leases.is_current(file.ino, &seen.lease))
    }

    /// [`Filesystem::seen`] with an access time that may be old.
    pub fn attr(&self) -> Option<Attr> {
        let attr = self.current().map(|seen| seen.attr).or_else(|| self.fs.names.local.attr_of(&self.file));
        attr.filter(|attr| attr.parts == 0)
    }

    /// See [`Filesystem::read_ahead_of`].
    pub async fn read_ahead(&self) -> Prefetched {
        self.fs.fetcher.read_ahead_of(&self.file, self.range, self.current().map(|seen| seen.attr)).await
    }

    /// See [`Filesystem::read_pieces`].
    pub async fn pieces(&self) -> Result<Vec<Bytes>, ClientError> {
        self.fs.reader.read_pieces(&self.file, self.range, self.current().map(|seen| seen.view.clone())).await
    }
}

impl Filesystem {
    /// Begins a read, and [records](Self::reads) it. With `is_access`, the file counts as [accessed](Self::accessed).
    pub fn begin_read(&self, ino: InodeId, handle: u64, range: ByteRange, is_access: bool) -> FileRead<'_> {
        let file = self.files.get(ino);
        let seen = self.fetcher.note_read(&file, (handle, range), |state| {
            if is_access {
                state.read_at = Some(wall_clock());
            }
            let mut attr = self.shards.leases.attr_through(ino, &mut state.lease)?;
            state.overlay(&mut attr);
            // If the view renews the copy, this one is never current again.
            let lease = state.lease;
            Some(Seen { changes: file.changes(), lease, attr, view: self.reader.clean_view(&file, state, range)? })
        });
        FileRead { fs: self, file, range, seen }
    }

    /// Small reads that begin under this plug go out together.
    pub fn plug(&self) -> &Plug {
        &self.stripes.plug
    }

    /// Reads up to `len` bytes from `offset` on; fewer only where the file ends.
    pub async fn read(&self, ino: InodeId, offset: u64, len: u32) -> Result<Bytes, ClientError> {
        self.read_pieces(ino, offset, len).await.map(joined)
    }

    /// Bytes of memory that large files' cached extents take.
    pub fn extent_cache_usage(&self) -> u64 {
        self.files.extent_budget.used_bytes() as u64
    }

    /// Requests a lease, even on a contended file, because the caller is about to read and cache a range. Waits for any
    /// revocation of this client's lease to finish. Returns false if the shard grants none. A granted lease may already
    /// be gone again on return.
    pub async fn lease_to_keep(&self, ino: InodeId, range: ByteRange) -> Result<bool, ClientError> {
        let range = ahead(window(range), range);
        let op = ReadOp::Extents { ino, range, must: true };
        let answer = self.shards.read_answer(ino.shard(), &Cred::ROOT, op).await?;
        self.fetcher.learn_extents(ino, range.offset, answer.reply);
        Ok(!answer.grants.is_empty() || self.has_lease(ino))
    }

    /// [`Self::read`] that returns consecutive pieces instead of copying them together.
    pub async fn read_pieces(&self, ino: InodeId, offset: u64, len: u32) -> Result<Vec<Bytes>, ClientError> {
        self.reader.read_pieces(&self.files.get(ino), ByteRange::new(offset, len.into()), None).await
    }

    /// Reads up to `len` bytes to `to`, and returns their number. After `None` the caller must use [`Self::read_pieces`].
    /// Any of the `len` bytes may have changed by then, but none does once this future has ended or is dropped.
    pub fn read_in_place(
        &self,
        ino: InodeId,
        offset: u64,
        len: u32,
        to: Destination,
    ) -> BoxFuture<'_, Result<Option<u32>, ClientError>> {
        self.reader.read_in_place(ino, offset, len, to)
    }

    /// Sets how far the client reads ahead of the reads that are [announced](Self::read_ahead_of). The default is 0.
    pub fn set_read_ahead(&self, bytes: u64) {
        self.fetcher.set_read_ahead(bytes);
    }

    /// Announces a read, and fetches ahead of it if it continues earlier ones. Hold the result until the read has ended.
    pub async fn read_ahead_of(&self, ino: InodeId, read: ByteRange) -> Prefetched {
        self.fetcher.read_ahead_of(&self.files.get(ino), read, None).await
    }

    /// Records a read through `handle`, and starts prefetches if the reads are strided.
    pub fn reads(&self, handle: u64, ino: InodeId, wanted: ByteRange) {
        self.fetcher.note_read(&self.files.get(ino), (handle, wanted), |_| ());
    }

    /// Bytes of read-around and prefetched data in memory.
    pub fn read_around_usage(&self) -> u64 {
        self.fetcher.read_around_usage()
    }

    /// Enables the read cache in the first `bytes` of `file`, at least [`forebay_cache::LEAST_BYTES`]. Nothing else may
    /// use the file. Job scratch data is not cached. Only the first call has an effect.
    pub fn cache_reads(&self, file: File, bytes: u64) -> std::io::Result<()> {
        let cache = ReadCache::start(file, bytes)?;
        // A second cache is dropped, which stops its thread.
        let _ = self.fetcher.read_cache.set(cache);
        Ok(())
    }

    /// Lowers the memory for cached extent maps.
    pub fn limit_cached_extents(&self, bytes: usize) {
        self.files.extent_budget.limit(bytes);
    }

    /// The read cache's occupancy and hit statistics, or `None` if it is disabled.
    pub fn read_cache_use(&self) -> Option<ReadCacheStatus> {
        self.fetcher.read_cache.get().map(ReadCache::usage)
    }

    /// Records the start of a job on this node. The read cache then first evicts data that is not used again.
    pub fn begin_job(&self) {
        if let Some(cache) = self.fetcher.read_cache.get() {
            cache.begin_job();
        }
    }
}
