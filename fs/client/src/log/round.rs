//! A round of the log that goes to several shards. A host has all of its parts before any shard has one, and sends them should this node die: else
//! what was done last might be there without what was done before it.

use std::sync::Arc;
use std::time::Duration;

use forebay_cache::Batch;
use forebay_net::{Peer, call_lease};
use forebay_types::{Cred, OpId, ShardId};
use forebay_wire::lease::{LeaseReply, LeaseRequest};
use forebay_wire::meta::{MetaRequest, MutateOp};

use crate::ClientError;
use crate::cluster::Attempts;
use crate::session::Numbered;
use crate::shard::Shards;

/// Longest wait for a host that only has to keep something in memory.
const WAIT: Duration = Duration::from_millis(500);
/// Hosts that are tried.
const TRIES: usize = 3;

/// A round that a host has.
pub(super) struct Entrusted {
    host: Peer,
    round: OpId,
}

impl Entrusted {
    /// All parts were answered. A host that does not hear of it sends them once more, which changes nothing.
    pub fn withdraw(self) {
        tokio::spawn(async move { call_lease(&self.host, &LeaseRequest::Withdraw { round: self.round }, WAIT).await });
    }
}

impl Shards {
    /// Gives a round to a host; to none where it has a single part. Where no host takes it, it is better sent without than not at all.
    pub(super) async fn entrust(
        &self,
        batches: &[(ShardId, Batch, Arc<Numbered>)],
    ) -> Result<Option<Entrusted>, ClientError> {
        let [(_, _, first), _, ..] = batches else { return Ok(None) };
        let (map, attempts) = (self.cluster.map().await?, Attempts::new(self.cluster.options().timeout));
        let mut parts = Vec::with_capacity(batches.len());
        for &(shard, ref batch, ref name) in batches {
            if self.leases.lock().number(shard) == 0 {
                self.be_introduced(shard, 0, &attempts).await?;
            }
            // In this order: what is lost must not go out under a later introduction.
            let number = self.leases.lock().number(shard);
            if self.delegations().look(|mirrors| mirrors.is_on_its_way(shard, batch.number)) {
                let call = self.mutation(name.id, &Cred::ROOT, MutateOp::Logged { ops: batch.ops.clone() });
                parts.push(MetaRequest { shard, epoch: map.epoch, number, call });
            }
        }
        let request = LeaseRequest::Entrust { round: first.id, parts };
        for (shard, ..) in batches.iter().take(TRIES) {
            let Some(host) = self.cluster.leader(&map, *shard).map(|host| self.cluster.peer(&host.address)) else {
                continue;
            };
            match call_lease(&host, &request, WAIT).await {
                Ok(LeaseReply::Done) => return Ok(Some(Entrusted { host, round: first.id })),
                refused => tracing::debug!(%shard, ?refused, "its leader does not keep a round of the log"),
            }
        }
        Ok(None)
    }
}
