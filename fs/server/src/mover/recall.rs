//! Recall: reads cold bytes from their object, writes them to drives, and exchanges the file's extents.
//!
//! Small files that are entirely cold wait in a queue per shard and are recalled a stripe at a time ([`batch`]). The
//! queues hold paths, not data. A file whose object is hot in another dataset shares that copy ([`share`]).

mod batch;
mod share;

use std::collections::BTreeMap;
use std::sync::Mutex;

use forebay_client::Filesystem;
use forebay_tier::origin::{self, Origin, Tracked};
use forebay_tier::recall::{Part, RemainingRanges, StripeQueue, cold_bytes, part_bytes, plan, shares_stripe};
use forebay_types::{Attr, ByteRange, Cred, Errno, Extent, FileKind, InodeId, LifetimeClass};
use forebay_wire::meta::XattrWhen;
use forebay_wire::tier::TierError;
use futures::future::FutureExt;
use futures::stream::{self, StreamExt};

use super::error::is_gone;
use super::lock;
use super::task::{FileProgress, Work};
use super::transfer::{MAX_ATTEMPTS, Moved, Subject, each_part, window};
use super::walk::{self, Found, WalkOptions};

/// Concurrency limit for batches after the walk has ended, and for the files that one batch has left over.
const CONCURRENCY: usize = 16;

/// A file that was found and counted, and the range of it to recall.
struct RecallItem<'a> {
    path: String,
    ino: InodeId,
    range: ByteRange,
    counted: FileProgress<'a>,
}

impl RecallItem<'_> {
    fn subject<'a>(&'a self, work: &'a Work) -> Subject<'a> {
        Subject { work, path: &self.path, ino: self.ino }
    }
}

/// Recalls a file, or everything below a directory.
pub(super) async fn run(work: &Work, root: InodeId, range: Option<ByteRange>) -> Result<(), TierError> {
    let attr = walk::root(work, root).await?;
    let range = range.unwrap_or(ByteRange::between(0, u64::MAX));
    let geometry = work.retry(|| work.stores.geometry()).await?;
    let queues = &Mutex::new(BTreeMap::new());
    let donors = &share::donors(work, &attr).await?;
    let visit = |Found { path, attr, .. }: Found| {
        if attr.kind != FileKind::Regular {
            return async {}.boxed();
        }
        let range = range.intersect(ByteRange::new(0, attr.size)).unwrap_or_default();
        let file = RecallItem { path, ino: attr.ino, range, counted: work.found(range.len) };
        if attr.cold_bytes == 0 {
            file.counted.finish();
            return async {}.boxed();
        }
        let recalling = async move {
            let is_whole = attr.cold_bytes == attr.size && range.len == attr.size;
            if is_whole && share::from_donors(file.subject(work), attr.size, donors).await {
                return file.counted.finish();
            }
            if !is_whole || !shares_stripe(attr.size) {
                return recall_file(work, file).await;
            }
            let batch = {
                let mut queues = lock(queues);
                let queue = queues.entry(attr.ino.shard()).or_insert_with(|| StripeQueue::new(geometry));
                queue.push(attr.size, file).unwrap_or_default()
            };
            recall_batch(work, batch).await;
        };
        recalling.boxed()
    };
    let walked = walk::each(work, attr, WalkOptions { cred: Cred::ROOT, respect_holds: false }, visit).await;
    let mut rest = Vec::new();
    for queue in lock(queues).values_mut() {
        rest.extend(std::iter::from_fn(|| queue.take_stripe()).map(|files| recall_batch(work, files).boxed()));
    }
    stream::iter(rest).buffer_unordered(CONCURRENCY).collect::<()>().boxed().await;
    walked
}

/// Recalls the files of one stripe as a batch, then recalls any leftover files individually.
async fn recall_batch<'a>(work: &'a Work, files: Vec<RecallItem<'a>>) {
    let left: Vec<_> =
        batch::recall(work, files).await.into_iter().map(|file| recall_file(work, file).boxed()).collect();
    stream::iter(left).buffer_unordered(CONCURRENCY).collect::<()>().boxed().await;
}

/// Recalls a file into stripes of its own. A failure counts for the task, unless the file is gone.
async fn recall_file<'a>(work: &'a Work, file: RecallItem<'a>) {
    match work.retry(|| attempt(file.subject(work), file.range, &file.counted)).await {
        Ok(()) => file.counted.finish(),
        Err(error) if is_gone(&error) => {}
        Err(error) => work.failed(error),
    }
}

/// Recalls the data in `range` that is currently cold.
async fn attempt(subject: Subject<'_>, range: ByteRange, counted: &FileProgress<'_>) -> Result<(), TierError> {
    let fs = subject.work.filesystem().await?;
    let part_bytes = part_bytes(subject.work.stores.geometry().await?);
    let mut at = range.offset;
    let mut left = RemainingRanges::all_of(range);
    let mut known: Option<OriginTracker> = None;
    while at < range.end() {
        let window = window(range, at);
        let (attr, extents) = subject.look(window).await?;
        let to_do = left.among(&extents);
        let parts = plan(&to_do, part_bytes);
        counted.set(at - range.offset + (window.len - cold_bytes(&to_do).min(window.len)));
        if !parts.is_empty() {
            if known.is_none() {
                known = Some(OriginTracker::of(&subject, &attr, &extents).await?);
            }
            let known = known.as_ref();
            let overtaken = each_part(&parts, |part| Box::pin(fetch(subject, &fs, part, known, counted))).await?;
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
        at = window.end();
        left = RemainingRanges::all_of(ByteRange::between(at, range.end()));
    }
    match known {
        Some(known) => known.record(&subject).await,
        None => Ok(()),
    }
}

async fn fetch(
    subject: Subject<'_>,
    fs: &Filesystem,
    part: &Part,
    known: Option<&OriginTracker>,
    counted: &FileProgress<'_>,
) -> Result<Moved, TierError> {
    let _turn = subject.work.stores.down.acquire().await;
    let tier = subject.work.tier(part.object.tier).await?;
    let data = tier.get_range(&part.object.key, &part.object.etag, part.object_range()).await?;
    if data.len() as u64 != part.range.len {
        let reason = format!("received {} bytes instead of {}", data.len(), part.range.len);
        return Err(TierError::Unavailable { url: tier.url(&part.object.key), reason });
    }
    let written = fs.mover().write_stripes(subject.ino, LifetimeClass::Dataset, part.range.offset, data).await;
    let written = match written {
        Ok(written) => written,
        Err(error) => return Err(subject.work.explain(fs, subject.path, error).await),
    };
    let left = known.and_then(OriginTracker::next);
    let Some(attr) = subject.exchange(fs, part.expect.clone(), written, left.as_ref()).await? else {
        return Ok(Moved::LookAgain);
    };
    if let Some(known) = known {
        known.exchanged(&attr, left.as_ref());
    }
    counted.add(part.range.len, part.range.len);
    Ok(Moved::Done)
}

/// Tracks the source object that a file equals while its extents are being exchanged.
pub(super) struct OriginTracker(Mutex<Option<Tracked>>);

impl OriginTracker {
    /// Determines the origin from the file's extents, or from the record that an earlier transfer left.
    async fn of(subject: &Subject<'_>, attr: &Attr, extents: &[Extent]) -> Result<Self, TierError> {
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
        Ok(Self::from(origin))
    }

    pub fn from(origin: Option<Origin>) -> Self {
        Self(Mutex::new(origin.map(Tracked::new)))
    }

    /// Returns the origin record to write with the next exchange.
    fn next(&self) -> Option<Origin> {
        lock(&self.0).as_ref().map(Tracked::next)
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
        let (ino, value) = (subject.ino, origin.encode());
        let set = |fs: Filesystem| async move {
            fs.setxattr(&Cred::ROOT, ino, origin::XATTR.as_bytes(), &value, XattrWhen::Always).await
        };
        match subject.work.on_fs(subject.path, set).await {
            // No space for the record. A later eviction then has to read the file's data.
            Err(TierError::Filesystem { errno: Errno::NoSpace | Errno::Range, .. }) => Ok(()),
            done => done,
        }
    }
}

/// Reads the origin record that an earlier transfer left on a file.
pub(super) async fn recorded(subject: &Subject<'_>) -> Result<Option<Origin>, TierError> {
    let ino = subject.ino;
    let get = |fs: Filesystem| async move { fs.getxattr(&Cred::ROOT, ino, origin::XATTR.as_bytes()).await };
    match subject.work.on_fs(subject.path, get).await {
        Ok(value) => Ok(Origin::decode(&value)),
        Err(TierError::Filesystem { errno: Errno::NoData, .. }) => Ok(None),
        Err(error) => Err(error),
    }
}
