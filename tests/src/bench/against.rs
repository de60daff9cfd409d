//! Compares the processor time of this build with another's, finely enough to show a difference of 10 %.
//!
//! The machine's speed drifts, so both builds keep running and take turns at short pieces of work. Two controls take the
//! same turns: a second cluster of this build, and a tenth more work. A ratio counts only if both come out right.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::files;
use super::ours::Ours;
use super::place::Place;
use super::report::Figure;
use super::usage::{Clocks, Usage};
use crate::cluster::{CLIENT_PROGRAM, ClusterSettings};
use crate::demo::dataset::Numbers;
use crate::error::{Context, LabError};
use crate::paths;

/// The name of each workload, its files per directory, and their size.
const WORKLOADS: [(&str, usize, usize); 3] = [("tiny", 20, 3901), ("small", 5, 100 << 10), ("large", 1, 2 << 20)];
/// One client writes, and another does the rest.
const PHASES: [&str; 4] = ["write", "walk", "read", "remove"];
/// The cluster and the number of directories of each turn: this build, the other, and the two controls.
const TURNS: [(usize, usize); 4] = [(0, 10), (1, 10), (2, 10), (0, 11)];
/// With fewer, the normal distribution would make the intervals too narrow.
pub const MIN_PAIRS: u32 = 20;

/// A geometric mean and its 95 % confidence interval.
#[derive(Clone, Copy, Debug)]
struct Ratio {
    mean: f64,
    low: f64,
    high: f64,
}

impl Ratio {
    fn of(ratios: impl Iterator<Item = f64>) -> Self {
        let logs = Vec::from_iter(ratios.map(f64::ln));
        let (count, mean) = (logs.len() as f64, logs.iter().sum::<f64>() / logs.len() as f64);
        let error = 2.0 * (logs.iter().map(|log| (log - mean).powi(2)).sum::<f64>() / (count - 1.0) / count).sqrt();
        Self { mean: mean.exp(), low: (mean - error).exp(), high: (mean + error).exp() }
    }
}

fn is_resolved(same: Ratio, more: Ratio) -> bool {
    (0.97..=1.03).contains(&same.mean) && more.low > 1.0
}

struct Build {
    cluster: Ours,
    mounts: [PathBuf; 2],
    /// Of this program, the clients and the hosts.
    clocks: Clocks,
}

impl Build {
    fn start(programs: &Path) -> Result<Self, LabError> {
        let cluster = Ours::start_build(2, ClusterSettings::default(), programs)?;
        cluster.mount(1)?;
        let Usage { servers, clients } = Usage::of(&cluster)?;
        let pids = servers.into_keys().chain(clients.into_keys()).chain([std::process::id()]);
        Ok(Self { mounts: [cluster.outside(0)?, cluster.outside(1)?], clocks: Clocks::of(pids)?, cluster })
    }

    fn seconds_of(&self, work: impl FnOnce() -> io::Result<()>) -> io::Result<f64> {
        let before = self.clocks.seconds()?;
        work()?;
        Ok(self.clocks.seconds()? - before)
    }

    /// Returns the processor time of each phase.
    fn take_turn(&self, directories: usize, files_each: usize, data: &[u8]) -> io::Result<[f64; 4]> {
        let [written, read] = self.mounts.each_ref().map(|mount| mount.join("turn"));
        let each = |top: &Path, work: &dyn Fn(PathBuf) -> io::Result<()>| {
            (0..directories).try_for_each(|n| work(top.join(n.to_string())))
        };
        let sync = |mount| File::open(mount)?.sync_all();
        let write = |dir: PathBuf| {
            fs::create_dir_all(&dir)
                .and_then(|()| (0..files_each).try_for_each(|n| fs::write(dir.join(n.to_string()), data)))
        };
        let check = |path: PathBuf| {
            (files::read(&path, data.len())? == data)
                .then_some(())
                .ok_or_else(|| io::Error::other(format!("{} has wrong data", path.display())))
        };
        Ok([
            self.seconds_of(|| each(&written, &write).and_then(|()| sync(&self.mounts[0])))?,
            self.seconds_of(|| {
                each(&read, &|dir| {
                    fs::read_dir(dir)?.try_for_each(|entry| Ok(rustix::fs::lstat(entry?.path()).map(drop)?))
                })
            })?,
            self.seconds_of(|| each(&read, &|dir| (0..files_each).try_for_each(|n| check(dir.join(n.to_string())))))?,
            self.seconds_of(|| fs::remove_dir_all(&read).and_then(|()| sync(&self.mounts[1])))?,
        ])
    }
}

/// Prints the other build's processor time as a multiple of this one's, and returns the figures.
pub fn run(other: &Path, pairs: u32) -> Result<Vec<Figure>, LabError> {
    if let Some(name) = ["forebayd", "forebay", CLIENT_PROGRAM].into_iter().find(|name| !other.join(name).is_file()) {
        return Err(LabError::Bench(format!(
            "--against: {} has no {name}: name the folder of a build's programs",
            other.display()
        )));
    }
    let (own, other) = (paths::build_dir(), other.canonicalize().context(|| format!("find {}", other.display()))?);
    let builds = [Build::start(&own)?, Build::start(&other)?, Build::start(&own)?];
    let (mut random, mut figures) = (Numbers(1), Vec::new());
    println!("{:<14}{:<24}{:<24}10 % more work", "metric", "other build", "same build");
    for (name, files_each, bytes) in WORKLOADS {
        // The first round only warms up.
        let (data, mut rounds) = (random.bytes(bytes), vec![[[0.0; 4]; 4]; 1 + pairs as usize]);
        for seconds in &mut rounds {
            let mut order = Vec::from_iter(TURNS.into_iter().zip(seconds));
            order.sort_by_cached_key(|_| random.draw());
            for ((build, directories), seconds) in order {
                *seconds = builds[build]
                    .take_turn(directories, files_each, &data)
                    .context(|| format!("run the workload {name}"))?;
            }
        }
        for (phase, metric) in PHASES.map(|phase| format!("{name}_{phase}")).into_iter().enumerate() {
            let ratios @ [other, same, more] = [1, 2, 3]
                .map(|turn| Ratio::of(rounds[1..].iter().map(|seconds| seconds[turn][phase] / seconds[0][phase])));
            let columns =
                ratios.map(|Ratio { mean, low, high }| format!("{mean:.3} ({low:.3} to {high:.3})  ")).concat();
            let verdict = if is_resolved(same, more) { "resolved" } else { "unresolved" };
            println!("{metric:<14}{columns}{verdict}");
            let values = [
                (verdict, other.mean),
                ("low", other.low),
                ("high", other.high),
                ("same_build", same.mean),
                ("more_work", more.mean),
            ];
            figures.extend(values.map(|(label, value)| Figure { metric: metric.clone(), unit: "x", label, value }));
        }
    }
    builds.into_iter().try_for_each(|build| build.cluster.end()).map(|()| figures)
}

#[cfg(test)]
#[path = "against_tests.rs"]
mod tests;
