//! Tells a damaged object from a store whose ETags only look like MD5s.
//!
//! The object itself cannot show which it is, so others are compared with their ETags: the tier's identity, or in a
//! tier without one, the object's neighbours. Without evidence against the store, the object counts as damaged.
//! A store may compute the ETags of objects with parts in its own way, so for those, such neighbours count first.

use forebay_object::{ObjectMeta, Tier};
use forebay_tier::evict::key;
use forebay_tier::name;
use forebay_types::{ByteRange, ObjectRef};
use forebay_wire::access::site_tier;
use forebay_wire::tier::TierError;
use futures::stream::{StreamExt, TryStreamExt};

use super::{READ_BYTES, unless_lost};
use crate::lock;
use crate::stores::Stores;

/// The neighbours are the smallest among this many listed objects.
const LISTED: usize = 1000;
const NEIGHBOURS_MAX: usize = 4;
/// One neighbour alone may have been damaged together with the object.
const NEIGHBOURS_MIN: usize = 2;

/// Whether the ETags in the tier of `object`, which differs from its own, are no MD5s.
pub(super) async fn are_opaque(stores: &Stores, object: &ObjectRef) -> Result<bool, TierError> {
    let kind = (object.tier, has_parts(&object.etag));
    if lock(&stores.hashes.opaque).contains(&kind) {
        return Ok(true);
    }
    let (site, tier) = (stores.tier(site_tier(object.tier)).await?, stores.tier(object.tier).await?);
    let identity = key::identity(&stores.place_of(object.tier).await?.1, site_tier(object.tier));
    let mut has_md5s = if kind.1 { neighbours_have_md5s(&tier, &object.key, true).await? } else { None };
    if has_md5s.is_none()
        && let Some(identity) = unless_lost(site.head(&identity).await)?
    {
        has_md5s = has_md5(&site, &identity).await?;
    }
    if has_md5s.is_none() {
        has_md5s = neighbours_have_md5s(&tier, &object.key, false).await?;
    }
    let is_opaque = has_md5s == Some(false);
    if is_opaque && lock(&stores.hashes.opaque).insert(kind) {
        tracing::info!(tier = %tier.url(""), "the store's ETags are no MD5s, so reads are not compared with them");
    }
    Ok(is_opaque)
}

fn has_parts(etag: &str) -> bool {
    etag.contains('-')
}

/// [`has_md5`] for the objects beside `own`, or else for any in the tier, with or without parts.
async fn neighbours_have_md5s(tier: &Tier, own: &str, with_parts: bool) -> Result<Option<bool>, TierError> {
    match have_md5s(tier, name::split(own).0, own, with_parts).await? {
        None => have_md5s(tier, "", own, with_parts).await,
        found => Ok(found),
    }
}

async fn have_md5s(tier: &Tier, directory: &str, own: &str, with_parts: bool) -> Result<Option<bool>, TierError> {
    let listed: Result<Vec<ObjectMeta>, TierError> = tier.list(directory, None).take(LISTED).try_collect().await;
    let mut others = unless_lost(listed)?.unwrap_or_default();
    let is_alike = |etag: &str| has_parts(etag) == with_parts && etag.find('-').unwrap_or(etag.len()) == 32;
    others.retain(|it| it.key != own && it.size_bytes > 0 && !it.archived && is_alike(it.etag.trim_matches('"')));
    others.sort_by_key(|it| it.size_bytes);
    others.truncate(NEIGHBOURS_MAX);
    let mut differing = 0;
    for other in others {
        match has_md5(tier, &other).await? {
            Some(true) => return Ok(Some(true)),
            Some(false) => differing += 1,
            None => {}
        }
    }
    Ok((differing >= NEIGHBOURS_MIN).then_some(false))
}

/// Whether an object's ETag is its MD5. `None` if it cannot be read, or nothing takes its ETag for one.
async fn has_md5(tier: &Tier, object: &ObjectMeta) -> Result<Option<bool>, TierError> {
    let asked = unless_lost(tier.get_with_checksum(&object.key, &object.etag, None).await)?;
    let Some(checksum) = asked.and_then(|(_, checksum)| checksum).filter(|it| it.is_etag()) else { return Ok(None) };
    let mut comparison = checksum.compare();
    for offset in (0..object.size_bytes).step_by(READ_BYTES as usize) {
        let range = ByteRange::new(offset, READ_BYTES.min(object.size_bytes - offset));
        let Some(data) = unless_lost(tier.get_range(&object.key, &object.etag, range).await)? else { return Ok(None) };
        comparison.update(&data);
    }
    Ok(Some(comparison.matches()))
}
