//! Reads imported objects, and verifies every byte before it is used.
//!
//! A read is compared with the [hashes] in its file's [`record`], or else with the store's own checksum. If those cover
//! much more than the read, the mover first reads all that they cover, and keeps finer hashes of it for later reads.
//! Hashes identify an object better than its ETag does, so an object that has them is read under any ETag.
//!
//! [hashes]: forebay_tier::hashes

mod etags;
pub(crate) mod record;

use std::collections::{HashSet, VecDeque};
use std::sync::{Arc, Mutex, OnceLock};

use bytes::{Bytes, BytesMut};
use forebay_object::Tier;
use forebay_object::file::has_same_owner;
use forebay_tier::evict::key;
use forebay_tier::expected::Expected;
use forebay_tier::hashes::{BLOCK_MIN_BYTES, BlockDigest, Hashes};
use forebay_types::{ByteRange, FsId, InodeId, ObjectRef, TierId};
use forebay_wire::tier::TierError;
use futures::future::{BoxFuture, FutureExt};
use futures::stream::{self, StreamExt, TryStreamExt};
use tokio::sync::{OnceCell, Semaphore};

use crate::evict::read_object;
use crate::stores::Stores;
use crate::{lock, replaced};

/// A block is hashed from reads of this size, and this many at a time.
const READ_BYTES: u64 = 2 << 20;
const CONCURRENT_READS: usize = 4;
/// Blocks that a host hashes at once, which bounds the memory of those reads.
const CONCURRENT_BLOCKS: usize = 8;
/// Results that a host keeps, each of at most 32 KiB.
const KEPT_MAX: usize = 256;
/// Reads before a mismatch is final, because the data may be damaged in transit.
const READS: u32 = 2;

/// `None` for an object of which its store has no checksum.
type Computed = Option<Arc<Hashes>>;

/// The hashes that this host has computed and verified. Readers that need the same ones wait for each other.
pub(crate) struct Cache {
    /// The latest to be used comes first.
    kept: Mutex<VecDeque<(String, Arc<OnceCell<Computed>>)>>,
    hashing: Semaphore,
    /// The tiers whose ETags have turned out to be no MD5s, each with whether those are of objects with parts.
    opaque: Mutex<HashSet<(TierId, bool)>>,
}

impl Default for Cache {
    fn default() -> Self {
        Self { kept: Mutex::default(), hashing: Semaphore::new(CONCURRENT_BLOCKS), opaque: Mutex::default() }
    }
}

impl Cache {
    async fn get(
        &self,
        name: String,
        compute: BoxFuture<'_, Result<Computed, TierError>>,
    ) -> Result<Computed, TierError> {
        let cell = {
            let mut kept = lock(&self.kept);
            let found = kept.iter().position(|(it, _)| *it == name).and_then(|at| kept.remove(at));
            kept.truncate(KEPT_MAX - 1);
            kept.push_front(found.unwrap_or_else(|| (name, Arc::default())));
            kept[0].1.clone()
        };
        cell.get_or_try_init(|| compute).await.cloned()
    }
}

/// Reads `len` bytes of any cold object from its offset on, for a `file` of a filesystem or a snapshot.
pub async fn read_for_file(
    stores: &Arc<Stores>,
    file: Option<(FsId, InodeId)>,
    object: &ObjectRef,
    len: u64,
) -> Result<Bytes, TierError> {
    let record = match file.filter(|_| !key::is_evicted(&object.key)) {
        Some(file) => record::find(stores, file, object).boxed().await?,
        None => None,
    };
    read(stores, record.as_ref(), object, len).await
}

/// [`read_for_file`], given the file's record.
pub(crate) async fn read(
    stores: &Arc<Stores>,
    record: Option<&Expected>,
    object: &ObjectRef,
    len: u64,
) -> Result<Bytes, TierError> {
    if key::has_checksums(&object.key) || len == 0 {
        return read_object(stores, object, len).await;
    }
    let (source, range) = (Source::new(stores, object).await?, ByteRange::new(object.offset, len));
    if let Some(hashes) = record.and_then(|record| record.hashes_of(object)) {
        return match source.verified(&hashes, range).await {
            Err(lost @ (TierError::Changed { .. } | TierError::Missing { .. })) => {
                read_unproven_copy(stores, object, &hashes, range).boxed().await?.ok_or(lost)
            }
            read => read,
        };
    }
    if len == object.object_bytes {
        return source.whole().boxed().await;
    }
    match source.hashes_by_store().boxed().await? {
        Some(hashes) => source.verified(&hashes, range).await,
        None => read_object(stores, object, len).await,
    }
}

/// Reads from what an export has saved of an object that had another ETag by then, if that has the right bytes.
async fn read_unproven_copy(
    stores: &Arc<Stores>,
    object: &ObjectRef,
    hashes: &Hashes,
    range: ByteRange,
) -> Result<Option<Bytes>, TierError> {
    let copy = replaced::unproven_copy_of(stores, object).await?;
    let source = Source::new(stores, &copy).await?;
    unless_lost(source.verified(hashes, range).await)
}

/// `None` for what cannot be read, however often that is tried.
fn unless_lost<T>(read: Result<T, TierError>) -> Result<Option<T>, TierError> {
    match read {
        Err(error) if error.is_transient() => Err(error),
        read => Ok(read.ok()),
    }
}

/// Whether reads of an object that has no record are compared with a checksum of its store.
pub(crate) async fn has_store_checksum(stores: &Stores, object: &ObjectRef) -> Result<bool, TierError> {
    let tier = stores.tier(object.tier).await?;
    if !tier.is_object_store() || key::has_checksums(&object.key) {
        return Ok(false);
    }
    match tier.get_with_checksum(&object.key, &object.etag, None).await {
        Err(error) if error.is_transient() => Err(error),
        asked => Ok(asked.is_ok_and(|(_, checksum)| checksum.is_some())),
    }
}

/// An imported object that is being read.
struct Source<'a> {
    stores: &'a Arc<Stores>,
    tier: Tier,
    object: &'a ObjectRef,
    /// The ETag that it has now, once a read has found another than the file's.
    new_etag: OnceLock<String>,
}

impl<'a> Source<'a> {
    async fn new(stores: &'a Arc<Stores>, object: &'a ObjectRef) -> Result<Self, TierError> {
        Ok(Self { stores, tier: stores.tier(object.tier).await?, object, new_etag: OnceLock::new() })
    }

    fn all(&self) -> ByteRange {
        ByteRange::new(0, self.object.object_bytes)
    }

    /// The error for data that differs from its hash.
    fn mismatch(&self) -> TierError {
        let url = self.tier.url(&self.object.key);
        if let Some(found) = self.new_etag.get().cloned() {
            return TierError::Changed { url, expected: self.object.etag.clone(), found };
        }
        let error = TierError::Damaged { url };
        tracing::warn!(%error, "an imported object is damaged");
        error
    }

    async fn read_version(&self, etag: &str, range: ByteRange) -> Result<Bytes, TierError> {
        let object = ObjectRef { etag: etag.to_owned(), offset: range.offset, ..self.object.clone() };
        read_object(self.stores, &object, range.len).boxed().await
    }

    /// Reads a range under the ETag that the object has now. The caller must verify the data.
    async fn fetch(&self, range: ByteRange) -> Result<Bytes, TierError> {
        let etag = &self.object.etag;
        let new_etag = match self.new_etag.get() {
            Some(new_etag) => new_etag,
            None => match self.read_version(etag, range).await {
                // Movers read as root, so a user could otherwise test guesses about another's private file.
                Err(TierError::Changed { found, .. })
                    if self.tier.is_object_store() || has_same_owner(etag, &found) =>
                {
                    self.new_etag.get_or_init(|| found)
                }
                read => return read,
            },
        };
        match self.read_version(new_etag, range).await {
            // It has become shorter, or is still changing.
            Err(TierError::Invalid { .. } | TierError::Changed { .. }) => Err(self.mismatch()),
            read => read,
        }
    }

    /// Reads a range that `hashes` cover.
    fn verified<'s>(&'s self, hashes: &'s Hashes, range: ByteRange) -> BoxFuture<'s, Result<Bytes, TierError>> {
        Box::pin(async move {
            let blocks = hashes.cover(range);
            if blocks == range || hashes.block_bytes() <= BLOCK_MIN_BYTES {
                for _ in 0..READS {
                    let data = self.fetch(blocks).await?;
                    if hashes.matches(blocks.offset, &data) {
                        let skip = (range.offset - blocks.offset) as usize;
                        return Ok(data.slice(skip..skip + range.len as usize));
                    }
                }
                return Err(self.mismatch());
            }
            let mut data = BytesMut::with_capacity(range.len as usize);
            for block in Vec::from_iter(hashes.blocks_of(range).map(|(block, _)| block)) {
                let part = block.intersect(range).unwrap_or_default();
                let finer = if part == block { None } else { self.divided(hashes, block).await? };
                data.extend_from_slice(&self.verified(finer.as_deref().unwrap_or(hashes), part).await?);
            }
            if data.len() as u64 == range.len { Ok(data.freeze()) } else { Err(self.mismatch()) }
        })
    }

    /// Hashes a block of the object, and also passes its data to `take`. Nothing has verified the result.
    async fn hash(&self, block: ByteRange, take: &mut (dyn FnMut(&[u8]) + Send)) -> Result<Hashes, TierError> {
        let _turn = self.stores.hashes.hashing.acquire().await;
        let fetch = |n: u64| {
            let offset = block.offset + n * READ_BYTES;
            self.fetch(ByteRange::new(offset, READ_BYTES.min(block.end() - offset))).boxed()
        };
        let mut reads = stream::iter(0..block.len.div_ceil(READ_BYTES)).map(fetch).buffered(CONCURRENT_READS).boxed();
        let mut digest = BlockDigest::new(block);
        while let Some(data) = reads.try_next().await? {
            digest.update(&data);
            take(&data);
        }
        Ok(digest.finish())
    }

    /// Returns the finer hashes of a block of `hashes`.
    async fn divided(&self, hashes: &Hashes, block: ByteRange) -> Result<Computed, TierError> {
        let name = format!("{:?}", hashes.blocks_of(block).next());
        let compute = async move {
            let finer = self.hash(block, &mut |_| {}).await?;
            if hashes.includes(&finer) { Ok(Some(Arc::new(finer))) } else { Err(self.mismatch()) }
        };
        self.stores.hashes.get(name, compute.boxed()).await
    }

    /// Reads all of an object that has no hashes, and compares it with its store's checksum.
    async fn whole(&self) -> Result<Bytes, TierError> {
        let ObjectRef { key, etag, object_bytes, .. } = self.object;
        for _ in 0..READS {
            let (data, checksum) = match self.tier.get_with_checksum(key, etag, Some(*object_bytes)).await {
                Ok(read) if read.0.len() as u64 == *object_bytes => read,
                Err(error) if error.is_transient() => return Err(error),
                // That knows of saved copies, and explains the error.
                _ => return self.read_version(etag, self.all()).await,
            };
            let Some(checksum) = checksum else { return Ok(data) };
            let (is_etag, mut comparison) = (checksum.is_etag(), checksum.compare());
            comparison.update(&data);
            if comparison.matches() || (is_etag && etags::are_opaque(self.stores, self.object).boxed().await?) {
                return Ok(data);
            }
        }
        Err(self.mismatch())
    }

    /// Returns the hashes of the data that has the store's checksum, if there is one.
    async fn hashes_by_store(&self) -> Result<Computed, TierError> {
        if !self.tier.is_object_store() {
            return Ok(None);
        }
        let ObjectRef { key, etag, .. } = self.object;
        let mut is_refused = false;
        let compute = async {
            let asked = self.tier.get_with_checksum(key, etag, None).await;
            is_refused = asked.as_ref().is_err_and(|error| !error.is_transient());
            let Some(checksum) = asked?.1 else { return Ok(None) };
            let (is_etag, mut comparison) = (checksum.is_etag(), checksum.compare());
            let hashes = self.hash(self.all(), &mut |data| comparison.update(data)).await?;
            if comparison.matches() || (is_etag && etags::are_opaque(self.stores, self.object).boxed().await?) {
                return Ok(Some(Arc::new(hashes)));
            }
            Err(self.mismatch())
        };
        let computed = self.stores.hashes.get(format!("{:?} {key} {etag}", self.object.tier), compute.boxed()).await;
        // The read then finds a saved copy, or explains the error.
        if is_refused { Ok(None) } else { computed }
    }
}
