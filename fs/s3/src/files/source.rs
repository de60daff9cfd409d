//! An object that is open for reading. It stays readable when its key is replaced or deleted.

use bytes::Bytes;
use forebay_client::{mode_in_other_group, plain_mode};
use forebay_types::{Errno, FileKind};

use super::permissions::ACL;
use super::{ATTEMPTS, Open};
use crate::bucket::Bucket;
use crate::error::{Error, Result, refusal, unless};
use crate::key::Key;
use crate::list::{self, Query};
use crate::record::{Object, Record, fingerprint};

pub struct Source {
    pub bucket: Bucket,
    pub object: Object,
    /// `None` for a directory and in a snapshot.
    open: Option<Open>,
}

pub fn no_such_key() -> Error {
    refusal!(NoSuchKey, "there is no object with this key")
}

fn changed() -> Error {
    refusal!(OperationAborted, "a program has changed the file while it was read: try again")
}

/// The object that a read of `key` finds. A directory with nothing to list counts as one, because it is listed as a
/// prefix, and in S3 every prefix has an object.
pub async fn readable(bucket: &Bucket, key: Key<'_>) -> Result<Object> {
    let parent = bucket.directory(key.parent).await?.ok_or_else(no_such_key)?.ino;
    if let Some(object) = bucket.object_in(parent, key).await? {
        return Ok(object);
    }
    let found = if key.is_directory { bucket.lookup(parent, key.name).await? } else { None };
    let attr = found.filter(|attr| attr.kind == FileKind::Directory).ok_or_else(no_such_key)?;
    let prefix = format!("{}{}/", key.parent, key.name);
    let page = list::page(bucket, &Query { prefix, delimiter: "/".into(), after: String::new(), limit: 1 }).await?;
    let record = Record { mtime: (attr.mtime.secs, attr.mtime.nanos), ..Record::default() };
    (page.objects.is_empty() && page.prefixes.is_empty()).then_some(Object { attr, record }).ok_or_else(no_such_key)
}

impl Source {
    pub async fn open(bucket: &Bucket, key: Key<'_>) -> Result<Self> {
        if key.is_directory || bucket.is_snapshot() {
            return Ok(Self { bucket: bucket.clone(), object: readable(bucket, key).await?, open: None });
        }
        let dir = bucket.directory(key.parent).await?.ok_or_else(no_such_key)?;
        for _ in 0..ATTEMPTS {
            let found = bucket.lookup(dir.ino, key.name).await?.filter(|attr| attr.kind == FileKind::Regular);
            let ino = found.ok_or_else(no_such_key)?.ino;
            // Otherwise it has just been replaced or deleted.
            if unless(bucket.fs.open(&bucket.cred, ino, true, false).await, &[Errno::NoEntry])?.is_some() {
                let open = Some(Open::new(&bucket.fs, ino));
                let attr = bucket.getattr(ino).await?;
                let record = if attr.xattrs { bucket.record(&attr).await? } else { None };
                return Ok(Self {
                    bucket: bucket.clone(),
                    object: Object { attr, record: record.unwrap_or_default() },
                    open,
                });
            }
        }
        Err(Errno::NoEntry.into())
    }

    /// The mode with which a copy of the group `gid` and without its ACL admits nobody whom it keeps out.
    pub async fn copy_mode(&self, gid: u32) -> Result<u16> {
        let attr = &self.object.attr;
        let acl = if attr.acl { self.bucket.xattr(attr.ino, ACL).await? } else { None };
        let mode = acl.map_or(attr.mode, |acl| plain_mode(attr.mode, &acl));
        Ok(if gid == attr.gid { mode } else { mode_in_other_group(mode) })
    }

    /// Closes it now, so that deleting the file frees its space at once.
    pub async fn close(self) {
        if let Some(open) = self.open {
            open.close().await;
        }
    }

    /// Reads exactly `len` bytes, which must be few.
    pub async fn read(&self, offset: u64, len: u64) -> Result<Vec<Bytes>> {
        let pieces = self.bucket.read(self.object.attr.ino, offset, len as u32).await?;
        if self.open.is_some() {
            self.bucket.fs.accessed(self.object.attr.ino);
        }
        if pieces.iter().map(|piece| piece.len() as u64).sum::<u64>() == len { Ok(pieces) } else { Err(changed()) }
    }

    /// Fails if the file has been written since it was opened. What was read may then be of two versions.
    pub async fn need_unchanged(&self) -> Result<()> {
        let opened = &self.object.attr;
        match self.open.is_none() || fingerprint(&self.bucket.getattr(opened.ino).await?) == fingerprint(opened) {
            true => Ok(()),
            false => Err(changed()),
        }
    }
}
