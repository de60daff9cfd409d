//! The standard fixture for filesystem tests: storage hosts (six by default) and mounted clients, without Slurm.

pub mod counters;
mod pinned;
pub mod staged;

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;

use crate::cluster::{Cluster, ClusterSettings, MOUNT};
use crate::error::LabError;
use crate::lab::Lab;
use crate::node::Node;
use crate::site::cold_folder;
use crate::wait;

const REPORTED: Duration = Duration::from_secs(60);
/// Timeout for rebuilding or checking a test's small amount of data on a busy machine.
const RESTORED: Duration = Duration::from_secs(240);

/// A cluster with clients `c1`, `c2`, …
pub struct Mounted {
    pub cluster: Cluster,
    /// The clients, in order; their filesystem is mounted.
    pub clients: Vec<Node>,
    /// The lab. Declared last, so that it is dropped last.
    pub lab: Lab,
}

impl Mounted {
    /// Starts the hosts and `clients` clients.
    pub fn start(clients: u32, settings: &ClusterSettings) -> Result<Self, LabError> {
        let names: Vec<String> = (1..=clients).map(|number| format!("c{number}")).collect();
        let builder =
            names.iter().fold(Lab::builder().storage_hosts(settings.hosts), |builder, name| builder.node(name));
        let lab = builder.start()?;
        let cluster = Cluster::start(&lab, settings)?;
        let clients: Vec<Node> = names.iter().map(|name| lab.node(name)).collect();
        clients.iter().try_for_each(|node| cluster.mount(node))?;
        Ok(Mounted { cluster, clients, lab })
    }

    /// The client with this zero-based index.
    pub fn client(&self, place: usize) -> &Node {
        &self.clients[place]
    }

    /// Runs a shell script as alice in her folder of the mount of client `place`.
    pub fn run(&self, place: usize, script: &str) -> Result<String, LabError> {
        self.cluster.as_alice(self.client(place), script)
    }

    /// Remounts a client, which flushes all its data and empties its caches.
    pub fn remount(&self, place: usize) -> Result<(), LabError> {
        self.cluster.unmount(self.client(place))?;
        self.cluster.mount(self.client(place))
    }

    /// The path by which this machine reaches `below` on the mount of client `place`.
    pub fn path(&self, place: usize, below: &str) -> Result<PathBuf, LabError> {
        Ok(self.client(place).root()?.join(Path::new(MOUNT).strip_prefix("/").expect("absolute")).join(below))
    }

    /// Creates a directory in the cold tier and returns its path outside the lab. Does not attach the tier.
    pub fn cold_folder(&self, name: &str) -> Result<PathBuf, LabError> {
        cold_folder(&self.lab.cold(), name)
    }

    /// Attaches the lab's cold folder as tier `cold`.
    pub fn attach_cold(&self) -> Result<(), LabError> {
        let url = format!("file://{}", crate::paths::COLD);
        self.cluster.ask(&["fs", "tier", "attach", self.cluster.filesystem(), "cold", &url])?;
        Ok(())
    }

    /// The total number of corrupt chunks that the drives have found.
    pub fn corrupt_chunks(&self) -> Result<u64, LabError> {
        let status = self.cluster.ask(&["status"])?;
        let drives = status["drives"].as_array().cloned().unwrap_or_default();
        Ok(drives.iter().filter_map(|drive| drive["corrupt_chunks"].as_u64()).sum())
    }

    /// Waits for full redundancy, then runs `scrub` and `fsck`, which must find nothing missing or corrupt. Fault tests
    /// end with this check. All hosts must be running.
    pub fn check_sound(&self) -> Result<(), LabError> {
        let whole =
            |status: &Value| status["redundancy"]["whole"] == true && status["redundancy"]["metadata_whole"] == true;
        self.wait_status_within(RESTORED, "full redundancy is restored", whole)?;
        for check in [&["scrub"][..], &["fsck", self.cluster.filesystem()]] {
            self.cluster.forebay(&self.cluster.hosts()[0])?.args(check).deadline(RESTORED).run()?;
        }
        Ok(())
    }

    /// Waits until the cluster status satisfies `wanted`.
    pub fn wait_status(&self, what: &str, wanted: impl Fn(&Value) -> bool) -> Result<Value, LabError> {
        self.wait_status_within(REPORTED, what, wanted)
    }

    fn wait_status_within(
        &self,
        deadline: Duration,
        what: &str,
        wanted: impl Fn(&Value) -> bool,
    ) -> Result<Value, LabError> {
        wait::until(what, deadline, || {
            let status = self.cluster.ask(&["status"])?;
            Ok(if wanted(&status) { wait::Seen::Yes(status) } else { wait::Seen::NotYet(status.to_string()) })
        })
    }
}

/// Whether the kernel can resend FUSE requests, so that a mount outlives its client. If not, reports a skipped check.
pub fn resends_requests() -> bool {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let version: Vec<u32> = release.split(['.', '-']).take(2).filter_map(|number| number.parse().ok()).collect();
    let resends = version[..] >= [6, 9][..];
    if !resends {
        forebay_skip::skipped("fuse-resend", "kernels before 6.9 cannot resend FUSE requests");
    }
    resends
}
