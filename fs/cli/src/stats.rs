//! `forebay stats`: the hosts' counters since they started, with totals and ratios.

pub(crate) mod rates;

use std::collections::BTreeMap;
use std::time::Duration;

use forebay_admin::replies::cluster::{Counters, HostCounters};
use forebay_client::Cluster;
use forebay_net::call_cluster;
use forebay_types::HostId;
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::stats::{self, HostStats};

use crate::connect::Connection;
use crate::output::{Output, bytes, table};

/// Total requests from clients, for all services.
const CLIENT_REQUESTS: &str = "client_requests";
/// Total requests from other hosts.
const HOST_REQUESTS: &str = "host_requests";
/// Total bytes that the metadata store wrote.
const STORE_WRITTEN_BYTES: &str = "store_written_bytes";
/// Timeout for a host's reply.
const HOST_TIMEOUT: Duration = Duration::from_secs(5);

/// A host's counters, or the error from requesting them.
pub struct HostReply {
    id: HostId,
    pub name: String,
    pub said: Result<HostStats, String>,
}

pub async fn run(connection: &Connection, verbose: bool, output: &Output) -> anyhow::Result<()> {
    let heard = sample(&connection.cluster()?).await?;
    output.print(&counters(&heard), || as_text(&heard, verbose));
    Ok(())
}

/// Requests the counters of every host.
pub async fn sample(cluster: &Cluster) -> anyhow::Result<Vec<HostReply>> {
    crate::access::need_cluster_key(cluster, "reading the hosts' counters")?;
    let map = cluster.refresh().await?;
    let asked: Vec<_> = map
        .hosts
        .iter()
        .map(|host| {
            let (cluster, id, name, address) = (cluster.clone(), host.id, host.name.clone(), host.address.clone());
            tokio::spawn(async move { HostReply { id, name, said: ask(&cluster, &address).await } })
        })
        .collect();
    let mut heard = Vec::new();
    for host in asked {
        heard.push(host.await?);
    }
    Ok(heard)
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
fn counts(said: &HostStats) -> BTreeMap<&str, u64> {
    let [clients, hosts] = said.requests();
    let sums = [(CLIENT_REQUESTS, clients), (HOST_REQUESTS, hosts), (STORE_WRITTEN_BYTES, said.store_written_bytes())];
    said.counts.iter().map(|(name, value)| (name.as_str(), *value)).chain(sums).collect()
}

/// The sum over all hosts that answered, by name.
fn total(heard: &[HostReply]) -> BTreeMap<&str, u64> {
    let mut total = BTreeMap::new();
    for (name, value) in heard.iter().filter_map(|host| host.said.as_ref().ok()).flat_map(counts) {
        *total.entry(name).or_default() += value;
    }
    // A sum of uptimes or clocks is meaningless.
    total.remove(stats::WALL_CLOCK_MS);
    total.remove(stats::UPTIME_MS);
    total
}

/// Returns bytes written per byte put, or `None` if nothing was put.
fn amplification(written: u64, put: u64) -> Option<f64> {
    (put > 0).then(|| written as f64 / put as f64)
}

fn of_host(said: &HostStats) -> Option<f64> {
    amplification(said.store_written_bytes(), said.get(stats::STORE_PUT_BYTES))
}

/// The metadata stores' write amplification over all hosts.
fn of_all(heard: &[HostReply]) -> Option<f64> {
    let total = total(heard);
    let sum = |name| total.get(name).copied().unwrap_or(0);
    amplification(sum(STORE_WRITTEN_BYTES), sum(stats::STORE_PUT_BYTES))
}

/// Bytes copied by segment cleaning and stripe compaction per byte written, over all hosts.
fn copied_of_all(heard: &[HostReply]) -> Option<f64> {
    let total = total(heard);
    let sum = |name| total.get(name).copied().unwrap_or(0);
    let moved = sum(stats::MOVED_BYTES);
    amplification(sum(stats::DRIVE_CLEANED_BYTES) + moved, sum(stats::DRIVE_WRITTEN_BYTES).saturating_sub(moved))
}

fn counters(heard: &[HostReply]) -> Counters {
    let owned =
        |counts: BTreeMap<&str, u64>| counts.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    let host = |HostReply { id, name, said }: &HostReply| HostCounters {
        id: id.0,
        name: name.clone(),
        counts: said.as_ref().ok().map(|said| owned(counts(said))),
        store_write_amplification: said.as_ref().ok().map(of_host),
        error: said.as_ref().err().cloned(),
    };
    Counters {
        hosts: heard.iter().map(host).collect(),
        total: owned(total(heard)),
        store_write_amplification: of_all(heard),
        drive_copied_per_written: copied_of_all(heard),
    }
}

fn as_text(heard: &[HostReply], verbose: bool) -> String {
    let ratio = |ratio: Option<f64>| ratio.map_or_else(|| "-".to_owned(), |ratio| format!("{ratio:.2}"));
    let heading =
        ["HOST", "UP", "FROM CLIENTS", "FROM HOSTS", "LOG FLUSHES", "PUT", "WRITTEN", "AMPLIFICATION", "MEMORY"];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    for HostReply { name, said, .. } in heard {
        let Ok(said) = said else {
            rows.push(vec![name.clone(), "does not answer".into()]);
            continue;
        };
        let [clients, hosts] = said.requests();
        rows.push(vec![
            name.clone(),
            format!("{} s", said.get(stats::UPTIME_MS) / 1000),
            clients.to_string(),
            hosts.to_string(),
            said.get(stats::STORE_LOG_FLUSHES).to_string(),
            bytes(said.get(stats::STORE_PUT_BYTES)),
            bytes(said.store_written_bytes()),
            ratio(of_host(said)),
            bytes(said.get(stats::MEMORY_BYTES)),
        ]);
    }
    let mut text = table(&rows);
    text += &format!("\n\nall hosts: {} bytes written to metadata stores for each byte put", ratio(of_all(heard)));
    text +=
        &format!("\nall hosts: {} bytes copied on drives for each byte written to them", ratio(copied_of_all(heard)));
    if verbose {
        let mut rows = vec![["COUNT", "ALL HOSTS"].map(str::to_owned).to_vec()];
        rows.extend(total(heard).into_iter().map(|(name, value)| vec![name.to_owned(), value.to_string()]));
        text += &format!("\n\n{}", table(&rows));
    }
    let silent = heard.iter().filter_map(|host| Some((&host.name, host.said.as_ref().err()?)));
    text + &silent.map(|(name, reason)| format!("\n{name}: {reason}")).collect::<String>()
}

#[cfg(test)]
#[path = "stats_tests.rs"]
mod tests;
