//! What an operation costs the storage hosts as a job grows to 1,000 nodes, and on a host with several threads.
//!
//! `forebay-nodes` gives each node a session and connections of its own. Processor time and task switches are those of all
//! hosts, less what they use meanwhile for the same nodes when those are idle.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use super::ours::Ours;
use super::place::Place;
use super::report::Measured;
use super::usage::Usage;
use crate::cluster::KEY;
use crate::error::{Context, LabError};
use crate::mounted::counters::growth;
use crate::node::own_program;
use crate::paths::SHARED;
use crate::wait;

/// A part of the group.
type Step = fn(&mut Ours) -> Result<Vec<Measured>, LabError>;
/// The parts, in the order in which they run.
pub const STEPS: [Step; 4] = [small_reads, hedging, growing_job, metadata_threads];

/// As many as `forebay cluster create` makes.
pub const SHARDS: u16 = 64;

const PROGRAM: &str = "forebay-nodes";
/// The phases of that program, in its order.
const PHASES: [&str; 4] = ["commit", "create", "read", "spread"];
const NODES: [u32; 3] = [16, 128, 1000];
const IDLE_TIME: Duration = Duration::from_secs(5);
const DEADLINE: Duration = Duration::from_secs(900);
const READS: u32 = 20_000;

/// The nanoseconds on a processor and the task switches of each of the hosts' threads, by process, thread and name.
type Threads = BTreeMap<(u32, String, String), [f64; 2]>;

fn threads(ours: &Ours) -> Result<Threads, LabError> {
    let mut all = Threads::new();
    for pid in Usage::of(ours)?.servers.into_keys() {
        for task in fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten() {
            let read = |name: &str| fs::read_to_string(task.path().join(name)).unwrap_or_default();
            let numbers: Vec<f64> = read("schedstat").split_whitespace().filter_map(|word| word.parse().ok()).collect();
            if let [nanos, _, switches] = numbers[..] {
                all.insert(
                    (pid, task.file_name().to_string_lossy().into(), read("comm").trim().into()),
                    [nanos, switches],
                );
            }
        }
    }
    Ok(all)
}

/// What the hosts' threads have used during some work.
struct Used {
    by_thread: Threads,
    seconds: f64,
}

impl Used {
    fn during(ours: &Ours, work: impl FnOnce() -> Result<(), LabError>) -> Result<Self, LabError> {
        let (before, start) = (threads(ours)?, Instant::now());
        work()?;
        let (seconds, mut by_thread) = (start.elapsed().as_secs_f64(), threads(ours)?);
        for (thread, used) in &mut by_thread {
            *used = [0, 1].map(|index| used[index] - before.get(thread).map_or(0.0, |before| before[index]));
        }
        Ok(Self { by_thread, seconds })
    }

    /// What the hosts use in a fixed time without work.
    fn idle(ours: &Ours) -> Result<Self, LabError> {
        Self::during(ours, || {
            std::thread::sleep(IDLE_TIME);
            Ok(())
        })
    }

    /// Microseconds on a processor and task switches for each of `operations`, net of `idle`.
    fn per_operation(&self, idle: &Self, operations: f64) -> [f64; 2] {
        let sum = |used: &Self, index: usize| used.by_thread.values().map(|thread| thread[index]).sum::<f64>();
        let [nanos, switches] = [0, 1].map(|index| sum(self, index) - sum(idle, index) * self.seconds / idle.seconds);
        [nanos / 1000.0 / operations, switches / operations]
    }

    /// The largest share that one metadata thread has of its host's.
    fn busiest_driver(&self) -> f64 {
        let mut by_host: BTreeMap<u32, Vec<f64>> = BTreeMap::new();
        for ((pid, ..), used) in self.by_thread.iter().filter(|((.., name), _)| name.starts_with("metadata")) {
            by_host.entry(*pid).or_default().push(used[0]);
        }
        let share = |nanos: Vec<f64>| nanos.iter().copied().fold(0.0, f64::max) / nanos.iter().sum::<f64>();
        by_host.into_values().map(share).fold(0.0, f64::max)
    }
}

/// The cost of one phase for each operation.
struct Cost {
    cpu_us: f64,
    /// Metadata requests, woken polls and log flushes.
    counts: [f64; 3],
    busiest_driver: f64,
}

/// Runs all phases with this many nodes.
fn job(ours: &Ours, name: &str, nodes: u32) -> Result<Vec<Cost>, LabError> {
    let (at, folder) = (&ours.at, ours.at.lab.shared().join(name));
    fs::create_dir(&folder).context(|| format!("create {}", folder.display()))?;
    let source = format!("{}/{}", at.cluster.addresses().join(","), at.cluster.filesystem());
    let arguments = ["job", &source, KEY, &nodes.to_string(), &format!("{SHARED}/{name}")];
    let program = own_program(at.client(0), PROGRAM)?.args(arguments);
    std::thread::scope(|scope| {
        let program = scope.spawn(|| program.deadline(DEADLINE).run());
        let appears =
            |path: &Path| wait::until_true("the nodes are done", DEADLINE, || path.exists() || program.is_finished());
        let signal = |name: &str| fs::write(folder.join(name), "").context(|| format!("signal {name}"));
        let phases = || {
            appears(&folder.join("ready"))?;
            let idle = Used::idle(ours)?;
            let phase = |phase: &str| {
                let count = || at.host_counts(["client_requests_meta", "lease_poll_wakeups", "store_log_flushes"]);
                let done = folder.join(format!("{phase}.done"));
                let (used, counts) =
                    growth(count, || Used::during(ours, || signal(phase).and_then(|()| appears(&done))))?;
                let operations = fs::read_to_string(&done).context(|| format!("read {}", done.display()))?;
                let operations: f64 =
                    operations.parse().map_err(|_| LabError::Bench(format!("{phase} has no count")))?;
                let (cpu_us, counts) =
                    (used.per_operation(&idle, operations)[0], counts.map(|count| count as f64 / operations));
                Ok(Cost { cpu_us, counts, busiest_driver: used.busiest_driver() })
            };
            PHASES.into_iter().map(phase).collect::<Result<Vec<Cost>, LabError>>()
        };
        let costs = phases();
        PHASES.into_iter().chain(["end"]).try_for_each(signal)?;
        program.join().expect("running a program does not panic")?;
        costs
    })
}

fn growing_job(ours: &mut Ours) -> Result<Vec<Measured>, LabError> {
    let jobs =
        NODES.into_iter().map(|nodes| job(ours, &format!("job-{nodes}"), nodes)).collect::<Result<Vec<_>, _>>()?;
    let mut found = Vec::new();
    for (index, phase) in PHASES.into_iter().enumerate() {
        for (nodes, costs) in NODES.into_iter().zip(&jobs) {
            let Cost { cpu_us, counts: [requests, wakeups, _], .. } = costs[index];
            found.push(Measured::time(format!("nodes_{nodes}_{phase}_host_cpu"), "us/op", cpu_us));
            found.push(Measured::cost(format!("nodes_{nodes}_{phase}_requests"), "requests/op", requests));
            found.push(Measured::cost(format!("nodes_{nodes}_{phase}_polls_woken"), "polls/op", wakeups));
        }
        let growth = jobs[NODES.len() - 1][index].cpu_us / jobs[0][index].cpu_us;
        found.push(Measured::time(format!("nodes_{phase}_host_cpu_growth"), "x", growth));
    }
    Ok(found)
}

/// Creates in many directories, with four metadata threads on each host against one.
fn metadata_threads(ours: &mut Ours) -> Result<Vec<Measured>, LabError> {
    let mut spread = |name: &str, arguments: &'static [&str]| {
        for host in ours.at.cluster.names() {
            ours.at.cluster.restart_with(&host, arguments)?;
        }
        ours.at.cluster.wait_down(&[], DEADLINE)?;
        Ok::<_, LabError>(job(ours, name, NODES[0])?.pop().expect("there are phases"))
    };
    let (one, four) = (spread("one", &["--metadata-threads=1"])?, spread("four", &["--metadata-threads=4"])?);
    Ok(vec![
        Measured::time("four_metadata_threads_busiest", "%", four.busiest_driver * 100.0),
        Measured::time("four_metadata_threads_host_cpu", "x", four.cpu_us / one.cpu_us),
        Measured::time("four_metadata_threads_flushes", "x", four.counts[2] / one.counts[2]),
    ])
}

/// Random 4 KiB reads that no client cache serves.
fn small_reads(ours: &mut Ours) -> Result<Vec<Measured>, LabError> {
    let path = format!("{}/random", ours.folder());
    ours.shell(&format!("head -c 1G /dev/urandom >{path}; sync {path}"))?;
    ours.unmount(0)?;
    ours.at.cluster.mount_command(ours.at.client(0), ",read_around=0").run()?;
    let (idle, mut found) = (Used::idle(ours)?, Vec::new());
    for depth in [1, 64] {
        let fio =
            format!("fio --name=r --filename={path} --rw=randread --bs=4k --direct=1 --ioengine=libaio --readonly");
        let read = || ours.shell(&format!("{fio} --iodepth={depth} --number_ios={READS} --randseed={depth}")).map(drop);
        let [cpu_us, switches] = Used::during(ours, read)?.per_operation(&idle, READS.into());
        found.push(Measured::time(format!("read_4k_depth_{depth}_host_cpu"), "us/read", cpu_us));
        found.push(Measured::time(format!("read_4k_depth_{depth}_host_switches"), "switches/read", switches));
    }
    ours.shell(&format!("rm {path}"))?;
    Ok(found)
}

/// What the client's hedging policy costs for each read, with 800 drives against six.
fn hedging(ours: &mut Ours) -> Result<Vec<Measured>, LabError> {
    let nanos = |drives: &str| {
        let text = own_program(ours.at.client(0), PROGRAM)?.args(["hedge", drives]).run()?;
        text.trim().parse::<f64>().map_err(|_| LabError::Bench(format!("{PROGRAM} printed {text}")))
    };
    let (few, many) = (nanos("6")?, nanos("800")?);
    Ok(vec![
        Measured::time("hedge_policy_6_drives", "ns/read", few),
        Measured::time("hedge_policy_800_drives", "ns/read", many),
    ])
}
