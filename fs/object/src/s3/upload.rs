//! Writes an object: one request if it is small, and a multipart upload otherwise.

use bytes::Bytes;
use forebay_wire::tier::TierError;
use futures::stream::{FuturesUnordered, Stream, StreamExt};
use object_store::{Error, MultipartUpload, ObjectStore, ObjectStoreExt, PutMode as StoreMode, PutPayload, UploadPart};

use super::{S3Tier, SINGLE_PUT_BYTES};
use crate::{ObjectMeta, PutMode};

const MIB: u64 = 1024 * 1024;
/// Part size if the object's size is unknown: enough for 160 GB within S3's limit of 10,000 parts.
const PART_BYTES: u64 = 16 * MIB;
const PART_MIN_BYTES: u64 = 8 * MIB;
/// Target maximum number of parts, leaving a margin for size hints that are too low.
const PARTS: u64 = 9000;
/// Maximum number of parts in flight. At most this many plus one are in memory.
const CONCURRENT_PARTS: usize = 4;

/// A multipart upload. Dropping it before it completes aborts it, so that the store keeps no parts.
struct Upload {
    parts: Option<Box<dyn MultipartUpload>>,
    under_way: FuturesUnordered<UploadPart>,
}

impl Upload {
    async fn add(&mut self, part: PutPayload) -> Result<(), Error> {
        while self.under_way.len() >= CONCURRENT_PARTS {
            self.under_way.next().await.transpose()?;
        }
        let upload = self.parts.as_mut().expect("present until the upload ends");
        self.under_way.push(upload.put_part(part));
        Ok(())
    }

    async fn wait(&mut self) -> Result<(), Error> {
        while self.under_way.next().await.transpose()?.is_some() {}
        Ok(())
    }

    async fn complete(mut self) -> Result<(), Error> {
        self.parts.as_mut().expect("present until the upload ends").complete().await?;
        self.parts = None;
        Ok(())
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        let Some(mut upload) = self.parts.take() else { return };
        tokio::spawn(async move {
            if let Err(error) = upload.abort().await {
                tracing::warn!(%error, "cannot abort a multipart upload: its parts remain until a lifecycle rule removes them");
            }
        });
    }
}

/// Data that has been received but not yet uploaded.
#[derive(Default)]
struct PartBuffer {
    chunks: Vec<Bytes>,
    len: u64,
}

impl PartBuffer {
    fn push(&mut self, bytes: Bytes) {
        self.len += bytes.len() as u64;
        self.chunks.push(bytes);
    }

    /// Removes and returns the first `len` bytes, or all if there are fewer.
    fn take(&mut self, len: u64) -> PutPayload {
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

impl S3Tier {
    /// Begins an upload and aborts it. That needs the same permission as a write, and creates no object.
    pub(crate) async fn try_upload(&self, key: &str) -> Result<(), TierError> {
        let path = self.path(key)?;
        self.within(key, async {
            let mut upload = self.store.put_multipart(&path).await.map_err(|e| self.explain(key, &e))?;
            if let Err(error) = upload.abort().await {
                tracing::info!(error = %self.explain(key, &error), "an empty trial upload could not be aborted");
            }
            Ok(())
        })
        .await
    }

    pub(crate) async fn put<S>(
        &self,
        key: &str,
        mut data: S,
        size_hint: Option<u64>,
        mode: PutMode,
    ) -> Result<ObjectMeta, TierError>
    where
        S: Stream<Item = Result<Bytes, TierError>> + Send + Unpin,
    {
        let path = self.path(key)?;
        let mut gathered = PartBuffer::default();
        while let Some(bytes) = data.next().await {
            gathered.push(bytes?);
            if gathered.len > SINGLE_PUT_BYTES as u64 {
                return self.put_parts(key, &path, gathered, data, part_bytes(size_hint), mode).await;
            }
        }
        let store_mode = match mode {
            PutMode::Create => StoreMode::Create,
            PutMode::Overwrite => StoreMode::Overwrite,
        };
        let payload = gathered.take(u64::MAX);
        self.within(key, async {
            match self.store.put_opts(&path, payload, store_mode.into()).await {
                Err(Error::Precondition { .. }) => Err(TierError::Exists { url: self.url(key) }),
                other => other.map_err(|e| self.explain(key, &e)),
            }
        })
        .await?;
        self.head(key).await
    }

    async fn put_parts<S>(
        &self,
        key: &str,
        path: &object_store::path::Path,
        mut gathered: PartBuffer,
        mut data: S,
        part_bytes: u64,
        mode: PutMode,
    ) -> Result<ObjectMeta, TierError>
    where
        S: Stream<Item = Result<Bytes, TierError>> + Send + Unpin,
    {
        self.absent(key, mode).await?;
        let explain = |e: Error| self.explain(key, &e);
        let begin = async { self.store.put_multipart(path).await.map_err(explain) };
        let parts = self.within(key, begin).await?;
        let mut upload = Upload { parts: Some(parts), under_way: FuturesUnordered::new() };
        loop {
            while gathered.len >= part_bytes {
                let part = gathered.take(part_bytes);
                self.within(key, async { upload.add(part).await.map_err(explain) }).await?;
            }
            match data.next().await {
                Some(bytes) => gathered.push(bytes?),
                None => break,
            }
        }
        let end = async {
            if gathered.len > 0 {
                upload.add(gathered.take(u64::MAX)).await.map_err(explain)?;
            }
            upload.wait().await.map_err(explain)?;
            self.absent(key, mode).await?;
            upload.complete().await.map_err(explain)
        };
        self.within(key, end).await?;
        self.head(key).await
    }

    /// In `Create` mode, fails if the object already exists.
    async fn absent(&self, key: &str, mode: PutMode) -> Result<(), TierError> {
        if mode == PutMode::Overwrite {
            return Ok(());
        }
        match self.head(key).await {
            Ok(_) => Err(TierError::Exists { url: self.url(key) }),
            Err(TierError::Missing { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
#[path = "upload_tests.rs"]
mod tests;
