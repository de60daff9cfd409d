//! Starts splitting directories that have grown too large for one shard, that many nodes keep creating files in, or
//! whose split clients ask for.

use std::collections::BTreeSet;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use forebay_meta::{Input, SplitProgress, parts_of};
use forebay_types::{Errno, FsId, InodeId, ShardId};
use forebay_wire::meta::{MetaAnswer, MetaError, MetaReply, ReadOp, SplitReason};

use super::Reader;
use super::claims::Claimant;
use crate::metadata::{Metadata, ReplicaHandle, read_lock};

/// Timeout for the release of a delegated directory. The next create in the directory starts another attempt.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(60);
/// A contended directory is split at this fraction of the usual size.
const CONTENDED_SPLIT_DIVISOR: u64 = 16;
const PROGRESS_POLL: Duration = Duration::from_millis(5);
/// Attempts for one request. After a failover, the first one has other sessions flush.
const ATTEMPTS: u32 = 20;
/// One session cannot have a smaller directory split.
const LEAST_TREE_ENTRIES: u64 = 32;

/// Guard for the one attempt to start a directory's split.
struct Attempt<'a>(&'a Metadata, (FsId, InodeId));

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        self.0.splitting().remove(&self.1);
    }
}

impl Metadata {
    fn splitting(&self) -> MutexGuard<'_, BTreeSet<(FsId, InodeId)>> {
        self.splitting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `None` if another attempt is in progress.
    fn attempt_split(&self, fs: FsId, dir: InodeId) -> Option<Attempt<'_>> {
        let is_first = self.splitting().insert((fs, dir));
        is_first.then(|| Attempt(self, (fs, dir)))
    }

    /// Serves [`ReadOp::Split`].
    pub(super) async fn split_for(
        &self,
        served: &ReplicaHandle,
        by: &Reader<'_>,
        dir: InodeId,
        reason: SplitReason,
    ) -> MetaAnswer {
        let checked = self.read(served, by, &ReadOp::Split { dir, reason }).await;
        if checked.reply != MetaReply::Done || self.split_above == u64::MAX || self.map.get().shards.len() == 1 {
            return checked;
        }
        let (fs, now) = (by.fs, self.clock.nanos());
        let is_due = reason == SplitReason::Tree
            || served.leases.with(|it| it.leader_leases.table.note_large_writer((fs, dir), by.session, now));
        let least_entries = if reason == SplitReason::Tree { LEAST_TREE_ENTRIES } else { 0 };
        let mut attempts_left = if is_due { ATTEMPTS } else { 0 };
        loop {
            let progress = read_lock(&served.shard).split_progress(fs, dir);
            match progress {
                Ok(Some(SplitProgress::Complete)) => {
                    if reason == SplitReason::Tree {
                        let now = self.clock.nanos();
                        served.leases.with(|it| it.leader_leases.table.end_split_contention((fs, dir), now));
                    }
                    return MetaReply::Error(MetaError::Split { dir }).into();
                }
                Ok(Some(SplitProgress::Running)) => {}
                Ok(Some(SplitProgress::Unsplit { .. })) if attempts_left > 0 => {
                    if let Some(_attempt) = self.attempt_split(fs, dir) {
                        let begun = self.begin_split(served.id, fs, dir, least_entries).await;
                        attempts_left = if begun == Err(MetaError::Busy) { attempts_left - 1 } else { 0 };
                        log_attempt(served.id, (fs, dir), begun);
                    }
                }
                _ => return checked,
            }
            // No request waits for the end of this transaction, so nothing announces it.
            tokio::time::sleep(PROGRESS_POLL).await;
        }
    }

    /// Has a directory split before it reaches the usual size, if one shard cannot keep up with its writers.
    pub(super) fn split_if_contended(&self, served: &ReplicaHandle, fs: FsId, dir: InodeId) {
        let now = self.clock.nanos();
        if !served.leases.with(|leader_state| leader_state.leader_leases.table.proposes_split((fs, dir), now)) {
            return;
        }
        let attr = read_lock(&served.shard).attr(fs, dir).ok().flatten();
        if attr.is_some_and(|attr| attr.parts == 0 && attr.size > self.split_above / CONTENDED_SPLIT_DIVISOR) {
            (self.crowded)(served.id, fs, dir);
        }
    }

    /// Splits a directory of a shard that this host leads, once it is no longer delegated. Further calls for the
    /// directory are ignored while this one is in progress.
    pub async fn split(&self, shard: ShardId, fs: FsId, dir: InodeId) {
        let Some(_attempt) = self.attempt_split(fs, dir) else { return };
        let least_entries = self.split_above / CONTENDED_SPLIT_DIVISOR + 1;
        match tokio::time::timeout(RELEASE_TIMEOUT, self.begin_split(shard, fs, dir, least_entries)).await {
            Ok(begun) => log_attempt(shard, (fs, dir), begun),
            Err(_) => tracing::warn!(%shard, %fs, %dir, "directory split postponed: its delegation was not released"),
        }
    }

    async fn begin_split(&self, shard: ShardId, fs: FsId, dir: InodeId, least_entries: u64) -> Result<(), MetaError> {
        let Some(served) = self.table.get(shard) else { return Ok(()) };
        // A replay cannot rename or remove entries that have moved to other shards.
        let need_no_replay = || {
            served.leases.with(|it| {
                let (table, now) = (&mut it.leader_leases.table, self.clock.nanos());
                if !table.expects_replay(&read_lock(&served.shard), (fs, dir), (now, self.clock.wall()))? {
                    return Ok(());
                }
                // This asks those that can be reached to flush.
                table.unsent(fs, Some(&[dir]), now);
                Err(MetaError::Busy)
            })
        };
        need_no_replay()?;
        let claim = self.claim(&served, fs, Claimant::Shard, vec![dir]).await?;
        // The claim may have taken the delegation from a silent session.
        need_no_replay()?;
        // It may have shrunk, even in the batch of a client's log that took it over the threshold.
        let progress = read_lock(&served.shard).split_progress(fs, dir)?;
        if matches!(progress, Some(SplitProgress::Unsplit { entries }) if entries < least_entries) {
            return Err(Errno::Again.into());
        }
        let parts = parts_of(self.map.get().shards.len() as u16);
        match self.submit_holding(shard, claim.term, Input::Split { fs, dir, parts }, claim).await {
            MetaReply::Error(error) => Err(error),
            _ => Ok(()),
        }
    }
}

fn log_attempt(shard: ShardId, (fs, dir): (FsId, InodeId), begun: Result<(), MetaError>) {
    match begun {
        Ok(()) => tracing::info!(%shard, %fs, %dir, "the directory is being split"),
        Err(error) => tracing::debug!(%dir, %error, "the directory is not split yet"),
    }
}
