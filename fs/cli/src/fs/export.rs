//! The arguments of `forebay fs export`, which can leave out the filesystem.

use std::path::Path;

use clap::Args;
use forebay_admin::operations::tier::transfer::{Export, ExportOptions};
use forebay_admin::operations::{Connection, UsageError};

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
    #[command(flatten)]
    options: ExportOptions,
}

impl Arguments {
    /// Finds the filesystem, and returns the operation.
    pub async fn resolve(self, connection: &Connection) -> anyhow::Result<Export> {
        let (name, path, url) = match self.words.as_slice() {
            [name, path, url] => (name.clone(), path.clone(), url),
            [path, url] => match on_mount(path) {
                Some((name, path)) => (name, path, url),
                None => (only_filesystem(connection).await?, path.clone(), url),
            },
            _ => return Err(UsageError::ExportArguments.into()),
        };
        Ok(Export { fs: name, path, url: url.clone(), options: self.options })
    }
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
