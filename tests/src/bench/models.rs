//! Loading a model on a cold client: from a mapped file, and into a GPU. `models.py` has the workloads.
//!
//! They run outside the lab and reach the mount through `/proc`, because a node hides the caller's Python and GPU driver.

use std::process::{Command, Stdio};

use super::ours::Ours;
use super::place::Place;
use super::report::Measured;
use super::train::Figures;
use super::usage::Usage;
use crate::cluster::ClusterSettings;
use crate::error::{Context, LabError};
use crate::mounted::counters::growth;
use crate::paths;
use crate::posix::preload::LIBRARY;

const SCRIPT: &str = include_str!("models.py");
const LOADER: &str = include_str!("../../../fs/bypass/examples/loader.py");
const MIB: f64 = (1 << 20) as f64;
const GIB: f64 = (1 << 30) as f64;

/// Runs a workload on a new mount, and adds the client's processor time and the hosts' counts to its figures.
fn run(ours: &Ours, workload: &str, preload: bool) -> Result<Figures, LabError> {
    ours.forget()?;
    let (folder, what) = (ours.at.lab.shared(), || format!("run the workload {workload}"));
    std::fs::write(folder.join("loader.py"), LOADER).context(what)?;
    let mut libraries = paths::build_dir().into_os_string();
    libraries.extend(std::env::var_os("LD_LIBRARY_PATH").into_iter().flat_map(|more| [":".into(), more]));
    let mut command = Command::new("python3");
    command.args(["-c", SCRIPT, workload]).arg(ours.outside(0)?).current_dir(folder).stderr(Stdio::inherit());
    command.env("LD_LIBRARY_PATH", libraries).envs(preload.then_some(("LD_PRELOAD", LIBRARY)));
    let count = || {
        let [fetched, gets] = ours.at.host_counts(["chunk_read_bytes", "client_requests_chunk"])?;
        Ok([fetched, gets, ours.at.path_bytes(0)?[0]])
    };
    let before = Usage::of(ours)?;
    let (output, counts) = growth(count, || command.output().context(what))?;
    if !output.status.success() {
        return Err(LabError::Bench(format!("the workload {workload} failed ({})", output.status)));
    }
    let mut figures: Figures = serde_json::from_slice(&output.stdout).context(what)?;
    figures.insert("client_cpu_seconds".to_owned(), Usage::of(ours)?.since(&before).client_cpu_seconds);
    figures.extend(["fetched", "gets", "bypassed"].map(str::to_owned).into_iter().zip(counts.map(|it| it as f64)));
    Ok(figures)
}

fn speed(figures: &Figures) -> f64 {
    figures["bytes"] / MIB / figures["seconds"]
}

/// Compares the ways in which inference servers touch a mapped model with one sequential read of it.
pub fn mapped(ours: &Ours) -> Result<Vec<Measured>, LabError> {
    run(ours, "make_model", false)?;
    let stream = speed(&run(ours, "stream", false)?);
    let mut found = vec![Measured::rate("mapped_stream", "MiB/s", stream)];
    for workload in ["tensors", "all_ranks", "one_rank"] {
        let (figures, name) = (run(ours, workload, false)?, |suffix: &str| format!("mapped_{workload}_{suffix}"));
        found.extend([
            Measured::rate(name("of_stream"), "x", speed(&figures) / stream),
            Measured::cost(name("fetched"), "B/B", figures["fetched"] / figures["bytes"]),
            Measured::cost(name("gets"), "gets/MiB", figures["gets"] * MIB / figures["bytes"]),
        ]);
    }
    Ok(found)
}

/// Measures the ways into a GPU's memory, and a checkpoint of it. Measures nothing without a GPU.
pub fn gpu() -> Result<Vec<Measured>, LabError> {
    let probe = Command::new("python3").args(["-c", "import torch; assert torch.cuda.is_available()"]).output();
    if !probe.is_ok_and(|probe| probe.status.success()) {
        eprintln!("gpu is skipped: python3 has no PyTorch that sees a GPU");
        return Ok(Vec::new());
    }
    let ours = Ours::start_as(1, ClusterSettings { drive_mib: 4096, ..ClusterSettings::default() })?;
    run(&ours, "make_weights", false)?;
    let mut found = Vec::new();
    let both = ["cufile", "save", "load"].into_iter().flat_map(|workload| [(workload, false), (workload, true)]);
    for (workload, preload) in [("read", false), ("channel", false)].into_iter().chain(both) {
        let figures = run(&ours, workload, preload)?;
        let name = |suffix: &str| format!("gpu_{workload}{}{suffix}", if preload { "_library" } else { "" });
        found.extend([
            Measured::rate(name(""), "MiB/s", speed(&figures)),
            Measured::cost(name("_program_cpu"), "s/GiB", figures["cpu_seconds"] * GIB / figures["bytes"]),
            Measured::cost(name("_client_cpu"), "s/GiB", figures["client_cpu_seconds"] * GIB / figures["bytes"]),
            Measured::cost(name("_bypassed"), "%", figures["bypassed"] * 100.0 / figures["bytes"]),
        ]);
    }
    ours.end()?;
    Ok(found)
}
