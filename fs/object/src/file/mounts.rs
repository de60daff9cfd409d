//! Finds the other paths that bind mounts give to a place.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

struct Mount<'a> {
    device: &'a str,
    point: PathBuf,
    /// A path that ends like that of the mounted directory in its filesystem.
    origin: PathBuf,
}

impl<'a> Mount<'a> {
    /// Parses a line of mountinfo: `id parent device root mountpoint options [optional...] - type source options`.
    fn parse(line: &'a str) -> Option<Self> {
        let path = |field: &str| {
            PathBuf::from(
                field.replace(r"\040", " ").replace(r"\011", "\t").replace(r"\012", "\n").replace(r"\134", r"\"),
            )
        };
        let mut fields = line.split(' ');
        let (device, root, point) = (fields.nth(2)?, fields.next()?, fields.next()?);
        let source = fields.skip_while(|field| *field != "-").nth(2)?;
        // NFS shows the directory as a part of the source.
        let remote = source.split_once(":/").map_or("", |(_, directory)| directory);
        Some(Self { device, point: path(point), origin: path(&format!("{remote}{root}")) })
    }
}

/// Returns `path`, and its paths through the other mounts that show all of its own mount. Two paths to one place
/// therefore have a result in common. `path` must have no symlinks, and need not exist. It may block.
pub fn paths_to(path: &Path) -> BTreeSet<PathBuf> {
    paths_in(&String::from_utf8_lossy(&std::fs::read("/proc/self/mountinfo").unwrap_or_default()), path)
}

fn paths_in(mountinfo: &str, path: &Path) -> BTreeSet<PathBuf> {
    let mounts: Vec<Mount<'_>> = mountinfo.lines().filter_map(Mount::parse).collect();
    let mut paths = BTreeSet::from([path.to_owned()]);
    let around = mounts.iter().filter_map(|mount| Some((mount, path.strip_prefix(&mount.point).ok()?)));
    let Some((own, below)) = around.max_by_key(|(mount, _)| mount.point.as_os_str().len()) else { return paths };
    let identity = |dir: &Path| dir.metadata().ok().map(|found| (found.dev(), found.ino()));
    let Some(mounted) = identity(&own.point) else { return paths };
    let names: Vec<_> = own.origin.iter().filter(|name| *name != "/").collect();
    for other in mounts.iter().filter(|other| other.device == own.device) {
        let ends = (0..=names.len()).map(|skipped| other.point.iter().chain(names[skipped..].iter().copied()));
        let same = ends.map(PathBuf::from_iter).find(|dir| identity(dir) == Some(mounted));
        paths.extend(same.map(|dir| PathBuf::from_iter(dir.iter().chain(below))));
    }
    paths
}

#[cfg(test)]
#[path = "mounts_tests.rs"]
mod tests;
