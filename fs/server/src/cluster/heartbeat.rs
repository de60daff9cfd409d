//! Sends the host's heartbeats to the cluster group, and acts on the replies: newer maps and access policies, ended
//! sessions and removed replicas.

use std::sync::Arc;
use std::time::Duration;

use forebay_cluster::{Caller, HOST_TIMEOUT_MS};
use forebay_env::Durability;
use forebay_net::call_cluster;
use forebay_types::ShardId;
use forebay_wire::cluster::{ClusterError, ClusterReply, ClusterRequest, Heartbeat};

use crate::host::Member;
use crate::host::identity;

/// Time between heartbeats.
const INTERVAL: Duration = Duration::from_millis(HOST_TIMEOUT_MS / 6);

impl Member {
    /// Background task that sends heartbeats.
    pub(crate) async fn beat(self: Arc<Self>) {
        let mut timer = tokio::time::interval(INTERVAL);
        timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut reachable = true;
        loop {
            timer.tick().await;
            let result = self.beat_once().await;
            match (&result, reachable) {
                (Err(reason), true) => tracing::info!(reason, "the cluster group cannot be reached, trying again"),
                (Ok(()), false) => tracing::info!("the cluster group can be reached again"),
                _ => {}
            }
            reachable = result.is_ok();
        }
    }

    /// Background task that tells the cluster group what `fallocate` has reserved, which it must not grant to others.
    pub(crate) async fn report_reserved(self: Arc<Self>) {
        let mut timer = tokio::time::interval(INTERVAL);
        timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut reported = Vec::new();
        loop {
            timer.tick().await;
            let of = |shard| Some((shard, self.metadata.read_applied(shard, |state| state.reserved_bytes())?.ok()?));
            let shards: Vec<(ShardId, u64)> = self.metadata.led().into_iter().filter_map(of).collect();
            // A new leader of the group knows of no reservation, so those are repeated.
            let is_due = shards != reported || shards.iter().any(|(_, bytes)| *bytes > 0);
            if is_due
                && let Ok(ClusterReply::Done { .. }) =
                    self.call_group(ClusterRequest::ReportReserved(shards.clone())).await
            {
                reported = shards;
            }
        }
    }

    async fn beat_once(&self) -> Result<(), String> {
        let map = self.map.get();
        // A replica of shard 0 gets maps from its log. The client cannot fetch them if all its addresses are outdated.
        if self.client.known_map().is_none_or(|known| known.epoch < map.epoch) {
            self.client.learn((*map).clone());
        }
        let (flush_us, answers_us) = self.metadata.pulse();
        let (rebuilds, lacking) = self.rebuilds.report(&self.metadata.led());
        let beat = Heartbeat {
            host: self.id,
            epoch: map.epoch,
            drives: self.drives.stats().await,
            sessions: self.metadata.sessions(),
            replicas: self.metadata.replicas(),
            flush_us,
            answers_us,
            rebuilds,
            lacking,
        };
        let sent = tokio::time::Instant::now();
        let (epoch, ended, unwanted) = match self.call_group(ClusterRequest::Heartbeat(beat)).await? {
            ClusterReply::Heartbeat { epoch, ended, unwanted } => (epoch, ended, unwanted),
            ClusterReply::Error(error) => return Err(error.to_string()),
            other => return Err(format!("unexpected reply to a heartbeat: {other:?}")),
        };
        for replica in unwanted {
            self.metadata.unwanted(replica).await;
        }
        for session in ended {
            self.metadata.end_session(session);
        }
        self.follow_access(epoch, sent).await;
        if epoch > map.epoch {
            let request = ClusterRequest::GetMap { newer_than: map.epoch };
            if let ClusterReply::Map(Some(newer)) = self.call_group(request).await? {
                identity::store_map(&*self.kv, &newer, Durability::Flushed).map_err(|error| error.to_string())?;
                self.map.learn(&newer);
                self.client.learn(*newer);
            }
        }
        Ok(())
    }

    /// Sends a request to the cluster group, or handles it locally if this host is the leader.
    pub(crate) async fn call_group(&self, request: ClusterRequest) -> Result<ClusterReply, String> {
        if self.metadata.leads(ShardId(0)).is_some() {
            return Ok(self.group.handle(request, Caller::Host).await);
        }
        let map = self.map.get();
        let mut reason = String::from("the map has no shard 0");
        // Try twice, because a deposed leader redirects to its successor.
        for _ in 0..2 {
            let Some(host) = self.client.leader(&map, ShardId(0)) else { break };
            match call_cluster(&self.client.peer(&host.address), &request, INTERVAL * 2).await {
                Ok(ClusterReply::Error(error @ ClusterError::NotHere { leader })) => {
                    self.client.not_leader(&map, ShardId(0), host.id, leader);
                    reason = error.to_string();
                }
                Ok(reply) => return Ok(reply),
                Err(error) => {
                    self.client.not_leader(&map, ShardId(0), host.id, None);
                    return Err(error.to_string());
                }
            }
        }
        Err(reason)
    }
}
