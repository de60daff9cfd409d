//! Takes data into the buffers, and makes writers wait while too much of it is dirty.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use forebay_types::{ByteRange, InodeId, LeaseMode};
use tokio::time::Instant;

use super::flush_batch::ranges_of;
use super::{FLUSH_AT_BYTES, Padding, TO_END, WriteBack};
use crate::ClientError;
use crate::dedup::{Author, Authors};
use crate::file::{File, FileState, Touch, wall_clock};
use crate::journal::WriteEntry;

/// A writer waits while its file has 1/`FILE_PART_OF_DIRTY_LIMIT` of the node's dirty limit unsent, clamped to the
/// bounds below.
const FILE_PART_OF_DIRTY_LIMIT: u64 = 8;

const FILE_DIRTY_LIMIT_BYTES: (u64, u64) = (32 << 20, 128 << 20);

impl WriteBack {
    /// [`Self::buffer_data`] for mapped pages, with what they held before the stores.
    pub(crate) fn buffer_pages(
        &self,
        (ino, state): (InodeId, &mut FileState),
        offset: u64,
        (before, after): (&[u8], Bytes),
    ) -> u64 {
        let mut padding = Padding::unchanged(offset, before, &after);
        // Bytes that are buffered already remain what they are.
        let buffered = state.unstored(ByteRange::new(offset, after.len() as u64));
        ranges_of(&buffered).for_each(|range| padding.keep_common(&state.padding, range));
        self.buffer_padded((ino, state), (offset, false), (None, after), padding)
    }

    /// [`Self::buffer_write`] for data that is no append.
    pub(crate) fn buffer_data(
        &self,
        file: (InodeId, &mut FileState),
        offset: u64,
        data: (Option<Author>, Bytes),
    ) -> u64 {
        self.buffer_write(file, (offset, false), data)
    }

    /// Buffers data, and returns the memory used by the file's unsent data.
    pub(crate) fn buffer_write(
        &self,
        file: (InodeId, &mut FileState),
        at: (u64, bool),
        data: (Option<Author>, Bytes),
    ) -> u64 {
        self.buffer_padded(file, at, data, Padding::default())
    }

    /// [`Self::buffer_write`] for data with [padding](FileState::padding).
    pub(crate) fn buffer_padded(
        &self,
        (ino, state): (InodeId, &mut FileState),
        (offset, appends): (u64, bool),
        (author, mut data): (Option<Author>, Bytes),
        padding: Padding,
    ) -> u64 {
        let before = state.dirty.bytes();
        state.unleased_since_ms = state.replays_since_ms();
        let range = ByteRange::new(offset, data.len() as u64);
        state.padding.keep_common(&padding, range);
        state.padding.add_from(&padding, range);
        state.touch = state.touch.with_write(range, appends);
        state.touch.at = Some(wall_clock());
        let Touch { at, drop_privileges, .. } = state.touch;
        let has_range_lease = state.ranges.may_be_dirty() && self.shards.leases.mode(ino) != Some(LeaseMode::Exclusive);
        let entry = WriteEntry { ino, offset, at, drop_privileges, appends, has_range_lease, padding, request: None };
        state.journaled.add(&self.shards.leases.recorder, entry, &mut data);
        state.dirty.write(offset, data);
        state.touch.authors = state.touch.authors.and(author.map_or(Authors::Unknown, Authors::One));
        let after = state.dirty.bytes();
        state.dirty_since.get_or_insert_with(Instant::now);
        self.files.add_dirty(after);
        self.files.sub_dirty(before);
        state.unsent_bytes()
    }

    /// Starts a write-back once a file has enough `unsent` bytes, and waits for it if there are too many.
    pub(crate) async fn flush_if_over_limit(&self, file: &Arc<File>, unsent: u64) -> Result<(), ClientError> {
        if self.is_over_dirty_limit() {
            return self.flush_file(file).await;
        }
        if unsent >= self.file_dirty_limit_bytes() {
            file.dirtied.notify_one();
            let lock = file.flush_lock.clone().lock_owned().await;
            if file.lock().write_back_fails {
                // If write-back keeps failing, report the error to the writer instead of buffering more.
                return self.ignore_removed(file, self.flush_locked(file, TO_END).await);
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
    pub(super) fn file_dirty_limit_bytes(&self) -> u64 {
        let (least, most) = FILE_DIRTY_LIMIT_BYTES;
        (self.shards.cluster.options().dirty_limit_bytes / FILE_PART_OF_DIRTY_LIMIT).clamp(least, most)
    }

    fn is_over_dirty_limit(&self) -> bool {
        self.files.dirty_bytes() + self.files.overhead_bytes.load(Relaxed)
            > self.shards.cluster.options().dirty_limit_bytes
    }

    /// Whether the writer of a file with `unsent` bytes has to wait.
    pub(crate) fn must_throttle(&self, unsent: u64) -> bool {
        unsent >= self.file_dirty_limit_bytes() || self.is_over_dirty_limit()
    }

    /// Flushes a file that has no lease, in the background.
    pub(crate) fn flush_behind(&self, file: Arc<File>) {
        let this = self.clone();
        tokio::spawn(async move {
            let since_ms = this.shards.leases.unprotected_since_ms(file.ino.shard());
            if this.flush_file(&file).await.is_err() {
                this.files.replay_dirty(file.ino, since_ms);
            }
        });
    }
}
