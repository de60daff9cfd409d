//! Records the new addresses of hosts.
//!
//! It relies on no old address, because any number of hosts may have moved.

use std::time::Duration;

use anyhow::{Context, bail};
use forebay_client::Cluster;
use forebay_cluster::check_addresses;
use forebay_net::call_cluster;
use forebay_types::{Epoch, HostId, Uuid};
use forebay_wire::cluster::{AdminRequest, ClusterError, ClusterReply, ClusterRequest};
use forebay_wire::map::ClusterMap;

use super::ask;
use crate::operations::Connection;
use crate::replies::cluster::HostAddress;

/// Timeout for a host that may be down or at another address.
const HOST_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn record(connection: &Connection, addresses: Vec<String>) -> anyhow::Result<Vec<HostAddress>> {
    let cluster = &connection.cluster_at(addresses.clone())?;
    let seeds = [addresses.clone(), connection.known_seeds()?].concat();
    let (id, hosts) = identify(cluster, addresses).await?;
    let map = newest_map(cluster, id, &seeds).await?;
    check_addresses(&map, &hosts)?;
    cluster.redirect(&map, &hosts);
    // A host that misses this learns the addresses from the map.
    let members: Vec<String> = map.hosts.iter().map(|host| host.address.clone()).collect();
    cluster.learn(map.clone());
    ask_all(cluster, &members, ClusterRequest::Redirect { cluster: id, hosts: hosts.clone() }).await;
    let changed = cluster.administer(AdminRequest::SetAddresses(hosts.clone())).await;
    changed.context("the addresses are not recorded; give every host that has moved in one command")?;
    let name = |id: &HostId| map.host(*id).map_or("", |host| host.name.as_str());
    let moved =
        hosts.iter().map(|(id, address)| HostAddress { id: id.0, name: name(id).into(), address: address.clone() });
    Ok(moved.collect())
}

/// Returns the cluster of the hosts at `addresses`, and the id of each.
async fn identify(cluster: &Cluster, addresses: Vec<String>) -> anyhow::Result<(Uuid, Vec<(HostId, String)>)> {
    let (mut first, mut hosts) = (None, Vec::new());
    for address in addresses {
        super::check_rails(cluster, &address).await?;
        let reply = ask(cluster, &address, &ClusterRequest::Identify).await;
        let reply = reply.with_context(|| format!("no host answers at {address}; start it there first"))?;
        let ClusterReply::Identity(identity) = reply else { bail!("unexpected reply from {address} to Identify") };
        let refused =
            |why: &str| ClusterError::Invalid { reason: format!("host {} at {address} {why}", identity.name) };
        if identity.cluster == Uuid::NIL {
            return Err(
                refused("is in no cluster: start it with its old --dir, or use 'forebay cluster host add'").into()
            );
        }
        if *first.get_or_insert(identity.cluster) != identity.cluster {
            return Err(refused("is in another cluster than the first host: give the hosts of one cluster").into());
        }
        hosts.push((identity.host, address));
    }
    Ok((first.context("no address was given")?, hosts))
}

/// Returns the newest map of cluster `id` that any of `seeds` has. A host that has moved may have an old one.
async fn newest_map(cluster: &Cluster, id: Uuid, seeds: &[String]) -> anyhow::Result<ClusterMap> {
    let replies = ask_all(cluster, seeds, ClusterRequest::GetMap { newer_than: Epoch(0) }).await;
    let maps = replies.into_iter().filter_map(|reply| match reply {
        ClusterReply::Map(Some(map)) if map.cluster == id => Some(*map),
        _ => None,
    });
    maps.max_by_key(|map| map.epoch).context("no host returned the cluster map; run the command again")
}

/// Returns the replies of the hosts that answer.
async fn ask_all(cluster: &Cluster, addresses: &[String], request: ClusterRequest) -> Vec<ClusterReply> {
    let mut calls = tokio::task::JoinSet::new();
    for address in addresses {
        let (peer, request) = (cluster.peer(address), request.clone());
        calls.spawn(async move { call_cluster(&peer, &request, HOST_TIMEOUT).await });
    }
    calls.join_all().await.into_iter().flatten().collect()
}
