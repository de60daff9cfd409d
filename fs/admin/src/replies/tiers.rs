//! Replies about cold tiers, and about data that moves to and from them.

use std::collections::BTreeMap;

use forebay_wire::store::StoreReport;
use forebay_wire::tier::LeftOut;
use schemars::JsonSchema;
use serde::Serialize;

/// The result of an import, export, recall or eviction.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Moved {
    /// Files that it covers.
    pub files: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Bytes that had to be copied.
    pub moved_bytes: u64,
    /// What an import or export has left out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub left_out: Option<Vec<LeftOut>>,
    /// The files that a user's recall or eviction has left alone, because they belong to others.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub others_files: Option<u64>,
}

/// The result of a collection of evicted objects.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Collected {
    /// Whether it has only counted.
    pub dry_run: bool,
    /// Objects that no file references.
    pub deleted_objects: u64,
    /// Their bytes.
    pub deleted_bytes: u64,
    /// The other objects.
    pub kept_objects: u64,
    /// Their bytes.
    pub kept_bytes: u64,
    /// Objects whose live data was first copied into new ones.
    pub compacted_objects: u64,
    /// That data.
    pub copied_bytes: u64,
}

/// A tier that the hosts have tried.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct TriedTier {
    /// Its id.
    pub id: u32,
    /// Its name.
    pub name: String,
    /// Its root.
    pub url: String,
    /// Whether each endpoint responds.
    pub endpoints: BTreeMap<String, Trial>,
    /// Whether each feature of the store works.
    pub supports: BTreeMap<String, Trial>,
    /// For a new tier: a warning if it has no access rules.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<Option<String>>,
    /// The results in the order in which the hosts tried them.
    #[serde(skip)]
    pub report: StoreReport,
}

/// The result of one trial.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Trial {
    /// Whether it has succeeded.
    pub ok: bool,
    /// Why not.
    pub problem: Option<String>,
}

/// The data that is only in one tier.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct TierUsage {
    /// The tier's id.
    pub id: u32,
    /// Its name; null if it is detached.
    pub name: Option<String>,
    /// Files with such data.
    pub files: u64,
    /// Its bytes.
    pub bytes: u64,
    /// The bytes that nothing references in evicted objects that are still needed.
    pub dead_bytes: u64,
    /// The key of one of the objects.
    pub example_key: Option<String>,
}

/// A tiering policy.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Policy {
    /// The tier that takes evictions; null if there is none, or it is detached.
    pub tier: Option<String>,
    /// How long a file may go unused.
    pub move_after_s: Option<u64>,
    /// How long an unused file stays on the hot drives, before it moves to the warm ones.
    pub warm_after_s: Option<u64>,
    /// Smaller files stay hot.
    pub min_size_bytes: u64,
    /// The fullness at which the coldest files are evicted.
    pub high_percent: Option<u8>,
    /// The fullness at which that ends.
    pub low_percent: Option<u8>,
    /// The directories that it covers; empty for all.
    pub paths: Vec<String>,
    /// Its last pass.
    pub last_pass: Option<PolicyPass>,
}

/// A pass of a tiering policy.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct PolicyPass {
    /// When it ended, in seconds since 1970.
    pub time_s: i64,
    /// Files evicted.
    pub files: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Files moved to the warm drives.
    pub warm_files: u64,
    /// Their stored bytes.
    pub warm_bytes: u64,
    /// Why it has left files hot.
    pub error: Option<String>,
}

/// An uploaded snapshot.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Upload {
    /// What names it for a download.
    pub locator: String,
    /// Its files.
    pub files: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Bytes that had to be sent.
    pub uploaded_bytes: u64,
}

/// A filesystem that was created from an upload.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Download {
    /// Its id.
    pub id: u32,
    /// Its name.
    pub name: String,
    /// The upload.
    pub locator: String,
    /// Its files.
    pub files: u64,
    /// Their bytes.
    pub bytes: u64,
    /// A warning if its tier has no access rules.
    pub warning: Option<String>,
}
