//! The training workloads with and without the preload library, and with and without `opt warm=yes`.
//!
//! Each run has a new mount. The two ways take turns, and the figures are medians and ranges. Processor time is that of
//! the application and the client daemon.

use std::time::{Duration, Instant};

use super::{Figures, MIB, run, workload};
use crate::bench::ours::Ours;
use crate::bench::place::Place;
use crate::bench::report::Measured;
use crate::bench::runs::of_rounds;
use crate::bench::usage::Usage;
use crate::cluster::MOUNT;
use crate::error::{Context, LabError};
use crate::mounted::counters::growth;
use crate::mounted::staged::{DATASET_MOUNT, READ_ONLY_MOUNT};
use crate::node::User;
use crate::paths::{self, COLD, SHARED};
use crate::posix::preload::LIBRARY;
use crate::wait;

const ROUNDS: usize = 3;
/// The job whose inputs are warmed. Job 1 has the same inputs.
const WARM_JOB: u32 = 2;

/// Runs `one` without and with the feature in turn, and summarises what `compare` makes of each round.
fn alternate(
    one: impl Fn(bool) -> Result<Figures, LabError>,
    compare: impl Fn(&Figures, &Figures) -> Vec<Measured>,
) -> Result<Vec<Measured>, LabError> {
    (0..ROUNDS).map(|_| Ok(compare(&one(false)?, &one(true)?))).collect::<Result<Vec<_>, _>>().map(of_rounds)
}

/// Stages the data, and runs all comparisons.
pub fn measure(ours: &Ours) -> Result<Vec<Measured>, LabError> {
    let (at, checkpoint) = (&ours.at, format!("{MOUNT}/job/1/work/checkpoint"));
    at.attach_cold()?;
    for (name, make) in [("unet3d", "make_unet3d"), ("samples", "make_samples")] {
        run(workload(at.client(0), make, &format!("{COLD}/{name}"))?)?;
        at.import_dataset(name, name, true)?;
        at.recall_dataset(name)?;
    }
    at.make_view(1, &["unet3d", "samples"])?;
    at.make_warm_view(WARM_JOB, &["samples"], &["samples"])?;
    run(workload(at.client(0), "save", &checkpoint)?.user(&User::alice()))?;

    let unet3d = format!("{DATASET_MOUNT}/job/1/in/unet3d");
    let mut found = alternate(|preload| read(ours, "load", &checkpoint, preload), compare_loads)?;
    found.extend(alternate(|preload| read(ours, "unet3d", &unet3d, preload), compare_unet3d)?);
    found.extend(alternate(|warm| first_epoch(ours, if warm { WARM_JOB } else { 1 }), compare_epochs)?);
    Ok(found)
}

fn compare_loads(plain: &Figures, library: &Figures) -> Vec<Measured> {
    let mut found = compare("train_torch_load", plain, library);
    found.push(Measured::cost("train_torch_load_library_cpu", "x", library["node_cpu"] / plain["node_cpu"]));
    found
}

fn compare_unet3d(plain: &Figures, library: &Figures) -> Vec<Measured> {
    let mut found = compare("train_staged_unet3d", plain, library);
    found.extend([
        Measured::cost("train_staged_unet3d_library_client_cpu", "x", library["client_cpu"] / plain["client_cpu"]),
        Measured::rate("train_staged_unet3d_second_epoch", "x", plain["second_seconds"] / library["second_seconds"]),
    ]);
    found
}

fn compare_epochs(cold: &Figures, warmed: &Figures) -> Vec<Measured> {
    vec![
        Measured::rate("train_staged_small_files", "files/s", cold["files"] / cold["seconds"]),
        Measured::rate("train_staged_small_files_warm", "files/s", warmed["files"] / warmed["seconds"]),
        Measured::rate("train_staged_small_files_warm_speedup", "x", cold["seconds"] / warmed["seconds"]),
    ]
}

fn compare(metric: &str, plain: &Figures, library: &Figures) -> Vec<Measured> {
    vec![
        Measured::rate(format!("{metric}_plain"), "MiB/s", plain["bytes"] / MIB / plain["seconds"]),
        Measured::rate(format!("{metric}_library"), "MiB/s", library["bytes"] / MIB / library["seconds"]),
        Measured::rate(format!("{metric}_library_speedup"), "x", plain["seconds"] / library["seconds"]),
        Measured::rate(format!("{metric}_library_bypassed"), "%", library["bypassed"] * 100.0),
    ]
}

fn read(ours: &Ours, name: &str, path: &str, preload: bool) -> Result<Figures, LabError> {
    ours.forget()?;
    let command = workload(ours.at.client(0), name, path)?.user(&User::alice());
    let command = if preload { command.env("LD_PRELOAD", paths::inside(LIBRARY)?) } else { command };
    let before = Usage::of(ours)?;
    let (mut figures, bytes) = growth(|| ours.at.path_bytes(0), || run(command))?;
    let client_cpu = Usage::of(ours)?.since(&before).client_cpu_seconds;
    let node_cpu = client_cpu + figures.get("cpu_seconds").unwrap_or(&0.0);
    let bypassed = bytes[0] as f64 / bytes.iter().sum::<u64>() as f64;
    figures.extend(
        [("client_cpu", client_cpu), ("node_cpu", node_cpu), ("bypassed", bypassed)]
            .map(|(name, value)| (name.to_owned(), value)),
    );
    Ok(figures)
}

/// One shuffled epoch of a job. The program has started before the job is attached, and the time runs from then on, so
/// warming gets no head start.
fn first_epoch(ours: &Ours, job: u32) -> Result<Figures, LabError> {
    ours.forget()?;
    let (at, path) = (&ours.at, format!("{READ_ONLY_MOUNT}/job/{job}/in/samples"));
    let [go, ready] = ["go", "go.ready"].map(|name| at.lab.shared().join(name));
    let command = workload(at.client(0), "samples", &path)?.arg(format!("{SHARED}/go")).user(&User::alice());
    let figures = std::thread::scope(|scope| {
        let epoch = scope.spawn(|| run(command));
        wait::until_true("PyTorch has started", Duration::from_secs(120), || ready.exists())?;
        let start = Instant::now();
        at.attach_job(0, job)?;
        std::fs::write(&go, "").context(|| format!("write {}", go.display()))?;
        let attach_seconds = start.elapsed().as_secs_f64();
        let mut figures = epoch.join().expect("the workload does not panic")?;
        figures.entry("seconds".to_owned()).and_modify(|seconds| *seconds += attach_seconds);
        Ok::<_, LabError>(figures)
    })?;
    [go, ready].iter().try_for_each(std::fs::remove_file).context(|| "remove the signals".to_owned())?;
    Ok(figures)
}
