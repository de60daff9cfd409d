//! Operations on hosts, drives and the whole cluster.

mod address;
pub mod drive;
pub mod host;
pub mod key;
pub mod scrub;
pub mod settings;
pub mod stats;
pub mod upgrade;

use anyhow::bail;
use forebay_client::{ClientError, Cluster};
use forebay_net::call_cluster;
use forebay_wire::cluster::{AdminRequest, ClusterError, ClusterReply, ClusterRequest};
use forebay_wire::map::{ClusterMap, HostEntry};

use crate::operations::UsageError;

/// Timeout for a request to one host, which allocates its drives while it joins.
pub const FORM_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);
/// How often a removal is repeated while it waits for a host's report, and the pause before each time.
const REPORT_POLLS: (u32, std::time::Duration) = (20, std::time::Duration::from_millis(500));

/// Sends a request to one host instead of the cluster group.
pub async fn ask(cluster: &Cluster, address: &str, request: &ClusterRequest) -> anyhow::Result<ClusterReply> {
    match call_cluster(&cluster.peer(address), request, FORM_TIMEOUT).await? {
        ClusterReply::Error(error) => Err(error.into()),
        reply => Ok(reply),
    }
}

/// Sends a change to the cluster group. `what` names it in an error.
async fn change(cluster: &Cluster, request: AdminRequest, what: &str) -> anyhow::Result<()> {
    match cluster.administer(request).await? {
        ClusterReply::Done { .. } => Ok(()),
        _ => bail!("unexpected reply from the cluster to {what}"),
    }
}

/// Sends the removal of a host or drive, and waits if the cluster group lacks only a current count of its chunks.
async fn remove(cluster: &Cluster, request: AdminRequest) -> anyhow::Result<()> {
    let is_pending = |error: &anyhow::Error| match error.downcast_ref() {
        Some(ClientError::Cluster(ClusterError::InUse { reason, .. })) => reason == forebay_cluster::REPORT_PENDING,
        _ => false,
    };
    for _ in 0..REPORT_POLLS.0 {
        match change(cluster, request.clone(), "a removal").await {
            // The count comes with a heartbeat, which nothing announces.
            Err(error) if is_pending(&error) => tokio::time::sleep(REPORT_POLLS.1).await,
            other => return other,
        }
    }
    change(cluster, request, "a removal").await
}

fn host_named<'a>(map: &'a ClusterMap, name: &str) -> Result<&'a HostEntry, UsageError> {
    map.host_named(name).ok_or_else(|| {
        let have: Vec<&str> = map.hosts.iter().map(|host| host.name.as_str()).collect();
        UsageError::UnknownHost { host: name.into(), have: have.join(", ") }
    })
}
