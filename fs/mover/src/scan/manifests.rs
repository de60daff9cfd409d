//! Reads the manifests in and above a source, and tells them and their markers from data.

use forebay_object::{ObjectMeta, Tier};
use forebay_tier::exports::{Exports, Loading, MANIFEST, MANIFEST_START, is_manifest_name, is_marker_name, owner};
use forebay_tier::manifest::{ABANDONED_AFTER_SECS, Marker};
use forebay_tier::name;
use forebay_types::ByteRange;
use forebay_wire::tier::{LeftOutReason, TierError};
use futures::future::{FutureExt, join_all};

use super::{Request, Scan, Tree};

/// Bytes of a manifest that are fetched at once.
const PIECE_BYTES: u64 = 4 << 20;
/// Manifests that are read concurrently. Each task of a job array may have left one.
const CONCURRENCY: usize = 16;
const AS_THEY_ARE: &str = "exclude=_forebay_manifest.json takes the files as they are";

/// Reads the manifests of the exports that the key `source` may be a part of.
/// Also returns the errors for the objects of each owner who has an unfinished delivery there.
pub(super) async fn above(request: Request<'_>, source: &str) -> Result<(Exports, Vec<(u32, TierError)>), TierError> {
    let (Request { tier, user, filter, .. }, mut exports, mut unfinished) = (request, Exports::default(), Vec::new());
    // On a directory tier, a user who can write above a source must not be able to add names to it, or to fail it. So
    // such a manifest speaks only of its owner's files.
    let only_hashes = !tier.is_object_store();
    if source.is_empty() {
        return Ok((exports, unfinished));
    }
    let uid = user.map(|user| user.uid);
    let other_owner = move |manifest: &ObjectMeta| {
        owner(&manifest.etag).filter(|owner| only_hashes && *owner != 0 && Some(*owner) != uid)
    };
    let mut looking = Vec::new();
    for directory in name::with_parents(source).skip(1).chain([""]) {
        looking.push(manifests_in(tier, directory).boxed());
    }
    let mut found = Vec::new();
    for in_directory in join_all(looking).await.into_iter().rev() {
        found.extend(in_directory?);
    }
    for batch in found.chunks(CONCURRENCY) {
        let mut reading = Vec::new();
        for manifest in batch {
            reading.push(read(tier, manifest, source).boxed());
        }
        let all = join_all(reading).await;
        for (manifest, loaded) in batch.iter().zip(all) {
            let loaded = match loaded {
                Ok(loaded) => loaded,
                Err(error) if error.is_transient() && other_owner(manifest).is_none() => return Err(error),
                Err(_) => continue,
            };
            if !filter.ignores_deliveries()
                && let Err(error) = need_finished(tier, manifest, &loaded)
            {
                match other_owner(manifest) {
                    Some(other) => unfinished.push((other, error)),
                    None => return Err(error),
                }
            }
            if only_hashes {
                exports.add_owned_hashes(loaded, &manifest.etag);
            } else {
                _ = exports.add(loaded, false);
            }
        }
    }
    Ok((exports, unfinished))
}

/// Finds the manifests directly in a directory. An export takes another name only if the plain one is taken, so most
/// directories need no listing.
async fn manifests_in(tier: &Tier, directory: &str) -> Result<Vec<ObjectMeta>, TierError> {
    let plain = name::join(directory, MANIFEST);
    let mut found = match tier.head(&plain).await {
        Ok(manifest) => vec![manifest],
        Err(error) if error.is_transient() => return Err(error),
        // Another user's private manifest, which counts if the user can list it.
        Err(TierError::Forbidden { .. }) if !tier.is_object_store() => Vec::new(),
        // There is none, or the credentials do not reach above the source.
        Err(_) => return Ok(Vec::new()),
    };
    let mut keys = match tier.keys_beginning(directory, MANIFEST_START).await {
        Err(error) if error.is_transient() => return Err(error),
        keys => keys.unwrap_or_default(),
    };
    keys.retain(|key| (*key != plain || found.is_empty()) && is_manifest_name(key));
    let host = &tier.as_user(None);
    for batch in keys.chunks(CONCURRENCY) {
        let mut asking = Vec::new();
        for key in batch {
            asking.push(host.head(key).boxed());
        }
        for manifest in join_all(asking).await {
            match manifest {
                Err(error) if error.is_transient() => return Err(error),
                manifest => found.extend(manifest.ok()),
            }
        }
    }
    found.sort_by(|one, other| one.key.cmp(&other.key));
    Ok(found)
}

async fn read(tier: &Tier, manifest: &ObjectMeta, source: &str) -> Result<Loading, TierError> {
    let (mut loading, mut at) = (Loading::new(&manifest.key, source), 0);
    (loading.written_at, loading.place) = (manifest.mtime, tier.place(name::split(&manifest.key).0).await?);
    // A manifest that is private still protects the files that are not.
    let host = tier.as_user(None);
    while at < manifest.size_bytes {
        let range = ByteRange::new(at, PIECE_BYTES.min(manifest.size_bytes - at));
        if !loading.feed(&host.get_range(&manifest.key, &manifest.etag, range).await.map_err(replaced)?) {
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

/// Fails if a manifest is damaged, or says that the source may lack files, or mix two deliveries.
fn need_finished(tier: &Tier, manifest: &ObjectMeta, loaded: &Loading) -> Result<(), TierError> {
    if loaded.is_damaged() {
        let url = tier.url(&manifest.key);
        let reason = format!(
            "{url} is cut short or damaged, so its delivery cannot be checked (restore or delete it; {AS_THEY_ARE})"
        );
        return Err(TierError::Invalid { reason });
    }
    let Some(label) = loaded.unfinished() else { return Ok(()) };
    let url = tier.url(name::split(&manifest.key).0);
    let reason = format!(
        "the delivery of {label:?} has not finished, so files may be missing or old (repeat it, or delete {}; {AS_THEY_ARE})",
        name::split(&manifest.key).1
    );
    match forebay_client::wall_clock().secs.abs_diff(manifest.mtime.secs) < ABANDONED_AFTER_SECS {
        true => Err(TierError::Unavailable { url, reason }),
        false => Err(TierError::Invalid { reason: format!("{url}: {reason}") }),
    }
}

impl super::Filter {
    /// Whether the user asks for the files as they are. A pattern that matches manifests by chance does not.
    pub(super) fn ignores_deliveries(&self) -> bool {
        self.exclude.iter().any(|pattern| pattern.contains("_forebay_manifest"))
    }
}

impl Scan<'_> {
    /// Fails if the object's owner has an unfinished delivery above the source.
    pub(super) fn need_delivered(&self, object: &ObjectMeta) -> Result<(), TierError> {
        let found = self.unfinished.iter().find(|(uid, _)| owner(&object.etag) == Some(*uid));
        found.map_or(Ok(()), |(_, error)| Err(error.clone()))
    }

    /// Refuses the selected files that a manifest lists, and that the listing of a tree has not had.
    pub(super) fn refuse_missing(&mut self, tree: &Tree) {
        let (unseen, private) = (std::mem::take(&mut self.exports.unseen), self.private.take());
        for key in unseen.iter().filter(|_| !self.request.filter.ignores_deliveries()) {
            if let Some(path) = tree.path_of(key).filter(|path| self.selection.takes(path)) {
                if let Some((key, path)) = &private {
                    return self
                        .contents
                        .refuse(path, self.incomplete(key, "lists a file that is missing from its delivery"));
                }
                self.contents.refuse(&path, self.incomplete(key, "is missing from its delivery"));
            }
        }
    }

    /// Fails if a delivered file has another size now.
    pub(super) fn need_whole(&self, object: &ObjectMeta) -> Result<(), TierError> {
        let ObjectMeta { key, etag, size_bytes, .. } = object;
        match self.exports.other_listed_size(key, etag, *size_bytes) {
            Some(listed) if !self.request.filter.ignores_deliveries() => {
                Err(self.incomplete(key, &format!("has {size_bytes} bytes, and had {listed} in its delivery")))
            }
            _ => Ok(()),
        }
    }

    fn incomplete(&self, key: &str, fault: &str) -> TierError {
        let url = self.request.tier.url(key);
        TierError::Invalid { reason: format!("{url} {fault} (repeat that, or delete its manifest; {AS_THEY_ARE})") }
    }

    /// Whether an object is to be left out, because only an earlier delivery had it.
    pub(super) fn is_earlier(&self, object: &ObjectMeta) -> bool {
        self.exports.is_earlier(&object.key, &object.etag, object.size_bytes, object.mtime)
            && !self.request.filter.ignores_deliveries()
    }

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
                        if self.selection.enters(name::split(&path).0) && !self.request.filter.ignores_deliveries() {
                            need_finished(tier, object, &loaded)?;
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

    /// Checks files against a manifest that the user cannot read. No name in it is staged or shown.
    pub(super) async fn private_manifest(&mut self, key: &str, path: String) -> Result<(), TierError> {
        let tier = self.request.tier;
        let found = async {
            let manifest = tier.as_user(None).head(key).await?;
            Ok::<_, TierError>((read(tier, &manifest, name::split(key).0).await?, manifest))
        };
        let (mut loaded, manifest) = match found.boxed().await {
            Err(error) if error.is_transient() => return Err(error),
            Err(_) => return Ok(()),
            Ok(found) => found,
        };
        if !self.request.filter.ignores_deliveries() {
            need_finished(tier, &manifest, &loaded)?;
        }
        self.private = Some((key.to_owned(), path));
        self.exports.unseen.extend(std::mem::take(&mut loaded.keys));
        self.exports.add_owned_hashes(loaded, &manifest.etag);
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
