//! Deterministic ids, so that a job gets the same task ids and dataset ids after any restart of the stager.

use std::cmp::Ordering;
use std::fmt;

use forebay_types::{TaskId, Uuid};
use serde::{Deserialize, Serialize};

/// Milliseconds since 1970-01-01 UTC on the daemon's clock, which never goes backwards within one run.
pub type Millis = u64;

/// Identifies a job's staging record. Slurm reuses job ids and changes the submit time on a requeue, so the key holds
/// the submit time with which the job was first seen.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize, Debug)]
pub struct JobKey {
    /// Slurm's cluster name.
    pub cluster: String,
    /// Slurm's job id.
    pub job: u32,
    /// Submit time when first seen, in seconds since 1970-01-01 UTC.
    pub submit_s: u64,
}

/// The cluster's name comes last, because it is the slowest to compare and nearly always equal.
impl Ord for JobKey {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.job, self.submit_s, &self.cluster).cmp(&(other.job, other.submit_s, &other.cluster))
    }
}

impl PartialOrd for JobKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for JobKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}@{}", self.cluster, self.job, self.submit_s)
    }
}

/// Kinds of task a job starts on the storage hosts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TaskKind {
    /// Copies an output to a cold tier.
    Export,
    /// Removes the job's view and scratch.
    Remove,
    /// Recalls the path of a path rule.
    Recall,
    /// Evicts the path of a path rule.
    Evict,
}

fn digest(parts: &[&[u8]]) -> [u8; 16] {
    let mut hasher = blake3::Hasher::new();
    for part in parts {
        hasher.update(&(part.len() as u64).to_le_bytes());
        hasher.update(part);
    }
    let mut out = [0; 16];
    out.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
    out
}

/// Returns the id of the `index`-th task of a kind in one attempt of a job. A user's retry increments `round` to get a
/// new id, because hosts remember how a task with the old id ended.
pub fn task_id(key: &JobKey, attempt: u32, kind: TaskKind, index: u32, round: u32) -> TaskId {
    let kind: &[u8] = match kind {
        TaskKind::Export => b"export",
        TaskKind::Remove => b"remove",
        TaskKind::Recall => b"recall",
        TaskKind::Evict => b"evict",
    };
    Uuid(digest(&[
        b"forebay task 1",
        key.cluster.as_bytes(),
        &key.job.to_le_bytes(),
        &key.submit_s.to_le_bytes(),
        &attempt.to_le_bytes(),
        kind,
        &index.to_le_bytes(),
        &round.to_le_bytes(),
    ]))
}

/// Returns the id of a dataset's task. A dataset that is removed and staged again has a new `created_ms`.
pub(crate) fn dataset_task_id(dataset: Uuid, created_ms: Millis, round: u32, step: u8) -> TaskId {
    Uuid(digest(&[b"forebay dataset task 1", &dataset.0, &created_ms.to_le_bytes(), &round.to_le_bytes(), &[step]]))
}

/// Returns the id of a dataset: one version of one selection of one source, private to one user.
///
/// The digest's prefix differs from that of release 0.1.0. That release's datasets are not frozen, so a job may have
/// changed them, and a new job must not use them.
pub fn dataset_id(uid: u32, uri: &str, include: &[String], exclude: &[String], pin: &str) -> Uuid {
    let join = |list: &[String]| list.iter().flat_map(|text| [text.as_bytes(), b"\0"]).flatten().copied().collect();
    let (include, exclude): (Vec<u8>, Vec<u8>) = (join(include), join(exclude));
    Uuid(digest(&[b"forebay dataset 2", &uid.to_le_bytes(), uri.as_bytes(), &include, &exclude, pin.as_bytes()]))
}
