//! Empties the shards of a filesystem that is being deleted.

use bytes::Bytes;
use forebay_types::{Cred, ShardId};
use forebay_wire::cluster::ClusterError;
use forebay_wire::meta::{MetaReply, MutateOp};
use futures::future::try_join_all;

use crate::ClientError;
use crate::filesystem::Filesystem;

impl Filesystem {
    /// Deletes all metadata of the filesystem, which releases its stripes. Its deletion must have begun. Safe to
    /// repeat after an interruption.
    pub async fn purge(&self) -> Result<(), ClientError> {
        let map = self.cluster().current_map().await?;
        if !map.filesystems.iter().any(|fs| fs.id == self.id() && fs.is_being_deleted()) {
            let reason = format!("the deletion of filesystem '{}' has not begun", self.name());
            return Err(ClusterError::Invalid { reason }.into());
        }
        // A transaction needs its rows in other shards, so all shards are closed before any is emptied.
        try_join_all(map.shards.iter().map(|shard| self.purge_shard(shard.id, None))).await?;
        try_join_all(map.shards.iter().map(|shard| self.purge_shard(shard.id, Some(Bytes::new())))).await.map(drop)
    }

    async fn purge_shard(&self, shard: ShardId, mut from: Option<Bytes>) -> Result<(), ClientError> {
        loop {
            match self.shards.mutate(shard, &Cred::ROOT, MutateOp::Purge { from }).await? {
                MetaReply::Bytes(next) => from = Some(next),
                MetaReply::Done => return Ok(()),
                _ => return Err(ClientError::UnexpectedReply { what: "Purge" }),
            }
        }
    }
}
