//! The cluster level, as a client or host knows it.

use std::sync::atomic::Ordering;

use forebay_wire::cluster::{ClusterError, ClusterReply, ClusterRequest};
use forebay_wire::details::ClusterDetails;
use forebay_wire::level::{Level, LevelStatus};

use crate::{ClientError, Cluster};

impl Cluster {
    /// The highest level that the cluster is known to have. Opening and renewing a session update it, and a host
    /// keeps its own up to date. Otherwise use [`Self::current_level`].
    pub fn level(&self) -> Level {
        Level(self.known_level().load(Ordering::Acquire))
    }

    /// Records that the cluster has reached `level`.
    pub fn learn_level(&self, level: Level) {
        self.known_level().fetch_max(level.0, Ordering::AcqRel);
    }

    /// The cluster's level. Asks the cluster group, unless the level is already known to be [`Level::NEWEST`].
    pub async fn current_level(&self) -> Result<Level, ClientError> {
        if self.level() < Level::NEWEST {
            self.level_status(false).await?;
        }
        Ok(self.level())
    }

    /// Fails with the remedy unless the cluster has reached the level `needed`. `what` names the feature.
    pub async fn require_level(&self, needed: Level, what: &str) -> Result<(), ClientError> {
        let level = if self.level() >= needed { self.level() } else { self.current_level().await? };
        Ok(level.require(needed, what).map_err(ClusterError::from)?)
    }

    /// The racks and the paused work.
    pub async fn details(&self) -> Result<ClusterDetails, ClientError> {
        match self.ask(&ClusterRequest::Details).await? {
            ClusterReply::Details(details) => Ok(*details),
            _ => Err(ClientError::UnexpectedReply { what: "Details" }),
        }
    }

    /// Asks the cluster group for the level and, if `sessions` is set, for the protocol versions of the sessions.
    pub async fn level_status(&self, sessions: bool) -> Result<LevelStatus, ClientError> {
        let ClusterReply::Level(status) = self.ask(&ClusterRequest::Level { sessions }).await? else {
            return Err(ClientError::UnexpectedReply { what: "Level" });
        };
        self.learn_level(status.level);
        Ok(status)
    }
}
