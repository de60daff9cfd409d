//! Reads and writes the attribute in which a file has the hashes of its imported object.
//!
//! An import takes them from a manifest. Otherwise they come from the first recall that reads the whole object, and at
//! the latest from the eviction that points a hot file back at it.

use std::sync::Arc;

use forebay_client::{ClientError, Filesystem, Written};
use forebay_tier::evict::key;
use forebay_tier::expected::Expected;
use forebay_tier::hashes::{BLOCK_MIN_BYTES, Hashes};
use forebay_tier::origin::Origin;
use forebay_types::{Attr, ByteRange, Cred, Errno, Extent, FsId, InodeId, Location, ObjectRef};
use forebay_wire::level::Level;
use forebay_wire::tier::TierError;
use forebay_wire::xattr;
use futures::future::FutureExt;

use super::{Source, unless_lost};
use crate::error;
use crate::export::upload::hashes_of_file;
use crate::recall::OriginTracker;
use crate::stores::Stores;
use crate::transfer::Subject;

const NAMES: [&str; 2] = [xattr::HASHES, xattr::EXPECTED];

/// Returns the first imported object among `extents`.
pub(crate) fn first_object(extents: &[Extent]) -> Option<&ObjectRef> {
    extents.iter().find_map(|extent| match &extent.location {
        Location::Object(object) if !key::is_evicted(&object.key) => Some(object),
        _ => None,
    })
}

/// Reads the first of the attributes `names` that a file has. `session` need not be of the same filesystem if `fs` is a
/// snapshot.
async fn get(
    session: &Filesystem,
    (fs, ino): (FsId, InodeId),
    names: &[&str],
) -> Result<Option<Expected>, ClientError> {
    for name in names {
        let value = match fs.is_snapshot() {
            true => session.snapshot(fs).getxattr(&Cred::ROOT, ino, name.as_bytes()).await,
            false => session.getxattr(&Cred::ROOT, ino, name.as_bytes()).await,
        };
        match value {
            Err(ClientError::Posix(Errno::NoData)) => {}
            value => return Ok(Expected::decode(&value?)),
        }
    }
    Ok(None)
}

/// Reads a file's record.
pub(crate) async fn read(subject: Subject<'_>) -> Result<Option<Expected>, TierError> {
    subject.work.on_fs(subject.path, |fs| async move { get(&fs, subject.file(), &NAMES).await }).boxed().await
}

/// [`read`] that makes no request if the file's attributes show that it has none.
pub(crate) async fn of(subject: Subject<'_>, attr: &Attr) -> Result<Option<Expected>, TierError> {
    if attr.xattrs { read(subject).await } else { Ok(None) }
}

/// Finds the record of an object for a file outside any task. A snapshot may be older than the first read of its file.
pub(super) async fn find(
    stores: &Arc<Stores>,
    (fs, ino): (FsId, InodeId),
    object: &ObjectRef,
) -> Result<Option<Expected>, TierError> {
    let live = if fs.is_snapshot() { stores.place_of(object.tier).await?.0.fs } else { fs };
    let session = stores.filesystem(live).await?;
    let mut found = get(&session, (fs, ino), &NAMES).await;
    if fs.is_snapshot() && found.as_ref().is_ok_and(|it| it.as_ref().is_none_or(|it| !it.describes(object))) {
        found = match get(&session, (live, ino), &[xattr::HASHES, xattr::EXPECTED, xattr::ORIGIN]).await {
            Err(ClientError::Posix(Errno::NoEntry | Errno::Stale)) => Ok(None),
            found => found,
        };
    }
    if matches!(found, Err(ClientError::SessionEnded)) {
        stores.forget(live, session.session()).await;
    }
    found.map_err(|failure| error::filesystem(&ino.to_string(), failure))
}

/// Writes a file's record, with an exchange of no extents, which leaves the change time alone.
pub(crate) async fn write(subject: Subject<'_>, record: &Expected) -> Result<Attr, TierError> {
    // The movers of the previous release know only the old name.
    let name = if subject.work.stores.cluster().level() < Level::NEWEST { xattr::EXPECTED } else { xattr::HASHES };
    let record = Some((name.into(), record.encode().into()));
    let set =
        |fs: Filesystem| async move { fs.mover().exchange(subject.ino, Vec::new(), Written::default(), record).await };
    subject.work.on_fs(subject.path, set).await
}

/// Records the hashes of a file's object.
pub(crate) async fn keep(
    subject: Subject<'_>,
    object: &ObjectRef,
    hashes: &Hashes,
    known: &OriginTracker,
) -> Result<Expected, TierError> {
    let record = Expected::new(object, hashes);
    known.exchanged(&write(subject, &record).await?, None);
    Ok(record)
}

/// Returns a file's `record` with hashes by block, if it or the store has only a hash of the whole object. They are kept
/// in the file, so that no other host has to read the whole object too.
pub(crate) async fn by_block(
    subject: Subject<'_>,
    record: Option<Expected>,
    object: &ObjectRef,
    known: &OriginTracker,
) -> Result<Option<Expected>, TierError> {
    if object.object_bytes <= BLOCK_MIN_BYTES {
        return Ok(record);
    }
    let source = Source::new(&subject.work.stores, object).await?;
    let hashes = match record.as_ref().map(|record| record.hashes_of(object)) {
        Some(Some(whole)) if whole.is_one_block() => match source.divided(&whole, source.all()).await {
            // The read then finds a saved copy, or explains the error.
            Err(TierError::Changed { .. } | TierError::Missing { .. }) => None,
            divided => divided?,
        },
        Some(_) => None,
        None => source.hashes_by_store().await?,
    };
    match hashes {
        Some(hashes) => keep(subject, object, &hashes, known).await.map(Some),
        None => Ok(record),
    }
}

/// Gives a file without cold data the hashes of its `origin`, unless it has them. They come from the file if that is
/// `known` to equal the object. Otherwise they come from the object, if it `may_fetch`.
pub(crate) async fn learn(
    subject: Subject<'_>,
    origin: &Origin,
    known: &OriginTracker,
    may_fetch: bool,
) -> Result<(), TierError> {
    let (object, attr) = (origin.object(0), subject.look(ByteRange::new(0, 1)).await?.0);
    let is_hot = attr.cold_bytes == 0 && attr.size == origin.size;
    if !is_hot || of(subject, &attr).await?.is_some_and(|record| record.describes(&object)) {
        return Ok(());
    }
    let mut hashes = if known.is_at(&attr) { unless_lost(hashes_of_file(subject, attr).await)? } else { None };
    if hashes.is_none() && may_fetch {
        let source = Source::new(&subject.work.stores, &object).await?;
        hashes = unless_lost(source.hash(source.all(), &mut |_| {}).await)?.filter(|_| source.new_etag.get().is_none());
    }
    match hashes {
        Some(hashes) => keep(subject, &object, &hashes, known).await.map(drop),
        None => Ok(()),
    }
}
