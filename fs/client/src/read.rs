//! The read path: dirty data first, then the locations in the extent map.

pub(crate) mod ahead;
pub(crate) mod around;
pub(crate) mod extent_budget;
pub(crate) mod extent_cache;
pub(crate) mod frozen;
mod in_place;
pub(crate) mod node_cache;

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use forebay_cache::WriteBuffer;
use forebay_erasure::compress;
use forebay_types::{ByteRange, Cred, Errno, Extent, FrameRef, InodeId, Location, StripeRef};
use forebay_wire::level::Level;
use forebay_wire::meta::{MetaReply, ReadOp};
use forebay_wire::tier::{TaskSpec, TierError};
use futures::StreamExt;

use self::extent_cache::KnownExtents;
use crate::ClientError;
use crate::cluster::RetryBudget;
use crate::file::File;
use crate::filesystem::Filesystem;
use crate::stripe::ReadError;

/// Requests for extents that may not stay cached start at a multiple of this. Even with 4 KiB extents, such a window takes few replies.
const WINDOW_BYTES: u64 = 4 << 20;
/// They cover at least this many bytes.
const LOOK_AHEAD_BYTES: u64 = 64 << 20;
/// A read of a cold range recalls it rounded out to this size, so that a stream of small reads needs few tasks.
const RECALL_BYTES: u64 = 16 << 20;
/// Planned windows that one read fetches, before it asks for the extents from its own offset on.
const PLANNED_FETCHES: usize = 3;
/// Number of extents that one read fetches concurrently.
const PARTS_AT_ONCE: usize = 16;
/// How often in a row a stale extent map is refetched without a pause.
const STALE_RETRIES: u32 = 8;
/// How often in a row a cold range is recalled [widened](RECALL_BYTES). If it keeps being evicted before the wide
/// recall finishes, only the range itself is recalled.
const WIDE_RECALLS: u32 = 2;

/// The result of one attempt to read a range.
enum Stored {
    /// The data read. `next` is the offset to continue from if the range is not complete.
    Read { pieces: Vec<Bytes>, next: Option<u64> },
    /// The range starts with these cold bytes. `size` is the file's size.
    Cold { range: ByteRange, size: u64 },
    /// The cached extents are stale.
    Old,
}

/// The sources of a range's data, in order of precedence.
struct View {
    /// Buffered data as of the arrival of the extents.
    meanwhile: WriteBuffer,
    /// Buffered data from before the extents were requested.
    unstored: WriteBuffer,
    known: KnownExtents,
    /// The file's size.
    size: u64,
}

/// The start of the extent request for a read. It is aligned, so that random reads cache the map after a few RPCs.
pub(crate) fn window(read: ByteRange) -> u64 {
    read.offset / WINDOW_BYTES * WINDOW_BYTES
}

pub(crate) fn ahead(begin: u64, read: ByteRange) -> ByteRange {
    ByteRange::between(begin, read.end().max(begin.saturating_add(LOOK_AHEAD_BYTES)))
}

/// The range to recall for `cold` in a file of `size` bytes.
fn widen_recall(cold: ByteRange, size: u64) -> ByteRange {
    ByteRange::between(cold.offset / RECALL_BYTES * RECALL_BYTES, cold.end().next_multiple_of(RECALL_BYTES).min(size))
}

impl Filesystem {
    /// Reads up to `len` bytes from `offset` on; fewer only where the file ends.
    pub async fn read(&self, ino: InodeId, offset: u64, len: u32) -> Result<Bytes, ClientError> {
        self.read_pieces(ino, offset, len).await.map(joined)
    }

    /// [`Self::read`] that returns consecutive pieces instead of copying them together.
    pub async fn read_pieces(&self, ino: InodeId, offset: u64, len: u32) -> Result<Vec<Bytes>, ClientError> {
        let file = self.files.get(ino);
        let written = file.lock().dirty.part(ByteRange::new(offset, len.into()));
        if written.bytes() == u64::from(len) {
            let mut whole = BytesMut::zeroed(len as usize);
            written.read(offset, &mut whole);
            return Ok(vec![whole.freeze()]);
        }
        let (mut found, mut rest) = (Vec::new(), ByteRange::new(offset, len.into()));
        let (mut stale, mut recalls, mut retry_budget, mut reads_through) = (0, 0, None, false);
        loop {
            match self.read_stored(&file, rest, reads_through).await? {
                Stored::Read { pieces, next } => {
                    found.extend(pieces);
                    let Some(next) = next else { return Ok(found) };
                    (rest, stale, recalls, retry_budget) = (ByteRange::between(next, rest.end()), 0, 0, None);
                }
                Stored::Cold { range, size } => {
                    recalls += 1;
                    let fetched = if recalls <= WIDE_RECALLS {
                        widen_recall(range, size)
                    } else {
                        // Pause before the recall, never between it and the next attempt, when the data could be
                        // evicted again.
                        self.pause_reading(&mut retry_budget).await?;
                        range
                    };
                    reads_through = !Box::pin(self.recall_for_read(&file, range, fetched)).await?;
                    file.lock().reads_through = reads_through;
                }
                Stored::Old => {
                    file.lock().known.clear();
                    stale += 1;
                    if stale > STALE_RETRIES {
                        self.pause_reading(&mut retry_budget).await?;
                    }
                }
            }
        }
    }

    async fn pause_reading(&self, retry_budget: &mut Option<RetryBudget>) -> Result<(), ClientError> {
        let retry_budget = retry_budget.get_or_insert_with(|| RetryBudget::new(self.shards.cluster.options().timeout));
        retry_budget.pause("the file's data keeps being moved").await
    }

    async fn view(&self, file: &Arc<File>, range: ByteRange) -> Result<View, ClientError> {
        let mut undisturbed = None;
        loop {
            let (unstored, end, cuts, written_through) = {
                let state = file.lock();
                (state.unstored(range), state.local_size(0), state.cuts_over, state.written_through)
            };
            let known = self.extents(file, range).await?;
            {
                // Read size and buffers together: data that extended the file may have left the buffers once the rest
                // is fetched.
                let state = file.lock();
                // The extents may lack a write that no buffer had, and that came before the buffered ones.
                if written_through != state.written_through && state.local_size(0) > 0 {
                    continue;
                }
                if undisturbed.is_some() || cuts == state.cuts_begun || state.local_size(end) == 0 {
                    let size = state.local_size(known.attr.size.max(end));
                    return Ok(View { meanwhile: state.unstored(range), unstored, known, size });
                }
            }
            // Buffers from before a truncation and extents from after it would have a hole between them.
            undisturbed = Some(Box::pin(self.lock_whole(file)).await);
            let mut state = file.lock();
            state.cuts_over = state.cuts_begun;
        }
    }

    /// Makes one attempt to read a range. With `reads_through`, cold data comes straight from its tier.
    async fn read_stored(
        &self,
        file: &Arc<File>,
        range: ByteRange,
        reads_through: bool,
    ) -> Result<Stored, ClientError> {
        let offset = range.offset;
        let View { unstored, known, meanwhile, size } = self.view(file, range).await?;
        let all = ByteRange::between(offset, size.min(range.end()));
        // A fragmented file may have more extents in the range than fit into one reply.
        let told = known.range.end();
        let mut next = (told < all.end().min(known.attr.size)).then_some(told);
        if next.is_some_and(|next| next <= offset) {
            return Err(ClientError::UnexpectedReply { what: "Extents" });
        }
        let mut wanted = ByteRange::between(offset, next.unwrap_or(all.end()));
        if wanted.is_empty() {
            return Ok(Stored::Read { pieces: Vec::new(), next });
        }
        let mut parts: Vec<Extent> = known.parts(wanted).collect();
        let first_cold = parts.iter().position(|part| matches!(part.location, Location::Object(_)));
        if first_cold.is_some() && reads_through {
            match Box::pin(self.read_through(file, parts, &known)).await? {
                Some(read) => parts = read,
                None => return Ok(Stored::Old),
            }
        } else if let Some(at) = first_cold {
            let cold = parts[at].range;
            if cold.offset <= offset {
                return Ok(Stored::Cold { range: cold, size: known.attr.size });
            }
            // Read the hot data before it first, because that may be evicted while the rest is recalled.
            parts.truncate(at);
            (wanted, next) = (ByteRange::between(offset, cold.offset), Some(cold.offset));
        }
        let cached_data =
            parts.first().filter(|only| only.range == wanted).and_then(|only| self.read_around.cached_data(only));
        let found = match cached_data {
            Some(bytes) => vec![bytes],
            None => match self.fetch_all(Some(file.ino), parts, wanted).await {
                Ok(found) => found,
                Err(ReadError::Gone) => return Ok(Stored::Old),
                Err(ReadError::Failed(error)) => return Err(error),
            },
        };
        if unstored.is_empty() && meanwhile.is_empty() && file.lock().is_clean() {
            return Ok(Stored::Read { pieces: found, next });
        }
        let mut whole = BytesMut::with_capacity(wanted.len as usize);
        found.iter().for_each(|piece| whole.extend_from_slice(piece));
        unstored.read(offset, &mut whole);
        meanwhile.read(offset, &mut whole);
        file.lock().unstored(range).read(offset, &mut whole);
        Ok(Stored::Read { pieces: vec![whole.freeze()], next })
    }

    /// Fetches the data of a range, given its extents.
    pub(crate) async fn fetch_all(
        &self,
        ino: Option<InodeId>,
        parts: Vec<Extent>,
        wanted: ByteRange,
    ) -> Result<Vec<Bytes>, ReadError> {
        let timeout = self.shards.cluster.options().timeout;
        // Most small reads lie within one extent, and need no queue.
        if let [only] = &parts[..]
            && only.range == wanted
        {
            return Box::pin(self.fetch_of(ino, only, &mut RetryBudget::new(timeout))).await;
        }
        let mut fetched = futures::stream::iter(parts)
            .map(|part| {
                Box::pin(async move {
                    let pieces = self.fetch_of(ino, &part, &mut RetryBudget::new(timeout)).await;
                    (part.range, pieces)
                })
            })
            .buffered(PARTS_AT_ONCE);
        let (mut found, mut at) = (Vec::new(), wanted.offset);
        while let Some((range, pieces)) = fetched.next().await {
            // Gaps between extents are holes.
            found.extend(zeros(at, range.offset));
            found.extend(pieces?);
            at = range.end();
        }
        found.extend(zeros(at, wanted.end()));
        Ok(found)
    }

    /// Fetches the data of an extent of the file `ino`.
    pub(crate) async fn fetch_of(
        &self,
        ino: Option<InodeId>,
        part: &Extent,
        attempts: &mut RetryBudget,
    ) -> Result<Vec<Bytes>, ReadError> {
        match &part.location {
            Location::Hole => Ok(zeros(0, part.range.len).into_iter().collect()),
            Location::Inline(bytes) => Ok(vec![bytes.clone()]),
            Location::Stripe(at) => self.fetch_stored(ino, *at, part.range.len as u32, attempts).await,
            Location::Compressed(frame) => {
                self.fetch_frame(ino, frame, part.range.len as u32, attempts).await.map(|bytes| vec![bytes])
            }
            // A recall would change the snapshot.
            Location::Object(object) if self.id().is_snapshot() => {
                let place = ino.map(|ino| (ino, part.range.offset));
                Box::pin(self.fetch_cold((object, place), part.range.len, attempts)).await.map_err(ReadError::Failed)
            }
            Location::Object(_) => Err(ReadError::Failed(Errno::Io.into())),
        }
    }

    /// Reads `len` bytes of a compressed frame, fetching only the blocks that contain them.
    async fn fetch_frame(
        &self,
        ino: Option<InodeId>,
        frame: &FrameRef,
        len: u32,
        attempts: &mut RetryBudget,
    ) -> Result<Bytes, ReadError> {
        let window = frame.window(len);
        let at = StripeRef { offset: window.stored.start, ..frame.at };
        let stored = self.fetch_stored(ino, at, window.stored.len() as u32, attempts).await?;
        compress::decompress(frame, &window, joined(stored)).map_err(|error| {
            tracing::error!(%error, stripe = %at.stripe, "stored data does not decompress");
            ReadError::Failed(Errno::Io.into())
        })
    }

    /// Caches the extents in a reply, if it has any. They start at offset `from`.
    pub(crate) fn learn_extents(&self, ino: InodeId, from: u64, reply: MetaReply) {
        let MetaReply::Extents { attr, extents, covered_to, class } = reply else { return };
        let file = self.files.get(ino);
        let mut state = file.lock();
        if state.flushing.is_none() {
            let range = ByteRange::between(from, covered_to);
            state.known.add(KnownExtents { range, attr, class, extents: Arc::new(extents) }, &self.files.extent_budget);
        }
    }

    /// The extents of a range or of its beginning, from the cache or from the shard.
    pub(crate) async fn extents(&self, file: &Arc<File>, range: ByteRange) -> Result<KnownExtents, ClientError> {
        if let Some(known) = self.cached_extents(file, range) {
            return Ok(known);
        }
        if let Some(known) = Box::pin(self.fetch_planned(file, range)).await? {
            return Ok(known);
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

    /// Bytes of memory that large files' cached extents take.
    #[must_use]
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
        self.learn_extents(ino, range.offset, answer.reply);
        Ok(!answer.grants.is_empty() || self.has_lease(ino))
    }

    /// The cached extents, if the file's attributes are cached and have the same version.
    fn cached_extents(&self, file: &File, range: ByteRange) -> Option<KnownExtents> {
        let version = self.shards.leases.attr_through(file.ino, &file.lease)?.version;
        let state = file.lock();
        state.known.find(version, range)
    }

    /// Asks the file's shard for extents and attributes.
    pub(crate) async fn fetch_extents(&self, ino: InodeId, range: ByteRange) -> Result<KnownExtents, ClientError> {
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

    /// Replaces the cold extents among `parts` with their data. Returns `None` if that fails and the file has changed,
    /// because the collector may then have deleted the object.
    async fn read_through(
        &self,
        file: &File,
        parts: Vec<Extent>,
        known: &KnownExtents,
    ) -> Result<Option<Vec<Extent>>, ClientError> {
        let (mut read, mut attempts) = (Vec::new(), RetryBudget::new(self.shards.cluster.options().timeout));
        for Extent { range, mut location } in parts {
            if let Location::Object(object) = &location {
                location =
                    match self.fetch_cold((object, Some((file.ino, range.offset))), range.len, &mut attempts).await {
                        Ok(pieces) => Location::Inline(joined(pieces)),
                        Err(error) => {
                            // A compaction of the object changes no version.
                            let now = self.fetch_extents(file.ino, range).await?;
                            if now.attr == known.attr && now.parts(range).eq(known.parts(range)) {
                                return Err(error);
                            }
                            file.lock().known.clear();
                            return Ok(None);
                        }
                    };
            }
            read.push(Extent { range, location });
        }
        Ok(Some(read))
    }

    /// Recalls `fetched`, which includes the cold range that a reader is waiting for. Returns false if the hot tier has
    /// no room for it.
    async fn recall_for_read(
        &self,
        file: &Arc<File>,
        cold: ByteRange,
        fetched: ByteRange,
    ) -> Result<bool, ClientError> {
        let _one_at_a_time = file.recall_lock.lock().await;
        file.lock().known.clear();
        let still = self.extents(file, cold).await?;
        let is_cold = |extent: &Extent| matches!(extent.location, Location::Object(_)) && extent.clip(cold).is_some();
        if !still.extents.iter().any(is_cold) {
            return Ok(true);
        }
        let can_read_through = self.shards.cluster.level() >= Level::TWO;
        if can_read_through && !self.has_room_to_recall(fetched.len).await? {
            return Ok(false);
        }
        let spec = TaskSpec::Recall { fs: self.id(), root: file.ino, range: Some(fetched) };
        tracing::debug!(ino = %file.ino, ?fetched, "recalling for a read");
        let is_full = |error: &TierError| {
            can_read_through && matches!(error, TierError::Filesystem { errno: Errno::NoSpace, .. })
        };
        let has_recalled = match self.run_recall(spec, is_full).await {
            Err(ClientError::Tier(error)) if is_full(&error) => false,
            ended => ended.map(|()| true)?,
        };
        file.lock().known.clear();
        Ok(has_recalled)
    }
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

#[cfg(test)]
#[path = "read_tests.rs"]
mod tests;
