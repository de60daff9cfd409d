//! Reads, writes and deletes uploaded snapshots. It needs a store but no cluster, so movers and the command line share
//! it. [`forebay_tier::upload`] is the format.

mod claims;
mod commit;
mod delete;
mod reader;
mod receipts;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use forebay_crypto::DataKey;
use forebay_object::{Modes, ObjectMeta, PutMode, Tier};
use forebay_tier::evict::blocks::{self, Encoder};
use forebay_tier::upload::{Locator, MANIFESTS, MARKERS, Manifest, OBJECTS, Object, number_of};
use forebay_types::{ByteRange, ObjectRef, TierId};
use forebay_wire::tier::TierError;
use futures::stream::{self, StreamExt};

pub use self::claims::Claim;
pub use self::delete::Deletion;
pub use self::reader::{Inodes, PackReader};
use crate::read_verified;

/// The most data that one request reads.
const READ_BYTES: u64 = 8 << 20;
/// The largest manifest that is read.
const MANIFEST_MAX_BYTES: u64 = 256 << 20;

/// One upload, and the repository that it shares with the other uploads of its filesystem.
#[derive(Clone, Debug)]
pub struct Repository {
    tier: Tier,
    locator: Locator,
    key: Option<DataKey>,
}

impl Repository {
    /// Returns the upload at `locator`. `tier` is the store at the locator's root.
    pub fn new(tier: Tier, locator: Locator) -> Self {
        Self { tier, locator, key: None }
    }

    /// Sets the key of the repository's packs and segments. All its uploads have the same.
    #[must_use]
    pub fn with_key(self, key: Option<DataKey>) -> Self {
        Self { key, ..self }
    }

    /// The key that it was given.
    pub(crate) fn key(&self) -> Option<&DataKey> {
        self.key.as_ref()
    }

    /// Where the upload is.
    pub fn locator(&self) -> &Locator {
        &self.locator
    }

    /// Returns another upload of the same repository.
    #[must_use]
    pub fn with_number(&self, number: u32) -> Self {
        Self { locator: self.locator.with_number(number), ..self.clone() }
    }

    /// Reads and checks the upload's manifest.
    pub async fn manifest(&self) -> Result<Manifest, TierError> {
        let key = self.locator.manifest_key();
        let data = self.read_unsized(&key).await?;
        Manifest::decode(&self.locator, &data).map_err(|fault| self.damaged(&key, fault.0))
    }

    /// Lists the numbers of the repository's complete uploads.
    pub async fn complete(&self) -> Result<BTreeSet<u32>, TierError> {
        self.numbers(MANIFESTS).await
    }

    /// Lists the numbers of the uploads that are running or were interrupted.
    pub async fn unfinished(&self) -> Result<BTreeSet<u32>, TierError> {
        self.numbers(MARKERS).await
    }

    /// Whether the repository has data and no upload, which only an interrupted deletion or a loss in the store leaves.
    pub async fn has_lost_its_manifests(&self) -> Result<bool, TierError> {
        if !self.complete().await?.is_empty() {
            return Ok(false);
        }
        // In this order, an upload or a deletion that is running shows itself.
        let objects = self.objects().await?;
        Ok(!objects.is_empty()
            && self.unfinished().await?.is_empty()
            && self.complete().await?.is_empty()
            && self.objects().await? == objects)
    }

    async fn numbers(&self, directory: &str) -> Result<BTreeSet<u32>, TierError> {
        Ok(self.list(directory).await?.keys().filter_map(|name| number_of(name)).collect())
    }

    /// Lists the packs and segments: their keys below the repository, and their stored sizes.
    pub async fn objects(&self) -> Result<BTreeMap<String, u64>, TierError> {
        let listed = self.list(OBJECTS).await?.into_iter().map(|(name, size)| (format!("{OBJECTS}/{name}"), size));
        Ok(listed.filter(|(key, _)| Object::is_key(key)).collect())
    }

    /// Returns the sizes of the objects in a directory of the repository, by their keys below that directory.
    async fn list(&self, directory: &str) -> Result<BTreeMap<String, u64>, TierError> {
        self.list_below(&self.locator.key(directory)).await
    }

    async fn list_below(&self, prefix: &str) -> Result<BTreeMap<String, u64>, TierError> {
        let (mut listing, mut found) = (self.tier.list(prefix, None), BTreeMap::new());
        while let Some(listed) = listing.next().await {
            let object = match listed {
                Err(TierError::Missing { .. }) => continue,
                listed => listed?,
            };
            if let Some(name) = object.key.strip_prefix(prefix).and_then(|rest| rest.strip_prefix('/')) {
                found.insert(name.to_owned(), object.size_bytes);
            }
        }
        Ok(found)
    }

    /// Returns the error for an object with invalid contents.
    pub(crate) fn damaged(&self, key: &str, reason: String) -> TierError {
        TierError::Verify { url: self.tier.url(key), reason }
    }

    /// Checks that a pack or segment exists and has its size.
    pub(crate) async fn head(&self, object: &Object) -> Result<ObjectMeta, TierError> {
        let key = self.locator.key(&object.key);
        let found = self.tier.head(&key).await?;
        self.check_size(&key, found.size_bytes, object.bytes)?;
        Ok(found)
    }

    /// Checks a pack or segment like [`Self::head`] and, if `reads`, verifies all its checksums.
    pub async fn verify(&self, object: &Object, reads: bool) -> Result<(), TierError> {
        let (found, key) = (self.head(object).await?, self.locator.key(&object.key));
        self.tier.check_readable(&found)?;
        let len = if reads { object.bytes } else { 0 };
        self.read(&key, &found.etag, object.bytes, ByteRange::new(0, len)).await.map(drop)
    }

    fn check_size(&self, key: &str, stored_bytes: u64, data_bytes: u64) -> Result<(), TierError> {
        let expected = blocks::stored_bytes(data_bytes);
        if stored_bytes == expected {
            return Ok(());
        }
        Err(self.damaged(key, format!("it has {stored_bytes} bytes instead of {expected}")))
    }

    /// Reads and verifies a range of the data of an object that has `object_bytes` of it.
    async fn read(&self, key: &str, etag: &str, object_bytes: u64, range: ByteRange) -> Result<Vec<u8>, TierError> {
        // The tier's id is not used: the store is given.
        let object = ObjectRef { tier: TierId(0), key: key.to_owned(), etag: etag.to_owned(), object_bytes, offset: 0 };
        let (mut data, mut at) = (Vec::with_capacity(range.len as usize), range.offset);
        while at < range.end() {
            let piece = ByteRange::between(at, range.end().min(at + READ_BYTES));
            data.extend_from_slice(&read_verified(&self.tier, &object, self.key.as_slice(), piece).await?);
            at = piece.end();
        }
        Ok(data)
    }

    /// Reads a manifest or a marker, whose size no other object gives.
    pub(crate) async fn read_unsized(&self, key: &str) -> Result<Vec<u8>, TierError> {
        let found = self.tier.head(key).await?;
        let Some(len) = blocks::data_bytes(found.size_bytes).filter(|len| *len <= MANIFEST_MAX_BYTES) else {
            return Err(self.damaged(key, format!("it cannot have {} bytes", found.size_bytes)));
        };
        self.read(key, &found.etag, len, ByteRange::new(0, len)).await
    }

    /// Writes an object and reads it back. Removes it if it is damaged. Returns its stored size.
    pub(crate) async fn write(&self, key: &str, data: &[u8], mode: PutMode) -> Result<u64, TierError> {
        let len = data.len() as u64;
        let stored = Bytes::from(Encoder::new(key, len).with_key(self.key()).encode(data));
        let size_hint = Some(stored.len() as u64);
        let private = Modes { file: 0o600, directories: vec![0o700; key.matches('/').count()], ..Modes::default() };
        let body = stream::iter([Ok::<Bytes, TierError>(stored)]).boxed();
        let put = self.tier.put_with_modes(key, body, size_hint, mode, None, private).await?;
        let verified = match self.check_size(key, put.size_bytes, len) {
            Ok(()) => self.read(key, &put.etag, len, ByteRange::new(0, len)).await.map(drop),
            Err(error) => Err(error),
        };
        if matches!(verified, Err(TierError::Verify { .. } | TierError::Invalid { .. })) {
            self.remove(key).await?;
        }
        verified.map(|()| put.size_bytes)
    }

    /// Deletes an object, if it exists.
    pub(crate) async fn remove(&self, key: &str) -> Result<(), TierError> {
        self.tier.delete(vec![key.to_owned()]).await
    }
}
