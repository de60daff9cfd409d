//! Cold tier I/O: directories and object stores behind one interface.
//!
//! [`Tier`] lists, stats, reads, writes and deletes the objects of either kind of tier, and returns the errors that
//! movers report ([`TierError`]). A tier is a URL: `file:///absolute/directory` ([`mod@file`]), or `s3://bucket/prefix`,
//! `az://container/prefix` or `gs://bucket/prefix` ([`remote`]). An object's key is its `/`-separated path below the
//! tier's root, in UTF-8 without escaping. The crate knows nothing of Forebay filesystems or tasks. It retries a request
//! for seconds, and a step of a multipart upload or of a long listing for minutes.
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
pub mod remote;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use forebay_types::{ByteRange, Timestamp};
use forebay_wire::cluster::TierCredentials;
use forebay_wire::store::{StoreReport, StoreSettings, Trial};
use forebay_wire::tier::{TierError, TierUser};
use futures::Stream;
use futures::stream::{BoxStream, StreamExt};

use crate::file::FileTier;
use crate::remote::{Checksum, RemoteTier, SpreadUpload};

/// User-defined metadata of an object. Values are printable ASCII. Only names of `a-z` and `0-9` survive every store:
/// Azure refuses a hyphen, and Ceph turns an underscore into one.
pub type UserMetadata = BTreeMap<String, String>;

/// An object's metadata.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ObjectMeta {
    /// Its key below the tier's root.
    pub key: String,
    /// Its size, in bytes.
    pub size_bytes: u64,
    /// Its ETag, an opaque value that changes with the contents.
    pub etag: String,
    /// When it was last written.
    pub mtime: Timestamp,
    /// A file's change time, in nanoseconds. Object stores have none.
    pub ctime_ns: Option<i128>,
    /// Its user-defined metadata. Listings of an object store have none.
    pub metadata: UserMetadata,
    /// Whether it is in an archive storage class, and must be restored before it can be read.
    pub archived: bool,
}

impl ObjectMeta {
    /// Whether it is the marker of a directory.
    #[must_use]
    pub fn is_directory(&self) -> bool {
        self.key.ends_with('/')
    }

    /// The ETag that an import records. That of a file also has its change time, because a program can overwrite a file
    /// and restore its modification time.
    #[must_use]
    pub fn source_etag(&self) -> String {
        self.ctime_ns.map_or_else(|| self.etag.clone(), |ctime_ns| file::with_ctime(&self.etag, ctime_ns))
    }

    /// Whether it certainly has the contents that it had with the ETag `recorded`.
    #[must_use]
    pub fn is_unchanged(&self, recorded: &str) -> bool {
        same_etag(recorded, &self.etag)
            || (file::is_same_file(recorded, &self.etag) && file::has_ctime(recorded, self.ctime_ns))
    }
}

/// Whether two ETags are equal apart from quoting, which differs between stores and between their APIs.
#[must_use]
pub fn same_etag(one: &str, other: &str) -> bool {
    remote::bare_etag(one) == remote::bare_etag(other)
}

/// What a write does if the key already exists.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum PutMode {
    /// Fails with [`TierError::Exists`].
    #[default]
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
    /// The file's modification time, if not the time of the write.
    pub mtime: Option<Timestamp>,
}

impl Default for Modes {
    fn default() -> Self {
        Self { file: 0o644, directories: Vec::new(), group: None, mtime: None }
    }
}

/// How an object is written.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PutOptions {
    /// Its approximate size, in bytes.
    pub size_hint: Option<u64>,
    /// What to do if the key exists.
    pub mode: PutMode,
    /// In a directory tier, the user who must have permission, and who owns the file and its new directories.
    pub owner: Option<TierUser>,
    /// Its permissions in a directory tier.
    pub modes: Modes,
    /// Its user-defined metadata in an object store.
    pub metadata: UserMetadata,
}

/// An attached cold tier. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Tier {
    store: Store,
}

#[derive(Clone, Debug)]
enum Store {
    File(Arc<FileTier>),
    Remote(Arc<RemoteTier>),
}

impl Tier {
    /// Opens a tier that has at most one endpoint and one key pair; see [`Self::open_with`].
    pub fn open(url: &str, endpoint: &str, region: &str, credentials: &TierCredentials) -> Result<Self, TierError> {
        Self::open_with(url, &StoreSettings::basic(endpoint, region, credentials), None)
    }

    /// Opens the tier at `url` without contacting it. Multipart uploads are recorded in the directory `journal`, for
    /// [`Self::abort_abandoned_uploads`]. Only one open tier may use that directory.
    pub fn open_with(url: &str, settings: &StoreSettings, journal: Option<PathBuf>) -> Result<Self, TierError> {
        let url = url.trim_end_matches('/');
        let store = match url.strip_prefix("file://") {
            Some(path) => Store::File(Arc::new(FileTier::open(path)?)),
            None => Store::Remote(Arc::new(RemoteTier::open(url, settings, journal)?)),
        };
        Ok(Self { store })
    }

    /// Switches this handle and all its clones to new settings. Running transfers use them from their next request.
    pub fn reconfigure(&self, settings: &StoreSettings) -> Result<(), TierError> {
        match &self.store {
            Store::File(_) => Ok(()),
            Store::Remote(tier) => tier.reconfigure(settings),
        }
    }

    /// Creates the directory of a `file://` tier, but not its parents. Does nothing if it exists, or for another URL.
    pub async fn create_directory(url: &str) -> Result<(), TierError> {
        if url.starts_with("file:")
            && let Store::File(tier) = Self::open_with(url, &StoreSettings::default(), None)?.store
        {
            tier.create_root().await?;
        }
        Ok(())
    }

    /// Tries the tier at `url` and reports what works. Fails if it is unusable. With `write`, it also writes and deletes
    /// a small object in an object store.
    pub async fn try_out(url: &str, settings: &StoreSettings, write: bool) -> Result<StoreReport, TierError> {
        let tier = Self::open_with(url, settings, None)?;
        if let Store::Remote(tier) = tier.store {
            return tier.try_out(settings, write).await;
        }
        let problem = match tier.list("", None).next().await {
            Some(Err(error @ (TierError::Missing { .. } | TierError::Unavailable { .. }))) => return Err(error),
            Some(Err(TierError::BadName { url, reason })) if url == tier.url("") => {
                return Err(TierError::Rejected { url, reason });
            }
            Some(Err(TierError::Forbidden { url, reason })) if url == tier.url("") => Some(reason),
            _ => None,
        };
        Ok(StoreReport { endpoints: Vec::new(), features: vec![Trial { name: "list".into(), problem }] })
    }

    /// Aborts the journal's uploads that are not running: those of a killed process, and those whose abort failed.
    pub async fn abort_abandoned_uploads(&self) {
        if let Store::Remote(tier) = &self.store {
            tier.abort_abandoned_uploads().await;
        }
    }

    /// Whether the tier is an object store, which has neither directories nor owners.
    #[must_use]
    pub fn is_object_store(&self) -> bool {
        matches!(self.store, Store::Remote(_))
    }

    /// Returns a handle whose operations on a directory tier run as `user`; `None` is the operator.
    #[must_use]
    pub fn as_user(&self, user: Option<&TierUser>) -> Self {
        match &self.store {
            Store::File(tier) => Self { store: Store::File(tier.as_user(user)) },
            Store::Remote(_) => self.clone(),
        }
    }

    /// Returns a handle whose temporary files in a directory tier have `writer` in their names. After a host is killed,
    /// any handle with that writer [removes them](FileTier::remove_partial_files) and leaves those of others alone.
    #[must_use]
    pub fn as_writer(&self, writer: Option<u64>) -> Self {
        match &self.store {
            Store::File(tier) => Self { store: Store::File(tier.as_writer(writer)) },
            Store::Remote(_) => self.clone(),
        }
    }

    /// Returns the directory behind this handle, with the handle's user, or `None` for an object store.
    #[must_use]
    pub fn directory(&self) -> Option<Arc<FileTier>> {
        match &self.store {
            Store::File(tier) => Some(tier.clone()),
            Store::Remote(_) => None,
        }
    }

    /// Refuses users the keys of evicted data, which holds everybody's files.
    fn check_not_evicted(&self, key: &str, user: Option<&TierUser>) -> Result<(), TierError> {
        if user.is_some() && name::is_evicted(key) {
            return Err(TierError::Forbidden { url: self.url(key), reason: "evicted data is private".to_owned() });
        }
        Ok(())
    }

    /// Checks that a listed key can be read, and can be the path of a file.
    pub fn check_key(&self, key: &str) -> Result<(), TierError> {
        match &self.store {
            Store::File(tier) => tier.checked(key),
            Store::Remote(tier) => tier.path(key).map(drop),
        }
    }

    /// Checks, without a request, that a listed object can be read. A directory marker needs only a usable key.
    pub fn check_readable(&self, object: &ObjectMeta) -> Result<(), TierError> {
        self.check_key(object.key.strip_suffix('/').unwrap_or(&object.key))?;
        if object.archived { Err(TierError::Archived { url: self.url(&object.key) }) } else { Ok(()) }
    }

    /// The full URL of `key`, for messages.
    #[must_use]
    pub fn url(&self, key: &str) -> String {
        match &self.store {
            Store::File(tier) => tier.url(key),
            Store::Remote(tier) => tier.url(key),
        }
    }

    /// Returns a text that tells a directory from its copies.
    pub async fn place(&self, directory: &str) -> Result<String, TierError> {
        match &self.store {
            Store::File(tier) => tier.clone().place(directory).await,
            Store::Remote(tier) => Ok(tier.url(directory)),
        }
    }

    /// Streams all objects below the directory `prefix` (`""` for the whole tier), lazily and in no particular order.
    ///
    /// An object store yields its keys as they are, including directory markers and keys that [`Self::check_key`]
    /// refuses. In a directory tier, an object that `as_user` may not read yields an error item, and the stream
    /// continues. Any other error ends the stream, so a stream without errors is complete. A prefix that does not exist
    /// is [`TierError::Missing`] in a directory tier, and empty in an object store.
    pub fn list(&self, prefix: &str, as_user: Option<&TierUser>) -> BoxStream<'static, Result<ObjectMeta, TierError>> {
        match &self.store {
            Store::File(tier) => tier.as_user(as_user).list(prefix).boxed(),
            Store::Remote(tier) => tier.clone().list(prefix, as_user.is_none()),
        }
    }

    /// Returns the keys directly in `directory` whose names begin with `start`, in no particular order.
    pub async fn keys_beginning(&self, directory: &str, start: &'static str) -> Result<Vec<String>, TierError> {
        match &self.store {
            Store::File(tier) => tier.clone().keys_beginning(directory, start).await,
            Store::Remote(tier) => tier.keys_beginning(directory, start).await,
        }
    }

    /// Returns the metadata of the object `key`.
    pub async fn head(&self, key: &str) -> Result<ObjectMeta, TierError> {
        match &self.store {
            Store::File(tier) => tier.clone().head(key).await,
            Store::Remote(tier) => tier.head(key).await,
        }
    }

    /// Reads a range of the object `key`, which must still have this `etag`. A range beyond the object's end is an
    /// error.
    pub async fn get_range(&self, key: &str, etag: &str, range: ByteRange) -> Result<Bytes, TierError> {
        match &self.store {
            Store::File(tier) => tier.clone().get_range(key, etag, range).await,
            Store::Remote(tier) => Ok(tier.get(key, etag, range).await?.0),
        }
    }

    /// Reads a range of what `key` was when it had this `etag`. `None` unless the store has kept that as an object version.
    pub async fn get_earlier(&self, key: &str, etag: &str, range: ByteRange) -> Result<Option<Bytes>, TierError> {
        match &self.store {
            Store::Remote(tier) if !range.is_empty() => tier.get_earlier(key, etag, range).await,
            _ => Ok(None),
        }
    }

    /// Like [`Self::get_range`], and also returns the object's metadata.
    pub async fn get(&self, key: &str, etag: &str, range: ByteRange) -> Result<(Bytes, ObjectMeta), TierError> {
        match &self.store {
            Store::File(_) => {
                let object = self.head(key).await?;
                Ok((self.get_range(key, etag, range).await?, object))
            }
            Store::Remote(tier) => tier.get(key, etag, range).await,
        }
    }

    /// Returns an object store's own checksum of an object, which must still have this `etag`. With the object's
    /// `size_bytes`, the same request also returns all its data.
    pub async fn get_with_checksum(
        &self,
        key: &str,
        etag: &str,
        size_bytes: Option<u64>,
    ) -> Result<(Bytes, Option<Checksum>), TierError> {
        match &self.store {
            Store::File(_) => Ok((self.get_range(key, etag, ByteRange::new(0, size_bytes.unwrap_or(0))).await?, None)),
            Store::Remote(tier) => tier.get_with_checksum(key, etag, size_bytes).await,
        }
    }

    /// Like [`Self::put_with`], with default permissions and no user-defined metadata.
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
        let options = PutOptions { size_hint, mode, owner: owner.cloned(), modes, metadata: UserMetadata::new() };
        self.put_with(key, data, options).await
    }

    /// Whether only one of two simultaneous writers can create an object of `size_bytes`. To find out, it may send the
    /// caller's existing object `key` again, which has the contents `data`.
    pub async fn creates_atomically(&self, key: &str, data: Bytes, size_bytes: u64) -> bool {
        match &self.store {
            Store::File(_) => true,
            Store::Remote(tier) => tier.creates_atomically(key, data, size_bytes).await,
        }
    }

    /// Writes the object `key` from `data`, and returns its metadata with the ETag of this very write. An error in
    /// `data` aborts the write and leaves nothing behind.
    ///
    /// Unless the tier [creates atomically](Self::creates_atomically), [`PutMode::Create`] only checks the key just before
    /// the object is written or completed.
    pub async fn put_with<S>(&self, key: &str, data: S, options: PutOptions) -> Result<ObjectMeta, TierError>
    where
        S: Stream<Item = Result<Bytes, TierError>> + Send + Unpin,
    {
        self.check_not_evicted(key, options.owner.as_ref())?;
        match &self.store {
            Store::File(tier) => tier.as_user(options.owner.as_ref()).put(key, data, options.mode, options.modes).await,
            Store::Remote(tier) => tier.put(key, data, &options).await,
        }
    }

    /// The part size, a power of two, for a [`SpreadUpload`] of this size. `None` if the tier cannot take one.
    #[must_use]
    pub fn spread_part_bytes(&self, size_bytes: u64) -> Option<u64> {
        match &self.store {
            Store::File(_) => None,
            Store::Remote(tier) => tier.spread_part_bytes(size_bytes),
        }
    }

    /// Begins to write the object `key` like [`Self::put_with`], but from parts that several hosts send.
    pub async fn begin_spread(&self, key: &str, options: &PutOptions) -> Result<SpreadUpload, TierError> {
        self.check_not_evicted(key, options.owner.as_ref())?;
        self.object_store()?.begin_spread(key, options).await
    }

    /// Sends a part of a [`SpreadUpload`], counted from 0, and returns its receipt. Fails with [`TierError::Missing`] if
    /// the upload has ended.
    pub async fn put_part(
        &self,
        key: &str,
        upload_id: &str,
        index: usize,
        data: Vec<Bytes>,
    ) -> Result<String, TierError> {
        self.object_store()?.put_part(key, upload_id, index, data).await
    }

    fn object_store(&self) -> Result<&Arc<RemoteTier>, TierError> {
        match &self.store {
            Store::File(_) => Err(TierError::Invalid { reason: format!("{} takes no parts", self.url("")) }),
            Store::Remote(tier) => Ok(tier),
        }
    }

    /// Has the store copy one version of an object to `key`, without sending its data. `modes` are for a directory tier.
    pub async fn copy(&self, (from, etag): (&str, &str), key: &str, modes: Modes) -> Result<ObjectMeta, TierError> {
        self.get_range(from, etag, ByteRange::new(0, 1)).await?;
        match &self.store {
            Store::File(tier) => tier.clone().copy(from, key, modes).await,
            Store::Remote(tier) => tier.copy(from, key).await,
        }
    }

    /// Fails if the tier is read-only or full, and changes nothing. The object `key` must exist and hold `data`.
    pub async fn need_writable(&self, key: &str, data: Bytes) -> Result<(), TierError> {
        match (&self.store, self.directory()) {
            (Store::Remote(tier), _) => tier.need_writable(key, data).await,
            (_, Some(directory)) => directory.need_writable().await,
            (_, None) => Ok(()),
        }
    }

    /// Deletes objects. Missing ones are ignored.
    pub async fn delete(&self, keys: Vec<String>) -> Result<(), TierError> {
        match &self.store {
            Store::File(tier) => tier.clone().delete(keys).await,
            Store::Remote(tier) => tier.delete(keys).await,
        }
    }

    /// Checks that `user` may read the object or list the directory at `prefix`, or, with `write`, create objects below
    /// it. A tier without owners refuses only evicted data.
    pub async fn check_access(&self, user: &TierUser, prefix: &str, write: bool) -> Result<(), TierError> {
        self.check_not_evicted(prefix, Some(user))?;
        match &self.store {
            Store::File(tier) => tier.as_user(Some(user)).check_access(user.clone(), prefix, write).await,
            Store::Remote(_) => Ok(()),
        }
    }

    /// Checks that the site's credentials may create objects in the directory `prefix`, without leaving any.
    pub async fn try_credentials(&self, prefix: &str) -> Result<(), TierError> {
        match &self.store {
            Store::File(_) => Ok(()),
            Store::Remote(tier) => tier.try_upload(&name::join(prefix, remote::TRIAL_NAME)).await,
        }
    }
}
