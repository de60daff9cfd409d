//! The write path: data goes into the file's buffer, then to the drives, and is then committed to the metadata.

mod behind;
mod flush_batch;
mod merge;
mod pages;
mod ranges;
mod run_bounded;
mod shared_stripe;
mod snapshot_flush;
mod stream;
mod stripes;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use forebay_cache::Packed;
use forebay_direct::BufferPool;
use forebay_types::{ByteRange, Cred, Errno, InodeId, LeaseMode, LifetimeClass, ShardId, limits};
use forebay_wire::meta::{MutateOp, ReadOp};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::time::Instant;

pub(crate) use behind::CloseQueue;
use flush_batch::FlushBatch;
pub(crate) use merge::MergeQueue;
pub(crate) use ranges::RangeWrites;
pub(crate) use stream::Prewritten;
pub use stripes::Written;

use crate::cluster::RetryBudget;
use crate::dedup::{Author, Authors, Claim, block_start};
use crate::file::{File, FileState, Touch, wall_clock};
use crate::filesystem::Filesystem;
use crate::shard::Fence;
use crate::stripe::pool::UncommittedStripe;
use crate::{ClientError, namespace};

/// Write-back of a file starts at this many dirty bytes.
const FLUSH_AT_BYTES: u64 = 8 << 20;
/// A writer waits while its file has 1/`FILE_PART_OF_DIRTY_LIMIT` of the node's dirty limit unsent, clamped to the
/// bounds below.
const FILE_PART_OF_DIRTY_LIMIT: u64 = 8;
const FILE_DIRTY_LIMIT_BYTES: (u64, u64) = (32 << 20, 128 << 20);
/// After this many ticks of the write-back timer without dirty data, unused pages of the buffer pool are released.
const TRIM_AFTER_TICKS: u32 = 30;
/// Number of files flushed concurrently in a bulk write-back.
const FILES_AT_ONCE: usize = 16;
/// Dirty data older than this is written back in the background.
const DIRTY_AGE: Duration = Duration::from_secs(5);

/// The origin of a write.
#[derive(Clone, Copy, Default, Debug)]
pub struct Writer {
    /// Tells a node's writers of one file apart, as a file handle does. Only used to predict their next writes.
    pub id: u64,
    /// Whether the write clears the set-id bits.
    pub unprivileged: bool,
}

impl Filesystem {
    /// Writes data. It is durable after [`Self::fsync`] or, outside delegated directories, after the following close.
    /// Waits if too much is dirty already. If the shard grants no lease, writes through and returns once every node
    /// can see the data.
    pub async fn write(&self, ino: InodeId, offset: u64, data: Bytes) -> Result<(), ClientError> {
        self.write_as(Writer::default(), ino, offset, data).await
    }

    /// [`Self::write`] on behalf of one of several writers.
    pub async fn write_as(&self, writer: Writer, ino: InodeId, offset: u64, data: Bytes) -> Result<(), ClientError> {
        self.write_by((writer, None), ino, offset, data).await
    }

    /// [`Self::write_as`] that names the author. Deduplication by user leaves out data that has none.
    pub async fn write_by(
        &self,
        (writer, author): (Writer, Option<Author>),
        ino: InodeId,
        offset: u64,
        data: Bytes,
    ) -> Result<(), ClientError> {
        let file = self.files.get(ino);
        if writer.unprivileged {
            file.lock().touch.drop_privileges = true;
        }
        let locks_lost = file.times_lock_lost();
        check_end(offset, data.len())?;
        self.admit_write(ino, data.len()).await?;
        file.until_merged().await;
        let range = ByteRange::new(offset, data.len() as u64);
        for asks in [false, true] {
            if asks {
                Box::pin(self.want_to_write(&file, writer.id, range)).await?;
            }
            let place = |state: &mut FileState| {
                if self.writes_behind(ino) {
                    return Some(offset);
                }
                if !asks {
                    state.ranges.patterns.note(writer.id, range);
                }
                self.admit_range(ino, state, range).then_some(offset)
            };
            if let Some(dirty) = self.buffer_under_lease((&file, locks_lost), place, (author, &data))? {
                return self.flush_if_over_limit(&file, dirty).await;
            }
        }
        self.write_through((&file, locks_lost), offset, (author, data)).await
    }

    /// Appends data at the end of the file, wherever other nodes have moved it. Returns the offset of the data.
    pub async fn append(&self, ino: InodeId, data: Bytes) -> Result<u64, ClientError> {
        self.append_by((Writer::default(), None), ino, data).await
    }

    /// [`Self::append`] that names the writer and the author, as [`Self::write_by`] does.
    pub async fn append_by(
        &self,
        (writer, author): (Writer, Option<Author>),
        ino: InodeId,
        data: Bytes,
    ) -> Result<u64, ClientError> {
        let file = self.files.get(ino);
        if writer.unprivileged {
            file.lock().touch.drop_privileges = true;
        }
        let locks_lost = file.times_lock_lost();
        self.admit_write(ino, data.len()).await?;
        file.until_merged().await;
        let mut attempts = RetryBudget::new(self.shards.cluster.options().timeout);
        loop {
            let mut at = 0;
            let end = |state: &mut FileState| {
                // Under the exclusive lease no other client can have moved the end.
                let attr = self.writes_behind(ino).then(|| self.shards.leases.attr(ino)).flatten()?;
                at = state.local_size(attr.size);
                Some(at)
            };
            if let Some(dirty) = self.buffer_under_lease((&file, locks_lost), end, (author, &data))? {
                self.flush_if_over_limit(&file, dirty).await?;
                return Ok(at);
            }
            self.want_exclusive(ino, true).await?;
            if self.shards.leases.mode(ino) != Some(LeaseMode::Exclusive) {
                attempts.pause("another node appends to the file").await?;
            }
        }
    }

    /// [`Self::append`] for an unprivileged caller, which clears the set-id bits.
    pub async fn append_unprivileged(&self, ino: InodeId, data: Bytes) -> Result<u64, ClientError> {
        self.append_by((Writer { id: 0, unprivileged: true }, None), ino, data).await
    }

    /// Requests the exclusive lease, which allows write-back. The shard may refuse.
    async fn want_exclusive(&self, ino: InodeId, must: bool) -> Result<(), ClientError> {
        self.shards.read(ino.shard(), &Cred::ROOT, ReadOp::Exclusive { ino, must }).await.map(drop)
    }

    /// Buffers data at the offset that `place` returns if a lease allows it, and returns the memory used by the file's
    /// unsent data. A later revocation flushes the data. `locks_lost` is the file's count of lost locks when the write
    /// began.
    fn buffer_under_lease(
        &self,
        (file, locks_lost): (&File, u64),
        place: impl FnOnce(&mut FileState) -> Option<u64>,
        (author, data): (Option<Author>, &Bytes),
    ) -> Result<Option<u64>, ClientError> {
        let mut state = file.lock();
        let Some(offset) = place(&mut state) else { return Ok(None) };
        file.check_locks(locks_lost)?;
        if state.error.as_ref().is_some_and(|error| state.is_over_limit(error)) {
            return state.error.take().map_or(Ok(None), Err);
        }
        check_end(offset, data.len())?;
        Ok(Some(self.buffer_data(&mut state, offset, (author, data.clone()))))
    }

    /// Buffers data, and returns the memory used by the file's unsent data.
    fn buffer_data(&self, state: &mut FileState, offset: u64, (author, data): (Option<Author>, Bytes)) -> u64 {
        let before = state.dirty.bytes();
        state.dirty.write(offset, data);
        state.touch.at = Some(wall_clock());
        state.touch.authors = state.touch.authors.and(author.map_or(Authors::Unknown, Authors::One));
        let after = state.dirty.bytes();
        state.dirty_since.get_or_insert_with(Instant::now);
        self.files.add_dirty(after);
        self.files.sub_dirty(before);
        state.unsent_bytes()
    }

    /// Writes data and flushes it, so that every node can see it on return.
    async fn write_through(
        &self,
        (file, locks_lost): (&Arc<File>, u64),
        offset: u64,
        data: (Option<Author>, Bytes),
    ) -> Result<(), ClientError> {
        let _one_at_a_time = file.flush_lock.lock().await;
        {
            let mut state = file.lock();
            file.check_locks(locks_lost)?;
            self.buffer_data(&mut state, offset, data);
        }
        file.reported(self.flush_locked(file).await)
    }

    async fn flush_if_over_limit(&self, file: &Arc<File>, unsent: u64) -> Result<(), ClientError> {
        if self.is_over_dirty_limit() {
            return file.reported(self.flush_file(file).await);
        }
        if unsent >= self.file_dirty_limit_bytes() {
            file.dirtied.notify_one();
            let lock = file.flush_lock.clone().lock_owned().await;
            if file.lock().error.is_some() {
                // If write-back keeps failing, report the error to the writer instead of buffering more.
                return file.reported(self.ignore_removed(file, self.flush_locked(file).await));
            }
            // The channel closes once the first data is in flight. Until then the next write would still be over the
            // limit.
            let _ = self.start_write_back(file.clone(), lock).await;
        } else if unsent >= FLUSH_AT_BYTES
            && let Ok(lock) = file.flush_lock.clone().try_lock_owned()
        {
            drop(self.start_write_back(file.clone(), lock));
        } else if unsent >= FLUSH_AT_BYTES / 2 {
            file.dirtied.notify_one();
        }
        Ok(())
    }

    /// Unsent bytes of one file at which its writer waits.
    fn file_dirty_limit_bytes(&self) -> u64 {
        let (least, most) = FILE_DIRTY_LIMIT_BYTES;
        (self.shards.cluster.options().dirty_limit_bytes / FILE_PART_OF_DIRTY_LIMIT).clamp(least, most)
    }

    fn is_over_dirty_limit(&self) -> bool {
        self.files.dirty_bytes() > self.shards.cluster.options().dirty_limit_bytes
    }

    /// Whether the writer of a file with `unsent` bytes has to wait.
    fn must_throttle(&self, unsent: u64) -> bool {
        unsent >= self.file_dirty_limit_bytes() || self.is_over_dirty_limit()
    }

    /// Flushes a file in the background. A failure is stored and reported to the writer later.
    fn flush_behind(&self, file: Arc<File>) {
        let this = self.clone();
        tokio::spawn(async move {
            if let Err(error) = this.flush_file(&file).await {
                file.lock().error = Some(error);
            }
        });
    }

    /// [`Self::write`] for an unprivileged caller, which clears the set-id bits.
    pub async fn write_unprivileged(&self, ino: InodeId, offset: u64, data: Bytes) -> Result<(), ClientError> {
        self.write_as(Writer { id: 0, unprivileged: true }, ino, offset, data).await
    }

    /// Commits everything written to a file so far. An earlier write-back error is left for [`Self::fsync`] to report.
    pub(crate) async fn settle(&self, ino: InodeId) -> Result<(), ClientError> {
        match self.files.find(ino) {
            Some(file) => self.flush_file(&file).await,
            None => Ok(()),
        }
    }

    /// Makes a file's data and its directory entry durable. Reports an earlier write-back error, once.
    pub async fn fsync(&self, ino: InodeId) -> Result<(), ClientError> {
        let flushed = self.flush(ino).await;
        self.sync_names().await?;
        flushed
    }

    /// Flushes everything written to a file so far, so that other clients will see it. Small data in a delegated
    /// directory only goes into the operation log. Reports an earlier write-back error, once.
    pub async fn flush(&self, ino: InodeId) -> Result<(), ClientError> {
        let Some(file) = self.files.find(ino) else { return Ok(()) };
        file.until_merged().await;
        let result = self.flush_file(&file).await;
        let earlier = file.lock().error.take();
        result?;
        earlier.map_or(Ok(()), Err)
    }

    /// Flushes all files and sends the operation log.
    pub async fn sync_all(&self) -> Result<(), ClientError> {
        let flushed = futures::stream::iter(self.files.all()).map(|file| async move { self.flush(file.ino).await });
        let first = flushed.buffer_unordered(FILES_AT_ONCE).fold(Ok(()), async |first, result| first.and(result)).await;
        self.shards.log_all_accesses().await;
        self.send_accesses().await;
        let synced = first.and(self.sync_names().await);
        self.dedup.send_now().await;
        synced
    }

    /// [`Self::sync_all`] on behalf of a caller that is not the writer. The error of a file that is still open is
    /// reported, and is also kept for the writer's own `fsync` or `close`.
    pub async fn sync_for_others(&self) -> Result<(), ClientError> {
        self.sync_keeping_errors(true).await
    }

    /// [`Self::sync_for_others`] that succeeds once nothing is left to store. Data beyond a quota or the capacity is
    /// discarded, which only its writer learns.
    pub async fn sync_within_limits(&self) -> Result<(), ClientError> {
        self.sync_keeping_errors(false).await
    }

    async fn sync_keeping_errors(&self, reports_limits: bool) -> Result<(), ClientError> {
        let flushed = futures::stream::iter(self.files.all()).map(|file| async move {
            file.until_merged().await;
            let result = self.flush_file(&file).await;
            let mut state = file.lock();
            let error = state.error.take().or(result.err());
            if state.opens > 0 {
                state.error.clone_from(&error);
            }
            error.filter(|error| reports_limits || !state.is_over_limit(error)).map_or(Ok(()), Err)
        });
        let first = flushed.buffer_unordered(FILES_AT_ONCE).fold(Ok(()), async |first, result| first.and(result)).await;
        let synced = first.and(self.sync_names().await);
        self.dedup.send_now().await;
        synced
    }

    /// Dirty bytes of all files.
    #[must_use]
    pub fn dirty_bytes(&self) -> u64 {
        self.files.dirty_bytes()
    }

    /// Background task that writes back old dirty data. An unresponsive shard holds up only its own files.
    pub(crate) async fn write_back_old(self) {
        let mut timer = tokio::time::interval(DIRTY_AGE / 5);
        timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut clean_ticks = 0;
        let (mut busy, mut rounds) = (BTreeSet::new(), FuturesUnordered::new());
        loop {
            tokio::select! {
                _ = timer.tick() => {}
                Some(shard) = rounds.next() => {
                    busy.remove(&shard);
                    continue;
                }
            }
            clean_ticks = if self.files.dirty_bytes() == 0 { clean_ticks + 1 } else { 0 };
            if clean_ticks == TRIM_AFTER_TICKS {
                clean_ticks = 0;
                tokio::task::spawn_blocking(|| BufferPool::global().trim());
            }
            let mut old: BTreeMap<ShardId, Vec<Arc<File>>> = BTreeMap::new();
            for file in self.files.all() {
                let is_old = file.lock().dirty_since.is_some_and(|since| since.elapsed() >= DIRTY_AGE);
                if is_old && !busy.contains(&file.ino.shard()) {
                    old.entry(file.ino.shard()).or_default().push(file);
                }
            }
            for (shard, files) in old {
                busy.insert(shard);
                let this = &self;
                let each =
                    futures::stream::iter(files).for_each_concurrent(FILES_AT_ONCE, |file| this.write_back_aged(file));
                rounds.push(each.map(move |()| shard));
            }
        }
    }

    async fn write_back_aged(&self, file: Arc<File>) {
        // If the last write-back ran out of space, there may still be none for writing a file that was since removed.
        if self.was_removed(&file).await {
            self.files.drop_dirty(file.ino);
        }
        let flush = async {
            let _one_at_a_time = file.flush_lock.lock().await;
            let end = self.end_of_background_flush(&mut file.lock());
            self.ignore_removed(&file, self.flush_below(&file, end).await)
        };
        if let Err(error) = flush.await {
            tracing::warn!(%error, ino = %file.ino, "write-back failed, will be tried again");
            file.lock().error = Some(error);
        }
        self.files.forget(file.ino);
    }

    /// Where a flush ends that no caller waits for. With deduplication, it leaves the block that is still being written,
    /// which then counts as new.
    fn end_of_background_flush(&self, state: &mut FileState) -> u64 {
        let (first, end) =
            (state.dirty.pieces().next().map_or(0, |(offset, _)| offset), block_start(state.dirty.end()));
        if !self.dedup.is_on() || state.opens == 0 || first >= end {
            return u64::MAX;
        }
        state.dirty_since = Some(Instant::now());
        end
    }

    /// Whether a closed file whose write-back failed has been removed.
    async fn was_removed(&self, file: &File) -> bool {
        let ino = file.ino;
        let has_failed = {
            let state = file.lock();
            state.opens == 0 && state.error.is_some()
        };
        if !has_failed {
            return false;
        }
        let attr = self.shards.read(ino.shard(), &Cred::ROOT, ReadOp::GetAttr { ino }).await;
        matches!(attr, Err(ClientError::Posix(Errno::NoEntry)))
    }

    async fn flush_file(&self, file: &Arc<File>) -> Result<(), ClientError> {
        let _one_at_a_time = file.flush_lock.lock().await;
        self.ignore_removed(file, self.flush_locked(file).await)
    }

    /// The result of a flush, which is success if the file was closed and removed.
    fn ignore_removed(&self, file: &File, flushed: Result<(), ClientError>) -> Result<(), ClientError> {
        match flushed {
            // The file was removed before or during the flush, so its data is not needed.
            Err(ClientError::Posix(Errno::NoEntry)) if file.lock().opens == 0 => {
                self.files.drop_dirty(file.ino);
                Ok(())
            }
            flushed => flushed,
        }
    }

    /// Writes back a file's dirty bytes; the caller holds its flush lock.
    pub(crate) async fn flush_locked(&self, file: &Arc<File>) -> Result<(), ClientError> {
        self.flush_below(file, u64::MAX).await
    }

    /// [`Self::flush_locked`] for the data before offset `end`.
    pub(crate) async fn flush_below(&self, file: &Arc<File>, end: u64) -> Result<(), ClientError> {
        // Boxed to keep this future small, because most closed files have nothing to flush.
        match self.take_dirty(file, end) {
            Some(flush_batch) => Box::pin(self.flush_taken(file, flush_batch)).await,
            None => Ok(()),
        }
    }

    async fn flush_taken(&self, file: &File, mut flush_batch: FlushBatch<'_>) -> Result<(), ClientError> {
        let mut prewritten = flush_batch.prewritten.take();
        let mut attempts = RetryBudget::new(self.shards.cluster.options().timeout);
        let result = loop {
            match self.write_back(&flush_batch, prewritten.take()).await {
                // Slots moved to other drives during the write.
                Err(error @ ClientError::NotDurable { .. }) => {
                    if attempts.pause(&error).await.is_err() {
                        break Err(error);
                    }
                    attempts.refresh(&self.shards.cluster).await;
                }
                ended => break ended,
            }
        };
        match &result {
            Ok(()) => flush_batch.done(),
            // Drop the data. The writer gets the error now or on its next call, and retrying forever would not help.
            Err(error) if file.lock().is_over_limit(error) => {
                tracing::info!(ino = %file.ino, bytes = flush_batch.buffer.bytes(), %error, "dirty data discarded");
                // Whichever call has caused this flush, and before the flush lock admits the writer's `close`.
                let mut state = file.lock();
                if state.opens > 0 {
                    state.error = Some(error.clone());
                }
                drop(state);
                flush_batch.done();
            }
            Err(_) => {}
        }
        result
    }

    async fn write_back(
        &self,
        flush_batch: &FlushBatch<'_>,
        mut prewritten: Option<Prewritten>,
    ) -> Result<(), ClientError> {
        let mut attempts = RetryBudget::new(self.shards.cluster.options().timeout);
        loop {
            match self.write_back_once(flush_batch, prewritten.take()).await {
                // Space that this client freed may be credited shortly.
                Err(error)
                    if self.shards.freed.is_awaited(self.shards.leases.now())
                        && flush_batch.file.lock().is_over_limit(&error) =>
                {
                    attempts.pause(&error).await.map_err(|_| error)?;
                }
                ended => return ended,
            }
        }
    }

    async fn write_back_once(
        &self,
        flush_batch: &FlushBatch<'_>,
        prewritten: Option<Prewritten>,
    ) -> Result<(), ClientError> {
        let file = flush_batch.file;
        let map = self.shards.cluster.map().await?;
        let full = usize::from(map.geometry.data) * limits::CHUNK_MAX_BYTES;
        let mut rest = Cow::Borrowed(&*flush_batch.buffer);
        let reused = prewritten.map(|prewritten| prewritten.reuse(file, rest.to_mut())).unwrap_or_default();
        let parts = self.pack(&rest, full);
        let has_stripes = parts.iter().any(|part| matches!(part, Packed::Stripe(_)));
        // Only stripes have a lifetime class, so inline data needs no RPC for it.
        let class = if has_stripes { self.class_of(file).await? } else { LifetimeClass::default() };
        // If the writer is waiting, stripes are committed directly on the shard, which must know the file first. So
        // release the file from the mirror while its data is in flight.
        let for_shard = !flush_batch.behind && (has_stripes || !reused.is_empty());
        let let_go = async { if for_shard { self.shards.let_go(file.ino).await } else { Ok(()) } };
        let write = async {
            if has_stripes && self.dedup.is_on() {
                Box::pin(self.write_new_blocks(file.ino, class, (flush_batch.touch.authors.only(), &rest), full)).await
            } else {
                self.write_parts(file.ino, class, parts).await
            }
        };
        let (written, let_go) = tokio::join!(write, let_go);
        let_go?;
        let mut ready = Written::default();
        for part in reused.into_iter().chain(written?) {
            if ready.extents.len() + part.extents.len() > limits::EXTENTS_PER_MESSAGE / 4 {
                self.commit(flush_batch, std::mem::take(&mut ready)).await?;
            }
            ready.extend(part);
        }
        self.commit(flush_batch, ready).await
    }

    async fn commit(&self, flush_batch: &FlushBatch<'_>, ready: Written) -> Result<(), ClientError> {
        if ready.extents.is_empty() {
            ready.claims.into_iter().for_each(Claim::committed);
            return Ok(());
        }
        let size_at_least = ready.extents.iter().map(|extent| extent.range.end()).max().unwrap_or(0);
        let Written { mut extents, receipts, stripes, claims } = ready;
        extents.sort_by_key(|extent| extent.range.offset);
        let (ino, behind, Touch { at, drop_privileges, .. }) =
            (flush_batch.file.ino, flush_batch.behind, flush_batch.touch);
        let fence = Fence::File { file: flush_batch.file, lost: flush_batch.lost };
        let op = MutateOp::Commit { ino, extents, receipts, size_at_least, touch: at, drop_privileges, behind };
        let reply = self.shards.mutate_within(ino.shard(), &Cred::ROOT, op, Some(fence)).await;
        flush_batch.file.lock().is_at_capacity = matches!(reply, Err(ClientError::Posix(Errno::NoSpace)));
        let reply = reply?;
        stripes.into_iter().for_each(UncommittedStripe::named);
        claims.into_iter().for_each(Claim::committed);
        namespace::expect_attr(reply).map(drop)
    }

    async fn class_of(&self, file: &Arc<File>) -> Result<LifetimeClass, ClientError> {
        if let Some((_, class)) = file.lock().known.file() {
            return Ok(*class);
        }
        self.class_for_flush(file.ino).await
    }
}

/// Rejects a write that would exceed the maximum file size.
fn check_end(offset: u64, len: usize) -> Result<(), ClientError> {
    match offset.checked_add(len as u64) {
        Some(end) if end <= limits::FILE_SIZE_MAX => Ok(()),
        _ => Err(Errno::TooBig.into()),
    }
}
