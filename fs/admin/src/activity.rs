//! Who causes the load: the I/O that mounts report, grouped by job, user, node or filesystem.
//!
//! Each report covers the time since the previous one, so one [`fetch`] gives current rates as well as totals.

use std::collections::{BTreeMap, BTreeSet};

use forebay_client::{ClientError, Cluster};
use forebay_wire::activity::{ActivityQuery, ActivityRow, IoCounts, REPORT_INTERVAL_MS};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A row stays in a sample for this long after its last I/O: 5 minutes.
pub const WINDOW_MS: u64 = 300_000;
/// A row that has not been reported for this long is idle.
const ACTIVE_MS: u64 = REPORT_INTERVAL_MS * 3 / 2;

/// What to group by.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum GroupBy {
    /// A job and its user. Each user's I/O outside any job is one group.
    #[default]
    Job,
    /// The user.
    User,
    /// The client's name.
    Node,
    /// The filesystem.
    Filesystem,
}

/// The rows of the last 5 minutes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Sample {
    /// One for each job and user on each mount.
    pub rows: Vec<ActivityRow>,
    /// Whether hosts left out their oldest rows.
    pub truncated: bool,
    /// The hosts that did not answer.
    pub silent_hosts: Vec<String>,
}

/// The I/O of one group.
#[derive(Clone, PartialEq, Debug, Default, Serialize, JsonSchema)]
pub struct Usage {
    /// The job id, user name, node or filesystem; `-` for I/O outside any job.
    pub name: String,
    /// Slurm's job id, when grouped by job.
    pub job: Option<u32>,
    /// The user's id, when grouped by job or user.
    pub uid: Option<u32>,
    /// The user's name, or the id if it has no name here.
    pub user: Option<String>,
    /// Number of nodes.
    pub nodes: usize,
    /// Bytes read per second.
    pub read_bytes_per_sec: f64,
    /// Bytes written per second.
    pub write_bytes_per_sec: f64,
    /// Reads per second.
    pub read_per_sec: f64,
    /// Writes per second.
    pub write_per_sec: f64,
    /// Other requests per second.
    pub meta_per_sec: f64,
    /// The mean time of the current requests, in microseconds; absent if the group is idle.
    pub mean_us: Option<u64>,
    /// Bytes read so far.
    pub read_bytes: u64,
    /// Bytes written so far.
    pub written_bytes: u64,
    /// Requests so far.
    pub operations: u64,
}

/// Asks every host for the I/O of the last 5 minutes.
pub async fn fetch(cluster: &Cluster) -> Result<Sample, ClientError> {
    let query = ActivityQuery { within_ms: Some(WINDOW_MS), ..ActivityQuery::default() };
    let (found, silent_hosts) = cluster.activity(query).await?;
    Ok(Sample { rows: found.rows, truncated: found.truncated, silent_hosts })
}

/// Returns the groups, the busiest first. It looks up user names, which may block.
pub fn group(sample: &Sample, by: GroupBy) -> Vec<Usage> {
    let mut groups = BTreeMap::<_, Vec<&ActivityRow>>::new();
    for row in &sample.rows {
        let key = match by {
            GroupBy::Job => (row.job, Some(row.uid), ""),
            GroupBy::User => (None, Some(row.uid), ""),
            GroupBy::Node => (None, None, row.node.as_str()),
            GroupBy::Filesystem => (None, None, row.filesystem.as_str()),
        };
        groups.entry(key).or_default().push(row);
    }
    let (mut users, mut all) = (BTreeMap::new(), Vec::new());
    for ((job, uid, name), rows) in groups {
        let user = uid.map(|uid| users.entry(uid).or_insert_with(|| user_name(uid)).clone());
        let name = match by {
            GroupBy::Job => job.map_or_else(|| "-".to_owned(), |job| job.to_string()),
            GroupBy::User => user.clone().unwrap_or_default(),
            GroupBy::Node | GroupBy::Filesystem => name.to_owned(),
        };
        all.push(Usage { name, job, uid, user, ..sum(&rows) });
    }
    let total = |usage: &Usage| usage.read_bytes.saturating_add(usage.written_bytes);
    all.sort_by(|one, other| load(other).total_cmp(&load(one)).then(total(other).cmp(&total(one))));
    all
}

/// Bytes per second, with each request counting as 4 KiB more, so that a job that only creates files ranks too.
fn load(usage: &Usage) -> f64 {
    let requests = usage.read_per_sec + usage.write_per_sec + usage.meta_per_sec;
    usage.read_bytes_per_sec + usage.write_bytes_per_sec + requests * 4096.0
}

fn sum(rows: &[&ActivityRow]) -> Usage {
    let (mut usage, mut total, mut recent) = (Usage::default(), IoCounts::default(), IoCounts::default());
    for row in rows {
        total.add(&row.total);
        if row.age_ms <= ACTIVE_MS {
            let per_sec = |count: u64| count as f64 * 1000.0 / row.recent_ms.max(1) as f64;
            usage.read_bytes_per_sec += per_sec(row.recent.read.bytes);
            usage.write_bytes_per_sec += per_sec(row.recent.write.bytes);
            usage.read_per_sec += per_sec(row.recent.read.operations);
            usage.write_per_sec += per_sec(row.recent.write.operations);
            usage.meta_per_sec += per_sec(row.recent.metadata_operations);
            recent.add(&row.recent);
        }
    }
    Usage {
        nodes: rows.iter().map(|row| &row.node).collect::<BTreeSet<_>>().len(),
        mean_us: recent.time_us().checked_div(recent.operations()),
        read_bytes: total.read.bytes,
        written_bytes: total.write.bytes,
        operations: total.operations(),
        ..usage
    }
}

fn user_name(uid: u32) -> String {
    nix::unistd::User::from_uid(uid.into()).ok().flatten().map_or_else(|| uid.to_string(), |user| user.name)
}

#[cfg(test)]
#[path = "activity_tests.rs"]
mod tests;
