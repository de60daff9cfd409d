//! `forebay cluster drive`: lists, adds, drains and removes drives.

use std::str::FromStr;

use anyhow::bail;
use clap::Subcommand;
use forebay_admin::replies::cluster::{AddedDrive, ChangedDrive, DriveDetails};
use forebay_client::Cluster;
use forebay_server::DriveSpec;
use forebay_types::DriveId;
use forebay_wire::cluster::{AdminRequest, ClusterReply, ClusterRequest, ClusterStatus};
use forebay_wire::map::{ClusterMap, DriveEntry, DriveHealth, DriveState, HostState};

use crate::cluster::ask;
use crate::connect::Connection;
use crate::error::UsageError;
use crate::output::{Output, bytes, table};

#[derive(Subcommand)]
pub enum Command {
    /// List drives with their host, state, usage, latency and path.
    List,
    /// Format a drive on a running host and add it to the cluster. Nothing is overwritten, and the host remembers the
    /// drive across restarts. Run it again to resume after a failure.
    Add {
        /// The host's name.
        host: String,
        /// An empty block device on that host, or PATH:SIZE for a new file. Without it, the drives of new --drive
        /// options of its forebayd are added.
        #[arg(value_name = "PATH[:SIZE]")]
        path: Option<DriveSpec>,
    },
    /// Stop writing to a drive and move its chunks to other drives. 'forebay cluster drive list' shows when it is
    /// empty.
    Drain {
        /// The drive, as in drive-7.
        drive: DriveArg,
        /// Stop draining it.
        #[arg(long)]
        cancel: bool,
    },
    /// Remove a drained drive from the cluster. Fails while data is left on it.
    Remove {
        /// The drive, as in drive-7.
        drive: DriveArg,
        /// Abandon its chunks if all data can be read without them. They are rebuilt once another host can take them.
        #[arg(long)]
        force: bool,
    },
}

/// A drive argument, such as `drive-7`.
#[derive(Clone, Copy, Debug)]
pub struct DriveArg(DriveId);

impl FromStr for DriveArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let number = text.strip_prefix("drive-").unwrap_or(text).parse();
        let number = number.map_err(|_| format!("'{text}' is not a drive name; use the form drive-7"))?;
        Ok(Self(DriveId(number)))
    }
}

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    let cluster = connection.cluster()?;
    match command {
        Command::List => {
            let ClusterReply::Status(status) = cluster.ask(&ClusterRequest::Status).await? else {
                bail!("unexpected reply from the cluster to Status");
            };
            let paths = paths(&cluster, &status.map).await;
            let all: Vec<_> = status.map.drives.iter().map(|drive| details(&status, drive, &paths)).collect();
            output.print(&all, || as_text(&status, &paths));
        }
        Command::Add { host, path } => {
            let added = add(&cluster, &host, path).await?;
            let value: Vec<_> =
                added.iter().map(|drive| AddedDrive { id: drive.id.0, uuid: drive.uuid.to_string() }).collect();
            output.print(&value, || {
                let names: Vec<String> = added.iter().map(|drive| drive.id.to_string()).collect();
                format!("added: {}. New data is written there once the host has opened them", names.join(", "))
            });
        }
        Command::Drain { drive: DriveArg(drive), cancel } => {
            change(&cluster, AdminRequest::DrainDrive { drive, drain: !cancel }).await?;
            output.print(&ChangedDrive { drive: drive.0, draining: Some(!cancel) }, || match cancel {
                true => format!("{drive} is back in service"),
                false => format!(
                    "{drive} is being drained: it gets no new data, and its chunks stay readable while they move to \
                     other drives. 'forebay cluster drive list' shows when it is empty"
                ),
            });
        }
        Command::Remove { drive: DriveArg(drive), force } => {
            change(&cluster, AdminRequest::RemoveDrive { drive, force }).await?;
            output.print(&ChangedDrive { drive: drive.0, draining: None }, || {
                format!("removed {drive}; drop its --drive option before forebayd next starts")
            });
        }
    }
    Ok(())
}

async fn change(cluster: &Cluster, request: AdminRequest) -> anyhow::Result<()> {
    match cluster.administer(request).await? {
        ClusterReply::Done { .. } => Ok(()),
        _ => bail!("unexpected reply from the cluster to a drive change"),
    }
}

/// Adds a new drive at `path`, or else the host's drives that are not in the cluster yet. Returns their map entries.
async fn add(cluster: &Cluster, name: &str, path: Option<DriveSpec>) -> anyhow::Result<Vec<DriveEntry>> {
    let map = cluster.current_map().await?;
    let Some(host) = map.host_named(name) else {
        let have = map.hosts.iter().map(|host| host.name.as_str()).collect::<Vec<_>>().join(", ");
        return Err(UsageError::UnknownHost { host: name.into(), have }.into());
    };
    let request = path.map_or(ClusterRequest::Identify, |DriveSpec { path, size_bytes }| {
        ClusterRequest::PrepareDrive { host: host.id, path: path.display().to_string(), size_bytes }
    });
    let mut drives = match ask(cluster, &host.address, &request).await? {
        ClusterReply::Identity(identity) => identity.drives,
        ClusterReply::Drive { uuid, size_bytes } => vec![(uuid, size_bytes)],
        _ => bail!("unexpected reply from host {name} about its drives"),
    };
    let is_new = |map: &ClusterMap, drive: &DriveEntry| map.drive(drive.id).is_none();
    drives.retain(|(uuid, _)| !map.drives.iter().any(|drive| drive.uuid == *uuid));
    if drives.is_empty() {
        return Err(UsageError::NoNewDrive { host: name.into() }.into());
    }
    change(cluster, AdminRequest::AddDrives { host: name.into(), drives }).await?;
    let after = cluster.current_map().await?;
    Ok(after.drives.iter().filter(|drive| is_new(&map, drive)).cloned().collect())
}

fn state(map: &ClusterMap, drive: &DriveEntry) -> &'static str {
    let host_is_up = map.host(drive.host).is_some_and(|host| host.state == HostState::Up);
    match (host_is_up, drive.state, drive.draining, drive.health) {
        (false, ..) => "host down",
        (_, DriveState::Failed, ..) => "failed",
        (_, _, true, _) => "draining",
        (.., DriveHealth::Slow) => "slow",
        (.., DriveHealth::Damaging) => "damaging",
        _ => "active",
    }
}

/// The block device or file of each drive whose host responds.
type Paths = std::collections::BTreeMap<forebay_types::Uuid, String>;

async fn paths(cluster: &Cluster, map: &ClusterMap) -> Paths {
    let mut calls = tokio::task::JoinSet::new();
    for host in map.hosts.iter().filter(|host| host.state == forebay_wire::map::HostState::Up) {
        let (cluster, address) = (cluster.clone(), host.address.clone());
        calls.spawn(async move { forebay_admin::status::host_report(&cluster, &address).await.ok().flatten() });
    }
    let reports = calls.join_all().await.into_iter().flatten();
    reports.flat_map(|report| report.drives).map(|drive| (drive.uuid, drive.path)).collect()
}

fn details(status: &ClusterStatus, drive: &DriveEntry, paths: &Paths) -> DriveDetails {
    let stats = status.drives.iter().find(|stats| stats.drive == drive.id);
    let host = status.map.host(drive.host).map(|host| host.name.as_str());
    DriveDetails {
        id: drive.id.0,
        host: host.map(Into::into),
        uuid: drive.uuid.to_string(),
        path: paths.get(&drive.uuid).cloned(),
        state: state(&status.map, drive).into(),
        draining: drive.draining,
        capacity_bytes: drive.capacity_bytes,
        live_bytes: stats.map(|s| s.live_bytes),
        free_bytes: stats.map(|s| s.free_bytes),
        chunks: stats.map(|s| s.chunks),
        corrupt_chunks: stats.map(|s| s.corrupt_chunks),
        write_us: stats.and_then(|s| s.times.write_us.checked_div(s.times.writes)),
        read_us: stats.and_then(|s| s.times.read_us.checked_div(s.times.reads)),
        failure: stats.map(|s| s.failure.clone()),
    }
}

/// Formats the mean latency since the host started, in milliseconds.
fn mean(sum_us: u64, count: u64) -> Option<String> {
    (count > 0).then(|| format!("{:.1} ms", sum_us as f64 / count as f64 / 1000.0))
}

fn as_text(status: &ClusterStatus, paths: &Paths) -> String {
    let heading =
        ["DRIVE", "HOST", "STATE", "SIZE", "LIVE", "FREE", "CHUNKS", "CORRUPT", "WRITE", "READ", "UUID", "PATH"];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    let mut failures = Vec::new();
    for drive in &status.map.drives {
        let host = status.map.host(drive.host).map_or_else(String::new, |host| host.name.clone());
        let stats = status.drives.iter().find(|stats| stats.drive == drive.id);
        let known = |value: Option<String>| value.unwrap_or_else(|| "-".into());
        rows.push(vec![
            drive.id.to_string(),
            host,
            state(&status.map, drive).to_owned(),
            bytes(drive.capacity_bytes),
            known(stats.map(|s| bytes(s.live_bytes))),
            known(stats.map(|s| bytes(s.free_bytes))),
            known(stats.map(|s| s.chunks.to_string())),
            known(stats.map(|s| s.corrupt_chunks.to_string())),
            known(stats.and_then(|s| mean(s.times.write_us, s.times.writes))),
            known(stats.and_then(|s| mean(s.times.read_us, s.times.reads))),
            drive.uuid.to_string(),
            known(paths.get(&drive.uuid).cloned()),
        ]);
        failures.extend(stats.filter(|s| !s.failure.is_empty()).map(|s| format!("{}: {}", drive.id, s.failure)));
    }
    let mut text = table(&rows);
    if !failures.is_empty() {
        text += &format!("\n\n{}", failures.join("\n"));
    }
    text
}
