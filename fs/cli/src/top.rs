//! `forebay top`: who causes the load now.

mod screen;

use std::io::IsTerminal;
use std::time::Duration;

use forebay_admin::activity::{self, GroupBy, Sample, Usage};
use forebay_admin::operations::{Connection, invalid, job};
use forebay_admin::rates::{self, HostRates, Latency};
use forebay_client::Cluster;
use forebay_control::client::StagerClient;
use forebay_control::stager::{StagerReply, StagerRequest};
use forebay_net::call_cluster;
use forebay_program::console::printable;
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::stats::HostStats;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::output::{Output, bytes, table};

/// Timeout for a host's counters, and for a newer map.
const HOST_TIMEOUT: Duration = Duration::from_secs(2);
const STAGER_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(clap::Args)]
pub struct Arguments {
    /// What each line shows.
    #[arg(long, value_enum, default_value_t = View::Job)]
    by: View,
    /// Print one table and exit. This is the default without a terminal, and with --json.
    #[arg(long)]
    once: bool,
    /// Seconds between updates, and between the two samples of the hosts' counters.
    #[arg(long, value_name = "SECONDS", default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=3600))]
    interval: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum View {
    /// A Slurm job.
    Job,
    /// A user.
    User,
    /// A compute node.
    Node,
    /// A storage host.
    Host,
    /// A filesystem.
    Filesystem,
}

impl View {
    const ALL: [Self; 5] = [Self::Job, Self::User, Self::Node, Self::Host, Self::Filesystem];

    fn word(self) -> &'static str {
        ["job", "user", "node", "host", "filesystem"][self as usize]
    }

    /// How the mounts' reports are grouped; `None` for the view of the hosts' own counters.
    fn grouping(self) -> Option<GroupBy> {
        match self {
            Self::Job => Some(GroupBy::Job),
            Self::User => Some(GroupBy::User),
            Self::Node => Some(GroupBy::Node),
            Self::Host => None,
            Self::Filesystem => Some(GroupBy::Filesystem),
        }
    }
}

/// The figures of one update.
#[derive(Default)]
struct Figures {
    sample: Sample,
    counters: Vec<HostStats>,
    hosts: Vec<HostRates>,
}

/// Where the figures come from.
enum Source {
    Cluster(Cluster),
    /// For a user, who gets no counters of hosts.
    Stager(StagerClient),
}

impl Figures {
    /// Fetches new figures. The hosts' rates are those since `before`.
    async fn fetch(source: &Source, before: &[HostStats]) -> anyhow::Result<Self> {
        let cluster = match source {
            Source::Cluster(cluster) => cluster,
            Source::Stager(stager) => {
                let (stager, request) = (stager.clone(), StagerRequest::Activity { within_ms: activity::WINDOW_MS });
                let call = move || stager.call_within(request, STAGER_TIMEOUT);
                return match tokio::task::spawn_blocking(call).await?? {
                    StagerReply::Activity(own) => {
                        let sample = Sample { rows: own.rows, truncated: own.truncated, silent_hosts: Vec::new() };
                        Ok(Self { sample, ..Self::default() })
                    }
                    other => Err(job::refusal(other, "I/O").into()),
                };
            }
        };
        let mut calls = JoinSet::new();
        for host in &cluster.map().await?.hosts {
            let peer = cluster.peer(&host.address);
            calls.spawn(async move { call_cluster(&peer, &ClusterRequest::HostStats, HOST_TIMEOUT).await });
        }
        let sample = activity::fetch(cluster).await?;
        let mut counters = Vec::new();
        for reply in calls.join_all().await {
            if let Ok(ClusterReply::HostStats(stats)) = reply {
                counters.push(stats);
            }
        }
        counters.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(Self { sample, hosts: rates::between(before, &counters).hosts, counters })
    }

    /// The cells of a view, the heading first.
    fn cells(&self, view: View) -> Vec<Vec<String>> {
        let (columns, lines): (&[&str], Vec<_>) = match view.grouping() {
            Some(by) => (&USAGE_COLUMNS, activity::group(&self.sample, by).iter().map(usage_cells).collect()),
            None => (&HOST_COLUMNS, self.hosts.iter().map(host_cells).collect()),
        };
        let heading = std::iter::once(view.word().to_uppercase()).chain(columns.iter().map(|name| (*name).to_owned()));
        let mut cells: Vec<Vec<String>> = std::iter::once(heading.collect()).chain(lines).collect();
        if !matches!(view, View::Job | View::Host) {
            for line in &mut cells {
                line.remove(1);
            }
        }
        cells
    }

    /// What the reader must know about the table; empty if nothing.
    fn note(&self) -> String {
        match &self.sample {
            Sample { silent_hosts, .. } if !silent_hosts.is_empty() => {
                printable(&format!("no answer from {}: some I/O may be missing", silent_hosts.join(", ")))
            }
            Sample { truncated: true, .. } => "too many jobs: those that have been idle longest are left out".into(),
            Sample { rows, .. } if rows.is_empty() => "no mount has reported I/O in the last 5 minutes".into(),
            _ => String::new(),
        }
    }

    fn as_json(&self, view: View) -> Value {
        let rows = view.grouping().map_or_else(|| json!(self.hosts), |by| json!(activity::group(&self.sample, by)));
        let Sample { truncated, silent_hosts, .. } = &self.sample;
        json!({ "by": view.word(), "rows": rows, "truncated": truncated, "silent_hosts": silent_hosts })
    }
}

const USAGE_COLUMNS: [&str; 10] =
    ["USER", "NODES", "READ/S", "WRITE/S", "READS/S", "WRITES/S", "META/S", "LATENCY", "READ", "WRITTEN"];
const HOST_COLUMNS: [&str; 7] = ["READ/S", "WRITE/S", "READS/S", "WRITES/S", "META/S", "READ P99", "WRITE P99"];

fn milliseconds(time_us: Option<f64>) -> String {
    time_us.map_or_else(|| "-".to_owned(), |time_us| format!("{:.2} ms", time_us / 1000.0))
}

fn usage_cells(usage: &Usage) -> Vec<String> {
    vec![
        printable(&usage.name),
        printable(usage.user.as_deref().unwrap_or("-")),
        usage.nodes.to_string(),
        bytes(usage.read_bytes_per_sec as u64),
        bytes(usage.write_bytes_per_sec as u64),
        format!("{:.0}", usage.read_per_sec),
        format!("{:.0}", usage.write_per_sec),
        format!("{:.0}", usage.meta_per_sec),
        milliseconds(usage.mean_us.map(|mean_us| mean_us as f64)),
        bytes(usage.read_bytes),
        bytes(usage.written_bytes),
    ]
}

fn host_cells(HostRates { name, load, .. }: &HostRates) -> Vec<String> {
    let p99 = |latency: Option<Latency>| milliseconds(latency.map(|latency| latency.p99_us));
    vec![
        printable(name),
        bytes(load.throughput.read_bytes_per_sec as u64),
        bytes(load.throughput.write_bytes_per_sec as u64),
        format!("{:.0}", load.ops.read_per_sec),
        format!("{:.0}", load.ops.write_per_sec),
        format!("{:.0}", load.ops.meta_per_sec),
        p99(load.latency.read),
        p99(load.latency.write),
    ]
}

pub async fn run(connection: &Connection, arguments: Arguments, output: &Output) -> anyhow::Result<()> {
    let (view, interval) = (arguments.by, Duration::from_secs(arguments.interval));
    let source = if !connection.is_users()? {
        let cluster = connection.cluster()?;
        cluster.refresh().await?;
        Source::Cluster(cluster)
    } else if view == View::Host {
        return Err(invalid("the hosts' counters need the cluster key: choose another --by".into()));
    } else {
        Source::Stager(connection.stager()?)
    };
    let mut figures = Figures::fetch(&source, &[]).await?;
    if !arguments.once && !output.is_json() && std::io::stdout().is_terminal() && std::io::stdin().is_terminal() {
        return screen::show(source, figures, view, interval).await;
    }
    if view == View::Host {
        tokio::time::sleep(interval).await;
        figures = Figures::fetch(&source, &figures.counters).await?;
    }
    output.print(&figures.as_json(view), || format!("{}\n\n{}", table(&figures.cells(view)), figures.note()));
    Ok(())
}
