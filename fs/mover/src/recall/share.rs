//! Makes a cold file share the stripes of a hot file that holds the same object, so that an object is fetched and
//! stored once across datasets.
//!
//! This is only a fast path. After any failure the caller recalls whatever is still cold from the tier.

use forebay_client::Filesystem;
use forebay_tier::expected::Expected;
use forebay_tier::name;
use forebay_tier::origin::{self, Origin};
use forebay_types::{Attr, ByteRange, Cred, Errno, Extent, FileKind, InodeId, Location};
use forebay_wire::map::DriveClass;
use forebay_wire::meta::XattrWhen;
use forebay_wire::tier::TierError;
use forebay_wire::tier::{DONORS_XATTR, Donor};

use super::recorded;
use crate::error::is_gone;
use crate::imported;
use crate::task::Work;
use crate::transfer::{Subject, window};

/// Reads the donors that the stager has named for a directory.
pub(super) async fn donors(work: &Work, root: &Attr) -> Result<Vec<Donor>, TierError> {
    if root.kind != FileKind::Directory {
        return Ok(Vec::new());
    }
    let ino = root.ino;
    let get = |fs: Filesystem| async move { fs.getxattr(&Cred::ROOT, ino, DONORS_XATTR.as_bytes()).await };
    match work.retry_on_fs("", get).await {
        Ok(value) => Ok(serde_json::from_slice(&value).unwrap_or_default()),
        Err(TierError::Filesystem { errno: Errno::NoData, .. }) => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Shares a donor's copy of an entirely cold file. Returns whether the file is hot now.
pub(super) async fn from_donors(subject: Subject<'_>, size: u64, donors: &[Donor]) -> bool {
    if donors.is_empty() {
        return false;
    }
    attempt(subject, size, donors).await.unwrap_or_else(|error| {
        tracing::debug!(%error, "a hot copy cannot be shared; the file is fetched");
        false
    })
}

async fn attempt(subject: Subject<'_>, size: u64, donors: &[Donor]) -> Result<bool, TierError> {
    let (attr, extents) = subject.look(ByteRange::new(0, size)).await?;
    // Nothing checks the file's version when the extents are replaced, so its data must be unable to change.
    let Some(wanted) = Origin::of_cold(&attr, &extents).filter(|_| attr.sealed) else { return Ok(false) };
    let expected = imported::record::of(subject, &attr).await?;
    for donor in donors {
        match hot_copy(subject, donor, &wanted, expected.as_ref()).await {
            Ok(Some(ino)) => return share(subject, ino, wanted).await,
            Err(error) if !is_gone(&error) => return Err(error),
            _ => {}
        }
    }
    Ok(false)
}

/// Finds the donor's file for an object, if that is immutable, entirely hot and of the same version. If a hash is
/// `expected`, the donor must have been compared with it.
async fn hot_copy(
    subject: Subject<'_>,
    donor: &Donor,
    wanted: &Origin,
    expected: Option<&Expected>,
) -> Result<Option<InodeId>, TierError> {
    let is_single = wanted.key == donor.prefix;
    let path = if is_single { Some(name::split(&wanted.key).1) } else { name::below(&donor.prefix, &wanted.key) };
    let Some(path) = path else { return Ok(None) };
    let (mut ino, mut usable) = (donor.root, None);
    for name in path.split('/') {
        let lookup = |fs: Filesystem| async move { fs.lookup(&Cred::ROOT, ino, name.as_bytes()).await };
        let attr = match subject.work.on_fs(path, lookup).await {
            Err(TierError::Filesystem { errno: Errno::NotDirectory, .. }) => return Ok(None),
            found => found?,
        };
        (ino, usable) = (attr.ino, Some(attr).filter(|it| it.sealed && it.size == wanted.size && it.cold_bytes == 0));
    }
    let (Some(attr), copy) = (usable, Subject { ino, ..subject }) else { return Ok(None) };
    if let Some(expected) = expected
        && imported::record::of(copy, &attr).await?.is_none_or(|it| it.blake3 != expected.blake3)
    {
        return Ok(None);
    }
    let origin = recorded(&copy).await?;
    Ok(origin.filter(|origin| origin.object(0) == wanted.object(0)).map(|_| ino))
}

async fn share(subject: Subject<'_>, donor: InodeId, origin: Origin) -> Result<bool, TierError> {
    // The record comes first, because the extents stop naming the object. Writing it and one share are two changes.
    let expected = origin.version + 2;
    record(subject, Origin { version: expected, ..origin.clone() }).await?;
    let (mut at, mut version) = (0, expected);
    while at < origin.size {
        let range = window(ByteRange::new(0, origin.size), at);
        let extents = Subject { ino: donor, ..subject }.look(range).await?.1;
        // The donor may have been evicted meanwhile, or be on warm drives.
        let map = subject.work.stores.map().await?;
        let is_away =
            |it: &Extent| matches!(it.location, Location::Object(_)) || map.extent_class(it) == Some(DriveClass::Warm);
        if extents.is_empty() || extents.iter().any(is_away) {
            return Ok(false);
        }
        let map = |fs: Filesystem| async move { fs.share_hot_copy(&extents, range, subject.ino).await };
        let (bytes, attr) = subject.work.on_fs(subject.path, map).await?;
        if bytes == 0 {
            return Ok(false);
        }
        (at, version) = (at + bytes, attr.version);
    }
    if version != expected {
        record(subject, Origin { version: version + 1, ..origin }).await?;
    }
    Ok(true)
}

async fn record(subject: Subject<'_>, origin: Origin) -> Result<(), TierError> {
    let (ino, value) = (subject.ino, origin.encode_for(subject.file()));
    let set = |fs: Filesystem| async move {
        fs.setxattr(&Cred::ROOT, ino, origin::XATTR.as_bytes(), &value, XattrWhen::Always).await
    };
    subject.work.on_fs(subject.path, set).await
}
