//! The read path: dirty data first, then the locations in the extent map.

pub(crate) mod ahead;
pub(crate) mod around;
mod cold;
pub(crate) mod extent_budget;
pub(crate) mod extent_cache;
pub(crate) mod fetcher;
pub(crate) mod frozen;
mod in_place;
pub(crate) mod node_cache;

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use forebay_cache::WriteBuffer;
use forebay_types::{ByteRange, Errno, Extent, Location};
use forebay_wire::tier::{TaskSpec, TierError};

use self::extent_cache::KnownExtents;
use self::fetcher::{Fetcher, ReadOf, joined};
use crate::ClientError;
use crate::cluster::RetryBudget;
use crate::file::{File, FileState, Files};
use crate::shard::Shards;
use crate::space::SpaceMeter;
use crate::stripe::ReadError;
use crate::write_back::WriteBack;

/// A read of a cold range recalls it rounded out to this size, so that a stream of small reads needs few tasks.
const RECALL_BYTES: u64 = 16 << 20;
/// How often in a row a stale extent map is refetched without a pause.
const STALE_RETRIES: u32 = 8;
/// How often in a row a cold range is recalled [widened](RECALL_BYTES). If it keeps being evicted before the wide
/// recall finishes, only the range itself is recalled.
const WIDE_RECALLS: u32 = 2;
/// How often in a row a read lets local writes and flushes outdate its extents, before it makes flushes wait.
const UNLOCKED_VIEWS: u32 = 3;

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
#[derive(Clone)]
pub(crate) struct View {
    /// Buffered data as of the arrival of the extents.
    unstored: WriteBuffer,
    known: KnownExtents,
    /// The file's size.
    size: u64,
    is_strided: bool,
    /// The file's [changes](File::changes), if it had no buffered data.
    clean_at: Option<u64>,
}

/// The range to recall for `cold` in a file of `size` bytes.
fn widen_recall(cold: ByteRange, size: u64) -> ByteRange {
    ByteRange::between(cold.offset / RECALL_BYTES * RECALL_BYTES, cold.end().next_multiple_of(RECALL_BYTES).min(size))
}

/// Reads the live files of a filesystem as this client sees them, and recalls their cold data.
pub(crate) struct Reader {
    pub shards: Shards,
    pub files: Arc<Files>,
    pub fetcher: Arc<Fetcher>,
    pub space: Arc<SpaceMeter>,
    pub write_back: Arc<WriteBack>,
}

impl Reader {
    /// `view` is a [clean view](Self::clean_view) that still holds, if the caller has one.
    pub async fn read_pieces(
        &self,
        file: &Arc<File>,
        range: ByteRange,
        view: Option<View>,
    ) -> Result<Vec<Bytes>, ClientError> {
        let mut view = view.or_else(|| self.clean_view(file, &mut file.lock_to_read(), range));
        if view.is_none() {
            self.write_back.settle_unleased(file).await?;
            let written = file.lock().unstored(range);
            if written.bytes() == range.len {
                let mut whole = BytesMut::zeroed(range.len as usize);
                written.read(range.offset, &mut whole);
                return Ok(vec![whole.freeze()]);
            }
        }
        let (mut found, mut rest) = (Vec::new(), range);
        let (mut stale, mut recalls, mut retry_budget, mut reads_through) = (0, 0, None, false);
        loop {
            let view = match view.take() {
                Some(view) => view,
                None => self.view(file, rest).await?,
            };
            match self.read_stored(file, view, rest, reads_through).await? {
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
                        self.pause_reading(&mut retry_budget, "the file's data keeps being moved").await?;
                        range
                    };
                    reads_through = !Box::pin(self.recall_for_read(file, range, fetched)).await?;
                    file.lock().reads_through = reads_through;
                }
                Stored::Old => {
                    file.lock().known.clear();
                    stale += 1;
                    if stale > STALE_RETRIES {
                        let reason = "the drives do not have the file's data; run 'forebay fsck'";
                        self.pause_reading(&mut retry_budget, reason).await?;
                    }
                }
            }
        }
    }

    async fn pause_reading(&self, retry_budget: &mut Option<RetryBudget>, reason: &str) -> Result<(), ClientError> {
        let retry_budget = retry_budget.get_or_insert_with(|| RetryBudget::new(self.shards.cluster.options().timeout));
        retry_budget.pause(reason).await
    }

    /// The view of a file that has no buffered data and whose extents are cached.
    pub fn clean_view(&self, file: &File, state: &mut FileState, range: ByteRange) -> Option<View> {
        let known = state.is_clean().then(|| self.fetcher.extents_in(file.ino, state, range))??;
        let (size, is_strided, clean_at) = (known.attr.size, state.is_strided, Some(file.changes()));
        Some(View { unstored: WriteBuffer::default(), known, size, is_strided, clean_at })
    }

    /// Takes the extents and the buffers of one moment. Those of different moments can have a hole between them that the
    /// file never had, so the extents are fetched again unless the buffers prove that nothing else has changed the file.
    async fn view(&self, file: &Arc<File>, range: ByteRange) -> Result<View, ClientError> {
        let (mut undisturbed, mut attempts) = (None, 0);
        loop {
            let (had_data, flushes_and_losses, cuts) = {
                let state = file.lock();
                (state.local_size(0) > 0, state.flushes + file.times_lost(), state.cuts_over)
            };
            let known = self.fetcher.extents(file, range).await?;
            let is_cut = {
                let state = file.lock();
                let has_data = state.local_size(0) > 0;
                let is_cut = undisturbed.is_none() && cuts != state.cuts_begun && (had_data || has_data);
                let has_stayed = flushes_and_losses == state.flushes + file.times_lost();
                // Data that stayed buffered has kept other nodes out. Data that came later may lie behind their appends.
                if !is_cut && has_stayed && (had_data || !has_data) {
                    let size = state.local_size(known.attr.size);
                    let (unstored, is_strided) = (state.unstored(range), state.is_strided);
                    return Ok(View { unstored, known, size, is_strided, clean_at: None });
                }
                is_cut
            };
            attempts += 1;
            if undisturbed.is_none() && (is_cut || attempts >= UNLOCKED_VIEWS) {
                undisturbed = Some(Box::pin(self.write_back.lock_whole(file)).await);
                let mut state = file.lock();
                state.cuts_over = state.cuts_begun;
            }
        }
    }

    /// Makes one attempt to read a range. With `reads_through`, cold data comes straight from its tier.
    async fn read_stored(
        &self,
        file: &Arc<File>,
        View { unstored, known, size, is_strided, clean_at }: View,
        range: ByteRange,
        reads_through: bool,
    ) -> Result<Stored, ClientError> {
        let offset = range.offset;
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
        let is_overwritten = |part: &Extent| unstored.part(part.range).bytes() == part.range.len;
        let mut parts: Vec<Extent> = known.parts(wanted).filter(|part| !is_overwritten(part)).collect();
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
        let cached_data = parts
            .first()
            .filter(|only| only.range == wanted)
            .and_then(|only| self.fetcher.read_around.cached_data(only));
        let found = match cached_data {
            Some(bytes) => vec![bytes],
            None => match self.fetcher.fetch_all(ReadOf { ino: Some(file.ino), is_strided }, parts, wanted).await {
                Ok(found) => found,
                Err(ReadError::Gone) => return Ok(Stored::Old),
                Err(ReadError::Failed(error)) => return Err(error),
            },
        };
        if clean_at == Some(file.changes()) || (unstored.is_empty() && file.lock_to_read().is_clean()) {
            return Ok(Stored::Read { pieces: found, next });
        }
        let mut whole = BytesMut::with_capacity(wanted.len as usize);
        found.iter().for_each(|piece| whole.extend_from_slice(piece));
        unstored.read(offset, &mut whole);
        file.lock().unstored(range).read(offset, &mut whole);
        Ok(Stored::Read { pieces: vec![whole.freeze()], next })
    }

    /// Replaces the cold extents among `parts` with their data. Returns `None` if that fails and the file has changed,
    /// because the collector may then have deleted the object.
    async fn read_through(
        &self,
        file: &File,
        mut parts: Vec<Extent>,
        known: &KnownExtents,
    ) -> Result<Option<Vec<Extent>>, ClientError> {
        let mut attempts = RetryBudget::new(self.shards.cluster.options().timeout);
        for read in self.fetcher.gather(&parts) {
            let Extent { range, location: Location::Object(object) } = &read.source else { continue };
            match self.fetcher.fetch_cold((object, Some((file.ino, range.offset))), range.len, &mut attempts).await {
                Ok(pieces) => {
                    read.split(&joined(pieces))
                        .for_each(|(index, data)| parts[index].location = Location::Inline(data));
                }
                Err(error) => {
                    // A compaction of the object changes no version.
                    let now = self.fetcher.fetch_extents(file.ino, read.span).await?;
                    let told = ByteRange::between(read.span.offset, read.span.end().min(now.range.end()));
                    if now.attr == known.attr && now.parts(told).eq(known.parts(told)) {
                        return Err(error);
                    }
                    file.lock().known.clear();
                    return Ok(None);
                }
            }
        }
        Ok(Some(parts))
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
        let still = self.fetcher.extents(file, cold).await?;
        let is_cold = |extent: &Extent| matches!(extent.location, Location::Object(_)) && extent.clip(cold).is_some();
        if !still.extents.iter().any(is_cold) {
            return Ok(true);
        }
        if !self.space.has_room_to_recall(fetched.len).await? {
            return Ok(false);
        }
        let spec = TaskSpec::Recall { fs: self.shards.fs, root: file.ino, range: Some(fetched) };
        tracing::debug!(ino = %file.ino, ?fetched, "recalling for a read");
        let is_full = |error: &TierError| matches!(error, TierError::Filesystem { errno: Errno::NoSpace, .. });
        let has_recalled = match self.shards.cluster.run_recall(spec, is_full).await {
            Err(ClientError::Tier(error)) if is_full(&error) => false,
            ended => ended.map(|()| true)?,
        };
        file.lock().known.clear();
        Ok(has_recalled)
    }
}

#[cfg(test)]
#[path = "read_tests.rs"]
mod tests;
