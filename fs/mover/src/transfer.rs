//! Helpers for transfers: reading data by extent, and moving the parts of a file concurrently.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use forebay_client::{Filesystem, Written};
use forebay_tier::expected::Expected;
use forebay_tier::origin::{self, Origin};
use forebay_tier::pieces::{Gathered, SMALL_BYTES, gather};
use forebay_types::{Attr, ByteRange, Extent, FsId, InodeId, Location, limits};
use forebay_wire::tier::TierError;
use futures::future::{BoxFuture, FutureExt};
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use tokio::sync::OnceCell;

use super::imported::record;
use super::stores::is_stale_map;
use super::task::Work;

/// Maximum size of one read.
pub(crate) const PIECE_BYTES: u64 = 1 << 20;
/// Pieces of a file read concurrently.
const READ_AHEAD: usize = 4;
/// Parts of a file moved concurrently.
const CONCURRENT_PARTS: usize = 4;
/// The byte range whose extents are fetched at once, so that a huge file's extent map is never all in memory.
const WINDOW_BYTES: u64 = 1 << 30;
/// Attempts on a file that keeps changing, before backing off.
pub(crate) const MAX_ATTEMPTS: u32 = 4;

/// The file that a transfer works on.
#[derive(Clone, Copy)]
pub(crate) struct Subject<'a> {
    pub work: &'a Work,
    pub path: &'a str,
    pub ino: InodeId,
}

/// The result of moving a part.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Moved {
    Done,
    /// The file's extent map has changed and must be read again.
    LookAgain,
}

impl<'a> Subject<'a> {
    /// Returns the transient error for a file that keeps changing.
    pub fn again(&self) -> TierError {
        TierError::Filesystem { path: self.path.to_owned(), errno: forebay_types::Errno::Again }
    }

    /// Returns the file's attributes and its extents in `range`, both from the same instant.
    pub async fn look(&self, range: ByteRange) -> Result<(Attr, Vec<Extent>), TierError> {
        let ino = self.ino;
        self.work.on_fs(self.path, |fs| async move { fs.mover().extents_of(ino, range).await }).await
    }

    /// Returns where the next window of `range` begins, given a window and its extents. It skips a long hole at once.
    pub async fn after(&self, window: ByteRange, extents: &[Extent], range: ByteRange) -> Result<u64, TierError> {
        if !extents.is_empty() || window.end() >= range.end() {
            return Ok(window.end());
        }
        Ok(self.first_data(ByteRange::between(window.end(), range.end())).await?.unwrap_or(range.end()))
    }

    /// Returns the first offset in `range` that is not in a hole.
    pub async fn first_data(&self, range: ByteRange) -> Result<Option<u64>, TierError> {
        let ino = self.ino;
        self.work.on_fs(self.path, |fs| async move { fs.mover().first_data(ino, range).await }).await
    }

    /// Identifies the file in its origin record.
    pub fn file(&self) -> (FsId, InodeId) {
        (self.work.fs, self.ino)
    }

    /// Reads the data of one extent.
    async fn fetch(self, record: Option<&Expected>, piece: Extent) -> Result<Bytes, TierError> {
        match &piece.location {
            Location::Object(object) => super::evict::read_cold(self, record, piece.range, object).await,
            _ => self.work.on_fs(self.path, |fs| async move { fs.mover().read_extent(&piece).await }).await,
        }
    }

    /// Returns the data of each extent. Small ones that are stored close together share a request. `record` is the
    /// file's, as read after the extents.
    pub async fn read(self, record: Option<&Expected>, extents: &[Extent]) -> Result<Vec<Bytes>, TierError> {
        let fetch = |read: Gathered| {
            async move { self.fetch(record, read.source.clone()).await.map(|data| (read, data)) }.boxed()
        };
        let mut reads = stream::iter(gather(extents, true)).map(fetch).buffer_unordered(READ_AHEAD).boxed();
        let mut found = vec![Bytes::new(); extents.len()];
        while let Some((read, data)) = reads.try_next().await? {
            // A short read would shift all later data.
            if data.len() as u64 != read.source.range.len {
                return Err(self.again());
            }
            for (index, bytes) in read.split(&data) {
                // A small slice would keep all that was read to verify it.
                found[index] = if (bytes.len() as u64) < SMALL_BYTES { Bytes::copy_from_slice(&bytes) } else { bytes };
            }
        }
        Ok(found)
    }

    /// Streams the data of the extents, in order. Small ones come joined.
    pub fn bytes(self, pieces: Vec<Extent>) -> BoxStream<'a, Result<Bytes, TierError>> {
        let (is_imported, found) =
            (record::first_object(&pieces).is_some(), Arc::new(OnceCell::<Option<Expected>>::new()));
        let read = move |batch: Vec<Extent>| {
            let found = found.clone();
            let reading = async move {
                let record = match is_imported {
                    true => found.get_or_try_init(|| record::read(self).boxed()).await?.as_ref(),
                    false => None,
                };
                match &batch[..] {
                    [only] => self.fetch(record, only.clone()).await,
                    _ => self.read(record, &batch).await.map(|data| Bytes::from(data.concat())),
                }
            };
            reading.boxed()
        };
        stream::iter(batches(pieces)).map(read).buffered(READ_AHEAD).boxed()
    }

    /// Exchanges extents, and writes `left` as the file's origin record. Returns `None` if the extent map has changed.
    pub async fn exchange(
        &self,
        fs: &Filesystem,
        expect: Vec<Extent>,
        replace: Written,
        left: Option<&Origin>,
    ) -> Result<Option<Attr>, TierError> {
        let record = left.map(|left| (origin::XATTR.into(), left.encode_for(self.file()).into()));
        match fs.mover().exchange(self.ino, expect, replace, record).await {
            Ok(attr) => Ok(Some(attr)),
            Err(error) if is_stale_map(&error) => Ok(None),
            Err(error) => Err(self.work.explain(fs, self.path, error).await),
        }
    }
}

/// Joins consecutive small pieces, up to about [`PIECE_BYTES`].
fn batches(pieces: Vec<Extent>) -> Vec<Vec<Extent>> {
    let (mut batches, mut room): (Vec<Vec<Extent>>, u64) = (Vec::new(), 0);
    for piece in pieces {
        let (len, is_small) = (piece.range.len, piece.range.len < SMALL_BYTES);
        match batches.last_mut().filter(|batch| is_small && len <= room && batch.len() < limits::EXTENTS_PER_EXCHANGE) {
            Some(batch) => {
                batch.push(piece);
                room -= len;
            }
            None => {
                batches.push(vec![piece]);
                room = if is_small { PIECE_BYTES - len } else { 0 };
            }
        }
    }
    batches
}

/// Returns the window of `range` that starts at `at`.
pub(crate) fn window(range: ByteRange, at: u64) -> ByteRange {
    ByteRange::between(at, range.end().min(at.saturating_add(WINDOW_BYTES)))
}

/// Moves parts concurrently, and returns those whose extents changed meanwhile. After a failure no new part starts, but
/// parts in flight finish, because the data that they have written would otherwise be lost.
pub(crate) async fn each_part<'a, P: Sync>(
    parts: &'a [P],
    move_part: impl Fn(&'a P) -> BoxFuture<'a, Result<Moved, TierError>> + Sync,
) -> Result<Vec<&'a P>, TierError> {
    each_part_up_to(CONCURRENT_PARTS, parts, move_part).await
}

/// [`each_part`] with up to `limit` parts in flight.
pub(crate) async fn each_part_up_to<'a, P: Sync>(
    limit: usize,
    parts: &'a [P],
    move_part: impl Fn(&'a P) -> BoxFuture<'a, Result<Moved, TierError>> + Sync,
) -> Result<Vec<&'a P>, TierError> {
    let stop = AtomicBool::new(false);
    let (stop, move_part) = (&stop, &move_part);
    let mut ends = stream::iter(0..parts.len())
        .map(|at| {
            let moving = async move {
                if stop.load(Ordering::Relaxed) {
                    return (at, Ok(Moved::LookAgain));
                }
                (at, move_part(&parts[at]).await.inspect_err(|_| stop.store(true, Ordering::Relaxed)))
            };
            moving.boxed()
        })
        .buffer_unordered(limit)
        .boxed();
    let mut overtaken = Ok(Vec::new());
    while let Some((at, end)) = ends.next().await {
        match (&mut overtaken, end) {
            (Ok(_), Err(error)) => overtaken = Err(error),
            (Ok(overtaken), Ok(Moved::LookAgain)) => overtaken.push(&parts[at]),
            _ => {}
        }
    }
    overtaken
}

#[cfg(test)]
#[path = "transfer_tests.rs"]
mod tests;
