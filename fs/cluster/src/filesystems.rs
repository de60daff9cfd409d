//! Decides who may use a filesystem, and deletes filesystems.
//!
//! The first step of a deletion renames the filesystem in the map, in the same log entry that finds it unused. No
//! client of any release can open a session under the old name afterwards, and the name stays taken until the second
//! step. A restore or a clone keeps clients out in the same way.

use std::collections::BTreeSet;

use forebay_env::{Batch, Kv, KvError};
use forebay_types::{FsId, SessionId, StripeId, Uuid};
use forebay_wire::cluster::{ClusterError, ClusterReply};
use forebay_wire::event::{EventBody, EventCategory, EventSeverity};
use forebay_wire::map::{ClusterMap, FsEntry};

use crate::cluster::{Caller, Cluster};
use crate::form::check_name;
use crate::sessions::SESSION_TIMEOUT_MS;

/// Key of the highest id that a deleted filesystem had.
const DELETED_KEY: &[u8] = b"c/deleted-fs";
/// The client name of the hosts' sessions that evict and collect objects.
const COLLECTOR: &str = "tiering";
/// The most clients that a refusal names.
const NAMED_CLIENTS: usize = 20;

/// Loads the highest id that a deleted filesystem had; 0 if there was none.
pub(crate) fn load_last_deleted(kv: &dyn Kv) -> Result<u32, KvError> {
    Ok(kv.get(DELETED_KEY)?.and_then(|bytes| bytes.try_into().ok()).map_or(0, u32::from_be_bytes))
}

/// Names the first few clients, if there are any.
pub(crate) fn some_clients<'a>(clients: impl Iterator<Item = &'a str>) -> Option<String> {
    let clients: BTreeSet<&str> = clients.collect();
    let mut named = clients.iter().copied().take(NAMED_CLIENTS).collect::<Vec<_>>().join(", ");
    if clients.len() > NAMED_CLIENTS {
        named += &format!(" and {} more", clients.len() - NAMED_CLIENTS);
    }
    (!clients.is_empty()).then_some(named)
}

impl Cluster {
    /// Fails if `name` is either name of a filesystem that is being deleted, restored or cloned.
    pub(crate) fn need_in_service(&self, name: &str) -> Result<(), ClusterError> {
        let is_it = |fs: &&FsEntry| fs.name == name || fs.given_name() == name;
        let Some(entry) = self.map.filesystems.iter().find(is_it) else { return Ok(()) };
        let name = entry.given_name();
        let reason = if entry.is_being_deleted() {
            format!("filesystem '{name}' is being deleted: run 'forebay fs delete {name}' to finish that")
        } else if entry.is_being_restored() {
            format!("filesystem '{name}' is being restored or cloned from a snapshot: try again when that has finished")
        } else {
            return Ok(());
        };
        Err(ClusterError::Invalid { reason })
    }

    /// Returns the position in the map of a filesystem that is in service.
    pub(crate) fn usable_filesystem(&self, fs: FsId) -> Result<usize, ClusterError> {
        let at = self.map.filesystems.iter().position(|entry| entry.id == fs);
        let at = at.ok_or_else(|| ClusterError::NotFound { what: "filesystem".into(), name: fs.to_string() })?;
        self.need_in_service(&self.map.filesystems[at].name).map(|()| at)
    }

    /// Checks the name of a new filesystem, and returns the id that it would get.
    pub(crate) fn new_filesystem_id(&self, name: &str) -> Result<FsId, ClusterError> {
        check_name("filesystem", name)?;
        self.need_in_service(name)?;
        if self.map.filesystem(name).is_some() {
            return Err(ClusterError::Exists { what: "filesystem".into(), name: name.into() });
        }
        let last = self.map.filesystems.iter().map(|fs| fs.id.0).fold(self.last_deleted_fs, u32::max);
        if last >= StripeId::MAX_TAG {
            let reason = "this cluster has used all filesystem ids: move the data to a new cluster".into();
            return Err(ClusterError::Invalid { reason });
        }
        Ok(FsId(last + 1))
    }

    /// Never gives out the next `count` ids. Other shards may have the files of a filesystem that no map knows.
    pub(crate) fn skip_filesystem_ids(&self, map: &ClusterMap, count: u32, stores: &mut Batch) {
        let known = self.map.filesystems.iter().chain(&map.filesystems).map(|fs| fs.id.0);
        stores.put(DELETED_KEY, (known.fold(self.last_deleted_fs, u32::max) + count).to_be_bytes());
    }

    pub(crate) fn open_session(
        &mut self,
        now_ms: u64,
        (client, fs): (String, String),
        caller: Caller,
        stores: &mut Batch,
    ) -> Result<ClusterReply, ClusterError> {
        self.admit_session(&client, &fs, caller == Caller::Host)?;
        let credential = match caller {
            Caller::Host => 0,
            Caller::KeyHolder => {
                self.access.note_key_use(&client, stores);
                0
            }
            Caller::Credential(id) => self.access.need_valid(id).map(|()| id)?,
        };
        let is_encrypted = self.map.filesystem(&fs).is_some_and(|entry| self.access.is_encrypted(entry.id));
        let session = self.sessions.open(now_ms, credential, (client, fs), stores);
        let granted = self.grant_session(session, caller == Caller::Host, stores);
        Ok(if is_encrypted && matches!(granted, ClusterReply::Session { .. }) {
            ClusterReply::EncryptedSession { session, timeout_ms: SESSION_TIMEOUT_MS }
        } else {
            granted
        })
    }

    /// Checks that `client` may open a session on the filesystem `name`.
    fn admit_session(&self, client: &str, name: &str, is_host: bool) -> Result<(), ClusterError> {
        let deletes = client == FsEntry::DELETING_CLIENT || (is_host && client == COLLECTOR);
        let is_deleted = self.map.filesystem(name).is_some_and(FsEntry::is_being_deleted);
        if deletes && is_deleted { Ok(()) } else { self.filesystem(name).map(drop) }
    }

    /// Returns the reply to a caller that has opened or renewed a session. The sessions of hosts do background work,
    /// which a deletion may interrupt.
    pub(crate) fn grant_session(&mut self, session: SessionId, is_host: bool, stores: &mut Batch) -> ClusterReply {
        if is_host {
            self.sessions.mark_of_host(session, stores);
        }
        self.dedup_session(session).unwrap_or(ClusterReply::Session { session, timeout_ms: SESSION_TIMEOUT_MS })
    }

    /// Records the event that a session's client has lost acknowledged work.
    pub(crate) fn record_loss(
        &mut self,
        (id, caller): (Uuid, Caller),
        session: SessionId,
        text: &str,
        stores: &mut Batch,
    ) -> Result<ClusterReply, ClusterError> {
        let of = self.sessions.get(session).ok_or(ClusterError::SessionEnded { session })?;
        let (actor, text) =
            (of.client.clone(), format!("node {} has lost work in filesystem '{}': {text}", of.client, of.fs));
        let body = EventBody { category: EventCategory::Filesystem, severity: EventSeverity::Warning, actor, text };
        let (body, organization) = (self.sign(caller, body), self.organization_of(caller));
        Ok(ClusterReply::EventRecorded(self.events.append_for(organization, Some(id), body, stores)))
    }

    pub(crate) fn delete_fs(
        &mut self,
        fs: FsId,
        finish: bool,
        stores: &mut Batch,
    ) -> Result<ClusterReply, ClusterError> {
        let at = self.map.filesystems.iter().position(|entry| entry.id == fs);
        let at = at.ok_or_else(|| ClusterError::NotFound { what: "filesystem".into(), name: fs.to_string() })?;
        let entry = self.map.filesystems[at].clone();
        match (entry.is_being_deleted(), finish) {
            (false, false) => {
                self.need_in_service(&entry.name)?;
                self.need_no_snapshots(&entry)?;
                self.need_unused(&entry.name)?;
                self.snapshots.schedules.remove_all_of(fs, stores);
                self.sessions.close_all_of(&entry.name, stores);
                self.map.filesystems[at].name += FsEntry::DELETING_SUFFIX;
                self.store_map(stores);
            }
            (true, false) => {}
            (false, true) => {
                let name = entry.name;
                let reason =
                    format!("the deletion of filesystem '{name}' has not begun: run 'forebay fs delete {name}'");
                return Err(ClusterError::Invalid { reason });
            }
            (true, true) => {
                self.sessions.close_all_of(&entry.name, stores);
                while let Some(tier) = self.map.tiers.iter().position(|tier| tier.fs == fs) {
                    self.remove_tier(tier, stores);
                }
                self.map.filesystems.remove(at);
                self.access.remove_filesystem(fs, stores);
                self.last_deleted_fs = self.last_deleted_fs.max(fs.0);
                stores.put(DELETED_KEY, self.last_deleted_fs.to_be_bytes());
                self.store_map(stores);
            }
        }
        Ok(ClusterReply::Done { epoch: self.map.epoch })
    }

    pub(crate) fn need_unused(&self, name: &str) -> Result<(), ClusterError> {
        let Some(named) = some_clients(self.sessions.clients_of(name)) else { return Ok(()) };
        let reason = format!(
            "it is in use by {named}; unmount it there, and stop the stager and the commands that use it (a client \
             that has died counts for {} s)",
            SESSION_TIMEOUT_MS / 1000
        );
        Err(ClusterError::InUse { name: format!("filesystem '{name}'"), reason })
    }
}

#[cfg(test)]
#[path = "filesystems_tests.rs"]
mod tests;
