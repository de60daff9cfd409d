//! Finds out which cluster keys the hosts hold, and which step of a rotation is safe.

use std::time::Duration;

use clap::Args;
use forebay_client::Cluster;
use forebay_net::{KeyFile, call_cluster};
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::keys::{KeyStatus, KeyUse};
use forebay_wire::map::ClusterMap;

use crate::operations::{Connection, Operation};
use crate::replies::cluster as replies;

/// Timeout for each host's reply.
const HOST_TIMEOUT: Duration = Duration::from_secs(5);

/// A host's keys, or why they are unknown.
struct HostKeys {
    name: String,
    status: Result<KeyStatus, String>,
}

/// Show which keys each host holds, which ones its connections use, and whether the next step is safe.
#[derive(Args)]
pub struct Status {}

impl Operation for Status {
    type Reply = replies::Keys;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let (cluster, file) = (connection.cluster()?, KeyFile::open(&connection.key_file()?)?);
        let hosts = collect(&cluster, &*cluster.map().await?).await;
        Ok(reply(&file.fingerprints(), &hosts, connection.cluster_key()?.host_line()))
    }
}

/// Fails unless every host accepts `key`, which `file` is about to make its current one.
pub async fn check_promotion(cluster: &Cluster, file: &KeyFile, key: &str) -> anyhow::Result<()> {
    check(cluster, file, |hosts| promotion_obstacle(hosts, key)).await
}

/// Fails while a host or a connection uses `key`, which `file` no longer has.
pub async fn check_retirement(cluster: &Cluster, file: &KeyFile, key: &str) -> anyhow::Result<()> {
    let current = file.fingerprints().swap_remove(0);
    check(cluster, file, |hosts| retirement_obstacle(hosts, &current, key)).await
}

async fn check(
    cluster: &Cluster,
    file: &KeyFile,
    obstacle: impl FnOnce(&[HostKeys]) -> Option<String>,
) -> anyhow::Result<()> {
    match obstacle(&collect(cluster, &*cluster.current_map().await?).await) {
        Some(reason) => Err(file.refusal(reason).into()),
        None => Ok(()),
    }
}

async fn collect(cluster: &Cluster, map: &ClusterMap) -> Vec<HostKeys> {
    let mut calls = Vec::new();
    for host in &map.hosts {
        let peer = cluster.peer(&host.address);
        calls.push(tokio::spawn(async move {
            match call_cluster(&peer, &ClusterRequest::KeyStatus, HOST_TIMEOUT).await {
                Ok(ClusterReply::KeyStatus(status)) => Ok(status),
                Ok(ClusterReply::Error(error)) => Err(error.to_string()),
                Ok(_) => Err("unexpected reply to KeyStatus".to_owned()),
                Err(error) => Err(error.to_string()),
            }
        }));
    }
    let mut hosts = Vec::new();
    for (host, call) in map.hosts.iter().zip(calls) {
        let status = call.await.unwrap_or_else(|error| Err(error.to_string()));
        hosts.push(HostKeys { name: host.name.clone(), status });
    }
    hosts
}

/// Why `key` must not become the current key yet, and what to do.
fn promotion_obstacle(hosts: &[HostKeys], key: &str) -> Option<String> {
    hosts.iter().find_map(|HostKeys { name, status }| match status {
        Err(error) => Some(format!(
            "the keys of host {name} are unknown ({error}); bring it back, or use --force and copy the key file to it \
             before it starts"
        )),
        Ok(status) if status.keys.iter().any(|held| held.fingerprint == key) => None,
        Ok(_) => Some(format!("host {name} does not have key {key}; copy the key file to it")),
    })
}

/// Why `key` must not be removed from a file whose current key is `current` yet, and what to do.
fn retirement_obstacle(hosts: &[HostKeys], current: &str, key: &str) -> Option<String> {
    let keys = || hosts.iter().filter_map(|host| Some((&host.name, &host.status.as_ref().ok()?.keys)));
    let is_current = || {
        let (name, _) = keys().find(|(_, keys)| keys.first().is_some_and(|first| first.fingerprint == key))?;
        Some(format!("{key} is still the current key of host {name}; copy the key file to it"))
    };
    let is_used = || {
        let uses = keys().flat_map(|(_, keys)| keys).filter(|held| held.fingerprint == key);
        let mut peers: Vec<&str> = uses.flat_map(|held| &held.peers).map(String::as_str).collect();
        peers.sort_unstable();
        peers.dedup();
        (!peers.is_empty()).then(|| {
            format!(
                "key {key} is still used by {}; copy the key file to those that have the cluster key, and wait a \
                 minute (a credential learns the new key when its program connects; a read-only \
                 file needs the 'host' line from 'forebay cluster key status', and its program a restart)",
                some_of(&peers)
            )
        })
    };
    promotion_obstacle(hosts, current).or_else(is_current).or_else(is_used)
}

/// Lists the first few names.
pub fn some_of(names: &[impl AsRef<str>]) -> String {
    const SHOWN: usize = 5;
    let shown: Vec<&str> = names.iter().take(SHOWN).map(AsRef::as_ref).collect();
    shown.join(", ") + if names.len() > SHOWN { " and others" } else { "" }
}

fn reply(keys: &[String], hosts: &[HostKeys], host_line: String) -> replies::Keys {
    let key = |(n, key): (usize, &String)| {
        let (promotion_obstacle, retirement_obstacle) =
            (promotion_obstacle(hosts, key), retirement_obstacle(hosts, &keys[0], key));
        replies::Key {
            fingerprint: key.clone(),
            current: n == 0,
            can_promote: n > 0 && promotion_obstacle.is_none(),
            can_retire: n > 0 && retirement_obstacle.is_none(),
            promotion_obstacle,
            retirement_obstacle,
        }
    };
    let held = |(n, key): (usize, &KeyUse)| {
        let KeyUse { fingerprint, connections, peers } = key.clone();
        replies::HeldKey { fingerprint, current: n == 0, connections, peers }
    };
    let host = |HostKeys { name, status }: &HostKeys| replies::HostKeys {
        name: name.clone(),
        keys: status.as_ref().ok().map(|status| status.keys.iter().enumerate().map(held).collect()),
        error: status.as_ref().map_or_else(Some, |status| status.problem.as_ref()).cloned(),
    };
    replies::Keys {
        keys: keys.iter().enumerate().map(key).collect(),
        hosts: hosts.iter().map(host).collect(),
        host_line,
    }
}

#[cfg(test)]
#[path = "key_tests.rs"]
mod tests;
