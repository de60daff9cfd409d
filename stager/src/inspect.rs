//! Questions about the filesystem that the stager answers for users, who have no cluster key.

use async_trait::async_trait;
use forebay_client::ClientError;
use forebay_control::stager::{QuotaStatus, TierStatus};
use forebay_wire::access::UserKeys;
use forebay_wire::activity::{ActivityQuery, ActivityRow, Waits};
use forebay_wire::tier::{LeftOut, TierUser};

use crate::fs::{Filter, FsError, Located};

/// What an input's patterns select.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Survey {
    /// Number of files.
    pub files: u64,
    /// Their size.
    pub bytes: u64,
    /// The patterns that match no file.
    pub unmatched: Vec<String>,
    /// What an import would leave out.
    pub left_out: Vec<LeftOut>,
}

/// Users' requests that belong to no job.
#[async_trait]
pub trait Inspect: Send + Sync {
    /// Returns the filesystem's cold tiers.
    async fn tiers(&self) -> Result<Vec<TierStatus>, FsError>;
    /// Returns the usage of a user, and of those of the user's groups that have a quota.
    async fn quotas(&self, user: &TierUser) -> Result<Vec<QuotaStatus>, FsError>;
    /// Returns the hot tier's size and its free space, in bytes.
    async fn capacity(&self) -> Result<(u64, u64), FsError>;
    /// Fails unless the stager can read and change the filesystem.
    async fn try_access(&self) -> Result<(), FsError>;
    /// Returns the I/O counts that mounts have reported, and whether some may be missing.
    async fn activity(&self, query: ActivityQuery) -> Result<(Vec<ActivityRow>, bool), FsError>;
    /// The bytes that deduplication has saved in those rows of [`Self::activity`] that have these ids.
    async fn deduplicated_bytes(&self, rows: Vec<u64>) -> u64;
    /// The same for the waits.
    async fn waits(&self, rows: &[u64]) -> Waits;
    /// Whether compute nodes are meant to have credentials instead of the cluster key, as far as that is known.
    async fn are_nodes_confined(&self) -> bool;
    /// Sets or removes a user's own keys for a URL, if there is a `change`. Returns the URLs that have the user's keys.
    async fn own_keys(&self, uid: u32, change: Option<(String, Option<UserKeys>)>) -> Result<Vec<String>, ClientError>;
    /// Lists a source with its patterns, or with `write` tries a destination.
    async fn survey(&self, at: Located, user: TierUser, filter: Filter, write: bool) -> Result<Survey, FsError>;
}
