//! Uploads a large object in concurrent parts. Each part is retried by itself, on any endpoint.

use std::sync::Arc;

use bytes::Bytes;
use forebay_wire::tier::TierError;
use futures::stream::{Stream, StreamExt};
use object_store::multipart::PartId;
use object_store::path::Path;
use object_store::{Attribute, PutMultipartOptions, PutPayload};
use tokio::task::JoinSet;

use super::connection::Retry;
use super::fault::{Cause, Fault};
use super::journal::Record;
use super::settings::Kind;
use super::upload::attributes;
use super::{RemoteTier, quoted_etag, random_name, timestamp};
use crate::{ObjectMeta, PutMode, PutOptions, UserMetadata};

/// Metadata with a random value, by which an upload recognizes its object if the response to its completion is lost.
pub(super) const UPLOAD_MARK: &str = "forebayupload";
const MIB: u64 = 1024 * 1024;
/// Part size if the object's size is unknown: enough for 160 GB within S3's limit of 10,000 parts.
const PART_BYTES: u64 = 16 * MIB;
const PART_MIN_BYTES: u64 = 8 * MIB;
const PART_MAX_BYTES: u64 = 5 * 1024 * MIB;
/// The largest part of a [`SpreadUpload`]. Its sender holds all of it in memory.
const SPREAD_PART_MAX_BYTES: u64 = 1024 * MIB;
/// Target maximum number of parts, leaving a margin for size hints that are too low.
const PARTS: u64 = 9000;
/// Maximum number of parts in flight. At most this many plus one are in memory.
const CONCURRENT_PARTS: usize = 4;

/// Data that has been received but not yet uploaded.
#[derive(Default)]
pub(super) struct PartBuffer {
    chunks: Vec<Bytes>,
    pub len: u64,
}

impl PartBuffer {
    pub fn push(&mut self, bytes: Bytes) {
        self.len += bytes.len() as u64;
        self.chunks.push(bytes);
    }

    /// Removes and returns the first `len` bytes, or all if there are fewer.
    pub fn take(&mut self, len: u64) -> PutPayload {
        let mut taken = Vec::new();
        let mut left = len.min(self.len);
        self.len -= left;
        let mut chunks = std::mem::take(&mut self.chunks).into_iter();
        for mut chunk in chunks.by_ref() {
            if chunk.len() as u64 > left {
                self.chunks.push(chunk.split_off(left as usize));
                taken.push(chunk);
                break;
            }
            left -= chunk.len() as u64;
            taken.push(chunk);
        }
        self.chunks.extend(chunks);
        taken.into_iter().collect()
    }
}

/// Chooses a part size that fits `size_hint` bytes into [`PARTS`] parts. All parts but the last must have this size.
fn part_bytes(size_hint: Option<u64>) -> u64 {
    match size_hint {
        Some(size) => (size.div_ceil(PARTS).div_ceil(MIB) * MIB).max(PART_MIN_BYTES),
        None => PART_BYTES,
    }
}

/// A multipart upload. Dropping it before it completes aborts it, so that the store keeps no parts.
struct Upload {
    tier: Arc<RemoteTier>,
    path: Path,
    record: Record,
    metadata: UserMetadata,
    in_flight: JoinSet<Result<(usize, PartId), Fault>>,
    parts: Vec<(usize, PartId)>,
    ended: bool,
}

impl Upload {
    async fn begin(tier: &Arc<RemoteTier>, key: &str, path: Path, mut metadata: UserMetadata) -> Result<Self, Fault> {
        let name = random_name()?;
        metadata.insert(UPLOAD_MARK.to_owned(), name.clone());
        // Azure takes the metadata when the upload is completed.
        let initial = &if tier.root.kind == Kind::Azure { UserMetadata::new() } else { metadata.clone() };
        let target = &path;
        let created = tier.request(Retry::Brief, |backend| async move {
            let options = PutMultipartOptions { attributes: attributes(initial), ..PutMultipartOptions::default() };
            Ok(backend.api.create_multipart_opts(target, options).await?)
        });
        let record = Record { name, key: key.to_owned(), upload_id: created.await? };
        let (tier, in_flight, parts) = (tier.clone(), JoinSet::new(), Vec::new());
        let upload = Self { tier, path, record, metadata, in_flight, parts, ended: false };
        upload.tier.journal.begin(&upload.record).await;
        Ok(upload)
    }

    async fn add(&mut self, part: PutPayload) -> Result<(), Fault> {
        self.wait_until(CONCURRENT_PARTS - 1).await?;
        let index = self.parts.len() + self.in_flight.len();
        let (tier, path, id) = (self.tier.clone(), self.path.clone(), self.record.upload_id.clone());
        self.in_flight.spawn(async move {
            let (path, id, part) = (&path, &id, &part);
            let sent = tier.request(Retry::Persistent, |backend| async move {
                Ok(backend.api.put_part(path, id, index, part.clone()).await?)
            });
            Ok((index, sent.await.map_err(vanished_is_transient)?))
        });
        Ok(())
    }

    /// Waits until at most `most` parts are in flight.
    async fn wait_until(&mut self, most: usize) -> Result<(), Fault> {
        while self.in_flight.len() > most {
            let Some(joined) = self.in_flight.join_next().await else { break };
            self.parts.push(joined.map_err(|error| Fault::new(Cause::Rejected, &error.to_string()))??);
        }
        Ok(())
    }

    /// Completes the upload, unless it `creates` an object and the key exists. Returns the object's ETag.
    async fn finish(self, creates: bool) -> Result<String, TierError> {
        let (tier, key) = (self.tier.clone(), self.record.key.clone());
        let explain = |fault| tier.explain(&key, fault);
        // Not every store checks the condition. A transient error here must not cost the parts.
        if creates && tier.exists(&self.path, Retry::Persistent).await.map_err(explain)? {
            return Err(TierError::Exists { url: tier.url(&key) });
        }
        self.complete(creates).await.map_err(explain)
    }

    /// Assembles the parts, and returns the object's ETag.
    async fn complete(mut self, creates: bool) -> Result<String, Fault> {
        self.parts.sort_by_key(|(index, _)| *index);
        let parts: &Vec<PartId> = &self.parts.drain(..).map(|(_, part)| part).collect();
        let (path, id, metadata) = (&self.path, &self.record.upload_id, &self.metadata);
        let send = |conditional: bool| {
            self.tier.request(Retry::Persistent, move |backend| async move {
                let completed = match (&backend.azure, backend.creating.as_ref().filter(|_| conditional)) {
                    (Some(azure), _) => return azure.commit(path, parts, metadata, conditional).await,
                    (None, Some(creating)) => creating.complete_multipart(path, id, parts.clone()).await,
                    (None, None) => backend.api.complete_multipart(path, id, parts.clone()).await,
                };
                Ok(completed?.e_tag.unwrap_or_default())
            })
        };
        let mut completed = send(creates).await;
        // A status of 400 also means that the parts are wrong, which no second request mends.
        if creates && completed.as_ref().is_err_and(|it| it.refuses_condition() && !it.text.contains("InvalidPart")) {
            completed = send(false).await;
        }
        let etag = match completed {
            Ok(etag) => etag,
            Err(fault) => self.own_object().await.ok_or_else(|| vanished_is_transient(fault))?,
        };
        self.ended = true;
        self.tier.journal.end(&self.record.name).await;
        Ok(etag)
    }

    /// Returns the ETag of the object at the key, if this upload wrote it.
    async fn own_object(&self) -> Option<String> {
        let found = self.tier.fetch(&self.path, None).await.ok()?;
        let mark = found.attributes.get(&Attribute::Metadata(UPLOAD_MARK.into()))?;
        found.meta.e_tag.clone().filter(|_| mark.as_ref() == self.record.name)
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if self.ended {
            return;
        }
        self.tier.journal.abandon(&self.record);
        let (tier, record) = (self.tier.clone(), self.record.clone());
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move { tier.abort(&record).await });
        }
    }
}

/// A multipart upload whose parts any host can send, with [`crate::Tier::put_part`]. Dropping it aborts it.
pub struct SpreadUpload {
    upload: Upload,
    creates: bool,
}

impl SpreadUpload {
    /// The store's name for the upload.
    pub fn id(&self) -> &str {
        &self.upload.record.upload_id
    }

    /// Assembles an object of `size_bytes` from the receipts of all its parts, in order.
    pub async fn complete(self, receipts: Vec<String>, size_bytes: u64) -> Result<ObjectMeta, TierError> {
        let Self { mut upload, creates } = self;
        upload.parts = receipts.into_iter().map(|content_id| PartId { content_id }).enumerate().collect();
        let (key, mut metadata) = (upload.record.key.clone(), upload.metadata.clone());
        metadata.remove(UPLOAD_MARK);
        let etag = quoted_etag(&upload.finish(creates).await?);
        let mtime = timestamp(chrono::Utc::now());
        Ok(ObjectMeta { key, size_bytes, etag, mtime, metadata, ..ObjectMeta::default() })
    }
}

/// An upload that the store no longer knows, for example because a lifecycle rule aborted it, can be started again.
fn vanished_is_transient(fault: Fault) -> Fault {
    if fault.cause == Cause::Missing { Fault { cause: Cause::Busy, ..fault } } else { fault }
}

impl RemoteTier {
    /// Uploads `gathered` and the rest of `data`. Returns the object's ETag and size.
    pub(super) async fn put_parts<S>(
        self: &Arc<Self>,
        key: &str,
        (mut gathered, mut data): (PartBuffer, S),
        options: &PutOptions,
    ) -> Result<(String, u64), TierError>
    where
        S: Stream<Item = Result<Bytes, TierError>> + Send + Unpin,
    {
        let explain = |fault| self.explain(key, fault);
        let part_bytes = part_bytes(options.size_hint);
        if part_bytes > PART_MAX_BYTES {
            let most = (PARTS * PART_MAX_BYTES) >> 40;
            return Err(explain(Fault::new(Cause::Rejected, &format!("an object can have at most {most} TiB"))));
        }
        let creates = options.mode == PutMode::Create;
        if creates {
            self.check_absent(key).await?;
        }
        let mut upload = Upload::begin(self, key, self.path(key)?, options.metadata.clone()).await.map_err(explain)?;
        let mut size_bytes = gathered.len;
        loop {
            while gathered.len >= part_bytes {
                upload.add(gathered.take(part_bytes)).await.map_err(explain)?;
            }
            let Some(bytes) = data.next().await.transpose()? else { break };
            size_bytes += bytes.len() as u64;
            gathered.push(bytes);
        }
        if gathered.len > 0 {
            upload.add(gathered.take(u64::MAX)).await.map_err(explain)?;
        }
        upload.wait_until(0).await.map_err(explain)?;
        Ok((upload.finish(creates).await?, size_bytes))
    }

    pub(crate) fn spread_part_bytes(&self, size_bytes: u64) -> Option<u64> {
        let part_bytes = part_bytes(Some(size_bytes)).next_power_of_two();
        // Azure's blocks belong to the key and not to an upload, so a late one could disturb the key's next upload.
        (self.root.kind != Kind::Azure && part_bytes <= SPREAD_PART_MAX_BYTES).then_some(part_bytes)
    }

    pub(crate) async fn begin_spread(
        self: &Arc<Self>,
        key: &str,
        options: &PutOptions,
    ) -> Result<SpreadUpload, TierError> {
        self.check_metadata(key, &options.metadata)?;
        let creates = options.mode == PutMode::Create;
        if creates {
            self.check_absent(key).await?;
        }
        let begun = Upload::begin(self, key, self.path(key)?, options.metadata.clone()).await;
        Ok(SpreadUpload { upload: begun.map_err(|fault| self.explain(key, fault))?, creates })
    }

    pub(crate) async fn put_part(
        &self,
        key: &str,
        upload_id: &str,
        index: usize,
        data: Vec<Bytes>,
    ) -> Result<String, TierError> {
        let (path, id, part) = (&self.path(key)?, &upload_id.to_owned(), &PutPayload::from_iter(data));
        let sent = self.request(Retry::Brief, |backend| async move {
            Ok(backend.api.put_part(path, id, index, part.clone()).await?.content_id)
        });
        sent.await.map_err(|fault| self.explain(key, fault))
    }

    /// Begins an upload and aborts it. That needs the same permission as a write, and creates no object.
    pub(crate) async fn try_upload(self: &Arc<Self>, key: &str) -> Result<(), TierError> {
        let explain = |fault| self.explain(key, fault);
        let path = self.path(key)?;
        let mut upload = Upload::begin(self, key, path.clone(), UserMetadata::new()).await.map_err(explain)?;
        // An Azure upload begins with its first block, which expires by itself.
        if self.root.kind == Kind::Azure {
            let (path, id) = (&path, &upload.record.upload_id);
            let sent = self.request(Retry::Brief, |backend| async move {
                Ok(backend.api.put_part(path, id, 0, PutPayload::from_static(b"trial")).await?)
            });
            sent.await.map_err(explain)?;
        }
        upload.ended = true;
        self.journal.abandon(&upload.record);
        self.abort(&upload.record).await;
        Ok(())
    }

    /// Aborts an upload. Returns false if the store is unavailable, in which case the journal keeps the upload.
    async fn abort(&self, record: &Record) -> bool {
        if let Ok(path) = &self.path(&record.key) {
            let id = &record.upload_id;
            let sent =
                self.request(Retry::Brief, |backend| async move { Ok(backend.api.abort_multipart(path, id).await?) });
            match sent.await {
                Err(fault) if fault.is_transient() || fault.cause == Cause::Credentials => return false,
                Err(fault) if fault.cause != Cause::Missing => {
                    let url = self.url(&record.key);
                    tracing::info!(url, %fault, "cannot abort a multipart upload: only a lifecycle rule can remove it");
                }
                _ => {}
            }
        }
        self.journal.end(&record.name).await;
        true
    }

    pub(crate) async fn abort_abandoned_uploads(&self) {
        let records = self.journal.abandoned().await.unwrap_or_else(|error| {
            tracing::warn!(url = self.url(""), %error, "cannot read the records of multipart uploads");
            Vec::new()
        });
        for record in records {
            if !self.abort(&record).await {
                return;
            }
        }
    }
}

#[cfg(test)]
#[path = "multipart_tests.rs"]
mod tests;
