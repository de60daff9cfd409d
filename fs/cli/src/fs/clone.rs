//! `forebay fs clone`: creates a writable filesystem from a snapshot.

use forebay_admin::replies::filesystems::ClonedFilesystem;

use super::snapshot::{connect, with_remedy};
use super::snapshot_wait::Wait;
use crate::connect::Connection;
use crate::output::Output;

#[derive(clap::Args)]
pub struct Arguments {
    /// The snapshot, as FS@NAME.
    #[arg(value_name = "FS@NAME", value_parser = parse_source)]
    source: Source,
    /// The new filesystem's name.
    new: String,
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

pub async fn run(connection: &Connection, arguments: Arguments, output: &Output) -> anyhow::Result<()> {
    let Arguments { source: Source { fs, snapshot }, new, wait } = arguments;
    let (cluster, source) = connect(connection, &fs).await?;
    let entry = cluster.find_snapshot(source, &snapshot).await.map_err(with_remedy(&fs))?;
    let work = cluster.begin_clone(entry.id, &new).await?;
    let what = format!("the clone '{new}'");
    wait.until_done(&cluster, &what, cluster.await_snapshot_work(work), output).await?;
    output.print(
        &ClonedFilesystem { id: work.fs.0, name: new.clone(), filesystem: fs.clone(), snapshot: snapshot.clone() },
        || format!("created filesystem '{new}' from snapshot '{snapshot}' of '{fs}'"),
    );
    Ok(())
}
