//! The RPCs that read a snapshot: its metadata from the shards, and its cold data through a mover.

use forebay_net::call_meta;
use forebay_types::{Cred, Epoch, Errno, SessionId, ShardId};
use forebay_wire::meta::{
    MetaAnswer, MetaCall, MetaError, MetaReply, MetaRequest, ReadOp, SnapshotRead, SnapshotReply,
};

use crate::ClientError;
use crate::cluster::SHARD_TIMEOUT;
use crate::filesystem::Filesystem;
use crate::shard::Shards;

impl Shards {
    /// [`Self::read_answer`] for a snapshot. The call names no session: registering the session under the snapshot's
    /// id would end its leases on the live filesystem.
    pub async fn read_snapshot(&self, shard: ShardId, cred: &Cred, op: ReadOp) -> Result<MetaAnswer, ClientError> {
        let mut attempts = self.cluster.retry_budget();
        let call = MetaCall::Read { fs: self.fs, session: SessionId(0), cred: cred.clone(), op };
        let mut request = MetaRequest { shard, epoch: Epoch(0), number: 0, call };
        loop {
            let map = self.cluster.map().await?;
            request.epoch = map.epoch;
            let host = self.cluster.leader(&map, shard).ok_or(Errno::Stale)?;
            let timeout = attempts.call_timeout().min(SHARD_TIMEOUT);
            self.cluster.count_rpc(&request.call);
            match call_meta(&self.cluster.peer(&host.address), &request, timeout).await {
                Ok(MetaAnswer { reply: MetaReply::Error(error), .. }) if !matches!(error, MetaError::Posix(_)) => {
                    self.refused(shard, (&map, host.id), error, &mut attempts).await?;
                }
                Ok(answer) => {
                    self.cluster.count_answer();
                    return Ok(answer);
                }
                Err(error) if error.is_transient() => {
                    self.cluster.not_leader(&map, shard, host.id, None);
                    attempts.pause(&error).await?;
                    attempts.refresh(&self.cluster).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
}

impl Filesystem {
    pub(super) async fn ask_about_snapshots(
        &self,
        shard: ShardId,
        read: SnapshotRead,
    ) -> Result<SnapshotReply, ClientError> {
        match self.shards.read(shard, &Cred::ROOT, ReadOp::Snapshot(read)).await? {
            MetaReply::Snapshot(reply) => Ok(*reply),
            _ => Err(ClientError::UnexpectedReply { what: "a read about snapshots" }),
        }
    }
}
