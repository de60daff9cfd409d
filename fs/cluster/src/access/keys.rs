//! The wrapped keys of encrypted filesystems, and users' own S3 keys. The cluster group reads neither.

use forebay_env::Batch;
use forebay_types::{FsId, TierId};
use forebay_wire::access::{UserKeys, UserTier, WrappedKey, site_tier, user_tier_id};
use forebay_wire::cluster::ClusterError;
use forebay_wire::store::StoreAuth;
use serde::{Deserialize, Serialize};

use super::{Access, invalid};
use crate::cluster::Cluster;
use crate::records::Table;

/// Users' tiers, by id.
pub(crate) const USER_TIERS: Table<UserTierRecord> = Table::new("keys of a user", b"c/access-user-tier/");
/// The most places of one user. Those whose keys are removed count too, because extents may still name their ids.
const PLACES_PER_USER: usize = 32;
/// The most places with keys, and the longest prefix of one, so that the policy fits one message.
const PLACES: usize = 4096;
const PREFIX_BYTES: usize = 256;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct UserTierRecord {
    pub tier: UserTier,
    keys: Option<UserKeys>,
}

impl UserTierRecord {
    pub(super) fn in_use(&self) -> Option<UserTier> {
        self.keys.as_ref().map(|_| self.tier.clone())
    }
}

impl Access {
    pub(super) fn add_key(&mut self, fs: FsId, key: WrappedKey, stores: &mut Batch) -> Result<(), ClusterError> {
        let mut exports = self.exports_of(fs);
        if exports.keys.is_empty() {
            return invalid(format!("{fs} is not encrypted, so it cannot take the key of an upload"));
        }
        if exports.keys.iter().all(|known| known.id != key.id) {
            exports.keys.push(key);
            self.put_exports(exports, stores);
        }
        Ok(())
    }

    /// How the requests of a user's tier are authorized. Never with the site's keys, also after the user's are removed.
    pub fn user_auth(&self, id: TierId) -> StoreAuth {
        match self.user_tiers.get(&id).and_then(|record| record.keys.clone()) {
            Some(UserKeys { access_key, secret_key, session_token }) => {
                StoreAuth::Keys { access_key, secret_key, session_token }
            }
            None => StoreAuth::Anonymous,
        }
    }

    fn put_user_tier(&mut self, record: UserTierRecord, stores: &mut Batch) {
        USER_TIERS.put(stores, &record.tier.id.0.to_be_bytes(), &record);
        self.user_tiers.insert(record.tier.id, record);
    }

    /// Deletes the keys that users have given for a tier that is being detached.
    pub fn remove_user_keys(&mut self, site: TierId, stores: &mut Batch) {
        let all = self.user_tiers.values().filter_map(UserTierRecord::in_use);
        for tier in all.filter(|tier| site_tier(tier.id) == site).collect::<Vec<_>>() {
            self.put_user_tier(UserTierRecord { tier, keys: None }, stores);
        }
    }
}

impl Cluster {
    pub(super) fn rewrap(&mut self, name: &str, keys: Vec<WrappedKey>, stores: &mut Batch) -> Result<(), ClusterError> {
        let mut exports = self.access.exports_of(self.filesystem(name)?);
        if exports.keys.is_empty() {
            return invalid(format!("filesystem '{name}' is not encrypted, so it has no key to wrap"));
        }
        if !keys.iter().map(|key| &key.id).eq(exports.keys.iter().map(|key| &key.id)) {
            return invalid(format!("the keys of filesystem '{name}' have just changed: try again"));
        }
        exports.keys = keys;
        self.access.put_exports(exports, stores);
        Ok(())
    }

    pub(super) fn set_user_keys(
        &mut self,
        site: TierId,
        (uid, prefix): (u32, String),
        keys: Option<UserKeys>,
        stores: &mut Batch,
    ) -> Result<TierId, ClusterError> {
        let Some(entry) = self.map.tiers.iter().find(|tier| tier.id == site && tier.url.starts_with("s3://")) else {
            return invalid("own keys work only in an S3 tier: give a URL that begins with s3://".into());
        };
        let all = || self.access.user_tiers.values();
        let in_site = || all().map(|record| &record.tier).filter(|tier| site_tier(tier.id) == site);
        let known = in_site().find(|tier| tier.uid == uid && tier.prefix == prefix).map(|tier| tier.id);
        let is_set = known.is_some_and(|id| self.access.user_tiers[&id].keys.is_some());
        if !is_set && keys.is_none() {
            return Err(ClusterError::NotFound { what: "key for".into(), name: format!("{}/{prefix}", entry.url) });
        }
        if prefix.len() > PREFIX_BYTES {
            return invalid(format!("the place may be at most {PREFIX_BYTES} bytes below its tier: give one above it"));
        }
        if known.is_none() && all().filter(|record| record.tier.uid == uid).count() >= PLACES_PER_USER {
            return invalid(format!(
                "a user can have keys for {PLACES_PER_USER} places: use one that you have used before"
            ));
        }
        let has_room = is_set || all().filter(|record| record.keys.is_some()).count() < PLACES;
        let Some(id) = known.or_else(|| user_tier_id(site, in_site().count() as u32)).filter(|_| has_room) else {
            return invalid(format!("the cluster has keys for its maximum of {PLACES} places: remove unused ones"));
        };
        self.access.put_user_tier(UserTierRecord { tier: UserTier { id, uid, prefix }, keys }, stores);
        Ok(id)
    }
}
