//! Reads a filesystem's capacity without a session, so that frequent status queries write nothing to any log.

use forebay_net::call_meta;
use forebay_types::{Cred, Epoch, FsId, Owner, SessionId, ShardId};
use forebay_wire::meta::{MetaCall, MetaError, MetaReply, MetaRequest, ReadOp};
use futures::future::try_join_all;

use crate::cluster::{RetryBudget, SHARD_TIMEOUT};
use crate::{ClientError, Cluster};

/// A shard serves the reads of this id without a registration.
const NO_SESSION: SessionId = SessionId(0);

impl Cluster {
    /// A filesystem's capacity and the bytes that count against it, or `None` if it has no capacity.
    pub async fn filesystem_capacity(&self, fs: FsId) -> Result<Option<(u64, u64)>, ClientError> {
        // The filesystem's own quota follows this owner.
        let op = ReadOp::Quotas { after: Some(Owner::RESERVED), limit: 1 };
        let MetaReply::Quotas(found) = self.read_without_session(fs, ShardId(0), op).await? else {
            return Err(ClientError::UnexpectedReply { what: "Quotas" });
        };
        let quota = found.first().filter(|state| state.owner == Owner::FILESYSTEM).and_then(|state| state.quota);
        let Some(capacity_bytes) = quota.and_then(|quota| quota.hard.bytes) else { return Ok(None) };
        let mut reads = Vec::new();
        for shard in &self.map().await?.shards {
            reads.push(self.read_without_session(fs, shard.id, ReadOp::OwnerUsage { owners: vec![Owner::FILESYSTEM] }));
        }
        let mut used_bytes = 0;
        for reply in try_join_all(reads).await? {
            let MetaReply::OwnerUsage(usage) = reply else {
                return Err(ClientError::UnexpectedReply { what: "OwnerUsage" });
            };
            used_bytes += usage.first().map_or(0, |usage| usage.used.bytes);
        }
        Ok(Some((capacity_bytes, used_bytes)))
    }

    pub(crate) async fn read_without_session(
        &self,
        fs: FsId,
        shard: ShardId,
        op: ReadOp,
    ) -> Result<MetaReply, ClientError> {
        self.call_without_session(shard, MetaCall::Read { fs, session: NO_SESSION, cred: Cred::ROOT, op }).await
    }

    pub(crate) async fn call_without_session(&self, shard: ShardId, call: MetaCall) -> Result<MetaReply, ClientError> {
        let mut attempts = RetryBudget::new(self.options().timeout);
        let mut request = MetaRequest { shard, epoch: Epoch(0), number: 0, call };
        loop {
            let map = self.map().await?;
            request.epoch = map.epoch;
            let host = self.leader(&map, shard).ok_or(ClientError::UnexpectedReply { what: "the map" })?;
            let timeout = attempts.call_timeout().min(SHARD_TIMEOUT);
            match call_meta(&self.peer(&host.address), &request, timeout).await.map(|answer| answer.reply) {
                Ok(MetaReply::Error(error @ MetaError::NotServed { leader, .. })) => {
                    self.not_leader(&map, shard, host.id, leader);
                    attempts.pause(&error).await?;
                }
                Ok(MetaReply::Error(error @ MetaError::Busy)) => attempts.pause(&error).await?,
                Ok(MetaReply::Error(error)) => return Err(ClientError::MetadataStore { reason: error.to_string() }),
                Ok(reply) => return Ok(reply),
                Err(error) if error.is_transient() => {
                    self.not_leader(&map, shard, host.id, None);
                    attempts.pause(&error).await?;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
}
