//! Asks the shards which data of a live filesystem its snapshots hold.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use forebay_types::{FsId, InodeId, ShardId, StripeId, limits};
use forebay_wire::meta::{HeldSpace, SnapshotRead, SnapshotReply};

use crate::ClientError;
use crate::filesystem::Filesystem;

/// Adds up one shard's pages of [`HeldSpace`].
#[derive(Default)]
struct Tally {
    /// The bytes that deleting each snapshot would free.
    exclusive: BTreeMap<FsId, u64>,
    /// The bytes seen so far of stripes that also have other live bytes.
    partial: BTreeMap<(FsId, StripeId), u64>,
}

impl Tally {
    fn add(&mut self, held: HeldSpace) {
        let freed = match held.stripe {
            None => held.bytes,
            Some(stripe) => {
                let key = (held.snapshot, stripe);
                let bytes = self.partial.remove(&key).unwrap_or(0).saturating_add(held.bytes);
                if bytes < held.live_bytes {
                    self.partial.insert(key, bytes);
                    return;
                }
                held.stripe_bytes
            }
        };
        *self.exclusive.entry(held.snapshot).or_default() += freed;
    }
}

impl Filesystem {
    /// The bytes that each snapshot alone holds, before parity. A snapshot that holds none is left out.
    pub async fn snapshot_space(&self) -> Result<BTreeMap<FsId, u64>, ClientError> {
        let mut total = BTreeMap::new();
        let map = self.cluster().map().await?;
        let scans: Vec<_> = map.shards.iter().map(|shard| self.snapshot_space_of(shard.id)).collect();
        for (snapshot, bytes) in futures::future::try_join_all(scans).await?.into_iter().flatten() {
            *total.entry(snapshot).or_default() += bytes;
        }
        Ok(total)
    }

    async fn snapshot_space_of(&self, shard: ShardId) -> Result<BTreeMap<FsId, u64>, ClientError> {
        let (mut tally, mut position) = (Tally::default(), Some(Bytes::new()));
        while let Some(from) = position {
            let reply = self.ask_about_snapshots(shard, SnapshotRead::Space { from }).await?;
            let SnapshotReply::Space { held, next } = reply else {
                return Err(ClientError::UnexpectedReply { what: "the space of snapshots" });
            };
            held.into_iter().for_each(|held| tally.add(held));
            position = next;
        }
        Ok(tally.exclusive)
    }

    /// Those of the files that share data with a snapshot.
    pub async fn shared_with_snapshots(&self, inodes: &[InodeId]) -> Result<BTreeSet<InodeId>, ClientError> {
        let mut shared = BTreeSet::new();
        let mut by_shard: BTreeMap<ShardId, Vec<InodeId>> = BTreeMap::new();
        for ino in inodes {
            by_shard.entry(ino.shard()).or_default().push(*ino);
        }
        for (shard, inodes) in by_shard {
            for batch in inodes.chunks(limits::INODES_PER_STAT) {
                match self.ask_about_snapshots(shard, SnapshotRead::Shared { inodes: batch.to_vec() }).await? {
                    SnapshotReply::Shared(found) => shared.extend(found),
                    _ => return Err(ClientError::UnexpectedReply { what: "files that snapshots share" }),
                }
            }
        }
        Ok(shared)
    }
}

#[cfg(test)]
#[path = "space_tests.rs"]
mod tests;
