//! What a host knows about itself and does not send in its heartbeats.

use forebay_types::Uuid;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::scrub::ScrubFindings;

/// The reply to [`ClusterRequest::HostReport`](crate::cluster::ClusterRequest::HostReport).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct HostReport {
    /// The filesystem of the host's metadata store.
    pub metadata_disk: MetadataDisk,
    /// The drives that the host has been given.
    pub drives: Vec<DrivePath>,
    /// The findings of its last scrub.
    pub findings: ScrubFindings,
    /// Why it does not listen for RDMA, although it has a device and should use it.
    pub rdma_problem: Option<String>,
    /// The first encrypted filesystem whose key it cannot unwrap, and why.
    pub key_problem: Option<String>,
}

/// What of its work has last failed in the stager, and how full the resources are that can stop it. It is sent as JSON.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default, JsonSchema)]
#[serde(default)]
pub struct StagerHealth {
    /// Why it cannot release jobs, if that has lasted longer than a restart of Slurm's controller does.
    pub release_error: Option<String>,
    /// Why it cannot use its filesystem, if that has lasted for a minute.
    pub filesystem_error: Option<String>,
    /// Why it does not listen for commands from other hosts, although it should.
    pub network_error: Option<String>,
    /// Why its last mail to a user cannot have arrived.
    pub mail_error: Option<String>,
    /// Whether its `site.toml` now has other access rules than those that it applies.
    pub access_rules_changed: bool,
    /// The size of the filesystem that holds its journal; 0 if it is unknown.
    pub journal_disk_bytes: u64,
    /// The free space there.
    pub journal_free_bytes: u64,
    /// Its open file descriptors, connections included.
    pub open_files: u64,
    /// The limit on those; 0 if it is unknown.
    pub open_files_limit: u64,
}

/// The filesystem that holds a metadata store.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct MetadataDisk {
    /// The store's directory.
    pub path: String,
    /// The size of the filesystem; 0 if it is unknown.
    pub total_bytes: u64,
    /// The space that the store can still use.
    pub free_bytes: u64,
    /// Why the host serves no metadata, if it does not.
    pub failure: Option<String>,
}

/// Where a host finds a drive.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DrivePath {
    /// The drive's identity.
    pub uuid: Uuid,
    /// A block device or a file.
    pub path: String,
}
