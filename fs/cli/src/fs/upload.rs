//! `forebay fs snapshot upload`: writes a snapshot to a cold tier.

use anyhow::Context;
use forebay_admin::replies::tiers::Upload;
use forebay_client::{ClientError, Cluster};
use forebay_tier::upload::{Locator, hash};
use forebay_types::TaskId;
use forebay_wire::level::Level;
use forebay_wire::tier::{Progress, TaskSpec, TaskState};

use super::snapshot::with_remedy;
use crate::connect::Connection;
use crate::output::{Output, bytes};

#[derive(clap::Args)]
pub struct Arguments {
    /// The filesystem.
    fs: String,
    /// The snapshot.
    name: String,
    /// The tier to write to [default: the only attached tier].
    #[arg(long)]
    tier: Option<String>,
}

pub async fn run(connection: &Connection, arguments: Arguments, output: &Output) -> anyhow::Result<()> {
    let fs = connection.filesystem(&arguments.fs).await?;
    fs.abandon().await;
    let cluster = fs.cluster();
    cluster.require_level(Level::TWO, "uploading a snapshot").await?;
    let snapshot = cluster.find_snapshot(fs.id(), &arguments.name).await.map_err(with_remedy(&arguments.fs))?.id;
    let map = cluster.current_map().await?;
    let tier = super::choose_tier(&map, &fs, arguments.tier.as_deref())?;
    let url = &map.tiers.iter().find(|entry| entry.id == tier).context("the tier has been detached")?.url;
    let locator = Locator::new(url, map.cluster, fs.id(), snapshot).to_string();
    let done = run_with_progress(cluster, TaskSpec::Upload { fs: fs.id(), snapshot, tier }, output).await;
    let done = done.with_context(|| format!("the upload to {locator} is unfinished (run it again, or delete it)"))?;
    let (files, all, sent) = (done.done_files, done.done_bytes, done.moved_bytes);
    if !output.is_json() {
        forebay_program::message!("uploaded: {} files, {} ({} sent)", files, bytes(all), bytes(sent));
    }
    let value = Upload { locator: locator.clone(), files, bytes: all, uploaded_bytes: sent };
    output.print_line(&value, || locator.clone());
    Ok(())
}

/// Runs a task to its end, and shows its progress on a terminal.
pub(super) async fn run_with_progress(
    cluster: &Cluster,
    spec: TaskSpec,
    output: &Output,
) -> Result<Progress, ClientError> {
    let task = start_or_join(cluster, &spec).await?;
    crate::progress::follow(cluster, task, spec, output.progress()).await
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
