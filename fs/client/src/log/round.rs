//! Backup submit for a log round that spans several shards.
//!
//! One host receives all batches of the round before any shard does, and submits them if this node dies. Otherwise a
//! later operation could be applied without an earlier one.

use std::sync::Arc;
use std::time::Duration;

use forebay_cache::Batch;
use forebay_net::{Peer, call_lease};
use forebay_types::{Cred, OpId, ShardId};
use forebay_wire::lease::{LeaseReply, LeaseRequest};
use forebay_wire::meta::MetaRequest;

use super::sender::OperationLog;
use crate::ClientError;
use crate::session::SequenceGuard;

/// Timeout for the host, which only has to store the round in memory.
const WAIT: Duration = Duration::from_millis(500);
/// Number of hosts to try.
const TRIES: usize = 3;

/// A round whose backup is stored on a host.
pub(super) struct RoundBackup {
    host: Peer,
    round: OpId,
}

impl RoundBackup {
    /// Cancels the backup after all batches were answered. If the cancel is lost, the host resends them, which is
    /// harmless.
    pub fn withdraw(self) {
        tokio::spawn(async move { call_lease(&self.host, &LeaseRequest::Withdraw { round: self.round }, WAIT).await });
    }
}

impl OperationLog<'_> {
    /// Stores a backup of a round on a host, unless it has only one batch. If no host accepts it, the round goes
    /// without.
    pub(super) async fn submit_backup(
        self,
        batches: &[(ShardId, Batch, Arc<SequenceGuard>)],
    ) -> Result<Option<RoundBackup>, ClientError> {
        let [(_, _, first), _, ..] = batches else { return Ok(None) };
        let (map, attempts) = (self.shards.cluster.map().await?, self.shards.cluster.retry_budget());
        self.shards.until_losses_known(&attempts).await?;
        let mut parts = Vec::with_capacity(batches.len());
        for &(shard, ref batch, ref name) in batches {
            if self.shards.leases.lock().number(shard) == 0 {
                self.shards.ensure_registered(shard, 0, &attempts).await?;
            }
            // Read the number before checking the batch: a lost batch must not go out under a later registration.
            let number = self.shards.leases.lock().number(shard);
            if self.delegations().look(|mirrors| mirrors.is_in_flight(shard, batch.number) && !mirrors.replays(shard)) {
                let call = self.shards.mutation(name.id, &Cred::ROOT, self.logged(batch.ops.clone()));
                parts.push(MetaRequest { shard, epoch: map.epoch, number, call });
            }
        }
        let request = LeaseRequest::BackupSubmit { round: first.id, parts };
        for (shard, ..) in batches.iter().take(TRIES) {
            let Some(host) =
                self.shards.cluster.leader(&map, *shard).map(|host| self.shards.cluster.peer(&host.address))
            else {
                continue;
            };
            match call_lease(&host, &request, WAIT).await {
                Ok(LeaseReply::Done) => return Ok(Some(RoundBackup { host, round: first.id })),
                refused => tracing::debug!(%shard, ?refused, "the shard leader did not store the log backup"),
            }
        }
        Ok(None)
    }
}
