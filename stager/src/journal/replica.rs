//! Keeps a copy of the journal in the cluster.
//!
//! A stager that becomes active continues from the newer of the two copies. That is the cluster's after a takeover or
//! the loss of a disk, and its own after a restore of the filesystem or an upgrade from a release without a copy. One
//! task then sends all changes, in order. Batches that are written meanwhile are sent together.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use forebay_env::{Batch, Durability, Key};
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::Instant;

use super::segment::{self, Name};
use super::{Changes, Journal, JournalError, POSITION_KEY, Position, decode, encode};
use crate::fs::FsError;

/// Files that are read, written or removed concurrently.
const CONCURRENCY: usize = 16;
/// A generation ends when its changes have this many files more than twice its full copy.
const CHANGES_FILES: usize = 1024;
/// A busy stager sends at most one segment in this time, because each costs the hosts a commit.
const SEGMENT_INTERVAL: Duration = Duration::from_millis(100);
/// Segments that follow a quiet time without a pause. They are enough for the start of one job.
const SEGMENT_BURST: u32 = 20;
/// Pause after a failed write. No event signals that the cluster is back.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// A directory of small files that never change.
#[async_trait]
pub trait SegmentFiles: Send + Sync {
    /// Returns the names of all files.
    async fn list(&self) -> Result<Vec<String>, FsError>;
    /// Reads a file.
    async fn read(&self, name: &str) -> Result<Bytes, FsError>;
    /// Creates a file, durably and whole. Fails if it exists.
    async fn create(&self, name: &str, bytes: Bytes) -> Result<(), FsError>;
    /// Removes a file.
    async fn remove(&self, name: &str) -> Result<(), FsError>;
}

fn failed(reason: impl ToString) -> JournalError {
    JournalError::Replica { reason: reason.to_string() }
}

async fn names(files: &dyn SegmentFiles) -> Result<Vec<Name>, JournalError> {
    Ok(files.list().await.map_err(failed)?.iter().filter_map(|name| Name::parse(name)).collect())
}

async fn read_all(files: &dyn SegmentFiles) -> Result<Changes, JournalError> {
    let mut all = Changes::new();
    for parts in segment::newest(&names(files).await?) {
        let reads = stream::iter(parts.clone()).map(|name| async move { files.read(&name.to_string()).await });
        let pieces: Vec<Bytes> = reads.buffered(CONCURRENCY).try_collect().await.map_err(failed)?;
        segment::decode(&pieces.concat(), &mut all).map_err(|reason| failed(format!("{}: {reason}", parts[0])))?;
    }
    Ok(all)
}

/// Writes a segment, and returns the number of its files.
async fn write(
    files: &dyn SegmentFiles,
    generation: u64,
    segment: u64,
    changes: Changes,
) -> Result<usize, JournalError> {
    let encoded = tokio::task::spawn_blocking(move || segment::encode(generation, segment, &changes));
    let parts = encoded.await.map_err(failed)?.map_err(failed)?;
    let count = parts.len();
    let writes = stream::iter(parts).map(|(name, bytes)| async move { files.create(&name.to_string(), bytes).await });
    writes.buffer_unordered(CONCURRENCY).try_collect::<()>().await.map_err(failed)?;
    Ok(count)
}

fn position_of(copy: &Changes) -> Result<Option<Position>, JournalError> {
    copy.get(POSITION_KEY).and_then(Option::as_ref).map(|value| decode(POSITION_KEY, value)).transpose()
}

impl Journal {
    /// Continues from the newer of this host's copy and the cluster's, and from then on keeps the cluster's up to date.
    /// The caller must hold the lease.
    pub async fn replicate(&self, files: Arc<dyn SegmentFiles>) -> Result<tokio::task::JoinHandle<()>, JournalError> {
        self.replicate_every(files, SEGMENT_INTERVAL).await
    }

    async fn replicate_every(
        &self,
        files: Arc<dyn SegmentFiles>,
        interval: Duration,
    ) -> Result<tokio::task::JoinHandle<()>, JournalError> {
        let (own, mut theirs) = (self.everything()?, read_all(&*files).await?);
        let (own_position, their_position) = (position_of(&own)?, position_of(&theirs)?);
        let mut changes = Changes::new();
        if own_position < their_position {
            // A store without a position is from a release that kept no copy, and a standby may have started without it.
            if own_position.is_some() {
                changes.extend(own.into_keys().map(|key| (key, None)));
            } else {
                theirs.retain(|key, _| !own.contains_key(key));
            }
            tracing::info!(entries = theirs.len(), "continuing from the journal in the cluster");
            changes.extend(theirs);
        }
        let last = own_position.max(their_position).unwrap_or_default();
        let position = Position { epoch: last.epoch + 1, batch: 1 };
        changes.insert(POSITION_KEY.to_vec(), Some(encode("position", &position)?));
        let writes = changes.into_iter().map(|(key, value)| (Key::from(key.as_slice()), value)).collect();
        self.kv.write(Batch { writes }, Durability::Flushed)?;
        *self.state() = super::State { position, unsent: Some(Changes::new()) };
        Ok(tokio::spawn(self.clone().send_for_ever(files, interval)))
    }

    fn everything(&self) -> Result<Changes, JournalError> {
        let mut all = Changes::new();
        self.kv.visit(b"", b"\xff", &mut |key, value| all.insert(key.to_vec(), Some(value.to_vec())).is_none())?;
        Ok(all)
    }

    async fn send_for_ever(self, files: Arc<dyn SegmentFiles>, interval: Duration) {
        let mut has_failed = false;
        loop {
            let result = self.send_generation(&files, interval).await;
            if let Err(error) = &result {
                if !has_failed {
                    tracing::info!(%error, "the journal's copy in the cluster is behind; retrying");
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            has_failed = result.is_err();
        }
    }

    /// Sends a full copy, and then changes until they outweigh it. After a failure it is unknown which files exist, so
    /// the next generation starts.
    async fn send_generation(&self, files: &Arc<dyn SegmentFiles>, interval: Duration) -> Result<(), JournalError> {
        let older = names(&**files).await?;
        let generation = older.iter().map(|name| name.generation + 1).max().unwrap_or(1);
        let (batch, all) = {
            let mut state = self.state();
            state.unsent = Some(Changes::new());
            (state.position.batch, self.everything()?)
        };
        let mut room = CHANGES_FILES + 2 * write(&**files, generation, 0, all).await?;
        self.replicated.send_replace(batch);
        let remover = files.clone();
        // The next generation removes what is left.
        tokio::spawn(stream::iter(older).for_each_concurrent(CONCURRENCY, move |name| {
            let files = remover.clone();
            async move { drop(files.remove(&name.to_string()).await) }
        }));
        // When the segments so far would have been sent at the steady rate.
        let mut paced_until = Instant::now();
        for segment in 1.. {
            let ahead = paced_until.saturating_duration_since(Instant::now());
            if let Some(pause) = ahead.checked_sub(interval * SEGMENT_BURST) {
                tokio::time::sleep(pause).await;
            }
            let (batch, changes) = self.next_changes().await;
            paced_until = paced_until.max(Instant::now()) + interval;
            room = room.saturating_sub(write(&**files, generation, segment, changes).await?);
            self.replicated.send_replace(batch);
            if room == 0 {
                break;
            }
        }
        Ok(())
    }

    async fn next_changes(&self) -> (u64, Changes) {
        loop {
            let (batch, changes) = {
                let mut state = self.state();
                (state.position.batch, state.unsent.replace(Changes::new()).unwrap_or_default())
            };
            if !changes.is_empty() {
                return (batch, changes);
            }
            self.written.notified().await;
        }
    }
}

#[cfg(test)]
#[path = "replica_tests.rs"]
mod tests;
