//! Writes an object: one request if it is small, and a multipart upload otherwise.
//!
//! Some S3 stores ignore `If-None-Match: *`, and some refuse it. A write that must not replace an object therefore looks
//! for the key first, except for a while after the store has been seen to enforce the condition.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_types::ByteRange;
use forebay_wire::tier::TierError;
use futures::stream::{Stream, StreamExt};
use object_store::path::Path;
use object_store::{Attribute, Attributes, GetOptions, PutMode as StoreMode, PutPayload};

use super::connection::Retry;
use super::fault::{Cause, Fault};
use super::multipart::PartBuffer;
use super::settings::Kind;
use super::{RemoteTier, SINGLE_PUT_BYTES, lock, quoted_etag, timestamp};
use crate::{ObjectMeta, PutMode, PutOptions, UserMetadata};

/// Writes with a lookup, after which one more request to test the condition is worth its cost.
const TEST_AFTER_WRITES: u32 = 32;
/// How long the result of that test, or the store's refusal of the condition, is relied on.
pub(super) const TEST_LIFE: Duration = Duration::from_secs(60);

/// How a store treats conditional writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Conditional {
    Enforced,
    Ignored,
    Refused,
}

/// What is known about a store's conditional writes.
#[derive(Debug, Default)]
pub(super) struct Conditions {
    seen: Option<(Conditional, Instant)>,
    untested_writes: u32,
}

impl Conditions {
    pub fn known(&self) -> Option<Conditional> {
        self.seen.filter(|(_, at)| at.elapsed() < TEST_LIFE).map(|(seen, _)| seen)
    }

    fn note(&mut self, seen: Conditional) {
        *self = Self { seen: Some((seen, Instant::now())), untested_writes: 0 };
    }

    fn test_is_due(&mut self) -> bool {
        self.untested_writes = (self.untested_writes + 1) % TEST_AFTER_WRITES;
        self.untested_writes == 0
    }
}

/// An object that fits into one request.
pub(super) struct SmallObject<'a> {
    pub path: &'a Path,
    pub data: PutPayload,
    pub metadata: &'a UserMetadata,
}

pub(super) fn attributes(metadata: &UserMetadata) -> Attributes {
    metadata.iter().map(|(name, value)| (Attribute::Metadata(name.clone().into()), value.clone())).collect()
}

fn fits_headers(metadata: &UserMetadata) -> bool {
    let is_name = |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-'));
    metadata.iter().all(|(name, value)| is_name(name) && value.bytes().all(|byte| matches!(byte, b' '..=b'~')))
}

impl RemoteTier {
    pub(super) fn check_metadata(&self, key: &str, metadata: &UserMetadata) -> Result<(), TierError> {
        if !fits_headers(metadata) {
            return Err(TierError::Invalid { reason: format!("the metadata of {} is not ASCII text", self.url(key)) });
        }
        Ok(())
    }

    pub(crate) async fn put<S>(
        self: &Arc<Self>,
        key: &str,
        mut data: S,
        options: &PutOptions,
    ) -> Result<ObjectMeta, TierError>
    where
        S: Stream<Item = Result<Bytes, TierError>> + Send + Unpin,
    {
        let (path, metadata) = (&self.path(key)?, &options.metadata);
        self.check_metadata(key, metadata)?;
        let mut gathered = PartBuffer::default();
        while gathered.len <= SINGLE_PUT_BYTES as u64 {
            let Some(bytes) = data.next().await else { break };
            gathered.push(bytes?);
        }
        let (etag, size_bytes) = if gathered.len > SINGLE_PUT_BYTES as u64 {
            self.put_parts(key, (gathered, data), options).await?
        } else {
            let size_bytes = gathered.len;
            let object = SmallObject { path, data: gathered.take(u64::MAX), metadata };
            let written = match options.mode {
                PutMode::Create => self.create(&object).await,
                PutMode::Overwrite => self.replace(&object).await,
            };
            (written.map_err(|fault| self.explain(key, fault))?, size_bytes)
        };
        let (key, etag, mtime) = (key.to_owned(), quoted_etag(&etag), timestamp(chrono::Utc::now()));
        Ok(ObjectMeta { key, size_bytes, etag, mtime, metadata: metadata.clone(), ..ObjectMeta::default() })
    }

    /// Sends an existing object again, on the condition that it does not exist. A store checks the right to write first.
    pub(crate) async fn need_writable(&self, key: &str, data: Bytes) -> Result<(), TierError> {
        let object = SmallObject { path: &self.path(key)?, data: data.into(), metadata: &UserMetadata::new() };
        match self.put_once(&object, true).await {
            Err(fault) if fault.cause == Cause::Denied || fault.status == 507 => Err(self.explain(key, fault)),
            _ => Ok(()),
        }
    }

    /// See [`crate::Tier::creates_atomically`].
    pub(crate) async fn creates_atomically(&self, key: &str, data: Bytes, size_bytes: u64) -> bool {
        let known = || lock(&self.connection().conditions).known();
        match (self.root.kind, self.path(key)) {
            (Kind::Azure, _) => true,
            // Google's multipart uploads take no conditions.
            (Kind::Gcs, _) => size_bytes <= SINGLE_PUT_BYTES as u64,
            (Kind::S3, Ok(path)) if known().is_none() => {
                let object = SmallObject { path: &path, data: data.into(), metadata: &UserMetadata::new() };
                self.test_condition(&object, String::new()).await;
                known() == Some(Conditional::Enforced)
            }
            (Kind::S3, _) => known() == Some(Conditional::Enforced),
        }
    }

    /// Writes an object unless its key exists, and returns its ETag.
    pub(super) async fn create(&self, object: &SmallObject<'_>) -> Result<String, Fault> {
        if self.root.kind != Kind::S3 {
            return self.put_once(object, true).await;
        }
        let connection = self.connection();
        let known = lock(&connection.conditions).known();
        // One gateway that enforces the condition says nothing about the others.
        if known == Some(Conditional::Enforced) && connection.backends.len() == 1 {
            return self.put_once(object, true).await;
        }
        let lookup = match self.exists(object.path, Retry::Brief).await {
            Ok(true) => return Err(Fault::new(Cause::Exists, "the key exists")),
            // A key that may only write has to rely on the condition.
            Err(fault) if fault.cause != Cause::Denied => return Err(fault),
            lookup => lookup,
        };
        if known != Some(Conditional::Refused) {
            match self.put_once(object, true).await {
                Err(fault) if fault.refuses_condition() => {}
                Ok(etag) if known.is_none() && lock(&connection.conditions).test_is_due() => {
                    return Ok(self.test_condition(object, etag).await);
                }
                written => return written,
            }
        }
        lookup?;
        let etag = self.put_once(object, false).await?;
        if known.is_none() {
            lock(&connection.conditions).note(Conditional::Refused);
        }
        Ok(etag)
    }

    /// Repeats the conditional write of an object that was just created, which must fail, and notes whether it did.
    /// Returns the object's ETag afterwards.
    pub(super) async fn test_condition(&self, object: &SmallObject<'_>, etag: String) -> String {
        let (seen, etag) = match self.send_put(object, &StoreMode::Create, &AtomicBool::new(false)).await {
            Ok(newer) => (Conditional::Ignored, newer),
            Err(fault) if fault.cause == Cause::Exists => (Conditional::Enforced, etag),
            Err(_) => return etag,
        };
        lock(&self.connection().conditions).note(seen);
        etag
    }

    /// Writes an object and returns its ETag. A conditional write whose response was lost finds its own object on the
    /// next attempt, which is not a conflict.
    async fn put_once(&self, object: &SmallObject<'_>, conditional: bool) -> Result<String, Fault> {
        let in_doubt = AtomicBool::new(false);
        let mode = if conditional { StoreMode::Create } else { StoreMode::Overwrite };
        match self.send_put(object, &mode, &in_doubt).await {
            Err(fault) if fault.cause == Cause::Exists && in_doubt.load(Ordering::Relaxed) => {
                self.etag_if_equal(object).await?.ok_or(fault)
            }
            written => written,
        }
    }

    pub(super) async fn send_put(
        &self,
        object: &SmallObject<'_>,
        mode: &StoreMode,
        in_doubt: &AtomicBool,
    ) -> Result<String, Fault> {
        self.request(Retry::Brief, |backend| async move {
            let (mode, attributes) = (mode.clone(), attributes(object.metadata));
            let options = object_store::PutOptions { mode, attributes, ..Default::default() };
            let written = backend.api.put_opts(object.path, object.data.clone(), options).await.map_err(Fault::from);
            in_doubt.fetch_or(written.as_ref().is_err_and(Fault::is_transient), Ordering::Relaxed);
            Ok(written?.e_tag.unwrap_or_default())
        })
        .await
    }

    async fn etag_if_equal(&self, object: &SmallObject<'_>) -> Result<Option<String>, Fault> {
        let len = object.data.content_length() as u64;
        let found = self.fetch(object.path, None).await?;
        if found.meta.size != len || len == 0 {
            return Ok(found.meta.e_tag.filter(|_| found.meta.size == len));
        }
        let found = self.fetch(object.path, Some(ByteRange::new(0, len))).await?;
        let etag = found.meta.e_tag.clone();
        let data = found.bytes().await?;
        Ok(etag.filter(|_| data == Bytes::from(object.data.clone())))
    }

    pub(super) async fn exists(&self, path: &Path, retry: Retry) -> Result<bool, Fault> {
        let found = self.request(retry, |backend| async move {
            backend.api.get_opts(path, GetOptions { head: true, ..GetOptions::default() }).await?;
            Ok(())
        });
        let Err(fault) = found.await else { return Ok(true) };
        match self.clarify(path, fault).await {
            fault if fault.cause == Cause::Missing => Ok(false),
            fault => Err(fault),
        }
    }

    pub(super) async fn check_absent(&self, key: &str) -> Result<(), TierError> {
        match self.exists(&self.path(key)?, Retry::Brief).await.map_err(|fault| self.explain(key, fault))? {
            true => Err(TierError::Exists { url: self.url(key) }),
            false => Ok(()),
        }
    }
}
