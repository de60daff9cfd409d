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
use futures::future::BoxFuture;

pub(crate) use self::merge::MergeQueue;
pub(crate) use self::ranges::RangeWrites;
use crate::ClientError;
use crate::dedup::Author;
use crate::file::{File, FileState, Touch};
use crate::filesystem::Filesystem;
use crate::grants::Admission;
use crate::write_back::FILES_AT_ONCE;

/// The file of a write, and its origin. An inode converts to a privileged writer with no id and no author.
#[derive(Clone, Copy, Debug)]
pub struct Writer {
    pub ino: InodeId,
    /// Tells a node's writers of one file apart, as a file handle does. Only used to predict their next writes.
    pub id: u64,
    /// Whether the write clears the set-id bits.
    pub unprivileged: bool,
    /// Deduplication by user leaves out data that has no author.
    pub author: Option<Author>,
}

impl From<InodeId> for Writer {
    fn from(ino: InodeId) -> Self {
        Self { ino, id: 0, unprivileged: false, author: None }
    }
}

/// Returns the offset of a write if a lease allows it.
type Place<'a> = dyn Fn(&mut FileState) -> Option<u64> + Sync + 'a;

/// A write that has its space.
struct Write {
    file: Arc<File>,
    /// The file's count of lost locks when the write began.
    locks_lost: u64,
    writer: Writer,
    data: Bytes,
    appends: bool,
    admission: Admission,
}

impl Write {
    fn place(&self, state: &mut FileState, place: &Place<'_>) -> Result<Option<u64>, ClientError> {
        let Some(offset) = place(state) else { return Ok(None) };
        self.file.check_locks(self.locks_lost)?;
        check_end(offset, self.data.len()).map(|()| Some(offset))
    }
}

impl Filesystem {
    /// Writes data. It is durable after [`Self::fsync`] or, for a file outside the mirror, after the following close.
    /// Waits if too much is dirty already. Without a lease or a grant of space, writes through and returns once every node
    /// can see the data.
    pub async fn write(&self, writer: impl Into<Writer>, offset: u64, data: Bytes) -> Result<(), ClientError> {
        let writer @ Writer { ino, .. } = writer.into();
        check_end(offset, data.len())?;
        let range = ByteRange::new(offset, data.len() as u64);
        let write = self.begin_write(writer, offset, data).await?;
        for asks in [false, true] {
            if asks {
                Box::pin(self.want_to_write(&write.file, writer.id, range)).await?;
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
            if self.write_under_lease(&write, &place).await?.is_some() {
                return Ok(());
            }
        }
        self.write_through(&write, &|_| Some(offset)).await.map(drop)
    }

    /// Appends data at the end of the file, wherever other nodes have moved it. Returns the offset of the data.
    pub async fn append(&self, writer: impl Into<Writer>, data: Bytes) -> Result<u64, ClientError> {
        let writer @ Writer { ino, .. } = writer.into();
        let size = self.seen(ino).map_or(limits::INLINE_MAX as u64, |attr| attr.size);
        let write = Write { appends: true, ..self.begin_write(writer, size, data).await? };
        let mut attempts = self.shards.cluster.retry_budget();
        // Under the exclusive lease no other client can have moved the end.
        let end = |state: &mut FileState| {
            let attr = self.writes_behind(ino).then(|| self.shards.leases.attr(ino)).flatten()?;
            (!state.is_writing_through).then(|| state.local_size(attr.size))
        };
        loop {
            if let Some(at) = self.write_under_lease(&write, &end).await? {
                return Ok(at);
            }
            if write.file.lock().is_writing_through {
                // The end of the file depends on the outcome of that write.
                drop(write.file.flush_lock.lock().await);
                continue;
            }
            self.want_exclusive(ino, true).await?;
            if self.shards.leases.mode(ino) != Some(LeaseMode::Exclusive) {
                attempts.pause("another node appends to the file").await?;
            }
        }
    }

    /// Requests the exclusive lease, which allows write-back. The shard may refuse.
    async fn want_exclusive(&self, ino: InodeId, must: bool) -> Result<(), ClientError> {
        self.shards.read(ino.shard(), &Cred::ROOT, ReadOp::Exclusive { ino, must }).await.map(drop)
    }

    /// Obtains space for a write at about `offset`.
    async fn begin_write(&self, writer: Writer, offset: u64, data: Bytes) -> Result<Write, ClientError> {
        let ino = writer.ino;
        let file = self.files.get(ino);
        let locks_lost = file.times_lost();
        self.shards.announce_writer(ino).await?;
        self.space.admit_write(ino, data.len()).await?;
        let admission = self.write_back.admit(&file, ByteRange::new(offset, data.len() as u64)).await?;
        file.until_merged().await;
        Ok(Write { file, locks_lost, writer, data, appends: false, admission })
    }

    /// Writes at the offset that `place` returns, if it does, and returns that. A later revocation flushes the data.
    async fn write_under_lease(&self, write: &Write, place: &Place<'_>) -> Result<Option<u64>, ClientError> {
        let Write { file, data, .. } = write;
        self.shards.check_handle_of(file.ino)?;
        let buffered = {
            let mut state = file.lock();
            // New data must not share the conflicts of data that is being replayed.
            if write.admission == Admission::Granted && state.replays_since_ms().is_none() {
                let Some(offset) = write.place(&mut state, place)? else { return Ok(None) };
                if state.error.as_ref().is_some_and(|error| state.is_over_limit(error)) {
                    return state.error.take().map_or(Ok(None), Err);
                }
                state.touch.drop_privileges |= write.writer.unprivileged;
                let data = (write.writer.author, data.clone());
                Some((offset, self.write_back.buffer_write((file.ino, &mut state), (offset, write.appends), data)))
            } else {
                None
            }
        };
        let Some((offset, unsent)) = buffered else { return self.write_through(write, place).await };
        self.write_back.flush_if_over_limit(file, unsent).await.map(|()| Some(offset))
    }

    /// [`Self::write_under_lease`] that commits the data, so that every node can see it on return.
    fn write_through<'a>(
        &'a self,
        write: &'a Write,
        place: &'a Place<'a>,
    ) -> BoxFuture<'a, Result<Option<u64>, ClientError>> {
        Box::pin(async move {
            let (drop_privileges, appended_from) = (write.writer.unprivileged, write.appends.then_some(0));
            let (mut at, touch) = (None, Touch { drop_privileges, appended_from, ..Touch::by(write.writer.author) });
            let mut data = |state: &mut FileState| {
                at = write.place(state, place)?;
                Ok(Vec::from_iter(at.map(|offset| (offset, write.data.clone()))))
            };
            self.write_back.write_through(&write.file, (write.admission, touch), &mut data).await?;
            Ok(at)
        })
    }

    /// Handles `close` of a written file. Flushes it, unless it qualifies for write-back after close,
    /// which starts at [`Self::release`]. Reports an earlier loss, once.
    pub async fn close(&self, ino: InodeId) -> Result<(), ClientError> {
        let Some(file) = self.files.find(ino).filter(|file| !file.lock().is_settled()) else { return Ok(()) };
        self.until_merged(ino).await;
        let (follows, mut flushed) = (self.write_back.may_write_after_close(&file), Ok(()));
        if follows {
            self.write_back.wait_for_close_queue().await;
        } else {
            flushed = self.write_back.flush_at_close(&file).await;
        }
        let mut state = file.lock();
        state.closed_dirty |= follows;
        flushed.and(state.error.take().map_or(Ok(()), Err))
    }

    /// Makes a file's data and its directory entry durable. Reports an earlier loss, once.
    pub async fn fsync(&self, ino: InodeId) -> Result<(), ClientError> {
        let flushed = self.flush(ino).await;
        self.sync_names().await?;
        flushed
    }

    /// Flushes everything written to a file so far, so that other clients will see it. Small data in a delegated
    /// directory only goes into the operation log. Reports an earlier loss, once.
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
        // The listener has passed the earlier ones on.
        let _ = self.files.losses.take_latest();
        let flushed = futures::stream::iter(self.files.all()).map(|file| async move { self.flush(file.ino).await });
        let first = flushed.buffer_unordered(FILES_AT_ONCE).fold(Ok(()), async |first, result| first.and(result)).await;
        self.shards.log_all_accesses().await;
        self.send_accesses().await;
        let synced = first.and(self.sync_names().await);
        self.dedup.send_now().await;
        synced.and(self.files.losses.take_latest())
    }

    /// [`Self::sync_all`] on behalf of a caller that is not the writer. The error of a file that is still open is
    /// reported, and is also kept for the writer's own `fsync` or `close`.
    pub async fn sync_for_others(&self) -> Result<(), ClientError> {
        self.sync_keeping_errors(true).await.and(self.files.losses.take_latest())
    }

    /// [`Self::sync_for_others`] that succeeds once nothing is left to store. It leaves the losses at a quota, and
    /// all that a [listener](Self::on_loss) has got, to their writers.
    pub async fn sync_within_limits(&self) -> Result<(), ClientError> {
        self.sync_keeping_errors(false).await
    }

    async fn sync_keeping_errors(&self, reports_limits: bool) -> Result<(), ClientError> {
        let flushed = futures::stream::iter(self.files.all()).map(|file| async move {
            file.until_merged().await;
            let result = self.write_back.flush_file(&file).await;
            let mut state = file.lock();
            let error = if state.opens > 0 { state.error.clone() } else { state.error.take() }.or(result.err());
            error.filter(|error| reports_limits || !state.is_over_limit(error)).map_or(Ok(()), Err)
        });
        let first = flushed.buffer_unordered(FILES_AT_ONCE).fold(Ok(()), async |first, result| first.and(result)).await;
        let synced = first.and(self.sync_names().await);
        self.dedup.send_now().await;
        synced
    }

    /// Dirty bytes of all files.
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
