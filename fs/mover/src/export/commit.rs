//! Chooses an export's destination, and writes its manifest and marker.
//!
//! Several exports can share a directory, so every name is taken with a write that fails if the name exists. An export
//! that finds a name taken by another tries the next of [`suffixes`]; one that finds its own earlier write continues
//! there.

use std::collections::HashSet;
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use forebay_object::{Modes, PutMode, Tier};
use forebay_tier::export::{Digest, Keys, is_directory, suffixes, with_suffix};
use forebay_tier::manifest::{ABANDONED_AFTER_SECS, Manifest, Marker, READ_MAX_BYTES};
use forebay_types::{ByteRange, FileKind};
use forebay_wire::tier::{Conflict, TierError};
use futures::stream::{self, StreamExt};

use super::source::Source;
use super::{ExportTarget, digest_of};
use crate::task::Work;

/// The place that an export writes to.
pub(super) struct Destination<'a> {
    work: &'a Work,
    tier: &'a Tier,
    to: &'a ExportTarget,
    pub keys: Keys,
    /// The first name to try for the manifest.
    manifest: String,
    /// The mode of the exported directory; `None` for a single file.
    directory_mode: Option<u16>,
    /// The name, the text and the permission bits of the unfinished manifest that this export has written.
    begun: OnceLock<(String, Bytes, u16)>,
}

impl<'a> Destination<'a> {
    /// Chooses the destination for a source with this name. With [`Conflict::Version`], that is the first free
    /// version.
    pub async fn choose(
        work: &'a Work,
        tier: &'a Tier,
        to: &'a ExportTarget,
        source: &Source<'_>,
        name: &str,
    ) -> Result<Self, TierError> {
        let (kind, directory_mode) = (source.kind(), source.directory_mode());
        let at = |suffix: &str| {
            let keys = Keys::for_output(kind, name, &to.prefix, suffix);
            Self { work, tier, to, keys, manifest: to.manifest.clone(), directory_mode, begun: OnceLock::new() }
        };
        if to.conflict != Conflict::Version {
            let destination = at("");
            if let Some(user) = &to.as_user {
                let directory = destination.keys.beside("");
                work.retry(|| tier.check_access(user, &directory, true)).await?;
            }
            return Ok(destination);
        }
        let owns_directory = kind == FileKind::Directory || is_directory(&to.prefix);
        for suffix in suffixes(&to.tag) {
            let mut version = at(&suffix);
            if !owns_directory {
                // The versions of a file share a directory, so each is claimed by a manifest of its own.
                version.manifest = with_suffix(&to.manifest, &format!(".{}", version.keys.shown("")));
            }
            match work.retry(|| version.claim(owns_directory)).await {
                Ok(()) => return Ok(version),
                Err(TierError::Exists { .. }) => {}
                // Another user's directory, or a file, has the name.
                Err(TierError::Forbidden { .. } | TierError::BadName { .. }) if suffix.is_empty() => {}
                Err(error) => return Err(error),
            }
        }
        Err(TierError::Exists { url: tier.url(&to.prefix) })
    }

    /// Reserves a version by writing a claim in place of its manifest. Fails with [`TierError::Exists`] if it is in
    /// use.
    async fn claim(&self, owns_directory: bool) -> Result<(), TierError> {
        let author = self.to.author();
        let exists = || TierError::Exists { url: self.tier.url(&self.keys.file("")) };
        if let Some(text) = self.read(&self.manifest).await? {
            return if author.wrote(&text) { Ok(()) } else { Err(exists()) };
        }
        let first = match owns_directory {
            true => self.tier.list(&self.keys.beside(""), self.to.as_user.as_ref()).next().await,
            false => Some(self.tier.head(&self.keys.file("")).await),
        };
        match first {
            None | Some(Err(TierError::Missing { .. })) => {}
            Some(Ok(_)) => return Err(exists()),
            Some(Err(error)) => return Err(error),
        }
        self.put(&self.manifest, &author.claim().into(), PutMode::Create, 0o644).await
    }

    /// With [`Conflict::Fail`], the paths that another export's manifest lists at this destination.
    pub async fn files_of_another(&self) -> Result<HashSet<String>, TierError> {
        if self.to.conflict != Conflict::Fail || self.manifest.is_empty() {
            return Ok(HashSet::new());
        }
        let text = match self.work.retry(|| self.read(&self.manifest)).await {
            // Another user's private manifest. Writes still fail for the files that exist.
            Err(TierError::Forbidden { .. }) => None,
            text => text?,
        };
        let Some(text) = text.filter(|text| !self.to.author().wrote(text)) else { return Ok(HashSet::new()) };
        if self.to.tag.is_empty() {
            return Err(TierError::Exists { url: self.tier.url(&self.keys.beside(&self.manifest)) });
        }
        Ok(Manifest::decode(&text).unwrap_or_default().files.into_iter().map(|file| file.path).collect())
    }

    /// The manifest that an earlier copy of the same output has left here, such as the last attempt's checkpoint.
    pub async fn earlier_copy(&self) -> Result<Option<Manifest>, TierError> {
        if self.to.conflict == Conflict::Overwrite || self.to.id.is_empty() || self.manifest.is_empty() {
            return Ok(None);
        }
        for suffix in suffixes(&self.to.tag).into_iter().take(2) {
            let name = with_suffix(&self.manifest, &suffix);
            match self.work.retry(|| self.read(&name)).await {
                // The plain name is free again if its export has failed without writing.
                Ok(None) => {}
                Ok(Some(text)) if self.to.author().wrote(&text) => return Ok(Manifest::decode(&text)),
                Ok(Some(_)) | Err(TierError::Forbidden { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// The manifests that this export may take the place of, each with its name and its permission bits.
    pub async fn manifests(&self) -> Result<Vec<(String, Manifest, u16)>, TierError> {
        self.manifests_that(2, &|text| self.to.conflict == Conflict::Overwrite || self.to.author().wrote(text)).await
    }

    /// The same for those of the first `most` manifests whose text is wanted.
    pub async fn manifests_that(
        &self,
        most: usize,
        is_wanted: &(dyn Fn(&[u8]) -> bool + Sync),
    ) -> Result<Vec<(String, Manifest, u16)>, TierError> {
        let mut found = Vec::new();
        for suffix in suffixes(&self.to.tag).into_iter().take(most) {
            let name = with_suffix(&self.manifest, &suffix);
            let text = match self.work.retry(|| self.read(&name)).await {
                // The plain name may be another user's. Beyond that, the whole directory is closed.
                Err(TierError::Forbidden { .. }) if suffix.is_empty() => continue,
                Err(TierError::Forbidden { .. }) => break,
                text => text?,
            };
            let Some(text) = text else {
                if suffix.is_empty() {
                    continue;
                }
                break;
            };
            if let Some(manifest) = Manifest::decode(&text).filter(|_| is_wanted(&text)) {
                let key = self.keys.beside(&name);
                let bits = forebay_tier::metadata::mode(&self.work.retry(|| self.tier.head(&key)).await?.metadata);
                found.push((name, manifest, bits.unwrap_or(0o644)));
            }
        }
        Ok(found)
    }

    /// The directory with this key prefix, for reading and changing what other exports have left there.
    pub fn at(&self, directory: &str) -> Self {
        let keys = Keys::for_output(FileKind::Directory, "", directory, "");
        Self {
            keys,
            manifest: forebay_tier::exports::MANIFEST.to_owned(),
            directory_mode: None,
            begun: OnceLock::new(),
            ..*self
        }
    }

    /// Removes the marker of the manifest `name`.
    pub async fn withdraw_marker(&self, name: &str) -> Result<(), TierError> {
        let all = suffixes(&self.to.tag);
        let place = all.iter().position(|suffix| with_suffix(&self.manifest, suffix) == name).unwrap_or(0);
        let names = all.into_iter().take(place + 2).map(|suffix| with_suffix(&self.to.marker, &suffix));
        for marker in names.filter(|_| !self.to.marker.is_empty()).collect::<Vec<_>>() {
            let found = self.work.retry(|| self.read(&marker)).await?.and_then(|text| Marker::decode(&text));
            if found.is_some_and(|found| found.manifest.as_deref().unwrap_or(&self.to.manifest) == name) {
                match self.work.retry(|| self.tier.delete(vec![self.keys.beside(&marker)])).await {
                    // A key that may not delete can only take the marker's contents away.
                    Err(TierError::Forbidden { .. }) => {
                        let claim = self.to.author().claim().into();
                        self.work.retry(|| self.put(&marker, &claim, PutMode::Overwrite, 0o644)).await?;
                    }
                    deleted => deleted?,
                }
            }
        }
        Ok(())
    }

    /// Writes an unfinished manifest, in place of the one called `replaces` if that is given.
    pub async fn begin(&self, mut manifest: Manifest, replaces: Option<&str>, bits: u16) -> Result<(), TierError> {
        let text = Bytes::from(manifest.encode());
        let is_junk = |old: &[u8]| {
            self.to.conflict == Conflict::Overwrite && (self.to.tag.is_empty() || Manifest::decode(old).is_none())
        };
        let name = match replaces {
            Some(name) => {
                self.work.retry(|| self.put(name, &text, PutMode::Overwrite, bits)).await.map(|()| name.to_owned())?
            }
            None => self.publish((&self.manifest, None), &text, bits, &manifest, &is_junk).await?,
        };
        self.begun.get_or_init(|| (name, text, bits));
        Ok(())
    }

    /// The unfinished manifest that this export has written.
    pub fn begun(&self) -> Option<Manifest> {
        Manifest::decode(&self.begun.get()?.1)
    }

    /// Whether the store keeps two writers from creating the same object of this size.
    pub async fn creates_atomically(&self, size_bytes: u64) -> bool {
        // Only an object of its own can be used for the test.
        let Some((name, text, _)) = self.begun.get() else { return true };
        self.tier.creates_atomically(&self.keys.beside(name), text.clone(), size_bytes).await
    }

    /// Awaits `copying`, and renews the unfinished manifest or the claim meanwhile, so that readers go on waiting.
    pub async fn while_begun<T>(&self, copying: impl Future<Output = T>) -> T {
        let claim = (self.manifest.clone(), Bytes::from(self.to.author().claim()), 0o644);
        let claim = (self.to.conflict == Conflict::Version).then_some(&claim);
        let Some((name, text, bits)) = self.begun.get().or(claim) else { return copying.await };
        let (ended, mut has_ended) = tokio::sync::oneshot::channel::<()>();
        let copy = async {
            let _until_copied = ended;
            copying.await
        };
        // A write is never cut off, or it could land after the finished manifest.
        let renew = async {
            while tokio::time::timeout(Duration::from_secs(ABANDONED_AFTER_SECS / 3), &mut has_ended).await.is_err() {
                if self.read(name).await.is_ok_and(|found| found.as_ref() == Some(text))
                    && let Err(error) = self.put(name, text, PutMode::Overwrite, *bits).await
                {
                    tracing::debug!(%error, "cannot renew an unfinished manifest");
                }
            }
        };
        futures::join!(copy, renew).0
    }

    /// After a failure, replaces the unfinished manifest with `manifest`, or removes it.
    pub async fn amend(&self, manifest: Option<Manifest>, bits: u16) -> Result<(), TierError> {
        let Some((name, text, _)) = self.begun.get() else { return Ok(()) };
        if self.read(name).await?.as_ref() != Some(text) {
            return Ok(());
        }
        if manifest.is_none() && self.tier.delete(vec![self.keys.beside(name)]).await.is_ok() {
            return Ok(());
        }
        // A key that may not delete leaves a manifest of nothing, which holds up no reader.
        let mut manifest =
            manifest.unwrap_or_else(|| Manifest { id: self.to.id.clone(), ..Manifest::new(&self.to.label) });
        self.put(name, &manifest.encode().into(), PutMode::Overwrite, bits).await
    }

    /// Writes the manifest with the permission bits `bits`, then the marker.
    pub async fn commit(&self, mut manifest: Manifest, bits: u16) -> Result<(), TierError> {
        let (overwrites, untagged) = (self.to.conflict == Conflict::Overwrite, self.to.tag.is_empty());
        let mut marker = manifest.marker();
        let text = Bytes::from(manifest.encode());
        if !self.manifest.is_empty() {
            let outdated = |old: &[u8]| {
                overwrites && (untagged || Manifest::decode(old).is_none_or(|old| manifest.outdates(&old)))
            };
            let begun = self.begun.get().map(|(name, ..)| name.clone());
            let name = self.publish((&self.manifest, begun), &text, bits, &manifest, &outdated).await?;
            marker.manifest = (name != self.to.manifest).then_some(name);
        }
        if !self.to.marker.is_empty() && manifest.unfinished.is_none() {
            // A marker belongs to the manifest that it names.
            let outdated =
                |old: &[u8]| untagged || Marker::decode(old).map_or(overwrites, |old| old.manifest == marker.manifest);
            self.publish((&self.to.marker, None), &marker.encode().into(), 0o644, &manifest, &outdated).await?;
        }
        Ok(())
    }

    /// Writes `text` under the first variant of `name` that is free, this export's own or `outdated`, and not one of the
    /// `results`. It tries the name `first` before them. Returns the name that it has used.
    async fn publish(
        &self,
        (name, first): (&str, Option<String>),
        text: &Bytes,
        bits: u16,
        results: &Manifest,
        outdated: &(dyn Fn(&[u8]) -> bool + Sync),
    ) -> Result<String, TierError> {
        let (plain, variants) = (name, suffixes(&self.to.tag));
        for name in Vec::from_iter(first.into_iter().chain(variants.iter().map(|suffix| with_suffix(plain, suffix)))) {
            if results.files.iter().any(|file| file.path == name) {
                continue;
            }
            let mode = match self.work.retry(|| self.read(&name)).await {
                Ok(None) => PutMode::Create,
                Ok(Some(old)) if self.to.author().wrote(&old) || outdated(&old) => PutMode::Overwrite,
                Ok(Some(_)) => continue,
                // Another user's private manifest has the name.
                Err(TierError::Forbidden { .. }) if name == plain => continue,
                Err(error) => return Err(error),
            };
            match self.work.retry(|| self.put(&name, text, mode, bits)).await {
                Ok(()) => return Ok(name),
                // In a store without conditions, the reading back is what finds the other writer.
                Err(TierError::Changed { .. }) if mode == PutMode::Create => {}
                Err(TierError::Exists { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Err(TierError::Exists { url: self.tier.url(&self.keys.beside(name)) })
    }

    /// Reads the object `name` in the destination directory. The result is empty if it is too large to be a manifest.
    async fn read(&self, name: &str) -> Result<Option<Bytes>, TierError> {
        let key = self.keys.beside(name);
        let meta = match self.tier.head(&key).await {
            Err(TierError::Missing { .. }) => return Ok(None),
            found => found?,
        };
        if meta.size_bytes == 0 || meta.size_bytes > READ_MAX_BYTES {
            return Ok(Some(Bytes::new()));
        }
        match self.tier.get_range(&key, &meta.etag, ByteRange::new(0, meta.size_bytes)).await {
            // Another export has just replaced its claim with its manifest.
            Err(TierError::Changed { url, .. }) => {
                Err(TierError::Unavailable { url, reason: "it was replaced while it was read".to_owned() })
            }
            text => text.map(Some),
        }
    }

    /// Writes the object `name` of the destination directory, and reads it back.
    async fn put(&self, name: &str, text: &Bytes, mode: PutMode, bits: u16) -> Result<(), TierError> {
        let key = self.keys.beside(name);
        let data = stream::iter([Ok(text.clone())]);
        let modes = Modes { file: bits, directories: Vec::from_iter(self.directory_mode), ..Modes::default() };
        let (size, user) = (Some(text.len() as u64), self.to.as_user.as_ref());
        let put = match self.tier.put_with_modes(&key, data, size, mode, user, modes).await {
            // An earlier request whose reply was lost may have written it.
            Err(exists @ TierError::Exists { .. }) => {
                return if self.read(name).await?.as_ref() == Some(text) { Ok(()) } else { Err(exists) };
            }
            put => put?,
        };
        let mut wanted = Digest::default();
        wanted.update(text);
        if digest_of(self.tier, &put).await? != wanted.text() {
            let reason = "the data read back differs from the data written".to_owned();
            return Err(TierError::Verify { url: self.tier.url(&key), reason });
        }
        Ok(())
    }
}
