//! A prefix in an S3 bucket, an Azure container or a Google Cloud Storage bucket, as a cold tier.
//!
//! The `object_store` crate builds and signs the requests. Its retries are off: `connection` retries, so that the next
//! attempt can go to another endpoint or use new credentials. `transport` sits below it and turns every failure into a
//! `Fault`, which says whether another attempt can help. Listings are parsed here, because `object_store` fails a whole
//! page on one key that is not a valid path.

mod azure;
mod backend;
mod balance;
mod checksum;
mod connection;
mod fault;
mod journal;
mod list;
mod multipart;
mod page;
mod parts;
mod provider;
mod replace;
mod settings;
mod transport;
mod trial;
mod upload;
mod versions;
mod xml;

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use chrono::{DateTime, Utc};
use forebay_types::{ByteRange, Timestamp};
use forebay_wire::store::StoreSettings;
use forebay_wire::tier::TierError;
use futures::future::FutureExt;
use futures::stream::{self, StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{Attribute, GetOptions, GetRange, GetResult, ObjectStoreExt};

pub use self::checksum::{Checksum, Comparison};
use self::connection::{Connection, Retry};
use self::fault::{Cause, Fault};
use self::journal::Journal;
pub use self::multipart::SpreadUpload;
use self::settings::Root;
pub use self::settings::{check_settings, parse_endpoints};
use self::transport::ArchiveClass;
use crate::{ObjectMeta, name};

/// Up to this size, in bytes, an object is written with one request.
pub const SINGLE_PUT_BYTES: usize = 8 * 1024 * 1024;
/// The names of trial objects begin with this. Listings leave them out.
pub(crate) const TRIAL_NAME: &str = ".forebay-check";
/// Concurrent requests of one deletion. Not every store has bulk deletion.
const CONCURRENT_DELETES: usize = 16;
/// Concurrent requests for the sizes of an object's parts.
const CONCURRENT_PARTS: usize = 16;

/// How long a copy within the store may be pending. The caller then uploads the data instead.
const COPY_PATIENCE: Duration = Duration::from_secs(60);

/// A prefix in an object store.
#[derive(Debug)]
pub struct RemoteTier {
    root: Root,
    connection: Mutex<Arc<Connection>>,
    journal: Journal,
}

impl RemoteTier {
    pub(crate) fn open(url: &str, settings: &StoreSettings, journal: Option<PathBuf>) -> Result<Self, TierError> {
        let root = Root::parse(url)?;
        let connection = Mutex::new(Arc::new(Connection::new(&root, settings)?));
        Ok(Self { root, connection, journal: Journal::new(journal) })
    }

    pub(crate) fn reconfigure(&self, settings: &StoreSettings) -> Result<(), TierError> {
        if self.connection().settings != *settings {
            let connection = Arc::new(Connection::new(&self.root, settings)?);
            *lock(&self.connection) = connection;
        }
        Ok(())
    }

    fn connection(&self) -> Arc<Connection> {
        lock(&self.connection).clone()
    }

    pub(crate) fn url(&self, key: &str) -> String {
        name::join(&self.root.bucket_url(), &name::join(&self.root.prefix, key))
    }

    /// Returns the object's full key in the bucket.
    pub(crate) fn path(&self, key: &str) -> Result<Path, TierError> {
        let bad = |reason: String| TierError::BadName { url: self.url(key), reason };
        name::check(key).map_err(|reason| bad(reason.to_owned()))?;
        Path::parse(name::join(&self.root.prefix, key)).map_err(|e| bad(e.to_string()))
    }

    /// Converts a failed request about `key` to the error that movers report.
    fn explain(&self, key: &str, fault: Fault) -> TierError {
        let (url, reason) = (self.url(key), fault.text);
        match fault.cause {
            Cause::Unreachable | Cause::Busy => TierError::Unavailable { url, reason },
            Cause::Missing => TierError::Missing { url },
            Cause::NoBucket => TierError::Missing { url: self.root.bucket_url() },
            Cause::Denied | Cause::Credentials => TierError::Forbidden { url, reason },
            Cause::Archived => TierError::Archived { url },
            Cause::Exists => TierError::Exists { url },
            Cause::Tls | Cause::Rejected => TierError::Rejected { url, reason },
        }
    }

    /// Sends a `GET` request for a range, or a `HEAD` request for `None`.
    async fn fetch(&self, path: &Path, range: Option<ByteRange>) -> Result<GetResult, Fault> {
        self.request(Retry::Brief, |backend| async move {
            let range = range.map(|range| GetRange::Bounded(range.offset..range.end()));
            let options = GetOptions { head: range.is_none(), range, ..GetOptions::default() };
            Ok(backend.api.get_opts(path, options).await?)
        })
        .await
    }

    pub(crate) async fn head(&self, key: &str) -> Result<ObjectMeta, TierError> {
        let path = self.path(key)?;
        let found = match self.fetch(&path, None).await {
            Ok(found) => found,
            Err(fault) => return Err(self.explain(key, self.clarify(&path, fault).await)),
        };
        let mut object = object(key, &found);
        if found.extensions.get::<ArchiveClass>().is_some() && object.size_bytes > 0 {
            object.archived = self.is_archived(key).await?;
        }
        Ok(object)
    }

    /// Finds the reason for a refused `HEAD` request, whose response has no body. Under a policy that limits listings
    /// to some prefixes, S3 also refuses that request for a key that does not exist.
    async fn clarify(&self, path: &Path, fault: Fault) -> Fault {
        if !matches!(fault.status, 300..=403) {
            return fault;
        }
        match self.first_page(path.as_ref()).await {
            Ok(page) if fault.status == 403 && page.entries.iter().all(|entry| entry.key != path.as_ref()) => {
                Fault::new(Cause::Missing, "no such key")
            }
            Err(listing) if listing.status == fault.status => listing,
            _ => fault,
        }
    }

    /// Whether a non-empty object of an archive class is unreadable. It may have been restored, and some stores use the
    /// names of those classes for data that is online.
    async fn is_archived(&self, key: &str) -> Result<bool, TierError> {
        match self.fetch(&self.path(key)?, Some(ByteRange::new(0, 1))).await {
            Err(fault) if fault.is_transient() => Err(self.explain(key, fault)),
            result => Ok(result.is_err_and(|fault| fault.cause == Cause::Archived)),
        }
    }

    /// Reads a range. It compares the response's ETag instead of sending `If-Match`, which some stores ignore and others
    /// match only with or only without quotes.
    pub(crate) async fn get(&self, key: &str, etag: &str, range: ByteRange) -> Result<(Bytes, ObjectMeta), TierError> {
        let unchanged = |object: ObjectMeta| match crate::same_etag(&object.etag, etag) {
            true => Ok(object),
            false => Err(TierError::Changed { url: self.url(key), expected: etag.to_owned(), found: object.etag }),
        };
        let beyond_end = || TierError::Invalid {
            reason: format!("{} has no bytes {}..{}", self.url(key), range.offset, range.end()),
        };
        // HTTP cannot express an empty range.
        if range.len == 0 {
            return Ok((Bytes::new(), unchanged(self.head(key).await?)?));
        }
        let found = match self.fetch(&self.path(key)?, Some(range)).await {
            Ok(found) => found,
            Err(fault) if fault.cause == Cause::Rejected => {
                let now = unchanged(self.head(key).await?)?;
                return Err(if now.size_bytes < range.end() { beyond_end() } else { self.explain(key, fault) });
            }
            Err(fault) => return Err(self.explain(key, fault)),
        };
        let object = match found.meta.e_tag {
            Some(_) => object(key, &found),
            None => self.head(key).await?,
        };
        let object = unchanged(object)?;
        let data = found.bytes().await.map_err(|error| self.explain(key, error.into()))?;
        if data.len() as u64 == range.len { Ok((data, object)) } else { Err(beyond_end()) }
    }

    pub(crate) async fn get_with_checksum(
        &self,
        key: &str,
        etag: &str,
        size_bytes: Option<u64>,
    ) -> Result<(Bytes, Option<Checksum>), TierError> {
        let path = &self.path(key)?;
        let found = self.request(Retry::Brief, |backend| async move {
            let range = size_bytes.map(|end| GetRange::Bounded(0..end));
            let options = GetOptions { head: range.is_none(), range, ..GetOptions::default() };
            Ok(backend.checksums.as_ref().unwrap_or(&backend.api).get_opts(path, options).await?)
        });
        let found: GetResult = found.await.map_err(|fault| self.explain(key, fault))?;
        let now = object(key, &found).etag;
        if !crate::same_etag(&now, etag) {
            return Err(TierError::Changed { url: self.url(key), expected: etag.to_owned(), found: now });
        }
        let mut checksum = found.extensions.get::<Checksum>().cloned();
        if let Some(of_parts) = checksum.take_if(|it| it.part_count > 0) {
            let sizes = self.part_sizes(path, of_parts.part_count).await.map_err(|fault| self.explain(key, fault))?;
            checksum = of_parts.with_parts(sizes, found.meta.size);
        }
        if size_bytes.is_none() {
            return Ok((Bytes::new(), checksum));
        }
        Ok((found.bytes().await.map_err(|error| self.explain(key, error.into()))?, checksum))
    }

    /// Returns the sizes of an object's `count` parts, or none if the store does not report them.
    async fn part_sizes(&self, path: &Path, count: u16) -> Result<Vec<u64>, Fault> {
        let ask = |number: u16| {
            let size = self.request(Retry::Brief, move |backend| async move {
                let Some(parts) = &backend.parts else { return Ok(None) };
                parts.size_bytes(path, number, count).await
            });
            size.boxed()
        };
        let (mut replies, mut sizes) =
            (stream::iter(1..=count).map(ask).buffered(CONCURRENT_PARTS).boxed(), Vec::new());
        while let Some(reply) = replies.next().await {
            match reply {
                Ok(Some(size_bytes)) => sizes.push(size_bytes),
                Err(fault) if fault.is_transient() => return Err(fault),
                _ => return Ok(Vec::new()),
            }
        }
        Ok(sizes)
    }

    pub(crate) async fn copy(&self, from: &str, key: &str) -> Result<ObjectMeta, TierError> {
        let (from, to) = (&self.path(from)?, &self.path(key)?);
        let copied = self.request(Retry::Brief, |backend| async move {
            match (backend.api.copy(from, to).await.map_err(Fault::from), &backend.azure) {
                (Ok(()), Some(azure)) => azure.finish_copy(to, COPY_PATIENCE).await,
                // An earlier attempt has left a copy pending, perhaps of another source.
                (Err(fault), Some(azure)) if fault.status == 409 => {
                    let _ = azure.finish_copy(to, Duration::ZERO).await;
                    Err(fault)
                }
                (copied, _) => copied,
            }
        });
        copied.await.map_err(|fault| self.explain(key, fault))?;
        self.head(key).await
    }

    pub(crate) async fn delete(&self, keys: Vec<String>) -> Result<(), TierError> {
        let deletions = stream::iter(keys).map(|key| async move { self.delete_one(&key).await }.boxed());
        deletions.buffer_unordered(CONCURRENT_DELETES).boxed().try_collect().await
    }

    async fn delete_one(&self, key: &str) -> Result<(), TierError> {
        let path = &self.path(key)?;
        let deleted = self.request(Retry::Brief, |backend| async move {
            match &backend.azure {
                Some(azure) => azure.delete(path).await,
                None => Ok(backend.api.delete(path).await?),
            }
        });
        match deleted.await {
            Err(fault) if fault.cause != Cause::Missing => Err(self.explain(key, fault)),
            _ => Ok(()),
        }
    }
}

fn object(key: &str, found: &GetResult) -> ObjectMeta {
    let metadata = found.attributes.iter().filter_map(|(attribute, value)| match attribute {
        Attribute::Metadata(name) if name != multipart::UPLOAD_MARK => Some((name.to_string(), value.to_string())),
        _ => None,
    });
    ObjectMeta {
        key: key.to_owned(),
        size_bytes: found.meta.size,
        etag: quoted_etag(found.meta.e_tag.as_deref().unwrap_or_default()),
        mtime: timestamp(found.meta.last_modified),
        metadata: metadata.collect(),
        ..ObjectMeta::default()
    }
}

fn timestamp(time: DateTime<Utc>) -> Timestamp {
    Timestamp { secs: time.timestamp(), nanos: time.timestamp_subsec_nanos().min(999_999_999) }
}

/// Strips the quotes of an ETag, and the mark with which proxies weaken it.
pub(crate) fn bare_etag(etag: &str) -> &str {
    etag.trim().trim_start_matches("W/").trim_matches('"')
}

fn quoted_etag(etag: &str) -> String {
    match bare_etag(etag) {
        "" => String::new(),
        bare => format!("\"{bare}\""),
    }
}

/// Returns 32 random hexadecimal digits.
fn random_name() -> Result<String, Fault> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| Fault::new(Cause::Busy, &format!("no random numbers: {error}")))?;
    Ok(format!("{:032x}", u128::from_le_bytes(bytes)))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
