//! Writing: into the file's buffer, from there to drives, from there into metadata.

mod abreast;
mod behind;
mod pages;
mod stream;
mod stripes;
mod taken;
mod together;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use forebay_cache::{Packed, pack};
use forebay_direct::BufferPool;
use forebay_types::{Attr, Cred, Errno, Extent, InodeId, LeaseMode, LifetimeClass, ShardId, limits};
use forebay_wire::meta::{MutateOp, ReadOp};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::time::Instant;

pub(crate) use behind::Followers;
pub(crate) use stream::Prewritten;
pub use stripes::Written;
use taken::Taken;

use crate::cluster::Attempts;
use crate::file::{File, FileState, Touch, wall_clock};
use crate::filesystem::Filesystem;
use crate::pool::Unnamed;
use crate::shard::Fence;
use crate::{ClientError, namespace};

/// A file with this many dirty bytes starts to write them back.
const FLUSH_AT_BYTES: u64 = 8 << 20;
/// A writer waits while its file has this part of the node's dirty limit unsent, within these bounds.
const FILE_PART_OF_DIRTY_LIMIT: u64 = 8;
const FILE_DIRTY_LIMIT_BYTES: (u64, u64) = (32 << 20, 128 << 20);
/// After so many ticks of the write-back timer without dirty data, unused pages of the buffer pool are released.
const TRIM_AFTER_TICKS: u32 = 30;
/// Files written back side by side where all are.
const FILES_AT_ONCE: usize = 16;
/// Dirty bytes older than this are written back without being asked for.
const DIRTY_AGE: Duration = Duration::from_secs(5);

impl Filesystem {
    /// Takes bytes in. They are durable after [`Self::fsync`] or the close that follows. Waits when too much is dirty
    /// already, and where other nodes are at the file too: then until every node sees them.
    pub async fn write(&self, ino: InodeId, offset: u64, data: Bytes) -> Result<(), ClientError> {
        let file = self.files.get(ino);
        let locks_lost = file.times_lock_lost();
        check_end(offset, data.len())?;
        for wish in [None, Some(false)] {
            if let Some(must) = wish {
                self.want_exclusive(ino, must).await?;
            }
            if let Some(dirty) = self.take_in_behind((&file, locks_lost), |_| Some(offset), &data)? {
                return self.flush_where_much(&file, dirty).await;
            }
        }
        self.write_through((&file, locks_lost), offset, data).await
    }

    /// Takes bytes in at the end of the file, wherever other nodes have moved that; where they begin.
    pub async fn append(&self, ino: InodeId, data: Bytes) -> Result<u64, ClientError> {
        let file = self.files.get(ino);
        let locks_lost = file.times_lock_lost();
        let mut attempts = Attempts::new(self.shards.cluster.options().timeout);
        loop {
            let mut at = 0;
            let end = |state: &FileState| {
                // Under the exclusive lease nobody else has moved it.
                at = state.local_size(self.shards.leases.attr(ino)?.size);
                Some(at)
            };
            if let Some(dirty) = self.take_in_behind((&file, locks_lost), end, &data)? {
                self.flush_where_much(&file, dirty).await?;
                return Ok(at);
            }
            self.want_exclusive(ino, true).await?;
            if self.shards.leases.mode(ino) != Some(LeaseMode::Exclusive) {
                attempts.pause("another node appends to the file").await?;
            }
        }
    }

    /// [`Self::append`] by somebody without the privilege to keep set-id bits: they go.
    pub async fn append_unprivileged(&self, ino: InodeId, data: Bytes) -> Result<u64, ClientError> {
        self.files.get(ino).lock().touch.drop_privileges = true;
        self.append(ino, data).await
    }

    /// Asks for the right to write behind; it is granted or not.
    async fn want_exclusive(&self, ino: InodeId, must: bool) -> Result<(), ClientError> {
        self.shards.read(ino.shard(), &Cred::ROOT, ReadOp::Exclusive { ino, must }).await.map(drop)
    }

    /// Takes bytes in under an exclusive lease, to be written back later; how much memory the file's take then, or `None` where
    /// there is no such lease. Whoever takes the lease back writes back what was taken in before. `locks_lost`: how often
    /// a program's lock had been lost when the write was begun.
    fn take_in_behind(
        &self,
        (file, locks_lost): (&File, u64),
        offset: impl FnOnce(&FileState) -> Option<u64>,
        data: &Bytes,
    ) -> Result<Option<u64>, ClientError> {
        let mut state = file.lock();
        if self.shards.leases.mode(file.ino) != Some(LeaseMode::Exclusive) {
            return Ok(None);
        }
        file.check_locks(locks_lost)?;
        if let Some(ClientError::Posix(Errno::Quota)) = state.error {
            state.error = None;
            return Err(Errno::Quota.into());
        }
        let Some(offset) = offset(&state) else { return Ok(None) };
        check_end(offset, data.len())?;
        Ok(Some(self.take_in(&mut state, offset, data.clone())))
    }

    /// How much memory the file's unsent bytes take then.
    fn take_in(&self, state: &mut FileState, offset: u64, data: Bytes) -> u64 {
        let before = state.dirty.bytes();
        state.dirty.write(offset, data);
        state.touch.at = Some(wall_clock());
        let after = state.dirty.bytes();
        state.dirty_since.get_or_insert_with(Instant::now);
        self.files.add_dirty(after);
        self.files.sub_dirty(before);
        state.unsent_bytes()
    }

    /// Writes bytes that every node sees when this ends.
    async fn write_through(
        &self,
        (file, locks_lost): (&Arc<File>, u64),
        offset: u64,
        data: Bytes,
    ) -> Result<(), ClientError> {
        let _one_at_a_time = file.flush_lock.lock().await;
        {
            let mut state = file.lock();
            file.check_locks(locks_lost)?;
            self.take_in(&mut state, offset, data);
        }
        self.flush_locked(file).await
    }

    async fn flush_where_much(&self, file: &Arc<File>, unsent: u64) -> Result<(), ClientError> {
        if self.is_over_dirty_limit() {
            return self.flush_file(file).await;
        }
        if unsent >= self.file_dirty_limit_bytes() {
            file.dirtied.notify_one();
            let lock = file.flush_lock.clone().lock_owned().await;
            if file.lock().error.is_some() {
                // Writers of a file that cannot be written back must be told, not kept taking memory.
                return self.ignore_removed(file, self.flush_locked(file).await);
            }
            // The sender only closes. Until then the next write would find the file over its limit still.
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

    /// Whether the writer of a file with so many unsent bytes has to wait.
    fn is_too_much(&self, unsent: u64) -> bool {
        unsent >= self.file_dirty_limit_bytes() || self.is_over_dirty_limit()
    }

    /// Writes a file back while its writer goes on, who is told of a failure later.
    fn flush_behind(&self, file: Arc<File>) {
        let this = self.clone();
        tokio::spawn(async move {
            if let Err(error) = this.flush_file(&file).await {
                file.lock().error = Some(error);
            }
        });
    }

    /// [`Self::write`] by somebody without the privilege to keep set-id bits: they go.
    pub async fn write_unprivileged(&self, ino: InodeId, offset: u64, data: Bytes) -> Result<(), ClientError> {
        self.files.get(ino).lock().touch.drop_privileges = true;
        self.write(ino, offset, data).await
    }

    /// Makes everything written to a file so far known to its shard. An earlier failure is left for [`Self::fsync`].
    pub(crate) async fn settle(&self, ino: InodeId) -> Result<(), ClientError> {
        match self.files.find(ino) {
            Some(file) => self.flush_file(&file).await,
            None => Ok(()),
        }
    }

    /// Makes everything written to a file so far durable, and that it has its name; reports an earlier failure to do so,
    /// once.
    pub async fn fsync(&self, ino: InodeId) -> Result<(), ClientError> {
        let flushed = self.flush(ino).await;
        self.sync_names().await?;
        flushed
    }

    /// Writes everything written to a file so far back, as far as others are concerned: what is small, in a directory that
    /// is delegated, is only put into the log. Reports an earlier failure to do so, once.
    pub async fn flush(&self, ino: InodeId) -> Result<(), ClientError> {
        let Some(file) = self.files.find(ino) else { return Ok(()) };
        let result = self.flush_file(&file).await;
        let earlier = file.lock().error.take();
        result?;
        earlier.map_or(Ok(()), Err)
    }

    /// Writes back every file's dirty bytes, and sends what was done in delegated directories.
    pub async fn sync_all(&self) -> Result<(), ClientError> {
        let flushed = futures::stream::iter(self.files.all()).map(|file| async move { self.flush(file.ino).await });
        let first = flushed.buffer_unordered(FILES_AT_ONCE).fold(Ok(()), async |first, result| first.and(result)).await;
        self.shards.log_all_accesses().await;
        self.tell_accesses().await;
        first.and(self.sync_names().await)
    }

    /// Dirty bytes of all files.
    #[must_use]
    pub fn dirty_bytes(&self) -> u64 {
        self.files.dirty_bytes()
    }

    /// Writes back, for ever, what has been dirty for too long. A shard that does not answer holds up its own files only.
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
        // Where there was no room for it, there may be none yet to write what nobody wants.
        if self.was_removed(&file).await {
            self.files.drop_dirty(file.ino);
        }
        if let Err(error) = self.flush_file(&file).await {
            tracing::warn!(%error, ino = %file.ino, "write-back failed, will be tried again");
            file.lock().error = Some(error);
        }
        self.files.forget(file.ino);
    }

    /// Whether a file that is closed here, and could not be written back before, is gone.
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
            // Removed while its bytes were on their way, or before that: nobody wants them.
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

    /// [`Self::flush_locked`] of those before byte `end`.
    pub(crate) async fn flush_below(&self, file: &Arc<File>, end: u64) -> Result<(), ClientError> {
        // On the heap: most files that are closed have nothing to write back.
        match self.take_dirty(file, end) {
            Some(taken) => Box::pin(self.flush_taken(file, taken)).await,
            None => Ok(()),
        }
    }

    async fn flush_taken(&self, file: &File, mut taken: Taken<'_>) -> Result<(), ClientError> {
        let mut prewritten = taken.prewritten.take();
        let mut attempts = Attempts::new(self.shards.cluster.options().timeout);
        let result = loop {
            match self.write_back(&taken, prewritten.take()).await {
                // Slots were given to other drives while it was written.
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
            Ok(()) => taken.done(),
            // Whoever wrote is told, now or with the next call; trying again for ever would help nobody.
            Err(ClientError::Posix(Errno::Quota)) => {
                tracing::info!(ino = %file.ino, bytes = taken.buffer.bytes(), "not kept: the quota is used up");
                taken.done();
            }
            Err(_) => {}
        }
        result
    }

    async fn write_back(&self, taken: &Taken<'_>, mut prewritten: Option<Prewritten>) -> Result<(), ClientError> {
        let mut attempts = Attempts::new(self.shards.cluster.options().timeout);
        loop {
            match self.write_back_once(taken, prewritten.take()).await {
                // There may be room in a moment.
                Err(error @ ClientError::Posix(Errno::Quota))
                    if self.shards.freed.is_awaited(self.shards.leases.now()) =>
                {
                    attempts.pause(&error).await.map_err(|_| error)?;
                }
                ended => return ended,
            }
        }
    }

    async fn write_back_once(&self, taken: &Taken<'_>, prewritten: Option<Prewritten>) -> Result<(), ClientError> {
        let file = taken.file;
        let map = self.shards.cluster.map().await?;
        let full = usize::from(map.geometry.data) * limits::CHUNK_MAX_BYTES;
        let (reused, parts) = match prewritten {
            Some(prewritten) => {
                let mut rest = (*taken.buffer).clone();
                (prewritten.reuse(file, &mut rest), pack(&rest, full))
            }
            None => (Vec::new(), pack(&taken.buffer, full)),
        };
        let has_stripes = parts.iter().any(|part| matches!(part, Packed::Stripe(_)));
        // Only stripes are of a class, so for what is in none nobody is asked which that is.
        let class = if has_stripes { self.class_of(file).await? } else { LifetimeClass::default() };
        // Where its writer waits, its shard hears of what goes into stripes at once, so of the file before that: while its bytes are
        // on their way.
        let for_shard = !taken.behind && (has_stripes || !reused.is_empty());
        let let_go = async { if for_shard { self.shards.let_go(file.ino).await } else { Ok(()) } };
        let (written, let_go) = tokio::join!(self.write_parts(file.ino, class, parts), let_go);
        let_go?;
        let mut ready = Written::default();
        for part in reused.into_iter().chain(written?) {
            if ready.extents.len() + part.extents.len() > limits::EXTENTS_PER_MESSAGE / 4 {
                self.commit(taken, std::mem::take(&mut ready)).await?;
            }
            ready.extend(part);
        }
        self.commit(taken, ready).await
    }

    async fn commit(&self, taken: &Taken<'_>, ready: Written) -> Result<(), ClientError> {
        if ready.extents.is_empty() {
            return Ok(());
        }
        let size_at_least = ready.extents.iter().map(|extent| extent.range.end()).max().unwrap_or(0);
        let Written { mut extents, receipts, stripes } = ready;
        extents.sort_by_key(|extent| extent.range.offset);
        let (ino, behind, Touch { at, drop_privileges }) = (taken.file.ino, taken.behind, taken.touch);
        let fence = Fence::File { file: taken.file, lost: taken.lost };
        let op = MutateOp::Commit { ino, extents, receipts, size_at_least, touch: at, drop_privileges, behind };
        let reply = self.shards.mutate_within(ino.shard(), &Cred::ROOT, op, Some(fence)).await?;
        stripes.into_iter().for_each(Unnamed::named);
        namespace::expect_attr(reply).map(drop)
    }

    async fn class_of(&self, file: &Arc<File>) -> Result<LifetimeClass, ClientError> {
        if let Some(known) = file.lock().known.any() {
            return Ok(known.class);
        }
        self.lifetime_class(file.ino).await
    }

    /// Maps bytes to other extents that hold the same bytes, where the map still is `expect`: [`Errno::Again`] where it
    /// is not. Returns the attributes after it. `xattr`: name and value of an extended attribute that the file gets with it, unless it has
    /// no room for another name.
    pub async fn exchange(
        &self,
        ino: InodeId,
        expect: Vec<Extent>,
        replace: Written,
        xattr: Option<(Bytes, Bytes)>,
    ) -> Result<Attr, ClientError> {
        let Written { extents, receipts, stripes } = replace;
        let op = MutateOp::Exchange { ino, expect, replace: extents, receipts, xattr };
        let reply = match self.shards.mutate(ino.shard(), &Cred::ROOT, op).await {
            // Slots were given to other drives while it was written: as if the file had changed, it is to be done anew.
            Err(ClientError::NotDurable { .. }) => {
                let attempts = Attempts::new(self.shards.cluster.options().timeout);
                attempts.refresh(&self.shards.cluster).await;
                return Err(Errno::Again.into());
            }
            reply => reply?,
        };
        stripes.into_iter().for_each(Unnamed::named);
        let attr = namespace::expect_attr(reply)?;
        if let Some(file) = self.files.find(ino) {
            file.lock().known.clear();
        }
        Ok(attr)
    }
}

/// Refuses what would go beyond the largest file.
fn check_end(offset: u64, len: usize) -> Result<(), ClientError> {
    match offset.checked_add(len as u64) {
        Some(end) if end <= limits::FILE_SIZE_MAX => Ok(()),
        _ => Err(Errno::TooBig.into()),
    }
}
