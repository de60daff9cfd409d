//! The RPCs that read a snapshot: its metadata from the shards, and its cold data through a mover.

use bytes::Bytes;
use forebay_net::call_meta;
use forebay_types::{Cred, Epoch, Errno, InodeId, ObjectRef, SessionId, ShardId, limits};
use forebay_wire::meta::{
    MetaAnswer, MetaCall, MetaError, MetaReply, MetaRequest, ReadOp, SnapshotRead, SnapshotReply,
};
use forebay_wire::tier::{TierReply, TierRequest};

use crate::ClientError;
use crate::cluster::{RetryBudget, SHARD_TIMEOUT};
use crate::filesystem::Filesystem;
use crate::read::ahead::Source;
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

    /// Reads `len` bytes of an object without recalling them, as consecutive pieces. A credential must give their
    /// `place`: the file and the offset in it.
    pub(crate) async fn fetch_cold(
        &self,
        (object, place): (&ObjectRef, Option<(InodeId, u64)>),
        len: u64,
        attempts: &mut RetryBudget,
    ) -> Result<Vec<Bytes>, ClientError> {
        match self.blocks.find(&Source::of_object(object), object.offset..object.offset + len).await {
            Some(pieces) => Ok(pieces),
            None => self.fetch_from_tier((object, place), len, attempts).await,
        }
    }

    /// [`Self::fetch_cold`] without a look at the data that was read ahead.
    pub(crate) async fn fetch_from_tier(
        &self,
        (object, place): (&ObjectRef, Option<(InodeId, u64)>),
        len: u64,
        attempts: &mut RetryBudget,
    ) -> Result<Vec<Bytes>, ClientError> {
        let (mut pieces, mut done) = (Vec::new(), 0);
        while done < len {
            let wanted = (len - done).min(limits::COLD_READ_BYTES.into());
            let object = ObjectRef { offset: object.offset + done, ..object.clone() };
            let request = match place.filter(|_| self.cluster().has_credential()) {
                Some((ino, offset)) => {
                    TierRequest::ReadColdOf { fs: self.id(), ino, offset: offset + done, object, len: wanted as u32 }
                }
                None => TierRequest::ReadCold { object, len: wanted as u32 },
            };
            // A new id for each attempt spreads the reads over the hosts, and avoids one that cannot reach the store.
            match self.cluster().ask_mover(crate::admin::task::random_id()?, &request).await? {
                TierReply::Data(data) if data.len() as u64 == wanted => {
                    pieces.push(data);
                    done += wanted;
                }
                TierReply::Error(error) if error.is_transient() => attempts.pause(&error).await?,
                TierReply::Error(error) => return Err(error.into()),
                _ => return Err(ClientError::UnexpectedReply { what: "a read of cold data" }),
            }
        }
        Ok(pieces)
    }
}
