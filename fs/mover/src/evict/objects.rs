//! Writes evicted objects and reads cold data, verifying the checksums of evicted objects in both cases.

use std::sync::Arc;

use bytes::Bytes;
use forebay_client::{ClientError, Cluster, Filesystem};
use forebay_crypto::DataKey;
use forebay_object::{Modes, PutMode, Tier};
use forebay_tier::evict::blocks::{self, Encoder};
use forebay_tier::evict::{Part, key};
use forebay_tier::expected::Expected;
use forebay_types::{Attr, ByteRange, Errno, Extent, FsId, InodeId, Location, ObjectRef, TierId, limits};
use forebay_wire::access::site_tier;
use forebay_wire::tier::TierError;
use futures::future::{FutureExt, TryFutureExt};
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};

use super::session::OwnSession;
use crate::stores::Stores;
use crate::task::Work;
use crate::transfer::Subject;
use crate::{error, identity, imported, replaced};

/// A new object is read back in requests of this size, and this many at a time.
const READ_BACK_BYTES: u64 = 4 << 20;
const CONCURRENT_READS: usize = 2;
/// Reads of an evicted object before a failure is final: one may meet a new ETag, and one may be damaged in transit.
const READS: u32 = 3;

/// Reads `range` of a file from `object`, whose offset is that of the range's first byte.
pub(crate) async fn read_cold(
    subject: Subject<'_>,
    record: Option<&Expected>,
    range: ByteRange,
    object: &ObjectRef,
) -> Result<Bytes, TierError> {
    let stores = &subject.work.stores;
    match imported::read(stores, record, object, range.len).await {
        Err(changed @ TierError::Changed { .. }) if forebay_object::file::with_owner(&object.etag, 0).is_some() => {
            let (attr, _) = subject.look(range).await?;
            let etag = forebay_object::file::with_owner(&object.etag, attr.uid).unwrap_or_default();
            let owned = ObjectRef { etag, ..object.clone() };
            let record = record.filter(|it| it.describes(object)).cloned();
            let record = record.map(|it| Expected { etag: owned.etag.clone(), ..it });
            imported::read(stores, record.as_ref(), &owned, range.len)
                .await
                .map_err(|error| if error.is_transient() { error } else { changed })
        }
        // The range may have been recalled or overwritten since its extents were read, and the object collected.
        Err(missing @ TierError::Missing { .. }) if key::is_evicted(&object.key) => {
            let is_in_object = |extent: &Extent| matches!(&extent.location, Location::Object(o) if o.key == object.key);
            let (_, extents) = subject.look(range).await?;
            Err(if extents.iter().any(is_in_object) { missing } else { subject.again() })
        }
        read => read,
    }
}

/// Reads cold data for a client that cannot recall it, because it belongs to a snapshot.
pub(crate) async fn read_for_client(
    stores: &Arc<Stores>,
    file: Option<(FsId, InodeId)>,
    object: &ObjectRef,
    len: u32,
) -> Result<Bytes, TierError> {
    if len > limits::COLD_READ_BYTES || object.offset.saturating_add(u64::from(len)) > object.object_bytes {
        let reason = format!("a read of {len} bytes at {} is too long for {}", object.offset, object.key);
        return Err(TierError::Invalid { reason });
    }
    let _turn = stores.down.acquire(object.tier, u64::from(len)).await;
    imported::read_for_file(stores, file, object, u64::from(len)).await
}

/// Reads `len` bytes from the object's offset on. An imported object is not verified, and is read from its copy if an
/// export has replaced it, or else from the bucket's object versions. The error is transient
/// if the object is missing only because this host lacks the tier.
pub async fn read_object(stores: &Arc<Stores>, object: &ObjectRef, len: u64) -> Result<Bytes, TierError> {
    let read = read_any_copy(stores, object, len).await;
    if let Err(TierError::Missing { .. }) = &read {
        identity::need_mounted(stores, site_tier(object.tier)).boxed().await?;
    }
    if let Err(error @ TierError::Verify { .. }) = &read
        && key::is_evicted(&object.key)
    {
        *crate::lock(&stores.damage) = Some(error.to_string());
    }
    read
}

async fn read_any_copy(stores: &Stores, object: &ObjectRef, len: u64) -> Result<Bytes, TierError> {
    let tier = stores.tier(object.tier).await?;
    if key::is_encrypted(&object.key) {
        let fs = stores.place_of(object.tier).await?.0.fs;
        return match read_exactly(&tier, object, &stores.keys(fs).await?, len).await {
            Err(TierError::Verify { .. }) => read_exactly(&tier, object, &stores.current_keys(fs).await?, len).await,
            read => read,
        };
    }
    match read_exactly(&tier, object, &[], len).await {
        Err(lost) if !lost.is_transient() && !key::is_evicted(&object.key) => {
            let copy = replaced::copy_of(stores, object).await?;
            match read_exactly(&stores.tier(copy.tier).await?, &copy, &[], len).await {
                Err(error) if !error.is_transient() && !matches!(error, TierError::Verify { .. }) => {
                    let earlier = tier.get_earlier(&object.key, &object.etag, ByteRange::new(object.offset, len));
                    earlier.boxed().await?.ok_or(lost)
                }
                read => read,
            }
        }
        read => read,
    }
}

async fn read_exactly(tier: &Tier, object: &ObjectRef, keys: &[DataKey], len: u64) -> Result<Bytes, TierError> {
    let within = ByteRange::new(object.offset, len);
    let data = if key::has_checksums(&object.key) {
        read_verified(tier, object, keys, within).await?
    } else {
        tier.get_range(&object.key, &object.etag, within).await?
    };
    if data.len() as u64 != len {
        let reason = format!("received {} bytes instead of {len}", data.len());
        return Err(TierError::Unavailable { url: tier.url(&object.key), reason });
    }
    Ok(data)
}

/// Reads a range of an evicted object's data. The checksums identify the object, so a copy of it in another store is
/// accepted although its ETag differs.
pub(crate) async fn read_verified(
    tier: &Tier,
    object: &ObjectRef,
    keys: &[DataKey],
    range: ByteRange,
) -> Result<Bytes, TierError> {
    let stored = blocks::stored_range(object.object_bytes, range);
    let (mut etag, mut reads) = (object.etag.clone(), 0);
    loop {
        reads += 1;
        match tier
            .get_range(&object.key, &etag, stored)
            .await
            .map(|read| blocks::decode_with(&object.key, keys, range, &read))
        {
            Ok(Ok(data)) => return Ok(data.into()),
            Ok(Err(_)) if reads < READS => {}
            Ok(Err(damaged)) => {
                return Err(TierError::Verify { url: tier.url(&object.key), reason: damaged.to_string() });
            }
            Err(TierError::Changed { found, .. }) if reads < READS => etag = found,
            Err(error) => return Err(error),
        }
    }
}

/// Writes the object's data with checksums and reads it back. Returns the object with its ETag, or deletes it.
pub(crate) async fn write_verified(
    tier: &Tier,
    object: ObjectRef,
    keys: &[DataKey],
    data: BoxStream<'_, Result<Bytes, TierError>>,
) -> Result<ObjectRef, TierError> {
    let (key, len) = (object.key.clone(), object.object_bytes);
    let mut encoder = Encoder::new(&key, len).with_key(keys.first());
    let stored = data.map_ok(move |piece| Bytes::from(encoder.encode(&piece))).boxed();
    let stored_bytes = blocks::stored_bytes(len);
    let private = Modes { file: 0o600, directories: vec![0o700; key.matches('/').count()], ..Modes::default() };
    // A key is never used for other data, so a store needs no conditional writes.
    let put = tier.put_with_modes(&key, stored, Some(stored_bytes), PutMode::Overwrite, None, private).await?;
    let object = ObjectRef { etag: put.etag, ..object };
    let verified = if put.size_bytes == stored_bytes {
        read_back(tier, &object, keys).await
    } else {
        let reason = format!("it has {} bytes instead of {stored_bytes}", put.size_bytes);
        Err(TierError::Verify { url: tier.url(&key), reason })
    };
    if verified.is_err() {
        discard(tier, key).await;
    }
    verified.map(|()| object)
}

async fn read_back(tier: &Tier, object: &ObjectRef, keys: &[DataKey]) -> Result<(), TierError> {
    let len = object.object_bytes;
    let read = |n: u64| {
        let range = ByteRange::between(n * READ_BACK_BYTES, len.min((n + 1) * READ_BACK_BYTES));
        read_verified(tier, object, keys, range).boxed()
    };
    let mut reads = stream::iter(0..len.div_ceil(READ_BACK_BYTES)).map(read).buffered(CONCURRENT_READS).boxed();
    while reads.try_next().await?.is_some() {}
    Ok(())
}

async fn discard(tier: &Tier, key: String) {
    if let Err(error) = tier.delete(vec![key]).await {
        tracing::info!(%error, "an unreferenced object remains until the next collection");
    }
}

/// An object that is uploaded and verified, and that no file references yet.
pub(super) struct NewObject<'a> {
    tier: Tier,
    pub object: ObjectRef,
    /// The session that the key names. No other may reference the object.
    pub writer: Filesystem,
    session: &'a OwnSession,
}

impl<'a> NewObject<'a> {
    /// Uploads `len` bytes of data and reads them back, because the object is about to become their only copy.
    pub async fn upload(
        work: &Work,
        session: &'a OwnSession,
        tier_id: TierId,
        data: BoxStream<'_, Result<Bytes, TierError>>,
        len: u64,
    ) -> Result<Self, TierError> {
        let explain = |error: ClientError| error::filesystem("", error);
        let tier = work.tier(tier_id).await?;
        let writer = session.get(work).await?;
        let directory = key::directory(writer.cluster().map().await.map_err(explain)?.cluster, work.fs);
        let keys = if writer.is_encrypted() { work.stores.keys(work.fs).await? } else { Default::default() };
        let name = if keys.is_empty() { key::new } else { key::new_encrypted };
        let key = name(&directory, writer.session(), Cluster::new_task_id().map_err(explain)?);
        identity::ensure(&work.stores, tier_id).await?;
        let object = ObjectRef { tier: tier_id, key, etag: String::new(), object_bytes: len, offset: 0 };
        let object = write_verified(&tier, object, &keys, data).await?;
        let new = Self { tier, object, writer, session };
        // The tier's filesystem may have been unmounted before the write began.
        if let Err(error) = new.need_filesystem().and_then(|()| identity::ensure(&work.stores, tier_id)).boxed().await {
            new.discard().await;
            return Err(error);
        }
        Ok(new)
    }

    /// Fails if the filesystem's deletion has begun. Its last collection may have listed the tier without this object.
    async fn need_filesystem(&self) -> Result<(), TierError> {
        let id = self.writer.id();
        let map = self.writer.cluster().current_map().await.map_err(|error| error::filesystem("", error))?;
        let exists = map.filesystems.iter().any(|fs| fs.id == id && !fs.is_being_deleted());
        if exists { Ok(()) } else { Err(TierError::Invalid { reason: format!("filesystem {id} has been deleted") }) }
    }

    /// Points a part of a file at the object's data from `offset` on. Returns `None` if the file's extents have changed.
    pub async fn exchange(&self, subject: Subject<'_>, part: &Part, offset: u64) -> Result<Option<Attr>, TierError> {
        let replace = part.packed_in(&self.object, offset);
        match self.writer.mover().exchange(subject.ino, part.expect.clone(), replace.into(), None).await {
            Ok(attr) => Ok(Some(attr)),
            Err(ClientError::Posix(Errno::Again)) => Ok(None),
            Err(failure) => {
                if matches!(failure, ClientError::SessionEnded) {
                    self.session.forget(self.writer.session()).await;
                }
                Err(error::filesystem(subject.path, failure))
            }
        }
    }

    /// Deletes the object. No exchange may have succeeded, or be in doubt.
    pub async fn discard(self) {
        discard(&self.tier, self.object.key).await;
    }
}
