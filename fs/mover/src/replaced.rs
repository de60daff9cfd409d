//! Saves an imported object before an export replaces it, if a file in any filesystem or snapshot still needs it.
//!
//! The copy has the layout of an evicted object. Its key follows from the extents that are pinned to the original, so
//! no metadata changes: a read that finds the original replaced tries the copy. The collector deletes a copy that no
//! extent needs, but only while no eviction or such an export runs, because an eviction that saw the original may
//! still point a file back at it.
//!
//! An object whose ETag has changed may still have the same bytes, which only a file's hashes can tell. Its copy has
//! another key, which only reads with hashes try.

use std::collections::HashMap;

use forebay_client::ClientError;
use forebay_object::Tier;
use forebay_object::file::has_same_owner;
use forebay_tier::evict::key;
use forebay_types::{ByteRange, ObjectRef, TierId};
use forebay_wire::access::site_tier;
use forebay_wire::level::Level;
use forebay_wire::map::ClusterMap;
use forebay_wire::tier::{ImportInUse, TierError};
use futures::future::{FutureExt, try_join_all};
use futures::stream::{self, StreamExt};

use super::evict::{OwnSession, write_verified};
use super::stores::Stores;
use super::task::Work;
use super::{error, identity, overlap};

/// The size of each read of the original.
const READ_BYTES: u64 = 8 << 20;
/// Objects that are saved concurrently.
const CONCURRENCY: usize = 16;

/// Returns every tier whose URL covers the object `key` of `tier`, with its key there.
pub(crate) fn aliases(map: &ClusterMap, tier: TierId, key: &str) -> Vec<(TierId, String)> {
    let Some(own) = map.tiers.iter().find(|entry| entry.id == site_tier(tier)) else {
        return vec![(tier, key.to_owned())];
    };
    let url = format!("{}/{key}", own.url);
    let below = |root: &str| Some(url.strip_prefix(root)?.strip_prefix('/')?.to_owned());
    map.tiers.iter().filter_map(|entry| Some((entry.id, below(&entry.url)?))).collect()
}

/// Returns the reference to the saved copy of an imported object, which may not exist.
pub(crate) async fn copy_of(stores: &Stores, object: &ObjectRef) -> Result<ObjectRef, TierError> {
    let (_, directory) = stores.place_of(object.tier).await?;
    let key = key::replaced(&directory, key::import_digest(object.tier, &object.key), &object.etag);
    // The checksums identify the copy, so a read accepts any ETag.
    Ok(ObjectRef { tier: site_tier(object.tier), key, etag: "unknown".to_owned(), ..object.clone() })
}

/// [`copy_of`] for an object that had another ETag when it was saved. Every read of it must be compared with hashes.
pub(crate) async fn unproven_copy_of(stores: &Stores, object: &ObjectRef) -> Result<ObjectRef, TierError> {
    let (_, directory) = stores.place_of(object.tier).await?;
    let key = key::replaced_after_change(&directory, key::import_digest(object.tier, &object.key), &object.etag);
    Ok(ObjectRef { key, ..copy_of(stores, object).await? })
}

/// Saves those of the objects `keys` that a file needs. `session` must stay open until they have been replaced.
pub(crate) async fn save_needed(
    work: &Work,
    session: &OwnSession,
    tier: TierId,
    keys: &[String],
) -> Result<(), TierError> {
    if keys.is_empty() {
        return Ok(());
    }
    work.retry(|| work.stores.refresh_map()).await?;
    let map = work.stores.map().await?;
    let overlaps = overlap::find(&map, tier).await;
    let all = keys.iter().flat_map(|key| {
        aliases(&map, tier, key).into_iter().chain(overlaps.iter().filter_map(|overlap| overlap.place_of(key)))
    });
    let objects: HashMap<u64, (TierId, String)> =
        all.map(|(id, key)| (key::import_digest(id, &key), (id, key))).collect();
    let digests: Vec<u64> = objects.keys().copied().collect();
    let needed = work.retry(|| in_use(work, session, &digests).boxed()).await?;
    for batch in needed.chunks(CONCURRENCY) {
        let mut saving = Vec::new();
        for ImportInUse { digest, etag, size_bytes } in batch {
            let Some((found, key)) = objects.get(digest).cloned() else { continue };
            // Perhaps only the user's own keys can read it.
            let tier = if found == site_tier(tier) { tier } else { found };
            let object = ObjectRef { tier, key, etag: etag.clone(), object_bytes: *size_bytes, offset: 0 };
            saving.push(async move { work.retry(|| save(work, &object).boxed()).await }.boxed());
        }
        try_join_all(saving).await?;
    }
    Ok(())
}

async fn in_use(work: &Work, session: &OwnSession, digests: &[u64]) -> Result<Vec<ImportInUse>, TierError> {
    let fs = session.get(work).await?;
    match fs.checker().imports_in_use(digests, true).await {
        Err(failure) => {
            if matches!(failure, ClientError::SessionEnded) {
                session.forget(fs.session()).await;
            }
            Err(error::filesystem("", failure))
        }
        Ok(needed) => Ok(needed),
    }
}

/// Whether a file with hashes could read all of its object under the ETag `found`.
async fn may_be_same(store: &Tier, object: &ObjectRef, found: &str) -> Result<bool, TierError> {
    // A user could otherwise test guesses about another's private file.
    if !store.is_object_store() && !has_same_owner(&object.etag, found) {
        return Ok(false);
    }
    match store.get_range(&object.key, found, ByteRange::new(object.object_bytes.saturating_sub(1), 1)).await {
        Err(TierError::Invalid { .. } | TierError::Changed { .. } | TierError::Missing { .. }) => Ok(false),
        Err(error) if error.is_transient() => Err(error),
        _ => Ok(true),
    }
}

/// Whether an earlier export has saved the object. What the tier has now is then that export's own data.
async fn is_saved(work: &Work, object: &ObjectRef) -> Result<bool, TierError> {
    let store = work.tier(site_tier(object.tier)).await?;
    for copy in [copy_of(&work.stores, object).await?, unproven_copy_of(&work.stores, object).await?] {
        match store.head(&copy.key).await {
            Err(TierError::Missing { .. }) => {}
            found => return found.map(|_| true),
        }
    }
    Ok(false)
}

/// Saves one version of an object, or else what the tier has in its place, if that may have the same bytes.
async fn save(work: &Work, object: &ObjectRef) -> Result<(), TierError> {
    let (store, len) = (work.tier(object.tier).await?, object.object_bytes);
    let new_etag = match store.get_range(&object.key, &object.etag, ByteRange::new(0, 1)).await {
        // The collector of the previous release would delete the copy of a changed object.
        Err(TierError::Changed { found, .. }) if work.stores.cluster().level() >= Level::NEWEST => Some(found),
        Err(TierError::Changed { .. } | TierError::Missing { .. }) => return Ok(()),
        Err(error) if error.is_transient() => return Err(error),
        // Any other error recurs below, where it is explained.
        _ => None,
    };
    let etag = new_etag.as_deref().unwrap_or(&object.etag);
    let saving = async {
        let copy = if new_etag.is_none() {
            copy_of(&work.stores, object).await?
        } else if may_be_same(&store, object, etag).boxed().await? && !is_saved(work, object).boxed().await? {
            unproven_copy_of(&work.stores, object).await?
        } else {
            return Ok(());
        };
        identity::ensure(&work.stores, site_tier(object.tier)).await?;
        let _turn = work.stores.up.acquire(object.tier, len).await;
        let read = |n: u64| {
            let range = ByteRange::between(n * READ_BYTES, len.min((n + 1) * READ_BYTES));
            store.get_range(&object.key, etag, range).boxed()
        };
        let data = stream::iter(0..len.div_ceil(READ_BYTES)).then(read).boxed();
        write_verified(&work.tier(site_tier(object.tier)).await?, copy, &[], data).await.map(drop)
    };
    match saving.await {
        // Another export has replaced it meanwhile, and has saved it first.
        Err(TierError::Changed { .. }) => Ok(()),
        Err(error) if !error.is_transient() => {
            let reason = format!(
                "replacing it would destroy the only copy of an imported file, which cannot be saved first ({error}): \
                 choose another destination"
            );
            Err(TierError::Rejected { url: store.url(&object.key), reason })
        }
        saved => saved,
    }
}
