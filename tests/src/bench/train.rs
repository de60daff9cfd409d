//! Real training programs on a cold client: `torch.load`, DLIO's unet3d, and a `DataLoader` on small files.
//!
//! `train.py` has the workloads, and `tests/training-programs` installs what it needs. [`paths`] compares Forebay's own
//! ways to read.

pub mod paths;

use std::collections::BTreeMap;
use std::time::Duration;

use super::place::{Place, on_other_mount};
use super::report::Measured;
use crate::error::{Context, LabError};
use crate::node::{Node, NodeCommand};

const SCRIPT: &str = include_str!("train.py");
const DEADLINE: Duration = Duration::from_secs(600);
const MIB: f64 = (1 << 20) as f64;

/// What a workload has printed, by name.
pub type Figures = BTreeMap<String, f64>;

/// The command that runs a workload of `train.py` on a path.
pub fn workload(node: &Node, name: &str, path: &str) -> Result<NodeCommand, LabError> {
    let python = crate::paths::inside("training-programs")?.join("bin/python");
    let command = node.command(python).args(["-", name, path]).input(SCRIPT.to_owned()).env("HOME", "/tmp");
    let command = command.env("OMPI_ALLOW_RUN_AS_ROOT", "1").env("OMPI_ALLOW_RUN_AS_ROOT_CONFIRM", "1");
    Ok(command.env("OMP_NUM_THREADS", "1").current_dir("/tmp").deadline(DEADLINE))
}

/// Runs a workload.
pub fn run(command: NodeCommand) -> Result<Figures, LabError> {
    let text = command.run()?;
    serde_json::from_str(&text).context(|| format!("parse the output of a training workload: {text}"))
}

/// Writes each workload's data on one client, and reads it on a new mount of another.
pub fn measure(place: &dyn Place) -> Result<Vec<Measured>, LabError> {
    let mut found = Vec::new();
    for (metric, write, read) in [
        ("train_torch_load", "save", "load"),
        ("train_unet3d", "make_unet3d", "unet3d"),
        ("train_small_files", "make_samples", "samples"),
    ] {
        let path = format!("{}/{read}", place.folder());
        run(workload(&place.clients()[0], write, &path)?)?;
        place.forget()?;
        let figures = on_other_mount(place, |other| run(workload(&other.clients()[0], read, &path)?))?;
        found.push(match figures.get("bytes") {
            Some(bytes) => Measured::rate(metric, "MiB/s", bytes / MIB / figures["seconds"]),
            None => Measured::rate(metric, "files/s", figures["files"] / figures["seconds"]),
        });
        place.shell(&format!("rm -r {path}"))?;
    }
    Ok(found)
}
