//! The progress of an upgrade, and whether a host may be stopped for it.

mod stop;

use std::collections::BTreeMap;
use std::time::Duration;

use forebay_client::{ClientError, Cluster};
use forebay_net::call_cluster;
use forebay_wire::cluster::{ClusterReply, ClusterRequest, ClusterStatus};
use forebay_wire::level::{HostLevel, Level, LevelStatus};
use forebay_wire::map::{ClusterMap, HostEntry, HostState};
use futures::future::join_all;
use schemars::JsonSchema;
use serde::Serialize;

pub use self::stop::reasons_not_to_stop;

/// What to do about an [`outage`].
pub const OUTAGE_REMEDY: &str = "'forebay cluster upgrade status' shows the next step";
/// Timeout for the replies of one host.
const HOST_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of an upgrade.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct Upgrade {
    /// The cluster's level.
    pub level: u32,
    /// The highest level that this program supports.
    pub newest_level: u32,
    /// Whether the cluster has that level.
    pub finished: bool,
    /// Whether it does not, and every host is up and supports it.
    pub can_finish: bool,
    /// The storage hosts.
    pub hosts: Vec<HostVersion>,
    /// The sessions of programs that speak an older protocol than this one.
    pub older_sessions: Vec<OlderSession>,
    /// Number of sessions whose protocol the cluster group's leader does not know.
    pub unknown_sessions: usize,
    /// What to do next.
    pub next_step: String,
}

/// What a host runs. The optional fields are absent if it did not reply.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, JsonSchema)]
pub struct HostVersion {
    /// Its name.
    pub name: String,
    /// Whether the cluster counts it as up.
    pub up: bool,
    /// The release of its `forebayd`.
    pub version: Option<String>,
    /// The protocol version of the connection to it.
    pub protocol: Option<u16>,
    /// The highest level that it supports.
    pub level: Option<u32>,
    /// The level that a program must support to open its store.
    pub store_level: Option<u32>,
    /// Why it did not reply.
    pub error: Option<String>,
}

/// A session of an older program.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct OlderSession {
    /// Its id.
    pub id: u64,
    /// The client's name.
    pub client: String,
    /// The filesystem.
    pub fs: String,
    /// The client's protocol version.
    pub protocol: u16,
}

pub(crate) async fn report(cluster: &Cluster) -> Result<ClusterStatus, ClientError> {
    match cluster.ask(&ClusterRequest::Status).await? {
        ClusterReply::Status(report) => Ok(*report),
        _ => Err(ClientError::UnexpectedReply { what: "Status" }),
    }
}

/// Asks the cluster group and every host.
pub async fn status(cluster: &Cluster) -> Result<Upgrade, ClientError> {
    let report = report(cluster).await?;
    let level = cluster.level_status(true).await?;
    Ok(judge(&report, &level, host_versions(cluster, &report.map, HOST_TIMEOUT).await))
}

/// Asks each host that is up what it runs. The result is in the order of the map.
pub async fn host_versions(cluster: &Cluster, map: &ClusterMap, timeout: Duration) -> Vec<HostVersion> {
    let mut calls = Vec::new();
    for entry in &map.hosts {
        calls.push(host_version(cluster, entry, timeout));
    }
    join_all(calls).await
}

async fn host_version(cluster: &Cluster, entry: &HostEntry, timeout: Duration) -> HostVersion {
    let mut host = HostVersion { name: entry.name.clone(), up: entry.state == HostState::Up, ..HostVersion::default() };
    if !host.up {
        return HostVersion { error: Some("it is down".into()), ..host };
    }
    let asking = async {
        let peer = cluster.peer(&entry.address);
        let ClusterReply::Identity(identity) = call_cluster(&peer, &ClusterRequest::Identify, timeout).await? else {
            return Err(ClientError::UnexpectedReply { what: "Identify" });
        };
        Ok((identity.version, peer.version(timeout).await?, host_level(cluster, &entry.address, timeout).await?))
    };
    match tokio::time::timeout(timeout, asking).await {
        Ok(Ok((version, protocol, levels))) => {
            (host.version, host.protocol) = (Some(version), Some(protocol));
            (host.level, host.store_level) = (Some(levels.supported.0), Some(levels.store.0));
        }
        Ok(Err(error)) => host.error = Some(error.to_string()),
        Err(_) => host.error = Some(format!("no reply within {} ms", timeout.as_millis())),
    }
    host
}

/// Asks one host for its levels.
pub async fn host_level(cluster: &Cluster, address: &str, timeout: Duration) -> Result<HostLevel, ClientError> {
    match call_cluster(&cluster.peer(address), &ClusterRequest::HostLevel, timeout).await? {
        ClusterReply::HostLevel(levels) => Ok(levels),
        ClusterReply::Error(error) => Err(error.into()),
        _ => Err(ClientError::UnexpectedReply { what: "HostLevel" }),
    }
}

/// Returns why a cluster at this level serves nothing, or `None` if it serves.
pub fn outage(level: u32) -> Option<String> {
    (level < Level::SERVING.0).then(|| {
        format!(
            "the cluster is at level {level}, so hosts of this release serve nothing until 'forebay cluster upgrade \
             finish'"
        )
    })
}

fn judge(report: &ClusterStatus, status: &LevelStatus, hosts: Vec<HostVersion>) -> Upgrade {
    let protocols: BTreeMap<_, _> = status.sessions.iter().copied().collect();
    let (mut older_sessions, mut unknown_sessions) = (Vec::new(), 0);
    for (id, client, fs, _) in &report.sessions {
        match protocols.get(id) {
            Some(&protocol) if protocol < forebay_wire::VERSION => {
                older_sessions.push(OlderSession { id: id.0, client: client.clone(), fs: fs.clone(), protocol });
            }
            Some(_) => {}
            None => unknown_sessions += 1,
        }
    }
    let (finished, is_serving) = (status.level >= Level::NEWEST, status.level >= Level::SERVING);
    let silent = hosts.iter().find(|host| host.level.is_none());
    let older = hosts.iter().find(|host| host.level.is_some_and(|level| level < Level::NEWEST.0));
    let next_step = match (silent, older) {
        _ if finished && older_sessions.is_empty() => "none: the upgrade is finished".into(),
        _ if finished => {
            "the upgrade is finished; install this release where the older clients run, and restart them: \
                          'forebay local restart' does that for a mount while its jobs run"
                .into()
        }
        // A rolling upgrade would not keep the cluster in service: each restarted host would refuse its clients.
        (_, Some(HostVersion { name, .. })) if !is_serving => format!(
            "a rolling upgrade needs cluster level {}: finish the last upgrade with the hosts' previous release, or \
             stop the cluster and start host {name} and all others with the new release",
            Level::SERVING
        ),
        (Some(HostVersion { name, .. }), _) if !is_serving => format!(
            "start host {name} with the new release; if it is lost, run 'forebay cluster host drain {name}', then \
             'forebay cluster host remove {name} --force'. The cluster serves nothing until the upgrade is finished"
        ),
        (None, None) if !is_serving => {
            "run 'forebay cluster upgrade finish'; until then the cluster serves nothing, and after that no host can \
             be rolled back"
                .into()
        }
        (Some(HostVersion { name, .. }), _) => format!("start host {name}, or remove it: its version is unknown"),
        (None, Some(HostVersion { name, .. })) => {
            format!("run 'forebay cluster host ok-to-stop {name}', then restart host {name} with the new release")
        }
        (None, None) => "run 'forebay cluster upgrade finish'; after that no host can be rolled back".into(),
    };
    let can_finish = !finished && silent.is_none() && older.is_none();
    let (level, newest_level) = (status.level.0, Level::NEWEST.0);
    Upgrade { level, newest_level, finished, can_finish, hosts, older_sessions, unknown_sessions, next_step }
}

#[cfg(test)]
#[path = "upgrade_tests.rs"]
mod tests;
