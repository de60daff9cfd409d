//! Aborts the uploads that their clients have given up.

use forebay_client::wall_clock;
use forebay_types::{Cred, FileKind, LockMode};
use forebay_wire::access;
use s3s::S3Error;

use super::list::directories;
use super::{Upload, remove_directory};
use crate::bucket::{Bucket, directory};
use crate::error::Result;
use crate::gateway::Gateway;

/// An upload is aborted when it has had no new part for this long.
const IDLE_S: i64 = 7 * 86_400;

/// Aborts all uploads of a bucket that last changed before a time. Each is deleted as its owner, because users can put
/// other directories where the gateway expects uploads.
pub async fn abort_idle(gateway: &Gateway, bucket: &Bucket, before_s: i64) -> Result<()> {
    let mut result = Ok(());
    for (id, dir) in directories(bucket).await? {
        if dir.kind != FileKind::Directory || dir.mtime.secs >= before_s {
            continue;
        }
        // The account may be gone.
        let alone = Cred { uid: dir.uid, gid: dir.gid, groups: Vec::new() };
        let owner = bucket.as_user(gateway.users.identity(dir.uid).await.map_or(alone, |user| user.cred));
        result = result.and(abort(&owner, &id, dir).await);
    }
    result
}

async fn abort(owner: &Bucket, id: &str, dir: forebay_types::Attr) -> Result<()> {
    match Upload::read(owner, id, dir).await? {
        Some(upload) => {
            let _lock = upload.lock(LockMode::Exclusive).await?;
            upload.remove().await
        }
        // A gateway has died while it created the upload.
        None if dir.size == 0 => remove_directory(owner, id, &dir).await,
        None => Ok(()),
    }
}

async fn sweep(gateway: &Gateway, entry: &access::Bucket) -> Result<()> {
    let fs = gateway.mounts.get(&entry.fs).await?;
    let rule = fs.export_rule().map(|status| status.borrow().clone());
    if rule.is_some_and(|status| !status.is_ok_and(|it| !it.rule.read_only && it.rule.allows_source(Some(&entry.path))))
    {
        return Ok(());
    }
    match Bucket::at(gateway, fs, entry, Cred::ROOT).await? {
        Some(bucket) => abort_idle(gateway, &bucket, wall_clock().secs - IDLE_S).await,
        None => Ok(()),
    }
}

/// Sweeps every writable bucket once.
pub async fn run(gateway: &Gateway) {
    let mut all = gateway.catalog.get().map(|catalog| catalog.buckets.clone()).unwrap_or_default();
    all.retain(|entry| !entry.read_only && entry.snapshot.is_none());
    let of_users = directory::all(gateway).await.unwrap_or_default();
    all.extend(of_users.iter().filter_map(|(name, _)| directory::entry(gateway, name)));
    for entry in all {
        if let Err(error) = sweep(gateway, &entry).await.map_err(S3Error::from) {
            tracing::warn!(bucket = entry.name, reason = error.message(), "cannot abort all idle uploads");
        }
    }
}
