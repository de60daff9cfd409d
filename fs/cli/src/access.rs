//! The commands for credentials, export rules and TLS, and what they share.

pub mod auth;
pub mod credential;
pub mod rules;

use std::time::Duration;

use forebay_client::{ClientError, Cluster};
use forebay_net::call_cluster;
use forebay_types::Epoch;
use forebay_wire::access::{AccessChange, AccessPolicy};
use forebay_wire::cluster::{AdminRequest, ClusterReply, ClusterRequest};
use forebay_wire::level::Level;
use forebay_wire::map::HostEntry;
use serde_json::Value;

use crate::connect::Connection;
use crate::output::Output;

/// How long a host has to confirm a change.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause between attempts. A change of the mode closes the connection that asks.
const CONFIRM_PAUSE: Duration = Duration::from_millis(100);

/// Connects to a cluster whose level has credentials.
async fn connect(connection: &Connection) -> anyhow::Result<Cluster> {
    let cluster = connection.cluster()?;
    cluster.require_level(Level::THREE, "access control").await?;
    Ok(cluster)
}

async fn policy(cluster: &Cluster) -> Result<AccessPolicy, ClientError> {
    match cluster.ask(&ClusterRequest::AccessPolicy { known: None }).await? {
        ClusterReply::AccessPolicy(Some(policy)) => Ok(*policy),
        _ => Err(ClientError::UnexpectedReply { what: "AccessPolicy" }),
    }
}

/// A change that the cluster group has committed.
struct Changed {
    /// The credential or the rule.
    id: u32,
    /// The hosts that may not enforce it yet.
    unconfirmed: Vec<String>,
}

async fn confirms(cluster: &Cluster, host: &HostEntry, epoch: Epoch) -> bool {
    let (peer, request) = (cluster.peer(&host.address), ClusterRequest::ApplyAccess(epoch));
    let asking = async {
        while !matches!(call_cluster(&peer, &request, CONFIRM_TIMEOUT).await, Ok(ClusterReply::Done { .. })) {
            tokio::time::sleep(CONFIRM_PAUSE).await;
        }
    };
    tokio::time::timeout(CONFIRM_TIMEOUT, asking).await.is_ok()
}

/// Commits a change, and has every host apply it.
async fn change(cluster: &Cluster, change: AccessChange) -> Result<Changed, ClientError> {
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
    fn print(&self, output: &Output, mut value: Value, mut text: String) {
        value["unconfirmed_hosts"] = self.unconfirmed.clone().into();
        if !self.unconfirmed.is_empty() {
            text += &format!(
                "; these hosts have not confirmed it: {}. A host applies it as soon as it reaches the cluster group, and \
                 refuses all credentials after 60 s without that",
                self.unconfirmed.join(", ")
            );
        }
        output.print_line(&value, || text);
    }
}
