//! Recall: reads cold bytes from their object, writes them to drives, and exchanges the file's extents.
//!
//! The task's host walks the tree and spreads the cold files over the hosts, a large file in [`pieces`]. Small files
//! that are entirely cold are recalled a stripe at a time ([`batch`]). A file whose object is hot in another dataset
//! shares that copy ([`share`]). Data on warm drives comes back first ([`promote`]). A file is compared with the hash in
//! its manifest ([`check`]).

mod batch;
pub(crate) mod check;
mod pieces;
mod promote;
mod share;

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use forebay_client::{Filesystem, Written};
use forebay_tier::origin::{self, Origin, Tracked};
use forebay_tier::recall::{Part, RemainingRanges, StripeQueue, cold_bytes, part_bytes, plan, shares_stripe};
use forebay_types::{Attr, ByteRange, Cred, Errno, Extent, FileKind, Geometry, InodeId, LifetimeClass, limits};
use forebay_wire::tier::Donor;
use forebay_wire::tier::TierError;
use futures::future::FutureExt;
use futures::stream::{self, StreamExt};
use serde::{Deserialize, Serialize};

use self::check::{Check, Checked, PieceHashes};
use self::pieces::LargeFiles;
pub(crate) use self::pieces::PieceDone;
use super::error::is_gone;
use super::evict::read_cold;
use super::lock;
use super::spread::{self, Queue};
use super::task::{FileProgress, Work};
use super::transfer::{MAX_ATTEMPTS, Moved, Subject, each_part_up_to, window};
use super::walk::{self, Found, WalkOptions};

/// Files and batches of a share that are in progress at once. The host's limiter bounds their data and requests.
const CONCURRENT_FILES: usize = 64;
/// Parts of a file that are in progress at once.
const CONCURRENT_PARTS: usize = 16;
/// Concurrency limit for looking for donors, and for the files that one batch has left over.
const CONCURRENCY: usize = 16;

/// The settings of a recall.
#[derive(Serialize, Deserialize)]
pub(crate) struct Recall {
    donors: Vec<Donor>,
}

/// A range of a file to recall.
#[derive(Serialize, Deserialize)]
pub(crate) struct ColdRange {
    path: String,
    pub ino: InodeId,
    pub range: ByteRange,
    /// Whether the range is all of the file, and all of it is cold.
    is_whole: bool,
    /// For a piece of a large file: the file's number in the task.
    piece_of: Option<usize>,
    /// For a piece: the range whose hash the task's host needs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    hashed: Option<ByteRange>,
}

/// A range that this host has counted and is recalling.
struct RecallItem<'a> {
    path: String,
    ino: InodeId,
    range: ByteRange,
    piece_of: Option<usize>,
    hashed: Option<ByteRange>,
    /// Whether the file has been compared with its hash already.
    is_checked: bool,
    exchanges: AtomicU64,
    counted: FileProgress<'a>,
}

impl RecallItem<'_> {
    fn subject<'a>(&'a self, work: &'a Work) -> Subject<'a> {
        Subject { work, path: &self.path, ino: self.ino }
    }
}

/// Recalls a file, or everything below a directory.
pub(crate) async fn run(work: &Work, root: InodeId, range: Option<ByteRange>) -> Result<(), TierError> {
    let attr = walk::root(work, root).await?;
    let range = range.unwrap_or(ByteRange::between(0, u64::MAX));
    promote::run(work, attr, range).boxed().await?;
    let (donors, large) = (&share::donors(work, &attr).await?, &LargeFiles::default());
    let produce = |queue: Queue<ColdRange>| async move {
        let queue = &queue;
        let visit = |found: Found| enqueue(work, found, range, donors, large, queue).boxed();
        walk::each(work, attr, WalkOptions::ROOT, visit).await
    };
    let walked = spread::run(work, Recall { donors: donors.clone() }, &|piece| large.done(&piece), produce).await;
    large.finish(work).await;
    walked
}

/// Queues the part of a file that is in `range`, unless the file is hot.
async fn enqueue<'a>(
    work: &'a Work,
    found: Found,
    range: ByteRange,
    donors: &[Donor],
    large: &LargeFiles<'a>,
    queue: &Queue<ColdRange>,
) {
    let Found { path, attr, .. } = found;
    if attr.kind != FileKind::Regular {
        return;
    }
    let range = range.intersect(ByteRange::new(0, attr.size)).unwrap_or_default();
    if attr.cold_bytes == 0 {
        return work.found(range.len).finish();
    }
    let is_whole = attr.cold_bytes == attr.size && range.len == attr.size;
    let file = ColdRange { path, ino: attr.ino, range, is_whole, piece_of: None, hashed: None };
    if range.len <= forebay_tier::share::BYTES_MAX {
        return queue.push(file).await;
    }
    if is_whole && share::from_donors(Subject { work, path: &file.path, ino: file.ino }, attr.size, donors).await {
        return work.found(range.len).finish();
    }
    match large.queue(work, file, queue).await {
        Err(error) if !is_gone(&error) => work.failed(error),
        _ => {}
    }
}

/// Recalls the ranges of one share on this host.
pub(crate) async fn ranges(work: &Work, recall: &Recall, ranges: Vec<ColdRange>) -> Vec<PieceDone> {
    let geometry = match work.retry(|| work.stores.geometry()).await {
        Ok(geometry) => geometry,
        Err(error) => {
            work.failed(error);
            return Vec::new();
        }
    };
    let mut sharing = Vec::new();
    for ColdRange { path, ino, range, is_whole, piece_of, hashed } in ranges {
        let counted = if piece_of.is_some() { work.found_piece(range.len) } else { work.found(range.len) };
        let file =
            RecallItem { path, ino, range, piece_of, hashed, is_checked: false, exchanges: AtomicU64::new(0), counted };
        let unless_shared = async move {
            if is_whole && share::from_donors(file.subject(work), range.len, &recall.donors).await {
                file.counted.finish();
                return None;
            }
            Some((file, is_whole))
        };
        sharing.push(unless_shared.boxed());
    }
    let cold: Vec<_> = stream::iter(sharing).buffered(CONCURRENCY).collect::<Vec<_>>().boxed().await;
    let needed: u64 = cold.iter().flatten().map(|(file, _)| file.range.len).sum();
    if let Some((first, _)) = cold.iter().flatten().next()
        && let Err(error) = work.retry_on_fs(&first.path, |fs| async move { fs.need_unreserved(needed).await }).await
    {
        work.failed(error);
        return Vec::new();
    }
    let (mut queues, mut recalls) = (BTreeMap::new(), Vec::new());
    for (file, is_whole) in cold.into_iter().flatten() {
        let (size, is_inline) = (file.range.len, file.range.len <= limits::INLINE_MAX as u64);
        if !is_whole || !(is_inline || shares_stripe(size)) {
            recalls.push(recall_file(work, file).boxed());
            continue;
        }
        // Inline data travels in the log entry, so such a batch is limited to the size of one chunk.
        let geometry = if is_inline { Geometry { data: 1, ..geometry } } else { geometry };
        let queue = queues.entry((file.ino.shard(), is_inline)).or_insert_with(|| StripeQueue::new(geometry));
        if let Some(files) = queue.push(size, file) {
            recalls.push(recall_batch(work, files).boxed());
        }
    }
    for queue in queues.values_mut() {
        while let Some(files) = queue.take_stripe() {
            recalls.push(recall_batch(work, files).boxed());
        }
    }
    let done = stream::iter(recalls).buffer_unordered(CONCURRENT_FILES).collect::<Vec<_>>().boxed().await;
    done.into_iter().flatten().collect()
}

/// Recalls the files of one stripe as a batch, then recalls any leftover files individually. None of them is a piece.
async fn recall_batch<'a>(work: &'a Work, files: Vec<RecallItem<'a>>) -> Option<PieceDone> {
    let left: Vec<_> =
        batch::recall(work, files).await.into_iter().map(|file| recall_file(work, file).boxed()).collect();
    stream::iter(left).buffer_unordered(CONCURRENCY).count().boxed().await;
    None
}

/// Recalls a range into stripes of its own. A failure counts for the task, unless the file is gone.
async fn recall_file<'a>(work: &'a Work, file: RecallItem<'a>) -> Option<PieceDone> {
    let recall = || async {
        attempt(work, &file).await?;
        let Some(piece) = file.hashed else { return Ok(None) };
        Ok(Some((piece.offset, check::hash_piece(file.subject(work), piece).await?)))
    };
    match (work.retry(recall).await, file.piece_of) {
        (Ok(_), None) => file.counted.finish(),
        (Ok(hash), Some(number)) => {
            file.counted.set(file.range.len);
            return Some(PieceDone { file: number, exchanges: file.exchanges.load(Ordering::Relaxed), hash });
        }
        (Err(error), _) if is_gone(&error) => {}
        (Err(error), _) => work.failed(error),
    }
    None
}

/// Recalls the data in the item's range that is currently cold.
async fn attempt(work: &Work, file: &RecallItem<'_>) -> Result<(), TierError> {
    let (subject, range, counted) = (file.subject(work), file.range, &file.counted);
    let fs = subject.work.filesystem().await?;
    let part_bytes = part_bytes(subject.work.stores.geometry().await?);
    let mut at = range.offset;
    let mut left = RemainingRanges::all_of(range);
    let mut known: Option<OriginTracker> = None;
    while at < range.end() {
        let window = window(range, at);
        let (attr, extents) = subject.look(window).await?;
        let to_do = left.among(&extents);
        let mut parts = plan(&to_do, part_bytes);
        counted.set(at - range.offset + (window.len - cold_bytes(&to_do).min(window.len)));
        let expected = if file.is_checked || parts.is_empty() { None } else { check::expected(subject, &attr).await? };
        // Data that a user has added and evicted does not come last, because it does not name the imported object.
        parts.sort_by_key(|part| expected.as_ref().is_some_and(|it| it.describes(part)));
        if let Some((last, others)) = parts.split_last() {
            let known = match &known {
                Some(known) => known,
                None => known.insert(OriginTracker::from(OriginTracker::origin_of(&subject, &attr, &extents).await?)),
            };
            let (expected, is_piece) = (expected.filter(|it| it.describes(last)), file.piece_of.is_some());
            // For a file that is recalled in pieces, the task's host has done this.
            if let Some(damaged) = expected.clone().filter(|it| it.damaged && !is_piece) {
                Check::new(subject, damaged, last).object(known).await?;
                (at, left) = (range.offset, RemainingRanges::all_of(range));
                continue;
            }
            let expected = expected.filter(|it| it.describes_all(&attr, last));
            let guard = if expected.is_some() { Guard::NotLast } else { Guard::None };
            let expected = expected.filter(|_| check::is_due(&attr, &to_do, last, is_piece));
            let check = expected.map(|expected| Check::new(subject, expected, last));
            let unchecked = if check.is_some() { others } else { &parts };
            let mut overtaken = each_part_up_to(CONCURRENT_PARTS, unchecked, |part| {
                Box::pin(fetch(subject, &fs, part, known, file, guard))
            })
            .await?;
            if let Some(check) = &check
                && fetch(subject, &fs, last, known, file, Guard::Check(check)).await? == Moved::LookAgain
            {
                overtaken.push(last);
            }
            left.tried(parts.len(), overtaken.iter().map(|part| part.range).collect());
            if left.idle_passes() >= MAX_ATTEMPTS {
                return Err(subject.again());
            }
            if !left.is_nothing() {
                continue;
            }
        }
        if window.end() >= attr.size {
            break;
        }
        at = subject.after(window, &extents, range).await?;
        left = RemainingRanges::all_of(ByteRange::between(at, range.end()));
    }
    match known {
        Some(known) if file.piece_of.is_none() => known.record(&subject).await,
        _ => Ok(()),
    }
}

/// What keeps the recall of a part from making a file hot without a comparison with its hash.
#[derive(Clone, Copy)]
enum Guard<'a> {
    /// The file needs no comparison.
    None,
    /// The part must not be the file's last cold one, which a concurrent recall can make it.
    NotLast,
    /// The file must have its hash.
    Check(&'a Check<'a>),
}

/// Recalls a part.
async fn fetch(
    subject: Subject<'_>,
    fs: &Filesystem,
    part: &Part,
    known: &OriginTracker,
    file: &RecallItem<'_>,
    guard: Guard<'_>,
) -> Result<Moved, TierError> {
    let stores = &subject.work.stores;
    let (_memory, slot) = stores.down.acquire(part.object.tier, part.range.len).await;
    let data = read_cold(subject, part.range, &part.object).await?;
    drop(slot);
    if let Guard::Check(check) = guard
        && check.file(Some((part.range, &data)), &PieceHashes::new(), known).boxed().await? == Checked::Discarded
    {
        return Err(subject.again());
    }
    let _writing = stores.writes.acquire().await;
    let written = fs.mover().write_recalled(subject.ino, LifetimeClass::Dataset, part.range.offset, data).await;
    let written = match written {
        Ok(written) => written,
        Err(error) => return Err(subject.work.explain(fs, subject.path, error).await),
    };
    let left = known.next();
    let exchanged = match guard {
        Guard::NotLast => subject.exchange_unless_last(fs, part.expect.clone(), written, left.as_ref()).await?,
        Guard::None | Guard::Check(_) => subject.exchange(fs, part.expect.clone(), written, left.as_ref()).await?,
    };
    let Some(attr) = exchanged else { return Ok(Moved::LookAgain) };
    known.exchanged(&attr, left.as_ref());
    file.exchanges.fetch_add(1, Ordering::Relaxed);
    file.counted.add(part.range.len, part.range.len);
    Ok(Moved::Done)
}

/// Tracks the source object that a file equals while its extents are being exchanged.
pub(crate) struct OriginTracker(Mutex<Option<Tracked>>);

impl OriginTracker {
    /// Determines the origin from the file's extents, or from the record that an earlier transfer left.
    pub async fn origin_of(
        subject: &Subject<'_>,
        attr: &Attr,
        extents: &[Extent],
    ) -> Result<Option<Origin>, TierError> {
        let mut origin = None;
        if attr.cold_bytes == attr.size {
            origin = Origin::of_cold(attr, extents);
            if origin.is_none() {
                let (attr, extents) = subject.look(ByteRange::new(0, attr.size)).await?;
                origin = Origin::of_cold(&attr, &extents);
            }
        } else if let Some(recorded) = recorded(subject).await? {
            origin = Some(recorded).filter(|origin| origin.holds_for(attr));
        }
        Ok(origin)
    }

    pub fn from(origin: Option<Origin>) -> Self {
        Self(Mutex::new(origin.map(Tracked::new)))
    }

    /// Returns the origin record to write with the next exchange. Once the file has had a change that is not a known
    /// exchange, the record gets the original version: it still names the object, but can never be valid.
    fn next(&self) -> Option<Origin> {
        let tracked = lock(&self.0);
        let (tracked, next) = tracked.as_ref().map(|tracked| (tracked, tracked.next()))?;
        Some(if tracked.is_at(next.version - 1) { next } else { tracked.origin().clone() })
    }

    pub fn exchanged(&self, attr: &Attr, left: Option<&Origin>) {
        if let Some(tracked) = lock(&self.0).as_mut() {
            tracked.exchanged(attr.version, left);
        }
    }

    /// Whether the file still equals the object.
    pub fn is_at(&self, attr: &Attr) -> bool {
        lock(&self.0).as_ref().is_some_and(|tracked| tracked.is_at(attr.version))
    }

    /// Writes the origin record to the file's extended attribute.
    pub async fn record(&self, subject: &Subject<'_>) -> Result<(), TierError> {
        let Some(origin) = lock(&self.0).as_ref().and_then(Tracked::record) else { return Ok(()) };
        write_origin(subject, &origin).await
    }
}

/// Uses an exchange of no extents. `setxattr` would set the change time, and `tar` would fail on a file that it is reading.
async fn write_origin(subject: &Subject<'_>, origin: &Origin) -> Result<(), TierError> {
    let (ino, record) = (subject.ino, (origin::XATTR.into(), origin.encode_for(subject.file()).into()));
    let set = |fs: Filesystem| async move {
        fs.mover().exchange(ino, Vec::new(), Written::default(), Some(record)).await.map(drop)
    };
    match subject.work.on_fs(subject.path, set).await {
        // No space for the record. A later eviction then has to read the file's data.
        Err(TierError::Filesystem { errno: Errno::NoSpace | Errno::Range, .. }) => Ok(()),
        done => done,
    }
}

/// Reads the origin record that an earlier transfer left on a file.
pub(crate) async fn recorded(subject: &Subject<'_>) -> Result<Option<Origin>, TierError> {
    let ino = subject.ino;
    let get = |fs: Filesystem| async move { fs.getxattr(&Cred::ROOT, ino, origin::XATTR.as_bytes()).await };
    match subject.work.on_fs(subject.path, get).await {
        Ok(value) => Ok(Origin::decode_for(&value, subject.file())),
        Err(TierError::Filesystem { errno: Errno::NoData, .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
#[path = "recall_tests.rs"]
mod tests;
