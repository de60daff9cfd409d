//! Takes, deletes, restores and clones snapshots. Each call changes the cluster group's catalog, and then waits until
//! the catalog shows the result. The work goes on if the caller stops waiting.

use std::time::Duration;

use forebay_types::FsId;
use forebay_wire::cluster::{AdminRequest, ClusterError, ClusterReply, ClusterRequest};
use forebay_wire::snapshot::{SnapshotAdmin, SnapshotCatalog, SnapshotEntry, SnapshotNote, SnapshotState};
use tokio::time::{Instant, sleep};

use crate::{ClientError, Cluster};

/// The shortest and the longest pause between reads of the catalog.
const POLL_FIRST: Duration = Duration::from_millis(10);
const POLL_LONGEST: Duration = Duration::from_millis(500);
/// How often a cut is requested if changes of the cluster group's leader interrupt it.
const CUT_ATTEMPTS: usize = 3;
/// How long a client that has just been unmounted may take to close its session.
const CLOSING: Duration = Duration::from_secs(2);
const CLOSING_POLL: Duration = Duration::from_millis(250);

/// A deletion, restore or clone that is in the catalog. The cluster finishes it by itself.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotWork {
    /// The filesystem that it changes or creates.
    pub fs: FsId,
    /// The deleted snapshot, or the copy. Both have ids from one counter.
    id: FsId,
}

impl Cluster {
    /// A filesystem's part of the snapshot catalog.
    pub async fn snapshots(&self, fs: FsId) -> Result<SnapshotCatalog, ClientError> {
        match self.ask(&ClusterRequest::Snapshots { fs: Some(fs) }).await? {
            ClusterReply::Snapshots(catalog) => Ok(*catalog),
            _ => Err(ClientError::UnexpectedReply { what: "Snapshots" }),
        }
    }

    /// Looks up a snapshot that is ready. Fails with [`ClusterError::NotFound`] if there is none of that name.
    pub async fn find_snapshot(&self, fs: FsId, name: &str) -> Result<SnapshotEntry, ClientError> {
        let all = self.snapshots(fs).await?.snapshots;
        let found = all.into_iter().find(|entry| entry.name == name && entry.state == SnapshotState::Ready);
        found.ok_or_else(|| ClusterError::NotFound { what: "snapshot".into(), name: name.into() }.into())
    }

    /// Takes a snapshot. It has every write that returned on any client before this call.
    pub async fn create_snapshot(&self, fs: FsId, name: &str) -> Result<SnapshotEntry, ClientError> {
        let started = Instant::now();
        let mut cause = "the leader of the cluster group kept changing".to_owned();
        for _ in 0..CUT_ATTEMPTS {
            let id = self.change_snapshots(SnapshotAdmin::Create { fs, name: name.into() }).await?;
            let catalog = self.await_cuts(fs, id).await?;
            let is_taken = |entry: &SnapshotEntry| entry.id == id && entry.state == SnapshotState::Ready;
            if let Some(entry) = catalog.snapshots.into_iter().find(is_taken) {
                return Ok(entry);
            }
            if let Some((_, reason)) = catalog.failures.into_iter().find(|(failed, _)| *failed == id) {
                cause = reason;
                break;
            }
        }
        let reason = format!("snapshot '{name}' was not taken: {cause}; see 'forebay status', and try again");
        Err(ClientError::TimedOut { timeout_ms: started.elapsed().as_millis() as u64, reason })
    }

    /// Returns a filesystem's catalog once each of its cuts up to the id `newest` is ready or given up.
    pub async fn await_cuts(&self, fs: FsId, newest: FsId) -> Result<SnapshotCatalog, ClientError> {
        let is_awaited = move |entry: &SnapshotEntry| entry.id <= newest && entry.state == SnapshotState::Creating;
        self.await_catalog(fs, move |catalog| !catalog.snapshots.iter().any(is_awaited)).await
    }

    /// Deletes a snapshot, and waits until every shard has freed what it held. `force` overrides the holds of jobs.
    pub async fn delete_snapshot(&self, id: FsId, force: bool) -> Result<(), ClientError> {
        let work = self.begin_snapshot_deletion(id, force).await?;
        self.await_snapshot_work(work).await
    }

    /// [`Self::delete_snapshot`] without waiting for the shards.
    pub async fn begin_snapshot_deletion(&self, id: FsId, force: bool) -> Result<SnapshotWork, ClientError> {
        let fs = self.filesystem_of(id).await?;
        self.change_snapshots(SnapshotAdmin::Delete { id, force }).await?;
        Ok(SnapshotWork { fs, id })
    }

    /// Returns a filesystem to the state of its snapshot `id`. Fails with [`ClusterError::InUse`] if it has a client.
    pub async fn restore_snapshot(&self, id: FsId) -> Result<(), ClientError> {
        let work = self.begin_restore(id).await?;
        self.await_snapshot_work(work).await
    }

    /// [`Self::restore_snapshot`] without waiting for the shards.
    pub async fn begin_restore(&self, id: FsId) -> Result<SnapshotWork, ClientError> {
        let (fs, started) = (self.filesystem_of(id).await?, Instant::now());
        loop {
            match self.change_snapshots(SnapshotAdmin::Restore { id }).await {
                Err(ClientError::Cluster(ClusterError::InUse { .. })) if started.elapsed() < CLOSING => {
                    sleep(CLOSING_POLL).await;
                }
                result => return Ok(SnapshotWork { fs, id: result? }),
            }
        }
    }

    /// Creates the filesystem `name` with the contents of a snapshot, and returns its id.
    pub async fn clone_snapshot(&self, id: FsId, name: &str) -> Result<FsId, ClientError> {
        let work = self.begin_clone(id, name).await?;
        self.await_snapshot_work(work).await?;
        Ok(work.fs)
    }

    /// [`Self::clone_snapshot`] without waiting for the shards.
    pub async fn begin_clone(&self, id: FsId, name: &str) -> Result<SnapshotWork, ClientError> {
        let job = self.change_snapshots(SnapshotAdmin::Clone { id, name: name.into() }).await?;
        let map = self.current_map().await?;
        let fs = map.filesystems.iter().find(|entry| entry.given_name() == name).map(|entry| entry.id);
        let fs = fs.ok_or_else(|| ClusterError::NotFound { what: "filesystem".into(), name: name.into() })?;
        Ok(SnapshotWork { fs, id: job })
    }

    /// Waits until every shard has finished the work, however long one is down. Then fetches the map, in which a restored
    /// or cloned filesystem has its name again.
    pub async fn await_snapshot_work(&self, work: SnapshotWork) -> Result<(), ClientError> {
        let SnapshotWork { fs, id } = work;
        self.await_catalog(fs, move |catalog| {
            catalog.snapshots.iter().all(|entry| entry.id != id) && catalog.copies.iter().all(|copy| copy.id != id)
        })
        .await?;
        self.current_map().await.map(drop)
    }

    /// Begins or ends a job's hold, which protects a snapshot from deletion. Idempotent. A new hold fails with
    /// [`ClusterError::NotFound`] unless the snapshot is ready.
    pub async fn hold_snapshot(&self, id: FsId, job: u32, held: bool) -> Result<(), ClientError> {
        let note = if held { SnapshotNote::Hold { id, job } } else { SnapshotNote::Release { id, job } };
        self.ask(&ClusterRequest::SnapshotNote(note)).await.map(drop)
    }

    /// Changes the catalog without waiting for the shards. Returns the id in [`ClusterReply::Snapshot`].
    pub async fn change_snapshots(&self, change: SnapshotAdmin) -> Result<FsId, ClientError> {
        match self.administer(AdminRequest::Snapshot(change)).await? {
            ClusterReply::Snapshot { id } => Ok(id),
            _ => Err(ClientError::UnexpectedReply { what: "a change of snapshots" }),
        }
    }

    /// Finds the filesystem of a snapshot. The whole catalog could exceed the size of a message.
    async fn filesystem_of(&self, id: FsId) -> Result<FsId, ClientError> {
        let map = self.current_map().await?;
        for fs in &map.filesystems {
            if self.snapshots(fs.id).await?.snapshots.iter().any(|entry| entry.id == id) {
                return Ok(fs.id);
            }
        }
        let name = id.snapshot_number().to_string();
        Err(ClusterError::NotFound { what: "snapshot with the id".into(), name }.into())
    }

    async fn await_catalog(
        &self,
        fs: FsId,
        is_done: impl Fn(&SnapshotCatalog) -> bool,
    ) -> Result<SnapshotCatalog, ClientError> {
        let started = Instant::now();
        loop {
            let catalog = self.snapshots(fs).await?;
            if is_done(&catalog) {
                return Ok(catalog);
            }
            sleep((started.elapsed() / 20).clamp(POLL_FIRST, POLL_LONGEST)).await;
        }
    }
}
