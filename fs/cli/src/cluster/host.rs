//! `forebay cluster host`: lists, adds, drains and removes storage hosts.

use std::sync::Arc;

use anyhow::{Context, bail};
use clap::Subcommand;
use forebay_admin::replies::Named;
use forebay_admin::replies::cluster::{HostAddress, HostDrain};
use forebay_admin::status::{self, Host};
use forebay_client::Cluster;
use forebay_cluster::missing_hosts;
use forebay_types::{HostId, Uuid};
use forebay_wire::cluster::{AdminRequest, ClusterReply, ClusterRequest, FormingHost};
use forebay_wire::map::ClusterMap;

use crate::cluster::ask;
use crate::connect::Connection;
use crate::error::UsageError;
use crate::output::{Output, bytes, table};

#[derive(Subcommand)]
pub enum Command {
    /// List the hosts with their state, space, version and clock offset.
    List,
    /// Add hosts to the cluster. Each must run forebayd with the cluster key and an empty directory. Run it again to
    /// resume after a failure.
    ///
    /// Metadata replicas move to a new host two shards at a time, and new stripes are spread over all hosts. Existing
    /// data moves when balancing or a rebuild needs it (see 'forebay cluster set').
    Add {
        /// Addresses of the hosts. The default port is 7440.
        #[arg(required = true, value_name = "HOST[:PORT]", value_parser = crate::connect::host)]
        members: Vec<String>,
    },
    /// Record the new addresses of hosts. Each must already answer at its new address, where it is identified.
    ///
    /// A host keeps its id, drives and metadata replicas. If several hosts have moved, give them all in one command.
    SetAddress {
        /// The new addresses. The default port is 7440.
        #[arg(required = true, value_name = "HOST[:PORT]", value_parser = crate::connect::host)]
        addresses: Vec<String>,
    },
    /// Check that a host can be stopped now without interrupting service. Exits with 1 and the reasons if not.
    ///
    /// Without the host, every metadata shard must keep a majority that has caught up, and all data must stay readable
    /// and writable.
    OkToStop {
        /// The host's name.
        name: String,
    },
    /// Stop writing to a host and move its metadata replicas and chunks to other hosts. 'forebay status' shows the
    /// progress.
    ///
    /// Its data stays readable while it moves. If every other host already holds a chunk of the same stripes, the drain
    /// cannot finish: add a host first.
    Drain {
        /// The host's name.
        name: String,
        /// Stop draining it.
        #[arg(long)]
        cancel: bool,
    },
    /// Remove a drained host from the cluster. Fails while data is left on it.
    Remove {
        /// The host's name.
        name: String,
        /// Abandon its chunks if all data can be read without them. They are rebuilt once another host can take them.
        #[arg(long)]
        force: bool,
    },
}

fn list(hosts: &[Host]) -> String {
    let heading = ["HOST", "ADDRESS", "STATE", "DRIVES", "SIZE", "FREE", "LEADS", "VERSION", "CLOCK"];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    for host in hosts {
        let notes =
            [(host.draining, ", draining"), (host.slow, ", slow"), (host.up && host.error.is_some(), ", no reply")];
        let notes: String = notes.iter().filter(|(applies, _)| *applies).map(|(_, note)| *note).collect();
        rows.push(vec![
            host.name.clone(),
            host.address.clone(),
            format!("{}{notes}", if host.up { "Up" } else { "Down" }),
            host.drives.to_string(),
            bytes(host.capacity_bytes),
            bytes(host.free_bytes),
            host.leads.to_string(),
            host.version.clone().unwrap_or_else(|| "-".into()),
            host.clock_offset_ms.map_or_else(|| "-".into(), |offset| format!("{offset:+} ms")),
        ]);
    }
    table(&rows)
}

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    let cluster = match &command {
        Command::SetAddress { addresses } => connection.cluster_at(addresses.clone())?,
        _ => connection.cluster()?,
    };
    match command {
        Command::SetAddress { addresses } => {
            crate::cluster::address::run(connection, &cluster, addresses, output).await?
        }
        Command::List => {
            cluster.map().await?;
            let status = status::collect_hosts(&cluster).await;
            if let Some(error) = &status.error {
                tracing::warn!("the cluster does not report its state, so only direct replies count: {}", error.reason);
            }
            output.print(&status.hosts, || list(&status.hosts));
        }
        Command::OkToStop { .. } => unreachable!("it has an exit code of its own"),
        Command::Add { members } => {
            let mut added = Vec::new();
            for address in members {
                let (id, name) = add(&cluster, &address).await.with_context(|| format!("host {address}"))?;
                added.push(HostAddress { id: id.0, name, address });
            }
            output.print(&added, || {
                let names: Vec<&str> = added.iter().map(|host| host.name.as_str()).collect();
                format!(
                    "added: {}. New data is written there from now on, and metadata replicas move there gradually \
                     (see 'forebay status -v')",
                    names.join(", ")
                )
            });
        }
        Command::Drain { name, cancel } => {
            let request = AdminRequest::DrainHost { name: name.clone(), drain: !cancel };
            let map = changed(&cluster, request).await?;
            let writing = map.groups.iter().find(|group| group.writable).map(|group| group.geometry.to_string());
            output.print(&HostDrain { name: name.clone(), draining: !cancel, writable_geometry: writing.clone() }, || {
                if cancel {
                    return format!("host {name} is back in service");
                }
                format!(
                    "host {name} is being drained: it gets no new data, and its metadata replicas and chunks move to \
                     other hosts. Its data is read from there until it has moved. New data is written {}. 'forebay \
                     status' shows when it is drained{}",
                    writing.as_deref().unwrap_or("once enough hosts are up"),
                    if missing_hosts(&map) > 0 {
                        "; too few other hosts are up to take its metadata replicas"
                    } else {
                        ""
                    }
                )
            });
        }
        Command::Remove { name, force } => {
            changed(&cluster, AdminRequest::RemoveHost { name: name.clone(), force }).await?;
            output.print(&Named { name: name.clone() }, || format!("removed host {name}; stop its forebayd"));
        }
    }
    Ok(())
}

/// Adds a host to the map, and then sends it a `Join` request.
async fn add(cluster: &Cluster, address: &str) -> anyhow::Result<(HostId, String)> {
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

/// Sends an administrative request and returns the updated map.
async fn changed(cluster: &Cluster, request: AdminRequest) -> anyhow::Result<Arc<ClusterMap>> {
    let ClusterReply::Done { .. } = cluster.administer(request).await? else {
        bail!("unexpected reply from the cluster to a host change");
    };
    Ok(cluster.current_map().await?)
}
