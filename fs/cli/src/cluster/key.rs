//! `forebay cluster key`: the steps of a key rotation.
//!
//! Each step changes this machine's key file only. The administrator copies the file, so no key crosses the storage
//! network.

use std::time::Duration;

use clap::Subcommand;
use forebay_admin::events::Category;
use forebay_admin::replies::cluster as replies;
use forebay_client::Cluster;
use forebay_net::{KeyFile, call_cluster};
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::keys::{KeyStatus, KeyUse};
use forebay_wire::level::Level;
use forebay_wire::map::ClusterMap;
use serde_json::json;

use crate::connect::Connection;
use crate::output::{Output, table};

/// Timeout for each host's reply.
const HOST_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Subcommand)]
pub enum Command {
    /// Show which keys each host holds, which ones its connections use, and whether the next step is safe.
    Status,
    /// Step 1: add a new key to the key file. Hosts accept it once they have a copy of the file.
    Add,
    /// Step 2: make a key of the key file the current one. Fails until every host accepts it.
    Promote {
        /// The key's fingerprint.
        fingerprint: String,
        /// Do not ask the hosts. Writes fail while a running host lacks the key.
        #[arg(long)]
        force: bool,
    },
    /// Step 3: remove a key from the key file. Fails while a host or a connection uses it.
    Retire {
        /// The key's fingerprint.
        fingerprint: String,
        /// Do not ask the hosts. Programs that have no other key lose access.
        #[arg(long)]
        force: bool,
    },
}

/// A host's keys, or why they are unknown.
struct HostKeys {
    name: String,
    status: Result<KeyStatus, String>,
}

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    let (cluster, path) = (connection.cluster()?, connection.key_file()?);
    let mut file = KeyFile::open(&path)?;
    let (done, key) = match command {
        Command::Status => {
            let (keys, hosts) = (file.fingerprints(), collect(&cluster, &*cluster.map().await?).await);
            let line = connection.cluster_key()?.host_line();
            let text = || format!("{}\nA credential's file needs this line: {line}", as_text(&keys, &hosts));
            output.print(&reply(&keys, &hosts, line.clone()), text);
            return Ok(());
        }
        Command::Add => {
            // Release 0.1.0 does not start with two keys in its file, so a rollback would fail.
            cluster.require_level(Level::TWO, "rotating the cluster key").await?;
            ("added", file.add()?)
        }
        Command::Promote { fingerprint, force } => {
            file.promote(&fingerprint)?;
            if !force {
                check(&cluster, &file, |hosts| promotion_obstacle(hosts, &fingerprint)).await?;
            }
            ("promoted", fingerprint)
        }
        Command::Retire { fingerprint, force } => {
            file.retire(&fingerprint)?;
            if !force {
                let current = file.fingerprints().swap_remove(0);
                check(&cluster, &file, |hosts| retirement_obstacle(hosts, &current, &fingerprint)).await?;
            }
            ("retired", fingerprint)
        }
    };
    file.save()?;
    let text = format!("{done} cluster key {key} in {}", path.display());
    crate::audit::record(&cluster, Category::Cluster, &text).await;
    output.print(&json!({ "key_file": path.display().to_string(), "key": key, "keys": file.fingerprints() }), || {
        format!("{text}. Copy the file to every machine that has the key, then run 'forebay cluster key status'")
    });
    Ok(())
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
            format!("key {key} is still used by {}; copy the key file to them and wait a minute", some_of(&peers))
        })
    };
    promotion_obstacle(hosts, current).or_else(is_current).or_else(is_used)
}

/// Lists the first few names.
fn some_of(names: &[impl AsRef<str>]) -> String {
    const SHOWN: usize = 5;
    let shown: Vec<&str> = names.iter().take(SHOWN).map(AsRef::as_ref).collect();
    shown.join(", ") + if names.len() > SHOWN { " and others" } else { "" }
}

fn reply(keys: &[String], hosts: &[HostKeys], host_line: String) -> replies::Keys {
    let key = |(n, key): (usize, &String)| replies::Key {
        fingerprint: key.clone(),
        current: n == 0,
        can_promote: n > 0 && promotion_obstacle(hosts, key).is_none(),
        can_retire: n > 0 && retirement_obstacle(hosts, &keys[0], key).is_none(),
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

fn as_text(keys: &[String], hosts: &[HostKeys]) -> String {
    let mut rows = vec![["HOST", "KEY", "STATE", "CONNECTIONS", "FROM"].map(str::to_owned).to_vec()];
    let mut notes = Vec::new();
    for HostKeys { name, status } in hosts {
        for (n, key) in status.iter().flat_map(|status| &status.keys).enumerate() {
            let state = if n == 0 { "current" } else { "accepted" }.to_owned();
            let (connections, peers) = (key.connections.to_string(), some_of(&key.peers));
            rows.push(vec![name.clone(), key.fingerprint.clone(), state, connections, peers]);
        }
        let problem = status.as_ref().map_or_else(Some, |status| status.problem.as_ref());
        notes.extend(problem.map(|problem| format!("host {name}: {problem}")));
    }
    notes.push(format!("The current key in this machine's file is {}.", keys[0]));
    let verdict =
        |obstacle: Option<String>| obstacle.map_or_else(|| "safe".to_owned(), |why| format!("not yet: {why}"));
    for key in &keys[1..] {
        notes.push(format!("promote {key}: {}", verdict(promotion_obstacle(hosts, key))));
        notes.push(format!("retire {key}: {}", verdict(retirement_obstacle(hosts, &keys[0], key))));
    }
    let notes: Vec<String> = notes.iter().map(|note| forebay_program::console::printable(note)).collect();
    format!("{}\n\n{}", table(&rows), notes.join("\n"))
}

#[cfg(test)]
#[path = "key_tests.rs"]
mod tests;
