//! Takes snapshots, moves data between the tiers and changes the cluster while the programs run.

use std::time::Duration;

use forebay_admin::operations::snapshot::upload::Upload;
use forebay_client::{ClientError, Cluster, Filesystem, SnapshotReader};
use forebay_simulated_os::random::{below, one_in, pick};
use forebay_types::{Cred, Errno, FsId, InodeId};
use forebay_wire::snapshot::SnapshotState;
use forebay_wire::tier::TaskSpec;
use tokio::time::sleep;

use crate::model::{Window, model};
use crate::site::{FILESYSTEM, Site};

const SNAPSHOTS_MAX: usize = 3;

pub struct Administrator<'a> {
    site: &'a Site,
    pub snapshots: Vec<(FsId, Window)>,
    /// The locator of the last upload, and the time of its snapshot.
    pub upload: Option<(String, Window)>,
    without_filler: Vec<FsId>,
}

pub async fn run_task(cluster: &Cluster, task: TaskSpec) -> Result<(), ClientError> {
    tracing::debug!(?task);
    cluster.run_task(Cluster::new_task_id()?, task, |_| {}).await?;
    model().count("tasks");
    Ok(())
}

impl<'a> Administrator<'a> {
    pub fn new(site: &'a Site) -> Self {
        Self { site, snapshots: Vec::new(), upload: None, without_filler: Vec::new() }
    }

    /// Returns when the run is ending.
    pub async fn work(&mut self) {
        let steps = async {
            while !model().is_ending {
                // Far fewer than the programs' operations.
                sleep(crate::programs::pause()).await;
                let window = model().open_window();
                if let Err(error) = Box::pin(self.step()).await {
                    tracing::info!("the administrator's work has failed: {error:#}");
                    let window = model().close_window(window);
                    // A node that has lost its power is waited for until its session ends.
                    let awaits_node = format!("{error:#}").contains("forget-node");
                    assert!(window.is_limited || !window.is_calm || awaits_node, "without a fault: {error:#}");
                }
            }
        };
        let deadline = async {
            while !model().is_ending {
                // The model wakes no task.
                sleep(Duration::from_secs(10)).await;
            }
            crate::finishes("the administrator's work", std::future::pending::<()>()).await;
        };
        tokio::select! { () = steps => {}, () = deadline => {} }
    }

    /// Deletes the snapshots that would keep the drives full after that fault has ended.
    pub async fn delete_snapshots_of_fillers(&mut self) -> anyhow::Result<()> {
        let (cluster, files) = (&self.site.cluster, model().filler_files.clone());
        if files.is_empty() || !self.site.plan.has_snapshots {
            return Ok(());
        }
        let fs = cluster.map().await?.filesystem(FILESYSTEM).expect("it is never deleted").id;
        for entry in cluster.snapshots(fs).await?.snapshots {
            if entry.state != SnapshotState::Ready || self.without_filler.contains(&entry.id) {
                continue;
            }
            let search = async |fs: &Filesystem| {
                for ino in &files {
                    match fs.snapshot(entry.id).getattr(*ino).await {
                        Err(ClientError::Posix(Errno::NoEntry)) => {}
                        found => return Ok(found.map(|_| true)?),
                    }
                }
                anyhow::Ok(false)
            };
            if self.site.mounted(FILESYSTEM, search).await? {
                tracing::debug!(id = %entry.id, "deleting a snapshot of a filler");
                self.snapshots.retain(|(id, _)| *id != entry.id);
                cluster.delete_snapshot(entry.id, false).await?;
            } else {
                self.without_filler.push(entry.id);
            }
        }
        Ok(())
    }

    async fn step(&mut self) -> anyhow::Result<()> {
        self.delete_snapshots_of_fillers().await?;
        let (Site { plan, cluster, .. }, root) = (self.site, InodeId::ROOT);
        let map = cluster.current_map().await?;
        let fs = map.filesystem(FILESYSTEM).expect("it is never deleted").id;
        match (below(8), map.tiers.first()) {
            (7, _) if plan.changes && one_in(2) => crate::changes::start_one(self.site).await?,
            (0..2, Some(tier)) => run_task(cluster, TaskSpec::Evict { fs, root, range: None, tier: tier.id }).await?,
            (2, Some(_)) => run_task(cluster, TaskSpec::Recall { fs, root, range: None }).await?,
            (3, Some(_)) => run_task(cluster, TaskSpec::Collect { fs, dry_run: false, legacy: false }).await?,
            (4..7, _) if self.snapshots.len() == SNAPSHOTS_MAX => {
                let (id, _) = self.snapshots.swap_remove(below(SNAPSHOTS_MAX));
                tracing::debug!(%id, "deleting a snapshot");
                cluster.delete_snapshot(id, false).await?;
            }
            (4..7, _) if plan.has_snapshots => {
                let name = format!("s{}", model().count("snapshots"));
                let window = model().open_window();
                let id = cluster.create_snapshot(fs, &name).await?.id;
                tracing::debug!(%id, ?window, "took a snapshot");
                let window = model().close_window(window);
                self.snapshots.push((id, window));
                if plan.has_tier && one_in(3) {
                    self.upload =
                        Some((self.site.run::<Upload>(&format!("{FILESYSTEM} {name}")).await?.locator, window));
                }
            }
            _ if !self.snapshots.is_empty() && one_in(3) => {
                self.site.mounted(FILESYSTEM, async |fs| check_snapshot(fs, pick(&self.snapshots)).await).await?;
            }
            _ => {}
        }
        Ok(())
    }
}

async fn read_file(snapshot: &SnapshotReader, path: &str) -> Result<Vec<u8>, ClientError> {
    let (path, range) = crate::programs::shared::split(path);
    let mut attr = snapshot.getattr(InodeId::ROOT).await?;
    for name in path.split('/') {
        attr = snapshot.lookup(&Cred::ROOT, attr.ino, name.as_bytes()).await?;
    }
    Ok(snapshot.read(attr.ino, range.offset, attr.size.min(range.len) as u32).await?.concat())
}

pub async fn check_snapshot(fs: &Filesystem, (id, taken): (FsId, Window)) -> anyhow::Result<()> {
    let (snapshot, paths) = (fs.snapshot(id), model().paths());
    for path in paths {
        let found = match read_file(&snapshot, &path).await {
            Err(ClientError::Posix(Errno::NoEntry)) => None,
            found => Some(found?),
        };
        model().check(&path, found.as_deref(), taken);
    }
    Ok(())
}
