//! Stored bytes, from the nearest place that has them: what was read around others before, or ahead, the node's read cache, the drives.

use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use forebay_cache::{ReadAround, Strides, join, part};
use forebay_direct::BufferPool;
use forebay_types::{ByteRange, Extent, InodeId, Location, StripeId, StripeRef};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use crate::ClientError;
use crate::cluster::Attempts;
use crate::filesystem::Filesystem;
use crate::stripe::ReadError;

/// What is read around others is kept for this long without being of use, and for twice as long at most.
const KEPT_FOR: Duration = Duration::from_secs(30);

/// Longest wait for what is around some bytes, and for what is being read ahead: a drive that stands still must not hold up who wants nothing of it.
const PATIENCE: Duration = Duration::from_millis(250);

/// What was read around the bytes that somebody wanted ([`ReadAround`]).
pub(crate) struct Surroundings {
    core: Mutex<ReadAround>,
    strides: Mutex<Strides>,
    /// Something is kept.
    some: Notify,
    /// What was read ahead is here, or is not to be.
    news: Notify,
}

impl Surroundings {
    /// Of so many bytes at most.
    pub fn new(most_bytes: u64) -> Self {
        Self {
            core: Mutex::new(ReadAround::new(most_bytes)),
            strides: Mutex::default(),
            some: Notify::new(),
            news: Notify::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, ReadAround> {
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps bytes of a stripe, piece after piece from `start` on: outside the buffer pool, which they would drain.
    pub fn keep(&self, stripe: StripeId, start: u32, pieces: Vec<Bytes>) {
        let pieces = pieces.into_iter().map(|piece| BufferPool::global().copy_out(piece)).collect();
        self.lock().keep(stripe, start, pieces);
        self.some.notify_one();
    }

    /// The bytes of an extent, if they are here.
    pub fn at_hand(&self, extent: &Extent) -> Option<Bytes> {
        let Location::Stripe(at) = extent.location else { return None };
        let found = self.lock().find(at.stripe, &(at.offset..at.offset + extent.range.len as u32));
        found.map(join)
    }

    /// Bytes of a stripe, if they are here or about to be.
    async fn find(&self, stripe: StripeId, wanted: &Range<u32>) -> Option<Vec<Bytes>> {
        let until = Instant::now() + PATIENCE;
        loop {
            // Before looking: no news are missed.
            let news = self.news.notified();
            {
                let mut core = self.lock();
                let found = core.find(stripe, wanted);
                if found.is_some() || !core.is_coming(stripe, wanted) {
                    return found;
                }
            }
            timeout_at(until, news).await.ok()?;
        }
    }
}

impl Filesystem {
    /// Reads `len` bytes of a stripe, piece after piece.
    pub(crate) async fn fetch_stored(
        &self,
        at: StripeRef,
        len: u32,
        attempts: &mut Attempts,
    ) -> Result<Vec<Bytes>, ReadError> {
        let wanted = at.offset..at.offset + len;
        if let Some(pieces) = self.surroundings.find(at.stripe, &wanted).await {
            return Ok(pieces);
        }
        if let Some(cache) = self.read_cache.get()
            && let Some(kept) = cache.read(at.stripe, wanted.clone()).await
        {
            return Ok(vec![kept]);
        }
        let data_bytes = u32::from(at.geometry.data) * at.chunk_bytes;
        let range = self.surroundings.lock().widen(at.stripe, data_bytes, wanted.clone());
        if range != wanted {
            // Once: where not all of it can be had, what is wanted may be.
            let (once, all) = (&mut Attempts::new(Duration::ZERO), StripeRef { offset: range.start, ..at });
            let read = self.fetch_far(all, range.end - range.start, once);
            if let Ok(Ok(pieces)) = timeout(PATIENCE, read).await {
                let from = (wanted.start - range.start) as usize;
                let found = part(&pieces, from..from + len as usize)
                    .ok_or(ReadError::Failed(ClientError::UnexpectedReply { what: "a stripe's bytes" }))?;
                self.surroundings.keep(at.stripe, range.start, pieces);
                return Ok(vec![found]);
            }
        }
        self.fetch_far(at, len, attempts).await
    }

    /// A program reads a part of a file by a handle: what it is likely to read next is read meanwhile, where it goes on in equal steps.
    pub fn reads(&self, handle: u64, ino: InodeId, wanted: ByteRange) {
        if self.shards.cluster.options().read_around_bytes == 0 {
            return;
        }
        let next = self.surroundings.strides.lock().unwrap_or_else(PoisonError::into_inner).reads(handle, wanted);
        for range in next {
            tokio::spawn(self.clone().read_ahead(ino, range));
        }
    }

    /// Bytes of stripes in memory that were read around others, or ahead.
    #[must_use]
    pub fn bytes_near(&self) -> u64 {
        self.surroundings.lock().bytes()
    }

    async fn read_ahead(self, ino: InodeId, range: ByteRange) {
        // Who reads a file has it here.
        let Some(file) = self.files.find(ino) else { return };
        let known = match self.extents(&file, range).await {
            Ok(known) => known,
            Err(error) => return tracing::debug!(%ino, ?range, %error, "not read ahead"),
        };
        for part in known.parts(range) {
            let (at, len) = match &part.location {
                Location::Stripe(at) => (*at, part.range.len as u32),
                Location::Compressed(frame) => {
                    let stored = frame.window(part.range.len as u32).stored;
                    (StripeRef { offset: stored.start, ..frame.at }, stored.len() as u32)
                }
                Location::Hole | Location::Inline(_) | Location::Object(_) => continue,
            };
            if self.surroundings.lock().expect(at.stripe, at.offset) {
                self.bring_near(at, len).await;
            }
        }
    }

    /// Reads what is expected.
    async fn bring_near(&self, at: StripeRef, len: u32) {
        let attempts = &mut Attempts::new(Duration::ZERO);
        match timeout(PATIENCE, self.fetch_far(at, len, attempts)).await {
            Ok(Ok(pieces)) => self.surroundings.keep(at.stripe, at.offset, pieces),
            // Whoever wants it reads it himself, and says why it cannot be read.
            _ => self.surroundings.lock().give_up(at.stripe, at.offset),
        }
        self.surroundings.news.notify_waiters();
    }

    /// Reads bytes of a stripe from drives, piece after piece, which the node's read cache may keep.
    async fn fetch_far(&self, at: StripeRef, len: u32, attempts: &mut Attempts) -> Result<Vec<Bytes>, ReadError> {
        let pieces = self.stripes.read(at, len, attempts).await?;
        if let Some(cache) = self.read_cache.get() {
            let mut start = at.offset;
            for piece in &pieces {
                cache.offer(at.stripe, start, piece);
                start += piece.len() as u32;
            }
        }
        Ok(pieces)
    }

    /// Gives back, for ever, memory that is of no use any more.
    pub(crate) async fn give_back_surroundings(self) {
        loop {
            self.surroundings.some.notified().await;
            while self.surroundings.lock().bytes() > 0 {
                // Time without use is what is waited for: nobody says that nothing was asked for.
                tokio::time::sleep(KEPT_FOR).await;
                self.surroundings.lock().sweep();
            }
        }
    }
}
