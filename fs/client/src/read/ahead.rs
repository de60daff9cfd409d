//! Read-ahead: fetches the data that sequential readers will want next.
//!
//! A caller announces each read before it makes it. [`readers`] finds the stream that the read continues, and the bytes
//! ahead of it are fetched into [`blocks`], where every read looks first. A block is dropped as soon as it has been read,
//! so its memory goes back to the buffer pool while the processor still caches it.

mod blocks;
mod readers;

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use forebay_cache::{ByInode, STREAM_READ_BYTES, SparseMutex};
use forebay_tier::pieces::Gathered;
use forebay_types::{Attr, ByteRange, Extent, InodeId, Location, ObjectRef, StripeRef, limits};
use tokio::sync::Notify;
use tokio::time::Instant;

use self::blocks::Block;
pub(crate) use self::blocks::{Blocks, Source};
use self::readers::{Held, Readers};
use crate::cluster::RetryBudget;
use crate::file::File;
use crate::read::around::{spans, stored_range};
use crate::read::fetcher::Fetcher;
use crate::stripe::Stripes;

/// A file that has been idle for one to two times this long loses its blocks.
const IDLE: Duration = Duration::from_secs(1);
/// A reader of a busy file keeps its blocks for this long, because they may begin the record of a later one.
const READER_IDLE: Duration = Duration::from_secs(10);
/// Both when memory is short.
const IDLE_WHEN_FULL: Duration = Duration::from_millis(100);
/// While memory is short, idle readers are looked for this often.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(10);
/// How long a read waits for the extents ahead of it.
const EXTENTS_PATIENCE: Duration = Duration::from_millis(200);

/// Keeps prefetched data in memory until it is dropped.
#[derive(Default)]
#[must_use = "the data may be dropped before it is read"]
pub struct Prefetched(Vec<Arc<Block>>);

impl Prefetched {
    /// Waits until each fetch has ended, successfully or not.
    pub async fn fetched(&self) {
        for block in &self.0 {
            block.data.wait().await;
        }
    }
}

/// A block of a stripe that has yet to be fetched.
struct Added {
    at: StripeRef,
    len: u32,
    block: Arc<Block>,
}

/// The sequential readers of a client.
#[derive(Default)]
pub(crate) struct ReadAhead {
    /// How far ahead of one reader data is fetched.
    window_bytes: AtomicU64,
    readers: ByInode<SparseMutex<Readers>>,
    /// When a read last looked for idle readers. No read waits for this lock.
    expired_at: Mutex<Option<Instant>>,
    /// Signals that there are readers or blocks.
    is_active: Notify,
}

impl forebay_cache::Table for Readers {
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl ReadAhead {
    /// Frees the blocks of idle readers when memory is short. Skips the parts of the table that are in use.
    fn make_room(&self) {
        let Ok(mut expired_at) = self.expired_at.try_lock() else { return };
        if expired_at.is_none_or(|at| at.elapsed() >= EXPIRY_INTERVAL) {
            *expired_at = Some(Instant::now());
            for mut readers in self.readers.parts().filter_map(SparseMutex::try_lock) {
                readers.expire(IDLE_WHEN_FULL, IDLE_WHEN_FULL);
            }
        }
    }

    /// Keeps the locks that a file does not use until the result is dropped.
    #[cfg(test)]
    pub fn hold_all_but(&self, ino: InodeId) -> impl Sized {
        let own = self.readers.of(ino);
        let others = self.readers.parts().filter(|part| !std::ptr::eq(*part, own));
        (self.expired_at.lock().unwrap(), Vec::from_iter(others.map(SparseMutex::lock)))
    }
}

impl Fetcher {
    pub fn set_read_ahead(&self, bytes: u64) {
        self.read_ahead.window_bytes.store(bytes, Relaxed);
    }

    /// `attr` has the file's leased attributes, if the caller knows them.
    pub async fn read_ahead_of(&self, file: &Arc<File>, read: ByteRange, attr: Option<Attr>) -> Prefetched {
        // Without a lease, the extents ahead would cost an RPC each time.
        let leased = || attr.or_else(|| self.shards.leases.attr_through(file.ino, &mut file.lock_to_read().lease));
        let Some(attr) = (read.len >= STREAM_READ_BYTES).then(leased).flatten() else { return Prefetched::default() };
        let extents = async |wanted| {
            let known = tokio::time::timeout(EXTENTS_PATIENCE, self.extents(file, wanted)).await.ok()?.ok()?;
            // Other cold data is about to be recalled.
            let reads_through = file.lock_to_read().reads_through;
            Some(known.parts(wanted).filter(|part| reads_through || stored_range(part).is_some()).collect())
        };
        Box::pin(self.prefetch((file.ino, attr.size), read, extents)).await
    }

    /// [`Self::read_ahead_of`] for a file of `size` bytes, with a function that finds the clipped extents of a range.
    pub async fn prefetch(
        &self,
        (ino, size): (InodeId, u64),
        read: ByteRange,
        extents: impl AsyncFnOnce(ByteRange) -> Option<Vec<Extent>>,
    ) -> Prefetched {
        let (window, file) = (self.read_ahead.window_bytes.load(Relaxed), (self.shards.fs, ino));
        let is_whole_file = read.offset == 0 && read.end() >= size;
        if window == 0 || read.len < STREAM_READ_BYTES || is_whole_file {
            return Prefetched::default();
        }
        let (id, wanted) = {
            let budget = (self.shards.cluster.options().dirty_limit_bytes / 2).max(2 * window);
            if self.blocks.bytes() >= budget {
                self.read_ahead.make_room();
            }
            let mut readers = self.read_ahead.readers.lock(ino);
            let readers = readers.0.entry(file).or_default();
            let (id, wanted) = readers.advance(read, if self.blocks.bytes() < budget { window } else { 0 });
            match wanted.map(|wanted| ByteRange::between(wanted.offset, wanted.end().min(size))) {
                Some(wanted) if !wanted.is_empty() => (id, wanted),
                _ => return self.while_active(readers.consume(id, read, Vec::new())),
            }
        };
        let gathered = self.gather(&extents(wanted).await.unwrap_or_default());
        let (mut held, mut added) = (Vec::new(), Vec::new());
        for Gathered { source, span, parts } in gathered {
            self.fetch_part(ino, &source, &mut added, |range, block| {
                let range = if parts.len() == 1 { range } else { span };
                held.push(Held { range, unread: range.len, block });
            });
        }
        let is_on_node = |it: &Added| {
            self.read_cache.get().is_some_and(|cache| cache.has(it.at.stripe, it.at.offset..it.at.offset + it.len))
        };
        let from_drives = added.iter().filter(|it| !is_on_node(it)).map(|it| (it.at, it.len));
        let stripes = self.stripes.reading_ahead().in_batches(from_drives);
        self.fetch_added(added, &stripes);
        let mut readers = self.read_ahead.readers.lock(ino);
        self.while_active(readers.0.get_mut(&file).map(|readers| readers.consume(id, read, held)).unwrap_or_default())
    }

    /// Adds a block that has been fetched.
    #[cfg(test)]
    pub fn add_block(&self, stripe: forebay_types::StripeId, data: bytes::Bytes) -> Prefetched {
        let block = self.blocks.add(Source::Stripe(stripe), 0..data.len() as u64);
        block.data.set(Some(vec![data])).unwrap();
        Prefetched(vec![block])
    }

    fn while_active(&self, blocks: Vec<Arc<Block>>) -> Prefetched {
        self.read_ahead.is_active.notify_one();
        Prefetched(blocks)
    }

    /// Passes each block of an extent to `hold`, with the bytes of the file that it is for. Starts fetching cold data.
    fn fetch_part(
        &self,
        ino: InodeId,
        part: &Extent,
        added: &mut Vec<Added>,
        mut hold: impl FnMut(ByteRange, Arc<Block>),
    ) {
        if let Some((at, len)) = stored_range(part) {
            self.stripe_blocks(at, len, added).into_iter().for_each(|block| hold(part.range, block));
        } else if let Location::Object(object) = &part.location {
            for done in (0..part.range.len).step_by(limits::COLD_READ_BYTES as usize) {
                let range = ByteRange::new(
                    part.range.offset + done,
                    (part.range.len - done).min(limits::COLD_READ_BYTES.into()),
                );
                hold(
                    range,
                    self.object_block(ObjectRef { offset: object.offset + done, ..object.clone() }, ino, range),
                );
            }
        }
    }

    /// The blocks with these bytes of a stripe. Unless another reader has them, they go into `added` to be fetched.
    fn stripe_blocks(&self, at: StripeRef, len: u32, added: &mut Vec<Added>) -> Vec<Arc<Block>> {
        let (source, range) = (Source::Stripe(at.stripe), u64::from(at.offset)..u64::from(at.offset + len));
        self.blocks.covering(&source, range.clone()).unwrap_or_else(|| {
            let block = self.blocks.add(source, range);
            added.push(Added { at, len, block: block.clone() });
            vec![block]
        })
    }

    fn fetch_added(&self, added: Vec<Added>, stripes: &Stripes) {
        for Added { at, len, block } in added {
            let (this, stripes) = (self.clone(), stripes.clone());
            tokio::spawn(async move { drop(block.data.set(this.fetch_ahead(&stripes, at, len).await)) });
        }
    }

    fn object_block(&self, object: ObjectRef, ino: InodeId, range: ByteRange) -> Arc<Block> {
        let (place, len) = (Some((ino, range.offset)), range.len);
        let block = self.blocks.add(Source::of_object(&object), object.offset..object.offset + len);
        let (this, fetched) = (self.clone(), block.clone());
        tokio::spawn(async move {
            let data = this.fetch_from_tier((&object, place), len, &mut RetryBudget::new(Duration::ZERO)).await;
            drop(fetched.data.set(data.ok()));
        });
        block
    }

    /// Starts fetching the hot data of these extents, with one request for all that share a stripe.
    pub fn prefetch_stripes<'a>(&self, extents: impl Iterator<Item = &'a Extent>) -> Prefetched {
        let mut added = Vec::new();
        let blocks = spans(extents).into_iter().flat_map(|(at, len)| self.stripe_blocks(at, len, &mut added)).collect();
        self.fetch_added(added, &self.stripes.reading_ahead());
        self.while_active(blocks)
    }

    /// Drops what was read ahead in a file that is no longer open.
    pub fn end_read_ahead(&self, ino: InodeId) {
        self.read_ahead.readers.of(ino).if_used(|readers| readers.0.remove(&(self.shards.fs, ino)));
    }

    /// Background task that frees the blocks of idle readers.
    pub async fn trim_read_ahead(self) {
        loop {
            self.read_ahead.is_active.notified().await;
            let mut is_active = true;
            while is_active {
                // No event signals that a reader has stopped, so wait on a timer.
                tokio::time::sleep(IDLE).await;
                is_active = false;
                for part in self.read_ahead.readers.parts() {
                    is_active |= part.if_used(|readers| readers.expire(IDLE, READER_IDLE));
                }
                is_active |= self.blocks.prune();
            }
        }
    }
}
