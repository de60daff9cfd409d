//! Organizations, which own filesystems and credentials, and the groups of their filesystems.

use forebay_types::Compression;
use serde::{Deserialize, Serialize};

use super::{ExportRule, WrappedKey};

/// The organization of everything that belongs to no other. It has no capacity and no administrator of its own.
pub const ROOT: u32 = 0;
/// The name of [`ROOT`].
pub const ROOT_NAME: &str = "root";

/// An organization.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Organization {
    /// From 1, and never reused.
    pub id: u32,
    pub name: String,
    /// The limit on the sum of its filesystems' capacities.
    pub capacity_bytes: u64,
}

/// What the new filesystems of a group get.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct GroupDefaults {
    /// Their compression, unless they name another.
    pub compression: Compression,
    /// Whether they must be encrypted.
    pub encrypt: bool,
    /// The age at which files are evicted, in the policy that a filesystem gets with its first tier.
    pub move_after_s: Option<u64>,
}

/// Filesystems of one organization that share export rules and defaults.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct FsGroup {
    /// From 1, and never reused.
    pub id: u32,
    /// Unique in the cluster.
    pub name: String,
    pub organization: u32,
    /// What its new filesystems get.
    pub defaults: GroupDefaults,
    /// They apply to each of its filesystems, after that one's own.
    pub rules: Vec<ExportRule>,
}

/// Whom a filesystem belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct Ownership {
    pub organization: u32,
    pub group: Option<u32>,
    /// Its share of the organization's capacity. `None` in [`ROOT`], where only its quota has a capacity.
    pub capacity_bytes: Option<u64>,
}

/// A filesystem to create.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct NewFilesystem {
    pub name: String,
    /// Its organization; `None` for that of its group, or else of the caller.
    pub organization: Option<String>,
    pub group: Option<String>,
    /// Its compression; `None` for that of its group.
    pub compression: Option<Compression>,
    /// Required outside [`ROOT`]. Inside, the caller sets it afterwards.
    pub capacity_bytes: Option<u64>,
    /// Whether to encrypt it, also if its group does not require that.
    pub encrypt: bool,
    /// Its data key. The host that receives the request fills it in.
    pub key: Option<WrappedKey>,
}
