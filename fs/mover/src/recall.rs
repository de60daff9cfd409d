//! Recall: reads cold bytes from their object, writes them to drives, and exchanges the file's extents.
//!
//! The task's host walks the tree and spreads the cold files over the hosts, a large file in [`pieces`]. Small files
//! that are entirely cold are recalled a stripe at a time ([`batch`]). A file whose object is hot in another dataset
//! shares that copy ([`share`]). Data on warm drives comes back first ([`promote`]). A recall that reads all of an
//! object keeps its hashes in the file's [`record`].

mod batch;
mod pieces;
mod promote;
mod share;

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use forebay_client::{Filesystem, Written};
use forebay_tier::expected::Expected;
use forebay_tier::export::Digest;
use forebay_tier::hashes::{BLOCK_MIN_BYTES, Hashes, Seen};
use forebay_tier::origin::{self, Origin, Tracked};
use forebay_tier::recall::{
    PART_MAX_BYTES, Part, RemainingRanges, StripeQueue, cold_bytes, part_bytes, plan, shares_stripe,
    verified_part_bytes, zero_runs,
};
use forebay_types::{
    Attr, ByteRange, Cred, Errno, Extent, FileKind, Geometry, InodeId, LifetimeClass, ObjectRef, limits,
};
use forebay_wire::tier::{Donor, SPARSE_XATTR, TierError};
use futures::future::FutureExt;
use futures::stream::{self, StreamExt};
use serde::{Deserialize, Serialize};

use self::pieces::LargeFiles;
pub(crate) use self::pieces::PieceDone;
use super::error::is_gone;
use super::imported::record;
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
/// A file up to this size that several recalls have made hot is hashed by the last one. A larger one would keep its
/// reader waiting, and is hashed by its eviction.
const HASHED_MAX_BYTES: u64 = 256 << 20;

/// The settings of a recall.
#[derive(Serialize, Deserialize)]
pub(crate) struct Recall {
    donors: Vec<Donor>,
    /// Whether zeros become holes.
    #[serde(default)]
    is_sparse: bool,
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
}

/// A range that this host has counted and is recalling.
struct RecallItem<'a> {
    path: String,
    ino: InodeId,
    range: ByteRange,
    piece_of: Option<usize>,
    is_sparse: bool,
    /// What it has read of an imported object that has no hashes yet.
    seen: Mutex<Option<Seen>>,
    exchanges: AtomicU64,
    counted: FileProgress<'a>,
}

impl RecallItem<'_> {
    fn subject<'a>(&'a self, work: &'a Work) -> Subject<'a> {
        Subject { work, path: &self.path, ino: self.ino }
    }
}

/// Recalls a file, or everything below a directory.
pub(crate) async fn run(
    work: &Work,
    root: InodeId,
    range: Option<ByteRange>,
    how: WalkOptions,
) -> Result<(), TierError> {
    let attr = walk::root(work, root).await?;
    // The note makes everything below count as used, so only its owner may leave one.
    if range.is_none() && (!how.only_own || attr.uid == how.cred.uid) {
        super::evict::note_recall(work, root).await;
    }
    let is_sparse = attr.kind == FileKind::Directory && attr.xattrs && {
        let list = |fs: Filesystem| async move { fs.listxattr(&Cred::ROOT, root).await };
        work.retry_on_fs("", list).await?.iter().any(|name| name == SPARSE_XATTR.as_bytes())
    };
    let range = range.unwrap_or(ByteRange::between(0, u64::MAX));
    promote::run(work, attr, range, how.clone()).boxed().await?;
    let (donors, large) = (&share::donors(work, &attr).await?, &LargeFiles::default());
    let how = &how;
    let produce = |queue: Queue<ColdRange>| async move {
        let queue = &queue;
        let visit = |found: Found| enqueue(work, found, range, donors, large, queue).boxed();
        walk::each(work, attr, how.clone(), visit).await
    };
    let walked =
        spread::run(work, Recall { donors: donors.clone(), is_sparse }, &|piece| large.done(piece), produce).await;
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
    let range = match work.retry(|| with_whole_blocks(Subject { work, path: &path, ino: attr.ino }, &attr, range)).await
    {
        Ok(range) => range,
        Err(error) if is_gone(&error) => return,
        Err(error) => return work.failed(error),
    };
    let is_whole = attr.cold_bytes == attr.size && range.len == attr.size;
    let file = ColdRange { path, ino: attr.ino, range, is_whole, piece_of: None };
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

/// Extends a range to the large blocks of hashes that it touches. Each is read in full to verify any part of it, and a
/// reader's next recall would do that again on another host.
async fn with_whole_blocks(subject: Subject<'_>, attr: &Attr, range: ByteRange) -> Result<ByteRange, TierError> {
    if range.is_empty() || range.len == attr.size || attr.size <= 2 * PART_MAX_BYTES {
        return Ok(range);
    }
    let hashes = record::of(subject, attr).await?.and_then(|it| Hashes::decode(attr.size, &it.blake3, &it.blocks));
    Ok(hashes.filter(|it| !it.is_one_block() && it.block_bytes() > PART_MAX_BYTES).map_or(range, |it| it.cover(range)))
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
    for ColdRange { path, ino, range, is_whole, piece_of } in ranges {
        let counted = if piece_of.is_some() { work.found_piece(range.len) } else { work.found(range.len) };
        let file = RecallItem {
            path,
            ino,
            range,
            piece_of,
            is_sparse: recall.is_sparse,
            seen: Mutex::default(),
            exchanges: AtomicU64::new(0),
            counted,
        };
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
    match (work.retry(|| attempt(work, &file).boxed()).await, file.piece_of) {
        (Ok(()), None) => file.counted.finish(),
        (Ok(()), Some(number)) => {
            file.counted.set(file.range.len);
            let (exchanges, seen) = (file.exchanges.load(Ordering::Relaxed), lock(&file.seen).take());
            return Some(PieceDone { file: number, exchanges, seen });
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
    let (geometry, is_piece) = (subject.work.stores.geometry().await?, file.piece_of.is_some());
    let mut at = range.offset;
    let mut left = RemainingRanges::all_of(range);
    let (mut known, mut lacks_hashes): (Option<OriginTracker>, _) = (None, false);
    while at < range.end() {
        let window = window(range, at);
        let (attr, extents) = subject.look(window).await?;
        let to_do = left.among(&extents);
        counted.set(at - range.offset + (window.len - cold_bytes(&to_do).min(window.len)));
        if cold_bytes(&to_do) > 0 {
            let known = match &known {
                Some(known) => known,
                None => known.insert(OriginTracker::from(OriginTracker::origin_of(&subject, &attr, &extents).await?)),
            };
            let (mut expected, mut part_bytes) = (None, part_bytes(geometry));
            if let Some(object) = record::first_object(&to_do) {
                expected = record::of(subject, &attr).await?;
                // With only a hash of the whole object, one read saves the one that would find those of its blocks.
                let has_one_hash = match &expected {
                    Some(expected) => expected.blocks.is_empty(),
                    None => work.tier(object.tier).await?.is_object_store(),
                };
                let size = object.object_bytes;
                let is_one_part = has_one_hash && size <= PART_MAX_BYTES && to_do.iter().any(|it| it.range.len == size);
                // The task's host counts a piece's exchanges, and expects no other change.
                if !is_one_part && !is_piece {
                    expected = record::by_block(subject, expected, object, known).boxed().await?;
                }
                let block_bytes = expected.as_ref().and_then(|it| it.hashes_of(object)).map(|it| it.block_bytes());
                part_bytes = match is_one_part {
                    true => size.max(part_bytes),
                    false => verified_part_bytes(geometry, block_bytes.unwrap_or(BLOCK_MIN_BYTES)),
                };
                lacks_hashes = expected.is_none();
            }
            let (parts, expected) = (plan(&to_do, part_bytes), expected.as_ref());
            let fetch = |part| fetch(subject, &fs, part, known, file, expected).boxed();
            let overtaken = each_part_up_to(CONCURRENT_PARTS, &parts, fetch).await?;
            left.tried(parts.len(), &overtaken);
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
    let Some(known) = known.filter(|_| !is_piece) else { return Ok(()) };
    let seen = lock(&file.seen).clone().filter(|_| lacks_hashes);
    if let Some(seen) = seen {
        match (seen.finish(), known.origin().filter(|origin| origin.size <= HASHED_MAX_BYTES)) {
            (Some(hashes), _) => drop(record::keep(subject, &seen.object, &hashes, &known).await?),
            (None, Some(origin)) => record::learn(subject, &origin, &known, false).boxed().await?,
            (None, None) => {}
        }
    }
    known.record(&subject).await
}

/// The [`Origin::blake3`] for data that was read from an object, if that is all of it.
fn hash_if_whole(object: &ObjectRef, data: &[u8]) -> Option<String> {
    (data.len() as u64 == object.object_bytes).then(|| {
        let mut digest = Digest::default();
        digest.update(data);
        digest.text()
    })
}

/// Recalls a part.
async fn fetch(
    subject: Subject<'_>,
    fs: &Filesystem,
    part: &Part,
    known: &OriginTracker,
    file: &RecallItem<'_>,
    expected: Option<&Expected>,
) -> Result<Moved, TierError> {
    let stores = &subject.work.stores;
    let (_memory, slot) = stores.down.acquire(part.object.tier, part.bytes()).await;
    let data = subject.read(expected, &part.expect).await?;
    drop(slot);
    let mut blake3 = None;
    if let ([data], None, Some(object)) = (&data[..], expected, record::first_object(&part.expect)) {
        blake3 = hash_if_whole(object, data);
        if blake3.is_none() {
            let seen = Seen::of_part(object, data);
            lock(&file.seen).get_or_insert_with(|| Seen::new(object)).add(seen);
        }
    }
    let _writing = stores.writes.acquire().await;
    let (mut pieces, mut holes) = (Vec::new(), Vec::new());
    for (offset, data) in part.ranges().map(|range| range.offset).zip(data) {
        let whole = ByteRange::new(offset, data.len() as u64);
        for (run, is_zero) in if file.is_sparse { zero_runs(offset, &data) } else { vec![(whole, false)] } {
            let start = (run.offset - offset) as usize;
            if is_zero {
                holes.push(run)
            } else {
                pieces.push((run.offset, data.slice(start..start + run.len as usize)))
            }
        }
    }
    let written = match pieces.is_empty() {
        true => Ok(Written::default()),
        false => fs.mover().write_recalled(subject.ino, LifetimeClass::Dataset, pieces).await,
    };
    let written = match written {
        Ok(written) => written.with_holes(&holes),
        Err(error) => return Err(subject.work.explain(fs, subject.path, error).await),
    };
    let left = known.next().map(|left| Origin { blake3, ..left });
    let exchanged = subject.exchange(fs, part.expect.clone(), written, left.as_ref()).await?;
    let Some(attr) = exchanged else { return Ok(Moved::LookAgain) };
    known.exchanged(&attr, left.as_ref());
    file.exchanges.fetch_add(1, Ordering::Relaxed);
    file.counted.add(part.bytes(), part.bytes() - holes.iter().map(|hole| hole.len).sum::<u64>());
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

    fn origin(&self) -> Option<Origin> {
        lock(&self.0).as_ref().map(|tracked| tracked.origin().clone())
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
