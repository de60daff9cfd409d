//! Concurrent file creation on several mounts of one filesystem.

use std::fs::File;
use std::time::{Duration, Instant};

use rustix::fs::{Mode, OFlags, openat};

use super::files::with_cost;
use super::ours::Ours;
use super::place::{Place, outside};
use super::report::Measured;
use crate::error::{Context, LabError};

/// Mount counts in the scaling report.
const SCALE: [usize; 3] = [1, 2, 4];
/// Shard counts in the scaling report, in addition to the default of [`ClusterSettings`].
///
/// [`ClusterSettings`]: crate::cluster::ClusterSettings
const FEWER_SHARDS: [u16; 3] = [1, 2, 4];
/// The maximum number of mounts that this module needs.
pub const MAX_MOUNTS: usize = 4;

/// Two mounts each create `files` files in one shared directory.
pub fn shared(place: &dyn Place, files: u32) -> Result<Vec<Measured>, LabError> {
    let metric = "md_shared_creation";
    let folder = format!("{}/{metric}", place.folder());
    place.shell(&format!("mkdir -p {folder}"))?;
    creation(place, metric, 2, files, &|_| Ok(folder.clone()))
}

/// 1, 2 and 4 mounts each create `files` files in a private directory.
pub fn scale(place: &dyn Place, files: u32) -> Result<Vec<Measured>, LabError> {
    scaled(place, "scale", files)
}

/// Runs the scaling benchmark with fewer metadata shards, on a new cluster for each shard count.
pub fn scale_fewer_shards(files: u32) -> Result<Vec<Measured>, LabError> {
    let mut found = Vec::new();
    for shards in FEWER_SHARDS {
        let ours = Ours::start(MAX_MOUNTS, shards)?;
        found.extend(scaled(&ours, &format!("scale_{shards}_shards"), files)?);
        ours.end()?;
    }
    Ok(found)
}

fn scaled(place: &dyn Place, name: &str, files: u32) -> Result<Vec<Measured>, LabError> {
    let mut found = Vec::new();
    for mounts in SCALE {
        let metric = format!("{name}_creation_{mounts}_mounts");
        let apart = |client| place.apart(&metric, client);
        found.extend(creation(place, &metric, mounts, files, &apart)?);
    }
    Ok(found)
}

/// Measures file creation on `mounts` mounts, each in the directory that `folder` returns for it. All clients but the
/// first are mounted only for this call.
fn creation(
    place: &dyn Place,
    metric: &str,
    mounts: usize,
    files: u32,
    folder: &dyn Fn(usize) -> Result<String, LabError>,
) -> Result<Vec<Measured>, LabError> {
    (1..mounts).try_for_each(|client| place.mount(client))?;
    let mut folders = Vec::new();
    for client in 0..mounts {
        let seen = outside(&place.clients()[client], &folder(client)?)?;
        folders.push(File::open(&seen).context(|| format!("open {}", seen.display()))?);
    }
    let all = files * u32::try_from(mounts).expect("a few mounts");
    let found = with_cost(place, metric, all, || create(&folders, files))?;
    drop(folders);
    (1..mounts).try_for_each(|client| place.unmount(client))?;
    Ok(found)
}

/// Creates `files` files in each directory concurrently, with one thread per directory.
fn create(folders: &[File], files: u32) -> Result<Duration, LabError> {
    let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
    let work = |client: usize, folder: &File| {
        (0..files).try_for_each(|number| {
            openat(folder, format!("{client}.{number}"), flags, Mode::from_raw_mode(0o644)).map(drop)
        })
    };
    let start = Instant::now();
    let ended: Vec<_> = std::thread::scope(|scope| {
        let each = folders.iter().enumerate();
        let threads: Vec<_> = each.map(|(client, folder)| scope.spawn(move || work(client, folder))).collect();
        threads.into_iter().map(|thread| thread.join().expect("creating a file does not panic")).collect()
    });
    let took = start.elapsed();
    ended.into_iter().try_for_each(|end| end.context(|| "create files on several mounts".to_owned()))?;
    Ok(took)
}
