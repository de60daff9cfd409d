//! Evicts small files together, as one object, because stores charge and take time per request.
//!
//! A file that cannot be read, or changes meanwhile, is then evicted alone, with the usual retries and errors.

use std::collections::BTreeSet;

use bytes::Bytes;
use forebay_tier::evict::{PACK_BYTES, PACK_FILES, PACKED_MAX_BYTES, Part, plan};
use forebay_types::InodeId;
use forebay_wire::tier::TierError;
use futures::future::FutureExt;
use futures::stream::{self, StreamExt, TryStreamExt};

use super::objects::NewObject;
use super::{Evictor, Item, file};
use crate::task::Work;
use crate::transfer::PIECE_BYTES;

/// Files that are read, exchanged or evicted alone at the same time.
const CONCURRENCY: usize = 32;

/// The small files that wait for an object to fill. It holds paths, not data.
#[derive(Default)]
pub(super) struct Queue<'a> {
    files: Vec<Item<'a>>,
    bytes: u64,
}

impl<'a> Queue<'a> {
    /// Adds a file. Returns all files if they now fill an object, and otherwise none.
    pub fn push(&mut self, item: Item<'a>) -> Vec<Item<'a>> {
        self.bytes += item.range.len;
        self.files.push(item);
        if self.bytes >= PACK_BYTES || self.files.len() >= PACK_FILES { self.take() } else { Vec::new() }
    }

    pub fn take(&mut self) -> Vec<Item<'a>> {
        std::mem::take(self).files
    }
}

/// Whether a whole small file is to be evicted, and has no source object that it could go back to.
pub(super) async fn takes(work: &Work, item: &Item<'_>) -> bool {
    if item.attr.size > PACKED_MAX_BYTES || item.range.len != item.attr.size {
        return false;
    }
    if !item.attr.xattrs {
        return true;
    }
    let source = file::recorded_source(item.subject(work)).await;
    source.is_ok_and(|source| source.is_none_or(|source| source.size != item.attr.size))
}

/// Evicts files into one object, and reports the results to the task.
pub(super) async fn evict<'a>(evictor: &Evictor<'a>, files: Vec<Item<'a>>) {
    // A file with several names is packed once. The others then find it cold.
    let mut seen = BTreeSet::<InodeId>::new();
    let (files, mut left): (Vec<_>, Vec<_>) = files.into_iter().partition(|item| seen.insert(item.attr.ino));
    if files.len() < 2 {
        left = files.into_iter().chain(left).collect();
    } else {
        let done = match evictor.retry(|| attempt(evictor, &files).boxed()).await {
            Ok(done) => done,
            Err(error) => return evictor.failed(error),
        };
        for (item, is_done) in files.into_iter().zip(done) {
            if is_done { item.counted.finish() } else { left.push(item) }
        }
    }
    let mut alone = Vec::new();
    for item in left {
        alone.push(file::evict(evictor, item).boxed());
    }
    stream::iter(alone).buffer_unordered(CONCURRENCY).collect::<()>().boxed().await;
}

/// The hot parts of a file, and their data in order.
type HotData = (Vec<Part>, Vec<Bytes>);

/// Uploads the files' hot data and exchanges their extents. Returns for each file whether it is done.
async fn attempt(evictor: &Evictor<'_>, files: &[Item<'_>]) -> Result<Vec<bool>, TierError> {
    let Evictor { work, tier, session, .. } = evictor;
    let turn = work.stores.up.acquire(*tier, files.iter().map(|item| item.range.len).sum()).await;
    let reads = stream::iter(0..files.len()).map(|at| read(work, &files[at]).map(Result::ok).boxed());
    let found: Vec<Option<HotData>> = reads.buffered(CONCURRENCY).collect().boxed().await;
    let (mut placed, mut data, mut len) = (Vec::new(), Vec::new(), 0);
    for (at, hot) in found.into_iter().enumerate() {
        let Some((parts, bytes)) = hot else { continue };
        let offset = len;
        len += parts.iter().map(Part::bytes).sum::<u64>();
        data.extend(bytes.into_iter().map(Ok));
        placed.push((at, parts, offset));
    }
    let mut done = vec![false; files.len()];
    if len == 0 {
        return Ok(done);
    }
    let object = &NewObject::upload(work, session, *tier, stream::iter(data).boxed(), len).await?;
    drop(turn);
    let mut exchanges = Vec::new();
    for (at, parts, offset) in placed {
        exchanges.push(async move { (at, exchange(evictor, object, &files[at], parts, offset).await) }.boxed());
    }
    let mut exchanges = stream::iter(exchanges).buffer_unordered(CONCURRENCY).boxed();
    while let Some((at, is_done)) = exchanges.next().await {
        done[at] = is_done;
    }
    Ok(done)
}

async fn read(work: &Work, item: &Item<'_>) -> Result<HotData, TierError> {
    let subject = item.subject(work);
    let parts = plan(&subject.look(item.range).await?.1);
    let wanted = parts.iter().flat_map(|part| part.pieces(PIECE_BYTES)).collect();
    let data: Vec<Bytes> = subject.bytes(wanted).try_collect().await?;
    // A short read would shift the data of all later files.
    let read_bytes: u64 = data.iter().map(|piece| piece.len() as u64).sum();
    if read_bytes == parts.iter().map(Part::bytes).sum::<u64>() { Ok((parts, data)) } else { Err(subject.again()) }
}

/// Points a file's parts at their data, which begins at `offset` in the object. Returns whether all succeeded.
async fn exchange(
    evictor: &Evictor<'_>,
    object: &NewObject<'_>,
    item: &Item<'_>,
    parts: Vec<Part>,
    mut offset: u64,
) -> bool {
    for part in parts {
        if !matches!(object.exchange(item.subject(evictor.work), &part, offset).await, Ok(Some(_))) {
            return false;
        }
        item.counted.add(part.bytes(), part.bytes());
        evictor.freed(&part);
        offset += part.bytes();
    }
    true
}
