//! `forebay fs export`: copies files to a cold tier under their own names.

use std::path::Path;

use clap::{Args, ValueEnum};
use forebay_client::{ClientError, Cluster};
use forebay_stager::core::MANIFEST;
use forebay_types::TaskId;
use forebay_wire::tier::{Conflict, Delivery, LeftOut, TaskSpec, TierReply, TierRequest, TierUser};

use crate::connect::Connection;
use crate::error::UsageError;
use crate::fs::{find, locate, run_task};
use crate::output::Output;

const ARGUMENTS: &str = "\
Arguments:
  [FS]    The filesystem. It can be left out if there is only one, or if PATH is on a mount.
  <PATH>  A file, or a directory and everything below it.
  <URL>   A place below an attached tier. A file keeps its name below a URL that ends in '/'.";

#[derive(Args)]
#[command(override_usage = "forebay fs export [OPTIONS] [FS] <PATH> <URL>", after_help = ARGUMENTS)]
pub struct Arguments {
    /// The positional arguments. clap cannot describe an optional one before two that are required.
    #[arg(value_name = "PATH", num_args = 1.., required = true, hide = true)]
    words: Vec<String>,
    /// What to do if an object exists and has other contents.
    #[arg(long, value_enum, default_value = "fail")]
    conflict: OnConflict,
    #[command(flatten)]
    patterns: Patterns,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum OnConflict {
    Fail,
    Overwrite,
}

/// Selects the files of an import or export.
#[derive(Args)]
pub struct Patterns {
    /// Copy only files that match one of these patterns.
    #[arg(long, value_name = "PATTERNS")]
    include: Vec<String>,
    /// Skip files that match one of these patterns.
    #[arg(long, value_name = "PATTERNS")]
    exclude: Vec<String>,
}

impl Patterns {
    /// Returns the patterns to include and to exclude, read as in a directive.
    pub fn lists(&self) -> (Vec<String>, Vec<String>) {
        let read = |values: &[String]| values.iter().flat_map(|value| forebay_directive::pattern_list(value)).collect();
        (read(&self.include), read(&self.exclude))
    }
}

pub async fn run(connection: &Connection, arguments: Arguments, output: &Output) -> anyhow::Result<()> {
    let (name, path, url) = match arguments.words.as_slice() {
        [name, path, url] => (name.clone(), path.clone(), url),
        [path, url] => match on_mount(path) {
            Some((name, path)) => (name, path, url),
            None => (only_filesystem(connection).await?, path.clone(), url),
        },
        _ => return Err(UsageError::ExportArguments.into()),
    };
    let fs = connection.filesystem(&name).await?;
    let map = fs.cluster().current_map().await?;
    let (tier, prefix) = locate(&map, &fs, url)?;
    let (path, (include, exclude)) = (format!("/{}", path.trim_matches('/')), arguments.patterns.lists());
    let overwrites = arguments.conflict == OnConflict::Overwrite;
    let delivery = Delivery {
        fs: fs.id(),
        view: find(&fs, &path).await?,
        view_path: String::new(),
        // The label stays the same, so that repeating an interrupted export continues it.
        label: format!("export of {name}:{path}"),
        path,
        tier: tier.id,
        prefix,
        as_user: TierUser { uid: 0, gid: 0, groups: Vec::new() },
        conflict: if overwrites { Conflict::Overwrite } else { Conflict::Fail },
        manifest: MANIFEST.into(),
        marker: forebay_directive::Output::DEFAULT_MARKER.into(),
        id: String::new(),
        tag: "export".into(),
        include,
        exclude,
    };
    run_task(&fs, TaskSpec::Deliver(Box::new(delivery)), "exported", output).await
}

/// Returns the filesystem of a path on one of this machine's mounts, and the path within it.
fn on_mount(path: &str) -> Option<(String, String)> {
    let real = Path::new(path).canonicalize().ok()?;
    forebay_mount::mounts::ours().ok()?.into_iter().rev().find_map(|mount| {
        let below = real.strip_prefix(&mount.mountpoint).ok()?.to_str()?;
        Some((mount.source.rsplit('/').next()?.to_owned(), below.to_owned()))
    })
}

async fn only_filesystem(connection: &Connection) -> anyhow::Result<String> {
    let map = connection.cluster()?.current_map().await?;
    let names: Vec<&str> = map.filesystems.iter().map(|fs| fs.name.as_str()).collect();
    match names.as_slice() {
        [only] => Ok((*only).to_owned()),
        _ => Err(UsageError::WhichFilesystem { have: names.join(", ") }.into()),
    }
}

/// Returns what a finished task has left out.
pub async fn left_out(cluster: &Cluster, task: TaskId) -> Result<Vec<LeftOut>, ClientError> {
    match cluster.ask_mover(task, &TierRequest::LeftOut { task }).await? {
        TierReply::LeftOut(left_out) => Ok(left_out),
        TierReply::Error(error) => Err(error.into()),
        _ => Err(ClientError::UnexpectedReply { what: "what a task has left out" }),
    }
}
