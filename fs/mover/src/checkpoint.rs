//! Saves, lists, verifies and deletes the generations of a checkpoint.
//!
//! A generation is an ordinary [export](crate::export) to a prefix of its own, which its marker publishes. It shares no
//! object with another, so each can be read, copied and deleted alone. Only a proven generation displaces a proven one.

mod stored;

use std::collections::{BTreeSet, HashMap};
use std::sync::Mutex;

use bytes::Bytes;
use forebay_client::Filesystem;
use forebay_object::file::Entry;
use forebay_object::{PutMode, Tier};
use forebay_tier::export::{SIZE_NOISE_BYTES, is_log};
use forebay_tier::exports::{MANIFEST, MARKER};
use forebay_tier::manifest::{FileEntry, GENERATION_LABEL, Manifest, UNPROVEN};
use forebay_tier::name;
use forebay_types::{Cred, Errno, InodeId};
use forebay_wire::tier::{Conflict, Delivery, Generation, Staging, TierError, TierUser};
use futures::{FutureExt, StreamExt, stream};

use self::stored::{DAMAGED, Step, Stored};
use crate::evict::OwnSession;
use crate::export::source::{Item, Source};
use crate::export::upload::current_digest;
use crate::export::{self, ExportTarget, Series};
use crate::task::Work;
use crate::{identity, lock, replaced};

/// Files that are hashed concurrently.
const CONCURRENCY: usize = 16;

/// The published generations, newest first.
pub(crate) async fn list(
    tier: &Tier,
    prefix: &str,
    user: Option<&TierUser>,
    step: Step<'_>,
) -> Result<Vec<Generation>, TierError> {
    let mut all = Stored::all(tier, prefix, user, step).await?;
    // The place may be an incomplete copy of another, so a job must not start afresh.
    if !all.iter().any(|it| it.is_published) {
        for it in all.iter_mut().filter(|it| it.has_all_files()) {
            (it.is_published, it.summary.damage) = (true, Some(format!("{MARKER} is missing")));
        }
    }
    Ok(all.into_iter().filter(|it| it.is_published).map(|it| it.summary).collect())
}

/// Publishes a generation, and then deletes those that `keep` newer ones displace. The delivery's marker is the program's own.
pub(crate) async fn save(work: &Work, delivery: Delivery, keep: u32) -> Result<(), TierError> {
    let Delivery { path, prefix, as_user, .. } = &delivery.clone();
    let (source, mut to) = export::open(work, delivery, Series::Single).await?;
    let tier = &work.retry(|| work.tier(to.tier)).await?.as_user(Some(as_user));
    work.retry(|| identity::need_mounted(&work.stores, to.tier)).await?;
    let stored = || work.retry(|| Stored::all(tier, prefix, Some(as_user), &|| Ok(())).boxed());
    work.retry(|| tier.check_access(as_user, name::trim(prefix), true)).await?;
    let all = stored().await?;
    if let Some(Stored { prefix, manifest: Some(newest), objects, .. }) = all.iter().find(|it| it.is_whole()) {
        let found = entries(&source).await?;
        let is_intact = newest
            .files
            .iter()
            .all(|it| objects.get(&it.path).is_some_and(|now| now.etag.trim_matches('"') == it.etag.trim_matches('"')));
        let is_unchanged = is_unchanged(work, &found, newest).await?;
        if is_unchanged && is_intact {
            return Ok(());
        }
        if !is_unchanged && lacks_new_marker(&found, newest, &to.marker) {
            let reason = "is that of the last generation, or has become empty".into();
            return Err(TierError::NotCopyable { path: to.marker, reason });
        }
        // A program that catches an error in its save can still report a success.
        if !to.label.ends_with(UNPROVEN) && has_shrunk(&found, newest) {
            to.label += UNPROVEN;
        }
        to.series =
            Series::Generation(prefix.clone(), newest.files.iter().map(|it| (it.path.clone(), it.clone())).collect());
    }
    // An earlier run of this task may have begun the last one.
    let number = all.first().map_or(1, |last| last.summary.number.saturating_add((last.summary.id != to.id).into()));
    (to.prefix, to.conflict, to.tag) = (Generation::prefix(prefix, number), Conflict::Version, String::new());
    (to.label, to.manifest, to.marker) = (format!("{GENERATION_LABEL}{}", to.label), MANIFEST.into(), MARKER.into());
    export::export(work, &source, path, &to).await?;
    if work.task.has_failures() {
        return Ok(());
    }
    let all = stored().await?;
    if !all.iter().any(|it| it.summary.number == number && it.is_whole()) {
        return Err(TierError::Verify {
            url: tier.url(&to.prefix),
            reason: "a listing lacks some of its objects".into(),
        });
    }
    let (mut newer, mut proven) = (0, 0);
    for it in all.iter().filter(|it| it.is_own && it.summary.number <= number) {
        // The one beyond `keep` may have the last whole save.
        if proven < keep && (it.is_proven() || newer <= keep) && (it.is_published || it.has_all_files()) {
            newer += u32::from(it.is_whole());
            proven += u32::from(it.is_whole() && it.is_proven());
        } else if it.summary.number < number {
            delete(work, tier, &to, it).await?;
        }
    }
    Ok(())
}

async fn entries(source: &Source<'_>) -> Result<Vec<(String, Item)>, TierError> {
    let found = Mutex::new(Vec::new());
    source
        .each(&|path, item| {
            lock(&found).push((path, item));
            Box::pin(async { Ok(()) })
        })
        .await?;
    Ok(std::mem::take(&mut *lock(&found)))
}

fn has_shrunk(found: &[(String, Item)], old: &Manifest) -> bool {
    let sizes: HashMap<&String, u64> = old.files.iter().map(|it| (&it.path, it.size)).collect();
    found.iter().any(|(path, item)| match (item, sizes.get(path)) {
        (Item::File(attr, _), Some(before)) => {
            before.saturating_sub(attr.size) > SIZE_NOISE_BYTES.max(before / 16) && !is_log(path)
        }
        _ => false,
    })
}

/// Whether the program has not finished a save since a generation: its marker is the old one, or has lost its contents.
fn lacks_new_marker(found: &[(String, Item)], old: &Manifest, marker: &str) -> bool {
    let is_marker = |path: &str| marker != MARKER && name::split(path).1 == marker;
    let before = old.files.iter().filter(|it| is_marker(&it.path)).map(|it| (it.mtime, it.size)).max();
    let now = found.iter().filter_map(|(path, item)| match item {
        Item::File(attr, _) if is_marker(path) => Some((attr.mtime, attr.size)),
        _ => None,
    });
    now.max().zip(before).is_some_and(|(now, before)| now == before || (now.1 == 0 && before.1 > 0))
}

/// Whether these are exactly the entries and the contents of a manifest.
async fn is_unchanged(work: &Work, found: &[(String, Item)], old: &Manifest) -> Result<bool, TierError> {
    let files: HashMap<&str, &FileEntry> = old.files.iter().map(|it| (it.path.as_str(), it)).collect();
    let links: HashMap<&str, &String> = old.symlinks.iter().map(|it| (it.path.as_str(), &it.target)).collect();
    let others: BTreeSet<&String> = old.attributes.iter().map(|it| &it.path).chain(&old.special_files).collect();
    let is_listed = |(path, item): &(String, Item)| match item {
        Item::File(attr, _) => {
            files.get(path.as_str()).is_some_and(|it| (it.size, it.mtime) == (attr.size, attr.mtime))
        }
        Item::Link { target, .. } => links.get(path.as_str()) == Some(&target),
        _ => others.contains(path),
    };
    if found.len() != files.len() + others.len() || !found.iter().all(is_listed) {
        return Ok(false);
    }
    for (path, item) in found {
        if let Item::File(attr, _) = item
            && current_digest(work, path, attr.ino).await? != files[path.as_str()].blake3
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Deletes what a generation's manifest lists, or all that an unfinished one has written.
async fn delete(work: &Work, tier: &Tier, to: &ExportTarget, old: &Stored) -> Result<(), TierError> {
    let key = |path: &str| format!("{}{path}", old.prefix);
    let (mut paths, mut directories): (Vec<&str>, BTreeSet<&str>) = (vec![DAMAGED], BTreeSet::from([""]));
    match &old.manifest {
        Some(manifest) => {
            paths.extend(
                manifest.files.iter().map(|it| it.path.as_str()).filter(|path| old.objects.contains_key(*path)),
            );
            paths.extend(manifest.symlinks.iter().filter(|_| manifest.native).map(|it| it.path.as_str()));
            directories.extend(manifest.attributes.iter().map(|it| it.path.as_str()));
        }
        None => paths.extend(old.objects.keys().map(String::as_str).filter(|path| *path != MANIFEST)),
    }
    // Users can write manifests, so a path must not lead out of its generation.
    let is_inside = |path: &&str| path.is_empty() || name::components(path, "").is_ok();
    paths.retain(is_inside);
    directories.extend(paths.iter().flat_map(|path| name::with_parents(path).skip(1)));
    directories.retain(is_inside);
    let (keys, session): (Vec<String>, _) = (paths.into_iter().map(key).collect(), OwnSession::default());
    if let Some(user) = &to.as_user {
        work.retry(|| tier.check_access(user, name::trim(&old.prefix), true)).await?;
    }
    replaced::save_needed(work, &session, to.tier, &keys).await?;
    // The manifest goes last, because it proves whose objects they are.
    for keys in [vec![key(MARKER)], keys, vec![key(MANIFEST)]] {
        work.retry(|| tier.delete(keys.clone())).await?;
    }
    if let Some(files) = tier.directory() {
        let mut keys: BTreeSet<String> =
            directories.into_iter().map(|path| name::trim(&key(path)).to_owned()).collect();
        if !old.is_published {
            // A killed save leaves temporary files, also in directories that have no object yet.
            let mut entries = files.clone().entries(name::trim(&old.prefix), None);
            while let Some(Ok(entry)) = entries.next().await {
                if let Entry::Directory { key, .. } = entry {
                    keys.insert(key);
                }
            }
            for key in &keys {
                work.retry(|| files.clone().remove_partial_files(key)).await?;
            }
        }
        files.remove_empty_directories(keys.into_iter().rev().collect()).await?;
    }
    session.close().await;
    Ok(())
}

/// Compares a staged generation with its manifest, and removes the files that this does not list. Marks the stored
/// generation as damaged, or removes that mark.
pub(crate) async fn verify(work: &Work, Staging { into, tier, prefix, as_user, .. }: Staging) -> Result<(), TierError> {
    let (tier, key) =
        (&work.retry(|| work.tier(tier)).await?.as_user(as_user.as_ref()), &format!("{prefix}{MANIFEST}"));
    let text = work.retry(|| async move { stored::read(tier, Some(&tier.head(key).await?)).await }).await?;
    let manifest = Manifest::decode(&text).ok_or_else(|| TierError::Missing { url: tier.url(key) })?;
    let listed: BTreeSet<&str> = manifest.files.iter().map(|it| it.path.as_str()).collect();
    let staged = entries(&Source::at(work, Cred::ROOT, into).await?).await?;
    let is_marked = staged.iter().any(|(path, _)| path == DAMAGED) && !listed.contains(DAMAGED);
    for (path, item) in staged {
        let (above, last) = name::split(&path);
        if matches!(item, Item::File(..))
            && !listed.contains(path.as_str())
            && let Some(dir) = find(work, into, above).await?
        {
            work.retry_on_fs(&path, |fs: Filesystem| async move { fs.unlink(&Cred::ROOT, dir, last.as_bytes()).await })
                .await?;
        }
    }
    for files in manifest.files.chunks(CONCURRENCY) {
        let mut hashing = Vec::new();
        for file in files {
            hashing.push(digest_at(work, into, &file.path).boxed());
        }
        for (file, found) in files.iter().zip(futures::future::try_join_all(hashing).await?) {
            if found != file.blake3 {
                let note = stream::iter([Ok(Bytes::from(format!("{} {}\n", file.path, Generation::DIFFERS)))]);
                if let Err(error) =
                    tier.put(&format!("{prefix}{DAMAGED}"), note, None, PutMode::Overwrite, as_user.as_ref()).await
                {
                    tracing::info!(%error, "cannot mark a generation as damaged");
                }
                return Err(TierError::Damaged { url: tier.url(&format!("{prefix}{}", file.path)) });
            }
        }
    }
    if is_marked && let Err(error) = tier.delete(vec![format!("{prefix}{DAMAGED}")]).await {
        tracing::info!(%error, "cannot remove the mark of a repaired generation");
    }
    Ok(())
}

/// The hash of the file at `path` below a directory; empty if there is none, or its object is damaged.
async fn digest_at(work: &Work, at: InodeId, path: &str) -> Result<String, TierError> {
    let Some(file) = find(work, at, path).await? else { return Ok(String::new()) };
    match current_digest(work, path, file).await {
        Err(TierError::Damaged { .. }) => Ok(String::new()),
        digest => digest,
    }
}

async fn find(work: &Work, mut at: InodeId, path: &str) -> Result<Option<InodeId>, TierError> {
    for name in path.split_terminator('/') {
        let found = work
            .retry_on_fs(path, |fs: Filesystem| async move { fs.lookup(&Cred::ROOT, at, name.as_bytes()).await })
            .await;
        at = match found {
            Ok(attr) if name != ".." => attr.ino,
            Ok(_) | Err(TierError::Filesystem { errno: Errno::NoEntry | Errno::NotDirectory, .. }) => return Ok(None),
            Err(error) => return Err(error),
        };
    }
    Ok(Some(at))
}
