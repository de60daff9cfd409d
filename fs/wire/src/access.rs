//! Organizations, credentials and export rules: who may use which filesystem without the cluster key.
//!
//! The cluster group stores them. Each host keeps a copy, the [`AccessPolicy`], and checks every request of a credential
//! against it. `docs/internals/access.md` has the design.

mod keys;
mod network;
mod organization;
mod s3;
mod user_tier;

use forebay_types::{Cred, Epoch, Errno, FsId, TierId};
use serde::{Deserialize, Serialize};

pub use self::keys::{DataKeys, WrappedKey};
pub use self::network::Network;
pub use self::organization::{FsGroup, GroupDefaults, NewFilesystem, Organization, Ownership, ROOT, ROOT_NAME};
pub use self::s3::{
    Bucket, BucketModes, OwnS3Keys, S3Catalog, S3Change, S3Key, check_bucket_name, check_scope, split_scope,
};
pub use self::user_tier::{UserKeys, UserTier, site_tier, user_tier_id};
use crate::meta::dedup::DedupMode;

/// The highest id of a credential. A session id has room for 24 bits.
pub const MAX_CREDENTIAL_ID: u32 = (1 << 24) - 1;
/// The user and the group that root becomes under [`ExportRule::root_squash`].
pub const NOBODY: u32 = 65534;

/// An Ed25519 public key.
pub type PublicKey = [u8; 32];

/// What the holder of a credential may do in the filesystems that are exported to it.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum CredentialRole {
    /// Mount them.
    Node,
    /// Also set quotas and holds, record events, and move data between them and their tiers.
    Stager,
    /// Mount them to serve them over another protocol, and fetch the secrets of its organization's S3 keys.
    Gateway,
    /// Use and administer all filesystems, groups and credentials of its organization. It needs no rule.
    OrgAdmin,
}

impl CredentialRole {
    /// All roles.
    pub const ALL: [Self; 4] = [Self::Node, Self::Stager, Self::Gateway, Self::OrgAdmin];

    /// Its name on the command line.
    pub fn word(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Stager => "stager",
            Self::Gateway => "gateway",
            Self::OrgAdmin => "org-admin",
        }
    }
}

/// The public half of a credential.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Credential {
    /// From 1, and never reused.
    pub id: u32,
    /// Unique among the credentials that are not revoked.
    pub name: String,
    pub role: CredentialRole,
    /// The organization to whose filesystems it is confined.
    pub organization: u32,
    /// The key that its holder proves in the TLS handshake.
    pub public_key: PublicKey,
    /// When it was created, in seconds since 1970.
    pub created_s: i64,
    /// When it was revoked.
    pub revoked_s: Option<i64>,
}

/// Lets credentials use a filesystem. Hosts enforce the first three conditions, and the mount the others.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct ExportRule {
    /// From 1, unique in the cluster, and never reused.
    pub id: u32,
    /// The credential that it is for; `None` for all.
    pub credential: Option<u32>,
    /// The addresses that it is for; `None` for all.
    pub network: Option<Network>,
    /// Whether changes are refused.
    pub read_only: bool,
    /// The absolute path of the directory at or below which the filesystem may be mounted; `None` for its root.
    pub path: Option<String>,
    /// The users who may use the mount. If this and `groups` are empty, all may.
    pub users: Vec<u32>,
    /// The groups whose members may use it.
    pub groups: Vec<u32>,
    /// Whether user 0 and group 0 become [`NOBODY`].
    pub root_squash: bool,
}

impl ExportRule {
    /// Whether the rule lets a node mount this subdirectory, or the root.
    pub fn allows_source(&self, subdirectory: Option<&str>) -> bool {
        let Some(path) = &self.path else { return true };
        fn names(path: &str) -> Vec<&str> {
            path.split('/').filter(|name| !matches!(*name, "" | ".")).collect()
        }
        let source = names(subdirectory.unwrap_or_default());
        source.starts_with(&names(path)) && !source.contains(&"..")
    }

    /// Whether the rule admits a user.
    pub fn lists(&self, cred: &Cred) -> bool {
        (self.users.is_empty() && self.groups.is_empty())
            || self.users.contains(&cred.uid)
            || self.groups.iter().any(|group| cred.in_group(*group))
    }
}

/// What may cross the network in clear text. Everything but chunks always uses TLS.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub enum AuthMode {
    /// The network is trusted with chunks, over TCP and RDMA. Below level 5 this is the default instead of an
    /// administrator's declaration, and hosts of the previous release then encrypt nothing for the cluster key.
    #[default]
    Open,
    /// Every connection is encrypted.
    Enforce {
        /// Whether RDMA links are clear.
        rdma_plain: bool,
    },
}

impl AuthMode {
    /// Nothing is clear. A cluster starts with this, and has it after an upgrade from [`Self::Open`].
    pub const CLOSED: Self = Self::Enforce { rdma_plain: false };
}

/// What decides the access to one filesystem.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct FsAccess {
    pub id: FsId,
    pub name: String,
    /// The [tags](forebay_types::StripeId::tag) that its stripes can have.
    pub read_set: Vec<u32>,
    pub tiers: Vec<TierId>,
    /// The first rule that matches decides. Those of its group follow these.
    pub rules: Vec<ExportRule>,
    /// Whom it belongs to.
    pub ownership: Ownership,
    /// Empty unless it is encrypted. Its own key comes first, and then that of an upload which it reads.
    pub keys: Vec<WrappedKey>,
    /// Which of its writes share equal blocks.
    pub dedup: DedupMode,
}

/// What has a list of export rules, by name.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum RuleOwner {
    /// A filesystem.
    Filesystem(String),
    /// A filesystem group.
    Group(String),
}

impl std::fmt::Display for RuleOwner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Filesystem(name) => write!(f, "filesystem '{name}'"),
            Self::Group(name) => write!(f, "group '{name}'"),
        }
    }
}

/// Differs for any two policies of a cluster: the map's epoch, and the id of the next snapshot.
pub type PolicyVersion = (Epoch, FsId);

/// Everything that a host needs to decide on a credential's request.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct AccessPolicy {
    /// `None` until the host has fetched a policy.
    pub version: Option<PolicyVersion>,
    /// What may cross the network in clear text.
    pub mode: AuthMode,
    /// In order of id, revoked ones included.
    pub credentials: Vec<Credential>,
    /// In order of id.
    pub filesystems: Vec<FsAccess>,
    /// Each snapshot and its filesystem, in order of snapshot.
    pub snapshots: Vec<(FsId, FsId)>,
    /// The fingerprints of the cluster keys that compute nodes have had.
    pub shared_keys: Vec<String>,
    /// All but [`ROOT`].
    pub organizations: Vec<Organization>,
    pub groups: Vec<FsGroup>,
    /// The places for which users have given their own keys.
    pub user_tiers: Vec<UserTier>,
}

impl AccessPolicy {
    /// The epoch of the map that it belongs to.
    pub fn epoch(&self) -> Epoch {
        self.version.map(|(epoch, _)| epoch).unwrap_or_default()
    }

    /// Finds a credential.
    pub fn credential(&self, id: u32) -> Option<&Credential> {
        self.credentials.binary_search_by_key(&id, |known| known.id).ok().map(|at| &self.credentials[at])
    }

    /// Finds a filesystem.
    pub fn filesystem(&self, id: FsId) -> Option<&FsAccess> {
        self.filesystems.binary_search_by_key(&id, |known| known.id).ok().map(|at| &self.filesystems[at])
    }

    /// Finds a filesystem by its name.
    pub fn filesystem_named(&self, name: &str) -> Option<&FsAccess> {
        self.filesystems.iter().find(|fs| fs.name == name)
    }

    /// The group of a filesystem, if it is in one.
    pub fn group_of(&self, fs: &FsAccess) -> Option<&FsGroup> {
        fs.ownership.group.and_then(|id| self.groups.iter().find(|group| group.id == id))
    }

    /// A filesystem's rules, and then those of its group.
    pub fn rules_of<'a>(&'a self, fs: &'a FsAccess) -> impl Iterator<Item = &'a ExportRule> {
        let of_group = std::iter::once(fs).filter_map(|fs| self.group_of(fs)).flat_map(|group| &group.rules);
        fs.rules.iter().chain(of_group)
    }

    /// The name of an organization.
    pub fn organization_name(&self, id: u32) -> &str {
        self.organizations.iter().find(|known| known.id == id).map_or(ROOT_NAME, |found| &found.name)
    }

    /// The filesystem of a snapshot. Any other id is returned as it is.
    pub fn live_filesystem(&self, id: FsId) -> FsId {
        self.snapshots.binary_search_by_key(&id, |(snapshot, _)| *snapshot).map_or(id, |at| self.snapshots[at].1)
    }
}

/// What a mount must enforce.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct MountRule {
    /// The role that its credential has in this filesystem.
    pub role: CredentialRole,
    /// The rule that matches its credential and address.
    pub rule: ExportRule,
}

/// Why a host refuses a credential's request.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, thiserror::Error)]
#[error("{reason}")]
pub struct Denial {
    /// What an application sees.
    pub errno: Errno,
    /// The rule or role that refuses it, and who can change that.
    pub reason: String,
}

/// An administrator's change of the policy.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum AccessChange {
    /// Register a credential.
    CreateCredential {
        name: String,
        role: CredentialRole,
        public_key: PublicKey,
        /// Filesystems that get a rule which gives it full access.
        filesystems: Vec<String>,
        /// Its organization; `None` for that of the caller, or else of the first filesystem.
        organization: Option<String>,
    },
    /// Revoke a credential, end its sessions and remove its rules.
    RevokeCredential { name: String },
    /// Add a rule.
    AddRule {
        /// Whose rule it is.
        owner: RuleOwner,
        /// The name of the credential that it is for.
        credential: Option<String>,
        /// The rule in front of which it goes; `None` appends it.
        before: Option<u32>,
        /// The rule. The cluster group fills in its `id` and `credential`.
        rule: ExportRule,
    },
    /// Remove a rule.
    RemoveRule {
        /// Whose rule it is.
        owner: RuleOwner,
        /// The rule.
        id: u32,
    },
    /// Require TLS, or stop requiring it.
    SetMode {
        /// The new mode.
        mode: AuthMode,
        /// The fingerprints of the present cluster keys.
        keys: Vec<String>,
    },
    /// Create an organization, or change its capacity.
    SetOrganization {
        name: String,
        /// The limit on the sum of its filesystems' capacities.
        capacity_bytes: u64,
        /// Whether to create it.
        is_new: bool,
    },
    /// Delete an organization that has no filesystem, with its groups, and revoke its credentials.
    DeleteOrganization { name: String },
    /// Create a filesystem group.
    CreateGroup {
        name: String,
        /// Its organization; `None` for that of the caller.
        organization: Option<String>,
        /// What its new filesystems get.
        defaults: GroupDefaults,
    },
    /// Replace the defaults of a group.
    UpdateGroup {
        name: String,
        /// What its new filesystems get.
        defaults: GroupDefaults,
    },
    /// Delete a group that has no filesystem.
    DeleteGroup { name: String },
    /// Change the capacity of a filesystem outside [`ROOT`]. The leader of shard 0 then makes it the filesystem's quota.
    SetCapacity {
        /// The filesystem's name.
        fs: String,
        /// The limit on its hot data.
        capacity_bytes: u64,
    },
    /// Wrap a filesystem's keys with the current master key.
    Rewrap {
        /// The filesystem's name.
        fs: String,
        /// The same keys in their new wrapping. The host that receives the request fills them in.
        keys: Vec<WrappedKey>,
    },
    /// Let an encrypted filesystem read the objects of an upload. Idempotent.
    AddKey {
        fs: FsId,
        /// The key in the upload's manifest.
        key: WrappedKey,
    },
    /// Set or remove a user's own keys for a place in an S3 tier.
    SetUserKeys {
        /// The attached tier.
        tier: TierId,
        uid: u32,
        /// The place, below the tier's root and without a slash at either end.
        prefix: String,
        /// The keys; `None` removes them.
        keys: Option<UserKeys>,
    },
    /// Change the buckets or the keys of the S3 gateway.
    S3(Box<S3Change>),
    /// Change which of a filesystem's future writes share equal blocks.
    SetDedup {
        /// The filesystem's name.
        fs: String,
        /// The new setting.
        mode: DedupMode,
    },
}

#[cfg(test)]
#[path = "access_tests.rs"]
mod tests;
