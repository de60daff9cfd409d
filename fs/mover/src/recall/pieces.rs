//! Tracks the files that are too large for one share, whose pieces several hosts recall.
//!
//! No host sees all exchanges of such a file, so none can tell that the file still equals its object. Each piece
//! therefore reports its number of exchanges, and the task's host writes the origin record at the end. The same holds
//! for the file's hash: each piece reports its own, and the task's host [checks](super::check) the file before it recalls
//! the last cold part.

use std::sync::Mutex;

use forebay_tier::expected::Expected;
use forebay_tier::export::PartHash;
use forebay_tier::origin::Origin;
use forebay_tier::recall::Part;
use forebay_tier::share::{BYTES_MAX, cut};
use forebay_types::{ByteRange, InodeId};
use forebay_wire::tier::TierError;
use futures::future::FutureExt;
use futures::stream::{self, StreamExt};
use serde::{Deserialize, Serialize};

use super::check::{self, Check, Checked, PieceHashes};
use super::{CONCURRENCY, ColdRange, OriginTracker, RecallItem, attempt, write_origin};
use crate::error::is_gone;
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
    /// The offset and the hash of its [`ColdRange::hashed`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hash: Option<(u64, PartHash)>,
}

/// The end of a file, from its last cold part on, which is recalled after the check.
struct Tail<'a> {
    range: ByteRange,
    expected: Expected,
    part: Part,
    counted: FileProgress<'a>,
}

struct LargeFile<'a> {
    path: String,
    ino: InodeId,
    /// The object that the file equalled before any piece was queued.
    origin: Option<Origin>,
    pieces_left: usize,
    exchanges: u64,
    tail: Option<Tail<'a>>,
    hashes: PieceHashes,
    /// Counts only the file. Its pieces count its bytes.
    counted: FileProgress<'a>,
}

/// The large files of one recall.
#[derive(Default)]
pub(super) struct LargeFiles<'a>(Mutex<Vec<LargeFile<'a>>>);

impl<'a> LargeFiles<'a> {
    /// Queues the pieces of a file, except those of long holes.
    pub async fn queue(&self, work: &'a Work, file: ColdRange, queue: &Queue<ColdRange>) -> Result<(), TierError> {
        let ColdRange { path, ino, range, .. } = file;
        let subject = Subject { work, path: &path, ino };
        let (origin, last) = work.retry(|| prepare(subject, range).boxed()).await?;
        let tail = last.map(|(expected, part)| {
            let range = ByteRange::between(part.range.offset, range.end());
            Tail { range, expected, part, counted: work.found_piece(range.len) }
        });
        let (mut pieces, mut rest) = (Vec::new(), range);
        while let Some(at) = work.retry(|| subject.first_data(rest)).await? {
            let data = window(range, at);
            pieces.extend(cut(data));
            rest = ByteRange::between(data.end(), range.end());
            if rest.len == 0 {
                break;
            }
        }
        if pieces.is_empty() {
            work.found(0).finish();
            return Ok(());
        }
        let before_tail = tail.as_ref().map_or(range, |tail| ByteRange::between(0, tail.range.offset));
        let object = ByteRange::new(0, tail.as_ref().map_or(0, |tail| tail.part.object.object_bytes));
        let is_subtree = |piece: &ByteRange| {
            piece.offset.is_multiple_of(BYTES_MAX) && (piece.len == BYTES_MAX || piece.end() == object.end())
        };
        let with_hash =
            |piece: ByteRange| Some((piece.intersect(before_tail)?, piece.intersect(object).filter(is_subtree)));
        let pieces: Vec<_> = pieces.into_iter().filter_map(with_hash).collect();
        let piece_of = {
            let hashes = PieceHashes::new();
            let (pieces_left, counted, mut files) = (pieces.len(), work.found(0), lock(&self.0));
            files.push(LargeFile { path: path.clone(), ino, origin, pieces_left, exchanges: 0, tail, hashes, counted });
            Some(files.len() - 1)
        };
        for (range, hashed) in pieces {
            queue.push(ColdRange { path: path.clone(), ino, range, is_whole: false, piece_of, hashed }).await;
        }
        Ok(())
    }

    /// Records a recalled piece.
    pub fn done(&self, piece: &PieceDone) {
        if let Some(file) = lock(&self.0).get_mut(piece.file) {
            file.exchanges += piece.exchanges;
            file.pieces_left -= 1;
            file.hashes.extend(piece.hash);
            if file.pieces_left == 0 && file.tail.is_none() {
                file.counted.finish();
            }
        }
    }

    /// Checks the files, recalls their tails, and writes the origin records.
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
        let Self { path, ino, origin, pieces_left, mut exchanges, tail, hashes, counted } = self;
        let (subject, after) = (Subject { work, path: &path, ino }, |origin: Origin, changes| Origin {
            version: origin.version + changes,
            ..origin
        });
        if let Some(Tail { range, expected, part, counted: tail }) = tail.filter(|_| pieces_left == 0) {
            let known = OriginTracker::from(origin.clone().map(|origin| after(origin, exchanges)));
            let check = Check::new(subject, expected, &part);
            let checked = work.retry(|| check.file(None, &hashes, &known).boxed()).await?;
            let item = |range, piece_of: Option<usize>, counted| RecallItem {
                path: path.clone(),
                ino,
                range,
                piece_of,
                hashed: None,
                is_checked: piece_of.is_some(),
                exchanges: 0.into(),
                counted,
            };
            if checked == Checked::Discarded {
                let whole = item(ByteRange::new(0, range.end()), None, work.found_piece(0));
                work.retry(|| attempt(work, &whole).boxed()).await?;
                tail.set(range.len);
                counted.finish();
                return Ok(());
            }
            // As a piece, it is not checked again.
            let last = item(range, Some(0), tail);
            work.retry(|| attempt(work, &last).boxed()).await?;
            last.counted.set(range.len);
            counted.finish();
            exchanges += last.exchanges.into_inner();
        }
        let Some(record) = origin.filter(|_| exchanges > 0).map(|origin| after(origin, exchanges + 1)) else {
            return Ok(());
        };
        work.retry(|| write_origin(&subject, &record)).await
    }
}

/// Returns the object that a file equals. If `range` is all of a file that must be checked, also returns its hash and
/// its last cold part. Fails if the object was found damaged, and still is.
async fn prepare(
    subject: Subject<'_>,
    range: ByteRange,
) -> Result<(Option<Origin>, Option<(Expected, Part)>), TierError> {
    loop {
        let (attr, extents) = subject.look(ByteRange::new(0, 1)).await?;
        let origin = OriginTracker::origin_of(&subject, &attr, &extents).await?;
        let Some(expected) = check::expected(subject, &attr).await? else { return Ok((origin, None)) };
        let Some(last) = check::last_cold_part(subject, range, &expected).await? else {
            return Ok((origin, None));
        };
        if !expected.damaged {
            let is_due = range == ByteRange::new(0, attr.size) && expected.describes_all(&attr, &last);
            return Ok((origin, is_due.then_some((expected, last))));
        }
        Check::new(subject, expected, &last).object(&OriginTracker::from(origin)).await?;
    }
}
