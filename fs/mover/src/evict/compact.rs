//! Copies the live data of sparse evicted objects into new ones, without using the drives.
//!
//! The task's own session writes each new object and creates its references, as an eviction does. So the collector
//! deletes whichever object ends without one, and the task may stop anywhere.

use std::collections::BTreeMap;
use std::time::Instant;

use bytes::Bytes;
use forebay_tier::evict::PACK_BYTES;
use forebay_types::{ByteRange, ObjectRef, TierId};
use forebay_wire::details::BackgroundWork;
use forebay_wire::meta::rewrite::ObjectUse;
use forebay_wire::tier::TierError;
use futures::future::FutureExt;
use futures::stream::{self, StreamExt};

use super::objects::{NewObject, read_object};
use super::session::OwnSession;
use crate::task::{FileProgress, Work};
use crate::{error, lock};

/// Runs with less than this between them are read with one request.
const GAP_BYTES: u64 = 1 << 20;

/// Compacts the objects that are less than half in use.
pub(crate) async fn compact(work: &Work, dry_run: bool) -> Result<(), TierError> {
    if !dry_run {
        check_allowed(work).await?;
        lock(&work.stores.compactions).push((work.task.clone(), Instant::now()));
    }
    let (session, mut next) = (OwnSession::default(), Some(0));
    while let Some(first) = next {
        let (all, rest) = work.retry_on_fs("", |fs| async move { fs.mover().object_uses(first).await }.boxed()).await?;
        let mut by_tier = BTreeMap::<TierId, Vec<_>>::new();
        for old in all {
            let live_bytes = old.live_bytes();
            if 2 * live_bytes < old.object.object_bytes {
                by_tier.entry(old.object.tier).or_default().push((old, work.found(live_bytes)));
            }
        }
        for (tier, mut sparse) in by_tier.into_iter().filter(|_| !dry_run) {
            // Files of one directory stay together.
            sparse.sort_by_key(|(old, _)| std::cmp::Reverse(old.extents[0].0));
            while !sparse.is_empty() {
                let (mut batch, mut bytes) = (Vec::new(), 0);
                while let Some(one) = sparse.pop_if(|_| bytes < PACK_BYTES) {
                    bytes += one.0.live_bytes();
                    batch.push(one);
                }
                check_allowed(work).await?;
                let _turn = work.stores.up.acquire(tier, bytes).await;
                copy(work, &session, tier, batch).boxed().await?;
            }
        }
        next = rest;
    }
    session.close().await;
    Ok(())
}

async fn check_allowed(work: &Work) -> Result<(), TierError> {
    let details = work.retry_on_fs("", |fs| async move { fs.cluster().details().await }).await?;
    if details.paused.contains(&BackgroundWork::Rewrite) {
        let reason =
            "rewrites are paused: run 'forebay cluster set --resume rewrite', and then this command, which continues";
        return Err(TierError::Invalid { reason: reason.to_owned() });
    }
    Ok(())
}

/// Writes one new object. An old one that cannot be read stays as it is.
async fn copy(
    work: &Work,
    session: &OwnSession,
    tier: TierId,
    batch: Vec<(ObjectUse, FileProgress<'_>)>,
) -> Result<(), TierError> {
    let (mut data, mut len, mut copied) = (Vec::new(), 0, Vec::new());
    for (old, counted) in batch {
        match read_runs(work, &old).await {
            Ok(runs) => {
                let mut places = Vec::new();
                for (run, bytes) in runs {
                    places.push((run, len));
                    len += run.len;
                    data.push(Ok(bytes));
                }
                copied.push((old, places, counted));
            }
            // It may have been collected since. Otherwise a scrub names its files.
            Err(TierError::Missing { .. }) => {}
            Err(error) if error.is_transient() => return Err(error),
            Err(error) => work.failed(error),
        }
    }
    if copied.is_empty() {
        return Ok(());
    }
    let new = NewObject::upload(work, session, tier, stream::iter(data).boxed(), len).await?;
    for (old, places, counted) in copied {
        new.writer.mover().repoint_evicted(&old, &new.object, &places).await.map_err(|it| error::filesystem("", it))?;
        counted.finish();
    }
    Ok(())
}

async fn read_runs(work: &Work, old: &ObjectUse) -> Result<Vec<(ByteRange, Bytes)>, TierError> {
    let mut read = Vec::new();
    for runs in old.runs().chunk_by(|run, next| next.offset - run.end() < GAP_BYTES) {
        let (offset, end) = (runs[0].offset, runs[runs.len() - 1].end());
        let bytes = read_object(&work.stores, &ObjectRef { offset, ..old.object.clone() }, end - offset).await?;
        // A slice would keep the dead bytes in memory too.
        let of_run =
            |run: &ByteRange| Bytes::copy_from_slice(&bytes[(run.offset - offset) as usize..][..run.len as usize]);
        read.extend(runs.iter().map(|run| (*run, of_run(run))));
    }
    Ok(read)
}
