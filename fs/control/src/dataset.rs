//! Requests of `forebay dataset` and `forebay link` to the stager, and their replies. They travel as JSON, like the rest of
//! [`crate::stager`].

use forebay_wire::tier::LeftOut;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::stager::Problem;

/// A request about datasets. A `target` is a source URI, a path, or the start of a dataset's id.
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
    /// List the caller's datasets and links; root sees all.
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
    /// Make a directory that follows a source, or list the source of an equal link again.
    Link {
        /// The source.
        uri: String,
        /// The directory, as the nodes see it.
        path: String,
        /// Globs of the files to include.
        include: Vec<String>,
        /// Globs of the files to exclude.
        exclude: Vec<String>,
        /// Seconds between listings. Without them, a new link is listed only on request.
        refresh_s: Option<u64>,
    },
    /// List a link's source now.
    Refresh {
        /// The link.
        path: String,
    },
    /// Remove a link with its directory.
    Unlink {
        /// The link.
        path: String,
    },
}

/// The reply to every [`DatasetRequest`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, JsonSchema)]
pub struct DatasetReply {
    /// The datasets that the request concerned.
    pub datasets: Vec<DatasetStatus>,
    /// The links that it concerned.
    #[serde(default)]
    pub links: Vec<LinkStatus>,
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
    /// The path of the link that it is a version of.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<String>,
    /// The owner.
    pub uid: u32,
    /// When this version was first found, in seconds since 1970-01-01 UTC.
    #[serde(default)]
    pub created_s: Option<u64>,
    /// When a job or a prefetch last used it.
    #[serde(default)]
    pub used_s: Option<u64>,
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

/// How far a link has followed its source.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, JsonSchema)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum LinkState {
    /// The source is being listed.
    Listing,
    /// The directory is being changed.
    Updating,
    /// A job reads the directory, so only new jobs get the newest version.
    Deferred,
    /// The directory equals the last listing.
    Current,
    /// Stopped by a problem that its owner must fix.
    Failed,
    /// The directory is being removed.
    Removing,
}

/// A directory that follows a source.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, JsonSchema)]
pub struct LinkStatus {
    /// The directory, as the nodes see it.
    pub path: String,
    /// The source.
    pub uri: String,
    /// Globs of the included files.
    pub include: Vec<String>,
    /// Globs of the excluded files.
    pub exclude: Vec<String>,
    /// The owner.
    pub uid: u32,
    /// How far it has followed its source.
    pub state: LinkState,
    /// The version in the directory; none while that changes.
    pub version: Option<String>,
    /// Number of files of that version.
    pub files: u64,
    /// Their size.
    pub bytes: u64,
    /// Who can read it: `owner`, `group GID` or `everyone`.
    pub readers: String,
    /// Seconds between listings; none if it is listed only on request.
    pub refresh_s: Option<u64>,
    /// When the source was last listed, in seconds since 1970-01-01 UTC.
    pub listed_s: Option<u64>,
    /// A job that keeps the directory from changing.
    pub waits_for_job: Option<u32>,
    /// What delays or stops it.
    pub problem: Option<Problem>,
}
