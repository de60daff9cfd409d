//! `forebay fs snapshot`: takes, lists, deletes and restores snapshots.

use std::time::Duration;

use chrono::DateTime;
use clap::Subcommand;
use forebay_admin::replies::filesystems::{ListedSnapshot, Snapshot};
use forebay_client::{ClientError, Cluster};
use forebay_types::{Cred, Errno, FsId, InodeId};
use forebay_wire::cluster::ClusterError;
use forebay_wire::level::Level;
use forebay_wire::snapshot::{DIRECTORY, SnapshotEntry, SnapshotState};
use tokio::time::sleep;

use super::snapshot_wait::{Wait, with_notice};
use super::{delete, snapshot_schedule, upload};
use crate::connect::Connection;
use crate::error::UsageError;
use crate::output::{Output, bytes, table};

/// How long a mount may still show a deleted snapshot.
const MOUNT_CACHE: Duration = Duration::from_secs(1);

#[derive(Subcommand)]
pub enum Command {
    /// Take a snapshot. Mounts show it read-only under .snapshots/NAME.
    Create(Named),
    /// List snapshots, with the space that each one alone holds.
    List {
        /// The filesystem.
        fs: String,
    },
    /// Delete a snapshot, and free the space that it alone holds.
    Delete {
        #[command(flatten)]
        snapshot: Named,
        /// Delete it even if jobs have it as an input. Their reads then fail.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        wait: Wait,
    },
    /// Return a filesystem to the state of a snapshot. It must not be mounted, and its stager must be stopped.
    Restore {
        #[command(flatten)]
        snapshot: Named,
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        wait: Wait,
    },
    /// Take snapshots at an interval, and delete the old ones.
    #[command(subcommand)]
    Schedule(snapshot_schedule::Command),
    /// Write a snapshot's data and metadata to a cold tier, and print its locator.
    Upload(upload::Arguments),
}

#[derive(clap::Args)]
pub struct Named {
    /// The filesystem.
    fs: String,
    /// The snapshot's name.
    name: String,
}

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    match command {
        Command::Create(snapshot) => create(connection, &snapshot, output).await,
        Command::List { fs } => list(connection, &fs, output).await,
        Command::Delete { snapshot, force, wait } => remove(connection, &snapshot, force, &wait, output).await,
        Command::Restore { snapshot, yes, wait } => restore(connection, &snapshot, yes, &wait, output).await,
        Command::Schedule(command) => snapshot_schedule::run(connection, command, output).await,
        Command::Upload(arguments) => upload::run(connection, arguments, output).await,
    }
}

/// Connects to the cluster and looks up a filesystem, without opening a session.
pub(super) async fn connect(connection: &Connection, fs: &str) -> anyhow::Result<(Cluster, FsId)> {
    let cluster = connection.cluster()?;
    cluster.require_level(Level::TWO, "a snapshot").await?;
    let map = cluster.current_map().await?;
    match map.filesystems.iter().find(|entry| entry.given_name() == fs) {
        Some(entry) => Ok((cluster, entry.id)),
        None => {
            let names: Vec<&str> = map.filesystems.iter().map(|entry| entry.given_name()).collect();
            let have = if names.is_empty() { "none".into() } else { names.join(", ") };
            Err(UsageError::UnknownFilesystem { fs: fs.into(), have }.into())
        }
    }
}

/// Adds the filesystem and a remedy to an error about the name of a snapshot or a schedule.
pub(super) fn with_remedy(fs: &str) -> impl FnOnce(ClientError) -> anyhow::Error {
    let fs = fs.to_owned();
    move |error| match error {
        ClientError::Cluster(ClusterError::NotFound { what, name }) if what == "snapshot" => {
            UsageError::UnknownSnapshot { fs, name }.into()
        }
        ClientError::Cluster(ClusterError::NotFound { what, name }) if what == "schedule" => {
            UsageError::UnknownSchedule { fs, name }.into()
        }
        ClientError::Cluster(ClusterError::Exists { what, name }) if what == "snapshot" => {
            UsageError::SnapshotExists { fs, name }.into()
        }
        error => error.into(),
    }
}

/// Fails if the filesystem's root has a real entry with the name under which mounts show snapshots.
pub(super) async fn need_free_directory_name(connection: &Connection, name: &str) -> anyhow::Result<()> {
    let fs = connection.filesystem(name).await?;
    let found = fs.lookup(&Cred::ROOT, InodeId::ROOT, DIRECTORY.as_bytes()).await;
    fs.abandon().await;
    match found {
        Ok(_) => Err(UsageError::SnapshotDirectoryTaken { fs: name.into() }.into()),
        Err(ClientError::Posix(Errno::NoEntry)) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

fn state_word(state: SnapshotState) -> &'static str {
    match state {
        SnapshotState::Creating => "creating",
        SnapshotState::Ready => "ready",
        SnapshotState::Deleting => "deleting",
    }
}

fn describe(fs: &str, entry: &SnapshotEntry) -> Snapshot {
    Snapshot { id: entry.id.snapshot_number(), filesystem: fs.into(), name: entry.name.clone(), time_s: entry.time_s }
}

async fn create(connection: &Connection, Named { fs, name }: &Named, output: &Output) -> anyhow::Result<()> {
    let (cluster, id) = connect(connection, fs).await?;
    need_free_directory_name(connection, fs).await?;
    let what = format!("snapshot '{name}'");
    let entry =
        with_notice(&cluster, &what, cluster.create_snapshot(id, name), output).await.map_err(with_remedy(fs))?;
    output.print(&describe(fs, &entry), || {
        format!("took snapshot '{name}' of filesystem '{fs}'; mounts show it as {DIRECTORY}/{name}")
    });
    Ok(())
}

async fn list(connection: &Connection, name: &str, output: &Output) -> anyhow::Result<()> {
    let (cluster, id) = connect(connection, name).await?;
    let fs = connection.filesystem(name).await?;
    let space = fs.snapshot_space().await;
    fs.abandon().await;
    let (space, catalog) = (space?, cluster.snapshots(id).await?);
    let held = |entry: &SnapshotEntry| space.get(&entry.id).copied().unwrap_or(0);
    let jobs = |entry: &SnapshotEntry| -> Vec<u32> {
        catalog.holds.iter().filter(|(id, _)| *id == entry.id).map(|(_, job)| *job).collect()
    };
    let value = catalog.snapshots.iter().map(|entry| ListedSnapshot {
        snapshot: describe(name, entry),
        state: state_word(entry.state).into(),
        schedule: entry.schedule.clone(),
        exclusive_bytes: held(entry),
        jobs: jobs(entry),
    });
    output.print(&value.collect::<Vec<_>>(), || {
        if catalog.snapshots.is_empty() {
            return format!("no snapshot yet: take one with 'forebay fs snapshot create {name} NAME'");
        }
        let mut rows =
            vec![["ID", "NAME", "TIME", "STATE", "SCHEDULE", "EXCLUSIVE", "JOBS"].map(str::to_owned).to_vec()];
        for entry in &catalog.snapshots {
            let time = DateTime::from_timestamp(entry.time_s, 0);
            let jobs: Vec<String> = jobs(entry).iter().map(u32::to_string).collect();
            rows.push(vec![
                entry.id.snapshot_number().to_string(),
                entry.name.clone(),
                time.map_or_else(|| "-".into(), |time| time.format("%Y-%m-%dT%H:%M:%SZ").to_string()),
                state_word(entry.state).into(),
                entry.schedule.clone().unwrap_or_else(|| "-".into()),
                bytes(held(entry)),
                if jobs.is_empty() { "-".into() } else { jobs.join(",") },
            ]);
        }
        table(&rows)
    });
    Ok(())
}

async fn remove(
    connection: &Connection,
    Named { fs, name }: &Named,
    force: bool,
    wait: &Wait,
    output: &Output,
) -> anyhow::Result<()> {
    let (cluster, id) = connect(connection, fs).await?;
    let entry = cluster.find_snapshot(id, name).await.map_err(with_remedy(fs))?;
    let work = cluster.begin_snapshot_deletion(entry.id, force).await?;
    let what = format!("the deletion of snapshot '{name}'");
    // The mounts' caches expire while the shards work.
    let expired = sleep(MOUNT_CACHE);
    wait.until_done(&cluster, &what, cluster.await_snapshot_work(work), output).await?;
    expired.await;
    output.print(&describe(fs, &entry), || {
        format!("deleted snapshot '{name}' of filesystem '{fs}'; the drives free its space within minutes")
    });
    Ok(())
}

async fn restore(
    connection: &Connection,
    Named { fs, name }: &Named,
    yes: bool,
    wait: &Wait,
    output: &Output,
) -> anyhow::Result<()> {
    let (cluster, id) = connect(connection, fs).await?;
    let entry = cluster.find_snapshot(id, name).await.map_err(with_remedy(fs))?;
    let warning = format!("This undoes every change to filesystem '{fs}' since snapshot '{name}'.");
    if !yes && !delete::is_confirmed(&warning, fs)? {
        return Err(UsageError::RestoreNotConfirmed { fs: fs.clone() }.into());
    }
    let work = cluster.begin_restore(entry.id).await?;
    let what = format!("the restore of filesystem '{fs}'");
    wait.until_done(&cluster, &what, cluster.await_snapshot_work(work), output).await?;
    output.print(&describe(fs, &entry), || format!("restored filesystem '{fs}' to snapshot '{name}'"));
    Ok(())
}
