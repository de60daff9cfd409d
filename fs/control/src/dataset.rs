//! Requests of `forebay dataset` to the stager, and their replies. They travel as JSON, like the rest of
//! [`crate::stager`].

use forebay_wire::tier::LeftOut;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::stager::Problem;

/// A request about datasets. A `target` is a source URI or the start of a dataset's id.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "snake_case")]
pub enum DatasetRequest {
    /// Stage the current version of a source without a job.
    Prefetch {
        /// The source.
        uri: String,
        /// Globs of the files to include.
        include: Vec<String>,
        /// Globs of the files to exclude.
        exclude: Vec<String>,
        /// For how many seconds it is kept in preference to other data.
        keep_s: u64,
    },
    /// List the caller's datasets; root sees all.
    List {
        /// Only the datasets that match.
        target: Option<String>,
    },
    /// Keep a dataset hot until it is unpinned. A source that is not staged yet is staged.
    Pin {
        /// The dataset.
        target: String,
    },
    /// End a pin or a prefetch. The data stays until its space is needed.
    Unpin {
        /// The dataset.
        target: String,
    },
    /// Free a dataset's space now.
    Evict {
        /// The dataset.
        target: String,
        /// Whether to remove its names too, without checking that the source still has its data.
        remove: bool,
    },
}

/// The reply to every [`DatasetRequest`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, JsonSchema)]
pub struct DatasetReply {
    /// The datasets that the request concerned.
    pub datasets: Vec<DatasetStatus>,
    /// Size of the hot tier; 0 until the stager has measured it.
    pub capacity_bytes: u64,
    /// Bytes of the hot tier in use.
    pub used_bytes: u64,
    /// Bytes promised to stage-ins and scratch directories, and not yet written.
    pub reserved_bytes: u64,
}

/// Where a dataset's data is.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, JsonSchema)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum DatasetState {
    /// The source is being listed or imported.
    Listing,
    /// Waiting for free space.
    Waiting,
    /// Being copied to the hot tier.
    Staging,
    /// Entirely in the hot tier.
    Hot,
    /// Being evicted or removed.
    Evicting,
    /// Only the names are in the hot tier, and whatever jobs have read on demand.
    Cold,
    /// Stopped by a problem that its user must fix.
    Failed,
}

/// One version of one selection of a source.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, JsonSchema)]
pub struct DatasetStatus {
    /// The dataset's id; empty while the source is being listed.
    pub id: String,
    /// The source.
    pub uri: String,
    /// Globs of the included files.
    pub include: Vec<String>,
    /// Globs of the excluded files.
    pub exclude: Vec<String>,
    /// The owner.
    pub uid: u32,
    /// Where its data is.
    pub state: DatasetState,
    /// Number of files.
    pub files: u64,
    /// Total size.
    pub bytes: u64,
    /// Bytes known to be in the hot tier.
    pub hot_bytes: u64,
    /// Bytes read from the cold tier for it so far.
    pub fetched_bytes: u64,
    /// Number of queued and running jobs that use it.
    pub jobs: u32,
    /// Whether it is pinned.
    pub pinned: bool,
    /// Seconds for which a prefetch still keeps it.
    pub keep_s: Option<u64>,
    /// What delays or stops it.
    pub problem: Option<Problem>,
    /// What was left out.
    #[serde(default)]
    pub left_out: Vec<LeftOut>,
}
