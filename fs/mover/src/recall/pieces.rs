//! Tracks the files that are too large for one share, whose pieces several hosts recall.
//!
//! No host sees all exchanges of such a file, so none can tell that the file still equals its object. Each piece
//! therefore reports its number of exchanges, and the task's host writes the origin record at the end. The same holds
//! for the hashes of an object that has none yet.

use std::sync::Mutex;

use forebay_tier::expected::Expected;
use forebay_tier::hashes::Seen;
use forebay_tier::origin::Origin;
use forebay_tier::pieces::pieces;
use forebay_tier::share::BYTES_MAX;
use forebay_types::{ByteRange, InodeId};
use forebay_wire::level::Level;
use forebay_wire::tier::TierError;
use futures::future::FutureExt;
use futures::stream::{self, StreamExt};
use serde::{Deserialize, Serialize};

use super::{CONCURRENCY, ColdRange, OriginTracker, write_origin};
use crate::error::is_gone;
use crate::imported::{has_store_checksum, record};
use crate::lock;
use crate::spread::Queue;
use crate::task::{FileProgress, Work};
use crate::transfer::{Subject, window};

/// A piece that has been recalled.
#[derive(Serialize, Deserialize)]
pub(crate) struct PieceDone {
    /// The [`ColdRange::piece_of`] of the piece.
    pub file: usize,
    pub exchanges: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen: Option<Seen>,
}

struct LargeFile<'a> {
    path: String,
    ino: InodeId,
    /// The object that the file equalled before any piece was queued.
    origin: Option<Origin>,
    pieces_left: usize,
    exchanges: u64,
    seen: Option<Seen>,
    /// Counts only the file. Its pieces count its bytes.
    counted: FileProgress<'a>,
}

/// The large files of one recall.
#[derive(Default)]
pub(super) struct LargeFiles<'a>(Mutex<Vec<LargeFile<'a>>>);

impl<'a> LargeFiles<'a> {
    /// Queues the pieces of a file, except those of long holes.
    pub async fn queue(&self, work: &'a Work, file: ColdRange, queue: &Queue<ColdRange>) -> Result<(), TierError> {
        let (path, ino, range) = (file.path.clone(), file.ino, file.range);
        let subject = Subject { work, path: &path, ino };
        let (origin, piece_bytes) = work.retry(|| prepare(subject, range).boxed()).await?;
        let Some(piece_bytes) = piece_bytes else {
            queue.push(file).await;
            return Ok(());
        };
        let (mut ranges, mut rest) = (Vec::new(), range);
        while let Some(at) = work.retry(|| subject.first_data(rest)).await? {
            let data = window(range, at);
            ranges.extend(pieces(&[], data, piece_bytes).into_iter().map(|piece| piece.range));
            rest = ByteRange::between(data.end(), range.end());
            if rest.len == 0 {
                break;
            }
        }
        if ranges.is_empty() {
            work.found(0).finish();
            return Ok(());
        }
        let piece_of = {
            let (pieces_left, counted, mut files) = (ranges.len(), work.found(0), lock(&self.0));
            files.push(LargeFile { path: path.clone(), ino, origin, pieces_left, exchanges: 0, seen: None, counted });
            Some(files.len() - 1)
        };
        for range in ranges {
            queue.push(ColdRange { path: path.clone(), ino, range, is_whole: false, piece_of }).await;
        }
        Ok(())
    }

    /// Records a recalled piece.
    pub fn done(&self, piece: PieceDone) {
        if let Some(file) = lock(&self.0).get_mut(piece.file) {
            file.exchanges += piece.exchanges;
            file.pieces_left -= 1;
            if let Some(seen) = piece.seen {
                file.seen.get_or_insert_with(|| Seen::new(&seen.object)).add(seen);
            }
            if file.pieces_left == 0 {
                file.counted.finish();
            }
        }
    }

    /// Writes the files' records.
    pub async fn finish(&self, work: &'a Work) {
        let files = std::mem::take(&mut *lock(&self.0));
        let finish = |file: LargeFile<'a>| {
            let finishing = async move {
                match file.finish(work).await {
                    Err(error) if !is_gone(&error) => work.failed(error),
                    _ => {}
                }
            };
            finishing.boxed()
        };
        stream::iter(files).for_each_concurrent(CONCURRENCY, finish).boxed().await;
    }
}

impl<'a> LargeFile<'a> {
    /// An origin record names the version that results if the reported exchanges were the only changes, so it is
    /// invalid after any other change, and after exchanges of a share that was lost.
    async fn finish(self, work: &'a Work) -> Result<(), TierError> {
        let Self { path, ino, origin, mut exchanges, seen, .. } = self;
        let subject = Subject { work, path: &path, ino };
        if let Some(expected) = seen.and_then(|seen| Some(Expected::new(&seen.object, &seen.finish()?))) {
            work.retry(|| record::write(subject, &expected)).await?;
            exchanges += 1;
        }
        let Some(origin) = origin.filter(|_| exchanges > 0) else { return Ok(()) };
        let origin = Origin { version: origin.version + exchanges + 1, ..origin };
        work.retry(|| write_origin(&subject, &origin)).await
    }
}

/// Returns the object that a file equals, and the size of its pieces. Each host that has a part of a block of hashes
/// reads all of that, so a file whose object has only one hash is not divided.
async fn prepare(subject: Subject<'_>, range: ByteRange) -> Result<(Option<Origin>, Option<u64>), TierError> {
    let (attr, extents) = subject.look(ByteRange::new(range.offset, 1)).await?;
    let origin = OriginTracker::origin_of(&subject, &attr, &extents).await?;
    let object = record::first_object(&extents).cloned().or_else(|| origin.as_ref().map(|origin| origin.object(0)));
    let (stores, expected) = (&subject.work.stores, record::of(subject, &attr).await?);
    let piece_bytes = match (expected, object) {
        // A host of the previous release verifies a file only if it recalls all of it.
        (Some(expected), _) if expected.blocks.is_empty() || stores.cluster().level() < Level::NEWEST => None,
        (Some(expected), object) => {
            let hashes = object.and_then(|object| expected.hashes_of(&object));
            Some(hashes.map_or(0, |hashes| hashes.block_bytes()).max(BYTES_MAX))
        }
        (None, Some(object)) if has_store_checksum(stores, &object).await? => None,
        (None, _) => Some(BYTES_MAX),
    };
    Ok((origin, piece_bytes))
}
