//! The cluster level: which release's formats and behaviour a cluster uses.
//!
//! A cluster keeps its level until `forebay cluster upgrade finish`. Until then, hosts of the previous release may be
//! members, and any host may be rolled back to it. So nothing may be stored or logged that the release of the current
//! level cannot read, or would apply differently.
//!
//! [`compat`](crate::compat) gives the level that each request needs. A caller that has a fallback gets the cluster's
//! level from `forebay_client::Cluster::level` or `current_level`. The level only rises, so a process may act on an
//! outdated one.

use forebay_types::SessionId;
use serde::{Deserialize, Serialize};

/// A cluster level.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
pub struct Level(pub u32);

impl Level {
    /// The level of a cluster that release 0.1.0 created.
    pub const ONE: Self = Self(1);
    /// The level of release 0.2.0.
    pub const TWO: Self = Self(2);
    /// The level of release 0.3.0.
    pub const THREE: Self = Self(3);
    /// The level of release 0.4.0.
    pub const FOUR: Self = Self(4);
    /// The level of release 0.5.0.
    pub const FIVE: Self = Self(5);
    /// The highest level that this program supports, and the level of a new cluster.
    pub const NEWEST: Self = Self::FIVE;
    /// The level of the previous release. Below it, hosts serve only the requests that finish the upgrade.
    pub const SERVING: Self = Self::FOUR;

    /// The highest level of a peer whose connection has the supported protocol `version`.
    pub fn of_protocol(version: u16) -> Self {
        if version < crate::VERSION { Self::SERVING } else { Self::NEWEST }
    }

    /// Checks that a cluster at this level allows `what`, which needs the level `needed`.
    pub fn require(self, needed: Self, what: &str) -> Result<(), LevelTooLow> {
        if self >= needed { Ok(()) } else { Err(LevelTooLow { what: what.into(), needed, current: self }) }
    }
}

impl std::fmt::Display for Level {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

/// The refusal of a feature before the upgrade is finished.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "{what} needs cluster level {needed}, and the cluster is at level {current}: upgrade every host, then run 'forebay cluster upgrade finish'"
)]
pub struct LevelTooLow {
    /// The feature.
    pub what: String,
    /// The level that it needs.
    pub needed: Level,
    /// The cluster's level.
    pub current: Level,
}

impl From<LevelTooLow> for crate::cluster::ClusterError {
    fn from(refusal: LevelTooLow) -> Self {
        Self::Invalid { reason: refusal.to_string() }
    }
}

/// The cluster group's view of an upgrade.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct LevelStatus {
    /// The cluster's level.
    pub level: Level,
    /// The protocol version of each session that was opened or renewed at this leader. Empty unless requested.
    pub sessions: Vec<(SessionId, u16)>,
}

/// A host's view of an upgrade.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct HostLevel {
    /// The highest level that its program supports.
    pub supported: Level,
    /// The level that a program must support to open its store.
    pub store: Level,
    /// The cluster's level, as far as it knows.
    pub cluster: Level,
}

#[cfg(test)]
#[path = "level_tests.rs"]
mod tests;
