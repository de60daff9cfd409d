//! `forebay stats --category`: the hosts' load over a short interval.

use std::time::Duration;

use forebay_admin::operations::Connection;
use forebay_admin::operations::cluster::stats;
use forebay_admin::rates::{self, Latency, Load};
use forebay_wire::stats::HostStats;
use serde_json::json;

use crate::output::{Output, bytes, table};

#[derive(Clone, Copy, clap::ValueEnum)]
pub enum Category {
    /// Requests per second.
    Ops,
    /// Bytes per second.
    Throughput,
    /// The time that hosts take to serve a request.
    Latency,
}

pub async fn run(connection: &Connection, category: Category, seconds: u64, output: &Output) -> anyhow::Result<()> {
    let cluster = connection.cluster()?;
    let before: Vec<HostStats> = stats::sample(&cluster).await?.into_iter().flat_map(|host| host.reply).collect();
    tokio::time::sleep(Duration::from_secs(seconds)).await;
    let replies = stats::sample(&cluster).await?;
    let after: Vec<HostStats> = replies.iter().flat_map(|host| host.reply.clone()).collect();
    let rates = rates::between(&before, &after);
    let names = replies.iter().map(|host| host.name.as_str());
    let missing: Vec<_> = names.filter(|name| rates.hosts.iter().all(|host| host.name != *name)).collect();
    let part = |load: &Load| match category {
        Category::Ops => json!(load.ops),
        Category::Throughput => json!(load.throughput),
        Category::Latency => json!(load.latency),
    };
    let hosts = rates.hosts.iter().map(|host| json!({ "name": host.name, "rates": part(&host.load) }));
    let hosts: Vec<_> = hosts.collect();
    let value = json!({ "interval_s": seconds, "total": part(&rates.total), "hosts": hosts, "missing": missing });
    output.print(&value, || {
        let heading: &[&str] = match category {
            Category::Ops => &["HOST", "READS/S", "WRITES/S", "METADATA/S"],
            Category::Throughput => &["HOST", "READ", "WRITTEN"],
            Category::Latency => &["HOST", "READ P50/P99", "WRITE P50/P99", "METADATA P50/P99"],
        };
        let mut rows: Vec<Vec<String>> = vec![heading.iter().map(|cell| (*cell).to_owned()).collect()];
        rows.extend(rates.hosts.iter().map(|host| row(&host.name, &host.load, category)));
        rows.extend(missing.iter().map(|name| vec![(*name).to_owned(), "no data".into()]));
        rows.push(row("all hosts", &rates.total, category));
        table(&rows)
    });
    Ok(())
}

fn row(name: &str, Load { ops, throughput, latency }: &Load, category: Category) -> Vec<String> {
    let time = |latency: Option<Latency>| {
        latency.map_or_else(|| "-".into(), |us| format!("{:.2}/{:.2} ms", us.p50_us / 1000.0, us.p99_us / 1000.0))
    };
    let cells = match category {
        Category::Ops => [ops.read_per_sec, ops.write_per_sec, ops.meta_per_sec].map(|n| format!("{n:.0}")).to_vec(),
        Category::Throughput => [throughput.read_bytes_per_sec, throughput.write_bytes_per_sec]
            .map(|rate| format!("{}/s", bytes(rate as u64)))
            .to_vec(),
        Category::Latency => [latency.read, latency.write, latency.meta].map(time).to_vec(),
    };
    std::iter::once(name.to_owned()).chain(cells).collect()
}
