//! `forebay fs tier collect`: deletes unreferenced evicted objects now.

use forebay_admin::replies::tiers::Collected;
use forebay_wire::tier::TaskSpec;

use crate::connect::Connection;
use crate::error::UsageError;
use crate::output::{Output, bytes};

#[derive(clap::Args)]
pub struct Arguments {
    /// The filesystem.
    fs: String,
    /// Only count what would be deleted.
    #[arg(long)]
    dry_run: bool,
    /// Also delete unreferenced objects of release 0.1.0. Their keys name no cluster, so give this only if no other
    /// cluster has ever evicted to the same URL: its data would be deleted.
    #[arg(long)]
    legacy: bool,
}

pub async fn run(connection: &Connection, arguments: Arguments, output: &Output) -> anyhow::Result<()> {
    let Arguments { fs: name, dry_run, legacy } = arguments;
    let fs = connection.filesystem(&name).await?;
    fs.abandon().await;
    if !fs.cluster().current_map().await?.tiers.iter().any(|tier| tier.fs == fs.id()) {
        return Err(UsageError::NoTier { fs: name }.into());
    }
    let spec = TaskSpec::Collect { fs: fs.id(), dry_run, legacy };
    fs.cluster().require_level(spec.level(), "collecting evicted objects").await?;
    let done = crate::progress::run_quietly(fs.cluster(), spec).await?;
    let (kept, kept_bytes) = (done.files - done.done_files, done.bytes - done.done_bytes);
    let value = Collected {
        dry_run,
        deleted_objects: done.done_files,
        deleted_bytes: done.done_bytes,
        kept_objects: kept,
        kept_bytes,
    };
    output.print(&value, || {
        let verb = if dry_run { "would delete" } else { "deleted" };
        format!("{verb}: {} objects, {}; kept: {kept}, {}", done.done_files, bytes(done.done_bytes), bytes(kept_bytes))
    });
    Ok(())
}
