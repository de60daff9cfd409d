//! A host's part in an upgrade.
//!
//! The cluster group's leader finishes an upgrade in three steps, each of which can be repeated:
//!
//! 1. It asks every host which level it supports. A refusal here has changed nothing.
//! 2. It has every host migrate its store. From then on an older program refuses that store, so a host cannot be rolled
//!    back after its answer.
//! 3. It commits the new level.

use std::sync::Arc;
use std::time::Duration;

use forebay_cluster::Caller;
use forebay_env::{Batch, Durability, Kv, KvError};
use forebay_net::{PeerInfo, Role, call_cluster};
use forebay_wire::cluster::{AdminRequest, ClusterError, ClusterReply, ClusterRequest};
use forebay_wire::level::{HostLevel, Level};
use forebay_wire::map::{HostEntry, HostState};
use futures::future::join_all;

use crate::host::store;
use crate::host::{Inner, Member};

/// Interval between questions to the cluster group while the level is not the newest.
const FOLLOW_EVERY: Duration = Duration::from_millis(500);
/// Timeout for a member's reply.
const HOST_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the reply of a host that is being added. Shorter than the caller's own.
const NEW_HOST_TIMEOUT: Duration = Duration::from_secs(1);

fn storage(error: KvError) -> ClusterError {
    ClusterError::Storage { reason: error.reason }
}

async fn migrate(kv: Arc<dyn Kv>, level: Level) -> Result<(), KvError> {
    let migrating = tokio::task::spawn_blocking(move || store::migrate(&*kv, level));
    migrating.await.map_err(|error| KvError { reason: error.to_string() })?
}

impl Inner {
    pub(crate) fn host_level(&self) -> Result<HostLevel, ClusterError> {
        let cluster = self.member().map_or(Level::ONE, |member| member.client.level());
        Ok(HostLevel { supported: Level::NEWEST, store: store::format(&*self.kv).map_err(storage)?, cluster })
    }

    pub(crate) async fn prepare_level(&self, peer: &PeerInfo, level: Level) -> Result<HostLevel, ClusterError> {
        if peer.role != Role::Host {
            return Err(ClusterError::HostsOnly);
        }
        migrate(self.kv.clone(), level).await.map_err(storage)?;
        self.host_level()
    }
}

impl Member {
    /// Background task that learns and stores the cluster's level until that is the newest. It also migrates the store of a
    /// host that joins a cluster.
    pub(crate) async fn follow_level(self: Arc<Self>) {
        let (mut is_waiting, mut can_store) = (false, true);
        loop {
            if let Ok(level) = self.client.current_level().await {
                let serving = level.require(Level::SERVING, "serving");
                match (std::mem::replace(&mut is_waiting, serving.is_err()), serving) {
                    (false, Err(refusal)) => tracing::warn!("{refusal}"),
                    (true, Ok(())) => tracing::info!("the upgrade is finished: serving"),
                    _ => {}
                }
                if can_store && let Err(error) = self.store_level(level).await {
                    tracing::error!(%error, "cannot store the cluster's level; the next start tries again");
                    can_store = false;
                }
                if level >= Level::NEWEST {
                    return;
                }
            }
            tokio::time::sleep(FOLLOW_EVERY).await;
        }
    }

    async fn store_level(&self, level: Level) -> Result<(), KvError> {
        if store::cluster_level(&*self.kv)? >= level {
            return Ok(());
        }
        migrate(self.kv.clone(), level).await?;
        let mut batch = Batch::default();
        store::put_cluster_level(&mut batch, level);
        self.kv.write(batch, Durability::Flushed)
    }

    /// Fails for a host whose program is older than the cluster's level: it could not read what it would receive.
    /// Also fails for one that a recovery has left out.
    pub(crate) fn check_peer(&self, peer: &PeerInfo) -> Result<(), String> {
        if self.is_lost(peer) {
            return Err(Self::lost_refusal(peer));
        }
        if peer.role == Role::Host && Level::of_protocol(peer.version) < self.client.level() {
            return Err(self.too_old(&peer.name));
        }
        Ok(())
    }

    fn too_old(&self, host: &str) -> String {
        format!("host {host} runs a release that does not support cluster level {}: upgrade it", self.client.level())
    }

    /// Does the work that precedes the state machine's decision on `request`, and involves other hosts.
    pub(crate) async fn prepare_request(&self, request: &ClusterRequest) -> Result<(), ClusterError> {
        match request {
            ClusterRequest::AdminAs { request: AdminRequest::FinishUpgrade(level), .. } => {
                self.prepare_hosts(*level).await
            }
            ClusterRequest::AdminAs { request: AdminRequest::AddHost(host), .. } => {
                let peer = self.client.peer(&host.address);
                // A host that does not reply is refused by `check_peer` later.
                match call_cluster(&peer, &ClusterRequest::HostLevel, NEW_HOST_TIMEOUT).await {
                    Ok(ClusterReply::HostLevel(found)) if found.supported < self.client.level() => {
                        Err(ClusterError::Invalid { reason: self.too_old(&host.name) })
                    }
                    _ => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }

    /// Notes the protocol version of a session that the state machine's reply has opened or renewed.
    pub(crate) async fn note_reply(&self, peer: &PeerInfo, reply: &ClusterReply) {
        if let ClusterReply::Session { session, .. }
        | ClusterReply::EncryptedSession { session, .. }
        | ClusterReply::DedupSession { session, .. } = reply
        {
            self.group.inform(|core| core.note_protocol(*session, peer.version)).await;
        }
    }

    pub(crate) async fn ask_group(&self, request: ClusterRequest) -> Result<ClusterReply, ClusterError> {
        match self.group.handle(request, Caller::Host).await {
            ClusterReply::Error(error) => Err(error),
            reply => Ok(reply),
        }
    }

    /// Steps 1 and 2.
    async fn prepare_hosts(&self, level: Level) -> Result<(), ClusterError> {
        let replies = (
            self.ask_group(ClusterRequest::Level { sessions: false }).await?,
            self.ask_group(ClusterRequest::CurrentMap).await?,
        );
        let (ClusterReply::Level(current), ClusterReply::Map(Some(map))) = replies else {
            return Err(ClusterError::Storage { reason: "the cluster group has no map".into() });
        };
        if level <= current.level {
            return Ok(());
        }
        for (request, outcome) in [
            (ClusterRequest::HostLevel, "the upgrade cannot be finished"),
            (
                ClusterRequest::PrepareLevel(level),
                "the upgrade is not finished, and some hosts can no longer be rolled back",
            ),
        ] {
            let mut calls = Vec::new();
            for host in &map.hosts {
                calls.push(self.obstacle(host, &request, level));
            }
            let obstacles: Vec<String> = join_all(calls).await.into_iter().flatten().collect();
            if !obstacles.is_empty() {
                return Err(ClusterError::Invalid { reason: format!("{outcome}: {}", obstacles.join("; ")) });
            }
        }
        self.group.inform(|core| core.note_prepared(map.hosts.iter().map(|host| host.id))).await;
        Ok(())
    }

    /// Sends `request` to a host. Returns why that host keeps the cluster from `level`, if it does.
    async fn obstacle(&self, host: &HostEntry, request: &ClusterRequest, level: Level) -> Option<String> {
        let name = &host.name;
        if host.state == HostState::Down {
            return Some(format!("host {name} is down, so its version is unknown: start it, or remove it"));
        }
        match call_cluster(&self.client.peer(&host.address), request, HOST_TIMEOUT).await {
            Ok(ClusterReply::HostLevel(found)) if found.supported >= level => None,
            Ok(ClusterReply::HostLevel(_)) => {
                Some(format!("host {name} runs an older release, which does not support level {level}: upgrade it"))
            }
            Ok(ClusterReply::Error(error)) => Some(format!("host {name} failed: {error}")),
            Ok(_) => Some(format!("host {name} sent an unexpected reply")),
            Err(error) => Some(format!("host {name} does not reply, so its version is unknown ({error}): try again")),
        }
    }
}
