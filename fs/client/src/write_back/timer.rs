//! Writes back dirty data that has become old.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use forebay_direct::{BufferPool, Journal};
use forebay_types::{Cred, Errno, ShardId};
use forebay_wire::meta::ReadOp;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::time::Instant;

use super::{FILES_AT_ONCE, TO_END, WriteBack};
use crate::ClientError;
use crate::dedup::block_start;
use crate::file::{File, FileState};

/// After this many ticks of the write-back timer without dirty data, unused pages of the buffer pool are released.
const TRIM_AFTER_TICKS: u32 = 30;

/// Dirty data older than this is written back in the background.
const DIRTY_AGE: Duration = Duration::from_secs(5);

impl WriteBack {
    /// Background task that writes back old dirty data. An unresponsive shard holds up only its own files.
    pub(crate) async fn run_timer(self) {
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
                let journal = self.shards.leases.recorder.journal().cloned();
                tokio::task::spawn_blocking(move || {
                    journal.iter().for_each(Journal::trim);
                    BufferPool::global().trim()
                });
            }
            let mut old: BTreeMap<ShardId, Vec<Arc<File>>> = BTreeMap::new();
            let mut overhead_bytes = 0;
            for file in self.files.all() {
                let state = file.lock();
                overhead_bytes += state.unsent_bytes().saturating_sub(state.dirty.bytes());
                // Without a lease, no other node can ask for the data.
                let is_old = state
                    .dirty_since
                    .is_some_and(|since| since.elapsed() >= DIRTY_AGE || state.replays_since_ms().is_some());
                drop(state);
                if is_old && !busy.contains(&file.ino.shard()) {
                    old.entry(file.ino.shard()).or_default().push(file);
                }
            }
            self.files.overhead_bytes.store(overhead_bytes, Relaxed);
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
            self.ignore_removed(&file, self.flush_locked(&file, end).await)
        };
        if let Err(error) = flush.await {
            tracing::warn!(%error, ino = %file.ino, "write-back failed, will be tried again");
        }
        self.files.forget(file.ino);
    }

    /// Where a flush ends that no caller waits for. With deduplication, it leaves the block that is still being written,
    /// which then counts as new.
    pub(super) fn end_of_background_flush(&self, state: &mut FileState) -> u64 {
        let (first, end) =
            (state.dirty.pieces().next().map_or(0, |(offset, _)| offset), block_start(state.dirty.end()));
        if !self.dedup.is_on() || state.opens == 0 || first >= end || state.end_of_records(end) == TO_END {
            return TO_END;
        }
        state.dirty_since = Some(Instant::now());
        end
    }

    /// Whether a closed file whose write-back failed has been removed.
    async fn was_removed(&self, file: &File) -> bool {
        let ino = file.ino;
        let has_failed = {
            let state = file.lock();
            state.opens == 0 && state.write_back_fails
        };
        if !has_failed {
            return false;
        }
        let attr = self.shards.read(ino.shard(), &Cred::ROOT, ReadOp::GetAttr { ino }).await;
        matches!(attr, Err(ClientError::Posix(Errno::NoEntry)))
    }
}
