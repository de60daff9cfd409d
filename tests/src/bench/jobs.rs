//! What staging adds to the start of jobs whose input is already hot, on a real Slurm that is polled every second.

use std::time::{Duration, Instant};

use super::report::Measured;
use super::runs::median;
use crate::cluster::{Cluster, ClusterSettings};
use crate::demo::cold::ColdTier;
use crate::demo::dataset::Recipe;
use crate::error::LabError;
use crate::lab::Lab;
use crate::node::User;
use crate::site::{Site, SiteSettings};
use crate::wait;

const DATASET: Recipe = Recipe { seed: 1, small_files: 1200, large_mib: 16 };
/// Single jobs of each kind; the median counts.
const ROUNDS: usize = 9;
const ARRAY_TASKS: usize = 1000;
const DEADLINE: Duration = Duration::from_secs(1800);
/// The jobs append a byte to this file, in the lab's shared folder, as they start.
const STARTED: &str = "started";

/// Measures single jobs and a job array, with and without an input.
pub fn measure() -> Result<Vec<Measured>, LabError> {
    let lab = Lab::builder().slurm_nodes(2).storage_hosts(6).start()?;
    let cluster = Cluster::start(&lab, &ClusterSettings::default())?;
    let cold = ColdTier::start(&lab, false)?;
    cold.attach(&cluster)?;
    DATASET.lay(&cold.folder(&lab, "set")?, &lab.shared().join("sums"))?;
    let slurm_conf = "SlurmctldDebug=error\nSlurmdDebug=error\n".to_owned();
    let settings = SiteSettings { slurm_conf, closed_buckets: true, ..SiteSettings::default() };
    let site = Site::start_with(&lab, &cluster, &settings)?;
    let input = format!("#FOREBAY in {}/set/ as=set\ntest -d $FOREBAY_IN_SET/ || exit 1", cold.url);
    let run = |lines: &str, tasks| seconds_until_started(&lab, &site, lines, tasks);
    run(&input, 1)?;
    let (mut plain, mut staged) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        plain.push(run("", 1)?);
        staged.push(run(&input, 1)?);
    }
    let (plain_array, staged_array) = (run("", ARRAY_TASKS)?, run(&input, ARRAY_TASKS)?);
    drop((site, cold, cluster, lab));
    let mut measured = vec![
        Measured::time("job_start_plain", "s", median(plain)),
        Measured::time("job_start_cached_input", "s", median(staged)),
        Measured::time("array_plain", "s", plain_array),
        Measured::time("array_cached_input", "s", staged_array),
        Measured::time("array_cached_input_slowdown", "x", staged_array / plain_array),
    ];
    measured.extend(super::queue::measure()?);
    Ok(measured)
}

/// Submits a job or an array to an idle cluster, and returns the time until all its tasks have started.
fn seconds_until_started(lab: &Lab, site: &Site, lines: &str, tasks: usize) -> Result<f64, LabError> {
    site.slurm.wait_idle(DEADLINE)?;
    let started = || std::fs::metadata(lab.shared().join(STARTED)).map_or(0, |file| file.len() as usize);
    let script = format!("#!/bin/sh\n#SBATCH -o /dev/null\n{lines}\necho >>/run/lab/shared/{STARTED}\n");
    let array = format!("--array=1-{tasks}");
    let options = if tasks > 1 { vec![array.as_str()] } else { Vec::new() };
    let (wanted, began) = (started() + tasks, Instant::now());
    site.slurm.submit(&User::alice(), &script, &options)?;
    wait::until_true("all tasks have started", DEADLINE, || started() >= wanted)?;
    Ok(began.elapsed().as_secs_f64())
}
