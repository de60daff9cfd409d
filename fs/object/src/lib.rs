//! Cold tier I/O: directories and S3 buckets as object stores.
//!
//! [`Tier`] lists, stats, reads, writes and deletes the objects of either kind of tier, and returns the errors that
//! movers report ([`TierError`]). A tier is a URL: `file:///absolute/directory` ([`file`]) or `s3://bucket/prefix`
//! ([`s3`]). An object's key is its `/`-separated path below the tier's root, in UTF-8 without escaping. The crate
//! knows nothing of Forebay filesystems or tasks, and makes only a few immediate retries.
//!
//! Invariants:
//!
//! * A read returns data of exactly the object with the requested ETag, or reports that the object has changed.
//! * A write is atomic, and durable once acknowledged.
//! * Every request has a deadline, and a transient failure is [`TierError::Unavailable`].
//! * No message contains a credential.
//! * No user can list, read or write the objects of evicted data.
#![deny(unsafe_code)]

pub mod file;
mod name;
pub mod s3;

use std::sync::Arc;

use bytes::Bytes;
use forebay_types::{ByteRange, Timestamp};
use forebay_wire::cluster::TierCredentials;
use forebay_wire::tier::{TierError, TierUser};
use futures::Stream;
use futures::stream::{BoxStream, StreamExt};

use crate::file::FileTier;
use crate::s3::S3Tier;

/// An object's metadata.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ObjectMeta {
    /// Its key below the tier's root.
    pub key: String,
    /// Its size, in bytes.
    pub size_bytes: u64,
    /// Its ETag, an opaque value that changes with the contents.
    pub etag: String,
    /// When it was last written.
    pub mtime: Timestamp,
}

/// What a write does if the key already exists.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PutMode {
    /// Fails with [`TierError::Exists`].
    Create,
    /// Replaces the object.
    Overwrite,
}

/// The permissions of a new object in a directory tier. S3 has none.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Modes {
    /// Permission bits of the file. The owner can always read it.
    pub file: u16,
    /// Permission bits of the innermost directories of the key, outermost first. Other new directories get 0755. If
    /// one of these exists and admits more users, the file's own bits keep those users out.
    pub directories: Vec<u16>,
    /// The file's group, if not the default. If it cannot be set, the group gets no more access than others.
    pub group: Option<u32>,
}

impl Default for Modes {
    fn default() -> Self {
        Self { file: 0o644, directories: Vec::new(), group: None }
    }
}

/// An attached cold tier. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Tier {
    store: Store,
}

#[derive(Clone, Debug)]
enum Store {
    File(Arc<FileTier>),
    S3(Arc<S3Tier>),
}

impl Tier {
    /// Opens the tier at `url` without contacting it. For `s3`, `endpoint` is the store's URL, or empty for Amazon S3;
    /// an `http://` endpoint is used without TLS. `region` may be empty, and so may `credentials` for a public bucket.
    pub fn open(url: &str, endpoint: &str, region: &str, credentials: &TierCredentials) -> Result<Self, TierError> {
        let invalid = |reason: String| TierError::Invalid { reason };
        let url = url.trim_end_matches('/');
        let store = if let Some(path) = url.strip_prefix("file://") {
            Store::File(Arc::new(FileTier::open(path)?))
        } else if let Some(rest) = url.strip_prefix("s3://") {
            Store::S3(Arc::new(S3Tier::open(rest, endpoint, region, credentials)?))
        } else {
            return Err(invalid(format!("tier URL '{url}' is neither file:///directory nor s3://bucket/prefix")));
        };
        Ok(Self { store })
    }

    /// Returns a handle whose operations on a directory tier run as `user`; `None` is the operator.
    #[must_use]
    pub fn as_user(&self, user: Option<&TierUser>) -> Self {
        match &self.store {
            Store::File(tier) => Self { store: Store::File(tier.as_user(user)) },
            Store::S3(_) => self.clone(),
        }
    }

    /// Refuses users the keys of evicted data, which holds everybody's files.
    fn check_not_evicted(&self, key: &str, user: Option<&TierUser>) -> Result<(), TierError> {
        if user.is_some() && name::is_evicted(key) {
            return Err(TierError::Forbidden { url: self.url(key), reason: "evicted data is private".to_owned() });
        }
        Ok(())
    }

    /// The full URL of `key`, for messages.
    #[must_use]
    pub fn url(&self, key: &str) -> String {
        match &self.store {
            Store::File(tier) => tier.url(key),
            Store::S3(tier) => tier.url(key),
        }
    }

    /// Streams all objects below the directory `prefix` (`""` for the whole tier), lazily and in no particular order.
    ///
    /// An object whose key is unusable yields an error item, and the stream continues. So does one that `as_user` may
    /// not read, if the tier has owners. Any other error ends the stream. A prefix that does not exist is
    /// [`TierError::Missing`] for `file`, and empty for `s3`, which has no directories.
    #[must_use]
    pub fn list(&self, prefix: &str, as_user: Option<&TierUser>) -> BoxStream<'static, Result<ObjectMeta, TierError>> {
        match &self.store {
            Store::File(tier) => tier.as_user(as_user).list(prefix).boxed(),
            Store::S3(tier) if as_user.is_some() => {
                let visible = |found: &Result<ObjectMeta, TierError>| {
                    std::future::ready(!found.as_ref().is_ok_and(|object| name::is_evicted(&object.key)))
                };
                tier.clone().list(prefix).filter(visible).boxed()
            }
            Store::S3(tier) => tier.clone().list(prefix).boxed(),
        }
    }

    /// Returns the metadata of the object `key`.
    pub async fn head(&self, key: &str) -> Result<ObjectMeta, TierError> {
        match &self.store {
            Store::File(tier) => tier.clone().head(key).await,
            Store::S3(tier) => tier.head(key).await,
        }
    }

    /// Reads a range of the object `key`, which must still have this `etag`. A range beyond the object's end is an
    /// error.
    pub async fn get_range(&self, key: &str, etag: &str, range: ByteRange) -> Result<Bytes, TierError> {
        match &self.store {
            Store::File(tier) => tier.clone().get_range(key, etag, range).await,
            Store::S3(tier) => tier.get_range(key, etag, range).await,
        }
    }

    /// Writes the object `key` from `data`, of about `size_hint` bytes, and returns its metadata. An error in `data`
    /// aborts the write and leaves nothing behind. If the tier has owners, `owner` must have permission, and becomes
    /// the owner of the file and of any directories created for it.
    ///
    /// For `s3`, [`PutMode::Create`] is atomic up to [`s3::SINGLE_PUT_BYTES`]. For larger objects, the key is only
    /// checked just before the upload begins and just before it is completed.
    pub async fn put<S>(
        &self,
        key: &str,
        data: S,
        size_hint: Option<u64>,
        mode: PutMode,
        owner: Option<&TierUser>,
    ) -> Result<ObjectMeta, TierError>
    where
        S: Stream<Item = Result<Bytes, TierError>> + Send + Unpin,
    {
        self.put_with_modes(key, data, size_hint, mode, owner, Modes::default()).await
    }

    /// Like [`Self::put`], with the permissions that a directory tier gives the object.
    pub async fn put_with_modes<S>(
        &self,
        key: &str,
        data: S,
        size_hint: Option<u64>,
        mode: PutMode,
        owner: Option<&TierUser>,
        modes: Modes,
    ) -> Result<ObjectMeta, TierError>
    where
        S: Stream<Item = Result<Bytes, TierError>> + Send + Unpin,
    {
        self.check_not_evicted(key, owner)?;
        match &self.store {
            Store::File(tier) => tier.as_user(owner).put(key, data, mode, modes).await,
            Store::S3(tier) => tier.put(key, data, size_hint, mode).await,
        }
    }

    /// Deletes objects. Missing ones are ignored.
    pub async fn delete(&self, keys: Vec<String>) -> Result<(), TierError> {
        match &self.store {
            Store::File(tier) => tier.clone().delete(keys).await,
            Store::S3(tier) => tier.delete(keys).await,
        }
    }

    /// Checks that `user` may read the object or list the directory at `prefix`, or, with `write`, create objects below
    /// it. A tier without owners refuses only evicted data.
    pub async fn check_access(&self, user: &TierUser, prefix: &str, write: bool) -> Result<(), TierError> {
        self.check_not_evicted(prefix, Some(user))?;
        match &self.store {
            Store::File(tier) => tier.as_user(Some(user)).check_access(user.clone(), prefix, write).await,
            Store::S3(_) => Ok(()),
        }
    }

    /// Checks that the site's credentials may create objects in the directory `prefix`, without leaving any.
    pub async fn try_credentials(&self, prefix: &str) -> Result<(), TierError> {
        match &self.store {
            Store::File(_) => Ok(()),
            Store::S3(tier) => tier.try_upload(&name::join(prefix, ".forebay-check")).await,
        }
    }
}
