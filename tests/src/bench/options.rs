//! The benchmark's command-line options.

use std::path::PathBuf;

use super::against::MIN_PAIRS;
use super::peers::Peer;

/// The benchmark groups, in the order in which they run.
pub const GROUPS: [&str; 37] = [
    "seq",
    "rand",
    "sync",
    "small",
    "md",
    "tree",
    "memory",
    "shared",
    CROSS_NODE,
    PYTHON,
    EXISTING,
    SHUFFLED,
    MDTEST,
    IOR,
    TRAIN,
    SCALE,
    PACKING,
    FAILOVER,
    DEGRADED,
    NODES,
    DIRECTORY,
    BYPASS,
    CPU,
    MAPPED,
    GPU,
    JOBS,
    ACCOUNTING,
    JOURNAL,
    BACKGROUND,
    SECURITY,
    DEDUP,
    GATEWAYS,
    SNAPSHOTS,
    STAGING,
    STAGING_RATES,
    STAGING_HOSTS,
    STAGING_IMPORT,
];
/// The patterns of jobs that span nodes. Runs only when selected by name, because it needs `rclone`.
pub const CROSS_NODE: &str = "cross_node";
/// A Python environment on a cold client. Runs only when selected by name.
pub const PYTHON: &str = "python";
/// Every call, and everyday programs, on files that an earlier mount made. Runs only when selected by name.
pub const EXISTING: &str = "existing";
/// Shuffled reads of 100 KiB files by eight threads. Runs only when selected by name.
pub const SHUFFLED: &str = "shuffled";
/// The program mdtest, which must be installed. Runs only when selected by name.
pub const MDTEST: &str = "mdtest";
/// The program IOR, which must be installed. Runs only when selected by name.
pub const IOR: &str = "ior";
/// PyTorch and DLIO on a cold client. Runs only when selected by name.
pub const TRAIN: &str = "train";
/// What an operation costs the hosts as the number of nodes grows. Runs only when selected by name.
pub const NODES: &str = "nodes";
/// File creation with several mount and shard counts. Runs only when selected by name.
pub const SCALE: &str = "scale";
/// Reads of a randomly written file, before and after defragmentation.
pub const PACKING: &str = "packing";
/// Latency when a shard leader is killed.
pub const FAILOVER: &str = "failover";
/// Throughput while hosts are down and during a rebuild.
pub const DEGRADED: &str = "degraded";
/// One very large directory. Runs only when selected by name.
pub const DIRECTORY: &str = "directory";
/// The kernel-bypass paths against the plain mount. Runs only when selected by name.
pub const BYPASS: &str = "bypass";
/// Processor time over a floor. Runs only when selected by name.
pub const CPU: &str = "cpu";
/// A mapped model against a stream. Runs only when selected by name.
pub const MAPPED: &str = "mapped";
/// Reads into GPU memory, and a checkpoint of it. Runs only when selected by name.
pub const GPU: &str = "gpu";
/// The start of jobs on a hot dataset against that of plain jobs. Runs only when selected by name.
pub const JOBS: &str = "jobs";
/// The cost of per-job accounting to the client. Runs only when selected by name.
pub const ACCOUNTING: &str = "accounting";
/// The cost of the client's journal. Runs only when selected by name.
pub const JOURNAL: &str = "journal";
/// The speed of a job beside each kind of background work.
pub const BACKGROUND: &str = "background";
/// The cost of TLS. Runs only when selected by name.
pub const SECURITY: &str = "security";
/// Writes of unique and of duplicate data with deduplication. Runs only when selected by name.
pub const DEDUP: &str = "dedup";
/// The cost of S3, SMB and block devices. Runs only when selected by name.
pub const GATEWAYS: &str = "gateways";
/// The time that a snapshot takes. Runs only when selected by name.
pub const SNAPSHOTS: &str = "snapshots";
/// Staging from and to an S3 server: the next three groups together. They run only when selected by name.
pub const STAGING: &str = "staging";
/// Stage-in and stage-out beside `rclone`.
pub const STAGING_RATES: &str = "staging_rates";
/// Stage-in on six hosts against one.
pub const STAGING_HOSTS: &str = "staging_hosts";
/// One very large import.
pub const STAGING_IMPORT: &str = "staging_import";
/// Groups that start a Forebay cluster of their own. They run only when selected by name.
pub const APART: [&str; 18] = [
    NODES,
    DIRECTORY,
    BYPASS,
    CPU,
    MAPPED,
    GPU,
    JOBS,
    ACCOUNTING,
    JOURNAL,
    BACKGROUND,
    SECURITY,
    DEDUP,
    GATEWAYS,
    SNAPSHOTS,
    STAGING,
    STAGING_RATES,
    STAGING_HOSTS,
    STAGING_IMPORT,
];
/// The other groups that run on Forebay only.
pub const ALONE: [&str; 3] = [PACKING, FAILOVER, DEGRADED];

const ENTRIES: u32 = 200_000;
const FILES: u32 = 5000;
const OBJECTS: u32 = 1_000_000;

/// The parsed options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Output file with one JSON line per result.
    pub json: Option<PathBuf>,
    /// The groups to run. If empty, all run but those that must be selected by name.
    pub only: Vec<String>,
    /// Baseline filesystems to measure as well.
    pub peers: Vec<Peer>,
    /// Whether to measure Forebay on one storage host too, without redundancy.
    pub one_host: bool,
    /// Whether Forebay's network is declared trusted, so that its file data is as clear as the peers'.
    pub trusted_network: bool,
    /// Files that each thread creates, stats, reads and removes. The default is large enough that a client can buffer
    /// only a small fraction of them.
    pub files: u32,
    /// Number of files in the tree, large-directory, snapshot and memory benchmarks.
    pub entries: u32,
    /// Number of objects in the very large import.
    pub objects: u32,
    /// How often the whole benchmark runs.
    pub runs: u32,
    /// The folder of another build's programs, to compare this one with.
    pub against: Option<PathBuf>,
    /// The turns of each build in that comparison.
    pub pairs: Option<u32>,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            json: None,
            only: Vec::new(),
            peers: Vec::new(),
            one_host: false,
            trusted_network: false,
            files: FILES,
            entries: ENTRIES,
            objects: OBJECTS,
            runs: 1,
            against: None,
            pairs: None,
        }
    }
}

impl Options {
    /// Parses command-line arguments. The error is a message for the user.
    pub fn parse(mut args: impl Iterator<Item = String>) -> Result<Self, String> {
        let mut options = Options::default();
        while let Some(arg) = args.next() {
            let mut value = |what: &str| args.next().ok_or_else(|| format!("{arg} needs {what}"));
            match arg.as_str() {
                "--json" => options.json = Some(PathBuf::from(value("a file")?)),
                "--only" => options.only = groups(&value("a list of groups")?)?,
                "--peers" => options.peers = peers(&value("a list of peers")?)?,
                "--against" => options.against = Some(PathBuf::from(value("a folder")?)),
                "--pairs" => options.pairs = Some(number("--pairs", &value("a number of pairs")?)?),
                "--one-host" => options.one_host = true,
                "--trusted-network" => options.trusted_network = true,
                "--files" => options.files = number("--files", &value("a number of files")?)?,
                "--entries" => options.entries = number("--entries", &value("a number of files")?)?,
                "--objects" => options.objects = number("--objects", &value("a number of objects")?)?,
                "--runs" => options.runs = number("--runs", &value("a number of runs")?)?,
                other => return Err(format!("unknown argument {other}")),
            }
        }
        if options.pairs.is_some_and(|pairs| pairs < MIN_PAIRS || options.against.is_none()) {
            return Err(format!("--pairs needs --against, and at least {MIN_PAIRS}"));
        }
        if options.against.is_some()
            && (Options { against: None, pairs: None, json: None, ..options.clone() }) != Options::default()
        {
            return Err("--against takes only --pairs and --json".to_owned());
        }
        Ok(options)
    }

    /// Files that each of several mounts creates.
    pub fn files_of_mount(&self) -> u32 {
        self.files.div_ceil(2)
    }

    /// Whether a group is selected.
    pub fn wants(&self, group: &str) -> bool {
        if self.only.is_empty() {
            ![CROSS_NODE, PYTHON, EXISTING, SHUFFLED, MDTEST, IOR, TRAIN, SCALE].contains(&group)
                && !APART.contains(&group)
        } else {
            self.only.iter().any(|only| only == group || (only == STAGING && group.starts_with(STAGING)))
        }
    }
}

fn groups(list: &str) -> Result<Vec<String>, String> {
    let unknown = |name: &str| format!("there is no group {name}; there are: {}", GROUPS.join(", "));
    list.split(',').map(|name| if GROUPS.contains(&name) { Ok(name.to_owned()) } else { Err(unknown(name)) }).collect()
}

fn peers(list: &str) -> Result<Vec<Peer>, String> {
    let mut peers = Vec::new();
    for name in list.split(',') {
        let known = || Peer::ALL.map(Peer::label).join(", ");
        let peer = Peer::named(name).ok_or_else(|| format!("there is no peer {name:?}; there are: {}", known()))?;
        if !peers.contains(&peer) {
            peers.push(peer);
        }
    }
    Ok(peers)
}

fn number(option: &str, number: &str) -> Result<u32, String> {
    let parsed = number.parse().ok().filter(|&parsed| parsed > 0);
    parsed.ok_or_else(|| format!("{option} needs a number above 0, not {number:?}"))
}

#[cfg(test)]
#[path = "options_tests.rs"]
mod tests;
