//! `forebay fs tier location`: shows whether files are hot. It asks the mount, so any user can run it.

use std::path::{Path, PathBuf};

use anyhow::Context;
use forebay_client::ClientError;
use forebay_wire::tier::TierError;
use rustix::io::Errno;
use serde_json::json;

use crate::output::{Output, bytes, table};

#[derive(clap::Args)]
pub struct Arguments {
    /// Files on a mount. For a directory, the files below it are added up.
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
}

#[derive(Default)]
struct Location {
    hot_bytes: u64,
    warm_bytes: u64,
    cold_bytes: u64,
}

impl Location {
    fn name(&self) -> &'static str {
        match (self.hot_bytes, self.warm_bytes, self.cold_bytes) {
            (_, 0, 0) => "hot",
            (0, _, 0) => "warm",
            (0, 0, _) => "cold",
            _ => "partial",
        }
    }
}

pub fn run(arguments: &Arguments, output: &Output) -> anyhow::Result<()> {
    let mut all = Vec::new();
    for path in &arguments.paths {
        all.push((path.to_string_lossy(), locate(path)?));
    }
    let value = all.iter().map(|(path, at)| {
        json!({ "path": path, "location": at.name(), "hot_bytes": at.hot_bytes, "warm_bytes": at.warm_bytes,
            "cold_bytes": at.cold_bytes })
    });
    output.print(&json!(value.collect::<Vec<_>>()), || {
        let mut rows = vec![["LOCATION", "HOT", "COLD", "PATH"].map(str::to_owned).to_vec()];
        for (path, at) in &all {
            rows.push(vec![at.name().to_owned(), bytes(at.hot_bytes), bytes(at.cold_bytes), path.to_string()]);
        }
        if all.iter().any(|(_, at)| at.warm_bytes > 0) {
            let column = std::iter::once("WARM".to_owned()).chain(all.iter().map(|(_, at)| bytes(at.warm_bytes)));
            rows.iter_mut().zip(column).for_each(|(row, cell)| row.insert(2, cell));
        }
        table(&rows)
    });
    Ok(())
}

/// Adds up a file or a tree. Symlinks below the root are not followed.
fn locate(root: &Path) -> anyhow::Result<Location> {
    let mut sum = Location::default();
    let mut todo = vec![(root.to_owned(), std::fs::metadata(root).map_err(|error| explain(root, error))?.is_dir())];
    while let Some((path, is_directory)) = todo.pop() {
        let on_drives = count(&path, "system.forebay.hot_bytes")?;
        if !is_directory {
            let warm_bytes = count(&path, "system.forebay.warm_bytes")?;
            sum.hot_bytes += on_drives.saturating_sub(warm_bytes);
            sum.warm_bytes += warm_bytes;
            sum.cold_bytes += count(&path, "system.forebay.cold_bytes")?;
            continue;
        }
        for entry in std::fs::read_dir(&path).map_err(|error| explain(&path, error))? {
            let entry = entry.map_err(|error| explain(&path, error))?;
            let kind = entry.file_type().map_err(|error| explain(&entry.path(), error))?;
            if kind.is_dir() || kind.is_file() {
                todo.push((entry.path(), kind.is_dir()));
            }
        }
    }
    Ok(sum)
}

/// Reads one of the mount's counters. Only regular files have them, and a file may be removed at any time.
fn count(path: &Path, name: &str) -> anyhow::Result<u64> {
    let mut value = [0u8; 20];
    match rustix::fs::getxattr(path, name, &mut value[..]) {
        Ok(len) => String::from_utf8_lossy(&value[..len]).parse().with_context(|| format!("{name} of {path:?}")),
        Err(Errno::NODATA | Errno::NOENT) => Ok(0),
        Err(Errno::OPNOTSUPP) => {
            let reason = format!(
                "{path:?} is not on a Forebay filesystem: give a path below its mount point, or run \
                 'forebay dataset list' for a path on the dataset mount"
            );
            Err(ClientError::Tier(TierError::Invalid { reason }).into())
        }
        Err(errno) => Err(explain(path, errno.into())),
    }
}

fn explain(path: &Path, error: std::io::Error) -> anyhow::Error {
    let url = format!("{path:?}");
    match error.kind() {
        std::io::ErrorKind::NotFound => ClientError::Tier(TierError::Missing { url }).into(),
        std::io::ErrorKind::PermissionDenied => {
            ClientError::Tier(TierError::Forbidden { url, reason: error.to_string() }).into()
        }
        _ => anyhow::Error::new(error).context(url),
    }
}
