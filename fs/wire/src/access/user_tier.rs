//! A user's own keys for a place in an S3 tier.
//!
//! Such a place is a tier with an id of its own, and with the root and the settings of the attached tier. Extents name
//! that id, so a later recall uses the same keys and users share no hot copy. It is not in the cluster map.

use forebay_types::TierId;
use serde::{Deserialize, Serialize};

use crate::store::Secret;

/// Marks the id of a user's tier. Bits 30 to 16 are the id of the attached tier.
const USER_BIT: u32 = 1 << 31;

/// The id of a user's tier. Returns `None` if `site` or `number` is too large.
pub fn user_tier_id(site: TierId, number: u32) -> Option<TierId> {
    (site.0 < 1 << 15 && number < 1 << 16).then_some(TierId(USER_BIT | (site.0 << 16) | number))
}

/// The attached tier that a user's tier is in. Any other id is returned as it is.
pub fn site_tier(tier: TierId) -> TierId {
    if tier.0 & USER_BIT == 0 { tier } else { TierId((tier.0 & !USER_BIT) >> 16) }
}

/// A user's tier, without its keys.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct UserTier {
    /// Its id, which stays if the keys are removed and set again.
    pub id: TierId,
    pub uid: u32,
    /// The place, below the tier's root and without a slash at either end.
    pub prefix: String,
}

impl UserTier {
    /// Whether a key or a prefix is at or below the place.
    pub fn covers(&self, key: &str) -> bool {
        let is_below = |rest: &str| rest.is_empty() || rest.starts_with('/');
        self.prefix.is_empty() || key.strip_prefix(&self.prefix).is_some_and(is_below)
    }
}

/// An S3 key pair. A user can give nothing that makes a host run a program or call another address.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct UserKeys {
    /// Access key id.
    pub access_key: Secret,
    /// Secret access key.
    pub secret_key: Secret,
    /// Session token; empty for a permanent key.
    pub session_token: Secret,
}
