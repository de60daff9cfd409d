//! Keeps a place from looking complete while an export changes what an earlier one has delivered there.
//!
//! Before the first object changes, the marker goes and the manifest lists the paths that are about to be written. A
//! reader then knows of the mixture, and the next copy knows that those objects are its own.

use std::collections::{BTreeSet, HashSet};
use std::sync::Mutex;
use std::sync::atomic::Ordering;

use forebay_tier::manifest::Manifest;
use forebay_types::{Attr, FileKind};
use forebay_wire::tier::{Conflict, TierError};

use super::commit::Destination;
use super::source::{Item, Source};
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
    ) -> Result<Manifest, TierError> {
        let (is_copy, overwrites) = (matches!(self.to.series, Series::Copy), self.to.conflict == Conflict::Overwrite);
        let mut found = if (has_earlier || overwrites) && !self.to.manifest.is_empty() {
            to.manifests().await?
        } else {
            Vec::new()
        };
        if found.is_empty() && !is_copy {
            return Ok(Manifest::default());
        }
        let paths = self.paths_to_write(source, found.first().map(|(_, manifest, _)| manifest)).await?;
        let meets = |old: &Manifest| {
            old.files
                .iter()
                .map(|file| &file.path)
                .chain(old.unfinished.iter().flatten())
                .any(|path| paths.contains(path))
        };
        found.retain(|(_, old, _)| old.id == self.to.id || meets(old));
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
        if paths.is_empty() || self.work.task.has_failures() || (found.is_empty() && !is_copy) {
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

    /// The paths whose objects will be created or replaced. Another writer's object that is in the way fails the task.
    async fn paths_to_write(&self, source: &Source<'_>, own: Option<&Manifest>) -> Result<BTreeSet<String>, TierError> {
        let delivered =
            &own.iter().flat_map(|it| &it.files).map(|it| (&it.path[..], it.size, it.mtime)).collect::<BTreeSet<_>>();
        let (paths, cred) = (&Mutex::new(BTreeSet::new()), &cred_of(self.to.as_user.as_ref()));
        let visit = |path: String, item: Item| async move {
            let (Item::File(attr, parents), path) = (item, self.to.place(&path)) else { return Ok(()) };
            let (key, shown) = (self.keys.file(&path), self.keys.shown(&path));
            let readers = readers_of(walk::copy_mode(self.work, cred, shown, &attr).await?, &parents);
            self.readers
                .fetch_and(if attr.gid != cred.gid && readers & 0o004 == 0 { 0 } else { readers }, Ordering::Relaxed);
            let replaces = self.to.conflict == Conflict::Overwrite || lock(&self.outdated).contains(&key);
            if replaces
                || (!delivered.contains(&(shown, attr.size, attr.mtime)) && self.is_new(&key, shown, &attr).await?)
            {
                lock(paths).insert(shown.to_owned());
            }
            if self.is_open(shown, &attr).await? {
                Box::pin(self.check_open(&key, shown, &attr, own)).await?;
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

/// Adds to a new manifest what is left from `before`. A single file joins those results, and a directory replaces them.
pub(super) fn carry_over(new: &mut Manifest, mut before: Manifest, kind: FileKind) {
    let written: HashSet<&str> = new.files.iter().map(|file| file.path.as_str()).collect();
    before.files.retain(|file| !written.contains(file.path.as_str()));
    before.earlier.retain(|file| !written.contains(file.path.as_str()));
    before.unfinished.iter_mut().for_each(|paths| paths.retain(|path| !written.contains(path.as_str())));
    before.open.retain(|path| !written.contains(path.as_str()));
    new.earlier = before.earlier;
    if kind == FileKind::Directory {
        return new.earlier.append(&mut before.files);
    }
    new.files.append(&mut before.files);
    new.open.append(&mut before.open);
    (new.symlinks, new.directories, new.attributes) = (before.symlinks, before.directories, before.attributes);
    new.unfinished = before.unfinished.filter(|paths| !paths.is_empty());
}
