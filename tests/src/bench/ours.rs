//! Forebay as a filesystem under test.

use std::os::unix::fs::MetadataExt;

use serde_json::Value;

use super::place::{Counter, Place, outside};
use super::quiet::IdleUsage;
use super::usage::running;
use crate::cluster::{Cluster, ClusterSettings, MOUNT};
use crate::error::{Context, LabError};
use crate::lab::Lab;
use crate::mounted::Mounted;
use crate::node::{Node, own_program};

/// Number of low bits of an inode number that identify its shard.
const SHARD_BITS: u32 = 10;
/// Maximum number of names to try when placing a directory on a given shard.
const ATTEMPTS: u32 = 1000;

/// The shard of an inode.
pub fn shard_of(ino: u64) -> usize {
    (ino & ((1 << SHARD_BITS) - 1)) as usize
}

/// A Forebay cluster; the first client has it mounted.
pub struct Ours {
    /// The cluster and its clients.
    pub at: Mounted,
    label: &'static str,
    folder: String,
    shards: usize,
    rest: IdleUsage,
}

impl Ours {
    /// Forebay's report label.
    pub const LABEL: &'static str = "forebay";
    /// The report label of a single storage host without redundancy.
    pub const ONE_HOST: &'static str = "one_host";

    /// Starts a cluster with the given numbers of clients and metadata shards.
    pub fn start(clients: usize, shards: u16) -> Result<Self, LabError> {
        Self::start_as(clients, ClusterSettings { shards, ..ClusterSettings::default() })
    }

    /// Starts a cluster with the given numbers of clients and storage hosts.
    pub fn start_on(clients: usize, hosts: u32) -> Result<Self, LabError> {
        Self::start_as(clients, ClusterSettings { hosts, ..ClusterSettings::default() })
    }

    /// Starts a cluster of one storage host, which keeps a single copy of everything, with `clients` clients.
    pub fn start_without_redundancy(clients: usize) -> Result<Self, LabError> {
        let usual = ClusterSettings::default();
        // The same capacity as the four data drives of the default 4+2 code.
        let settings = ClusterSettings { hosts: 1, code: "1+0".to_owned(), drive_mib: 4 * usual.drive_mib, ..usual };
        Ok(Ours { label: Self::ONE_HOST, ..Self::start_as(clients, settings)? })
    }

    /// Starts a cluster with the given number of clients and any settings.
    pub fn start_as(clients: usize, settings: ClusterSettings) -> Result<Self, LabError> {
        Self::start_build(clients, settings, &crate::paths::build_dir())
    }

    /// [`Self::start_as`] with the programs in a folder.
    pub fn start_build(
        clients: usize,
        settings: ClusterSettings,
        programs: &std::path::Path,
    ) -> Result<Self, LabError> {
        let settings = ClusterSettings { log: super::HOST_LOG.to_owned(), ..settings };
        let shards = settings.shards;
        let names: Vec<String> = (1..=clients).map(|number| format!("c{number}")).collect();
        let builder = Lab::builder().bind("bin", programs).storage_hosts(settings.hosts);
        let lab = names.iter().fold(builder, |builder, name| builder.node(name)).start()?;
        lab.expect_logged(crate::logs::provoked::ANYTHING);
        let cluster = Cluster::start(&lab, &settings)?;
        let clients = names.iter().map(|name| lab.node(name)).collect();
        let (folder, shards) = (format!("{MOUNT}/bench"), usize::from(shards));
        let (at, label) = (Mounted { cluster, clients, lab }, Self::LABEL);
        let mut ours = Ours { at, label, folder, shards, rest: IdleUsage::default() };
        ours.mount(0)?;
        ours.shell(&format!("mkdir -p {}", ours.folder))?;
        ours.rest = IdleUsage::of(&ours)?;
        Ok(ours)
    }

    /// Shuts down the cluster and its lab.
    pub fn end(self) -> Result<(), LabError> {
        self.at.lab.end()
    }
}

impl Place for Ours {
    fn label(&self) -> &'static str {
        self.label
    }

    fn clients(&self) -> &[Node] {
        &self.at.clients
    }

    fn servers(&self) -> &[Node] {
        self.at.cluster.hosts()
    }

    fn programs(&self) -> &'static [&'static str] {
        &["forebay-client", "mount.forebay"]
    }

    fn folder(&self) -> &str {
        &self.folder
    }

    fn counters(&self) -> Result<Vec<Counter>, LabError> {
        let (status, stats) = (self.at.cluster.ask(&["status"])?, self.at.cluster.ask(&["stats"])?);
        let sum = |list: &Value, field: &str| -> f64 {
            list.as_array().into_iter().flatten().filter_map(|one| one[field].as_f64()).sum()
        };
        let total =
            |name: &str| stats["total"][name].as_f64().ok_or_else(|| LabError::Lab(format!("counts no {name}")));
        let each = |name, units, count| Counter { name, units, count, of: None };
        let put = total("store_put_bytes")?;
        // A shard's own `applied` is null while it has no leader.
        let furthest = |shard: &Value| {
            let replicas = shard["applied_by"].as_array().into_iter().flatten();
            replicas.filter_map(|replica| replica["applied"].as_f64()).fold(0.0, f64::max)
        };
        let log_entries = status["shards"].as_array().into_iter().flatten().map(furthest).sum();
        Ok(vec![
            each("log_entries", ("entries/op", "entries/GiB"), log_entries),
            each("client_requests", ("requests/op", "requests/GiB"), total("client_requests")?),
            each("host_requests", ("requests/op", "requests/GiB"), total("host_requests")?),
            each("log_flushes", ("flushes/op", "flushes/GiB"), total("store_log_flushes")?),
            each("drive_flushes", ("flushes/op", "flushes/GiB"), sum(&status["drives"], "flushes")),
            each("store_put", ("B/op", "B/GiB"), put),
            Counter {
                name: "store_amplification",
                units: ("B/B", "B/B"),
                count: total("store_written_bytes")?,
                of: Some(put),
            },
        ])
    }

    fn rest(&self) -> IdleUsage {
        self.rest
    }

    fn left_to_do(&self) -> Result<Option<String>, LabError> {
        for node in &self.at.clients {
            if running(node, self.programs())?.is_empty() {
                continue;
            }
            let said = own_program(node, "forebay")?.args(["--json", "local", "status"]).run()?;
            let status: Value = serde_json::from_str(&said).context(|| format!("parse a client's output: {said}"))?;
            let left = ["dirty_bytes", "operations_not_sent"].map(|field| status[field].as_u64());
            if left != [Some(0), Some(0)] {
                return Ok(Some(format!("{}: bytes and operations not sent: {left:?}", node.name())));
            }
        }
        Ok(None)
    }

    /// Top-level directories are spread over the shards, so this tries names until one lands on the client's shard.
    fn apart(&self, name: &str, client: usize) -> Result<String, LabError> {
        for attempt in 0..ATTEMPTS {
            let folder = format!("{MOUNT}/{name}.{client}.{attempt}");
            self.shell(&format!("mkdir {folder}"))?;
            let seen = outside(self.at.client(0), &folder)?;
            let ino = std::fs::metadata(&seen).context(|| format!("stat {}", seen.display()))?.ino();
            if shard_of(ino) % self.shards == client % self.shards {
                return Ok(folder);
            }
            self.shell(&format!("rmdir {folder}"))?;
        }
        Err(LabError::Lab(format!("makes no directory in shard {} of {}", client % self.shards, self.shards)))
    }

    fn mount(&self, client: usize) -> Result<(), LabError> {
        self.at.cluster.mount(self.at.client(client))
    }

    fn unmount(&self, client: usize) -> Result<(), LabError> {
        self.at.cluster.unmount(self.at.client(client))
    }
}

#[cfg(test)]
#[path = "ours_tests.rs"]
mod tests;
