//! How long a snapshot takes, and how long it stops a writer, in a small and in a large filesystem.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::ours::Ours;
use super::place::Place;
use super::report::Measured;
use crate::error::{Context, LabError};

/// Number of files in the small filesystem.
const FEW: u32 = 10_000;
/// Number of files in each directory.
const PER_DIRECTORY: u32 = 1000;
/// Number of snapshots at each size. The slowest one is reported.
const ROUNDS: u32 = 5;

/// Measures with [`FEW`] files, and again with `many`.
pub fn measure(ours: &Ours, many: u32) -> Result<Vec<Measured>, LabError> {
    let folder = ours.outside(0)?;
    let small = slowest(ours, &folder, "small", 0..FEW)?;
    let large = slowest(ours, &folder, "large", FEW..many)?;
    let time = |metric: &str, time: Duration| Measured::time(metric, "ms", time.as_secs_f64() * 1000.0);
    Ok(vec![
        time("snapshot_small", small.command),
        time("snapshot_small_pause", small.pause),
        time("snapshot_large", large.command),
        time("snapshot_large_pause", large.pause),
        Measured::time("snapshot_large_of_small", "x", large.command.div_duration_f64(small.command)),
    ])
}

#[derive(Default)]
struct Times {
    /// The whole command.
    command: Duration,
    /// The longest synced write while the command ran.
    pause: Duration,
}

/// Adds files, and at once takes snapshots beside a writer. The client thus still holds leases and unsent operations.
fn slowest(ours: &Ours, folder: &Path, size: &str, files: Range<u32>) -> Result<Times, LabError> {
    make(folder, files).context(|| format!("create files in {}", folder.display()))?;
    let (cluster, mut times) = (&ours.at.cluster, Times::default());
    for round in 0..ROUNDS {
        let stop = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| longest_write(&folder.join("written"), &stop));
            let start = Instant::now();
            let taken = cluster.ask(&["fs", "snapshot", "create", cluster.filesystem(), &format!("{size}{round}")]);
            times.command = times.command.max(start.elapsed());
            stop.store(true, Ordering::Relaxed);
            let pause = writer.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            times.pause = times.pause.max(pause.context(|| "write during a snapshot".to_owned())?);
            taken.map(drop)
        })?;
    }
    Ok(times)
}

fn make(folder: &Path, files: Range<u32>) -> io::Result<()> {
    for number in files {
        let dir = folder.join((number / PER_DIRECTORY).to_string());
        if number % PER_DIRECTORY == 0 {
            fs::create_dir(&dir)?;
        }
        File::create(dir.join(number.to_string()))?;
    }
    Ok(())
}

fn longest_write(path: &Path, stop: &AtomicBool) -> io::Result<Duration> {
    let (file, mut longest) = (File::create(path)?, Duration::ZERO);
    while !stop.load(Ordering::Relaxed) {
        let start = Instant::now();
        file.write_all_at(&[1; 4096], 0)?;
        file.sync_data()?;
        longest = longest.max(start.elapsed());
    }
    Ok(longest)
}
