//! Reads the counters of the hosts and of a client, to compare them before and after some work.

use super::Mounted;
use crate::error::LabError;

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
}

/// Runs `work`, and returns its result and by how much each of some counters has grown.
pub fn growth<T, const N: usize>(
    count: impl Fn() -> Result<[u64; N], LabError>,
    work: impl FnOnce() -> Result<T, LabError>,
) -> Result<(T, [u64; N]), LabError> {
    let (before, done, after) = (count()?, work()?, count()?);
    Ok((done, std::array::from_fn(|index| after[index] - before[index])))
}
