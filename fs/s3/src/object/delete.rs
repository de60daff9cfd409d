//! `DeleteObject` and `DeleteObjects`.

use forebay_types::{Errno, FileKind, LockMode};
use futures::StreamExt;
use s3s::S3Error;
use s3s::dto::{self, ETagCondition};

use super::conditions::{failed, guarded, matches, replace_unchanged};
use crate::bucket::Bucket;
use crate::error::{Result, refusal, unless};
use crate::files::lock::Lock;
use crate::files::new::transit_name;
use crate::key::{Key, names};
use crate::record::Record;

/// The most keys of one request, as in S3.
const KEYS_MAX: usize = 1000;
const KEYS_AT_ONCE: usize = 16;

/// Succeeds if there is no such object.
pub async fn delete(bucket: &Bucket, key: &str, if_match: Option<ETagCondition>) -> Result<()> {
    let (path, key, Bucket { fs, cred, .. }) = (key.trim_end_matches('/'), Key::parse(key)?, bucket);
    let dirs = bucket.walk(key.parent).await?;
    let Some(dir) = dirs.get(names(key.parent).count()).map(|dir| dir.ino) else { return Ok(()) };
    let Some(lock) = unless(Lock::take(fs, dir, key.name, LockMode::Exclusive).await, &[Errno::NoEntry])? else {
        return Ok(());
    };
    let present = if if_match.is_some() { bucket.object_in(dir, key).await? } else { None };
    if if_match.as_ref().zip(present.as_ref()).is_some_and(|(condition, object)| !matches(condition, object)) {
        return Err(failed("If-Match"));
    }
    match (bucket.lookup(dir, key.name).await?, key.is_directory) {
        (Some(found), false) if found.kind == FileKind::Regular => {
            match guarded(bucket, if_match.as_ref(), present.as_ref()) {
                Some(old) => unless(replace_unchanged(bucket, dir, key.name, &old, None).await, &[Errno::NoEntry])?,
                // A mount has created it since the check.
                None if if_match.is_some() && present.is_none() => None,
                None => unless(fs.unlink(cred, dir, key.name.as_bytes()).await, &[Errno::NoEntry])?,
            };
            let transit = transit_name(key.name);
            if bucket.lookup(dir, &transit).await?.is_some() {
                unless(fs.unlink(cred, dir, transit.as_bytes()).await, &[Errno::NoEntry, Errno::NotPermitted])?;
            }
        }
        (Some(found), true) if found.kind == FileKind::Directory => {
            let is_plain = unless(bucket.is_plain(path, dir, &found).await, &[Errno::NoEntry])? == Some(true);
            let remove =
                || async { unless(fs.rmdir(cred, dir, key.name.as_bytes()).await, &[Errno::NotEmpty, Errno::NoEntry]) };
            if (!is_plain || remove().await?.is_none()) && bucket.object_in(dir, key).await?.is_some() {
                let settings = is_plain.then_some(bucket.settings_of(dir, &found).await?);
                bucket.set_record(&found, &Record { is_implicit: true, settings, ..Record::default() }).await?;
                // Its last entry may have gone meanwhile.
                if is_plain {
                    remove().await?;
                }
            }
        }
        _ => {}
    }
    drop(lock);
    bucket.prune(key.parent, &dirs).await
}

async fn delete_listed(bucket: Bucket, object: dto::ObjectIdentifier) -> (dto::ObjectIdentifier, Result<()>) {
    let has_version = object.version_id.as_deref().is_some_and(|version| version != "null");
    let result = match has_version || object.size.is_some() || object.last_modified_time.is_some() {
        true => Err(refusal!(
            NotImplemented,
            "the gateway supports neither versions nor conditions on the size or the time"
        )),
        false => delete(&bucket, &object.key, object.e_tag.clone().map(ETagCondition::ETag)).await,
    };
    (object, result)
}

pub async fn delete_all(bucket: Bucket, wanted: dto::Delete) -> Result<dto::DeleteObjectsOutput> {
    if wanted.objects.len() > KEYS_MAX {
        return Err(refusal!(MalformedXML, "one request can delete at most {KEYS_MAX} objects"));
    }
    let deletions = futures::stream::iter(wanted.objects).map(move |object| delete_listed(bucket.clone(), object));
    let (mut deleted, mut errors) = (Vec::new(), Vec::new());
    for (object, result) in deletions.buffered(KEYS_AT_ONCE).collect::<Vec<_>>().await {
        let (key, version_id) = (Some(crate::xml::marked(object.key)), object.version_id.map(crate::xml::marked));
        match result.map_err(S3Error::from) {
            Ok(()) if wanted.quiet == Some(true) => {}
            Ok(()) => deleted.push(dto::DeletedObject { key, version_id, ..Default::default() }),
            Err(error) => {
                let (code, message) = (Some(error.code().as_str().to_owned()), error.message().map(str::to_owned));
                errors.push(dto::Error { code, key, message, version_id });
            }
        }
    }
    Ok(dto::DeleteObjectsOutput { deleted: Some(deleted), errors: Some(errors), ..Default::default() })
}
