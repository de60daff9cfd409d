//! The data that is being read ahead or has been, by where it is stored.
//!
//! Stripes never change, and neither does an object with a given entity tag, so this data cannot be stale: a reader
//! looks up its extents first, as always, and then finds their bytes here. A block exists while a reader holds it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use forebay_cache::{ByKey, slices};
use forebay_types::{ObjectRef, StripeId, TierId};
use tokio::sync::SetOnce;

/// How long a reader waits for a block. It may need none of the block's data from a drive that hangs.
const PATIENCE: Duration = Duration::from_secs(2);
/// How many of the blocks that start before an offset are tried.
const CANDIDATES: usize = 4;

/// What holds data.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) enum Source {
    Stripe(StripeId),
    /// A tier, a key and an entity tag.
    Object(Arc<(TierId, String, String)>),
}

impl Source {
    pub fn of_object(object: &ObjectRef) -> Self {
        Self::Object(Arc::new((object.tier, object.key.clone(), object.etag.clone())))
    }
}

/// Consecutive bytes of a source.
pub(super) struct Block {
    range: Range<u64>,
    /// `None` if the fetch has failed. A reader then fetches the data itself, and reports the error.
    pub data: SetOnce<Option<Vec<Bytes>>>,
    total_bytes: Arc<AtomicU64>,
}

impl Drop for Block {
    fn drop(&mut self) {
        self.total_bytes.fetch_sub(self.range.end - self.range.start, Relaxed);
    }
}

type Index = BTreeMap<(Source, u64), Weak<Block>>;

/// An index of all blocks, split by source.
#[derive(Default)]
pub(crate) struct Blocks {
    by_start: ByKey<Mutex<Index>>,
    bytes: Arc<AtomicU64>,
}

impl Blocks {
    /// Keeps the locks that a source does not use until the result is dropped.
    #[cfg(test)]
    pub fn hold_all_but(&self, source: Source) -> impl Sized {
        let own = self.by_start.of(&source);
        Vec::from_iter(self.by_start.parts().filter(|part| !std::ptr::eq(*part, own)).map(|part| part.lock().unwrap()))
    }

    /// The size of all blocks, fetched or not.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// Adds a block, which the caller must then fetch.
    pub(super) fn add(&self, source: Source, range: Range<u64>) -> Arc<Block> {
        self.bytes.fetch_add(range.end - range.start, Relaxed);
        let (start, block) =
            (range.start, Arc::new(Block { range, data: SetOnce::new(), total_bytes: self.bytes.clone() }));
        let mut index = self.by_start.lock(&source);
        index.insert((source.clone(), start), Arc::downgrade(&block));
        block
    }

    /// The consecutive blocks that contain all of a range, if there are such.
    pub(super) fn covering(&self, source: &Source, range: Range<u64>) -> Option<Vec<Arc<Block>>> {
        if self.bytes() == 0 {
            return None;
        }
        let (index, mut blocks, mut at) = (self.by_start.lock(source), Vec::new(), range.start);
        while at < range.end {
            let before = index.range((source.clone(), 0)..=(source.clone(), at)).rev().take(CANDIDATES);
            let is_usable = |block: &Arc<Block>| block.range.end > at && !matches!(block.data.get(), Some(None));
            let block = before.filter_map(|(_, block)| block.upgrade()).find(is_usable)?;
            at = block.range.end;
            blocks.push(block);
        }
        Some(blocks)
    }

    /// Returns a range as consecutive pieces, if all of it is in blocks. Waits for those that are being fetched.
    pub async fn find(&self, source: &Source, range: Range<u64>) -> Option<Vec<Bytes>> {
        let (mut found, mut at) = (Vec::new(), range.start);
        for block in self.covering(source, range.clone())? {
            let data = match (block.data.get(), source) {
                (Some(data), _) => data,
                (None, Source::Stripe(_)) => Box::pin(tokio::time::timeout(PATIENCE, block.data.wait())).await.ok()?,
                (None, Source::Object(_)) => Box::pin(block.data.wait()).await,
            };
            let (end, within) = (range.end.min(block.range.end), |offset| (offset - block.range.start) as usize);
            found.extend(slices(data.as_ref()?, within(at)..within(end))?);
            at = end;
        }
        Some(found)
    }

    /// Drops the index entries of blocks that no longer exist. Returns whether any are left.
    pub(super) fn prune(&self) -> bool {
        let mut has_any = false;
        for part in self.by_start.parts() {
            let mut index = part.lock().unwrap_or_else(PoisonError::into_inner);
            index.retain(|_, block| block.strong_count() > 0);
            has_any |= !index.is_empty();
        }
        has_any
    }
}
