//! Reads the files of a snapshot. Their extents are cached without a lease: they change only when their data is
//! rewritten, which a read notices when the old stripe is gone.

use std::collections::HashMap;
use std::sync::{MutexGuard, PoisonError};

use bytes::Bytes;
use forebay_types::{ByteRange, Errno, Extent, InodeId, Location};

use super::SnapshotReader;
use crate::ClientError;
use crate::cluster::RetryBudget;
use crate::read::extent_budget::ExtentBudget;
use crate::read::extent_cache::{ExtentCache, KnownExtents};
use crate::read::fetcher::{ahead, joined};
use crate::stripe::ReadError;

/// Memory for one reader's cached extents.
const CACHED_BYTES: usize = 32 << 20;
/// The most files whose extents are cached. A full table is cleared.
const CACHED_FILES: usize = 8192;

/// The cached windows of files' extent maps.
pub(super) struct ExtentMaps {
    files: HashMap<InodeId, ExtentCache>,
    budget: ExtentBudget,
}

impl Default for ExtentMaps {
    fn default() -> Self {
        Self { files: HashMap::new(), budget: ExtentBudget::new(CACHED_BYTES) }
    }
}

impl ExtentMaps {
    fn find(&self, ino: InodeId, range: ByteRange) -> Option<KnownExtents> {
        let windows = self.files.get(&ino)?;
        windows.find(windows.file()?.0.version, range)
    }

    /// The window to fetch for a range.
    fn plan(&mut self, ino: InodeId, range: ByteRange) -> ByteRange {
        let Some(windows) = self.files.get_mut(&ino) else { return ExtentCache::default().plan(0, range) };
        windows.plan(0, range)
    }

    fn add(&mut self, ino: InodeId, known: KnownExtents) {
        if self.files.len() >= CACHED_FILES && !self.files.contains_key(&ino) {
            self.files.clear();
        }
        self.files.entry(ino).or_default().add(known, &self.budget);
    }
}

fn is_data(extent: &Extent) -> bool {
    extent.location != Location::Hole
}

/// The beginning of `range` that lies in the file and that `known` describes. Empty only at the end of either.
fn described(known: &KnownExtents, range: ByteRange) -> Result<ByteRange, ClientError> {
    let inside = ByteRange::between(range.offset, range.end().min(known.attr.size));
    if !inside.is_empty() && known.range.end() <= inside.offset {
        return Err(ClientError::UnexpectedReply { what: "Extents" });
    }
    Ok(ByteRange::between(inside.offset, inside.end().min(known.range.end())))
}

/// Whether an object is missing or refused, as after its compaction.
fn lacks_object<T>(read: &Result<T, ClientError>) -> bool {
    matches!(read, Err(ClientError::Tier(_)))
}

impl SnapshotReader {
    /// Reads up to `len` bytes from `offset` on, as consecutive pieces; fewer only where the file ends.
    pub async fn read(&self, ino: InodeId, offset: u64, len: u32) -> Result<Vec<Bytes>, ClientError> {
        let (mut pieces, mut rest) = (Vec::new(), ByteRange::new(offset, len.into()));
        let extents = async |wanted| Some(self.window_at(ino, wanted).await.ok()?.parts(wanted).collect());
        let size = self.maps().files.get(&ino).and_then(ExtentCache::file).map_or(u64::MAX, |(attr, _)| attr.size);
        let _prefetched = self.fs.fetcher.prefetch((ino, size), rest, extents).await;
        let mut attempts = None;
        while !rest.is_empty() {
            let known = self.window_at(ino, rest).await?;
            let wanted = described(&known, rest)?;
            if wanted.is_empty() {
                break;
            }
            let parts = known.parts(wanted).collect();
            let read = self.fetch(ino, parts, wanted).await;
            let Some(read) = (if attempts.is_none() && lacks_object(&read) { None } else { read? }) else {
                self.release(ino);
                self.before_refetch(&mut attempts).await?;
                continue;
            };
            pieces.extend(read);
            rest = ByteRange::between(wanted.end(), rest.end().min(known.attr.size));
        }
        Ok(pieces)
    }

    /// All extents of a range that hold data, clipped to the range and to the file.
    pub async fn extents(&self, ino: InodeId, range: ByteRange) -> Result<Vec<Extent>, ClientError> {
        let (mut all, mut rest) = (Vec::new(), range);
        while !rest.is_empty() {
            let known = self.fs.fetcher.fetch_extents(ino, rest).await?;
            let part = described(&known, rest)?;
            all.extend(known.parts(part).filter(is_data));
            rest = ByteRange::between(part.end(), rest.end().min(known.attr.size));
        }
        Ok(all)
    }

    /// Reads a range of a file, hot or cold, given its extents in order. Gaps between them read as zeros.
    /// [`Errno::Again`] if the data has been rewritten since: see [`Self::read_listed`].
    pub async fn read_extents(&self, ino: InodeId, extents: &[Extent], range: ByteRange) -> Result<Bytes, ClientError> {
        let parts = extents.iter().filter_map(|extent| extent.clip(range)).collect();
        self.fetch(ino, parts, range).await?.map(joined).ok_or_else(|| Errno::Again.into())
    }

    /// [`Self::read_extents`] that fetches the extents again if they are outdated.
    pub async fn read_listed(&self, ino: InodeId, extents: &[Extent], range: ByteRange) -> Result<Bytes, ClientError> {
        let (mut read, mut attempts) = (self.read_extents(ino, extents, range).await, None);
        while matches!(read, Err(ClientError::Posix(Errno::Again))) || (attempts.is_none() && lacks_object(&read)) {
            self.before_refetch(&mut attempts).await?;
            read = self.read_extents(ino, &self.extents(ino, range).await?, range).await;
        }
        read
    }

    /// Pauses unless this is the first time, because the data may be lost.
    async fn before_refetch(&self, attempts: &mut Option<RetryBudget>) -> Result<(), ClientError> {
        match attempts {
            Some(attempts) => attempts.pause("the drives do not have the snapshot's data; run 'forebay fsck'").await?,
            None => *attempts = Some(RetryBudget::new(self.fs.cluster().options().timeout)),
        }
        Ok(())
    }

    /// [`Filesystem::seek`](crate::Filesystem::seek) in the snapshot.
    pub async fn seek(&self, ino: InodeId, offset: u64, hole: bool) -> Result<u64, ClientError> {
        let mut known = self.window_at(ino, ByteRange::new(offset, 1)).await?;
        let (size, mut at) = (known.attr.size, offset);
        while at < size {
            let part = described(&known, ByteRange::between(at, size))?;
            for extent in known.parts(part).filter(is_data) {
                match (hole, extent.range.offset > at) {
                    (false, _) => return Ok(extent.range.offset),
                    (true, true) => return Ok(at),
                    (true, false) => at = extent.range.end(),
                }
            }
            if hole && (at < part.end() || at == size) {
                return Ok(at);
            }
            at = part.end();
            if at < size {
                // The rest may be terabytes of hole, so it is not fetched window by window.
                known = self.fs.fetcher.fetch_extents(ino, ByteRange::between(at, size)).await?;
            }
        }
        Err(Errno::NoDevice.into())
    }

    /// Frees the extents that are cached for a file.
    pub fn release(&self, ino: InodeId) {
        self.maps().files.remove(&ino);
    }

    fn maps(&self) -> MutexGuard<'_, ExtentMaps> {
        self.maps.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The extents of a range or of its beginning, from the cache or from the shard.
    async fn window_at(&self, ino: InodeId, range: ByteRange) -> Result<KnownExtents, ClientError> {
        let cached = self.maps().find(ino, range);
        if let Some(known) = cached {
            return Ok(known);
        }
        let planned = self.maps().plan(ino, range);
        let known = self.fs.fetcher.fetch_extents(ino, planned).await?;
        let found = {
            let mut maps = self.maps();
            maps.add(ino, known);
            maps.find(ino, range)
        };
        if let Some(known) = found {
            return Ok(known);
        }
        let known = self.fs.fetcher.fetch_extents(ino, ahead(range.offset, range)).await?;
        self.maps().add(ino, known.clone());
        Ok(known)
    }

    /// Fetches the data of a range, given its clipped extents. `None` if the drives no longer have one of their stripes.
    async fn fetch(
        &self,
        ino: InodeId,
        parts: Vec<Extent>,
        wanted: ByteRange,
    ) -> Result<Option<Vec<Bytes>>, ClientError> {
        let of = crate::read::fetcher::ReadOf { ino: Some(ino), is_strided: false };
        let result = match Box::pin(self.fs.fetcher.fetch_all(of, parts, wanted)).await {
            Ok(pieces) => return Ok(Some(pieces)),
            Err(ReadError::Gone) => Ok(None),
            Err(ReadError::Failed(error @ ClientError::Tier(_))) => Err(error),
            Err(ReadError::Failed(error)) => return Err(error),
        };
        // If the snapshot's deletion is the cause, a read of the root reports that.
        Box::pin(self.getattr(InodeId::ROOT)).await?;
        result
    }
}
