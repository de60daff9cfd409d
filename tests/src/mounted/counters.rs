//! Reads the counters of the hosts and of a client, to compare them before and after some work.

use super::Mounted;
use crate::User;
use crate::cluster::MOUNT;
use crate::error::LabError;

/// The mutexes that a client has locked.
pub struct LockCounts {
    pub total: f64,
    /// A line for each function, with its count and its name.
    pub by_function: String,
}

impl Mounted {
    /// The sums of these counters of `forebay stats` over all hosts.
    pub fn host_counts<const N: usize>(&self, names: [&str; N]) -> Result<[u64; N], LabError> {
        let (stats, mut counts) = (self.cluster.ask(&["stats", "-v"])?, [0; N]);
        for (count, name) in counts.iter_mut().zip(names) {
            *count = stats["total"][name].as_u64().ok_or_else(|| LabError::Lab(format!("counts no {name}")))?;
        }
        Ok(counts)
    }

    /// The bytes that a client's applications have moved through channels, the main mount and the dataset mount.
    pub fn path_bytes(&self, place: usize) -> Result<[u64; 3], LabError> {
        let status = self.local_status(place)?;
        let paths = ["channel_bytes", "fuse_bytes", "dataset_mount_bytes"];
        Ok(paths.map(|path| status["paths"]["bytes"][path].as_u64().unwrap_or(0)))
    }

    /// Counts a client's locks with `tests/count-locks`, while alice runs a command in her folder, which must exist.
    /// Check [`can_count_locks`] first.
    pub fn count_locks(&self, place: usize, command: &[&str]) -> Result<LockCounts, LabError> {
        let node = self.client(place);
        let daemon = node.shell(&User::root(), "pgrep -nx forebay-client")?;
        let count = node.command("/bin/bash").args(["-c", include_str!("../../count-locks"), "-", daemon.trim()]);
        let as_alice = ["setpriv", "--reuid=alice", "--regid=alice", "--init-groups"];
        let by_function = count.args(as_alice).args(command).current_dir(format!("{MOUNT}/alice")).run()?;
        // Only the test build has that lock: the simulator needs a clock that can be paused.
        let shipped = by_function.lines().filter(|line| !line.ends_with("<tokio::time::clock::Clock>::now"));
        let total = shipped.filter_map(|line| line.split(' ').next()?.parse::<f64>().ok()).sum();
        Ok(LockCounts { total, by_function })
    }
}

/// Whether this machine has the watchpoints that count locks. If not, reports a skipped check.
pub fn can_count_locks() -> Result<bool, LabError> {
    let mut probe = std::process::Command::new(crate::paths::require("perf", "linux-perf")?);
    let probed = probe.args(["record", "--no-buildid", "--event=mem:0x1000/8:rw:u", "--output=-", "true"]).output();
    let works = probed.is_ok_and(|output| output.status.success());
    if !works {
        forebay_skip::skipped("watchpoint", "perf cannot set a hardware breakpoint");
    }
    Ok(works)
}

/// Runs `work`, and returns its result and by how much each of some counters has grown.
pub fn growth<T, const N: usize>(
    count: impl Fn() -> Result<[u64; N], LabError>,
    work: impl FnOnce() -> Result<T, LabError>,
) -> Result<(T, [u64; N]), LabError> {
    let (before, done, after) = (count()?, work()?, count()?);
    Ok((done, std::array::from_fn(|index| after[index] - before[index])))
}
