//! `[[io_limit]]`: how much I/O each job of a partition may do on each of its nodes.

use serde::{Deserialize, Serialize};

use crate::Size;

/// One `[[io_limit]]` entry. Without `bandwidth` and `operations`, it exempts its partitions from later entries.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct IoLimit {
    /// The Slurm partitions that it is for; empty for all.
    pub partitions: Vec<String>,
    /// Bytes read and written per second.
    pub bandwidth: Option<Size>,
    /// Requests per second.
    pub operations: Option<u64>,
}

impl IoLimit {
    pub(crate) fn impossible(&self) -> Option<(&'static str, &'static str, &'static str)> {
        if self.partitions.iter().any(|name| name.is_empty() || name.contains([',', ' '])) {
            return Some(("partitions", "no partition has such a name", "write each in quotes of its own"));
        }
        if self.bandwidth.is_some_and(|size| size.0 < 1 << 20) {
            return Some(("bandwidth", "a single request would take seconds", "write at least \"1MiB\""));
        }
        let is_too_low = self.operations.is_some_and(|count| count < 10);
        is_too_low.then_some(("operations", "opening a file would take seconds", "write at least 10"))
    }
}

impl crate::SiteConfig {
    /// The limits of a job in this partition: those of the first entry that names it, or names none.
    pub fn io_limit_of(&self, partition: &str) -> Option<&IoLimit> {
        let is_for_it =
            |limit: &&IoLimit| limit.partitions.is_empty() || limit.partitions.iter().any(|it| it == partition);
        self.io_limit.iter().find(is_for_it)
    }
}
