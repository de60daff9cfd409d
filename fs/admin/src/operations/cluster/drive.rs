//! Lists, adds, drains and removes drives.

use anyhow::bail;
use clap::Args;
use forebay_client::Cluster;
use forebay_drive::DriveSpec;
use forebay_types::DriveId;
use forebay_wire::cluster::{AdminRequest, ClusterReply, ClusterRequest, ClusterStatus};
use forebay_wire::map::{ClusterMap, DriveClass, DriveEntry, DriveHealth, DriveState, HostState};

use super::{ask, change, host_named};
use crate::operations::{Connection, Operation, UsageError};
use crate::replies::cluster::{AddedDrive, ChangedDrive, DriveDetails};

const CHANGE: &str = "a drive change";

/// List drives with their host, state, usage, latency and path.
#[derive(Args)]
pub struct List {}

impl Operation for List {
    type Reply = Vec<DriveDetails>;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let cluster = connection.cluster()?;
        let ClusterReply::Status(status) = cluster.ask(&ClusterRequest::Status).await? else {
            bail!("unexpected reply from the cluster to Status");
        };
        let paths = paths(&cluster, &status.map).await;
        Ok(status.map.drives.iter().map(|drive| details(&status, drive, &paths)).collect())
    }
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
        calls.spawn(async move { crate::status::host_report(&cluster, &address).await.ok() });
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
        class: drive.class,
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

/// Format a drive on a running host and add it to the cluster. Nothing is overwritten, and the host remembers the
/// drive across restarts. Run it again to resume after a failure.
#[derive(Args)]
pub struct Add {
    /// The host's name.
    pub host: String,
    /// An empty block device on that host, or PATH:SIZE for a new file. Without it, the drives of new --drive
    /// options of its forebayd are added.
    #[arg(value_name = "PATH[:SIZE]")]
    pub path: Option<DriveSpec>,
    /// hot, or warm for a slower drive that takes only idle data. A drive keeps its class.
    #[arg(long, default_value = "hot")]
    pub class: DriveClass,
}

impl Operation for Add {
    type Reply = Vec<AddedDrive>;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let added = add(&connection.cluster()?, &self.host, self.path.clone(), self.class).await?;
        Ok(added.iter().map(|drive| AddedDrive { id: drive.id.0, uuid: drive.uuid.to_string() }).collect())
    }
}

/// Adds a new drive at `path`, or else the host's drives that are not in the cluster yet. Returns their map entries.
async fn add(
    cluster: &Cluster,
    name: &str,
    path: Option<DriveSpec>,
    class: DriveClass,
) -> anyhow::Result<Vec<DriveEntry>> {
    let map = cluster.current_map().await?;
    let host = host_named(&map, name)?;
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
    let request = match class {
        DriveClass::Hot => AdminRequest::AddDrives { host: name.into(), drives },
        DriveClass::Warm => AdminRequest::AddWarmDrives { host: name.into(), drives },
    };
    change(cluster, request, CHANGE).await?;
    let after = cluster.current_map().await?;
    Ok(after.drives.iter().filter(|drive| is_new(&map, drive)).cloned().collect())
}

/// Stop writing to a drive and move its chunks to other drives. 'forebay cluster drive list' shows when it is
/// empty.
#[derive(Args)]
pub struct Drain {
    /// The drive, as in drive-7.
    #[arg(value_parser = parse_drive)]
    pub drive: DriveId,
    /// Stop draining it.
    #[arg(long)]
    pub cancel: bool,
    /// Start although the data has nowhere to go yet. The drain then waits.
    #[arg(long, conflicts_with = "cancel")]
    pub force: bool,
}

impl Operation for Drain {
    type Reply = ChangedDrive;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let (cluster, drive, drain) = (connection.cluster()?, self.drive, !self.cancel);
        if drain && !self.force {
            let mark = |map: &mut ClusterMap| map.drives.iter_mut().for_each(|it| it.draining |= it.id == drive);
            super::check_drain(&cluster, &drive.to_string(), mark).await?;
        }
        change(&cluster, AdminRequest::DrainDrive { drive, drain }, CHANGE).await?;
        Ok(ChangedDrive { drive: drive.0, draining: Some(drain) })
    }
}

/// Remove a drained drive from the cluster. Fails while data is left on it.
#[derive(Args)]
pub struct Remove {
    /// The drive, as in drive-7.
    #[arg(value_parser = parse_drive)]
    pub drive: DriveId,
    /// Abandon its chunks if all data can be read without them. They are rebuilt once another host can take them.
    #[arg(long)]
    pub force: bool,
}

impl Operation for Remove {
    type Reply = ChangedDrive;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let Self { drive, force } = *self;
        super::remove(&connection.cluster()?, AdminRequest::RemoveDrive { drive, force }).await?;
        Ok(ChangedDrive { drive: drive.0, draining: None })
    }
}

fn parse_drive(text: &str) -> Result<DriveId, String> {
    let number = text.trim_prefix("drive-").parse();
    number.map(DriveId).map_err(|_| format!("'{text}' is not a drive name; use the form drive-7"))
}
