//! The hosts' counters since they started, with totals and ratios.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use forebay_client::Cluster;
use forebay_net::call_cluster;
use forebay_types::HostId;
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::stats;
use forebay_wire::stats::HostStats;

use crate::operations::{Connection, Operation};
use crate::replies::cluster::{Counters, HostCounters};

/// Total requests from clients, for all services.
pub const CLIENT_REQUESTS: &str = "client_requests";

/// Total requests from other hosts.
pub const HOST_REQUESTS: &str = "host_requests";

/// Total bytes that the metadata store wrote.
pub const STORE_WRITTEN_BYTES: &str = "store_written_bytes";

/// Timeout for a host's reply.
const HOST_TIMEOUT: Duration = Duration::from_secs(5);

/// A host's counters, or the error from requesting them.
pub struct HostReply {
    id: HostId,
    pub name: String,
    /// Its counters.
    pub reply: Result<HostStats, String>,
}

/// Show each host's counters.
#[derive(Args)]
pub struct Show {}

impl Operation for Show {
    type Reply = Counters;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        Ok(counters(&sample(&connection.cluster()?).await?))
    }
}

/// Requests the counters of every host.
pub async fn sample(cluster: &Cluster) -> anyhow::Result<Vec<HostReply>> {
    crate::operations::access::need_cluster_key(cluster, "reading the hosts' counters")?;
    let map = cluster.refresh().await?;
    let asked: Vec<_> = map
        .hosts
        .iter()
        .map(|host| {
            let (cluster, id, name, address) = (cluster.clone(), host.id, host.name.clone(), host.address.clone());
            tokio::spawn(async move { HostReply { id, name, reply: ask(&cluster, &address).await } })
        })
        .collect();
    let mut samples = Vec::new();
    for host in asked {
        samples.push(host.await?);
    }
    Ok(samples)
}

async fn ask(cluster: &Cluster, address: &str) -> Result<HostStats, String> {
    match call_cluster(&cluster.peer(address), &ClusterRequest::HostStats, HOST_TIMEOUT).await {
        Ok(ClusterReply::HostStats(stats)) => Ok(stats),
        Ok(ClusterReply::Error(error)) => Err(error.to_string()),
        Ok(other) => Err(format!("unexpected reply to HostStats: {other:?}")),
        Err(error) => Err(error.to_string()),
    }
}

/// Returns a host's counters and the totals derived from them, by name.
fn counts(reply: &HostStats) -> BTreeMap<&str, u64> {
    let [clients, hosts] = reply.requests();
    let sums = [(CLIENT_REQUESTS, clients), (HOST_REQUESTS, hosts), (STORE_WRITTEN_BYTES, reply.store_written_bytes())];
    reply.counts.iter().map(|(name, value)| (name.as_str(), *value)).chain(sums).collect()
}

/// The sum over all hosts that answered, by name.
fn total(samples: &[HostReply]) -> BTreeMap<&str, u64> {
    let mut total = BTreeMap::new();
    for (name, value) in samples.iter().filter_map(|host| host.reply.as_ref().ok()).flat_map(counts) {
        *total.entry(name).or_default() += value;
    }
    // A sum of uptimes, clocks or limits is meaningless.
    total.remove(stats::OPEN_FILES_LIMIT);
    total.remove(stats::WALL_CLOCK_MS);
    total.remove(stats::UPTIME_MS);
    total
}

/// Returns bytes written per byte put, or `None` if nothing was put.
fn amplification(written: u64, put: u64) -> Option<f64> {
    (put > 0).then(|| written as f64 / put as f64)
}

fn of_host(reply: &HostStats) -> Option<f64> {
    amplification(reply.store_written_bytes(), reply.get(stats::STORE_PUT_BYTES))
}

/// The metadata stores' write amplification over all hosts.
fn of_all(samples: &[HostReply]) -> Option<f64> {
    let total = total(samples);
    let sum = |name| total.get(name).copied().unwrap_or(0);
    amplification(sum(STORE_WRITTEN_BYTES), sum(stats::STORE_PUT_BYTES))
}

/// Bytes copied by segment cleaning and stripe compaction per byte written, over all hosts.
fn copied_of_all(samples: &[HostReply]) -> Option<f64> {
    let total = total(samples);
    let sum = |name| total.get(name).copied().unwrap_or(0);
    let moved = sum(stats::MOVED_BYTES);
    amplification(sum(stats::DRIVE_CLEANED_BYTES) + moved, sum(stats::DRIVE_WRITTEN_BYTES).saturating_sub(moved))
}

fn counters(samples: &[HostReply]) -> Counters {
    let owned =
        |counts: BTreeMap<&str, u64>| counts.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    let host = |HostReply { id, name, reply }: &HostReply| HostCounters {
        id: id.0,
        name: name.clone(),
        counts: reply.as_ref().ok().map(|reply| owned(counts(reply))),
        store_write_amplification: reply.as_ref().ok().map(of_host),
        error: reply.as_ref().err().cloned(),
    };
    Counters {
        hosts: samples.iter().map(host).collect(),
        total: owned(total(samples)),
        store_write_amplification: of_all(samples),
        drive_copied_per_written: copied_of_all(samples),
    }
}

#[cfg(test)]
#[path = "stats_tests.rs"]
mod tests;
