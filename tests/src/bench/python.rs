//! A Python environment: `find` in it, imports from it and its removal, each on a new mount.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use super::cost::{self, WorkUnit};
use super::place::{Place, on_other_mount};
use super::report::Measured;
use crate::error::{Context, LabError};

/// Names the folder of the packages.
const TREE: &str = "FOREBAY_BENCH_PYTHON_TREE";
const DEADLINE: Duration = Duration::from_secs(600);
const COMMANDS: [(&str, &str); 3] = [
    ("python_find", "find python -size +0 | wc -l"),
    ("python_import", "PYTHONPATH=python /usr/bin/python3 -B -c 'import pandas, scipy.stats, sympy'"),
    ("python_remove", "rm -rf python"),
];

/// Measures the time and the costs of each command.
pub fn measure(place: &dyn Place) -> Result<Vec<Measured>, LabError> {
    let tree = PathBuf::from(
        std::env::var_os(TREE).ok_or_else(|| LabError::Bench(format!("{TREE} is not set: run tests/bench")))?,
    );
    // Python uses compiled modules only if their sources have kept their times.
    let copied = Command::new("cp").arg("-a").arg(&tree).arg(place.outside(0)?.join("python")).status();
    if !copied.context(|| "run cp".to_owned())?.success() {
        return Err(LabError::Bench(format!("cannot copy {}", tree.display())));
    }
    place.forget()?;
    let mut found = Vec::new();
    for (metric, script) in COMMANDS {
        found.extend(time_script(place, metric, script)?);
    }
    Ok(found)
}

/// Measures the time and the costs of a script on a new mount of another client.
pub fn time_script(place: &dyn Place, metric: &str, script: &str) -> Result<Vec<Measured>, LabError> {
    let (took, costs) = on_other_mount(place, |other| {
        cost::with(other, metric, WorkUnit::Operation, || {
            let (command, start) =
                (other.clients()[0].command("/bin/bash").args(["-eo", "pipefail", "-c", script]), Instant::now());
            command.current_dir(other.folder()).deadline(DEADLINE).run()?;
            Ok((start.elapsed(), 1.0))
        })
    })?;
    Ok([Measured::time(metric, "s", took.as_secs_f64())].into_iter().chain(costs).collect())
}
