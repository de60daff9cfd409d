//! What a long queue of jobs on one dataset costs the stager, on a real Slurm that is polled every second.

use std::time::{Duration, Instant};

use super::report::Measured;
use crate::cluster::{Cluster, ClusterSettings};
use crate::demo::cold::ColdTier;
use crate::error::{Context, LabError};
use crate::lab::Lab;
use crate::node::User;
use crate::site::{Site, SiteSettings};
use crate::wait;

/// The stager prepares all tasks of an array of this size at once.
const ARRAY_TASKS: usize = 250;
const DEADLINE: Duration = Duration::from_secs(1800);
/// Interval between looks at the queue, which are not free either.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// Clock ticks per second in `/proc`.
const TICKS: f64 = 100.0;

struct Cost {
    cpu_s: f64,
    ready_s: f64,
    peak_mib: f64,
    slowest_status_s: f64,
    freed_s: f64,
}

/// Measures queues of 1,000 and 10,000 jobs.
pub fn measure() -> Result<Vec<Measured>, LabError> {
    let (short, long) = (cost(1_000)?, cost(10_000)?);
    Ok(vec![
        Measured::cost("queue_1000_stager_cpu", "s", short.cpu_s),
        Measured::cost("queue_10000_stager_cpu", "s", long.cpu_s),
        Measured::cost("queue_stager_cpu_growth", "x", long.cpu_s / short.cpu_s),
        Measured::cost("queue_10000_stager_memory", "MiB", long.peak_mib),
        Measured::time("queue_10000_ready", "s", long.ready_s),
        Measured::time("queue_10000_slowest_status", "s", long.slowest_status_s),
        Measured::time("queue_10000_cancel", "s", long.freed_s),
    ])
}

/// Queues jobs that may not start yet, waits until all are ready, cancels them, and waits until their hold is gone.
fn cost(jobs: usize) -> Result<Cost, LabError> {
    let lab = Lab::builder().slurm_nodes(1).storage_hosts(6).start()?;
    let cluster = Cluster::start(&lab, &ClusterSettings::default())?;
    let cold = ColdTier::start(&lab, false)?;
    cold.attach(&cluster)?;
    std::fs::write(cold.folder(&lab, "set")?.join("file"), "x\n").context(|| "write the input".into())?;
    let slurm_conf = "SlurmctldDebug=error\nSlurmdDebug=error\nMaxJobCount=20000\nMessageTimeout=100\n".to_owned();
    let settings = SiteSettings { slurm_conf, closed_buckets: true, ..SiteSettings::default() };
    let site = Site::start_with(&lab, &cluster, &settings)?;
    let (began, cpu_before) = (Instant::now(), cpu_s(&site)?);
    let script = format!("#!/bin/sh\n#FOREBAY in {}/set/\ntrue\n", cold.url);
    let array = format!("--array=1-{ARRAY_TASKS}");
    let mut last = 0;
    for _ in 0..jobs / ARRAY_TASKS {
        last = site.slurm.submit(&User::alice(), &script, &[&array, "--begin=now+2hours"])?;
    }
    let (mut slowest, task) = (Duration::ZERO, format!("{last}_1"));
    let mut until = |what: &str, node: &str, count: &str, wanted: usize| {
        wait::until_every(LOOK_EVERY, what, DEADLINE, || {
            let asked = Instant::now();
            site.job(&User::alice(), &["status", &task])?.output()?;
            slowest = slowest.max(asked.elapsed());
            let seen = lab.node(node).shell(&User::root(), &format!("{count} || true"))?;
            Ok(if seen.trim() == wanted.to_string() { wait::Seen::Yes(()) } else { wait::Seen::NotYet(seen) })
        })
    };
    until("all jobs are ready", "ctl", "squeue -h -r -O admin_comment:30 | grep -c 'data ready'", jobs)?;
    let (ready_s, cpu_s, cancelled) = (began.elapsed().as_secs_f64(), cpu_s(&site)? - cpu_before, Instant::now());
    site.slurm.command(&User::root(), "scancel").args(["--user", "alice"]).deadline(DEADLINE).run()?;
    until("the hold is gone", "n1", "getfattr -m forebay.hold /mnt/forebay/.forebay/datasets/* | grep -c hold", 0)?;
    let (freed_s, status) = (cancelled.elapsed().as_secs_f64(), of_stager(&site, "status")?);
    let peak =
        status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next()?.parse::<f64>().ok());
    let peak_mib = peak.ok_or_else(|| LabError::Lab("has a stager without a peak memory".into()))? / 1024.0;
    Ok(Cost { cpu_s, ready_s, peak_mib, slowest_status_s: slowest.as_secs_f64(), freed_s })
}

fn of_stager(site: &Site, file: &str) -> Result<String, LabError> {
    let path = format!("/proc/{}/{file}", site.stagerd.pid());
    std::fs::read_to_string(&path).context(|| format!("read {path}"))
}

/// The stager's own CPU time, without that of Slurm's commands.
fn cpu_s(site: &Site) -> Result<f64, LabError> {
    Ok(of_stager(site, "stat")?.split(' ').skip(13).take(2).filter_map(|ticks| ticks.parse::<f64>().ok()).sum::<f64>()
        / TICKS)
}
