//! Write-back after `close`.
//!
//! Closing a small file in a delegated directory returns at once and queues the file. A few writer tasks each take as
//! many queued files as fit into a stripe, so the faster files are closed, the more of them [share
//! one](super::shared_stripe). As on a local filesystem, the data is durable only after `fsync`. Other clients still see it,
//! because it is flushed before they get access to the file.
//!
//! A file with earlier contents is not queued. The log could get ahead of its data, and a crash would then leave a closed file
//! emptied. Its `close` puts the commit into the log, and waits only for the drives, if the data needs them.
//!
//! An application that has moved on cannot be given an error, so the data has its space [granted](crate::grants). After
//! a write-back has failed all the same, `close` waits for its flush for a while.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use forebay_cache::DelegationCache;
use forebay_types::{Errno, InodeId, LeaseMode, limits};
use forebay_wire::meta::SetAttr;
use futures::StreamExt;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{TO_END, WriteBack};
use crate::ClientError;
use crate::file::File;

/// Less data is cheaper to store in the directory's operation log than in a stripe, however many files share that.
const MIN_BYTES: u64 = 1 << 10;
/// `close` waits for a file with more dirty data. An owner can thus exceed a quota by at most this much per queued
/// file.
const MAX_BYTES: u64 = 1 << 20;
/// At most 1/`DIRTY_LIMIT_DIVISOR` of the dirty limit may be pending after `close`.
const DIRTY_LIMIT_DIVISOR: u64 = 4;
/// Above half of that amount, `close` waits for it to drop, but no longer than this without progress.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of writer tasks, each with one stripe in flight.
const WRITERS: usize = 8;
/// Number of files that a writer flushes concurrently when they share no stripe.
const ALONE_AT_ONCE: usize = 16;
/// A file with more dirty data starts a stripe at once. A smaller one alone would be spread over all chunks of its
/// stripe, and each of them would cost its readers a request.
const ALONE_BYTES: u64 = 256 << 10;
/// The same if a rename is likely to wait for the file. Less data needs no stripe.
const ENOUGH_BYTES: u64 = limits::INLINE_MAX as u64;
/// A batch starts once this much is queued, also while others are being written. A stripe costs a request and a flush on
/// each of its drives however little it holds.
const CONCURRENT_BATCH_BYTES: u64 = 1 << 20;
/// Files wait no longer than this for others to share a stripe with.
const BATCH_WINDOW: Duration = Duration::from_millis(100);
/// How long `close` waits for its flush again after a write-back failed.
const WAIT_AFTER_FAILURE: Duration = Duration::from_secs(30);
/// After a rename has waited for a file's data, more such renames are expected for this long.
const RENAMES_EXPECTED_FOR: Duration = Duration::from_secs(10);

/// A closed file, with its dirty byte count at the time.
struct ClosedFile {
    file: Arc<File>,
    bytes: u64,
    since: Instant,
    is_urgent: bool,
}

#[derive(Default)]
struct Waiting {
    files: VecDeque<ClosedFile>,
    /// The number of queued files that start a stripe at once.
    large: usize,
    /// Bytes of all queued files and of those being written.
    bytes: u64,
    /// The part of `bytes` that is being written.
    in_flight_bytes: u64,
    writers: usize,
    /// One writer is waiting for more files.
    gathers: bool,
    /// When a rename last waited for a closed file's data.
    renamed: Option<Instant>,
}

impl Waiting {
    fn has_enough(&self) -> bool {
        self.large > 0 && self.in_flight_bytes == 0
            || self.bytes - self.in_flight_bytes >= CONCURRENT_BATCH_BYTES
            || self.files.len() >= limits::FILES_PER_COMMIT
    }

    fn pop(&mut self) -> Option<ClosedFile> {
        let next = self.files.pop_front()?;
        self.large -= usize::from(next.is_urgent);
        Some(next)
    }
}

/// A batch of files, to be written into one stripe or concurrently.
#[derive(Default)]
struct WriteGroup {
    files: Vec<Arc<File>>,
    bytes: u64,
}

/// What a writer does next.
enum Task {
    Write(WriteGroup),
    /// Little is queued and more may come, so check again at this time.
    Gather(Instant),
    End,
}

/// The queue of closed files that wait for write-back.
#[derive(Default)]
pub(crate) struct CloseQueue {
    waiting: Mutex<Waiting>,
    /// Signals that a batch has finished.
    news: watch::Sender<()>,
}

impl CloseQueue {
    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Bytes queued or being written.
    fn bytes(&self) -> u64 {
        self.lock().bytes
    }

    /// Queues a file. Returns whether to start another writer, which runs until [`Self::next`] ends it.
    fn add(&self, file: Arc<File>) -> bool {
        let (bytes, since) = (file.lock().dirty.bytes(), Instant::now());
        let is_urgent = bytes > ALONE_BYTES || self.expects_rename(bytes);
        let mut waiting = self.lock();
        waiting.files.push_back(ClosedFile { file, bytes, since, is_urgent });
        waiting.large += usize::from(is_urgent);
        waiting.bytes += bytes;
        // The batch in flight may be stalled, so another writer has to watch the time for this file.
        let needs_timer = bytes > ENOUGH_BYTES && !waiting.gathers;
        let begins = waiting.writers == 0 || waiting.writers < WRITERS && (waiting.has_enough() || needs_timer);
        waiting.writers += usize::from(begins);
        begins
    }

    /// A writer's next task after `last`. A batch has files of one shard, and fits into a stripe unless it is a single
    /// file.
    fn next(&self, last: &WriteGroup, stripe_bytes: u64) -> Task {
        let mut waiting = self.lock();
        waiting.bytes -= last.bytes;
        waiting.in_flight_bytes -= last.bytes;
        self.news.send_replace(());
        let due = waiting.files.front().map(|first| first.since + BATCH_WINDOW);
        if let Some(due) = due.filter(|due| !waiting.has_enough() && !waiting.gathers && *due > Instant::now()) {
            waiting.gathers = true;
            return Task::Gather(due);
        }
        let is_seen_to = waiting.gathers && !waiting.has_enough();
        let first = if is_seen_to { None } else { waiting.pop() };
        let Some(first) = first else {
            waiting.writers -= 1;
            return Task::End;
        };
        let (shard, mut next) = (first.file.ino.shard(), WriteGroup { files: vec![first.file], bytes: first.bytes });
        let mut others = Vec::new();
        while next.bytes + MIN_BYTES < stripe_bytes && next.files.len() < limits::FILES_PER_COMMIT {
            let Some(closed) = waiting.pop() else { break };
            let is_new = !next.files.iter().any(|one| Arc::ptr_eq(one, &closed.file));
            if closed.file.ino.shard() == shard && next.bytes + closed.bytes <= stripe_bytes && is_new {
                next.bytes += closed.bytes;
                next.files.push(closed.file);
            } else {
                others.push(closed);
            }
        }
        for closed in others.into_iter().rev() {
            waiting.large += usize::from(closed.is_urgent);
            waiting.files.push_front(closed);
        }
        waiting.in_flight_bytes += next.bytes;
        Task::Write(next)
    }

    /// Records that the writer has stopped waiting for more files.
    fn gathered(&self) {
        self.lock().gathers = false;
    }

    /// Whether a closed file with this many dirty bytes is likely to make a rename wait for drives.
    fn expects_rename(&self, dirty: u64) -> bool {
        dirty > ENOUGH_BYTES && self.lock().renamed.is_some_and(|at| at.elapsed() < RENAMES_EXPECTED_FOR)
    }
}

impl WriteBack {
    /// Throttles an application that outruns the drives. Waiting for the queue costs less than flushing each file alone.
    pub(crate) async fn wait_for_close_queue(&self) {
        let mut news = self.files.close_queue.news.subscribe();
        while self.files.close_queue.bytes() > self.max_queued_bytes() / 2
            && tokio::time::timeout(TIMEOUT, news.changed()).await.is_ok()
        {}
    }

    /// The least data of a closed file that goes into a stripe.
    pub(super) fn least_stripe_bytes(&self) -> u64 {
        if self.stripes.is_encrypted() { 1 } else { MIN_BYTES }
    }

    fn max_queued_bytes(&self) -> u64 {
        (self.shards.cluster.options().dirty_limit_bytes / DIRTY_LIMIT_DIVISOR).min(limits::UNHEARD_BYTES)
    }

    /// Whether a file's dirty data may be written back after `close`.
    pub(crate) fn may_write_after_close(&self, file: &File) -> bool {
        self.may_log_stripes(file, DelegationCache::is_new)
    }

    /// Flushes a file that is being closed, into the operation log if it may.
    pub(crate) async fn flush_at_close(&self, file: &Arc<File>) -> Result<(), ClientError> {
        let _one_at_a_time = file.flush_lock.lock().await;
        let may_log = self.may_log_stripes(file, DelegationCache::has_full_file);
        let Some(mut flush_batch) = self.take_dirty(file, TO_END) else { return Ok(()) };
        flush_batch.behind |= may_log && file.lock().padding.is_empty();
        self.ignore_removed(file, self.flush_taken(file, flush_batch).await)
    }

    /// Whether the commit of a file's dirty data may wait in the log, and the file is one that `is_of_kind`.
    fn may_log_stripes(&self, file: &File, is_of_kind: fn(&DelegationCache, InodeId) -> bool) -> bool {
        let (ino, options) = (file.ino, self.shards.cluster.options());
        let dirty = file.lock().dirty.bytes();
        let unacked_bytes =
            |log: &DelegationCache| (is_of_kind(log, ino) && log.may_grow(ino)).then(|| log.unacked_bytes());
        // Smaller data goes into the operation log, which needs no wait.
        options.delegate
            && (self.least_stripe_bytes()..=MAX_BYTES).contains(&dirty)
            && self
                .shards
                .leases
                .delegations
                .look(unacked_bytes)
                .is_some_and(|bytes| bytes + self.files.close_queue.bytes() <= self.max_queued_bytes())
            && self.files.dirty_bytes() <= options.dirty_limit_bytes
            && !self.files.has_failed_behind(WAIT_AFTER_FAILURE)
            && self.shards.leases.mode(ino) == Some(LeaseMode::Exclusive)
    }

    /// Returns a guard if a file's data may stay dirty while its attributes are set, as archivers do before `close`.
    /// The guard blocks flushes. The caller must ensure that the later commit does not overwrite a time that it sets.
    pub(crate) async fn bytes_may_stay<'f>(
        &self,
        file: &'f File,
        set: &SetAttr,
    ) -> Option<tokio::sync::MutexGuard<'f, ()>> {
        // Committing an unprivileged write clears the set-id bits, which must not affect a mode that was set
        // afterwards.
        let may = || {
            self.may_log_stripes(file, DelegationCache::has_full_file)
                && !(file.lock().touch.drop_privileges && set.mode.is_some())
        };
        if !may() {
            return None;
        }
        let none_go_out = file.flush_lock.lock().await;
        may().then_some(none_go_out)
    }

    /// Before a closed file's attributes are set, waits for its queued data if a rename is likely to follow. Copying
    /// tools set the time and then rename. The kernel locks the directory during a rename, so a wait there stops all
    /// their other transfers. Here they wait side by side, and their files share stripes.
    pub(crate) async fn wait_ahead_of_rename(&self, file: &File) {
        let (queue, dirty) = (&self.files.close_queue, file.lock().dirty.bytes());
        if !queue.expects_rename(dirty) {
            return;
        }
        let is_queued = || {
            let state = file.lock();
            state.opens == 0 && !state.write_back_fails && !state.is_clean()
        };
        let (mut news, until) = (queue.news.subscribe(), Instant::now() + TIMEOUT);
        while is_queued() && Instant::now() < until && tokio::time::timeout_at(until, news.changed()).await.is_ok() {}
    }

    /// Queues a closed file for write-back.
    pub(crate) fn queue_after_close(&self, file: Arc<File>) {
        if self.files.close_queue.add(file) {
            tokio::spawn(self.clone().drain_close_queue());
        }
    }

    async fn drain_close_queue(self) {
        let this = &self;
        let mut next = WriteGroup::default();
        loop {
            let chunks = this.shards.cluster.known_map().map_or(1, |map| u64::from(map.geometry.data));
            next = match this.files.close_queue.next(&next, chunks * limits::CHUNK_MAX_BYTES as u64) {
                Task::Write(next) => next,
                Task::Gather(until) => {
                    // No event signals that no more files will be closed, so wait on a timer. Another writer starts
                    // once enough are queued, and a caller that needs one of them sooner flushes it itself.
                    tokio::time::sleep_until(until).await;
                    this.files.close_queue.gathered();
                    next = WriteGroup::default();
                    continue;
                }
                Task::End => return,
            };
            if next.files.len() > 1
                && let Err(error) = this.write_into_shared_stripe(&next.files).await
            {
                tracing::debug!(files = next.files.len(), %error, "cannot write the files into a shared stripe");
            }
            // Flush the files that are still dirty one by one.
            let alone = |file: Arc<File>| async move {
                if let Err(error) = this.flush_file(&file).await {
                    this.handle_write_back_failure(&file, &error);
                }
                this.files.forget(file.ino);
            };
            futures::stream::iter(std::mem::take(&mut next.files)).for_each_concurrent(ALONE_AT_ONCE, alone).await;
        }
    }

    /// Handles a failed write-back. The data stays dirty for the timer to retry.
    fn handle_write_back_failure(&self, file: &File, error: &ClientError) {
        let ino = file.ino;
        if matches!(error, ClientError::Posix(Errno::NoEntry)) {
            // The file was removed before the kernel reported its last close.
            tracing::debug!(%ino, "a closed file was removed before its write-back");
        } else {
            tracing::warn!(%ino, %error, "write-back of a closed file is still pending");
            self.files.note_failure_behind();
        }
    }

    /// Flushes a closed file before it is renamed. Applications that replace a file by rename rely on either the old or
    /// the new version being complete.
    pub(crate) async fn settle_closed(&self, ino: InodeId) -> Result<(), ClientError> {
        let is_closed = |file: &Arc<File>| {
            let state = file.lock();
            (state.opens == 0 || state.closed_dirty) && !state.is_clean()
        };
        if !self.files.find(ino).as_ref().is_some_and(is_closed) {
            return Ok(());
        }
        self.files.close_queue.lock().renamed = Some(Instant::now());
        self.settle(ino).await
    }
}

#[cfg(test)]
#[path = "close_queue_tests.rs"]
mod tests;
