//! Fetches a file's extents from its shard, and their data from the nearest source.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use forebay_erasure::compress;
use forebay_tier::pieces::{Gathered, gather};
use forebay_types::{ByteRange, Cred, Errno, Extent, FrameRef, InodeId, Location, StripeRef};
use forebay_wire::meta::{MetaReply, ReadOp};
use futures::StreamExt;

use super::ahead::{Blocks, ReadAhead};
use super::around::ReadAroundCache;
use super::extent_cache::KnownExtents;
use super::node_cache::ReadCache;
use crate::ClientError;
use crate::cluster::RetryBudget;
use crate::file::{File, FileState, Files};
use crate::shard::Shards;
use crate::stripe::{ReadError, Stripes};

/// Requests for extents that may not stay cached start at a multiple of this. Even with 4 KiB extents, such a window takes few replies.
const WINDOW_BYTES: u64 = 4 << 20;
/// They cover at least this many bytes.
const LOOK_AHEAD_BYTES: u64 = 64 << 20;
/// Planned windows that one read fetches, before it asks for the extents from its own offset on.
const PLANNED_FETCHES: usize = 3;
/// The largest file whose data is fetched ahead with that of its neighbours, and the most such data at once.
const SMALL_FILE_BYTES: u64 = 256 << 10;
const SMALL_FILES_BYTES: u64 = 4 << 20;
/// Number of extents that one read fetches concurrently.
pub(super) const PARTS_AT_ONCE: usize = 16;

/// The file that data is fetched for, if any.
#[derive(Clone, Copy, Default)]
pub(crate) struct ReadOf {
    pub ino: Option<InodeId>,
    pub is_strided: bool,
}

/// The stored data of a filesystem or snapshot, and its caches. It knows nothing of dirty data, and recalls nothing.
#[derive(Clone)]
pub(crate) struct Fetcher {
    pub shards: Shards,
    pub stripes: Stripes,
    pub files: Arc<Files>,
    pub read_ahead: Arc<ReadAhead>,
    pub blocks: Arc<Blocks>,
    pub read_around: Arc<ReadAroundCache>,
    pub read_cache: Arc<OnceLock<ReadCache>>,
}

impl Fetcher {
    /// Fetches the data of a range, given its extents.
    pub async fn fetch_all(&self, of: ReadOf, parts: Vec<Extent>, wanted: ByteRange) -> Result<Vec<Bytes>, ReadError> {
        let timeout = self.shards.cluster.options().timeout;
        // Most small reads lie within one extent, and need no queue.
        if let [only] = &parts[..]
            && only.range == wanted
        {
            return Box::pin(self.fetch_of(of, only, &mut RetryBudget::new(timeout))).await;
        }
        let mut fetched = futures::stream::iter(self.gather(&parts))
            .map(|read| {
                Box::pin(async move {
                    let pieces = self.fetch_of(of, &read.source, &mut RetryBudget::new(timeout)).await;
                    (read, pieces)
                })
            })
            .buffered(PARTS_AT_ONCE);
        let mut data: Vec<(usize, Bytes)> = Vec::with_capacity(parts.len());
        while let Some((read, pieces)) = fetched.next().await {
            match read.parts[..] {
                [(index, _)] => data.extend(pieces?.into_iter().map(|piece| (index, piece))),
                _ => data.extend(read.split(&joined(pieces?))),
            }
        }
        // Stable, because an extent may have several pieces.
        data.sort_by_key(|(index, _)| *index);
        let (mut found, mut at) = (Vec::new(), wanted.offset);
        for (index, piece) in data {
            // Gaps between extents are holes.
            found.extend(zeros(at, parts[index].range.offset));
            found.push(piece);
            at = parts[index].range.end();
        }
        found.extend(zeros(at, wanted.end()));
        Ok(found)
    }

    /// Plans the reads of extents. A credential may read only those bytes of an object that its file has.
    pub fn gather(&self, parts: &[Extent]) -> Vec<Gathered> {
        gather(parts, !self.shards.cluster.has_credential())
    }

    /// Fetches the data of an extent.
    pub async fn fetch_of(
        &self,
        ReadOf { ino, is_strided }: ReadOf,
        part: &Extent,
        attempts: &mut RetryBudget,
    ) -> Result<Vec<Bytes>, ReadError> {
        match &part.location {
            Location::Hole => Ok(zeros(0, part.range.len).into_iter().collect()),
            Location::Inline(bytes) => Ok(vec![bytes.clone()]),
            Location::Stripe(at) => self.fetch_stored(is_strided, *at, part.range.len as u32, attempts).await,
            Location::Compressed(frame) => {
                self.fetch_frame(is_strided, frame, part.range.len as u32, attempts).await.map(|bytes| vec![bytes])
            }
            // A recall would change the snapshot.
            Location::Object(object) if self.shards.fs.is_snapshot() => {
                let place = ino.map(|ino| (ino, part.range.offset));
                Box::pin(self.fetch_cold((object, place), part.range.len, attempts)).await.map_err(ReadError::Failed)
            }
            Location::Object(_) => Err(ReadError::Failed(Errno::Io.into())),
        }
    }

    /// Reads `len` bytes of a compressed frame, fetching only the blocks that contain them.
    async fn fetch_frame(
        &self,
        is_strided: bool,
        frame: &FrameRef,
        len: u32,
        attempts: &mut RetryBudget,
    ) -> Result<Bytes, ReadError> {
        let window = frame.window(len);
        let at = StripeRef { offset: window.stored.start, ..frame.at };
        let stored = self.fetch_stored(is_strided, at, window.stored.len() as u32, attempts).await?;
        compress::decompress(frame, &window, joined(stored)).map_err(|error| {
            tracing::error!(%error, stripe = %at.stripe, "stored data does not decompress");
            ReadError::Failed(Errno::Io.into())
        })
    }

    /// Starts fetching the data of the small ones among files with these extents. They usually share a few stripes.
    pub fn fetch_small_files<'a>(&self, files: impl Iterator<Item = &'a [Extent]>) {
        let (size, mut bytes) = (|extents: &[Extent]| extents.last().map_or(0, |last| last.range.end()), 0);
        let small = files.filter(|extents| size(extents) <= SMALL_FILE_BYTES).take_while(|extents| {
            bytes += size(extents);
            bytes <= SMALL_FILES_BYTES
        });
        self.fetch_speculatively(small.flatten());
    }

    /// Caches the extents in a reply, if it has any. They start at offset `from`.
    pub fn learn_extents(&self, ino: InodeId, from: u64, reply: MetaReply) {
        self.learn_extents_and(ino, from, reply, |_| ());
    }

    /// [`Self::learn_extents`], and `look` under the same lock if there are any.
    pub fn learn_extents_and<T>(
        &self,
        ino: InodeId,
        from: u64,
        reply: MetaReply,
        look: impl FnOnce(&mut FileState) -> T,
    ) -> Option<T> {
        let MetaReply::Extents { attr, extents, covered_to, class } = reply else { return None };
        let file = self.files.get(ino);
        let mut state = file.lock();
        if state.flushing.is_none() {
            let range = ByteRange::between(from, covered_to);
            state.known.add(KnownExtents { range, attr, class, extents: Arc::new(extents) }, &self.files.extent_budget);
        }
        Some(look(&mut state))
    }

    /// The extents of a range or of its beginning, from the cache or from the shard.
    pub async fn extents(&self, file: &Arc<File>, range: ByteRange) -> Result<KnownExtents, ClientError> {
        if let Some(known) = self.cached_extents(file, range) {
            return Ok(known);
        }
        let acquired = self.shards.acquire_to_read(file.ino).await;
        self.fetch_small_files(acquired.iter().filter_map(|file| file.extents.as_deref()));
        if let Some(known) = Box::pin(self.fetch_planned(file, range)).await? {
            return Ok(known);
        }
        // They would not be kept, and looking ahead in a fragmented file costs each read thousands of extents.
        if file.lock().flushing.is_some() {
            return self.fetch_extents(file.ino, range).await;
        }
        let begin = window(range);
        let mut known = self.fetch_extents(file.ino, ahead(begin, range)).await?;
        if !known.cover(range) {
            known = self.fetch_extents(file.ino, ahead(range.offset, range)).await?;
        }
        self.keep_extents(file, &known);
        Ok(known)
    }

    /// Fetches the windows that the cache lacks for a range. `None` if they would not stay cached, or do not cover it.
    async fn fetch_planned(&self, file: &File, range: ByteRange) -> Result<Option<KnownExtents>, ClientError> {
        for _ in 0..PLANNED_FETCHES {
            let Some(attr) = self.shards.leases.attr(file.ino).filter(|attr| range.offset < attr.size) else { break };
            let (window, lock) = {
                let mut state = file.lock();
                let window = state.known.plan(attr.version, range);
                if state.flushing.is_some() {
                    break;
                }
                (window, state.known.fetch_lock(window))
            };
            let _one_at_a_time = lock.lock().await;
            if let Some(known) = self.cached_extents(file, range) {
                return Ok(Some(known));
            }
            let known = self.fetch_extents(file.ino, window).await?;
            self.keep_extents(file, &known);
            if let Some(known) =
                Some(known).filter(|known| known.cover(range)).or_else(|| self.cached_extents(file, range))
            {
                return Ok(Some(known));
            }
        }
        Ok(None)
    }

    fn keep_extents(&self, file: &File, known: &KnownExtents) {
        let mut state = file.lock();
        // Extents of a file that is being flushed are stale on arrival, so they serve one read only.
        if state.flushing.is_none() {
            state.known.add(known.clone(), &self.files.extent_budget);
        }
    }

    /// The cached extents, if the file's attributes are cached and have the same version.
    fn cached_extents(&self, file: &File, range: ByteRange) -> Option<KnownExtents> {
        self.extents_in(file.ino, &mut file.lock_to_read(), range)
    }

    /// [`Self::cached_extents`] under the file's lock.
    pub fn extents_in(&self, ino: InodeId, state: &mut FileState, range: ByteRange) -> Option<KnownExtents> {
        let version = self.shards.leases.attr_through(ino, &mut state.lease)?.version;
        state.known.find(version, range)
    }

    /// Asks the file's shard for extents and attributes.
    pub async fn fetch_extents(&self, ino: InodeId, range: ByteRange) -> Result<KnownExtents, ClientError> {
        let op = ReadOp::Extents { ino, range, must: false };
        match self.shards.read(ino.shard(), &Cred::ROOT, op).await? {
            MetaReply::Extents { attr, extents, covered_to, class } => Ok(KnownExtents {
                range: ByteRange::between(range.offset, covered_to),
                attr,
                class,
                extents: Arc::new(extents),
            }),
            _ => Err(ClientError::UnexpectedReply { what: "Extents" }),
        }
    }
}

/// The start of the extent request for a read. It is aligned, so that random reads cache the map after a few RPCs.
pub(crate) fn window(read: ByteRange) -> u64 {
    read.offset / WINDOW_BYTES * WINDOW_BYTES
}

pub(crate) fn ahead(begin: u64, read: ByteRange) -> ByteRange {
    ByteRange::between(begin, read.end().max(begin.saturating_add(LOOK_AHEAD_BYTES)))
}

/// The data of a hole.
fn zeros(from: u64, to: u64) -> Option<Bytes> {
    (from < to).then(|| vec![0; (to - from) as usize].into())
}

/// Concatenates the pieces, copying only if there are several.
pub(crate) fn joined(mut pieces: Vec<Bytes>) -> Bytes {
    match pieces.len() {
        1 => pieces.remove(0),
        _ => pieces.concat().into(),
    }
}
