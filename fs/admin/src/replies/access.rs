//! Organizations, groups, credentials and export rules.

use std::path::PathBuf;

use forebay_types::FsId;
use forebay_wire::access::AccessPolicy;
use schemars::JsonSchema;
use serde::Serialize;

use crate::status::{Filesystem, Tier};

/// A change of access, which each host must apply.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Applied{T}")]
pub struct Applied<T> {
    /// What has changed.
    #[serde(flatten)]
    pub change: T,
    /// The hosts that may not enforce it yet.
    pub unconfirmed_hosts: Vec<String>,
}

/// An organization.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Organization {
    /// Its name.
    pub name: String,
    /// The limit on `allocated_bytes`.
    pub capacity_bytes: u64,
    /// The sum of its filesystems' capacities.
    pub allocated_bytes: u64,
    /// Their hot data; absent if one of them is not measured.
    pub hot_bytes: Option<u64>,
    /// Its filesystems.
    pub filesystems: Vec<Filesystem>,
    /// Their cold tiers.
    pub tiers: Vec<Tier>,
}

/// An organization's new capacity.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct OrganizationCapacity {
    /// Its name.
    pub name: String,
    /// The limit on the sum of its filesystems' capacities.
    pub capacity_bytes: u64,
}

/// A filesystem group.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Group {
    /// Its name.
    pub name: String,
    /// Its organization.
    pub organization: String,
    /// The compression of its new filesystems.
    pub compression: String,
    /// Whether its new filesystems are encrypted.
    pub encrypt: bool,
    /// The age at which files are evicted, in the policy that a filesystem gets with its first tier.
    pub move_after_s: Option<u64>,
    /// Its filesystems.
    pub filesystems: Vec<String>,
}

/// Whom a filesystem belongs to, and whether it is encrypted. All are null for a caller who may not see that.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct Owner {
    /// Its organization.
    pub organization: Option<String>,
    /// Its group, if it is in one.
    pub group: Option<String>,
    /// Whether its data is encrypted at rest.
    pub encrypted: Option<bool>,
}

impl Owner {
    /// Looks a filesystem up.
    pub fn of(policy: &AccessPolicy, fs: FsId) -> Self {
        let Some(fs) = policy.filesystem(fs) else { return Self::default() };
        Self {
            organization: Some(policy.organization_name(fs.ownership.organization).into()),
            group: policy.group_of(fs).map(|group| group.name.clone()),
            encrypted: Some(!fs.keys.is_empty()),
        }
    }
}

/// A credential.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Credential {
    /// Its id.
    pub id: u32,
    /// Its name.
    pub name: String,
    /// Its role.
    pub role: String,
    /// Its organization.
    pub organization: String,
    /// When it was created, in seconds since 1970.
    pub created_s: i64,
    /// When it was revoked.
    pub revoked_s: Option<i64>,
    /// The filesystems that it has a rule for, or administers.
    pub filesystems: Vec<String>,
}

/// A new credential.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct NewCredential {
    /// Its id.
    pub id: u32,
    /// Its name.
    pub name: String,
    /// Its role.
    pub role: String,
    /// The file that was written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<PathBuf>,
    /// The contents of its file, if none was written. They are secret, and cannot be shown again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub contents: Option<String>,
}

/// An export rule.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Rule {
    /// Its number.
    pub rule: u32,
    /// The group that it comes from; null for a filesystem's own.
    pub group: Option<String>,
    /// The credential that it is for; null for all of the organization.
    pub credential: Option<String>,
    /// The addresses that it is for; null for all.
    pub address: Option<String>,
    /// Whether changes are refused.
    pub read_only: bool,
    /// The directory at or below which the filesystem may be mounted.
    pub path: Option<String>,
    /// The users who may use the mount. If this and `groups` are empty, all may.
    pub users: Vec<u32>,
    /// The groups whose members may use it.
    pub groups: Vec<u32>,
    /// Whether user 0 and group 0 become 65534.
    pub root_squash: bool,
    /// An earlier rule that matches all that this one does.
    pub hidden_by: Option<u32>,
}

/// A rule that was added or removed.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct ChangedRule {
    /// Its number.
    pub rule: u32,
    /// An earlier rule that matches all that a new one does.
    pub hidden_by: Option<u32>,
}

/// The filesystems whose keys were wrapped again.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Rewrapped {
    /// Their names.
    pub filesystems: Vec<String>,
    /// The hosts that are down or stalled, and whose metadata therefore still needs the old master key.
    pub missed_by: Vec<String>,
}
