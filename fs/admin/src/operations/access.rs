//! Operations on organizations, groups, credentials and export rules, and what they share.

pub mod credential;
pub mod group;
pub mod organization;
pub mod rules;
pub mod s3;

use std::sync::Arc;
use std::time::Duration;

use forebay_client::{ClientError, Cluster};
use forebay_net::call_cluster;
use forebay_types::{Epoch, Errno};
use forebay_wire::access::{AccessChange, AccessPolicy, Denial};
use forebay_wire::cluster::{AdminRequest, ClusterError, ClusterReply, ClusterRequest};
use forebay_wire::map::HostEntry;

use crate::replies::access::Applied;

/// How long a host has to confirm a change.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause between attempts. A change of the mode closes the connection that asks.
const CONFIRM_PAUSE: Duration = Duration::from_millis(100);

/// Fails if the caller has a credential. The hosts would refuse it too, but less clearly.
pub fn need_cluster_key(cluster: &Cluster, what: &str) -> Result<(), ClientError> {
    let reason = format!("{what} needs the cluster key, and the key file is a credential: give it with --key");
    let refusal = ClusterError::Denied(Denial { errno: Errno::NotPermitted, reason });
    if cluster.has_credential() { Err(refusal.into()) } else { Ok(()) }
}

/// The current policy, as far as the caller may see it.
pub async fn policy(cluster: &Cluster) -> Result<Arc<AccessPolicy>, ClientError> {
    cluster.current_map().await?;
    cluster.access_policy().await
}

/// [`policy`] for a command that also works for a node, which sees none of it.
pub async fn visible_policy(cluster: &Cluster) -> Result<Arc<AccessPolicy>, ClientError> {
    match policy(cluster).await {
        Err(ClientError::Cluster(ClusterError::Denied(_))) => Ok(Arc::default()),
        policy => policy,
    }
}

/// A change that the cluster group has committed.
pub struct Changed {
    /// The credential or the rule.
    pub id: u32,
    /// The hosts that may not enforce it yet.
    pub unconfirmed: Vec<String>,
}

async fn confirms(cluster: &Cluster, host: &HostEntry, epoch: Epoch) -> bool {
    let (peer, request) = (cluster.peer(&host.address), ClusterRequest::ApplyAccess(epoch));
    let asking = async {
        while !matches!(call_cluster(&peer, &request, CONFIRM_TIMEOUT).await, Ok(ClusterReply::Done { .. })) {
            // The host has not confirmed the change yet, and only answers when asked.
            tokio::time::sleep(CONFIRM_PAUSE).await;
        }
    };
    tokio::time::timeout(CONFIRM_TIMEOUT, asking).await.is_ok()
}

/// Commits a change, and has every host apply it.
pub async fn change(cluster: &Cluster, change: AccessChange) -> Result<Changed, ClientError> {
    let map = cluster.current_map().await?;
    let ClusterReply::AccessChanged { id, epoch } = cluster.administer(AdminRequest::Access(change)).await? else {
        return Err(ClientError::UnexpectedReply { what: "a change of access" });
    };
    let ask = |host: &HostEntry| {
        let (cluster, host) = (cluster.clone(), host.clone());
        tokio::spawn(async move { confirms(&cluster, &host, epoch).await })
    };
    let mut unconfirmed = Vec::new();
    for (host, call) in map.hosts.iter().zip(map.hosts.iter().map(ask).collect::<Vec<_>>()) {
        if !call.await.unwrap_or(false) {
            unconfirmed.push(host.name.clone());
        }
    }
    Ok(Changed { id, unconfirmed })
}

impl Changed {
    /// Returns the reply about `change`.
    pub fn applied<T>(self, change: T) -> Applied<T> {
        Applied { change, unconfirmed_hosts: self.unconfirmed }
    }
}
