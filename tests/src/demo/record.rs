//! The demo's measured results, written by `--json`.

use std::path::Path;

use serde::Serialize;

use crate::error::{Context, LabError};
use crate::footprint::Leftovers;

/// The file's contents.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Record {
    /// The version that the running Slurm controller reported, as in `24.11.5`.
    pub slurm_version: String,
    /// The jobs' Slurm state: `COMPLETED`, or the first state that differs from it.
    pub job_state: String,
    /// Files of the first job's dataset, as its nodes counted them.
    pub in_files: u64,
    /// Total size of those files.
    pub in_bytes: u64,
    /// Bytes that the nodes' clients served through the dataset mount, from the job's report.
    pub dataset_mount_bytes: u64,
    /// Bytes that went through shared-memory channels instead of FUSE, from the job's report.
    pub bypass_bytes: u64,
    /// Files that a node read back with wrong contents, over all jobs.
    pub checksum_errors: u64,
    /// Storage hosts that died by SIGKILL while a job ran.
    pub hosts_killed: u64,
    /// Clients that were killed while a job ran; none on a kernel that cannot resend requests.
    pub clients_killed: u64,
    /// Result objects found in the cold tier, over all jobs.
    pub out_objects: u64,
    /// Result objects that match the job's checksums and the manifest.
    pub out_verified: u64,
    /// Nodes that Slurm drained or marked as failed or down.
    pub nodes_drained: u64,
    /// Number of processes, mounts, namespaces and files that remain after teardown; absent with `--keep`.
    pub leftovers: Option<u64>,
    /// The leftovers themselves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub left: Option<Leftovers>,
    /// Total run time, including teardown.
    pub seconds: f64,
    /// The kind of cold tier: `directory` or `s3`.
    pub cold_tier: &'static str,
    /// The results of each job.
    pub jobs: Vec<JobRecord>,
    /// What went wrong, if anything.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The results of one job.
#[derive(Clone, Debug, Default, Serialize)]
pub struct JobRecord {
    /// The Slurm job ID.
    pub job: u32,
    /// The job's final Slurm state.
    pub state: String,
    /// Number of polls that found the job pending, each with every compute node idle.
    pub pending_samples: u64,
    /// The distinct `squeue` comments and `forebay job status` lines seen while it was pending.
    pub pending_comments: Vec<String>,
    /// Each node's counts.
    pub checks: Vec<NodeCheck>,
    /// Number of its result objects in the cold tier.
    pub out_objects: u64,
    /// Number of those objects that were verified.
    pub out_verified: u64,
    /// The stager's report.
    pub report: serde_json::Value,
}

/// The counts that one node of a job reported.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, serde::Deserialize)]
pub struct NodeCheck {
    pub node: String,
    /// Files of the dataset.
    pub files: u64,
    /// Total size of those files.
    pub bytes: u64,
    /// Files that failed verification, in the dataset or written by the other node.
    pub checksum_errors: u64,
}

impl Record {
    /// Adds a job's figures to the totals.
    pub fn add(&mut self, job: JobRecord) {
        if self.job_state.is_empty() || self.job_state == "COMPLETED" {
            self.job_state = job.state.clone();
        }
        if self.jobs.is_empty() {
            (self.in_files, self.in_bytes) = job.checks.first().map_or((0, 0), |check| (check.files, check.bytes));
        }
        self.checksum_errors += job.checks.iter().map(|check| check.checksum_errors).sum::<u64>();
        let path_bytes = |key: &str| job.report["paths"][key].as_u64().unwrap_or(0);
        self.dataset_mount_bytes += path_bytes("dataset_mount_bytes");
        self.bypass_bytes += path_bytes("channel_bytes");
        self.out_objects += job.out_objects;
        self.out_verified += job.out_verified;
        self.jobs.push(job);
    }

    /// Returns a message for each failed check.
    pub fn faults(&self) -> Vec<String> {
        // After a step fails, the results of later steps are missing, so checking them adds nothing.
        if let Some(error) = &self.error {
            return vec![error.clone()];
        }
        let mut faults = Vec::new();
        let mut expect = |holds: bool, text: String| {
            if !holds {
                faults.push(text);
            }
        };
        expect(self.job_state == "COMPLETED", format!("a job ended {}", self.job_state));
        expect(self.checksum_errors == 0, format!("{} checksum errors", self.checksum_errors));
        expect(self.dataset_mount_bytes > 0, "the job read nothing through the dataset mount".to_owned());
        expect(self.bypass_bytes > 0, "the job moved nothing through the bypass library".to_owned());
        expect(self.hosts_killed == 2, format!("{} storage hosts were killed, not 2", self.hosts_killed));
        expect(self.out_objects > 0, "no results in the cold tier".to_owned());
        let unverified = self.out_objects - self.out_verified;
        expect(unverified == 0, format!("{unverified} of {} objects of results do not verify", self.out_objects));
        expect(self.nodes_drained == 0, format!("{} nodes were drained", self.nodes_drained));
        expect(self.leftovers.unwrap_or(0) == 0, format!("{:?} things are left", self.leftovers));
        faults
    }

    /// Writes the record to `path` as JSON.
    pub fn write(&self, path: &Path) -> Result<(), LabError> {
        let text = serde_json::to_string_pretty(self).expect("plain data is always JSON") + "\n";
        std::fs::write(path, text).context(|| format!("write {}", path.display()))
    }
}

/// Parses the `CHECK {…}` lines of a job's output.
pub fn checks(output: &str) -> Vec<NodeCheck> {
    output.lines().filter_map(|line| serde_json::from_str(line.strip_prefix("CHECK ")?).ok()).collect()
}

#[cfg(test)]
#[path = "record_tests.rs"]
mod tests;
