//! Reads quotas and their owners' usage from the shards.

use forebay_types::{Cred, InodeId, Owner, Quota, ShardId, Space, limits};
use forebay_wire::meta::{MetaReply, OwnerUsage, ReadOp};

use crate::ClientError;
use crate::shard::Shards;

impl Shards {
    pub(crate) async fn usage_in_shard(
        &self,
        shard: ShardId,
        owners: &[Owner],
    ) -> Result<Vec<OwnerUsage>, ClientError> {
        let op = ReadOp::OwnerUsage { owners: owners.to_vec() };
        match self.read(shard, &Cred::ROOT, op).await? {
            MetaReply::OwnerUsage(usage) if usage.len() == owners.len() => Ok(usage),
            _ => Err(ClientError::UnexpectedReply { what: "OwnerUsage" }),
        }
    }

    pub(crate) async fn quota_usage(&self, owners: &[Owner]) -> Result<Vec<(Space, bool)>, ClientError> {
        let map = self.cluster.map().await?;
        let mut all = vec![(Space::default(), true); owners.len()];
        for (owners, all) in owners.chunks(limits::OWNERS_PER_MESSAGE).zip(all.chunks_mut(limits::OWNERS_PER_MESSAGE)) {
            let asked = map.shards.iter().map(|shard| self.usage_in_shard(shard.id, owners));
            for shard in futures::future::try_join_all(asked).await? {
                for ((space, limited), usage) in all.iter_mut().zip(shard) {
                    *space = space.plus(usage.used);
                    *limited &= usage.budget.is_some();
                }
            }
        }
        Ok(all)
    }

    pub(crate) async fn capacity(&self) -> Result<Option<u64>, ClientError> {
        Ok(self.directory_quota(InodeId::ROOT).await?.and_then(|quota| quota.hard.bytes))
    }

    pub(crate) async fn directory_quota(&self, dir: InodeId) -> Result<Option<Quota>, ClientError> {
        let owner = Owner::Directory(dir);
        let before = dir.0.checked_sub(1).map(|before| Owner::Directory(InodeId(before)));
        let op = ReadOp::Quotas { after: before, limit: 1 };
        let MetaReply::Quotas(found) = self.read(ShardId(0), &Cred::ROOT, op).await? else {
            return Err(ClientError::UnexpectedReply { what: "Quotas" });
        };
        Ok(found.first().filter(|state| state.owner == owner).and_then(|state| state.quota))
    }
}
