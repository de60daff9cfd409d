//! The cluster's level, and the step that raises it.
//!
//! The level is 1 while the map is stored as release 0.1.0 stored it, and 2 once the map has its versioned key. A higher
//! level has a key of its own. One log entry raises it, so every replica changes level at the same place in the log.
//!
//! Below [`Level::SERVING`] the group accepts only the requests that [`forebay_wire::compat`] lists for the upgrade, so
//! only [`Cluster::tick`] and [`Cluster::recover`] have branches for older levels.

use std::collections::BTreeSet;

use forebay_env::{Batch, Kv, KvError};
use forebay_types::{HostId, SessionId};
use forebay_wire::cluster::{ClusterError, ClusterReply};
use forebay_wire::level::{Level, LevelStatus};

use crate::cluster::{Cluster, MAP};
use crate::records::form_at;

/// Key of a level above 2, as 4 big-endian bytes.
const LEVEL_KEY: &[u8] = b"c/level";

fn put_level(stores: &mut Batch, level: Level) {
    if level > Level::TWO {
        stores.put(LEVEL_KEY, level.0.to_be_bytes());
    }
}

/// The level of a cluster, and the progress towards the next one.
pub(crate) struct Upgrade {
    pub level: Level,
    /// The hosts whose stores only a program of the newest level can open.
    prepared: BTreeSet<HostId>,
}

impl Upgrade {
    pub fn load(kv: &dyn Kv) -> Result<Self, KvError> {
        let damaged = |_| KvError { reason: "cannot read the cluster's level (key c/level): it is damaged".into() };
        let level = match kv.get(LEVEL_KEY)? {
            Some(bytes) => Level(u32::from_be_bytes(bytes.try_into().map_err(damaged)?)),
            None if MAP.is_versioned(kv, b"")? => Level::TWO,
            None => Level::ONE,
        };
        Ok(Self { level, prepared: BTreeSet::new() })
    }
}

impl Cluster {
    /// Like [`Self::first_batch`], for a cluster that starts at `level`.
    pub fn first_batch_at(level: Level, map: &forebay_wire::map::ClusterMap) -> Batch {
        let mut batch = Batch::default();
        MAP.put(&mut batch, b"", map);
        put_level(&mut batch, level);
        if level >= Level::THREE {
            crate::access::put_first_state(level, &mut batch);
        }
        form_at(level, batch)
    }

    /// The cluster's level.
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
        if self.level() == Level::ONE {
            self.sessions.migrate(stores);
            self.answers.migrate(stores);
            self.tiers.migrate(stores);
            MAP.delete(stores, b"");
        }
        if self.level() < Level::FIVE && level >= Level::FIVE {
            self.access.close_network(stores);
        }
        // A host that is prepared for this level is not prepared for the next.
        self.upgrade = Upgrade { level, prepared: BTreeSet::new() };
        put_level(stores, level);
        self.store_map(stores);
        Ok(ClusterReply::Done { epoch: self.map.epoch })
    }
}

#[cfg(test)]
#[path = "upgrade_tests.rs"]
mod tests;
