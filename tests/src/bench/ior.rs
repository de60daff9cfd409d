//! IOR and mdtest themselves, with two ranks on one client that is mounted again before each phase.
//!
//! Neither Debian nor conda-forge packages them, so they must have been built against this machine's Open MPI. Each rate
//! is the one that the program prints.

use std::path::PathBuf;
use std::time::Duration;

use super::cost::{self, WorkUnit};
use super::files::OPS;
use super::place::Place;
use super::report::Measured;
use crate::error::{Context, LabError};
use crate::paths::DISK;

const TOOLS: &str = "FOREBAY_BENCH_TOOLS";
const RANKS: u32 = 2;
const DEADLINE: Duration = Duration::from_secs(900);
/// Without this option the programs write a pattern that Forebay compresses to half its size.
const RANDOM_DATA: &str = "--dataPacketType=random";
/// Each phase's name, its option, and its row in mdtest's summary.
const MDTEST_PHASES: [(&str, &str, &str); 4] = [
    ("creation", "-C", "File creation"),
    ("stat", "-T", "File stat"),
    ("read", "-E", "File read"),
    ("removal", "-r", "File removal"),
];
/// The patterns of IO500: their names, options, and bytes for each rank.
const IOR_PATTERNS: [(&str, &str, u32); 2] =
    [("easy", "-F -t 2m -b 512m", 512 << 20), ("hard", "-t 47008 -b 47008 -s 2000", 47_008 * 2000)];

/// Each rank creates, stats, reads and removes `files` files of 3,901 bytes in one shared directory.
pub fn mdtest(place: &dyn Place, files: u32) -> Result<Vec<Measured>, LabError> {
    install(place, "mdtest")?;
    let (folder, mut found) = (format!("{}/mdtest", place.folder()), Vec::new());
    place.shell(&format!("mkdir {folder}"))?;
    for (phase, option, row) in MDTEST_PHASES {
        let metric = format!("mdtest_{phase}");
        let line = format!("mdtest {RANDOM_DATA} -F -t -w 3901 -e 3901 -n {files} {option} -d {folder}");
        place.forget()?;
        let work = || Ok((run(place, &line, row)?, f64::from(files) * f64::from(RANKS)));
        let (rate, costs) = cost::with(place, &metric, WorkUnit::Operation, work)?;
        found.push(Measured::rate(metric, OPS, rate));
        found.extend(costs);
    }
    place.shell(&format!("rm -rf {folder}"))?;
    Ok(found)
}

/// Writes and reads a file for each rank, and then one shared file.
pub fn ior(place: &dyn Place) -> Result<Vec<Measured>, LabError> {
    install(place, "ior")?;
    let mut found = Vec::new();
    for (pattern, options, bytes) in IOR_PATTERNS {
        // The write includes `fsync` and keeps the files. The read removes them.
        for (phase, flags) in [("write", "-w -e -k"), ("read", "-r")] {
            let metric = format!("ior_{pattern}_{phase}");
            let line = format!("ior {RANDOM_DATA} -a POSIX {options} {flags} -o {}/ior-{pattern}", place.folder());
            place.forget()?;
            let work = || Ok((run(place, &line, phase)?, f64::from(bytes) * f64::from(RANKS)));
            let (rate, costs) = cost::with(place, &metric, WorkUnit::Byte, work)?;
            found.push(Measured::rate(metric, "MiB/s", rate));
            found.extend(costs);
        }
    }
    Ok(found)
}

/// Copies a program to the first client's disk, because the node may not see the program's folder.
fn install(place: &dyn Place, program: &str) -> Result<(), LabError> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::var_os(TOOLS).map(PathBuf::from).into_iter().chain(std::env::split_paths(&path));
    let source = folders.map(|folder| folder.join(program)).find(|file| file.is_file()).ok_or_else(|| {
        LabError::Bench(format!("{program} is not in PATH or {TOOLS}: build it from https://github.com/hpc/ior"))
    })?;
    let copy = place.clients()[0].disk().join(program);
    std::fs::copy(&source, &copy).map(drop).context(|| format!("copy {} to {}", source.display(), copy.display()))
}

/// Runs an installed program on all ranks, and returns the rate in one row of its output.
fn run(place: &dyn Place, line: &str, row: &str) -> Result<f64, LabError> {
    let mpirun = format!("mpirun --allow-run-as-root --oversubscribe --bind-to none -np {RANKS} {DISK}/{line}");
    let output = place.clients()[0].command("/bin/bash").args(["-euc", &mpirun]).deadline(DEADLINE).run()?;
    rate_in(&output, row).ok_or_else(|| LabError::Bench(format!("`{line}` printed no rate for {row}:\n{output}")))
}

/// The first number of the first row with this label, unless it is zero, as for a phase that did not run.
fn rate_in(output: &str, row: &str) -> Option<f64> {
    let number = |line: &str| {
        let rest = line.trim_start().strip_prefix(row)?.strip_prefix(' ')?;
        rest.split_whitespace().find(|word| *word != ":")?.parse::<f64>().ok()
    };
    output.lines().find_map(number).filter(|rate| rate.is_finite() && *rate > 0.0)
}

#[cfg(test)]
#[path = "ior_tests.rs"]
mod tests;
