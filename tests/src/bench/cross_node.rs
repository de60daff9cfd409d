//! The patterns of jobs that span nodes and outgrow caches, in one short group.
//!
//! The shared file and `rclone` are measured only here. The random reads and the metadata rates are those of the groups
//! `rand` and `md`.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::cost::{self, WorkUnit};
use super::options::Options;
use super::place::{Place, on_other_mount, on_two_mounts};
use super::report::Measured;
use super::staging::store;
use super::{files, fio, small};
use crate::demo::dataset::Numbers;
use crate::error::{Context, LabError};
use crate::paths::DISK;

/// The record size of IO500's hard write, which is aligned with no page, chunk or stripe.
const RECORD_BYTES: usize = 47_008;
/// Records in the shared file, which then has 179 MiB.
const RECORDS: usize = 4000;
const COPY_DEADLINE: Duration = Duration::from_secs(600);

/// Measures all patterns, except those that another selected group measures.
pub fn measure(place: &dyn Place, options: &Options) -> Result<Vec<Measured>, LabError> {
    let rclone = store::tools()?.join("rclone");
    let mut found = shared_file(place)?;
    if !options.wants("rand") {
        found.extend(fio::random_cold(place)?);
    }
    if !options.wants("md") {
        found.extend(files::metadata_cold(place, options.files)?);
    }
    found.extend(copy(place, &rclone, options.files_of_mount())?);
    Ok(found)
}

/// Two writers fill one file with alternating records, first through one mount and then through two.
fn shared_file(place: &dyn Place) -> Result<Vec<Measured>, LabError> {
    let data = Numbers(47).bytes(RECORDS * RECORD_BYTES);
    let write = |metric: &str, clients: [usize; 2]| -> Result<(f64, Vec<Measured>), LabError> {
        let paths = [place.outside(clients[0])?.join(metric), place.outside(clients[1])?.join(metric)];
        cost::with(place, metric, WorkUnit::Byte, || {
            let took = write_interleaved(&paths, &data).context(|| format!("write {}", paths[0].display()))?;
            Ok((data.len() as f64 / f64::from(1 << 20) / took.as_secs_f64(), data.len() as f64))
        })
    };
    let (one, two) = ("shared_write_1_mount", "shared_write_2_mounts");
    let (from_one, mut found) = write(one, [0, 0])?;
    let (from_two, costs) = on_two_mounts(place, || write(two, [0, 1]))?;
    found.extend(costs);
    found.extend(on_other_mount(place, |other| {
        let path = other.outside(0)?.join(two);
        let (rate, mut costs) = cost::with(other, "shared_read", WorkUnit::Byte, || {
            let took = read_interleaved(&path).context(|| format!("read {}", path.display()))?;
            Ok((data.len() as f64 / f64::from(1 << 20) / took.as_secs_f64(), data.len() as f64))
        })?;
        costs.push(Measured::rate("shared_read", "MiB/s", rate));
        Ok(costs)
    })?);
    on_other_mount(place, |other| {
        let folder = other.outside(0)?;
        [one, two].into_iter().try_for_each(|name| {
            let path = folder.join(name);
            check(&path, &data).and_then(|()| fs::remove_file(&path)).context(|| format!("check {}", path.display()))
        })
    })?;
    found.push(Measured::rate(one, "MiB/s", from_one));
    found.push(Measured::rate(two, "MiB/s", from_two));
    found.push(Measured::rate("shared_write_2_mounts_of_1", "x", from_two / from_one));
    Ok(found)
}

/// Writes `data` to one file, with one thread for each of its two paths. The time includes `fsync` and `close`.
fn write_interleaved(paths: &[PathBuf; 2], data: &[u8]) -> io::Result<Duration> {
    let work = |writer: u32| {
        let writer = writer as usize;
        let file = File::options().write(true).open(&paths[writer])?;
        let mut records = data.chunks(RECORD_BYTES).enumerate().skip(writer).step_by(paths.len());
        records.try_for_each(|(number, record)| file.write_all_at(record, (number * RECORD_BYTES) as u64))?;
        file.sync_all()
    };
    File::create_new(&paths[0])?.sync_all()?;
    let start = Instant::now();
    files::both(work)?;
    Ok(start.elapsed())
}

/// Two threads read alternate records of the shared file.
fn read_interleaved(path: &Path) -> io::Result<Duration> {
    let start = Instant::now();
    files::both(|reader: u32| {
        let (file, mut record) = (File::open(path)?, vec![0; RECORD_BYTES]);
        let mut numbers = (reader as usize..RECORDS).step_by(2);
        numbers.try_for_each(|number| file.read_exact_at(&mut record, (number * RECORD_BYTES) as u64))
    })?;
    Ok(start.elapsed())
}

fn check(path: &Path, data: &[u8]) -> io::Result<()> {
    let mut found = Vec::with_capacity(data.len());
    File::open(path)?.read_to_end(&mut found)?;
    if found == data { Ok(()) } else { Err(io::Error::other("the file differs from the data written")) }
}

/// Copies small files from the client's disk with `rclone`, which writes each under a temporary name, sets its time
/// and renames it.
fn copy(place: &dyn Place, rclone: &Path, count: u32) -> Result<Vec<Measured>, LabError> {
    let node = &place.clients()[0];
    let (source, program) = (node.disk().join("copy-source"), node.disk().join("rclone"));
    // The node may not see the program's folder.
    fs::copy(rclone, &program).context(|| format!("copy {} to {}", rclone.display(), program.display()))?;
    small::make_folders(&source)?;
    small::write_all(&source, count)?;
    // Keep the source's write-back out of the measurement.
    place.shell(&format!("sync --file-system {DISK}"))?;
    let found = files::with_cost(place, "rclone_copy", count, || {
        let command = node.command(format!("{DISK}/rclone")).env("RCLONE_CONFIG", "/dev/null");
        let paths = [format!("{DISK}/copy-source"), format!("{}/copy", place.folder())];
        let start = Instant::now();
        command.args(["copy", "--transfers=32", "--retries=1"]).args(paths).deadline(COPY_DEADLINE).run()?;
        Ok(start.elapsed())
    })?;
    fs::remove_dir_all(&source).context(|| format!("remove {}", source.display()))?;
    on_other_mount(place, |other| {
        let copy = other.outside(0)?.join("copy");
        small::check_all(&copy, count)?;
        fs::remove_dir_all(&copy).context(|| format!("remove {}", copy.display()))
    })?;
    Ok(found)
}

#[cfg(test)]
#[path = "cross_node_tests.rs"]
mod tests;
