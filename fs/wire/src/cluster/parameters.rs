//! The parameters with which an administrator forms a cluster, adds a host or attaches a tier.

use forebay_types::{Geometry, Uuid};
use serde::{Deserialize, Serialize};

/// A tier to attach.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct AttachTier {
    /// The filesystem's name.
    pub fs: String,
    /// The tier's name.
    pub name: String,
    /// URL of its root.
    pub url: String,
    /// For `s3`: the endpoint's URL.
    pub endpoint: String,
    /// For `s3`: the region.
    pub region: String,
    /// For `s3`: credentials.
    pub credentials: TierCredentials,
}

/// Credentials of an object store. `Debug` hides them.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct TierCredentials {
    /// Access key id.
    pub access_key: String,
    /// Secret access key.
    pub secret_key: String,
}

impl std::fmt::Debug for TierCredentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TierCredentials(hidden)")
    }
}

/// The parameters from which `forebay cluster create` builds a new cluster's first map.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Formation {
    /// The cluster's name.
    pub name: String,
    /// Its newly generated random id.
    pub cluster: Uuid,
    /// The erasure code.
    pub geometry: Geometry,
    /// Number of metadata shards.
    pub shards: u16,
    /// Hosts, in order.
    pub hosts: Vec<FormingHost>,
}

/// A founding or joining host.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct FormingHost {
    pub name: String,
    /// Where it listens, `ip:port`.
    pub address: String,
    /// Its drives: identity and size in bytes.
    pub drives: Vec<(Uuid, u64)>,
}
