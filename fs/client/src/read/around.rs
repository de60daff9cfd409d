//! Reads stripe data from the nearest source: the read-around cache, read-ahead, the node's read cache, or the drives.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use forebay_cache::{ReadAround, ReadAroundData, join, part};
use forebay_direct::BufferPool;
use forebay_types::{ByteRange, Extent, Location, StripeId, StripeRef};
use futures::future::join_all;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use crate::ClientError;
use crate::cluster::RetryBudget;
use crate::file::{File, FileState};
use crate::read::ahead::Source;
use crate::read::fetcher::{Fetcher, PARTS_AT_ONCE};
use crate::stripe::{ReadError, Stripes};

/// Unused read-around data is evicted after one to two times this interval.
const KEPT_FOR: Duration = Duration::from_secs(30);

/// Timeout for a widened read or a prefetch. A hung drive must not stall a reader that needs none of its data.
const TIMEOUT: Duration = Duration::from_millis(250);

/// Parts of a stripe are fetched in one piece, gaps included, if that is at most this many times their size.
const MAX_SPAN_FACTOR: u64 = 2;

/// The read-around cache ([`ReadAround`]), shared between tasks.
pub(crate) struct ReadAroundCache {
    /// Only a miss takes this lock, and none while the policy rests.
    core: Mutex<ReadAround>,
    data: Arc<ReadAroundData>,
    /// Signals that the cache holds data.
    some: Notify,
    /// Signals that a prefetch finished or failed.
    news: Notify,
}

impl ReadAroundCache {
    /// Creates a cache of at most `most_bytes`.
    pub fn new(most_bytes: u64) -> Self {
        let core = ReadAround::new(most_bytes);
        Self { data: core.data(), core: Mutex::new(core), some: Notify::new(), news: Notify::new() }
    }

    fn lock(&self) -> MutexGuard<'_, ReadAround> {
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps the lock until the result is dropped.
    #[cfg(test)]
    pub fn hold(&self) -> impl Sized {
        self.lock()
    }

    /// Caches consecutive pieces of a stripe from `start` on. Copies them out of the buffer pool, which they would
    /// drain.
    pub fn keep(&self, stripe: StripeId, start: u32, pieces: Vec<Bytes>) {
        let pieces = pieces.into_iter().map(|piece| BufferPool::global().copy_out(piece)).collect();
        self.lock().keep(stripe, start, pieces);
        self.some.notify_one();
    }

    /// An extent's data, if it is cached.
    pub fn cached_data(&self, extent: &Extent) -> Option<Bytes> {
        let Location::Stripe(at) = extent.location else { return None };
        let found = self.data.find(at.stripe, &(at.offset..at.offset + extent.range.len as u32));
        found.map(join)
    }

    /// Returns cached stripe data, waiting briefly for a prefetch in flight.
    async fn find(&self, stripe: StripeId, wanted: &Range<u32>) -> Option<Vec<Bytes>> {
        let mut until = None;
        loop {
            // Subscribe before checking, so that no notification is missed.
            let news = self.news.notified();
            // In this order, because a prefetch ends only after its data is cached.
            let (is_prefetching, found) = (self.data.is_prefetching(stripe, wanted), self.data.find(stripe, wanted));
            if found.is_some() || !is_prefetching {
                return found;
            }
            timeout_at(*until.get_or_insert_with(|| Instant::now() + TIMEOUT), news).await.ok()?;
        }
    }
}

/// The bytes of a stripe that hold an extent's data, compressed or not.
pub(crate) fn stored_range(extent: &Extent) -> Option<(StripeRef, u32)> {
    match &extent.location {
        Location::Stripe(at) => Some((*at, extent.range.len as u32)),
        Location::Compressed(frame) => {
            let stored = frame.window(extent.range.len as u32).stored;
            Some((StripeRef { offset: stored.start, ..frame.at }, stored.len() as u32))
        }
        Location::Hole | Location::Inline(_) | Location::Object(_) => None,
    }
}

/// The ranges of stripes to fetch for the hot data of these extents: one for all that lie close together in a stripe.
pub(crate) fn spans<'a>(extents: impl Iterator<Item = &'a Extent>) -> Vec<(StripeRef, u32)> {
    let mut by_stripe: BTreeMap<StripeId, Vec<(StripeRef, u32)>> = BTreeMap::new();
    extents.filter_map(stored_range).for_each(|part| by_stripe.entry(part.0.stripe).or_default().push(part));
    let merge = |mut parts: Vec<(StripeRef, u32)>| {
        parts.sort_unstable_by_key(|(at, _)| at.offset);
        let (first, end) = (parts[0].0, parts.iter().map(|(at, len)| at.offset + len).max().unwrap_or(0));
        let wanted: u64 = parts.iter().map(|(_, len)| u64::from(*len)).sum();
        if u64::from(end - first.offset) <= MAX_SPAN_FACTOR * wanted {
            vec![(first, end - first.offset)]
        } else {
            parts
        }
    };
    by_stripe.into_values().flat_map(merge).collect()
}

impl Fetcher {
    /// Reads `len` bytes of a stripe, as consecutive pieces. A strided read is not widened.
    pub async fn fetch_stored(
        &self,
        is_strided: bool,
        at: StripeRef,
        len: u32,
        attempts: &mut RetryBudget,
    ) -> Result<Vec<Bytes>, ReadError> {
        let wanted = at.offset..at.offset + len;
        if let Some(pieces) = self.read_around.find(at.stripe, &wanted).await {
            return Ok(pieces);
        }
        if let Some(pieces) = self.blocks.find(&Source::Stripe(at.stripe), wanted.start.into()..wanted.end.into()).await
        {
            return Ok(pieces);
        }
        if let Some(kept) = self.fetch_from_read_cache(at, len).await {
            return Ok(vec![kept]);
        }
        let data_bytes = u32::from(at.geometry.data) * at.chunk_bytes;
        let is_off = self.shards.cluster.options().read_around_bytes == 0;
        let range = if is_off || is_strided || self.read_around.data.skips_miss() {
            wanted.clone()
        } else {
            self.read_around.lock().widen(at.stripe, data_bytes, wanted.clone())
        };
        if range != wanted {
            // No retries: the wanted range may be readable even if the whole region is not.
            let (once, all) = (&mut RetryBudget::new(Duration::ZERO), StripeRef { offset: range.start, ..at });
            let read = self.fetch_from_drives(&self.stripes, all, range.end - range.start, once);
            if let Ok(Ok(pieces)) = timeout(TIMEOUT, read).await {
                let from = (wanted.start - range.start) as usize;
                let found = part(&pieces, from..from + len as usize)
                    .ok_or(ReadError::Failed(ClientError::UnexpectedReply { what: "a stripe's bytes" }))?;
                self.read_around.keep(at.stripe, range.start, pieces);
                return Ok(vec![found]);
            }
        }
        self.fetch_from_drives(&self.stripes, at, len, attempts).await
    }

    async fn fetch_from_read_cache(&self, at: StripeRef, len: u32) -> Option<Bytes> {
        let stored = self.read_cache.get()?.read(at.stripe, at.offset..at.offset + len).await?;
        self.stripes.decrypt(at, vec![stored]).await.ok()?.pop()
    }

    /// Makes one attempt to read stripe data ahead of a reader.
    pub async fn fetch_ahead(&self, stripes: &Stripes, at: StripeRef, len: u32) -> Option<Vec<Bytes>> {
        let cached = self.read_around.data.find(at.stripe, &(at.offset..at.offset + len));
        if cached.is_some() {
            return cached;
        }
        match self.fetch_from_read_cache(at, len).await {
            Some(kept) => Some(vec![kept]),
            None => self.fetch_from_drives(stripes, at, len, &mut RetryBudget::new(Duration::ZERO)).await.ok(),
        }
    }

    /// Locks a file, records a read of it, and returns what `look` finds. Starts prefetches if the reads are strided.
    pub fn note_read<T>(
        &self,
        file: &Arc<File>,
        (handle, wanted): (u64, ByteRange),
        look: impl FnOnce(&mut FileState) -> T,
    ) -> T {
        let (mut state, mut next) = (file.lock_to_read(), Vec::new());
        if self.shards.cluster.options().read_around_bytes > 0 {
            next = state.strides.reads(handle, wanted);
            state.is_strided = state.strides.is_strided(handle);
        }
        let found = look(&mut state);
        drop(state);
        for range in next {
            tokio::spawn(self.clone().prefetch_record(file.clone(), range));
        }
        found
    }

    pub fn read_around_usage(&self) -> u64 {
        self.read_around.lock().bytes()
    }

    async fn prefetch_record(self, file: Arc<File>, range: ByteRange) {
        let known = match self.extents(&file, range).await {
            Ok(known) => known,
            Err(error) => return tracing::debug!(ino = %file.ino, ?range, %error, "read prefetch failed"),
        };
        let mut parts = Vec::from_iter(known.parts(range).filter_map(|part| stored_range(&part)).take(PARTS_AT_ONCE));
        parts.retain(|(at, len)| self.read_around.lock().expect(at.stripe, at.offset..at.offset + len));
        join_all(parts.into_iter().map(|(at, len)| self.run_prefetch(at, len))).await;
    }

    /// Starts fetching the hot data of extents that will probably be read, as far as the cache's credit reaches.
    pub fn fetch_speculatively<'a>(&self, extents: impl Iterator<Item = &'a Extent>) {
        // The node may have the data already.
        if self.read_cache.get().is_some() {
            return;
        }
        let mut spans = spans(extents);
        spans.retain(|(at, len)| self.read_around.lock().speculate(at.stripe, at.offset..at.offset + len));
        if !spans.is_empty() {
            let this = self.clone();
            tokio::spawn(async move { join_all(spans.into_iter().map(|(at, len)| this.run_prefetch(at, len))).await });
        }
    }

    /// Runs an announced prefetch.
    async fn run_prefetch(&self, at: StripeRef, len: u32) {
        let attempts = &mut RetryBudget::new(Duration::ZERO);
        match timeout(TIMEOUT, self.fetch_from_drives(&self.stripes, at, len, attempts)).await {
            Ok(Ok(pieces)) => self.read_around.keep(at.stripe, at.offset, pieces),
            // A reader that needs the data fetches it itself and reports the error.
            _ => self.read_around.lock().abort_prefetch(at.stripe, at.offset),
        }
        self.read_around.news.notify_waiters();
    }

    /// Reads stripe data from the drives, as consecutive pieces, and offers it to the node's read cache.
    async fn fetch_from_drives(
        &self,
        stripes: &Stripes,
        at: StripeRef,
        len: u32,
        attempts: &mut RetryBudget,
    ) -> Result<Vec<Bytes>, ReadError> {
        let pieces = stripes.read(at, len, attempts).await?;
        if let Some(cache) = self.read_cache.get() {
            let mut start = at.offset;
            for piece in &pieces {
                cache.offer(at.stripe, start, piece);
                start += piece.len() as u32;
            }
        }
        stripes.decrypt(at, pieces).await.map_err(ReadError::Failed)
    }

    /// Background task that frees unused read-around data.
    pub async fn trim_read_around(self) {
        loop {
            self.read_around.some.notified().await;
            while self.read_around.lock().bytes() > 0 {
                // No event signals that data went unused, so wait on a timer.
                tokio::time::sleep(KEPT_FOR).await;
                self.read_around.lock().sweep();
            }
        }
    }
}
