//! Tracks the files that are too large for one share, whose pieces several hosts recall.
//!
//! No host sees all exchanges of such a file, so none can tell that the file still equals its object. Each piece
//! therefore reports its number of exchanges, and the task's host writes the origin record at the end.

use std::sync::Mutex;

use forebay_tier::origin::Origin;
use forebay_tier::share::cut;
use forebay_types::{ByteRange, InodeId};
use forebay_wire::tier::TierError;
use serde::{Deserialize, Serialize};

use super::{ColdRange, OriginTracker, write_origin};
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
}

struct LargeFile<'a> {
    path: String,
    ino: InodeId,
    /// The object that the file equalled before any piece was queued.
    origin: Option<Origin>,
    pieces_left: usize,
    exchanges: u64,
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
        let find_origin = || async move {
            let (attr, extents) = subject.look(ByteRange::new(0, 1)).await?;
            OriginTracker::origin_of(&subject, &attr, &extents).await
        };
        let origin = work.retry(find_origin).await?;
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
        let piece_of = {
            let (pieces_left, counted, mut files) = (pieces.len(), work.found(0), lock(&self.0));
            files.push(LargeFile { path: path.clone(), ino, origin, pieces_left, exchanges: 0, counted });
            Some(files.len() - 1)
        };
        for range in pieces {
            queue.push(ColdRange { path: path.clone(), ino, range, is_whole: false, piece_of }).await;
        }
        Ok(())
    }

    /// Records a recalled piece.
    pub fn done(&self, piece: &PieceDone) {
        if let Some(file) = lock(&self.0).get_mut(piece.file) {
            file.exchanges += piece.exchanges;
            file.pieces_left -= 1;
            if file.pieces_left == 0 {
                file.counted.finish();
            }
        }
    }

    /// Writes the origin records. A record names the version that results if the reported exchanges were the only
    /// changes, so it is invalid after any other change, and after exchanges of a share that was lost.
    pub async fn record_origins(&self, work: &Work) {
        let files = std::mem::take(&mut *lock(&self.0));
        for LargeFile { path, ino, origin, exchanges, .. } in files {
            let Some(origin) = origin.filter(|_| exchanges > 0) else { continue };
            let record = Origin { version: origin.version + exchanges + 1, ..origin };
            let subject = Subject { work, path: &path, ino };
            match work.retry(|| write_origin(&subject, &record)).await {
                Err(error) if !is_gone(&error) => work.failed(error),
                _ => {}
            }
        }
    }
}
