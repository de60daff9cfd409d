//! One very large directory: one node creates it, and another lists it and stats each file. Also reports peak memory.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::time::Instant;

use rustix::fs::{AtFlags, Mode, OFlags, openat, statat};

use super::files::with_cost;
use super::place::Place;
use super::report::Measured;
use super::usage::{Usage, running};
use crate::error::{Context, LabError};

/// Indexes of the client that creates the files and of the client that reads them.
const MAKER: usize = 0;
const LOOKER: usize = 1;
/// Number of clients that this benchmark needs.
pub const CLIENTS: usize = 2;
/// Number of metadata shards: the maximum number of partitions of a directory. The creating client's delegation cache
/// holds a limited number of entries per shard (docs/performance.md).
pub const SHARDS: u16 = 16;
/// Number of entries to read before the first `stat` of any of them, as `find` does.
const READDIR_BATCH: usize = 100_000;
/// Progress is printed each time this many more files have been created.
const PROGRESS_EVERY: u32 = 1_000_000;

/// One phase of the benchmark. The second argument is the number of files.
pub type Step = fn(&dyn Place, u32) -> Result<Vec<Measured>, LabError>;

/// The phases in order. A phase fails if an entry is missing, is listed twice, or is not an empty file.
pub const STEPS: [Step; 3] = [
    |place, files| step(place, "directory_creation", MAKER, files, make),
    |place, files| {
        place.mount(LOOKER)?;
        step(place, "directory_listing", LOOKER, files, list)
    },
    |place, files| step(place, "directory_stat", LOOKER, files, stat_all),
];

fn step(
    place: &dyn Place,
    metric: &str,
    client: usize,
    files: u32,
    work: fn(&Path, u32) -> io::Result<()>,
) -> Result<Vec<Measured>, LabError> {
    let folder = place.outside(client)?.join("directory");
    let mut found = with_cost(place, metric, files, || {
        let start = Instant::now();
        work(&folder, files).context(|| format!("go through with {metric} in {}", folder.display()))?;
        Ok(start.elapsed())
    })?;
    let (usage, daemons) = (Usage::of(place)?, running(&place.clients()[client], place.programs())?);
    let client = usage.clients.iter().filter(|(pid, _)| daemons.contains(pid)).map(|(_, daemon)| daemon.peak_bytes);
    let server = usage.servers.values().map(|daemon| daemon.peak_bytes);
    for (side, bytes) in [("client", client.fold(0.0, f64::max)), ("server", server.fold(0.0, f64::max))] {
        found.push(Measured::cost(format!("{metric}_{side}_peak"), "MiB", bytes / f64::from(1 << 20)));
    }
    Ok(found)
}

/// Creates empty files named by number, and syncs the directory.
fn make(folder: &Path, files: u32) -> io::Result<()> {
    fs::create_dir(folder)?;
    let (dir, start) = (File::open(folder)?, Instant::now());
    let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
    for number in 0..files {
        drop(openat(&dir, number.to_string(), flags, Mode::from_raw_mode(0o644))?);
        if (number + 1) % PROGRESS_EVERY == 0 {
            eprintln!("{} files in {} s", number + 1, start.elapsed().as_secs());
        }
    }
    dir.sync_all()
}

fn list(folder: &Path, files: u32) -> io::Result<()> {
    each_once(folder, files, |_| Ok(()))
}

fn stat_all(folder: &Path, files: u32) -> io::Result<()> {
    let dir = File::open(folder)?;
    each_once(folder, files, |number| match statat(&dir, number.to_string(), AtFlags::SYMLINK_NOFOLLOW)? {
        stat if stat.st_size == 0 && stat.st_nlink == 1 => Ok(()),
        stat => Err(io::Error::other(format!("{number} has {} bytes and {} links", stat.st_size, stat.st_nlink))),
    })
}

/// Checks that a directory lists each file from [`make`] exactly once, and calls `look` on each.
fn each_once(folder: &Path, files: u32, look: impl Fn(usize) -> io::Result<()>) -> io::Result<()> {
    let (mut seen, mut entries) = (vec![false; files as usize], fs::read_dir(folder)?.peekable());
    while entries.peek().is_some() {
        let mut numbers = Vec::new();
        for entry in entries.by_ref().take(READDIR_BATCH) {
            let name = entry?.file_name();
            let number = name.to_str().and_then(|name| name.parse().ok()).filter(|number| *number < seen.len());
            let number: usize =
                number.ok_or_else(|| io::Error::other(format!("unexpected file {}", name.display())))?;
            if std::mem::replace(&mut seen[number], true) {
                return Err(io::Error::other(format!("{number} is listed twice")));
            }
            numbers.push(number);
        }
        numbers.into_iter().try_for_each(&look)?;
    }
    let missing = seen.iter().position(|seen| !seen);
    missing.map_or(Ok(()), |number| Err(io::Error::other(format!("{number} is not listed"))))
}

#[cfg(test)]
#[path = "directory_tests.rs"]
mod tests;
