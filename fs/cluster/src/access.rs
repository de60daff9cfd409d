//! The credentials, the export rules and the mode, from which the hosts get their [`AccessPolicy`].
//!
//! Every change raises the map's epoch, which makes the hosts fetch the policy.

use std::collections::BTreeMap;

use forebay_env::{Batch, Kv, KvError};
use forebay_types::FsId;
use forebay_wire::access::{
    AccessChange, AccessPolicy, AuthMode, Credential, CredentialRole, ExportRule, FsAccess, MAX_CREDENTIAL_ID,
    PolicyVersion, PublicKey,
};
use forebay_wire::cluster::{ClusterError, ClusterReply};
use forebay_wire::compat::V20;
use forebay_wire::level::Level;
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::filesystems::some_clients;
use crate::form::check_name;
use crate::records::Table;

/// Credentials, by id.
pub(crate) const CREDENTIALS: Table<Credential> = Table::new("credential", b"c/access-credential/");
/// The tags and rules of filesystems, by id.
pub(crate) const EXPORTS: Table<Exports> = Table::new("export rules", b"c/access-exports/");
pub(crate) const STATE: Table<State> = Table::new("access settings", b"c/access-state");
/// The most rules of one filesystem. A host tries them in turn for each request.
const RULES_PER_FILESYSTEM: usize = 256;
/// The most bytes of all credentials and rules, so that the policy fits one message.
const POLICY_BYTES: usize = 1 << 20;
/// The starts of the client names of the administrator's commands.
const COMMANDS: [&str; 4] =
    ["forebay@", "forebay-status", "forebay-snapshot", forebay_wire::map::FsEntry::DELETING_CLIENT];

/// The record of a filesystem.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Exports {
    fs: FsId,
    read_set: Vec<u32>,
    rules: Vec<ExportRule>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub(crate) struct State {
    mode: AuthMode,
    last_rule: u32,
    /// Whether no mount or stager has used a cluster key that `shared_keys` lacks. False after an upgrade.
    is_key_private: bool,
    shared_keys: Vec<String>,
}

/// In-memory copy of the records.
pub(crate) struct Access {
    credentials: BTreeMap<u32, Credential>,
    exports: BTreeMap<FsId, Exports>,
    state: State,
}

fn invalid<T>(reason: String) -> Result<T, ClusterError> {
    Err(ClusterError::Invalid { reason })
}

/// Adds the record of a cluster that starts at level 3 or later.
pub(crate) fn put_first_state(stores: &mut Batch) {
    STATE.put(stores, b"", &State { is_key_private: true, ..State::default() });
}

impl Access {
    pub fn load(kv: &dyn Kv) -> Result<Self, KvError> {
        Ok(Self {
            credentials: CREDENTIALS.load(kv, |_| Some(()))?.into_iter().map(|((), it)| (it.id, it)).collect(),
            exports: EXPORTS.load(kv, |_| Some(()))?.into_iter().map(|((), it)| (it.fs, it)).collect(),
            state: STATE.get(kv, b"")?.map(|(state, _)| state).unwrap_or_default(),
        })
    }

    /// A filesystem without a record is older than the tags, and so has untagged stripes too.
    fn exports_of(&self, fs: FsId) -> Exports {
        self.exports.get(&fs).cloned().unwrap_or_else(|| Exports { fs, read_set: vec![fs.0, 0], rules: Vec::new() })
    }

    fn put_exports(&mut self, exports: Exports, stores: &mut Batch) {
        EXPORTS.put(stores, &exports.fs.0.to_be_bytes(), &exports);
        self.exports.insert(exports.fs, exports);
    }

    fn put_credential(&mut self, credential: Credential, stores: &mut Batch) {
        CREDENTIALS.put(stores, &credential.id.to_be_bytes(), &credential);
        self.credentials.insert(credential.id, credential);
    }

    pub fn remove_filesystem(&mut self, fs: FsId, stores: &mut Batch) {
        if self.exports.remove(&fs).is_some() {
            EXPORTS.delete(stores, &fs.0.to_be_bytes());
        }
    }

    /// Fails unless a credential may open sessions. The host that has asked may not know of its revocation yet.
    pub fn need_valid(&self, id: u32) -> Result<(), ClusterError> {
        match self.credentials.get(&id) {
            Some(Credential { revoked_s: None, .. }) => Ok(()),
            _ => invalid("this credential has been revoked: ask an administrator for a new one".into()),
        }
    }

    /// Records that a client has opened a session with the cluster key.
    pub fn note_key_use(&mut self, client: &str, stores: &mut Batch) {
        if !COMMANDS.iter().any(|name| client.starts_with(name)) && std::mem::take(&mut self.state.is_key_private) {
            STATE.put(stores, b"", &self.state);
        }
    }

    fn named(&self, name: &str) -> Result<&Credential, ClusterError> {
        let found = self.credentials.values().find(|known| known.name == name && known.revoked_s.is_none());
        found.ok_or_else(|| ClusterError::NotFound { what: "valid credential".into(), name: name.into() })
    }

    /// Fails unless each of `filesystems` can take one more rule, and the policy can take `more_bytes`.
    fn need_room(&self, filesystems: &[FsId], more_bytes: usize) -> Result<(), ClusterError> {
        if filesystems.iter().any(|fs| self.exports_of(*fs).rules.len() >= RULES_PER_FILESYSTEM) {
            return invalid(format!("a filesystem can have at most {RULES_PER_FILESYSTEM} export rules: remove one"));
        }
        let bytes = forebay_wire::encode(&(&self.credentials, &self.exports)).len() + more_bytes;
        if bytes > POLICY_BYTES || self.credentials.contains_key(&MAX_CREDENTIAL_ID) {
            return invalid("the credentials and export rules have reached their limit of 1 MiB: remove rules".into());
        }
        Ok(())
    }

    fn insert_rule(&mut self, fs: FsId, place: Option<usize>, rule: ExportRule, stores: &mut Batch) -> u32 {
        let mut exports = self.exports_of(fs);
        self.state.last_rule += 1;
        exports.rules.insert(place.unwrap_or(exports.rules.len()), ExportRule { id: self.state.last_rule, ..rule });
        STATE.put(stores, b"", &self.state);
        self.put_exports(exports, stores);
        self.state.last_rule
    }

    fn place_of_rule(&self, fs: FsId, name: &str, id: u32) -> Result<usize, ClusterError> {
        let missing = || ClusterError::NotFound {
            what: format!("export rule of filesystem '{name}' with the number"),
            name: id.to_string(),
        };
        self.exports_of(fs).rules.iter().position(|rule| rule.id == id).ok_or_else(missing)
    }
}

impl Cluster {
    /// Records which stripes a new filesystem can have. A clone shares those of its source.
    pub(crate) fn tag_filesystem(&mut self, fs: FsId, source: Option<FsId>, stores: &mut Batch) {
        if self.level() >= Level::THREE {
            let mut read_set = vec![fs.0];
            read_set.extend(source.into_iter().flat_map(|source| self.access.exports_of(source).read_set));
            self.access.put_exports(Exports { fs, read_set, rules: Vec::new() }, stores);
        }
    }

    /// Returns the policy, unless it has the version `known`.
    pub(crate) fn access_policy(&self, known: Option<PolicyVersion>) -> Option<Box<AccessPolicy>> {
        let version = Some((self.map.epoch, self.snapshots.next_id()));
        if version == known {
            return None;
        }
        let filesystems = self.map.filesystems.iter().map(|entry| {
            let Exports { fs: id, read_set, rules } = self.access.exports_of(entry.id);
            let tiers = self.map.tiers.iter().filter(|tier| tier.fs == id).map(|tier| tier.id).collect();
            FsAccess { id, name: entry.given_name().into(), read_set, tiers, rules }
        });
        let mut filesystems: Vec<FsAccess> = filesystems.collect();
        filesystems.sort_by_key(|fs| fs.id);
        Some(Box::new(AccessPolicy {
            version,
            mode: self.access.state.mode,
            credentials: self.access.credentials.values().cloned().collect(),
            filesystems,
            snapshots: self.snapshots.entries.values().map(|entry| (entry.id, entry.fs)).collect(),
            shared_keys: self.access.state.shared_keys.clone(),
        }))
    }

    pub(crate) fn change_access(
        &mut self,
        change: AccessChange,
        stores: &mut Batch,
    ) -> Result<ClusterReply, ClusterError> {
        let writes = stores.writes.len();
        let id = match change {
            AccessChange::CreateCredential { name, role, public_key, filesystems } => {
                self.create_credential((name, role, public_key), &filesystems, stores)?
            }
            AccessChange::RevokeCredential { name } => self.revoke_credential(&name, stores)?,
            AccessChange::AddRule { fs: name, credential, before, rule } => {
                let fs = self.filesystem(&name)?;
                let credential = credential.map(|name| self.access.named(&name).map(|found| found.id)).transpose()?;
                let place = before.map(|id| self.access.place_of_rule(fs, &name, id)).transpose()?;
                self.access.need_room(&[fs], forebay_wire::encode(&rule).len())?;
                self.access.insert_rule(fs, place, ExportRule { credential, ..rule }, stores)
            }
            AccessChange::RemoveRule { fs: name, id } => {
                let fs = self.filesystem(&name)?;
                let mut exports = self.access.exports_of(fs);
                exports.rules.remove(self.access.place_of_rule(fs, &name, id)?);
                self.access.put_exports(exports, stores);
                id
            }
            AccessChange::SetMode { mode, keys } => self.set_mode(mode, keys, stores).map(|()| 0)?,
        };
        if stores.writes.len() > writes {
            self.store_map(stores);
        }
        Ok(ClusterReply::AccessChanged { id, epoch: self.map.epoch })
    }

    fn create_credential(
        &mut self,
        (name, role, public_key): (String, CredentialRole, PublicKey),
        filesystems: &[String],
        stores: &mut Batch,
    ) -> Result<u32, ClusterError> {
        check_name("credential", &name)?;
        if self.access.named(&name).is_ok() {
            return Err(ClusterError::Exists { what: "credential".into(), name });
        }
        if self.access.credentials.values().any(|known| known.public_key == public_key) {
            return invalid("another credential has this key: generate a new one".into());
        }
        let mut filesystems = filesystems.iter().map(|name| self.filesystem(name)).collect::<Result<Vec<_>, _>>()?;
        filesystems.sort_unstable();
        filesystems.dedup();
        self.access.need_room(&filesystems, 0)?;
        let id = self.access.credentials.last_key_value().map_or(1, |(last, _)| last + 1);
        let credential = Credential { id, name, role, public_key, created_s: self.events.time_s, revoked_s: None };
        self.access.put_credential(credential, stores);
        for fs in filesystems {
            self.access.insert_rule(fs, None, ExportRule { credential: Some(id), ..ExportRule::default() }, stores);
        }
        Ok(id)
    }

    fn revoke_credential(&mut self, name: &str, stores: &mut Batch) -> Result<u32, ClusterError> {
        let revoked = Credential { revoked_s: Some(self.events.time_s), ..self.access.named(name)?.clone() };
        let (id, is_its) = (revoked.id, |rule: &ExportRule| rule.credential == Some(revoked.id));
        let exported = self.access.exports.values().filter(|exports| exports.rules.iter().any(is_its));
        for mut exports in exported.cloned().collect::<Vec<_>>() {
            exports.rules.retain(|rule| !is_its(rule));
            self.access.put_exports(exports, stores);
        }
        self.access.put_credential(revoked, stores);
        self.sessions.close_all_of_credential(id, stores);
        Ok(id)
    }

    fn set_mode(&mut self, mode: AuthMode, keys: Vec<String>, stores: &mut Batch) -> Result<(), ClusterError> {
        if mode == self.access.state.mode {
            return Ok(());
        }
        if self.access.state.mode == AuthMode::Open {
            self.need_clients_with_tls()?;
            let state = &mut self.access.state;
            if !std::mem::replace(&mut state.is_key_private, true) {
                state.shared_keys = keys;
            }
        }
        self.access.state.mode = mode;
        STATE.put(stores, b"", &self.access.state);
        Ok(())
    }

    fn need_clients_with_tls(&self) -> Result<(), ClusterError> {
        let with = |is_it: fn(Option<u16>) -> bool| {
            some_clients(self.sessions.key_clients().filter(|(_, version)| is_it(*version)).map(|(client, _)| client))
        };
        if let Some(old) = with(|version| version.is_some_and(|version| version < V20)) {
            return invalid(format!("these clients run a release without TLS: {old}; upgrade and remount them first"));
        }
        match with(|version| version.is_none()) {
            Some(unheard) => invalid(format!("the release of {unheard} is not known yet: try again in 30 s")),
            None => Ok(()),
        }
    }
}

/// Describes a change for the event log.
pub(crate) fn describe(change: &AccessChange) -> String {
    match change {
        AccessChange::CreateCredential { name, role, filesystems, .. } => {
            let exported = filesystems.iter().map(|fs| format!(", and exported filesystem '{fs}' to it"));
            format!("created {} credential '{name}'{}", role.word(), exported.collect::<String>())
        }
        AccessChange::RevokeCredential { name } => format!("revoked credential '{name}'"),
        AccessChange::AddRule { fs, credential, rule, .. } => {
            let whom = credential.as_ref().map_or("all credentials".into(), |name| format!("credential '{name}'"));
            let from = rule.network.map(|network| format!(" from {network}")).unwrap_or_default();
            format!("exported filesystem '{fs}' to {whom}{from}{}", if rule.read_only { ", read-only" } else { "" })
        }
        AccessChange::RemoveRule { fs, id } => format!("removed export rule {id} of filesystem '{fs}'"),
        AccessChange::SetMode { mode: AuthMode::Open, .. } => "allowed connections without TLS".into(),
        AccessChange::SetMode { mode: AuthMode::Enforce { rdma_plain }, .. } => {
            format!("required TLS on every connection{}", if *rdma_plain { ", except RDMA links" } else { "" })
        }
    }
}

#[cfg(test)]
#[path = "access_tests.rs"]
mod tests;
