//! Brings warm data back to the hot drives.
//!
//! The shards' leaders rewrite it, which keeps small files packed and shared data shared. While hosts are down, new
//! stripes can be too narrow for that. Data that only one file has is then copied extent by extent. Shared data stays
//! warm, where it can be read too.

use std::collections::BTreeSet;

use forebay_types::{Attr, ByteRange, FileKind, StripeId};
use forebay_wire::map::DriveClass;
use forebay_wire::tier::TierError;
use futures::future::FutureExt;
use futures::stream::{self, StreamExt};
use tokio::sync::Mutex;

use super::{CONCURRENCY, OriginTracker};
use crate::error::is_gone;
use crate::task::Work;
use crate::transfer::{Subject, window};
use crate::walk::{self, Found, WalkOptions};
use crate::warm::{Migration, Placed};

/// The files that have been queued, each with its range and its warm bytes.
struct Batch<'a> {
    migration: Migration<'a>,
    files: Vec<(Found, ByteRange, u64)>,
}

/// Promotes a range of a file, or everything below a directory.
pub(super) async fn run(work: &Work, root: Attr, range: ByteRange, how: WalkOptions) -> Result<(), TierError> {
    if !work.retry(|| work.stores.map()).await?.has_warm_drives() {
        return Ok(());
    }
    let batch = &Mutex::new(Batch { migration: Migration::new(work, DriveClass::Hot, true), files: Vec::new() });
    let queue = |found: Found| async move {
        let attr = found.attr;
        let has_stripes = attr.kind == FileKind::Regular && attr.allocated_bytes > attr.cold_bytes;
        let Some(range) = range.intersect(ByteRange::new(0, attr.size)).filter(|_| has_stripes) else { return Ok(()) };
        let placed = Placed::of(Subject { work, path: &found.path, ino: attr.ino }, range, DriveClass::Warm).await?;
        if placed.stripes.is_empty() {
            return Ok(());
        }
        let mut batch = batch.lock().await;
        batch.files.push((found, range, placed.bytes));
        if batch.migration.add(attr.ino, &placed.stripes) { batch.promote(work).await } else { Ok(()) }
    };
    let visit = |found| queue(found).map(|queued| queued.unwrap_or_else(|error| work.failed(error))).boxed();
    walk::each(work, root, how, visit).await?;
    batch.lock().await.promote(work).await
}

impl Batch<'_> {
    async fn promote(&mut self, work: &Work) -> Result<(), TierError> {
        let files = std::mem::take(&mut self.files);
        let Some((first, ..)) = files.first() else { return Ok(()) };
        let needed: u64 = files.iter().map(|(.., bytes)| bytes).sum();
        work.retry_on_fs(&first.path, |fs| async move { fs.need_unreserved(needed).await }).await?;
        let rewritten = self.migration.flush().await;
        let rewritten = rewritten.inspect_err(|error| tracing::debug!(%error, "warm stripes cannot be rewritten"));
        let kept = rewritten.ok().map(|_| self.migration.take_kept());
        let kept = kept.as_ref();
        let finish = |(Found { path, attr, .. }, range, _): (Found, ByteRange, u64)| {
            let copy = async move {
                match work.retry(|| copy_rest(Subject { work, path: &path, ino: attr.ino }, range, kept)).await {
                    Err(error) if !is_gone(&error) => work.failed(error),
                    _ => {}
                }
            };
            copy.boxed()
        };
        stream::iter(files).for_each_concurrent(CONCURRENCY, finish).boxed().await;
        Ok(())
    }
}

/// Exchanges the warm extents in the `kept` stripes, or else all, for hot copies.
async fn copy_rest(subject: Subject<'_>, range: ByteRange, kept: Option<&BTreeSet<StripeId>>) -> Result<(), TierError> {
    let Subject { work, path, ino } = subject;
    let (map, fs, mut at) = (work.stores.map().await?, work.filesystem().await?, range.offset);
    while at < range.end() {
        let window = window(range, at);
        let (attr, extents) = subject.look(window).await?;
        let is_due = |id| map.stripe_class(id) == DriveClass::Warm && kept.is_none_or(|kept| kept.contains(&id));
        let warm = Vec::from_iter(extents.iter().filter(|it| it.location.stripe().is_some_and(|at| is_due(at.stripe))));
        if !warm.is_empty() {
            let known = OriginTracker::from(OriginTracker::origin_of(&subject, &attr, &extents).await?);
            for extent in warm {
                let _writing = work.stores.writes.acquire().await;
                let copy = |fs: forebay_client::Filesystem| async move {
                    let (data, class) = (fs.mover().read_extent(extent).await?, fs.mover().lifetime_class(ino).await?);
                    fs.mover().write_stripes(ino, class, extent.range.offset, data).await
                };
                let (written, left) = (work.on_fs(path, copy).await?, known.next());
                let exchanged = subject.exchange(&fs, vec![extent.clone()], written, left.as_ref()).await?;
                known.exchanged(&exchanged.ok_or_else(|| subject.again())?, left.as_ref());
                work.task.change(|account| account.moved(extent.range.len));
            }
            known.record(&subject).await?;
        }
        at = subject.after(window, &extents, range).await?;
    }
    Ok(())
}
