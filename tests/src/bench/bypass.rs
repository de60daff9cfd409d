//! The kernel-bypass paths against the plain mount, in processor time.
//!
//! Each comparison runs its paths in turn, [`ROUNDS`] times, and reports medians and ranges. Time is that of the application, the
//! client daemon and, unless a comparison says otherwise, the storage hosts, less what the daemons use when idle. Every
//! run checks its data against the source.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use serde_json::Value;

use super::ours::Ours;
use super::place::Place;
use super::quiet;
use super::report::Measured;
use super::runs::of_rounds;
use super::usage::Usage;
use super::workload::{self, Outcome};
use crate::cluster::MOUNT;
use crate::demo::dataset::Numbers;
use crate::error::{Context, LabError};
use crate::mounted::staged::READ_ONLY_MOUNT;
use crate::node::{NodeCommand, User, own_program};
use crate::paths;
use crate::posix::preload;

const ROUNDS: usize = 5;
const FILE_BYTES: u64 = 100 << 10;
const FILES_PER_FOLDER: u32 = 100;
/// Passes over the dataset in a run from the page cache: enough to outlast the resolution of the daemons' clocks.
const CACHED_PASSES: u32 = 4;
/// Writes of a checkpoint: twice the least that a node may keep dirty.
const CHECKPOINT_WRITES: u32 = 32;
/// Reads in a run of the C API's comparison.
const RANDOM_READS: u32 = 50_000;
const GIB: f64 = (1u64 << 30) as f64;
const DEADLINE: Duration = Duration::from_secs(600);
/// The dataset's files in shuffled order.
const LIST: &str = "/run/lab/shared/shuffled";
/// A copy of the dataset on a tmpfs.
const IN_MEMORY: &str = "/dev/shm/samples";

/// One run's usage by name: CPU seconds, and the increase of the hosts' and the client's counters.
type Sample = BTreeMap<String, f64>;

/// CPU seconds of the application and the client daemon.
const NODE_CPU: &str = "node_cpu";
/// CPU seconds of the application, the client daemon and the storage hosts.
const ALL_CPU: &str = "all_cpu";
/// Requests to the dataset mount.
const FUSE_REQUESTS: &str = "fuse_requests";
/// System calls of the application, where it counts them.
const SYSTEM_CALLS: &str = "system_calls";

struct Bench<'a> {
    ours: &'a Ours,
    files: u32,
}

/// Runs all comparisons on a dataset of `files` files.
pub fn measure(ours: &Ours, files: u32) -> Result<Vec<Measured>, LabError> {
    let bench = Bench { ours, files };
    bench.stage()?;
    let mut found = bench.cached()?;
    found.extend(bench.cold()?);
    found.extend(bench.preloaded_reads()?);
    found.extend(bench.checkpoint()?);
    found.extend(bench.c_api()?);
    Ok(found)
}

/// The path of an input of job 1 below a mount.
fn input(mount: &str, name: &str) -> String {
    format!("{mount}/job/1/in/{name}")
}

/// Runs each path in turn, [`ROUNDS`] times, and summarises the `figures` of the rounds.
fn alternate<const N: usize>(
    runs: [&dyn Fn() -> Result<Sample, LabError>; N],
    figures: impl Fn([Sample; N]) -> Vec<Measured>,
) -> Result<Vec<Measured>, LabError> {
    let mut rounds = Vec::new();
    for _ in 0..ROUNDS {
        let mut samples = std::array::from_fn(|_| Sample::new());
        for (run, sample) in runs.iter().zip(&mut samples) {
            *sample = run()?;
        }
        rounds.push(figures(samples));
    }
    Ok(of_rounds(rounds))
}

/// How many times less processor time `fast` takes than `slow`.
fn speedup(metric: &str, time: &str, slow: &Sample, fast: &Sample) -> Measured {
    Measured::rate(metric, "x", slow[time] / fast[time])
}

fn parse<T: DeserializeOwned>(text: &str) -> Result<T, LabError> {
    serde_json::from_str(text).context(|| format!("parse the output of a workload: {text}"))
}

fn need_same(found: u64, expected: u64, what: &str) -> Result<(), LabError> {
    if found == expected { Ok(()) } else { Err(LabError::Bench(format!("{what} has wrong data"))) }
}

impl Bench<'_> {
    /// Stages the same files twice: `packed` by one recall, so that they share stripes, and `single` by reading each
    /// cold file, which gives it a stripe of its own.
    fn stage(&self) -> Result<(), LabError> {
        let (at, mut numbers) = (&self.ours.at, Numbers(1));
        let folder = at.cold_folder("samples")?;
        let mut names: Vec<String> = (0..self.files).map(|n| format!("{}/{n}", n / FILES_PER_FOLDER)).collect();
        for path in names.iter().map(|name| folder.join(name)) {
            let made = std::fs::create_dir_all(path.parent().expect("it is in a folder"));
            made.and_then(|()| numbers.fill(&path, FILE_BYTES)).context(|| format!("write {}", path.display()))?;
        }
        names.sort_by_cached_key(|_| numbers.draw());
        let list = at.lab.shared().join("shuffled");
        std::fs::write(&list, names.join("\n") + "\n").context(|| format!("write {}", list.display()))?;
        at.attach_cold()?;
        at.import_dataset("samples", "packed", true)?;
        at.recall_dataset("packed")?;
        at.import_dataset("samples", "single", true)?;
        at.make_view(1, &["packed", "single"])?;
        let (single, cold) = (input(MOUNT, "single"), paths::COLD);
        let script = format!("cp -r {cold}/samples {IN_MEMORY}; cd {single}; xargs -P16 -n50 cat <{LIST} >/dev/null");
        at.client(0).command("/bin/bash").args(["-euc", &script]).deadline(DEADLINE).run().map(drop)
    }

    /// Open, fstat, read and close from the page cache.
    fn cached(&self) -> Result<Vec<Measured>, LabError> {
        self.remount("")?;
        let dirs = [input(MOUNT, "packed"), input(READ_ONLY_MOUNT, "packed"), IN_MEMORY.to_owned()];
        for dir in &dirs {
            self.read(dir, 2, false)?;
        }
        let run = |place: usize| self.read(&dirs[place], CACHED_PASSES, false);
        let files = f64::from(self.files * CACHED_PASSES);
        alternate([&|| run(0), &|| run(1), &|| run(2)], |[main, datasets, tmpfs]| {
            vec![
                Measured::time("staged_cached_main_mount", "us/file", main[NODE_CPU] / files * 1e6),
                Measured::time("staged_cached_dataset_mount", "us/file", datasets[NODE_CPU] / files * 1e6),
                speedup("staged_cached_speedup", NODE_CPU, &main, &datasets),
                speedup("staged_cached_of_tmpfs", NODE_CPU, &tmpfs, &datasets),
                Measured::cost("staged_cached_fuse_requests", "requests/file", datasets[FUSE_REQUESTS] / files),
            ]
        })
    }

    /// A first pass in shuffled order on a client that was just mounted.
    fn cold(&self) -> Result<Vec<Measured>, LabError> {
        let run = |dir: String| {
            self.remount(",read_around=0")?;
            self.read(&dir, 1, false)
        };
        let files = f64::from(self.files);
        alternate([&|| run(input(MOUNT, "single")), &|| run(input(READ_ONLY_MOUNT, "packed"))], |[main, datasets]| {
            let mut found = vec![speedup("staged_cold_speedup", ALL_CPU, &main, &datasets)];
            for (path, used) in [("main_mount", main), ("dataset_mount", datasets)] {
                found.push(Measured::time(format!("staged_cold_{path}"), "us/file", used[ALL_CPU] / files * 1e6));
                for service in ["chunk", "meta"] {
                    let requests = used[&format!("client_requests_{service}")] / files;
                    found.push(Measured::cost(
                        format!("staged_cold_{path}_{service}_requests"),
                        "requests/file",
                        requests,
                    ));
                }
            }
            found
        })
    }

    /// Reads that miss the page cache and hit the daemon's read cache, with and without the preload library.
    fn preloaded_reads(&self) -> Result<Vec<Measured>, LabError> {
        let cache_mib = (u64::from(self.files) * FILE_BYTES * 2).div_ceil(1 << 20).max(64);
        self.remount(&format!(",cache=/dev/shm,cache_size={cache_mib}MiB"))?;
        let dir = input(READ_ONLY_MOUNT, "packed");
        self.read(&dir, 1, false)?;
        let run = |preload| {
            self.workload(&["evict", &dir, LIST], false)?.run()?;
            self.read(&dir, 1, preload)
        };
        let (files, bytes) = (f64::from(self.files), (u64::from(self.files) * FILE_BYTES) as f64);
        alternate([&|| run(false), &|| run(true)], |[plain, library]| {
            vec![
                Measured::time("staged_daemon_cached_plain", "us/file", plain[NODE_CPU] / files * 1e6),
                Measured::time("staged_daemon_cached_library", "us/file", library[NODE_CPU] / files * 1e6),
                speedup("staged_daemon_cached_speedup", NODE_CPU, &plain, &library),
                Measured::cost("staged_daemon_cached_fuse_share", "%", library["dataset_mount_bytes"] / bytes * 100.0),
            ]
        })
    }

    /// A checkpoint in 16 MiB writes, with and without the preload library. The hosts' time is the same for both.
    fn checkpoint(&self) -> Result<Vec<Measured>, LabError> {
        self.remount("")?;
        let path = format!("{MOUNT}/job/1/work/checkpoint");
        let run = |preload| {
            let (text, used) =
                self.sample(self.workload(&["write", &path, &CHECKPOINT_WRITES.to_string()], preload)?)?;
            self.remount("")?;
            let stored: Outcome = parse(&self.workload(&["checksum", &path], false)?.run()?)?;
            need_same(stored.crc, parse::<Outcome>(&text)?.crc, &path)?;
            self.ours.shell(&format!("rm {path}"))?;
            Ok(used)
        };
        let bytes = f64::from(CHECKPOINT_WRITES) * workload::WRITE_BYTES as f64;
        alternate([&|| run(false), &|| run(true)], |[plain, library]| {
            vec![
                Measured::time("checkpoint_plain", "s/GiB", plain[NODE_CPU] / bytes * GIB),
                Measured::time("checkpoint_library", "s/GiB", library[NODE_CPU] / bytes * GIB),
                speedup("checkpoint_speedup", NODE_CPU, &plain, &library),
                Measured::cost("checkpoint_fuse_share", "%", library["fuse_bytes"] / bytes * 100.0),
                Measured::cost(
                    "checkpoint_chunk_requests",
                    "requests/GiB",
                    library["client_requests_chunk"] / bytes * GIB,
                ),
                Measured::cost(
                    "checkpoint_host_copies",
                    "%",
                    library["payload_copied_bytes"] / library["request_bytes"] * 100.0,
                ),
            ]
        })
    }

    /// Random 4 KiB reads from the daemon's read-around cache: the C API at depth 32 against FUSE with `O_DIRECT`.
    fn c_api(&self) -> Result<Vec<Measured>, LabError> {
        let program = preload::compile(&self.ours.at.lab, "tests/bypass/random_reads.c")?;
        let path = format!("{MOUNT}/job/1/work/random");
        self.workload(&["write", &path, "2"], false)?.run()?;
        self.remount(",read_around=512MiB")?;
        let run = |how: &str| {
            let command = self.ours.at.client(0).command(&program).args([how, &path, &RANDOM_READS.to_string()]);
            let (text, mut used) = self.sample(command.user(&User::alice()).deadline(DEADLINE))?;
            let calls = parse::<Value>(&text)?["system_calls"].as_f64();
            used.insert(
                SYSTEM_CALLS.into(),
                calls.ok_or_else(|| LabError::Bench(format!("no system_calls in {text}")))?,
            );
            Ok(used)
        };
        run("direct")?;
        let reads = f64::from(RANDOM_READS);
        alternate([&|| run("direct"), &|| run("api")], |[direct, api]| {
            vec![
                Measured::time("read_4k_daemon_cached_direct", "us/read", direct[NODE_CPU] / reads * 1e6),
                Measured::time("read_4k_daemon_cached_c_api", "us/read", api[NODE_CPU] / reads * 1e6),
                speedup("read_4k_daemon_cached_speedup", NODE_CPU, &direct, &api),
                Measured::cost("read_4k_daemon_cached_system_calls", "calls/read", api[SYSTEM_CALLS] / reads),
            ]
        })
    }

    /// Reads the dataset below `dir` `passes` times, and checks it against the copy in memory.
    fn read(&self, dir: &str, passes: u32, preload: bool) -> Result<Sample, LabError> {
        let read = |dir: &str, preload| self.workload(&["read", dir, LIST, &passes.to_string()], preload);
        let (text, used) = self.sample(read(dir, preload)?)?;
        need_same(parse::<Outcome>(&text)?.crc, parse::<Outcome>(&read(IN_MEMORY, false)?.run()?)?.crc, dir)?;
        Ok(used)
    }

    fn workload(&self, arguments: &[&str], preload: bool) -> Result<NodeCommand, LabError> {
        let program = own_program(self.ours.at.client(0), "forebay-bench")?;
        let command = program.arg(workload::FLAG).args(arguments).user(&User::alice()).deadline(DEADLINE);
        Ok(if preload { command.env("LD_PRELOAD", paths::inside("libforebay_bypass.so")?) } else { command })
    }

    /// Runs a program that prints its `cpu_seconds` as JSON. Returns its output and what the run used.
    fn sample(&self, program: NodeCommand) -> Result<(String, Sample), LabError> {
        let rest = self.ours.rest();
        quiet::wait(self.ours, &rest)?;
        let counted = self.counters()?;
        let (before, start) = (Usage::of(self.ours)?, Instant::now());
        let text = program.run()?;
        let (spent, seconds) = (Usage::of(self.ours)?.since(&before), start.elapsed().as_secs_f64());
        let mut used = self.counters()?;
        used.iter_mut().for_each(|(name, count)| *count -= counted.get(name).copied().unwrap_or(0.0));
        let application = parse::<Value>(&text)?["cpu_seconds"].as_f64();
        let application = application.ok_or_else(|| LabError::Bench(format!("no cpu_seconds in {text}")))?;
        let node = application + (spent.client_cpu_seconds - rest.client_cpu * seconds).max(0.0);
        let hosts = (spent.server_cpu_seconds - rest.server_cpu * seconds).max(0.0);
        used.extend([(NODE_CPU.into(), node), (ALL_CPU.into(), node + hosts)]);
        Ok((text, used))
    }

    /// The hosts' totals, the client's bytes by path, and the requests to its dataset mount.
    fn counters(&self) -> Result<Sample, LabError> {
        let (hosts, client) = (self.ours.at.cluster.ask(&["stats"])?, self.ours.at.local_status(0)?);
        let tables = [&hosts["total"], &client["paths"]["bytes"]].into_iter().filter_map(Value::as_object);
        let requests = (FUSE_REQUESTS, &client["dataset_mount"]["requests"]);
        let all = tables.flatten().map(|(name, count)| (name.as_str(), count)).chain([requests]);
        Ok(all.filter_map(|(name, count)| Some((name.to_owned(), count.as_f64()?))).collect())
    }

    /// Mounts the client again, which empties all its caches.
    fn remount(&self, options: &str) -> Result<(), LabError> {
        self.ours.unmount(0)?;
        self.ours.at.cluster.mount_command(self.ours.at.client(0), options).run().map(drop)
    }
}
