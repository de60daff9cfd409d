//! Caches a drive's index in the host's key-value store, one row per full segment.
//!
//! A row's key is the drive's UUID followed by the big-endian segment number. A dedicated thread writes rows one at a
//! time, without a flush, so no request waits for them. A lost row only slows down the next open.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use std::{io, mem};

use forebay_drive::{IndexRow, Superblock};
use forebay_env::{Batch, Durability, Key, Kv, KvError};
use forebay_types::Uuid;

use super::device::Waker;

/// Pause between rows. A row is up to a few hundred KiB, and a flush in the same store waits for all earlier writes, so
/// rows are limited to a few MiB/s. Segments of 256 MiB fill more slowly than this.
const PAUSE: Duration = Duration::from_millis(10);
/// Number of rows deleted per batch.
const DELETE_BATCH: usize = 4096;

/// The rows of one drive.
#[derive(Clone)]
pub(super) struct Rows {
    store: Arc<dyn Kv>,
    drive: Uuid,
}

fn key(drive: Uuid, segment: u32) -> Key {
    let mut key = Key::from(&drive.0);
    key.extend_from_slice_copy(&segment.to_be_bytes());
    key
}

/// Removes all rows of a drive that will not be opened with this store again.
///
/// # Errors
/// The store failed. Leftover rows waste space but are harmless.
pub fn forget_rows(store: &dyn Kv, superblock: &Superblock) -> Result<(), KvError> {
    let segments: Vec<u32> = (0..superblock.layout.segments).collect();
    for some in segments.chunks(DELETE_BATCH) {
        let mut batch = Batch::default();
        some.iter().for_each(|segment| batch.delete(key(superblock.drive, *segment)));
        store.write(batch, Durability::Buffered)?;
    }
    Ok(())
}

impl Rows {
    pub(super) fn new(store: Arc<dyn Kv>, drive: Uuid) -> Self {
        Self { store, drive }
    }

    /// Returns a segment's row, or `None` if it is missing or the store fails.
    pub(super) fn get(&self, segment: u32) -> Option<Vec<u8>> {
        self.store.get(&key(self.drive, segment)).unwrap_or_else(|error| {
            tracing::debug!(drive = %self.drive, segment, %error, "no index row, scanning the segment");
            None
        })
    }

    pub(super) fn put(&self, row: IndexRow) {
        let mut batch = Batch::default();
        batch.put(key(self.drive, row.segment), row.bytes);
        if let Err(error) = self.store.write(batch, Durability::Buffered) {
            tracing::debug!(drive = %self.drive, %error, "cannot save an index row; the segment will be scanned at the next start");
        }
    }
}

/// Writes rows on a background thread, one at a time.
pub(super) struct RowWriter {
    /// Set to `None` to stop the thread.
    rows: Option<SyncSender<IndexRow>>,
    is_busy: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl RowWriter {
    /// Starts the thread. It calls `wake` whenever it is ready for another row.
    pub(super) fn start(rows: Rows, wake: Waker) -> io::Result<Self> {
        let (to, todo) = sync_channel(1);
        let is_busy = Arc::new(AtomicBool::new(false));
        let busy = Arc::clone(&is_busy);
        let run = move || write_all(&rows, &todo, &busy, &wake);
        let thread = thread::Builder::new().name("drive-rows".into()).spawn(run)?;
        Ok(Self { rows: Some(to), is_busy, thread: Some(thread) })
    }

    pub(super) fn has_time(&self) -> bool {
        !self.is_busy.load(Ordering::Acquire)
    }

    /// Queues a row. Call this only when `has_time` is true.
    pub(super) fn write(&self, row: IndexRow) {
        self.is_busy.store(true, Ordering::Release);
        // This fails only if the thread has ended, and losing a row is harmless.
        let _ = self.rows.as_ref().map(|rows| rows.try_send(row));
    }
}

fn write_all(rows: &Rows, todo: &Receiver<IndexRow>, busy: &AtomicBool, wake: &Waker) {
    while let Ok(row) = todo.recv() {
        rows.put(row);
        // This sleep is the rate limit; there is no event to wait for.
        thread::sleep(PAUSE);
        busy.store(false, Ordering::Release);
        wake();
    }
}

impl Drop for RowWriter {
    /// Joins the thread, so that it no longer holds the store.
    fn drop(&mut self) {
        drop(mem::take(&mut self.rows));
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("a drive's index row writer panicked");
        }
    }
}
