//! The buckets that users create: directories in the one that `--new-buckets` names. They need no cluster record.

use std::collections::BTreeMap;

use forebay_types::{Attr, Cred, Errno, FileKind};
use forebay_wire::access::{self, check_bucket_name};

use super::{Bucket, Caller, Use, no_such_bucket};
use crate::error::{Result, refusal, unless};
use crate::gateway::Gateway;
use crate::key::HIDDEN;

fn entry_at(fs: &str, name: &str, path: String) -> access::Bucket {
    access::Bucket { name: name.into(), fs: fs.into(), path, snapshot: None, read_only: false, created_s: 0 }
}

/// What a user's bucket of this name would be.
pub fn entry(gateway: &Gateway, name: &str) -> Option<access::Bucket> {
    let (fs, dir) = gateway.new_buckets.as_ref().filter(|_| check_bucket_name(name).is_ok())?;
    Some(entry_at(fs, name, if dir.is_empty() { name.into() } else { format!("{dir}/{name}") }))
}

/// The directory of users' buckets, as the gateway itself sees it.
async fn place(gateway: &Gateway) -> Result<Option<Bucket>> {
    let Some((fs, dir)) = &gateway.new_buckets else { return Ok(None) };
    Bucket::at(gateway, gateway.mounts.get(fs).await?, &entry_at(fs, "", dir.clone()), Cred::ROOT).await
}

pub async fn check_place(gateway: &Gateway) -> Result<()> {
    place(gateway)
        .await?
        .map(drop)
        .ok_or_else(|| refusal!(NoSuchBucket, "it is no directory: create it with mode 1777"))
}

/// All buckets of users.
pub async fn all(gateway: &Gateway) -> Result<Vec<(String, Attr)>> {
    let Some(place) = place(gateway).await? else { return Ok(Vec::new()) };
    let entries = place.fs.list(&Cred::ROOT, place.root.ino).await?.into_iter();
    let named = entries.filter_map(|entry| Some((String::from_utf8(entry.name.to_vec()).ok()?, entry.attr?)));
    Ok(named.filter(|(name, attr)| attr.kind == FileKind::Directory && check_bucket_name(name).is_ok()).collect())
}

impl Caller {
    /// The names and creation times of the added buckets and of the user's own, as far as the key is for them.
    pub async fn buckets(&self) -> Result<BTreeMap<String, i64>> {
        self.gateway.catalog.refresh().await;
        let own = all(&self.gateway).await?.into_iter().filter(|(_, attr)| attr.uid == self.key.uid);
        let mut found: BTreeMap<String, i64> = own.map(|(name, attr)| (name, attr.btime.secs)).collect();
        found.extend(self.gateway.catalog.get()?.buckets.iter().map(|bucket| (bucket.name.clone(), bucket.created_s)));
        found.retain(|name, _| self.may_use(name));
        Ok(found)
    }

    async fn enter_place(&self, name: &str) -> Result<Option<Bucket>> {
        let Some((fs, dir)) = &self.gateway.new_buckets else { return Ok(None) };
        self.enter(&entry_at(fs, name, dir.clone()), Use::Write).await
    }

    /// Succeeds if the user has the bucket already, as S3 does in its first region. Clients call it before they copy.
    pub async fn create_bucket(&self, name: &str) -> Result<()> {
        self.need_key_for(name, Use::Write)?;
        check_bucket_name(name).map_err(|reason| refusal!(InvalidBucketName, "{reason}"))?;
        self.gateway.catalog.refresh().await;
        if self.gateway.catalog.bucket(name)?.is_some() {
            return Ok(());
        }
        if !self.key.reaches(name, Some("")) {
            return self.open(name, Use::Write, &[]).await.map(drop);
        }
        let remedy = "an administrator can add one with 'forebay s3 bucket add'";
        let refused = || refusal!(AccessDenied, "users cannot create buckets on this gateway: {remedy}");
        let place = self.enter_place(name).await?.ok_or_else(refused)?;
        // Private, as a new bucket of S3 is.
        let made = place.fs.mkdir(&place.cred, place.root.ino, name.as_bytes(), 0o700).await;
        if unless(made, &[Errno::Exists])?.is_some() {
            return Ok(());
        }
        match place.lookup(place.root.ino, name).await? {
            Some(found) if found.kind == FileKind::Directory && found.uid == place.cred.uid => Ok(()),
            _ => Err(refusal!(BucketAlreadyExists, "another user has the name '{name}': choose another")),
        }
    }

    pub async fn delete_bucket(&self, name: &str) -> Result<()> {
        let bucket = self.open(name, Use::Write, &[""]).await?;
        if self.gateway.catalog.bucket(name)?.is_some() {
            let remedy = "an administrator can remove it with 'forebay s3 bucket remove'";
            return Err(refusal!(AccessDenied, "bucket '{name}' was not created through S3: {remedy}"));
        }
        let place = self.enter_place(name).await?.ok_or_else(|| no_such_bucket(name))?;
        // Uploads in progress do not keep a bucket.
        let page = bucket.list(&bucket.root, b"", 2).await?;
        if page.is_last && page.entries.iter().all(|entry| entry.name == HIDDEN) && bucket.root.uid == bucket.cred.uid {
            crate::multipart::sweep::abort_idle(&self.gateway, &bucket, i64::MAX).await?;
        }
        let removed = place.fs.rmdir(&place.cred, place.root.ino, name.as_bytes()).await;
        let not_empty =
            || refusal!(BucketNotEmpty, "bucket '{name}' has objects, or directories that a mount has made");
        unless(removed, &[Errno::NotEmpty])?.ok_or_else(not_empty)
    }
}
