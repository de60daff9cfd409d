//! Staging against a real S3 server ([`store`]) behind a [`delay`].
//!
//! * [`rates`]: stage-in and stage-out at 20 ms, beside `rclone` to and from the local disk.
//! * [`hosts`]: stage-in at 200 ms, on six hosts and on one.
//! * [`import`]: time and memory of a very large import, from a directory tier.
//!
//! Every copy is compared with its source, outside the measured time.

pub mod delay;
pub mod store;

use std::fs::{self, File};
use std::path::Path;
use std::time::Instant;

use serde_json::Value;

use self::store::{DEADLINE, FAR, NARROW, NEAR, Route, Store, TOOLS};
use super::ours::Ours;
use super::report::Measured;
use super::usage;
use crate::cluster::{Cluster, ClusterSettings, MOUNT};
use crate::demo::dataset::Numbers;
use crate::error::{Context, LabError};
use crate::lab::Lab;
use crate::node::{Node, NodeCommand};
use crate::paths::{DISK, SHARED};

/// The report label of the baseline.
pub const RCLONE: &str = "rclone";

const MIB: f64 = (1 << 20) as f64;
const FILES_PER_FOLDER: u32 = 1000;

/// Results by report label.
pub type Results = Vec<(&'static str, Measured)>;

/// Files of one size.
#[derive(Clone, Copy)]
struct Dataset {
    name: &'static str,
    files: u32,
    file_bytes: u64,
}

const SMALL: Dataset = Dataset { name: "small", files: 4000, file_bytes: 100 << 10 };
const LARGE: Dataset = Dataset { name: "large", files: 12, file_bytes: 64 << 20 };

impl Dataset {
    /// Creates the files below `root`, each with `make`.
    fn lay(self, root: &Path, mut make: impl FnMut(&Path) -> std::io::Result<()>) -> Result<(), LabError> {
        let make_one = |number: u32| {
            let folder = root.join(format!("{}/part-{:04}", self.name, number / FILES_PER_FOLDER));
            if number.is_multiple_of(FILES_PER_FOLDER) {
                fs::create_dir_all(&folder)?;
            }
            make(&folder.join(format!("sample-{number:07}.bin")))
        };
        (0..self.files).try_for_each(make_one).context(|| format!("make a dataset in {}", root.display()))
    }

    /// The path of the original files on every node.
    fn source(self) -> String {
        format!("{SHARED}/{}", self.name)
    }

    fn bytes(self) -> u64 {
        u64::from(self.files) * self.file_bytes
    }

    fn rate(self, metric: &str, seconds: f64) -> Measured {
        let metric = format!("{metric}_{}", self.name);
        if self.file_bytes < 1 << 20 {
            Measured::rate(metric, "files/s", f64::from(self.files) / seconds)
        } else {
            Measured::rate(metric, "MiB/s", self.bytes() as f64 / MIB / seconds)
        }
    }
}

/// Runs a command, and returns its output and the seconds it took.
fn timed(command: NodeCommand) -> Result<(String, f64), LabError> {
    let began = Instant::now();
    let output = command.deadline(DEADLINE).run()?;
    Ok((output, began.elapsed().as_secs_f64()))
}

/// Runs `forebay fs VERB FS ARGUMENTS`, checks its numbers of files and moved bytes, and returns the seconds it took.
fn task(cluster: &Cluster, verb: &str, arguments: &[&str], (files, moved): (u32, u64)) -> Result<f64, LabError> {
    let command = cluster.forebay(&cluster.hosts()[0])?.args(["--json", "fs", verb, cluster.filesystem()]);
    let (output, seconds) = timed(command.args(arguments))?;
    let done: Value = serde_json::from_str(&output).context(|| format!("parse the output of {verb}: {output}"))?;
    if done["files"] != files || done["moved_bytes"] != moved {
        return Err(LabError::Bench(format!("{verb} should have {files} files and move {moved} bytes: {output}")));
    }
    Ok(seconds)
}

/// Starts a cluster, and mounts it on the node `c1`.
fn start(hosts: u32, bind: (&str, &Path)) -> Result<(Lab, Cluster), LabError> {
    let (code, drive_mib) = if hosts == 1 { ("1+0", 8192) } else { ("4+2", 2048) };
    let (code, log) = (code.to_owned(), super::HOST_LOG.to_owned());
    let lab = Lab::builder().storage_hosts(hosts).node("c1").node("store").bind(bind.0, bind.1).start()?;
    lab.expect_logged(crate::logs::provoked::ANYTHING);
    let cluster = Cluster::start(&lab, &ClusterSettings { hosts, code, drive_mib, log, ..ClusterSettings::default() })?;
    cluster.mount(&lab.node("c1"))?;
    Ok((lab, cluster))
}

/// The highest peak memory of any host so far.
fn peak_memory(metric: &str, cluster: &Cluster) -> Result<Measured, LabError> {
    let mut most: f64 = 0.0;
    for host in cluster.hosts() {
        for pid in usage::running(host, &["forebayd"])? {
            most = most.max(usage::look(pid).peak_bytes);
        }
    }
    Ok(Measured::cost(metric, "MiB", most / MIB))
}

/// A cluster and a store.
struct Rig {
    cluster: Cluster,
    store: Store,
    client: Node,
    lab: Lab,
}

impl Rig {
    /// Starts everything, and puts each dataset into the bucket of its route.
    fn start(hosts: u32, routes: &[Route], contents: &[(Route, Dataset)]) -> Result<Self, LabError> {
        let (lab, cluster) = start(hosts, (TOOLS, &store::tools()?))?;
        let (store, client) = (Store::start(lab.node("store"), routes)?, lab.node("c1"));
        let mut numbers = Numbers(1);
        for set in [SMALL, LARGE] {
            set.lay(&lab.shared(), |path| numbers.fill(path, set.file_bytes))?;
        }
        for &(route, set) in contents {
            let copy = store.rclone(&client, route.direct()).args(["copy", "--transfers=16", &set.source()]);
            copy.arg(format!("store:{}/{}", route.name, set.name)).run()?;
        }
        routes.iter().try_for_each(|route| store.attach(&cluster, *route))?;
        Ok(Self { cluster, store, client, lab })
    }

    /// Flushes the disk, so that a measurement does not pay for earlier writes.
    fn settle(&self) -> Result<(), LabError> {
        timed(self.client.command("sync").args(["-f", DISK])).map(drop)
    }

    fn compare(&self, set: Dataset, copy: &str) -> Result<(), LabError> {
        timed(self.client.command("diff").args(["-rq", &set.source(), copy])).map(drop)
    }

    /// Imports and recalls a dataset as `/<route>-<dataset>`, and returns the seconds that took.
    fn stage_in(&self, route: Route, set: Dataset) -> Result<f64, LabError> {
        let (url, path) = (format!("s3://{}/{}/", route.name, set.name), format!("/{}-{}", route.name, set.name));
        self.settle()?;
        let import = task(&self.cluster, "import", &[&url, &path], (set.files, 0))?;
        let recall = task(&self.cluster, "recall", &[&path], (set.files, set.bytes()))?;
        eprintln!("{path}: imported in {import:.2} s, recalled in {recall:.2} s");
        self.compare(set, &format!("{MOUNT}{path}"))?;
        Ok(import + recall)
    }

    /// Exports what [`Self::stage_in`] has staged, and returns the seconds that took.
    fn stage_out(&self, route: Route, set: Dataset) -> Result<f64, LabError> {
        let (to, path) = (format!("{}/out-{}/", route.name, set.name), format!("/{}-{}", route.name, set.name));
        self.settle()?;
        let seconds = task(&self.cluster, "export", &[&path, &format!("s3://{to}")], (set.files, set.bytes()))?;
        let check = self.store.rclone(&self.client, route.direct()).args(["check", "--download", "--one-way"]);
        check.arg(set.source()).arg(format!("store:{to}")).run()?;
        Ok(seconds)
    }

    fn rclone_copy(&self, route: Route, from: &str, to: &str) -> Result<f64, LabError> {
        self.settle()?;
        Ok(timed(self.store.rclone(&self.client, route).args(["copy", "--transfers", "32", from, to]))?.1)
    }
}

/// Measures stage-in and stage-out with 20 ms of delay.
pub fn rates() -> Result<Results, LabError> {
    let rig = Rig::start(6, &[NEAR], &[(NEAR, SMALL), (NEAR, LARGE)])?;
    let mut results = Results::new();
    for set in [SMALL, LARGE] {
        let (remote, local) = (format!("store:{}/{}", NEAR.name, set.name), format!("{DISK}/{}", set.name));
        results.push((Ours::LABEL, set.rate("stage_in", rig.stage_in(NEAR, set)?)));
        results.push((RCLONE, set.rate("stage_in", rig.rclone_copy(NEAR, &remote, &local)?)));
        rig.compare(set, &local)?;
        results.push((Ours::LABEL, set.rate("stage_out", rig.stage_out(NEAR, set)?)));
        results.push((RCLONE, set.rate("stage_out", rig.rclone_copy(NEAR, &local, &format!("{remote}-copy"))?)));
    }
    results.push((Ours::LABEL, peak_memory("staging_host_peak", &rig.cluster)?));
    rig.lab.end()?;
    Ok(results)
}

/// Measures stage-in with 200 ms of delay, on six hosts and on one. On one machine all hosts share the processors, so
/// the `narrow` route also gives each host a limit of its own.
pub fn hosts() -> Result<Results, LabError> {
    let cases = [(FAR, SMALL), (FAR, LARGE), (NARROW, LARGE)];
    let (mut results, mut seconds) = (Results::new(), Vec::new());
    for (label, hosts) in [(Ours::LABEL, 6), (Ours::ONE_HOST, 1)] {
        let rig = Rig::start(hosts, &[FAR, NARROW], &cases)?;
        for (route, set) in cases {
            let took = rig.stage_in(route, set)?;
            results.push((label, set.rate(&format!("stage_in_{}", route.name), took)));
            seconds.push(took);
        }
        rig.lab.end()?;
    }
    let (six, one) = seconds.split_at(cases.len());
    for (((route, set), six), one) in cases.iter().zip(six).zip(one) {
        results.push((Ours::LABEL, Measured::rate(format!("six_hosts_{}_{}", route.name, set.name), "x", one / six)));
    }
    Ok(results)
}

/// Imports a tenth of `objects`, then all of them. The objects are sparse files in memory, because filling an S3 server
/// with so many would take far longer than the import.
pub fn import(objects: u32) -> Result<Results, LabError> {
    let tier = tempfile::tempdir_in("/dev/shm").context(|| "make a folder in /dev/shm".to_owned())?;
    let sets =
        [("tenth", objects.div_ceil(10)), ("all", objects)].map(|(name, files)| Dataset { name, files, ..SMALL });
    for set in sets {
        set.lay(tier.path(), |path| File::create(path)?.set_len(set.file_bytes))?;
    }
    let (lab, cluster) = start(6, ("objects", tier.path()))?;
    cluster.ask(&["fs", "tier", "attach", cluster.filesystem(), "objects", "file:///run/lab/objects"])?;
    let (mut results, mut seconds) = (Vec::new(), Vec::new());
    for Dataset { name, files, .. } in sets {
        let (url, path) = (format!("file:///run/lab/objects/{name}/"), format!("/{name}"));
        let took = task(&cluster, "import", &[&url, &path], (files, 0))?;
        eprintln!("{path}: imported in {took:.2} s");
        results.push(Measured::time(format!("import_{files}"), "s", took));
        results.push(peak_memory(&format!("import_{files}_host_peak"), &cluster)?);
        seconds.push(took);
    }
    results.push(Measured::time("import_tenfold_slowdown", "x", seconds[1] / seconds[0]));
    for Dataset { name, files, .. } in sets {
        let find = lab.node("c1").command("find").arg(format!("{MOUNT}/{name}")).args(["-type", "f", "-printf", "."]);
        let found = timed(find)?.0.trim().len();
        if found != files as usize {
            return Err(LabError::Bench(format!("the import of {files} objects made {found} files")));
        }
    }
    lab.end()?;
    Ok(results.into_iter().map(|measured| (Ours::LABEL, measured)).collect())
}
