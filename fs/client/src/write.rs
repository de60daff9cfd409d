//! The calls that write to a file and make it durable. Data goes into the file's buffer under a lease, and
//! [`crate::write_back`] takes it from there.

mod merge;
mod pages;
mod ranges;

use std::sync::Arc;

use bytes::Bytes;
use forebay_types::{ByteRange, Cred, Errno, InodeId, LeaseMode, limits};
use forebay_wire::meta::ReadOp;
use futures::StreamExt;

pub(crate) use self::merge::MergeQueue;
pub(crate) use self::ranges::RangeWrites;
use crate::ClientError;
use crate::cluster::RetryBudget;
use crate::dedup::Author;
use crate::file::{File, FileState};
use crate::filesystem::Filesystem;
use crate::write_back::{FILES_AT_ONCE, TO_END};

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
                return self.write_back.flush_if_over_limit(&file, dirty).await;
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
                self.write_back.flush_if_over_limit(&file, dirty).await?;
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
        Ok(Some(self.write_back.buffer_data(&mut state, offset, (author, data.clone()))))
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
            self.write_back.buffer_data(&mut state, offset, data);
        }
        file.reported(self.write_back.flush_locked(file, TO_END).await)
    }

    /// [`Self::write`] for an unprivileged caller, which clears the set-id bits.
    pub async fn write_unprivileged(&self, ino: InodeId, offset: u64, data: Bytes) -> Result<(), ClientError> {
        self.write_as(Writer { id: 0, unprivileged: true }, ino, offset, data).await
    }

    /// Handles `close` of a written file. Calls [`Self::flush`] unless the file qualifies for write-back after close,
    /// which starts at [`Self::release`]. Reports an earlier write-back error, once.
    pub async fn close(&self, ino: InodeId) -> Result<(), ClientError> {
        self.until_merged(ino).await;
        if !self.write_back.may_write_after_close(ino) {
            return self.flush(ino).await;
        }
        self.write_back.wait_for_close_queue().await;
        let earlier = self.files.find(ino).and_then(|file| {
            let mut state = file.lock();
            state.closed_dirty = true;
            state.error.take()
        });
        earlier.map_or(Ok(()), Err)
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
        let result = self.write_back.flush_file(&file).await;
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
            let result = self.write_back.flush_file(&file).await;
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
}

/// Rejects a write that would exceed the maximum file size.
fn check_end(offset: u64, len: usize) -> Result<(), ClientError> {
    match offset.checked_add(len as u64) {
        Some(end) if end <= limits::FILE_SIZE_MAX => Ok(()),
        _ => Err(Errno::TooBig.into()),
    }
}
