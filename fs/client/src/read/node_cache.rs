//! The node's read cache: stripe data in a file on a local NVMe drive or in memory.
//!
//! [`forebay_cache::ReadCacheIndex`] tracks the contents, and this module does the file I/O. One thread writes the data
//! that reads offer. Offers are dropped when it falls behind, so readers never wait for it. Data that fails its
//! checksum, or is overwritten during the read, is read from the drives instead. An I/O error disables the cache.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::{Bytes, BytesMut};
use forebay_cache::{CHECKED_BYTES, CacheHit, ReadCacheIndex, ReadCacheLookup};
use forebay_direct::AlignedBuffer;
use forebay_erasure::crc::crc32c;
use forebay_types::limits::BLOCK_BYTES;
use forebay_types::{LifetimeClass, StripeId};
use forebay_wire::stats::ReadCacheStatus;

/// Length of the write queue. Further offers are dropped.
const OFFERS_MAX: usize = 32;
/// Maximum size of a piece, the unit that is written and indexed.
const PIECE_BYTES: u32 = 1 << 20;

/// An open read cache. Dropping it stops its thread.
pub(crate) struct ReadCache {
    shared: Arc<Shared>,
    offers: SyncSender<Offer>,
}

struct Offer {
    stripe: StripeId,
    start: u32,
    bytes: Bytes,
}

struct Shared {
    file: File,
    index: Mutex<ReadCacheIndex>,
    lookup: Arc<ReadCacheLookup>,
    failed: AtomicBool,
}

impl ReadCache {
    /// Starts a cache in the first `bytes` of a file that nothing else uses.
    pub fn start(file: File, bytes: u64) -> io::Result<Self> {
        let index = ReadCacheIndex::new(bytes);
        let (lookup, index) = (index.lookup(), Mutex::new(index));
        let shared = Arc::new(Shared { file, index, lookup, failed: AtomicBool::new(false) });
        let (offers, offered) = sync_channel(OFFERS_MAX);
        let keeper = shared.clone();
        std::thread::Builder::new().name("read-cache".into()).spawn(move || keeper.keep_offered(&offered))?;
        Ok(Self { shared, offers })
    }

    /// Whether a stripe is cacheable. Job scratch is not: its writer has already seen it, and it is soon deleted.
    fn takes(&self, stripe: StripeId) -> bool {
        stripe.class() != LifetimeClass::Job && !self.shared.failed.load(Ordering::Relaxed)
    }

    /// Whether all of a stripe range is cached.
    pub fn has(&self, stripe: StripeId, range: Range<u32>) -> bool {
        self.takes(stripe) && self.shared.lookup.contains(stripe, range)
    }

    /// Reads a stripe range, if all of it is cached.
    pub async fn read(&self, stripe: StripeId, range: Range<u32>) -> Option<Bytes> {
        if !self.takes(stripe) {
            return None;
        }
        let found = self.shared.lookup.find(stripe, range)?;
        let shared = self.shared.clone();
        tokio::task::spawn_blocking(move || shared.read(stripe, &found)).await.ok().flatten()
    }

    /// Offers data that was read from the drives. It is cached if that evicts nothing useful.
    pub fn offer(&self, stripe: StripeId, start: u32, bytes: &Bytes) {
        if self.takes(stripe) {
            // Dropped if the writer thread has fallen behind.
            let _ = self.offers.try_send(Offer { stripe, start, bytes: bytes.clone() });
        }
    }

    /// Records the start of a job on this node.
    pub fn begin_job(&self) {
        self.shared.index().begin_job();
    }

    /// Occupancy and hit statistics.
    pub fn usage(&self) -> ReadCacheStatus {
        self.shared.index().usage()
    }
}

impl Shared {
    fn index(&self) -> MutexGuard<'_, ReadCacheIndex> {
        self.index.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn give_up(&self, error: &io::Error) {
        if !self.failed.swap(true, Ordering::Relaxed) {
            tracing::warn!(%error, "read cache I/O failed; all reads now go to the storage hosts");
        }
    }

    fn read(&self, stripe: StripeId, found: &[CacheHit]) -> Option<Bytes> {
        let mut parts = found.iter().map(|part| self.read_part(stripe, part));
        if found.len() == 1 {
            return parts.next().flatten();
        }
        let mut whole = BytesMut::with_capacity(found.iter().map(|part| part.wanted.len()).sum());
        for part in parts {
            whole.extend_from_slice(&part?);
        }
        Some(whole.freeze())
    }

    fn read_part(&self, stripe: StripeId, part: &CacheHit) -> Option<Bytes> {
        let first = part.wanted.start / CHECKED_BYTES;
        let start = first * CHECKED_BYTES;
        let len = (part.wanted.end.next_multiple_of(CHECKED_BYTES).min(part.len) - start) as usize;
        let mut buffer = AlignedBuffer::zeroed(len.next_multiple_of(BLOCK_BYTES));
        if let Err(error) = self.file.read_exact_at(buffer.as_mut(), part.place.at + u64::from(start)) {
            self.give_up(&error);
            return None;
        }
        let mut checked = buffer.as_ref()[..len].chunks(CHECKED_BYTES as usize).zip(&part.crcs[first as usize..]);
        let is_whole = checked.all(|(bytes, crc)| crc32c(bytes) == *crc);
        if !self.lookup.has(part.place) {
            return None;
        }
        if !is_whole {
            self.index().invalidate_stripe(stripe);
            tracing::warn!(%stripe, "corrupt data in the read cache; reading it from the storage hosts");
            return None;
        }
        let wanted = (part.wanted.start - start) as usize..(part.wanted.end - start) as usize;
        Some(Bytes::from_owner(buffer).slice(wanted))
    }

    /// Writes offered data until the channel closes.
    fn keep_offered(&self, offered: &Receiver<Offer>) {
        for Offer { stripe, start, bytes } in offered {
            if self.failed.load(Ordering::Relaxed) {
                continue;
            }
            let gaps = self.index().gaps(stripe, start..start + bytes.len() as u32);
            for gap in gaps {
                for from in gap.clone().step_by(PIECE_BYTES as usize) {
                    let to = gap.end.min(from + PIECE_BYTES);
                    self.keep(stripe, from, &bytes[(from - start) as usize..(to - start) as usize]);
                }
            }
        }
    }

    fn keep(&self, stripe: StripeId, start: u32, bytes: &[u8]) {
        let len = bytes.len() as u32;
        let Some(place) = self.index().reserve(len) else { return };
        let mut buffer = AlignedBuffer::zeroed(bytes.len().next_multiple_of(BLOCK_BYTES));
        buffer.as_mut()[..bytes.len()].copy_from_slice(bytes);
        if let Err(error) = self.file.write_all_at(buffer.as_ref(), place.at) {
            return self.give_up(&error);
        }
        let crcs = bytes.chunks(CHECKED_BYTES as usize).map(crc32c).collect();
        self.index().keep(stripe, start, len, place, crcs);
    }
}

#[cfg(test)]
#[path = "node_cache_tests.rs"]
mod tests;
