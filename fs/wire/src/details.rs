//! What the cluster group knows besides the map, whose encoding cannot grow.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{HostId, PgId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The rack of each host that has one. Any other host counts as a rack of its own.
pub type Racks = BTreeMap<HostId, String>;

/// Background work that an administrator can pause.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum BackgroundWork {
    /// Starting to move slots, to even out drives or to spread over racks.
    Balance,
    /// Rewriting stripes and evicted packs, moving data to warm drives, and defragmentation.
    Rewrite,
    /// Scrubs.
    Scrub,
}

impl std::fmt::Display for BackgroundWork {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Balance => "balance",
            Self::Rewrite => "rewrite",
            Self::Scrub => "scrub",
        })
    }
}

impl std::str::FromStr for BackgroundWork {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let named = |work: &Self| work.to_string().eq_ignore_ascii_case(text.trim());
        let found = [Self::Balance, Self::Rewrite, Self::Scrub].into_iter().find(named);
        found.ok_or_else(|| "write balance, rewrite or scrub; a rebuild can only be slowed, with --rebuild-rate".into())
    }
}

/// The reply to [`ClusterRequest::Details`](crate::cluster::ClusterRequest::Details).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct ClusterDetails {
    /// The hosts' racks.
    pub racks: Racks,
    /// The work that is paused.
    pub paused: BTreeSet<BackgroundWork>,
    /// The groups of earlier layouts whose slots are too large to find room on another drive.
    pub oversized_groups: BTreeSet<PgId>,
    /// Always false. Release 0.4.0 expects the field, and holds back rewrites while it is true.
    pub has_older_clients: bool,
}

/// The file data that the placement groups of one class of drives can hold.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DriveSpace {
    /// Its size.
    pub total_bytes: u64,
    /// The free part.
    pub free_bytes: u64,
}

impl DriveSpace {
    /// The used part.
    pub fn used_bytes(self) -> u64 {
        self.total_bytes.saturating_sub(self.free_bytes)
    }
}
