//! Metadata benchmarks: two threads create, stat, read and remove files.
//!
//! *Easy* uses empty files and one directory per thread. *Hard* uses 3901-byte files in one shared directory. The tree
//! benchmark unpacks an archive and walks it. Every phase after the creation runs on a new mount of another client,
//! unless its metric ends in `_cached`. Each metric includes the daemons' costs, with deferred work ([`quiet`]).

use std::fs::{self, File, OpenOptions};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use super::cost::{self, WorkUnit};
use super::place::{Place, leave, on_other_mount};
use super::quiet;
use super::report::Measured;
use super::usage::Usage;
use crate::demo::dataset::Numbers;
use crate::error::{Context, LabError};
use crate::paths;

const THREADS: u32 = 2;
/// A number of entries, and the timeout for an operation on a tree of up to that size.
const TREE_DEADLINE: (u32, Duration) = (20_000, Duration::from_secs(600));
/// Files per directory in the tree benchmark.
const TREE_FOLDER: u32 = 50;
/// Files per directory in the memory benchmark.
const MEMORY_FOLDER: u32 = 1000;
const HARD_BYTES: usize = 3901;
/// The unit of an operation rate.
pub const OPS: &str = "ops/s";

/// One operation on one file.
type Step = fn(&Path) -> std::io::Result<()>;

/// The contents of each file of the hard benchmark.
static HARD_DATA: LazyLock<Vec<u8>> = LazyLock::new(|| Numbers(3901).bytes(HARD_BYTES));

/// One of the two metadata benchmarks.
struct Pattern {
    name: &'static str,
    /// Whether the threads share a directory.
    shared: bool,
    create: Step,
    /// The phases after the creation, with their names.
    phases: &'static [(&'static str, Step)],
}

const PATTERNS: [Pattern; 2] = [
    Pattern {
        name: "easy",
        shared: false,
        create: |path| create(path).map(drop),
        phases: &[("stat", stat), ("removal", |path| fs::remove_file(path))],
    },
    Pattern {
        name: "hard",
        shared: true,
        create: |path| create(path)?.write_all(&HARD_DATA),
        phases: &[("stat", stat), ("read", read_hard), ("removal", |path| fs::remove_file(path))],
    },
];

/// Runs the easy and hard benchmarks with `files` files per thread, cold and then on the client that created the files.
pub fn metadata(place: &dyn Place, files: u32) -> Result<Vec<Measured>, LabError> {
    let mut found = metadata_cold(place, files)?;
    for Pattern { name, shared, create, phases } in PATTERNS {
        let folders = Folders::make(place, format!("{name}-cached"), shared, files)?;
        folders.time(&place.outside(0)?, create)?;
        quiet::wait(place, &place.rest())?;
        for &(phase, step) in phases {
            found.extend(folders.measure(place, &format!("md_{name}_{phase}_cached"), step)?);
        }
    }
    Ok(found)
}

/// Creates files on one client, and runs each later phase on a new mount of another. No phase lists a directory.
pub fn metadata_cold(place: &dyn Place, files: u32) -> Result<Vec<Measured>, LabError> {
    let mut found = Vec::new();
    for Pattern { name, shared, create, phases } in PATTERNS {
        let folders = Folders::make(place, name.to_owned(), shared, files)?;
        found.extend(folders.measure(place, &format!("md_{name}_creation"), create)?);
        for &(phase, step) in phases {
            found.extend(on_other_mount(place, |other| folders.measure(other, &format!("md_{name}_{phase}"), step))?);
        }
    }
    Ok(found)
}

/// Reads a file of the hard benchmark and checks its data.
fn read_hard(path: &Path) -> std::io::Result<()> {
    if read(path, HARD_BYTES)? == *HARD_DATA {
        Ok(())
    } else {
        Err(std::io::Error::other(format!("{} differs from the data written", path.display())))
    }
}

/// The timeout for an operation on `files` files.
fn deadline_of(files: u32) -> Duration {
    TREE_DEADLINE.1 * files.div_ceil(TREE_DEADLINE.0).max(1)
}

/// Unpacks a tree of `entries` small files, then walks and removes it on another mount.
pub fn tree(place: &dyn Place, entries: u32) -> Result<Vec<Measured>, LabError> {
    let archive = format!("{}/tree.tar", paths::DISK);
    let pack = format!(
        "import io, tarfile; tar = tarfile.open('{archive}.new', 'w')\n\
         for n in range({entries}):\n\
         \tfile = tarfile.TarInfo('tree/%03d/%05d' % (n // {TREE_FOLDER}, n))\n\
         \tfile.size = 200 + n % 3000\n\
         \ttar.addfile(file, io.BytesIO(b'x' * file.size))\n\
         tar.close()"
    );
    let deadline = deadline_of(entries);
    let run = |place: &dyn Place, script: &str| {
        let bash = place.clients()[0].command("/bin/bash").args(["-euc", script]).deadline(deadline);
        bash.run().map(drop)
    };
    run(place, &format!("[ -e {archive} ] || {{ python3 -c \"{pack}\" && mv {archive}.new {archive}; }}"))?;
    let rate = |place: &dyn Place, metric: &str, script: &str| {
        with_cost(place, metric, entries, || {
            let start = Instant::now();
            run(place, script).map(|()| start.elapsed())
        })
    };
    let folder = place.folder();
    let mut found = rate(place, "untar", &format!("tar -xf {archive} -C {folder}"))?;
    let looks = format!("[ $(find {folder}/tree -type f -size -100k | wc -l) = {entries} ]");
    found.extend(on_other_mount(place, |other| rate(other, "find_cold", &looks))?);
    found.extend(on_other_mount(place, |other| rate(other, "rm_tree_cold", &format!("rm -r {folder}/tree")))?);
    Ok(found)
}

/// Runs `work`. Returns its operation rate and the resources that the daemons used until they were quiet again.
pub fn with_cost(
    place: &dyn Place,
    metric: &str,
    operations: u32,
    work: impl FnOnce() -> Result<Duration, LabError>,
) -> Result<Vec<Measured>, LabError> {
    let operations = f64::from(operations);
    let (took, costs) = cost::with(place, metric, WorkUnit::Operation, || Ok((work()?, operations)))?;
    let mut found = vec![Measured::rate(metric, OPS, operations / took.as_secs_f64())];
    found.extend(costs);
    Ok(found)
}

/// Creates a file without `O_TRUNC`, like mdtest. The kernel treats truncation as a change to the attributes it just
/// received.
fn create(path: &Path) -> std::io::Result<File> {
    OpenOptions::new().write(true).create(true).truncate(false).open(path)
}

/// Calls plain `stat`, like mdtest. The standard library also requests the birth time, which the kernel caches
/// separately.
fn stat(path: &Path) -> std::io::Result<()> {
    rustix::fs::stat(path).map(drop).map_err(Into::into)
}

/// Measures how much server and client memory grows for `inodes` new inodes, scaled to 1 million. The result includes
/// one-time growth caused by the first inodes, so the inode count is reported with it.
pub fn memory(place: &dyn Place, inodes: u32) -> Result<Vec<Measured>, LabError> {
    if place.servers().is_empty() {
        return Ok(Vec::new());
    }
    // Start with an empty client cache.
    place.forget()?;
    let rest = place.rest();
    quiet::wait(place, &rest)?;
    let before = Usage::of(place)?.resident();
    let outside = place.outside(0)?.join("memory");
    let work = |thread: u32| {
        for number in (thread..inodes).step_by(THREADS as usize) {
            let folder = outside.join(format!("{thread}.{}", number / MEMORY_FOLDER));
            if number % MEMORY_FOLDER < THREADS {
                fs::create_dir_all(&folder)?;
            }
            File::create(folder.join(number.to_string()))?;
        }
        Ok(())
    };
    both(work).context(|| format!("make {inodes} files in {}", outside.display()))?;
    quiet::wait(place, &rest)?;
    let after = Usage::of(place)?.resident();
    let remove = place.clients()[0].command("rm").args(["-r", &format!("{}/memory", place.folder())]);
    remove.deadline(deadline_of(inodes)).run()?;
    quiet::wait(place, &rest)?;
    let scaled = |after: f64, before: f64| (after - before) / f64::from(1 << 20) * 1e6 / f64::from(inodes);
    Ok(vec![
        Measured::cost("memory_servers", "MiB/1M inodes", scaled(after.0, before.0)),
        Measured::cost("memory_client", "MiB/1M inodes", scaled(after.1, before.1)),
        Measured::cost("memory_inodes", "inodes", f64::from(inodes)),
    ])
}

/// Runs `work` in both threads concurrently.
pub fn both(work: impl Fn(u32) -> std::io::Result<()> + Sync) -> std::io::Result<()> {
    let ended: Vec<std::io::Result<()>> = std::thread::scope(|scope| {
        let work = &work;
        let threads: Vec<_> = (0..THREADS).map(|thread| scope.spawn(move || work(thread))).collect();
        threads.into_iter().map(|thread| thread.join().expect("a step does not panic")).collect()
    });
    ended.into_iter().collect()
}

/// Reads a file and checks that it has `size` bytes. Like mdtest, it does not stat the file first; the standard library
/// would, and would request the birth time too.
pub fn read(path: &Path, size: usize) -> std::io::Result<Vec<u8>> {
    let (mut file, mut found, mut got) = (File::open(path)?, vec![0; size + 1], 0);
    loop {
        match file.read(&mut found[got..])? {
            0 => break,
            more => got += more,
        }
    }
    if got == size {
        found.truncate(size);
        Ok(found)
    } else {
        let than = if got > size { "more" } else { "fewer" };
        Err(std::io::Error::other(format!("{} has {than} bytes than {size}", path.display())))
    }
}

/// The threads' working directories: one per thread, or one shared.
struct Folders {
    name: String,
    shared: bool,
    /// Files per thread.
    files: u32,
}

impl Folders {
    fn make(place: &dyn Place, name: String, shared: bool, files: u32) -> Result<Self, LabError> {
        let folders = Folders { name, shared, files };
        let outside = place.outside(0)?;
        for thread in 0..THREADS {
            let dir = outside.join(folders.of(thread));
            fs::create_dir_all(&dir).context(|| format!("make {}", dir.display()))?;
        }
        Ok(folders)
    }

    fn of(&self, thread: u32) -> PathBuf {
        let last = if self.shared { "all".to_owned() } else { thread.to_string() };
        Path::new(&self.name).join(last)
    }

    /// Runs `step` once on each file. The rate is in files/s over all threads.
    fn measure(&self, place: &dyn Place, metric: &str, step: Step) -> Result<Vec<Measured>, LabError> {
        with_cost(place, metric, THREADS * self.files, || self.time(&place.outside(0)?, step))
    }

    fn time(&self, outside: &Path, step: Step) -> Result<Duration, LabError> {
        // Use relative paths, so that path resolution into the lab is not measured.
        std::env::set_current_dir(outside).context(|| format!("enter {}", outside.display()))?;
        let start = Instant::now();
        let work = |thread: u32| {
            let dir = self.of(thread);
            (0..self.files).try_for_each(|number| step(&dir.join(format!("{thread}.{number}"))))
        };
        let ended = both(work);
        let took = start.elapsed();
        leave()?;
        ended.context(|| format!("work in {}", outside.display()))?;
        Ok(took)
    }
}

#[cfg(test)]
#[path = "files_tests.rs"]
mod tests;
