//! The organizations, credentials, export rules and keys, from which the hosts get their [`AccessPolicy`].
//!
//! Every change raises the map's epoch, which makes the hosts fetch the policy.

pub(crate) mod dedup;
mod keys;
mod organizations;
mod recovery;
mod rights;
mod rules;
pub(crate) mod s3;
mod text;

use std::collections::BTreeMap;

use forebay_env::{Batch, Kv, KvError};
use forebay_types::{FsId, TierId};
use forebay_wire::access::{
    AccessChange, AccessPolicy, AuthMode, Credential, CredentialRole, ExportRule, FsAccess, FsGroup, Organization,
    Ownership, PolicyVersion, PublicKey, ROOT, WrappedKey,
};
use forebay_wire::cluster::{ClusterError, ClusterReply};
use forebay_wire::level::Level;
use forebay_wire::meta::dedup::DedupMode;
use serde::{Deserialize, Serialize};

pub(crate) use self::keys::USER_TIERS;
use self::keys::UserTierRecord;
pub(crate) use self::organizations::{GROUPS, ORGANIZATIONS};
pub use self::recovery::{LOST_KEY, SUSPENDED, SUSPENDED_CREDENTIALS, SUSPENDED_S3_KEYS};
use self::rules::RuleList;
pub(crate) use self::text::describe;
use crate::cluster::Cluster;
use crate::form::check_name;
use crate::records::Table;

/// Credentials, by id.
pub(crate) const CREDENTIALS: Table<Credential> = Table::new("credential", b"c/access-credential/");
/// The tags, rules, owners and keys of filesystems, by id.
pub(crate) const EXPORTS: Table<Exports> = Table::new("export rules", b"c/access-exports/");
pub(crate) const STATE: Table<State> = Table::new("access settings", b"c/access-state");
/// The name of the tier through which a downloaded filesystem reads its upload.
pub const DOWNLOAD_TIER: &str = "download";
/// The starts of the client names of the administrator's commands.
const COMMANDS: [&str; 4] =
    ["forebay@", "forebay-status", "forebay-snapshot", forebay_wire::map::FsEntry::DELETING_CLIENT];

/// The record of a filesystem.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Exports {
    fs: FsId,
    read_set: Vec<u32>,
    rules: Vec<ExportRule>,
    ownership: Ownership,
    keys: Vec<WrappedKey>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub(crate) struct State {
    mode: AuthMode,
    last_rule: u32,
    /// The last id of an organization or a group.
    last_owner: u32,
    /// Whether no mount or stager has used a cluster key that `shared_keys` lacks. False after an upgrade.
    is_key_private: bool,
    shared_keys: Vec<String>,
}

/// In-memory copy of the records.
pub(crate) struct Access {
    credentials: BTreeMap<u32, Credential>,
    exports: BTreeMap<FsId, Exports>,
    organizations: BTreeMap<u32, Organization>,
    groups: BTreeMap<u32, FsGroup>,
    user_tiers: BTreeMap<TierId, UserTierRecord>,
    s3: s3::S3Records,
    dedup: BTreeMap<FsId, DedupMode>,
    state: State,
}

fn invalid<T>(reason: String) -> Result<T, ClusterError> {
    Err(ClusterError::Invalid { reason })
}

/// Adds the record of a cluster that starts at level 3 or later.
pub(crate) fn put_first_state(level: Level, stores: &mut Batch) {
    // Below level 5, hosts of the previous release must write the same record.
    let mode = if level >= Level::FIVE { AuthMode::CLOSED } else { AuthMode::Open };
    STATE.put(stores, b"", &State { mode, is_key_private: true, ..State::default() });
}

impl Access {
    pub fn load(kv: &dyn Kv) -> Result<Self, KvError> {
        Ok(Self {
            credentials: CREDENTIALS.load(kv, |_| Some(()))?.into_iter().map(|((), it)| (it.id, it)).collect(),
            exports: EXPORTS.load(kv, |_| Some(()))?.into_iter().map(|((), it)| (it.fs, it)).collect(),
            organizations: ORGANIZATIONS.load(kv, |_| Some(()))?.into_iter().map(|((), it)| (it.id, it)).collect(),
            groups: GROUPS.load(kv, |_| Some(()))?.into_iter().map(|((), it)| (it.id, it)).collect(),
            user_tiers: USER_TIERS.load(kv, |_| Some(()))?.into_iter().map(|((), it)| (it.tier.id, it)).collect(),
            s3: s3::S3Records::load(kv)?,
            dedup: dedup::DEDUP_MODES.load(kv, |_| Some(()))?.into_iter().map(|((), it)| it).collect(),
            state: STATE.get(kv, b"")?.map(|(state, _)| state).unwrap_or_default(),
        })
    }

    /// A filesystem without a record is older than the tags, and so has untagged stripes too.
    fn exports_of(&self, fs: FsId) -> Exports {
        let (rules, ownership, keys) = Default::default();
        self.exports.get(&fs).cloned().unwrap_or_else(|| Exports {
            fs,
            read_set: vec![fs.0, 0],
            rules,
            ownership,
            keys,
        })
    }

    pub fn ownership(&self, fs: FsId) -> Ownership {
        self.exports.get(&fs).map(|exports| exports.ownership).unwrap_or_default()
    }

    pub fn is_encrypted(&self, fs: FsId) -> bool {
        self.exports.get(&fs).is_some_and(|exports| !exports.keys.is_empty())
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
        self.s3.remove_buckets_of(fs, stores);
        self.set_dedup(fs, DedupMode::Off, stores);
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

    /// Ends the clear text that was the default below level 5.
    pub fn close_network(&mut self, stores: &mut Batch) {
        if self.state.mode == AuthMode::Open {
            self.state.mode = AuthMode::CLOSED;
            STATE.put(stores, b"", &self.state);
        }
    }

    fn named(&self, name: &str) -> Result<&Credential, ClusterError> {
        let found =
            self.credentials.values().find(|known| known.name == name && matches!(known.revoked_s, None | SUSPENDED));
        found.ok_or_else(|| ClusterError::NotFound { what: "valid credential".into(), name: name.into() })
    }
}

impl Cluster {
    /// Writes the record of a new filesystem. A clone has the stripes, owner, keys and deduplication of its source.
    pub(crate) fn tag_filesystem(&mut self, fs: FsId, source: Option<FsId>, stores: &mut Batch) {
        let mode = source.map(|source| self.access.dedup(source)).unwrap_or_default();
        self.access.set_dedup(fs, mode, stores);
        let source = source.map(|source| self.access.exports_of(source));
        // The source's own rules may narrow those of its group.
        let has_group_rules = |it: &&Exports| {
            it.ownership.group.and_then(|id| self.access.groups.get(&id)).is_some_and(|group| !group.rules.is_empty())
        };
        let rules = source.as_ref().filter(has_group_rules).map(|it| it.rules.clone()).unwrap_or_default();
        let (mut read_set, ownership, keys) = source.map(|it| (it.read_set, it.ownership, it.keys)).unwrap_or_default();
        read_set.insert(0, fs.0);
        self.access.put_exports(Exports { fs, read_set, rules, ownership, keys }, stores);
    }

    /// Returns the policy, unless it has the version `known`.
    pub(crate) fn access_policy(&self, known: Option<PolicyVersion>) -> Option<Box<AccessPolicy>> {
        let version = Some((self.map.epoch, self.snapshots.next_id()));
        if version == known {
            return None;
        }
        let filesystems = self.map.filesystems.iter().map(|entry| {
            let Exports { fs: id, read_set, rules, ownership, keys } = self.access.exports_of(entry.id);
            // An upload's store was never attached for the organization, and may hold the data of others.
            let is_usable = |name: &str| ownership.organization == ROOT || name != DOWNLOAD_TIER;
            let tiers = self
                .map
                .tiers
                .iter()
                .filter(|tier| tier.fs == id && is_usable(&tier.name))
                .map(|tier| tier.id)
                .collect();
            let dedup = self.access.dedup(id);
            FsAccess { id, name: entry.given_name().into(), read_set, tiers, rules, ownership, keys, dedup }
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
            organizations: self.access.organizations.values().cloned().collect(),
            groups: self.access.groups.values().cloned().collect(),
            user_tiers: self.access.user_tiers.values().filter_map(UserTierRecord::in_use).collect(),
        }))
    }

    /// Makes a change for a caller of the organization `own`.
    pub(crate) fn change_access(
        &mut self,
        change: AccessChange,
        own: u32,
        stores: &mut Batch,
    ) -> Result<ClusterReply, ClusterError> {
        let writes = stores.writes.len();
        let id = match change {
            AccessChange::CreateCredential { name, role, public_key, filesystems, organization } => {
                let organization = self.organization_of_credential(organization.as_deref(), &filesystems, own)?;
                self.create_credential((name, role, public_key), organization, &filesystems, stores)?
            }
            AccessChange::RevokeCredential { name } => self.revoke_credential(self.access.named(&name)?.id, stores),
            AccessChange::AddRule { owner, credential, before, rule } => {
                self.add_rule(&owner, credential.as_deref(), before, rule, stores)?
            }
            AccessChange::RemoveRule { owner, id } => self.remove_rule(&owner, id, stores).map(|()| id)?,
            AccessChange::SetMode { mode, keys } => {
                self.set_mode(mode, keys, stores);
                0
            }
            AccessChange::SetOrganization { name, capacity_bytes, is_new } => {
                self.access.set_organization(name, capacity_bytes, is_new, stores)?
            }
            AccessChange::DeleteOrganization { name } => self.delete_organization(&name, stores)?,
            AccessChange::CreateGroup { name, organization, defaults } => {
                let organization = self.access.organization_or(organization.as_deref(), own)?;
                self.access.create_group(name, organization, defaults, stores)?
            }
            AccessChange::UpdateGroup { name, defaults } => {
                self.access.put_group(FsGroup { defaults, ..self.access.group(&name)?.clone() }, stores)
            }
            AccessChange::DeleteGroup { name } => self.delete_group(&name, stores)?,
            AccessChange::SetCapacity { fs, capacity_bytes } => {
                self.set_capacity(&fs, capacity_bytes, stores).map(|()| 0)?
            }
            AccessChange::Rewrap { fs, keys } => self.rewrap(&fs, keys, stores).map(|()| 0)?,
            AccessChange::AddKey { fs, key } => self.access.add_key(fs, key, stores).map(|()| 0)?,
            AccessChange::SetUserKeys { tier, uid, prefix, keys } => {
                self.set_user_keys(tier, (uid, prefix), keys, stores)?.0
            }
            AccessChange::SetDedup { fs, mode } => {
                let fs = self.filesystem(&fs)?;
                self.access.set_dedup(fs, mode, stores);
                0
            }
            AccessChange::S3(change) => self.change_s3(&change, own, stores).map(|()| 0)?,
        };
        if stores.writes.len() > writes {
            self.store_map(stores);
        }
        Ok(ClusterReply::AccessChanged { id, epoch: self.map.epoch })
    }

    fn create_credential(
        &mut self,
        (name, role, public_key): (String, CredentialRole, PublicKey),
        organization: u32,
        filesystems: &[String],
        stores: &mut Batch,
    ) -> Result<u32, ClusterError> {
        check_name("credential", &name)?;
        if role == CredentialRole::OrgAdmin && organization == ROOT {
            return invalid("an org-admin credential needs an organization other than root: give --org".into());
        }
        if let Ok(known) = self.access.named(&name).cloned() {
            if (known.revoked_s, known.public_key, known.organization) == (SUSPENDED, public_key, organization) {
                self.access.put_credential(Credential { revoked_s: None, ..known }, stores);
                return Ok(known.id);
            }
            return Err(ClusterError::Exists { what: "credential".into(), name });
        }
        if self.access.credentials.values().any(|known| known.public_key == public_key) {
            return invalid("another credential has this key: generate a new one".into());
        }
        let mut lists = Vec::new();
        for name in filesystems {
            let list = RuleList::Filesystem(self.filesystem(name)?);
            self.access.need_same_organization(list, &format!("filesystem '{name}'"), organization)?;
            lists.extend((!lists.contains(&list)).then_some(list));
        }
        self.access.need_room(&lists, organization, 0)?;
        let id = self.access.credentials.last_key_value().map_or(1, |(last, _)| last + 1);
        let (created_s, revoked_s) = (self.events.time_s, None);
        self.access
            .put_credential(Credential { id, name, role, organization, public_key, created_s, revoked_s }, stores);
        for list in lists {
            self.access.insert_rule(list, None, ExportRule { credential: Some(id), ..ExportRule::default() }, stores);
        }
        Ok(id)
    }

    fn revoke_credential(&mut self, id: u32, stores: &mut Batch) -> u32 {
        let revoked = Credential { revoked_s: Some(self.events.time_s.max(1)), ..self.access.credentials[&id].clone() };
        self.access.remove_rules_of(id, stores);
        self.access.put_credential(revoked, stores);
        self.sessions.close_all_of_credential(id, stores);
        id
    }

    /// `Enforce` also ends a move to credentials, whatever the mode was: it records the keys that nodes have had.
    fn set_mode(&mut self, mode: AuthMode, keys: Vec<String>, stores: &mut Batch) {
        let mut state = State { mode, ..self.access.state.clone() };
        if mode != AuthMode::Open && !std::mem::replace(&mut state.is_key_private, true) {
            state.shared_keys = keys;
        }
        if state != self.access.state {
            STATE.put(stores, b"", &state);
            self.access.state = state;
        }
    }
}

#[cfg(test)]
#[path = "access_tests.rs"]
mod tests;
