//! Operations on hosts, drives and the whole cluster.

mod address;
pub mod drive;
pub mod host;
pub mod key;
pub mod scrub;
pub mod settings;
pub mod stats;
pub mod upgrade;

use anyhow::{Context, bail};
use forebay_client::{ClientError, Cluster};
use forebay_net::{call_cluster, rails};
use forebay_wire::cluster::{AdminRequest, ClusterError, ClusterReply, ClusterRequest};
use forebay_wire::level::Level;
use forebay_wire::map::{ClusterMap, HostEntry};

use crate::operations::{UsageError, invalid};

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

/// Checks an address before it is recorded. If it has several rails, each must reach the same host.
pub async fn check_rails(cluster: &Cluster, address: &str) -> anyhow::Result<()> {
    if rails(address).count() == 1 {
        return Ok(());
    }
    let invalid = |reason: String| Err(ClusterError::Invalid { reason }.into());
    let mut first = None;
    for rail in Vec::from_iter(rails(address)) {
        let reply = ask(cluster, rail, &ClusterRequest::Identify).await;
        let reply = reply.with_context(|| format!("no host answers at {rail}; let it listen at 0.0.0.0"))?;
        let ClusterReply::Identity(identity) = reply else { bail!("unexpected reply from {rail} to Identify") };
        let host = (identity.name, identity.cluster);
        if *first.get_or_insert_with(|| host.clone()) != host {
            return invalid(format!("{rail} is another host ({}): join only the addresses of one host by '+'", host.0));
        }
        let levels = crate::upgrade::host_level(cluster, rail, FORM_TIMEOUT).await?;
        let level = if identity.cluster == forebay_types::Uuid::NIL { levels.supported } else { levels.cluster };
        if level < Level::FIVE {
            return invalid(format!("{address} has several addresses, which need level 5: finish the upgrade first"));
        }
    }
    Ok(())
}

/// Sends a change to the cluster group. `what` names it in an error.
async fn change(cluster: &Cluster, request: AdminRequest, what: &str) -> anyhow::Result<()> {
    match cluster.administer(request).await? {
        ClusterReply::Done { .. } => Ok(()),
        _ => bail!("unexpected reply from the cluster to {what}"),
    }
}

/// Fails if a drain could not end. `mark` sets its flag in a copy of the map.
async fn check_drain(cluster: &Cluster, what: &str, mark: impl FnOnce(&mut ClusterMap)) -> anyhow::Result<()> {
    let ClusterReply::Status(status) = cluster.ask(&ClusterRequest::Status).await? else {
        bail!("unexpected reply from the cluster to Status");
    };
    let mut drained = status.map.clone();
    mark(&mut drained);
    let refused = |reason| invalid(format!("the drain of {what} could not end: {reason}, or start it with --force"));
    forebay_cluster::check_drain(&status, drained).map_err(refused)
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
