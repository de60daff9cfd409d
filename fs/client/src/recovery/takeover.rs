//! What a [`Recovery`] does besides storing, if another program is to continue the killed client's session.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use forebay_net::call_lease;
use forebay_types::{InodeId, ShardId};
use forebay_wire::cluster::ClusterError;
use forebay_wire::lease::{LeaseReply, LeaseRequest, LeaseStatus, Registration};
use futures::future::{join_all, try_join_all};
use tokio::time::sleep;

use super::Recovery;
use crate::session::export_rule;
use crate::{ClientError, SavedSession, Suspension};

/// The interval between renewals and their timeout, and the pause after one that has failed.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

impl Recovery {
    /// Keeps all of the killed client's leases, and so whatever was cached under them, valid for as long as it runs. Other
    /// nodes wait meanwhile. [`Self::store`] gives most of these leases up.
    pub async fn renew_leases(&self) -> ! {
        join_all(self.registrations.iter().map(|(shard, number)| self.renew(*shard, *number))).await;
        std::future::pending().await
    }

    async fn renew(&self, shard: ShardId, number: u64) {
        let (cluster, leases) = (self.fs.cluster(), &self.fs.shards.leases);
        let shards = vec![Registration { shard, number, seen: 0 }];
        let request = LeaseRequest::Poll { session: self.fs.session(), shards, wait_ms: 0 };
        loop {
            let (mut pause, map) = (RETRY_PAUSE, cluster.map().await.ok());
            if let Some((map, host)) = map.and_then(|map| cluster.leader(&map, shard).map(|host| (map, host))) {
                let valid_until = leases.valid_until();
                match call_lease(&cluster.peer(&host.address), &request, RENEWAL_INTERVAL).await {
                    Ok(LeaseReply::Statuses(all)) if matches!(all[..], [LeaseStatus::Valid { .. }]) => {
                        self.with_leases(shard, |inherited| inherited.expiry = valid_until);
                        pause = RENEWAL_INTERVAL;
                    }
                    _ => cluster.not_leader(&map, shard, host.id, None),
                }
            }
            // Nothing announces which host leads.
            sleep(pause).await;
        }
    }

    /// After [`Self::store`], returns the [requests](crate::Request) that have run and may lack their reply, each with the inode
    /// that it has created. No other request that was in flight has run, or ever will.
    pub async fn completed_requests(&self) -> Result<BTreeMap<u64, Option<InodeId>>, ClientError> {
        let asked = self.sent.iter().map(|(request, shard, number)| async move {
            Ok::<_, ClientError>(self.fs.shards.outcome(*shard, number).await?.map(|created| (*request, created)))
        });
        let mut all = BTreeMap::new();
        for (request, created) in try_join_all(asked).await?.into_iter().flatten().chain(self.completed.clone()) {
            let known: &mut Option<InodeId> = all.entry(request).or_default();
            *known = known.or(created);
        }
        Ok(all)
    }

    /// After [`Self::completed_requests`], saves the session as [`Suspension::save`] does. Keep the suspension until the next
    /// program has ended this one.
    pub async fn hand_over(
        &self,
        open: Vec<(InodeId, bool)>,
        cached: Vec<InodeId>,
    ) -> Result<(Suspension, SavedSession), ClientError> {
        let export = match export_rule::fetch(self.fs.cluster(), self.fs.name()).await {
            Ok(rule) => rule.map(|rule| Ok(Arc::unwrap_or_clone(rule))),
            Err(ClientError::Cluster(ClusterError::Denied(denial))) => Some(Err(denial)),
            Err(error) => return Err(error),
        };
        let suspension = self.fs.suspend().await?;
        let mut saved = suspension.save(open, cached);
        saved.export = export;
        saved.unused_stripes.extend(&self.stripes);
        saved.closed.extend(self.created.iter().filter(|ino| !self.fs.shards.opens.is_open(**ino)));
        Ok((suspension, saved))
    }
}
