//! Takes, lists, deletes and restores snapshots.

pub mod clone;
pub mod download;
pub mod schedule;
pub mod upload;
mod wait;

use std::time::Duration;

use clap::Args;
use forebay_client::{ClientError, Cluster, Filesystem};
use forebay_cluster::recovery::PARTIAL_RESTORE_XATTR;
use forebay_types::{Cred, Errno, FsId, InodeId};
use forebay_wire::cluster::ClusterError;
use forebay_wire::snapshot::{DIRECTORY, SnapshotEntry, SnapshotState};
use tokio::time::sleep;

pub(crate) use self::wait::WaitExpired;
use self::wait::{Wait, with_notice};
use crate::operations::{Connection, Operation, UsageError};
use crate::replies::filesystems::{ListedSnapshot, Snapshot};

/// How long a mount may still show a deleted snapshot.
const MOUNT_CACHE: Duration = Duration::from_secs(1);

/// Take a snapshot. Mounts show it read-only under .snapshots/NAME.
#[derive(Args)]
pub struct Create {
    /// The filesystem.
    pub fs: String,
    /// The snapshot's name.
    pub name: String,
}

impl Operation for Create {
    type Reply = Snapshot;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let Self { fs, name } = self;
        let (cluster, id) = connect(connection, fs).await?;
        need_free_directory_name(connection, fs).await?;
        let what = format!("snapshot '{name}'");
        let entry = with_notice(&cluster, &what, Some(id), cluster.create_snapshot(id, name), &*connection.frontend)
            .await
            .map_err(with_remedy(fs))?;
        Ok(describe(fs, &entry))
    }
}

/// Describes a snapshot that some shards lack.
pub(crate) fn incomplete_text(fs: &str, name: &str) -> String {
    format!(
        "snapshot '{name}' is incomplete, because a recovery has left some metadata shards without it: copy what you need \
         from it, then run 'forebay fs snapshot delete {fs} {name}'"
    )
}

pub(crate) const PARTIAL_RESTORE_REMEDY: &str = "restore or clone a whole snapshot, or accept the files as they are: \
    mount it with the cluster key, and run 'setfattr -x trusted.forebay-partial-restore MOUNTPOINT'";

/// Describes the filesystem's last restore or clone, if a recovery could not finish it.
pub(crate) async fn partial_restore(fs: &Filesystem) -> Result<Option<String>, ClientError> {
    match fs.getxattr(&Cred::ROOT, fs.root(), PARTIAL_RESTORE_XATTR.as_bytes()).await {
        Ok(number) => {
            let (number, listed) = (number.escape_ascii().to_string(), fs.cluster().snapshots(fs.id()).await);
            let mut listed = listed.iter().flat_map(|catalog| &catalog.snapshots);
            let entry = listed.find(|entry| entry.id.snapshot_number().to_string() == number);
            Ok(Some(format!(
                "filesystem {} has only a part of snapshot {}, because a recovery has lost the rest: other files may be \
                 older or missing",
                fs.name(),
                entry.map_or(number, |entry| format!("'{}'", entry.name))
            )))
        }
        Err(ClientError::Posix(Errno::NoData | Errno::NoEntry)) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Refuses a snapshot that a shard lacks. Its restore or clone could neither end nor be undone, and its upload would fail late.
async fn need_complete(connection: &Connection, fs: &str, entry: &SnapshotEntry, wait: &Wait) -> anyhow::Result<()> {
    let compare = async |fs: &Filesystem| wait.limit_check(fs.snapshot_mismatches()).await;
    // Both may begin while a shard is down, and a restore may be the remedy for one that cannot be read.
    match connection.with_filesystem(fs, compare).await {
        Ok(found) if found.incomplete.contains(entry) => {
            Err(ClientError::from(ClusterError::Invalid { reason: incomplete_text(fs, &entry.name) }).into())
        }
        _ => Ok(()),
    }
}

/// List snapshots, with the space that each one alone holds.
#[derive(Args)]
pub struct List {
    /// The filesystem.
    pub fs: String,
}

impl Operation for List {
    type Reply = Vec<ListedSnapshot>;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let (cluster, id) = connect(connection, &self.fs).await?;
        let examine = async |fs: &Filesystem| Ok((fs.snapshot_space().await?, fs.snapshot_mismatches().await?));
        let (space, mismatches) = connection.with_filesystem(&self.fs, examine).await?;
        let catalog = cluster.snapshots(id).await?;
        let listed = catalog.snapshots.iter().map(|entry| ListedSnapshot {
            snapshot: describe(&self.fs, entry),
            state: if mismatches.incomplete.contains(entry) { "incomplete" } else { state_word(entry.state) }.into(),
            schedule: entry.schedule.clone(),
            exclusive_bytes: space.get(&entry.id).copied().unwrap_or(0),
            jobs: catalog.holds.iter().filter(|(id, _)| *id == entry.id).map(|(_, job)| *job).collect(),
        });
        Ok(listed.collect())
    }
}

/// Delete a snapshot, and free the space that it alone holds.
#[derive(Args)]
pub struct Delete {
    /// The filesystem.
    pub fs: String,
    /// The snapshot's name.
    pub name: String,
    /// Delete it even if jobs have it as an input. Their reads then fail.
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    wait: Wait,
}

impl Operation for Delete {
    type Reply = Snapshot;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let Self { fs, name, force, wait } = self;
        let (cluster, entry) = wait.limit_check(find(connection, fs, name)).await?;
        let work = wait.limit_start(cluster.begin_snapshot_deletion(entry.id, *force)).await?;
        let what = format!("the deletion of snapshot '{name}'");
        // The mounts' caches expire while the shards work.
        let expired = sleep(MOUNT_CACHE);
        wait.until_done(&cluster, &what, cluster.await_snapshot_work(work), &*connection.frontend).await?;
        expired.await;
        Ok(describe(fs, &entry))
    }
}

/// Return a filesystem to the state of a snapshot. It must not be mounted, and its stager must be stopped.
#[derive(Args)]
pub struct Restore {
    /// The filesystem.
    pub fs: String,
    /// The snapshot's name.
    pub name: String,
    /// Do not ask for confirmation.
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    wait: Wait,
}

impl Operation for Restore {
    type Reply = Snapshot;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let Self { fs, name, yes, wait } = self;
        let (cluster, entry) = wait.limit_check(find(connection, fs, name)).await?;
        need_complete(connection, fs, &entry, wait).await?;
        let search = async |fs: &forebay_client::Filesystem| wait.limit_check(fs.checker().lost_files()).await;
        // A restore may be the remedy for a filesystem that cannot be searched, and a credential may not search.
        let lost = if cluster.has_credential() { None } else { connection.with_filesystem(fs, search).await.ok() };
        let (lost, within) = (lost.unwrap_or_default(), format!("/.snapshots/{name}/"));
        if let count @ 1.. = lost.iter().filter(|file| file.path.starts_with(&within)).count() {
            connection.frontend.notice(&format!(
                "warning: {count} of the snapshot's files have lost data; 'forebay fsck {fs}' lists them"
            ));
        }
        let warning = format!("This undoes every change to filesystem '{fs}' since snapshot '{name}'.");
        if !yes && !connection.frontend.confirm(&warning, fs)? {
            return Err(UsageError::RestoreNotConfirmed { fs: fs.clone() }.into());
        }
        let work =
            super::sessions::once_unused(async || wait.limit_start(cluster.begin_restore(entry.id)).await).await?;
        let what = format!("the restore of filesystem '{fs}'");
        wait.until_done(&cluster, &what, cluster.await_snapshot_work(work), &*connection.frontend).await?;
        let reassign = async |fs: &forebay_client::Filesystem| Ok(fs.quota().reassign_restored().await?);
        let late = "the files are restored, but directory quotas that are newer than the snapshot must be set again";
        anyhow::Context::context(connection.with_filesystem(fs, reassign).await, late)?;
        Ok(describe(fs, &entry))
    }
}

/// Connects to the cluster and looks up a filesystem, without opening a session.
async fn connect(connection: &Connection, fs: &str) -> anyhow::Result<(Cluster, FsId)> {
    let cluster = connection.cluster()?;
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

async fn find(connection: &Connection, fs: &str, name: &str) -> anyhow::Result<(Cluster, SnapshotEntry)> {
    let (cluster, id) = connect(connection, fs).await?;
    let entry = cluster.find_snapshot(id, name).await.map_err(with_remedy(fs))?;
    Ok((cluster, entry))
}

/// Adds the filesystem and a remedy to an error about the name of a snapshot or a schedule.
fn with_remedy(fs: &str) -> impl FnOnce(ClientError) -> anyhow::Error {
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
async fn need_free_directory_name(connection: &Connection, name: &str) -> anyhow::Result<()> {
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
