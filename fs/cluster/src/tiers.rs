//! Attaches, updates and detaches cold tiers.
//!
//! Cold extents refer to their tier by id, so a reattached tier must get its old id. Detaching therefore leaves a
//! record of the tier, without its credentials, and attaching the same location again reuses the id in that record.
//!
//! A tier without a record in [`SETTINGS`] has the endpoint and region of its map entry and the key pair in
//! [`CREDENTIALS`], which is all that release 0.1.0 stored.

use std::collections::BTreeMap;

use forebay_env::{Batch, Kv, KvError};
use forebay_types::{FsId, TierId};
use forebay_wire::access::site_tier;
use forebay_wire::cluster::{AttachTier, ClusterError, ClusterReply, TierCredentials};
use forebay_wire::map::TierEntry;
use forebay_wire::store::{Encryption, SCHEMES, StoreOption, StoreSettings};

use crate::cluster::Cluster;
use crate::form::check_name;
use crate::records::Table;

const NEXT_KEY: &[u8] = b"c/next-tier";
pub(crate) const CREDENTIALS: Table<TierCredentials> = Table::new("credentials of a tier", b"c/credentials/");
pub(crate) const DETACHED: Table<TierEntry> = Table::new("record of a detached tier", b"c/detached/");
pub(crate) const SETTINGS: Table<StoreSettings> = Table::new("settings of a tier's store", b"c/store/");

/// Tier state that the cluster group stores outside the map.
pub(crate) struct Tiers {
    credentials: BTreeMap<TierId, TierCredentials>,
    settings: BTreeMap<TierId, StoreSettings>,
    detached: BTreeMap<TierId, TierEntry>,
    next: u32,
}

fn record_id(tier: TierId) -> Vec<u8> {
    tier.0.to_string().into_bytes()
}

fn parse_id(id: &[u8]) -> Option<TierId> {
    std::str::from_utf8(id).ok()?.parse().ok().map(TierId)
}

/// Returns the value of [`TierEntry::endpoint`]: the URLs, separated by commas.
fn endpoint_list(settings: &StoreSettings) -> String {
    settings.endpoints.iter().map(|endpoint| endpoint.url.as_str()).collect::<Vec<_>>().join(",")
}

/// Whether two lists of endpoints lead to the same store: they share an endpoint, or both are empty.
fn overlap(one: &str, other: &str) -> bool {
    let same = |a: &str, b: &str| a.trim_end_matches('/').eq_ignore_ascii_case(b.trim_end_matches('/'));
    one.split(',').any(|a| other.split(',').any(|b| same(a, b)))
}

impl Tiers {
    pub fn load(kv: &dyn Kv) -> Result<Self, KvError> {
        Ok(Self {
            credentials: CREDENTIALS.load(kv, parse_id)?.into_iter().collect(),
            settings: SETTINGS.load(kv, parse_id)?.into_iter().collect(),
            detached: DETACHED.load(kv, parse_id)?.into_iter().collect(),
            next: kv.get(NEXT_KEY)?.and_then(|bytes| bytes.try_into().ok()).map_or(1, u32::from_be_bytes),
        })
    }

    /// Moves the records that release 0.1.0 had to their versioned keys.
    pub fn migrate(&self, stores: &mut Batch) {
        self.credentials.iter().for_each(|(id, keys)| CREDENTIALS.put_migrated(stores, &record_id(*id), keys));
    }

    /// Adopts the tiers of a newer map. One that this state does not know has no credentials until it is updated.
    pub fn adopt(&mut self, tiers: &[TierEntry], stores: &mut Batch) {
        for tier in tiers {
            self.next = self.next.max(tier.id.0 + 1);
            CREDENTIALS.put(stores, &record_id(tier.id), self.credentials.entry(tier.id).or_default());
        }
        stores.put(NEXT_KEY, self.next.to_be_bytes());
    }

    pub fn credentials(&self, tier: TierId) -> Result<ClusterReply, ClusterError> {
        let missing = || ClusterError::NotFound { what: "tier".into(), name: tier.to_string() };
        self.credentials.get(&tier).cloned().map(ClusterReply::Credentials).ok_or_else(missing)
    }

    /// Returns the id of a detached tier at the same location, preferring the same name and then the newest. Allocates
    /// a new id if there is none.
    fn id_for(&mut self, fs: FsId, url: &str, tier: &AttachTier, stores: &mut Batch) -> TierId {
        let same_place = |old: &&TierEntry| old.fs == fs && old.url == url && overlap(&old.endpoint, &tier.endpoint);
        if let Some(old) = self.detached.values().filter(same_place).max_by_key(|old| (old.name == tier.name, old.id)) {
            return old.id;
        }
        self.next += 1;
        stores.put(NEXT_KEY, self.next.to_be_bytes());
        TierId(self.next - 1)
    }
}

impl Cluster {
    /// Attaches a tier, under `old_id` if that is given.
    pub(crate) fn attach_tier(
        &mut self,
        tier: AttachTier,
        old_id: Option<TierId>,
        stores: &mut Batch,
    ) -> Result<ClusterReply, ClusterError> {
        check_name("tier", &tier.name)?;
        let fs = self.filesystem(&tier.fs)?;
        let url = tier.url.trim_end_matches('/').to_string();
        let absolute = url.strip_prefix("file://").is_some_and(|path| path.starts_with('/'));
        let below_scheme = SCHEMES.iter().find_map(|scheme| url.strip_prefix(scheme));
        let bucket = below_scheme.is_some_and(|rest| !rest.is_empty() && !rest.starts_with('/'));
        if !absolute && !bucket {
            let forms = "file:///absolute/directory, s3://bucket/prefix, az://container/prefix or gs://bucket/prefix";
            return Err(ClusterError::Invalid { reason: format!("'{}' is no tier: give {forms}", tier.url) });
        }
        if self.map.tiers.iter().any(|other| other.fs == fs && other.name == tier.name) {
            return Err(ClusterError::Exists { what: format!("in filesystem '{}', tier", tier.fs), name: tier.name });
        }
        let id = match old_id {
            Some(id) => self.check_reusable(id, fs).map(|()| id)?,
            None => self.tiers.id_for(fs, &url, &tier, stores),
        };
        if self.tiers.detached.remove(&id).is_some() {
            DETACHED.delete(stores, &record_id(id));
        }
        let AttachTier { name, endpoint, region, credentials, .. } = tier;
        CREDENTIALS.put(stores, &record_id(id), &credentials);
        self.tiers.credentials.insert(id, credentials);
        let at = self.map.tiers.partition_point(|other| other.id < id);
        self.map.tiers.insert(at, TierEntry { id, fs, name, url, endpoint, region });
        self.store_map(stores);
        Ok(ClusterReply::Tier { tier: id, epoch: self.map.epoch })
    }

    /// Attaches a tier with any settings, under `old_id` if that is given.
    pub(crate) fn attach_store(
        &mut self,
        (fs, name, url): (String, String, String),
        old_id: Option<TierId>,
        settings: StoreSettings,
        stores: &mut Batch,
    ) -> Result<ClusterReply, ClusterError> {
        let (endpoint, region) = (endpoint_list(&settings), settings.region.clone());
        let tier = AttachTier { fs, name, url, endpoint, region, credentials: TierCredentials::default() };
        let reply = self.attach_tier(tier, old_id, stores)?;
        if let ClusterReply::Tier { tier, .. } = reply {
            SETTINGS.put(stores, &record_id(tier), &settings);
            self.tiers.settings.insert(tier, settings);
        }
        Ok(reply)
    }

    pub(crate) fn store_settings(&self, id: TierId) -> Result<StoreSettings, ClusterError> {
        if site_tier(id) != id {
            return Ok(StoreSettings { auth: self.access.user_auth(id), ..self.store_settings(site_tier(id))? });
        }
        let basic = || {
            let entry = self.map.tiers.iter().find(|tier| tier.id == id)?;
            Some(StoreSettings::basic(&entry.endpoint, &entry.region, self.tiers.credentials.get(&id)?))
        };
        let missing = || ClusterError::NotFound { what: "tier".into(), name: id.to_string() };
        self.tiers.settings.get(&id).cloned().or_else(basic).ok_or_else(missing)
    }

    /// Changes a tier's settings. The new map epoch makes the hosts fetch them.
    pub(crate) fn update_tier(
        &mut self,
        fs: &str,
        name: &str,
        options: Vec<StoreOption>,
        stores: &mut Batch,
    ) -> Result<ClusterReply, ClusterError> {
        let at = self.tier_index(fs, name)?;
        let id = self.map.tiers[at].id;
        let old = self.store_settings(id)?;
        let new = old.clone().with(options);
        let has_customer_key = |settings: &StoreSettings| matches!(settings.encryption, Encryption::CustomerKey(_));
        if old.encryption != new.encryption && (has_customer_key(&old) || has_customer_key(&new)) {
            let reason = format!(
                "the SSE-C key of tier '{name}' cannot change, because its objects would become unreadable: \
                 attach another tier"
            );
            return Err(ClusterError::Invalid { reason });
        }
        self.map.tiers[at].endpoint = endpoint_list(&new);
        self.map.tiers[at].region.clone_from(&new.region);
        // The replaced key pair must not stay behind.
        CREDENTIALS.put(stores, &record_id(id), &TierCredentials::default());
        self.tiers.credentials.insert(id, TierCredentials::default());
        SETTINGS.put(stores, &record_id(id), &new);
        self.tiers.settings.insert(id, new);
        self.store_map(stores);
        Ok(ClusterReply::Tier { tier: id, epoch: self.map.epoch })
    }

    fn tier_index(&self, fs: &str, name: &str) -> Result<usize, ClusterError> {
        let fs = self.filesystem(fs)?;
        let found = self.map.tiers.iter().position(|tier| tier.fs == fs && tier.name == name);
        found.ok_or_else(|| ClusterError::NotFound { what: "tier".into(), name: name.into() })
    }

    /// Checks that `id` may be reused. Release 0.1.0 kept no record of detached tiers, so a previously allocated id
    /// without a record is accepted.
    fn check_reusable(&self, id: TierId, fs: FsId) -> Result<(), ClusterError> {
        let number = id.0;
        let reason = if number == 0 || number >= self.tiers.next {
            format!("no tier has ever had id {number}: give the id of a detached tier, or attach without an id")
        } else if let Some(attached) = self.map.tiers.iter().find(|tier| tier.id == id) {
            format!(
                "id {number} belongs to the attached tier '{}': detach that first, or give another id",
                attached.name
            )
        } else if self.tiers.detached.get(&id).is_some_and(|old| old.fs != fs) {
            format!("id {number} belonged to a tier of another filesystem: attach it there, or give another id")
        } else {
            return Ok(());
        };
        Err(ClusterError::Invalid { reason })
    }

    pub(crate) fn detach_tier(
        &mut self,
        fs: &str,
        name: &str,
        stores: &mut Batch,
    ) -> Result<ClusterReply, ClusterError> {
        self.remove_tier(self.tier_index(fs, name)?, stores);
        self.store_map(stores);
        Ok(ClusterReply::Done { epoch: self.map.epoch })
    }

    /// Removes the tier with index `at` from the map, which the caller stores, and deletes its credentials.
    pub(crate) fn remove_tier(&mut self, at: usize, stores: &mut Batch) {
        let tier = self.map.tiers.remove(at);
        self.tiers.credentials.remove(&tier.id);
        self.access.remove_user_keys(tier.id, stores);
        CREDENTIALS.delete(stores, &record_id(tier.id));
        self.tiers.settings.remove(&tier.id);
        SETTINGS.delete(stores, &record_id(tier.id));
        DETACHED.put(stores, &record_id(tier.id), &tier);
        self.tiers.detached.insert(tier.id, tier);
    }
}

#[cfg(test)]
#[path = "tiers_tests.rs"]
mod tests;
