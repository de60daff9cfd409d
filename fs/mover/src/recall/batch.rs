//! Recalls a batch of small files into one shared stripe, or inline if they are tiny, with one commit.
//!
//! This is only a fast path. It makes no second attempt after a failure and reports none: it returns every file that it
//! did not recall, and the caller recalls those one by one, with the usual retries and errors.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use forebay_client::SmallFile;
use forebay_tier::origin::{self, Origin, Tracked};
use forebay_tier::recall::{HOLE_BYTES, zero_runs};
use forebay_types::{ByteRange, Errno, Extent, LifetimeClass, Location, limits};
use forebay_wire::tier::TierError;
use futures::future::FutureExt;
use futures::stream::{self, StreamExt};

use super::{RecallItem, hash_if_whole};
use crate::evict::read_cold;
use crate::imported::record;
use crate::task::Work;
use crate::transfer::Subject;

/// Times a batch is fetched while its files keep changing. The second round leaves out those changed before it.
const ROUNDS: u32 = 2;

/// Recalls files of one shard that fit one stripe. Returns those that are still to be recalled.
pub(super) async fn recall<'a>(work: &Work, files: Vec<RecallItem<'a>>) -> Vec<RecallItem<'a>> {
    // A file with several names is exchanged only once.
    let mut seen = BTreeSet::new();
    let (mut batch, mut left): (Vec<_>, Vec<_>) = files.into_iter().partition(|file| seen.insert(file.ino));
    for _ in 0..ROUNDS {
        if batch.len() < 2 {
            break;
        }
        let _memory = work.stores.down.reserve(batch.iter().map(|file| file.range.len).sum()).await;
        let (fetched, mut small) = (fetch_all(work, &batch).await, Vec::new());
        for (file, fetched) in std::mem::take(&mut batch).into_iter().zip(fetched) {
            if fetched.is_some() { &mut batch } else { &mut left }.push(file);
            small.extend(fetched);
        }
        let is_inline = small.iter().all(|file: &SmallFile| file.data.len() <= limits::INLINE_MAX);
        // Inline data passes through the shard's log, so only two such batches are written at once.
        let permits = if is_inline { work.stores.limits.writes / 2 } else { 1 };
        let _writing = work.stores.writes.acquire_many(permits).await;
        match work.on_fs("", |fs| async move { fs.mover().exchange_all(LifetimeClass::Dataset, &small).await }).await {
            Ok(()) => {
                for file in batch.drain(..) {
                    file.counted.add(file.range.len, file.range.len);
                    file.counted.finish();
                }
            }
            Err(TierError::Filesystem { errno: Errno::Again | Errno::NoEntry | Errno::Stale, .. }) => {}
            Err(error) => {
                tracing::debug!(%error, files = batch.len(), "a batch failed; its files are recalled one by one");
                break;
            }
        }
    }
    left.append(&mut batch);
    left
}

/// Reads each file's object. No further read starts after a transient failure, because each might wait for a timeout
/// before the task could report that it is retrying.
async fn fetch_all(work: &Work, files: &[RecallItem<'_>]) -> Vec<Option<SmallFile>> {
    let stop = &AtomicBool::new(false);
    let fetch_one = |at: usize| {
        let file = &files[at];
        let fetching = async move {
            let fetched = fetch(file.subject(work), file.range, stop).await.unwrap_or_else(|error| {
                stop.fetch_or(error.is_transient(), Ordering::Relaxed);
                None
            })?;
            // A shared stripe has no holes.
            let is_hole = |(run, is_zero): &(ByteRange, bool)| *is_zero && run.len >= HOLE_BYTES;
            (!file.is_sparse || !zero_runs(0, &fetched.data).iter().any(is_hole)).then_some(fetched)
        };
        fetching.boxed()
    };
    stream::iter(0..files.len()).map(fetch_one).buffered(limits::FILES_PER_COMMIT).collect().boxed().await
}

/// Reads a file's object. Returns `None` unless `whole` is still all of the file, and one cold extent, or if `stop`
/// is set first.
async fn fetch(subject: Subject<'_>, whole: ByteRange, stop: &AtomicBool) -> Result<Option<SmallFile>, TierError> {
    let (attr, expect) = subject.look(whole).await?;
    let [Extent { range, location: Location::Object(object) }] = expect.as_slice() else { return Ok(None) };
    if *range != whole || attr.size != whole.len {
        return Ok(None);
    }
    let expected = record::of(subject, &attr).await?;
    let slot = subject.work.stores.down.slot(object.tier).await;
    if stop.load(Ordering::Relaxed) {
        slot.unused();
        return Ok(None);
    }
    let data = read_cold(subject, expected.as_ref(), whole, object).await?;
    drop(slot);
    let blake3 = if expected.is_none() { hash_if_whole(object, &data) } else { None };
    // A single exchange moves the whole file, so the record that it leaves is the final one.
    let record = Origin::of_cold(&attr, &expect).map(|origin| Tracked::new(Origin { blake3, ..origin }).next());
    let xattr =
        record.map(|record| (Bytes::from_static(origin::XATTR.as_bytes()), record.encode_for(subject.file()).into()));
    Ok((data.len() as u64 == whole.len).then_some(SmallFile { ino: subject.ino, expect, data, xattr }))
}
