//! Prepares an export that replaces objects, so that it destroys no data that a file still needs.
//!
//! An object is left alone if its file was imported from it and still equals it. Any other is [saved](replaced) first,
//! if a file needs it.

use std::collections::{HashMap, HashSet};
use std::sync::Mutex;

use forebay_object::{ObjectMeta, same_etag};
use forebay_tier::manifest::Manifest;
use forebay_types::{Attr, ByteRange};
use forebay_wire::tier::TierError;

use super::Export;
use super::source::{Item, Source};
use crate::evict::OwnSession;
use crate::recall::OriginTracker;
use crate::transfer::Subject;
use crate::{lock, replaced};

impl Export<'_> {
    /// Returns the keys of the objects that will be replaced.
    pub(super) async fn prepare_overwrite(
        &self,
        source: &Source<'_>,
        session: &OwnSession,
    ) -> Result<Vec<String>, TierError> {
        let doomed = &Mutex::new(Vec::new());
        let visit = |path: String, item: Item| async move {
            let file = match item {
                Item::File(attr, _) => Some(attr),
                Item::Link { .. } => None,
                _ => return Ok(()),
            };
            self.examine(self.keys.file(&self.to.place(&path)), file, doomed).await
        };
        source.each(&|path, item| Box::pin(visit(path, item))).await?;
        for name in [&self.to.manifest, &self.to.marker] {
            if !name.is_empty() {
                self.examine(self.keys.beside(name), None, doomed).await?;
            }
        }
        let doomed = std::mem::take(&mut *lock(doomed));
        if self.work.task.has_failures() {
            return Ok(Vec::new());
        }
        replaced::save_needed(self.work, session, self.to.tier, &doomed).await?;
        Ok(doomed)
    }

    /// Prepares to replace the objects of an `earlier` copy of this output, except those that others have written since.
    pub(super) async fn prepare_update(
        &self,
        source: &Source<'_>,
        earlier: &Manifest,
        session: &OwnSession,
    ) -> Result<(), TierError> {
        let begun = &earlier.unfinished.iter().flatten().map(String::as_str).collect::<HashSet<_>>();
        let written = &earlier
            .earlier
            .iter()
            .chain(&earlier.files)
            .map(|file| (file.path.as_str(), file))
            .collect::<HashMap<_, _>>();
        let visit = |path: String, item: Item| async move {
            let path = self.to.place(&path);
            if begun.contains(self.keys.shown(&path)) {
                lock(&self.outdated).insert(self.keys.file(&path));
                return Ok(());
            }
            let (Item::File(attr, _), Some(old)) = (item, written.get(self.keys.shown(&path))) else { return Ok(()) };
            // `tar` and `cp -p` give other contents an old time.
            if (attr.size, attr.mtime) == (old.size, old.mtime)
                && super::upload::current_digest(self.work, &path, attr.ino).await? == old.blake3
            {
                return Ok(());
            }
            let key = self.keys.file(&path);
            match self.work.retry(|| self.tier.head(&key)).await {
                Ok(object) if same_etag(&object.etag, &old.etag) => drop(lock(&self.outdated).insert(key)),
                Ok(_) | Err(TierError::Missing { .. }) => {}
                Err(error) => return Err(error),
            }
            Ok(())
        };
        source.each(&|path, item| Box::pin(visit(path, item))).await?;
        let doomed: Vec<String> = lock(&self.outdated).iter().cloned().collect();
        if self.work.task.has_failures() {
            return Ok(());
        }
        replaced::save_needed(self.work, session, self.to.tier, &doomed).await
    }

    /// Notes whether an existing object will be kept or replaced.
    async fn examine(&self, key: String, file: Option<Attr>, doomed: &Mutex<Vec<String>>) -> Result<(), TierError> {
        let object = match self.work.retry(|| self.tier.head(&key)).await {
            Ok(object) => Some(object),
            Err(TierError::Missing { .. }) => return Ok(()),
            // The user may be able to replace an object without being able to read it.
            Err(_) => None,
        };
        if let (Some(file), Some(object)) = (file, &object)
            && self.work.retry(|| self.is_source(&file, object)).await?
        {
            lock(&self.unchanged).insert(key);
        } else if object.is_none_or(|object| object.size_bytes > 0) {
            lock(doomed).push(key);
        }
        Ok(())
    }

    /// Whether a file was imported from this version of the object, and is known to equal it.
    async fn is_source(&self, file: &Attr, object: &ObjectMeta) -> Result<bool, TierError> {
        if file.size != object.size_bytes || file.size == 0 || !(file.xattrs || file.cold_bytes > 0) {
            return Ok(false);
        }
        let subject = Subject { work: self.work, path: &object.key, ino: file.ino };
        let (attr, extents) = subject.look(ByteRange::new(0, 1)).await?;
        let Some(origin) = OriginTracker::origin_of(&subject, &attr, &extents).await? else { return Ok(false) };
        let places = replaced::aliases(&*self.work.stores.map().await?, self.to.tier, &object.key);
        Ok(object.is_unchanged(&origin.etag) && places.contains(&(origin.tier, origin.key)))
    }
}
