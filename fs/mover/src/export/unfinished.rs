//! Keeps a place from looking complete while an export writes there.
//!
//! Before the first object changes, the marker goes and the manifest is marked as unfinished, so readers wait. An export
//! that follows another lists the paths that it is about to write, and the next copy knows that those objects are its own.
//! A first one has not looked for other writers' objects, so it lists only its directories.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Mutex;
use std::sync::atomic::Ordering;

use forebay_tier::exports::{MANIFEST_START, is_manifest_name};
use forebay_tier::manifest::{FileEntry, Manifest};
use forebay_tier::name;
use forebay_types::{Attr, FileKind};
use forebay_wire::tier::{Conflict, TierError};

use super::commit::Destination;
use super::source::{Item, Source, Survey};
use super::upload::current_digest;
use super::{Export, Series, cred_of, digest_of, readers_of};
use crate::{lock, walk};

impl Export<'_> {
    /// Marks the place as unfinished if that is needed. Returns what earlier deliveries have left there.
    pub(super) async fn announce(
        &self,
        source: &Source<'_>,
        to: &Destination<'_>,
        has_earlier: bool,
        survey: Survey,
    ) -> Result<Manifest, TierError> {
        let (is_copy, overwrites) = (matches!(self.to.series, Series::Copy), self.to.conflict == Conflict::Overwrite);
        // One file appears at once, a version has its claim, and readers look for no manifest of another name.
        let is_gradual = source.kind() == FileKind::Directory
            && self.to.conflict != Conflict::Version
            && is_manifest_name(&self.to.manifest);
        let mut found = if (has_earlier || overwrites || is_gradual) && !self.to.manifest.is_empty() {
            to.manifests().await?
        } else {
            Vec::new()
        };
        let has_no_files = |old: &Manifest| old.files.is_empty() && old.unfinished.is_some();
        if !is_copy && (found.is_empty() || (!overwrites && has_no_files(&found[0].1))) {
            return self.announce_first(source, to, found.pop(), is_gradual.then_some(survey)).await;
        }
        let paths = self.paths_to_write(source, found.first().map(|(_, manifest, _)| manifest)).await?;
        let meets = |old: &Manifest| {
            // What a failed first delivery has written is in `earlier`.
            old.files
                .iter()
                .chain(old.earlier.iter().filter(|_| old.unfinished.is_some()))
                .map(|file| &file.path)
                .chain(old.unfinished.iter().flatten())
                .any(|path| paths.contains(path))
        };
        // Only the outputs of jobs do not take turns, so any other delivery that is unfinished has stopped.
        let is_void = |old: &Manifest| {
            old.files.is_empty() && (old.unfinished.is_none() || old.id.is_empty() || self.to.id.is_empty())
        };
        // A directory without files meets nothing, and still is the place's new contents, unless outputs share that.
        let is_empty = overwrites && survey.largest_bytes.is_none() && !found.is_empty() && {
            let directory = self.keys.beside("");
            let keys = self.work.retry(|| self.tier.keys_beginning(name::trim(&directory), MANIFEST_START)).await;
            keys.is_ok_and(|keys| keys.iter().filter(|key| is_manifest_name(key)).count() == 1)
        };
        let is_emptied = |old: &Manifest| is_empty && old.unfinished.is_none() && !are_siblings(&old.id, &self.to.id);
        found.retain(|(_, old, _)| {
            old.id == self.to.id || meets(old) || (is_gradual && (is_void(old) || is_emptied(old)))
        });
        if found.is_empty() && !is_copy {
            return self.announce_first(source, to, None, is_gradual.then_some(survey)).await;
        }
        let mut before = Manifest { id: self.to.id.clone(), ..Manifest::new(&self.to.label) };
        if let Some((_, old, bits)) = found.first() {
            self.readers.fetch_and(*bits, Ordering::Relaxed);
            before = Manifest { id: before.id, label: before.label, ..old.clone() };
            if old.id != self.to.id {
                // Without their ETags, another export's objects do not count as this one's own.
                before.earlier.append(&mut before.files);
                before.earlier.iter_mut().for_each(|file| file.etag.clear());
            }
        }
        if paths.is_empty() || self.work.task.has_failures() {
            return Ok(before);
        }
        for (name, ..) in &found {
            to.withdraw_marker(name).await?;
        }
        let begun: BTreeSet<String> = paths.into_iter().chain(before.unfinished.iter().flatten().cloned()).collect();
        let unfinished = Manifest { unfinished: Some(begun.into_iter().collect()), ..before.clone() };
        let bits = 0o600 | self.readers.load(Ordering::Relaxed);
        to.begin(unfinished, found.first().map(|(name, ..)| name.as_str()), bits).await.map(|()| before)
    }

    /// [`Self::announce`] for a place that has no finished delivery of this output. `own` is the manifest of an earlier
    /// try. Without a `survey` nothing is written.
    async fn announce_first(
        &self,
        source: &Source<'_>,
        to: &Destination<'_>,
        own: Option<(String, Manifest, u16)>,
        survey: Option<Survey>,
    ) -> Result<Manifest, TierError> {
        let fresh = || Manifest { id: self.to.id.clone(), ..Manifest::new(&self.to.label) };
        let (name, before, bits) =
            own.map_or_else(|| (None, fresh(), 0o644), |(name, old, bits)| (Some(name), old, bits));
        if let Some(survey) = survey.filter(|it| it.largest_bytes.is_some() && !self.work.task.has_failures()) {
            let mut paths = BTreeSet::from_iter(before.unfinished.iter().flatten().cloned());
            paths.extend(survey.directories.iter().map(|path| self.to.place(path)));
            let unfinished = Manifest { unfinished: Some(Vec::from_iter(paths)), ..before.clone() };
            let readers = readers_of(bits & survey.readers, &Vec::from_iter(source.directory_mode()));
            to.begin(unfinished, name.as_deref(), 0o600 | readers).await?;
        }
        Ok(before)
    }

    /// After a failure, records what has been `written`, so that a later delivery knows those objects as leftovers. A
    /// place that has never had anything of this output is left as it was.
    pub(super) async fn give_up(&self, to: &Destination<'_>, before: &Manifest, written: Vec<FileEntry>) {
        let Some(mut manifest) = to.begun() else { return };
        let is_untouched = written.is_empty() && before.files.is_empty() && before.unfinished.is_none();
        let paths: HashSet<&str> = written.iter().map(|file| file.path.as_str()).collect();
        if self.work.task.has_conflict() {
            // Another writer has come first, and a retry must not take its object for this export's own.
            let own = HashSet::<&String>::from_iter(before.unfinished.iter().flatten());
            let stays = |path: &String| path.ends_with('/') || paths.contains(path.as_str()) || own.contains(path);
            manifest.unfinished.iter_mut().for_each(|begun| begun.retain(stays));
        }
        manifest.earlier.retain(|file| !paths.contains(file.path.as_str()));
        let listed: HashSet<String> = manifest.files.iter().map(|file| file.path.clone()).collect();
        manifest.earlier.extend(written.into_iter().filter(|file| !listed.contains(&file.path)));
        let manifest = Some(manifest).filter(|it| !is_untouched || !it.earlier.is_empty());
        if let Err(error) = to.amend(manifest, 0o600 | self.readers.load(Ordering::Relaxed)).await {
            tracing::info!(%error, "cannot record what a failed export has written");
        }
    }

    /// The paths whose objects will be created or replaced. Another writer's object that is in the way fails the task.
    async fn paths_to_write(&self, source: &Source<'_>, own: Option<&Manifest>) -> Result<BTreeSet<String>, TierError> {
        let delivered = &own
            .iter()
            .flat_map(|it| &it.files)
            .map(|it| (&it.path[..], (it.size, it.mtime)))
            .collect::<BTreeMap<_, _>>();
        let (paths, cred) = (&Mutex::new(BTreeSet::new()), &cred_of(self.to.as_user.as_ref()));
        let visit = |path: String, item: Item| async move {
            let (Item::File(attr, parents), path) = (item, self.to.place(&path)) else { return Ok(()) };
            let (key, shown) = (self.keys.file(&path), self.keys.shown(&path));
            let readers = readers_of(walk::copy_mode(self.work, cred, shown, &attr).await?, &parents);
            self.readers
                .fetch_and(if attr.gid != cred.gid && readers & 0o004 == 0 { 0 } else { readers }, Ordering::Relaxed);
            let replaces = self.to.conflict == Conflict::Overwrite || lock(&self.outdated).contains(&key);
            if replaces
                || (delivered.get(shown) != Some(&(attr.size, attr.mtime)) && self.is_new(&key, shown, &attr).await?)
            {
                lock(paths).insert(shown.to_owned());
            }
            if let Some(reason) = self.flaw(shown, &attr, delivered.get(shown).map(|(size, _)| *size)).await? {
                Box::pin(self.check_open(&key, shown, (&attr, reason), own)).await?;
            }
            Ok(())
        };
        source.each(&|path, item| Box::pin(visit(path, item))).await?;
        Ok(std::mem::take(&mut *lock(paths)))
    }

    /// Whether no object has the key. Fails if one has, with other contents than the file.
    async fn is_new(&self, key: &str, shown: &str, file: &Attr) -> Result<bool, TierError> {
        let object = match self.work.retry(|| self.tier.head(key)).await {
            Ok(object) => object,
            // The upload finds out whether what cannot be examined is in the way.
            Err(error) => return Ok(matches!(error, TierError::Missing { .. })),
        };
        let is_equal = object.size_bytes == file.size
            && self.work.retry(|| digest_of(self.tier, &object)).await?
                == current_digest(self.work, shown, file.ino).await?;
        if is_equal { Ok(false) } else { Err(TierError::Exists { url: self.tier.url(key) }) }
    }
}

/// Whether two outputs are of jobs that were submitted together, as the tasks of an array are. Those share their
/// destination. The stager's ids begin with `CLUSTER/JOB@TIME`.
fn are_siblings(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(|id| id.split(' ').next()?.split('@').nth(1));
    one.is_some() && one == other
}

/// Adds to a new manifest what is left from `before`. A single file joins those results, and a directory replaces them.
pub(super) fn carry_over(new: &mut Manifest, mut before: Manifest, kind: FileKind) {
    if kind == FileKind::Directory {
        before.retire();
    }
    let names = new.native_names();
    let written: HashSet<&str> = new.files.iter().chain(&names).map(|file| file.path.as_str()).collect();
    before.files.retain(|file| !written.contains(file.path.as_str()));
    before.earlier.retain(|file| !written.contains(file.path.as_str()));
    before.unfinished.iter_mut().for_each(|paths| paths.retain(|path| !written.contains(path.as_str())));
    before.open.retain(|path| !written.contains(path.as_str()));
    new.earlier = before.earlier;
    if kind == FileKind::Directory {
        // An interrupted delivery may have written these, and has not recorded how.
        let known: HashSet<&String> = new.earlier.iter().map(|file| &file.path).collect();
        let begun =
            before.unfinished.into_iter().flatten().filter(|path| !path.ends_with('/') && !known.contains(path));
        let unknown = Vec::from_iter(begun.map(|path| FileEntry { path, ..FileEntry::default() }));
        return new.earlier.extend(unknown);
    }
    if !before.files.is_empty() {
        new.place = before.place;
    }
    new.files.append(&mut before.files);
    new.open.append(&mut before.open);
    (new.symlinks, new.directories, new.attributes) = (before.symlinks, before.directories, before.attributes);
    new.unfinished = before.unfinished.filter(|paths| !paths.is_empty());
}
