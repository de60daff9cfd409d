//! Starts splitting directories that have grown too large for one shard.

use std::sync::PoisonError;
use std::time::Duration;

use forebay_meta::{Input, parts_of};
use forebay_types::{FsId, InodeId, ShardId};
use forebay_wire::meta::{MetaError, MetaReply};

use super::claims::Claimant;
use crate::metadata::Metadata;

/// Timeout for the release of a delegated directory. The next create in the directory starts another attempt.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(60);

impl Metadata {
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
        let claim = self.claim(&served, fs, Claimant::Shard, vec![dir]).await?;
        let parts = parts_of(self.map.get().shards.len() as u16);
        match self.submit_holding(shard, claim.term, Input::Split { fs, dir, parts }, claim).await {
            MetaReply::Error(error) => Err(error),
            _ => Ok(()),
        }
    }
}
