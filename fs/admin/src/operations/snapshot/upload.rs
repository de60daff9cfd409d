//! Writes a snapshot to a cold tier.

use anyhow::Context;
use clap::Args;
use forebay_client::{ClientError, Cluster};
use forebay_tier::upload::{Locator, hash};
use forebay_types::TaskId;
use forebay_wire::tier::{Progress, TaskSpec, TaskState};

use super::wait::Wait;
use super::with_remedy;
use crate::events::Category;
use crate::operations::tier::choose_tier;
use crate::operations::{Connection, Operation, task};
use crate::replies::tiers as replies;

/// Write a snapshot's data and metadata to a cold tier, and print its locator.
#[derive(Args)]
pub struct Upload {
    /// The filesystem.
    pub fs: String,
    /// The snapshot.
    pub name: String,
    /// The tier to write to [default: the only attached tier].
    #[arg(long)]
    pub tier: Option<String>,
}

impl Operation for Upload {
    type Reply = replies::Upload;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let fs = connection.filesystem(&self.fs).await?;
        fs.abandon().await;
        let cluster = fs.cluster();
        let entry = cluster.find_snapshot(fs.id(), &self.name).await.map_err(with_remedy(&self.fs))?;
        super::need_complete(connection, &self.fs, &entry, &Wait::default()).await?;
        let (snapshot, map) = (entry.id, cluster.current_map().await?);
        let tier = choose_tier(&map, &fs, self.tier.as_deref())?;
        let url = &map.tiers.iter().find(|entry| entry.id == tier).context("the tier has been detached")?.url;
        let locator = Locator::new(url, map.cluster, fs.id(), snapshot).to_string();
        let done = run_with_progress(cluster, TaskSpec::Upload { fs: fs.id(), snapshot, tier }, connection).await;
        let done =
            done.with_context(|| format!("the upload to {locator} is unfinished (run it again, or delete it)"))?;
        Ok(replies::Upload {
            locator,
            files: done.done_files,
            bytes: done.done_bytes,
            uploaded_bytes: done.moved_bytes,
        })
    }

    fn event(&self) -> Option<Category> {
        Some(Category::Tier)
    }
}

/// Runs a task to its end, and shows its progress on a terminal.
pub(super) async fn run_with_progress(
    cluster: &Cluster,
    spec: TaskSpec,
    connection: &Connection,
) -> Result<Progress, ClientError> {
    let task = start_or_join(cluster, &spec).await?;
    task::follow(cluster, task, spec, connection.frontend.progress_bar()).await
}

/// Starts a task, or joins the one that an interrupted command has left running. The ids therefore derive from `spec`.
/// A task that is done already is passed over, because its result may have been deleted since.
async fn start_or_join(cluster: &Cluster, spec: &TaskSpec) -> Result<TaskId, ClientError> {
    let mut round = 0_u32;
    loop {
        let digest = hash(&forebay_wire::encode(&(spec, round)));
        let task: TaskId = digest[..32].parse().expect("a hash is hexadecimal");
        if cluster.start_task(task, spec.clone()).await?.state != TaskState::Done {
            return Ok(task);
        }
        round += 1;
    }
}
