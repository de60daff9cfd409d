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
use forebay_client::Cluster;
use forebay_net::call_cluster;
use forebay_wire::cluster::{AdminRequest, ClusterReply, ClusterRequest};
use forebay_wire::map::{ClusterMap, HostEntry};

use crate::operations::UsageError;

/// Timeout for a request to one host, which allocates its drives while it joins.
pub const FORM_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);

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

fn host_named<'a>(map: &'a ClusterMap, name: &str) -> Result<&'a HostEntry, UsageError> {
    map.host_named(name).ok_or_else(|| {
        let have: Vec<&str> = map.hosts.iter().map(|host| host.name.as_str()).collect();
        UsageError::UnknownHost { host: name.into(), have: have.join(", ") }
    })
}
