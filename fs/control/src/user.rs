//! What users ask of the stager in place of the cluster, because they have no cluster key.

use forebay_types::ByteRange;
use serde::{Deserialize, Serialize};

/// A recall or an eviction of the caller's own files.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Transfer {
    /// A file or a directory, from the filesystem's root.
    pub path: String,
    /// Only this range of a file.
    pub range: Option<ByteRange>,
    /// Whether it is an eviction.
    pub evicts: bool,
}

/// The result of a [`Transfer`].
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Transferred {
    /// The caller's files.
    pub files: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Bytes that had to be copied.
    pub moved_bytes: u64,
    /// The files of other users, which stay as they are.
    pub others_files: u64,
}

/// The cluster's health as it affects users. It names no host, and nothing of another user or filesystem.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct Overview {
    /// The stager's filesystem.
    pub filesystem: String,
    /// Number of storage hosts; 0 if the cluster does not reply.
    pub hosts: u32,
    pub hosts_up: u32,
    /// The size of the hot tier, and its free bytes.
    pub space: Option<(u64, u64)>,
    /// Whether data is unavailable or work has stopped.
    pub is_critical: bool,
    /// What is wrong, each with its effect.
    pub problems: Vec<String>,
}

/// One more input for a running job.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct InRequest {
    /// Slurm's job id.
    pub job: u32,
    /// An `in` directive.
    pub directive: String,
    /// Whether the caller has asked before, and follows that attempt. Otherwise an input that has failed is tried again.
    pub is_repeat: bool,
}
