//! Starts splitting directories that have grown too large for one shard, or that many nodes keep creating files in.

use std::sync::PoisonError;
use std::time::Duration;

use forebay_meta::{Input, parts_of};
use forebay_types::{FsId, InodeId, ShardId};
use forebay_wire::meta::{MetaError, MetaReply};

use super::claims::Claimant;
use crate::metadata::{CONTENDED_SPLIT_DIVISOR, Metadata, ReplicaHandle, read_lock};

/// Timeout for the release of a delegated directory. The next create in the directory starts another attempt.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(60);

impl Metadata {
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
        let splitting = || self.splitting.lock().unwrap_or_else(PoisonError::into_inner);
        if !splitting().insert((fs, dir)) {
            return;
        }
        match tokio::time::timeout(RELEASE_TIMEOUT, self.begin_split(shard, fs, dir)).await {
            Ok(Ok(())) => tracing::info!(%shard, %fs, %dir, "the directory is being split"),
            Ok(Err(error)) => tracing::debug!(%dir, %error, "the directory is not split yet"),
            Err(_) => tracing::warn!(%shard, %fs, %dir, "directory split postponed: its delegation was not released"),
        }
        splitting().remove(&(fs, dir));
    }

    async fn begin_split(&self, shard: ShardId, fs: FsId, dir: InodeId) -> Result<(), MetaError> {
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
        let parts = parts_of(self.map.get().shards.len() as u16);
        match self.submit_holding(shard, claim.term, Input::Split { fs, dir, parts }, claim).await {
            MetaReply::Error(error) => Err(error),
            _ => Ok(()),
        }
    }
}
