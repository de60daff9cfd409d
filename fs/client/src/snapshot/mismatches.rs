//! Compares the snapshot catalog with the shards. They differ only after a recovery from replicas of different ages.

use std::collections::BTreeSet;

use forebay_types::{Cred, FsId, ShardId};
use forebay_wire::meta::{MetaReply, MutateOp, SnapshotOp, SnapshotRead, SnapshotReply};
use forebay_wire::snapshot::{SnapshotEntry, SnapshotState};

use crate::ClientError;
use crate::filesystem::Filesystem;

/// The snapshots of a filesystem on which the catalog and the shards disagree.
#[derive(Clone, Default, Debug)]
pub struct SnapshotMismatches {
    /// The catalog lists these as ready, and some shards lack them.
    pub incomplete: Vec<SnapshotEntry>,
    /// Shards have these, and the catalog does not. Nothing can read them, and they keep deleted data on the drives.
    pub unlisted: BTreeSet<FsId>,
}

impl Filesystem {
    /// Compares the catalog with the shards.
    pub async fn snapshot_mismatches(&self) -> Result<SnapshotMismatches, ClientError> {
        // The catalog lists a snapshot from before the first shard has it until after the last has dropped it.
        let before = self.cluster().snapshots(self.id()).await?;
        let map = self.cluster().map().await?;
        let lists: Vec<_> = map.shards.iter().map(|shard| self.snapshots_on(shard.id)).collect();
        let lists = futures::future::try_join_all(lists).await?;
        let after = self.cluster().snapshots(self.id()).await?;
        let mut unlisted: BTreeSet<FsId> = lists.iter().flatten().copied().collect();
        for catalog in [&before, &after] {
            let copies = catalog.copies.iter().map(|copy| copy.id);
            catalog.snapshots.iter().map(|entry| entry.id).chain(copies).for_each(|id| _ = unlisted.remove(&id));
        }
        let is_incomplete = |entry: &SnapshotEntry| {
            let stayed_ready = entry.state == SnapshotState::Ready && before.snapshots.contains(entry);
            stayed_ready && lists.iter().any(|ids| !ids.contains(&entry.id))
        };
        Ok(SnapshotMismatches { incomplete: after.snapshots.into_iter().filter(is_incomplete).collect(), unlisted })
    }

    async fn snapshots_on(&self, shard: ShardId) -> Result<Vec<FsId>, ClientError> {
        match self.ask_about_snapshots(shard, SnapshotRead::Ids).await? {
            SnapshotReply::Ids(ids) => Ok(ids),
            _ => Err(ClientError::UnexpectedReply { what: "the snapshots of a shard" }),
        }
    }

    /// Deletes the [unlisted](SnapshotMismatches::unlisted) snapshots from the shards.
    pub async fn drop_unlisted_snapshots(&self, found: &SnapshotMismatches) -> Result<(), ClientError> {
        for shard in self.cluster().map().await?.shards.iter().map(|shard| shard.id) {
            for &id in &found.unlisted {
                let op = MutateOp::Snapshot(SnapshotOp::Drop { id });
                // Each call sweeps one page.
                while self.shards.mutate(shard, &Cred::ROOT, op.clone()).await? != MetaReply::Done {}
            }
        }
        Ok(())
    }
}
