//! The cluster's level, and the step that raises it.
//!
//! The level is not a record of its own: it is 1 while the map is stored as release 0.1.0 stored it, and 2 once the map
//! has its versioned key. One log entry moves all records, so every replica changes level at the same place in the log.

use std::collections::BTreeSet;

use forebay_env::{Batch, Kv, KvError};
use forebay_types::{HostId, SessionId};
use forebay_wire::cluster::{ClusterError, ClusterReply};
use forebay_wire::level::{Level, LevelStatus};

use crate::cluster::{Cluster, MAP};
use crate::records::form_at;

/// The level of a cluster, and the progress towards the next one.
pub(crate) struct Upgrade {
    pub level: Level,
    /// The hosts whose stores only a program of the newest level can open.
    prepared: BTreeSet<HostId>,
}

impl Upgrade {
    pub fn load(kv: &dyn Kv) -> Result<Self, KvError> {
        Ok(Self { level: if MAP.is_versioned(kv, b"")? { Level::TWO } else { Level::ONE }, prepared: BTreeSet::new() })
    }
}

impl Cluster {
    /// The cluster's level.
    #[must_use]
    pub fn level(&self) -> Level {
        self.upgrade.level
    }

    /// Records that these hosts have migrated their stores, and so can no longer be rolled back.
    pub fn note_prepared(&mut self, hosts: impl IntoIterator<Item = HostId>) {
        self.upgrade.prepared.extend(hosts);
    }

    /// Records the protocol version of the connection that opened or renewed a session.
    pub fn note_protocol(&mut self, session: SessionId, version: u16) {
        self.sessions.note_protocol(session, version);
    }

    pub(crate) fn level_status(&self, sessions: bool) -> LevelStatus {
        LevelStatus { level: self.level(), sessions: if sessions { self.sessions.protocols() } else { Vec::new() } }
    }

    /// Converts the writes of a request or tick to the form of the current level.
    pub(crate) fn at_level(&self, stores: Batch) -> Batch {
        form_at(self.level(), stores)
    }

    pub(crate) fn finish_upgrade(&mut self, level: Level, stores: &mut Batch) -> Result<ClusterReply, ClusterError> {
        if level <= self.level() {
            return Ok(ClusterReply::Done { epoch: self.map.epoch });
        }
        let invalid = |reason: String| Err(ClusterError::Invalid { reason });
        if level > Level::NEWEST {
            return invalid(format!("the cluster group's leader does not support level {level}: upgrade every host"));
        }
        if let Some(host) = self.map.hosts.iter().find(|host| !self.upgrade.prepared.contains(&host.id)) {
            return invalid(format!("host {} is not ready for level {level}: run the command again", host.name));
        }
        self.upgrade.level = level;
        self.events.is_off = false;
        self.sessions.migrate(stores);
        self.answers.migrate(stores);
        self.tiers.migrate(stores);
        MAP.delete(stores, b"");
        self.store_map(stores);
        Ok(ClusterReply::Done { epoch: self.map.epoch })
    }
}
