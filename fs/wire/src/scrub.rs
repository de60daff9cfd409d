//! Scrub reports. A scrub reads all chunks on a host's drives and verifies their checksums.

use serde::{Deserialize, Serialize};

/// Most reasons for skipped work in one report.
pub const REASONS_MAX: usize = 16;

/// The result of one scrub of a host's drives.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct ScrubReport {
    /// When it began, in seconds since 1970.
    pub begun_s: i64,
    /// How long it took, or has taken so far, in milliseconds.
    pub took_ms: u64,
    /// Live chunks that were checked.
    pub chunks: u64,
    /// Bytes of chunks that were read.
    pub bytes: u64,
    /// Chunks that are corrupt or unreadable.
    pub damaged: u64,
    /// Chunks that are missing.
    pub absent: u64,
    /// What was skipped and why, in at most [`REASONS_MAX`] entries. If there are any, the counts above are incomplete.
    pub left_out: Vec<String>,
}

/// A host's scrub status.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct ScrubStatus {
    /// Number of scrubs that have finished since the host started.
    pub ended: u64,
    /// The last finished scrub.
    pub last: Option<ScrubReport>,
    /// The running scrub.
    pub current: Option<ScrubReport>,
}
