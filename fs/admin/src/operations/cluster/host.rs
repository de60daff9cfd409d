//! Lists, adds, drains and removes storage hosts.

use std::collections::BTreeSet;

use anyhow::{Context, bail};
use clap::Args;
use forebay_client::Cluster;
use forebay_cluster::missing_hosts;
use forebay_types::{HostId, Uuid};
use forebay_wire::cluster::{AdminRequest, ClusterReply, ClusterRequest, FormingHost};

use super::{ask, change, host_named};
use crate::operations::{Connection, Operation, UsageError, invalid, values};
use crate::replies::cluster::{HostAddress, HostDrain};
use crate::replies::{Named, cluster as replies};
use crate::status;
use crate::status::Host;

/// List the hosts with their state, space, version and clock offset.
#[derive(Args)]
pub struct List {}

impl Operation for List {
    type Reply = Vec<Host>;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let cluster = connection.cluster()?;
        cluster.map().await?;
        let status = status::collect_hosts(&cluster).await;
        if let Some(error) = &status.error {
            tracing::warn!("the cluster does not report its state, so only direct replies count: {}", error.reason);
        }
        Ok(status.hosts)
    }
}

/// Add hosts to the cluster. Each must run forebayd with the cluster key and an empty directory. Run it again to
/// resume after a failure.
///
/// Metadata replicas move to a new host two shards at a time, and new stripes are spread over all hosts. Existing
/// data moves when balancing or a rebuild needs it (see 'forebay cluster set').
#[derive(Args)]
pub struct Add {
    /// Addresses of the hosts. The default port is 7440.
    #[arg(required = true, value_name = "HOST[:PORT]", value_parser = values::host)]
    pub members: Vec<String>,
}

impl Operation for Add {
    type Reply = Vec<HostAddress>;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let (cluster, mut added) = (connection.cluster()?, Vec::new());
        for address in &self.members {
            let (id, name) = add(&cluster, address).await.with_context(|| format!("host {address}"))?;
            added.push(HostAddress { id: id.0, name, address: address.clone() });
        }
        Ok(added)
    }
}

/// Adds a host to the map, and then sends it a `Join` request.
async fn add(cluster: &Cluster, address: &str) -> anyhow::Result<(HostId, String)> {
    super::check_rails(cluster, address).await?;
    let ClusterReply::Identity(identity) = ask(cluster, address, &ClusterRequest::Identify).await? else {
        bail!("unexpected reply from the host to Identify");
    };
    let map = cluster.current_map().await?;
    let name = identity.name.clone();
    if identity.cluster != Uuid::NIL && identity.cluster != map.cluster {
        let cluster = identity.cluster.to_string();
        return Err(UsageError::HostTaken { name, address: address.into(), cluster }.into());
    }
    if identity.cluster == map.cluster && map.host(identity.host).is_none() {
        // The host was removed earlier. Its data is obsolete, and its id is never reused.
        return Err(UsageError::HostTaken { name, address: address.into(), cluster: map.name.clone() }.into());
    }
    let host = FormingHost { name: name.clone(), address: address.into(), drives: identity.drives };
    let ClusterReply::Host { host, .. } = cluster.administer(AdminRequest::AddHost(host)).await? else {
        bail!("unexpected reply from the cluster to AddHost");
    };
    let map = cluster.current_map().await?;
    ask(cluster, address, &ClusterRequest::Join { map: Box::new((*map).clone()), you: host }).await?;
    Ok((host, name))
}

/// Record the new addresses of hosts. Each must already answer at its new address, where it is identified.
///
/// A host keeps its id, drives and metadata replicas. If several hosts have moved, give them all in one command.
#[derive(Args)]
pub struct SetAddress {
    /// The new addresses. The default port is 7440. Join several addresses of one host by '+'.
    #[arg(required = true, value_name = "HOST[:PORT]", value_parser = values::host)]
    pub addresses: Vec<String>,
}

impl Operation for SetAddress {
    type Reply = Vec<HostAddress>;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        super::address::record(connection, self.addresses.clone()).await
    }
}

/// Put hosts into a rack. Chunks and metadata replicas then move so that any one rack may fail.
///
/// With a K+M code, a rack may hold M of a stripe's K+M chunks, and M of a shard's 2M+1 replicas, so 4+2 needs three
/// racks. A host without a rack counts as one of its own. 'forebay status' shows which racks may fail.
#[derive(Args)]
pub struct Set {
    /// The hosts' names.
    #[arg(required = true, value_name = "NAME")]
    pub names: Vec<String>,
    /// The rack's name, or none.
    #[arg(long)]
    pub rack: String,
}

impl Operation for Set {
    type Reply = replies::HostRack;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let cluster = connection.cluster()?;
        let map = cluster.current_map().await?;
        self.names.iter().try_for_each(|name| host_named(&map, name).map(drop))?;
        let rack = Some(self.rack.clone()).filter(|rack| !rack.eq_ignore_ascii_case("none"));
        change(&cluster, AdminRequest::SetRack { hosts: self.names.clone(), rack: rack.clone() }, "SetRack").await?;
        Ok(replies::HostRack { names: self.names.clone(), rack })
    }
}

/// Check that a host or a rack can be stopped now without interrupting service. Exits with 1 and the reasons if not.
///
/// Without it, every metadata shard must keep a majority that has caught up, and all data must stay readable
/// and writable.
#[derive(Args)]
pub struct OkToStop {
    /// The host's name, or with --rack the rack's.
    pub name: String,
    /// Check for all hosts of a rack at once.
    #[arg(long)]
    pub rack: bool,
}

impl Operation for OkToStop {
    type Reply = replies::OkToStop;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let cluster = connection.cluster()?;
        let hosts = match self.rack {
            true => hosts_of_rack(&cluster, &self.name).await?,
            false => BTreeSet::from([host_named(&*cluster.current_map().await?, &self.name)?.id]),
        };
        let reasons = crate::upgrade::reasons_not_to_stop(&cluster, &hosts).await?;
        Ok(replies::OkToStop { name: self.name.clone(), ok: reasons.is_empty(), reasons })
    }
}

async fn hosts_of_rack(cluster: &Cluster, name: &str) -> anyhow::Result<BTreeSet<HostId>> {
    let racks = cluster.details().await?.racks;
    let hosts: BTreeSet<HostId> = racks.iter().filter(|(_, rack)| *rack == name).map(|(host, _)| *host).collect();
    if hosts.is_empty() {
        let have = Vec::from_iter(BTreeSet::from_iter(racks.into_values())).join(", ");
        let have = if have.is_empty() { "none; see 'forebay cluster host set'" } else { &have };
        return Err(invalid(format!("there is no rack '{}'; there are: {have}", name.escape_debug())));
    }
    Ok(hosts)
}

/// Stop writing to a host and move its metadata replicas and chunks to other hosts. 'forebay status' shows the
/// progress.
///
/// Its data stays readable while it moves. The drain is refused if the other hosts cannot take that data.
#[derive(Args)]
pub struct Drain {
    /// The host's name.
    pub name: String,
    /// Stop draining it.
    #[arg(long)]
    pub cancel: bool,
    /// Start although the data has nowhere to go yet. The drain then waits.
    #[arg(long, conflicts_with = "cancel")]
    pub force: bool,
}

impl Operation for Drain {
    type Reply = HostDrain;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let (cluster, draining) = (connection.cluster()?, !self.cancel);
        if draining && !self.force {
            let mark = |map: &mut forebay_wire::map::ClusterMap| {
                map.hosts.iter_mut().for_each(|host| host.draining |= host.name == self.name);
            };
            super::check_drain(&cluster, &self.name, mark).await?;
        }
        change(&cluster, AdminRequest::DrainHost { name: self.name.clone(), drain: draining }, "a host change").await?;
        let map = cluster.current_map().await?;
        let writable_geometry = map.groups.iter().find(|group| group.writable).map(|group| group.geometry.to_string());
        Ok(HostDrain { name: self.name.clone(), draining, writable_geometry, lacks_hosts: missing_hosts(&map) > 0 })
    }
}

/// Remove a drained host from the cluster. Fails while data is left on it.
#[derive(Args)]
pub struct Remove {
    /// The host's name.
    pub name: String,
    /// Abandon its chunks if all data can be read without them. They are rebuilt once another host can take them.
    #[arg(long)]
    pub force: bool,
}

impl Operation for Remove {
    type Reply = Named;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let request = AdminRequest::RemoveHost { name: self.name.clone(), force: self.force };
        super::remove(&connection.cluster()?, request).await?;
        Ok(Named { name: self.name.clone() })
    }
}
