//! Reads the manifests in and above a source, and tells them and their markers from data.

use forebay_object::{ObjectMeta, Tier};
use forebay_tier::exports::{Exports, Loading, MANIFEST, is_marker_name};
use forebay_tier::manifest::Marker;
use forebay_tier::name;
use forebay_types::ByteRange;
use forebay_wire::tier::{LeftOutReason, TierError};
use futures::future::{FutureExt, join_all};

use super::{Request, Scan, Tree};

/// Bytes of a manifest that are fetched at once.
const PIECE_BYTES: u64 = 4 << 20;
/// Manifests that are read concurrently. Each task of a job array may have left one.
const CONCURRENCY: usize = 16;

/// Reads the manifests of the exports that the key `source` may be a part of.
pub(super) async fn above(Request { tier, queue, .. }: Request<'_>, source: &str) -> Result<Exports, TierError> {
    let mut exports = Exports::default();
    // On a directory tier, a user who can write above a source must not be able to add names to it, or to fail it. So
    // such a manifest gives only the hashes of its owner's files, which only an import needs.
    let only_hashes = !tier.is_object_store();
    if source.is_empty() || (only_hashes && queue.is_none()) {
        return Ok(exports);
    }
    let mut reading = Vec::new();
    for directory in name::with_parents(source).skip(1).chain([""]) {
        let key = name::join(directory, MANIFEST);
        let load = async move {
            let manifest = tier.head(&key).await?;
            read(tier, &manifest, source).await.map(|loaded| (loaded, manifest.etag))
        };
        reading.push(load.boxed());
    }
    for loaded in join_all(reading).await.into_iter().rev() {
        match loaded {
            Ok((loaded, etag)) if only_hashes => exports.add_owned_hashes(loaded, &etag),
            Ok((loaded, _)) => _ = exports.add(loaded, false),
            Err(error) if error.is_transient() && !only_hashes => return Err(error),
            // There is none, or the credentials do not reach above the source.
            Err(_) => {}
        }
    }
    Ok(exports)
}

async fn read(tier: &Tier, manifest: &ObjectMeta, source: &str) -> Result<Loading, TierError> {
    let (mut loading, mut at) = (Loading::new(&manifest.key, source), 0);
    while at < manifest.size_bytes {
        let range = ByteRange::new(at, PIECE_BYTES.min(manifest.size_bytes - at));
        if !loading.feed(&tier.get_range(&manifest.key, &manifest.etag, range).await.map_err(replaced)?) {
            break;
        }
        at = range.end();
    }
    Ok(loading)
}

/// Makes it a transient error that an export has replaced its claim, manifest or marker since the listing.
fn replaced(error: TierError) -> TierError {
    match error {
        TierError::Changed { url, .. } => {
            TierError::Unavailable { url, reason: "it was replaced while it was read".to_owned() }
        }
        other => other,
    }
}

/// Fails if a manifest says that its place may mix two deliveries.
fn need_finished(tier: &Tier, manifest: &ObjectMeta, loaded: &Loading, path: &str) -> Result<(), TierError> {
    /// For this long, a reader waits for the delivery.
    const RUNNING_SECS: u64 = 600;
    let Some(label) = loaded.unfinished() else { return Ok(()) };
    let url = tier.url(name::split(&manifest.key).0);
    let reason = format!(
        "the delivery of {label:?} has not finished, so old and new files may be mixed (exclude={path} accepts that)"
    );
    match forebay_client::wall_clock().secs.abs_diff(manifest.mtime.secs) < RUNNING_SECS {
        true => Err(TierError::Unavailable { url, reason }),
        false => Err(TierError::Invalid { reason: format!("{url}: {reason}") }),
    }
}

impl Scan<'_> {
    /// Examines objects that are named like manifests. Those that no export wrote are data.
    pub(super) async fn manifests(&mut self, tree: &Tree, mut found: Vec<ObjectMeta>) -> Result<(), TierError> {
        let tier = self.request.tier;
        // Outermost first, because an export may have copied another's manifest as one of its files.
        found.sort_by_key(|object| object.key.matches('/').count());
        for batch in found.chunks(CONCURRENCY) {
            let mut reading = Vec::new();
            for object in batch {
                reading.push(read(tier, object, &tree.key).boxed());
            }
            for (object, loaded) in batch.iter().zip(join_all(reading).await) {
                (self.request.step)()?;
                let Some(path) = tree.path_of(&object.key) else { continue };
                let is_own = match loaded {
                    _ if self.exports.lists(&object.key) => false,
                    Ok(loaded) => {
                        if !self.selection.excludes(&path) {
                            need_finished(tier, object, &loaded, &path)?;
                        }
                        self.exports.add(loaded, !tier.is_object_store())
                    }
                    Err(error) if error.is_transient() => return Err(error),
                    Err(_) if self.selection.excludes(&path) => false,
                    // Without it, the source would silently lack its symlinks.
                    Err(error) => {
                        self.contents.refuse(&path, error);
                        continue;
                    }
                };
                if is_own {
                    self.contents.leave_out(LeftOutReason::Manifest, &path);
                } else if self.selects(&path) {
                    self.file(object.clone(), path).await;
                }
            }
        }
        Ok(())
    }

    /// Whether an object is the marker of an export.
    pub(super) async fn is_marker(&self, object: &ObjectMeta) -> Result<bool, TierError> {
        let is_named = is_marker_name(&object.key);
        if !(is_named || self.exports.may_be_marker(&object.key, object.size_bytes)) || self.exports.lists(&object.key)
        {
            return Ok(false);
        }
        if is_named {
            return Ok(true);
        }
        let whole = ByteRange::new(0, object.size_bytes);
        match self.request.tier.get_range(&object.key, &object.etag, whole).await.map_err(replaced) {
            Err(error) if error.is_transient() => Err(error),
            text => Ok(text.is_ok_and(|text| Marker::decode(&text).is_some())),
        }
    }
}
