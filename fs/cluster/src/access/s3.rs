//! The buckets and keys of the S3 gateway.

use std::collections::BTreeMap;

use forebay_env::{Batch, Kv, KvError};
use forebay_types::FsId;
use forebay_wire::access::{
    Bucket, BucketModes, ROOT, S3Catalog, S3Change, S3Key, check_bucket_name, check_scope, split_scope,
};
use forebay_wire::cluster::ClusterError;
use forebay_wire::store::Secret;

use super::invalid;
use crate::cluster::{Caller, Cluster};
use crate::records::Table;

/// Buckets with the ids of their filesystems, by name.
pub(crate) const BUCKETS: Table<(FsId, Bucket)> = Table::new("bucket", b"c/s3-bucket/");
/// The modes of the buckets that have some, by name.
pub(crate) const BUCKET_MODES: Table<(String, BucketModes)> = Table::new("modes of a bucket", b"c/s3-modes/");
/// Keys, by id.
pub(crate) const S3_KEYS: Table<S3Key> = Table::new("S3 key", b"c/s3-key/");
/// The most bytes of all buckets and keys, so that the catalog fits one message.
const CATALOG_BYTES: usize = 2 << 20;
/// The same for one organization other than root, so that it cannot stop the others' changes.
const ORGANIZATION_BYTES: usize = 128 << 10;

/// In-memory copy of the records.
pub(super) struct S3Records {
    buckets: BTreeMap<String, (FsId, Bucket)>,
    modes: BTreeMap<String, BucketModes>,
    keys: BTreeMap<String, S3Key>,
}

impl S3Records {
    pub fn load(kv: &dyn Kv) -> Result<Self, KvError> {
        Ok(Self {
            buckets: BUCKETS.load(kv, |_| Some(()))?.into_iter().map(|((), it)| (it.1.name.clone(), it)).collect(),
            modes: BUCKET_MODES.load(kv, |_| Some(()))?.into_iter().map(|((), it)| it).collect(),
            keys: S3_KEYS.load(kv, |_| Some(()))?.into_iter().map(|((), it)| (it.id.clone(), it)).collect(),
        })
    }

    pub fn remove_buckets_of(&mut self, fs: FsId, stores: &mut Batch) {
        for (name, _) in self.buckets.extract_if(.., |_, (of, _)| *of == fs).collect::<Vec<_>>() {
            self.forget_bucket(&name, stores);
        }
    }

    /// Keys get a name that no later bucket can have. An empty list would open all buckets to them.
    fn forget_bucket(&mut self, name: &str, stores: &mut Batch) {
        BUCKETS.delete(stores, name.as_bytes());
        if self.modes.remove(name).is_some() {
            BUCKET_MODES.delete(stores, name.as_bytes());
        }
        let names_it = |scope: &String| split_scope(scope).0 == name;
        for (id, key) in self.keys.iter_mut().filter(|(_, key)| key.buckets.iter().any(names_it)) {
            key.buckets.iter_mut().filter(|it| names_it(it)).for_each(|it| it.insert_str(name.len(), " (removed)"));
            S3_KEYS.put(stores, id.as_bytes(), key);
        }
    }

    pub fn remove_keys_of(&mut self, organization: u32, stores: &mut Batch) {
        for (id, _) in self.keys.extract_if(.., |_, key| key.organization == organization) {
            S3_KEYS.delete(stores, id.as_bytes());
        }
    }

    pub fn suspend_keys(&mut self, stores: &mut Batch) {
        for (id, key) in &mut self.keys {
            key.set_suspended(true);
            S3_KEYS.put(stores, id.as_bytes(), key);
        }
    }
}

impl Cluster {
    /// The number of S3 keys that a recovery has suspended.
    pub fn suspended_s3_keys(&self) -> u64 {
        self.access.s3.keys.values().filter(|key| key.is_suspended()).count() as u64
    }

    fn owner_of_bucket(&self, name: &str) -> Option<u32> {
        self.access.s3.buckets.get(name).map(|(fs, _)| self.access.ownership(*fs).organization)
    }

    /// The organization whose object a change is about; `None` if the object does not exist.
    pub(super) fn owner_of_s3_change(&self, change: &S3Change, own: u32) -> Option<u32> {
        match change {
            S3Change::AddBucket(bucket) | S3Change::AddBucketWithModes(bucket, _) => self.owner_by_name(&bucket.fs),
            S3Change::RemoveBucket { name } => self.owner_of_bucket(name),
            S3Change::CreateKey { key, organization } => {
                let of_bucket =
                    key.buckets.first().and_then(|it| self.owner_of_bucket(split_scope(it).0)).filter(|_| own == ROOT);
                self.access.organization_or(organization.as_deref(), of_bucket.unwrap_or(own)).ok()
            }
            S3Change::RevokeKey { id } | S3Change::ReinstateKey { id } => {
                self.access.s3.keys.get(id).map(|key| key.organization)
            }
        }
    }

    fn catalog_of(&self, is_included: impl Fn(u32) -> bool) -> S3Catalog {
        let records = &self.access.s3;
        let buckets = records.buckets.values().filter(|(fs, _)| is_included(self.access.ownership(*fs).organization));
        S3Catalog {
            epoch: self.map.epoch,
            buckets: buckets.map(|(_, bucket)| bucket.clone()).collect(),
            keys: records.keys.values().filter(|key| is_included(key.organization)).cloned().collect(),
        }
    }

    /// The host has checked that the caller's role may have the secrets.
    pub(crate) fn s3_catalog(&self, caller: Caller, secrets: bool) -> S3Catalog {
        let (own, sees_all) = (self.organization_of(caller), !secrets && !matches!(caller, Caller::Credential(_)));
        let mut catalog = self.catalog_of(|organization| sees_all || organization == own);
        if !secrets {
            catalog.keys.iter_mut().for_each(|key| key.secret = Secret::default());
        }
        catalog
    }

    pub(crate) fn bucket_modes(&self, caller: Caller) -> BTreeMap<String, BucketModes> {
        let is_visible = |name| {
            !matches!(caller, Caller::Credential(_)) || self.owner_of_bucket(name) == Some(self.organization_of(caller))
        };
        self.access.s3.modes.iter().filter(|(name, _)| is_visible(name)).map(|(name, it)| (name.clone(), *it)).collect()
    }

    fn need_room_in_catalog(&self, organization: u32, change: &S3Change) -> Result<(), ClusterError> {
        let bytes_with = |catalog: S3Catalog| forebay_wire::encode(&(catalog, change)).len();
        let full = |whose: &str, limit: &str| {
            invalid(format!("the {whose} buckets and S3 keys would exceed their limit of {limit}: remove unused ones"))
        };
        if bytes_with(self.catalog_of(|_| true)) > CATALOG_BYTES {
            return full("cluster's", "2 MiB");
        }
        if organization != ROOT && bytes_with(self.catalog_of(|it| it == organization)) > ORGANIZATION_BYTES {
            return full("organization's", "128 KiB");
        }
        Ok(())
    }

    pub(super) fn change_s3(&mut self, change: &S3Change, own: u32, stores: &mut Batch) -> Result<(), ClusterError> {
        let missing = |what: &str, name: &str| ClusterError::NotFound { what: what.into(), name: name.into() };
        match change {
            S3Change::AddBucket(bucket) => {
                let fs = self.check_bucket(bucket)?;
                self.need_room_in_catalog(self.access.ownership(fs).organization, change)?;
                let record = (fs, Bucket { created_s: self.events.time_s, ..bucket.clone() });
                BUCKETS.put(stores, bucket.name.as_bytes(), &record);
                self.access.s3.buckets.insert(bucket.name.clone(), record);
            }
            S3Change::AddBucketWithModes(bucket, modes) => {
                if modes.file.max(modes.directory) > Some(0o777) {
                    return invalid("a bucket's modes have only permission bits: give at most 777".into());
                }
                self.change_s3(&S3Change::AddBucket(bucket.clone()), own, stores)?;
                BUCKET_MODES.put(stores, bucket.name.as_bytes(), &(bucket.name.clone(), *modes));
                self.access.s3.modes.insert(bucket.name.clone(), *modes);
            }
            S3Change::RemoveBucket { name } => {
                self.access.s3.buckets.remove(name).ok_or_else(|| missing("bucket", name))?;
                self.access.s3.forget_bucket(name, stores);
            }
            S3Change::CreateKey { key, organization } => {
                let unknown = || missing("organization", organization.as_deref().unwrap_or_default());
                let organization = self.owner_of_s3_change(change, own).ok_or_else(unknown)?;
                self.check_key(key)?;
                self.need_room_in_catalog(organization, change)?;
                let key = S3Key { organization, created_s: self.events.time_s, ..key.clone() };
                S3_KEYS.put(stores, key.id.as_bytes(), &key);
                self.access.s3.keys.insert(key.id.clone(), key);
            }
            S3Change::ReinstateKey { id } => {
                let key = self.access.s3.keys.get_mut(id).ok_or_else(|| missing("S3 key", id))?;
                key.set_suspended(false);
                S3_KEYS.put(stores, id.as_bytes(), key);
            }
            S3Change::RevokeKey { id } => {
                self.access.s3.keys.remove(id).ok_or_else(|| missing("S3 key", id))?;
                S3_KEYS.delete(stores, id.as_bytes());
            }
        }
        Ok(())
    }

    /// Returns the id of the bucket's filesystem.
    fn check_bucket(&self, bucket: &Bucket) -> Result<FsId, ClusterError> {
        check_bucket_name(&bucket.name).or_else(invalid)?;
        let fs = self.filesystem(&bucket.fs)?;
        if self.access.s3.buckets.contains_key(&bucket.name) {
            return Err(ClusterError::Exists { what: "bucket".into(), name: bucket.name.clone() });
        }
        if !bucket.path.is_empty() && bucket.path.split('/').any(|name| matches!(name, "" | "." | "..")) {
            return invalid("a bucket's directory cannot have '.' or '..' in its path: give the plain path".into());
        }
        match &bucket.snapshot {
            Some((id, name)) if self.snapshots.entries.get(id).is_none_or(|snapshot| snapshot.fs != fs) => {
                Err(ClusterError::NotFound { what: "snapshot".into(), name: name.clone() })
            }
            _ => Ok(fs),
        }
    }

    fn check_key(&self, key: &S3Key) -> Result<(), ClusterError> {
        key.buckets.iter().try_for_each(|scope| check_scope(scope)).or_else(invalid)?;
        if key.uid == 0 {
            return invalid("an S3 key cannot act as root: give the user who owns the files".into());
        }
        if !(16..=128).contains(&key.id.len()) || !key.id.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return invalid("an access key id has 16 to 128 letters and digits".into());
        }
        if key.secret.0.len() < 32 {
            return invalid("a secret access key has at least 32 characters".into());
        }
        if self.access.s3.keys.contains_key(&key.id) {
            return Err(ClusterError::Exists { what: "S3 key".into(), name: key.id.clone() });
        }
        Ok(())
    }
}
