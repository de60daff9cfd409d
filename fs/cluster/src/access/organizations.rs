//! Organizations, their capacities and their filesystem groups.
//!
//! Each filesystem outside root has a capacity in its record. Requests are handled one at a time, so checking the sum
//! before each change keeps it within the organization's. In root a quota is the capacity. The record has it only from
//! the creation until that quota is set, so that the hosts finish what an interrupted command has begun.

use forebay_env::Batch;
use forebay_types::FsId;
use forebay_types::size::print_size;
use forebay_wire::access::{FsGroup, GroupDefaults, NewFilesystem, Organization, Ownership, ROOT, ROOT_NAME};
use forebay_wire::cluster::{ClusterError, ClusterReply};
use forebay_wire::map::FsEntry;

use super::{Access, Exports, STATE, invalid};
use crate::cluster::Cluster;
use crate::events::event_text::filesystem_name;
use crate::filesystems::some_clients;
use crate::form::check_name;
use crate::records::Table;

/// Organizations, by id.
pub(crate) const ORGANIZATIONS: Table<Organization> = Table::new("organization", b"c/access-organization/");
/// Filesystem groups, by id.
pub(crate) const GROUPS: Table<FsGroup> = Table::new("filesystem group", b"c/access-group/");
/// The most filesystems of an organization other than root.
const FILESYSTEMS_PER_ORGANIZATION: usize = 256;

impl Access {
    fn organization(&self, name: &str) -> Result<&Organization, ClusterError> {
        if name == ROOT_NAME {
            return invalid("the organization 'root' always exists and has no capacity: name another".into());
        }
        let found = self.organizations.values().find(|known| known.name == name);
        found.ok_or_else(|| ClusterError::NotFound { what: "organization".into(), name: name.into() })
    }

    /// The id of the named organization, or else `default`.
    pub(super) fn organization_or(&self, name: Option<&str>, default: u32) -> Result<u32, ClusterError> {
        match name {
            None => Ok(default),
            Some(ROOT_NAME) => Ok(ROOT),
            Some(name) => self.organization(name).map(|found| found.id),
        }
    }

    pub(super) fn group(&self, name: &str) -> Result<&FsGroup, ClusterError> {
        let found = self.groups.values().find(|known| known.name == name);
        found.ok_or_else(|| ClusterError::NotFound { what: "filesystem group".into(), name: name.into() })
    }

    fn next_owner_id(&mut self, stores: &mut Batch) -> u32 {
        self.state.last_owner += 1;
        STATE.put(stores, b"", &self.state);
        self.state.last_owner
    }

    fn filesystems_of(&self, organization: u32) -> impl Iterator<Item = &Exports> {
        self.exports.values().filter(move |exports| exports.ownership.organization == organization)
    }

    /// The sum of the capacities of an organization's filesystems, without that of `except`.
    fn allocated_bytes(&self, organization: u32, except: Option<FsId>) -> u64 {
        let counted = self.filesystems_of(organization).filter(|exports| Some(exports.fs) != except);
        counted.filter_map(|exports| exports.ownership.capacity_bytes).fold(0, u64::saturating_add)
    }

    /// Fails unless the organization has room for a filesystem with this ownership: a new one, or `resized`.
    pub fn need_capacity(&self, wanted: Ownership, resized: Option<FsId>) -> Result<(), ClusterError> {
        let Some(Organization { id, name, capacity_bytes }) = self.organizations.get(&wanted.organization) else {
            return Ok(());
        };
        let Some(wanted_bytes) = wanted.capacity_bytes.filter(|bytes| *bytes > 0) else {
            return invalid(format!("each filesystem of organization '{name}' needs a capacity: give --capacity"));
        };
        if resized.is_none() && self.filesystems_of(*id).count() >= FILESYSTEMS_PER_ORGANIZATION {
            let most = FILESYSTEMS_PER_ORGANIZATION;
            return invalid(format!("organization '{name}' has the maximum of {most} filesystems: delete one first"));
        }
        let left_bytes = capacity_bytes.saturating_sub(self.allocated_bytes(*id, resized));
        if wanted_bytes > left_bytes {
            return invalid(format!(
                "organization '{name}' has {} of its {} left, and the filesystem needs {}: shrink or delete another \
                 one, or have the cluster's administrator run 'forebay org update {name} --capacity'",
                print_size(left_bytes),
                print_size(*capacity_bytes),
                print_size(wanted_bytes)
            ));
        }
        Ok(())
    }

    pub(super) fn set_organization(
        &mut self,
        name: String,
        capacity_bytes: u64,
        is_new: bool,
        stores: &mut Batch,
    ) -> Result<u32, ClusterError> {
        check_name("organization", &name)?;
        let id = match self.organization(&name) {
            Ok(_) if is_new => return Err(ClusterError::Exists { what: "organization".into(), name }),
            Err(ClusterError::NotFound { .. }) if is_new => self.next_owner_id(stores),
            found => found?.id,
        };
        let allocated_bytes = self.allocated_bytes(id, None);
        if capacity_bytes < allocated_bytes {
            let allocated = print_size(allocated_bytes);
            return invalid(format!("the filesystems of organization '{name}' have {allocated}: shrink them first"));
        }
        let organization = Organization { id, name, capacity_bytes };
        ORGANIZATIONS.put(stores, &id.to_be_bytes(), &organization);
        self.organizations.insert(id, organization);
        Ok(id)
    }

    pub(super) fn put_group(&mut self, group: FsGroup, stores: &mut Batch) -> u32 {
        let id = group.id;
        GROUPS.put(stores, &id.to_be_bytes(), &group);
        self.groups.insert(id, group);
        id
    }

    fn remove_group(&mut self, id: u32, stores: &mut Batch) {
        GROUPS.delete(stores, &id.to_be_bytes());
        self.groups.remove(&id);
    }

    pub(super) fn create_group(
        &mut self,
        name: String,
        organization: u32,
        defaults: GroupDefaults,
        stores: &mut Batch,
    ) -> Result<u32, ClusterError> {
        check_name("filesystem group", &name)?;
        if self.group(&name).is_ok() {
            return Err(ClusterError::Exists { what: "filesystem group".into(), name });
        }
        self.need_room(&[], organization, 0)?;
        let id = self.next_owner_id(stores);
        Ok(self.put_group(FsGroup { id, name, organization, defaults, rules: Vec::new() }, stores))
    }

    /// The organization and the group of a filesystem that a caller of the organization `own` creates.
    pub(super) fn owner_of_new(&self, new: &NewFilesystem, own: u32) -> Result<(u32, Option<&FsGroup>), ClusterError> {
        let group = new.group.as_deref().map(|name| self.group(name)).transpose()?;
        let organization =
            self.organization_or(new.organization.as_deref(), group.map_or(own, |it| it.organization))?;
        match group {
            Some(FsGroup { name, organization: its, .. }) if *its != organization => {
                invalid(format!("group '{name}' is in another organization: leave out --org, or name another group"))
            }
            _ => Ok((organization, group)),
        }
    }
}

impl Cluster {
    /// Fails if a filesystem has an ownership for which `is_its` holds.
    fn need_no_filesystem(&self, name: String, is_its: impl Fn(Ownership) -> bool) -> Result<(), ClusterError> {
        let own = self.access.exports.values().filter(|exports| is_its(exports.ownership));
        match some_clients(own.map(|exports| filesystem_name(&self.map, exports.fs))) {
            Some(names) => Err(ClusterError::InUse { name, reason: format!("delete its filesystems first: {names}") }),
            None => Ok(()),
        }
    }

    pub(super) fn delete_organization(&mut self, name: &str, stores: &mut Batch) -> Result<u32, ClusterError> {
        let id = self.access.organization(name)?.id;
        self.need_no_filesystem(format!("organization '{name}'"), |it| it.organization == id)?;
        let valid = self
            .access
            .credentials
            .values()
            .filter(|it| it.organization == id && matches!(it.revoked_s, None | super::SUSPENDED));
        for credential in valid.map(|it| it.id).collect::<Vec<_>>() {
            self.revoke_credential(credential, stores);
        }
        for group in self.access.groups.values().filter(|it| it.organization == id).map(|it| it.id).collect::<Vec<_>>()
        {
            self.access.remove_group(group, stores);
        }
        self.access.s3.remove_keys_of(id, stores);
        ORGANIZATIONS.delete(stores, &id.to_be_bytes());
        self.access.organizations.remove(&id);
        Ok(id)
    }

    pub(super) fn delete_group(&mut self, name: &str, stores: &mut Batch) -> Result<u32, ClusterError> {
        let id = self.access.group(name)?.id;
        self.need_no_filesystem(format!("group '{name}'"), |it| it.group == Some(id))?;
        self.access.remove_group(id, stores);
        Ok(id)
    }

    pub(super) fn set_capacity(&mut self, name: &str, bytes: u64, stores: &mut Batch) -> Result<(), ClusterError> {
        let mut exports = self.access.exports_of(self.filesystem(name)?);
        if exports.ownership.organization == ROOT {
            if bytes == 0 {
                exports.ownership.capacity_bytes = None;
                self.access.put_exports(exports, stores);
                return Ok(());
            }
            return invalid(format!("filesystem '{name}' is in the organization root, where a quota is its capacity"));
        }
        let before = exports.ownership.capacity_bytes.replace(bytes).unwrap_or(0);
        self.access.need_capacity(exports.ownership, Some(exports.fs))?;
        if bytes < before {
            self.snapshots.note_capacity(exports.fs, before, stores);
        }
        self.access.put_exports(exports, stores);
        Ok(())
    }

    /// Creates a filesystem for a caller of the organization `own`.
    pub(crate) fn create_owned_fs(
        &mut self,
        new: NewFilesystem,
        own: u32,
        stores: &mut Batch,
    ) -> Result<ClusterReply, ClusterError> {
        let fs = self.new_filesystem_id(&new.name)?;
        let (organization, group) = self.access.owner_of_new(&new, own)?;
        let defaults = group.map(|group| group.defaults).unwrap_or_default();
        let ownership =
            Ownership { organization, group: group.map(|group| group.id), capacity_bytes: new.capacity_bytes };
        self.access.need_capacity(ownership, None)?;
        if (new.encrypt || defaults.encrypt) != new.key.is_some() {
            return invalid("the group's encryption setting has just changed: try again".into());
        }
        let compression = new.compression.unwrap_or(defaults.compression);
        self.map.filesystems.push(FsEntry { id: fs, name: new.name, compression });
        let keys = Vec::from_iter(new.key);
        self.access.put_exports(Exports { fs, read_set: vec![fs.0], rules: Vec::new(), ownership, keys }, stores);
        self.store_map(stores);
        Ok(ClusterReply::Filesystem { fs, epoch: self.map.epoch })
    }

    /// The organization of a credential that a caller of the organization `own` creates.
    pub(super) fn organization_of_credential(
        &self,
        named: Option<&str>,
        filesystems: &[String],
        own: u32,
    ) -> Result<u32, ClusterError> {
        let first = filesystems.first().filter(|_| own == ROOT).map(|name| self.filesystem(name)).transpose()?;
        self.access.organization_or(named, first.map_or(own, |fs| self.access.ownership(fs).organization))
    }
}
