//! Helpers for transfers: reading data by extent, and moving the parts of a file concurrently.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use forebay_client::{ClientError, Filesystem, Written};
use forebay_tier::origin::{self, Origin};
use forebay_types::{Attr, ByteRange, Extent, FsId, InodeId, Location};
use forebay_wire::tier::TierError;
use futures::future::{BoxFuture, FutureExt};
use futures::stream::{self, BoxStream, StreamExt};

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
    async fn fetch(self, piece: Extent) -> Result<Bytes, TierError> {
        match &piece.location {
            Location::Object(object) => super::evict::read_cold(self, piece.range, object).await,
            _ => self.work.on_fs(self.path, |fs| async move { fs.mover().read_extent(&piece).await }).await,
        }
    }

    /// Streams the data of the extents, in order.
    pub fn bytes(self, pieces: Vec<Extent>) -> BoxStream<'a, Result<Bytes, TierError>> {
        stream::iter(pieces).map(move |piece| self.fetch(piece).boxed()).buffered(READ_AHEAD).boxed()
    }

    /// Exchanges extents, and writes `left` as the file's origin record. Returns `None` if the extent map has changed.
    pub async fn exchange(
        &self,
        fs: &Filesystem,
        expect: Vec<Extent>,
        replace: Written,
        left: Option<&Origin>,
    ) -> Result<Option<Attr>, TierError> {
        self.exchanged(fs, fs.mover().exchange(self.ino, expect, replace, self.record(left)).await).await
    }

    /// [`Self::exchange`] that also returns `None` if the file would have no cold data left.
    pub async fn exchange_unless_last(
        &self,
        fs: &Filesystem,
        expect: Vec<Extent>,
        replace: Written,
        left: Option<&Origin>,
    ) -> Result<Option<Attr>, TierError> {
        self.exchanged(fs, fs.mover().exchange_unless_last(self.ino, expect, replace, self.record(left)).await).await
    }

    fn record(&self, left: Option<&Origin>) -> Option<(Bytes, Bytes)> {
        left.map(|left| (Bytes::from_static(origin::XATTR.as_bytes()), left.encode_for(self.file()).into()))
    }

    async fn exchanged(&self, fs: &Filesystem, result: Result<Attr, ClientError>) -> Result<Option<Attr>, TierError> {
        match result {
            Ok(attr) => Ok(Some(attr)),
            Err(error) if is_stale_map(&error) => Ok(None),
            Err(error) => Err(self.work.explain(fs, self.path, error).await),
        }
    }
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
