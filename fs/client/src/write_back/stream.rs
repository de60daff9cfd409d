//! Background write-back of a file, with each commit overlapped with the next stripes.
//!
//! A file has one flush at a time. To keep the drives busy while a flush commits, the same task *prewrites* the
//! sequential dirty data that follows: it puts that data into stripes but leaves it in the dirty buffer. The next
//! flush, whatever its cause, commits those stripes if the data is still the same, and otherwise discards them and
//! writes again. So prewriting changes nothing that fsync, truncate, a read or a lost lease depends on.

use std::sync::Arc;

use forebay_cache::WriteBuffer;
use forebay_types::{ByteRange, InodeId, LifetimeClass, limits};
use forebay_wire::chunk::CHUNKS_PER_BATCH;
use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::WriteBack;
use super::run_bounded::task_result;
use super::stripes::BATCHES_AT_ONCE;
use super::{FLUSH_AT_BYTES, Written};
use crate::ClientError;
use crate::dedup::{Author, block_start};
use crate::file::{File, FileState};

/// Dirty data that is already in stripes, none of which is committed.
pub(crate) struct Prewritten {
    batches: Vec<Batch>,
    /// The end of the last batch in the file.
    end: u64,
    /// The file's class, kept so that the next round need not ask the shard.
    class: Option<LifetimeClass>,
}

/// Contiguous data as it was when it was sent, and its stripes.
struct Batch {
    data: WriteBuffer,
    stripes: Vec<Written>,
}

impl Prewritten {
    /// Returns the stripes whose data `buffer` still has, and removes that data from it. The others are abandoned.
    pub(super) fn reuse(self, file: &File, buffer: &mut WriteBuffer) -> Vec<Written> {
        let mut reused = Vec::new();
        for Batch { data, stripes } in self.batches {
            if buffer.holds(&data) {
                buffer.remove(ByteRange::between(data.end() - data.bytes(), data.end()));
                reused.extend(stripes);
            } else {
                file.lock().overwrites = true;
            }
        }
        reused
    }
}

/// The next `bytes` of dirty data from offset `from` on, if they are contiguous and worth prewriting.
fn next_batch(state: &FileState, from: u64, bytes: u64) -> Option<WriteBuffer> {
    if state.overwrites { None } else { state.dirty.contiguous(from, bytes) }
}

impl WriteBack {
    /// Writes a file back in a task of its own, for as long as much is dirty and no other task waits for the flush
    /// lock. The returned channel closes when the first data is in flight.
    pub(super) fn start_write_back(&self, file: Arc<File>, mut lock: OwnedMutexGuard<()>) -> oneshot::Receiver<()> {
        let (this, (started, has_started)) = (self.clone(), oneshot::channel());
        tokio::spawn(async move {
            let mut started = Some(started);
            loop {
                let result = this.write_back_round(&file, started.take()).await;
                if this.ignore_removed(&file, result).is_err() {
                    let mut state = file.lock();
                    state.take_prewritten();
                    state.write_back_fails = true;
                    return;
                }
                drop(lock);
                let has_more = {
                    let state = file.lock();
                    state.prewritten.is_some() || state.unsent_bytes() >= FLUSH_AT_BYTES
                };
                // The lock is fair, so this fails if a task waits for it.
                match has_more.then(|| file.flush_lock.clone().try_lock_owned()) {
                    Some(Ok(again)) => lock = again,
                    _ => return,
                }
            }
        });
        has_started
    }

    /// Commits what the last round prewrote while it prewrites more. Scattered data gets an ordinary flush.
    async fn write_back_round(
        &self,
        file: &Arc<File>,
        started: Option<oneshot::Sender<()>>,
    ) -> Result<(), ClientError> {
        let stripe_bytes = usize::from(self.shards.cluster.map().await?.geometry.data) * limits::CHUNK_MAX_BYTES;
        let (end, class) = {
            let mut state = file.lock();
            match &state.prewritten {
                Some(prewritten) => (prewritten.end, prewritten.class),
                None if next_batch(&state, 0, (CHUNKS_PER_BATCH * stripe_bytes) as u64).is_some() => (0, None),
                None => (self.end_of_background_flush(&mut state), None),
            }
        };
        let whole_end = file.lock().end_of_records(end);
        let flush_batch = self.take_dirty(file, whole_end);
        {
            let mut state = file.lock();
            // Still there only if nothing was taken: its data was truncated away.
            state.take_prewritten();
            // The stream's own tail follows in order, so the timer need not flush it in partial batches.
            if flush_batch.is_some() && state.dirty.end().checked_sub(end) == Some(state.dirty.bytes()) {
                state.dirty_since = state.dirty_since.map(|_| Instant::now());
            }
        }
        let next = Prewritten { batches: Vec::new(), end, class };
        let flush = async {
            match flush_batch {
                Some(flush_batch) => self.flush_taken(file, flush_batch).await,
                None => Ok(()),
            }
        };
        let (flushed, prewritten) = tokio::join!(flush, self.prewrite(file, next, stripe_bytes, started));
        let mut state = file.lock();
        match prewritten {
            Ok(next) if !next.batches.is_empty() && !state.dirty.is_empty() => state.prewritten = Some(next),
            unused => {
                state.prewritten_bytes = 0;
                return flushed.and(unused.map(drop));
            }
        }
        flushed
    }

    /// Puts sequential dirty data from `done.end` on into stripes, including data that arrives meanwhile. Ends when
    /// no stripe is in flight, and takes no more than the file's dirty limit.
    async fn prewrite(
        &self,
        file: &Arc<File>,
        mut done: Prewritten,
        stripe_bytes: usize,
        mut started: Option<oneshot::Sender<()>>,
    ) -> Result<Prewritten, ClientError> {
        let batch_bytes = (CHUNKS_PER_BATCH * stripe_bytes) as u64;
        let mut left = self.file_dirty_limit_bytes().div_ceil(batch_bytes);
        if next_batch(&file.lock(), done.end, batch_bytes).is_none() {
            return Ok(done);
        }
        let class = match done.class {
            Some(class) => class,
            None => self.class_of(file).await?,
        };
        done.class = Some(class);
        let mut in_flight = JoinSet::new();
        loop {
            while left > 0 && in_flight.len() < BATCHES_AT_ONCE {
                let mut state = file.lock();
                let Some(mut data) = next_batch(&state, done.end, batch_bytes) else {
                    // With enough data but a gap in it, looking again after every write would be wasted.
                    left = if state.unsent_bytes() >= 2 * batch_bytes { 0 } else { left };
                    break;
                };
                // A batch holds at least one block's worth, so some of it is left.
                if self.dedup.is_on() {
                    data.truncate(block_start(data.end()));
                }
                state.prewritten_bytes += data.memory_bytes();
                let author = state.touch.authors.only();
                drop(state);
                (done.end, left) = (data.end(), left - 1);
                in_flight.spawn(self.clone().prewrite_batch(file.ino, class, (author, data), stripe_bytes));
            }
            drop(started.take());
            let has_lease_capacity = left > 0 && in_flight.len() < BATCHES_AT_ONCE;
            tokio::select! {
                ended = in_flight.join_next() => match ended {
                    Some(ended) => done.batches.push(task_result(ended).await?),
                    None => return Ok(done),
                },
                () = file.dirtied.notified(), if has_lease_capacity => {}
            }
        }
    }

    async fn prewrite_batch(
        self,
        ino: InodeId,
        class: LifetimeClass,
        (author, data): (Option<Author>, WriteBuffer),
        stripe_bytes: usize,
    ) -> Result<Batch, ClientError> {
        let stripes = self.write_new_blocks(ino, class, (author, &data), stripe_bytes).await?;
        Ok(Batch { data, stripes })
    }
}
