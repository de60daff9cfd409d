//! Creates a writable filesystem from a snapshot.

use clap::Args;

use super::wait::Wait;
use crate::operations::{Connection, Operation};
use crate::replies::filesystems::ClonedFilesystem;

/// Create a writable filesystem that shares the data of a snapshot.
#[derive(Args)]
pub struct CloneSnapshot {
    /// The snapshot, as FS@NAME.
    #[arg(value_name = "FS@NAME", value_parser = parse_source)]
    source: Source,
    /// The new filesystem's name.
    pub new: String,
    #[command(flatten)]
    wait: Wait,
}

#[derive(Clone)]
struct Source {
    fs: String,
    snapshot: String,
}

fn parse_source(text: &str) -> Result<Source, String> {
    match text.split_once('@') {
        Some((fs, snapshot)) if !fs.is_empty() && !snapshot.is_empty() => {
            Ok(Source { fs: fs.into(), snapshot: snapshot.into() })
        }
        _ => Err(format!("'{text}' does not name a snapshot: write FS@NAME, as in scratch@monday")),
    }
}

impl Operation for CloneSnapshot {
    type Reply = ClonedFilesystem;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let Self { source: Source { fs, snapshot }, new, wait } = self;
        let (cluster, entry) = wait.limit_check(super::find(connection, fs, snapshot)).await?;
        super::need_complete(connection, fs, &entry, wait).await?;
        let work = wait.limit_start(cluster.begin_clone(entry.id, new)).await?;
        let what = format!("the clone '{new}'");
        wait.until_done(&cluster, &what, cluster.await_snapshot_work(work), &*connection.frontend).await?;
        Ok(ClonedFilesystem { id: work.fs.0, name: new.clone(), filesystem: fs.clone(), snapshot: snapshot.clone() })
    }
}
