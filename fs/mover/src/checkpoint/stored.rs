//! Reads the generations that a tier has below a checkpoint's prefix.

use std::collections::BTreeMap;

use bytes::Bytes;
use forebay_object::{ObjectMeta, Tier};
use forebay_tier::exports::{MANIFEST, MARKER};
use forebay_tier::manifest::{Author, GENERATION_LABEL, Manifest, READ_MAX_BYTES, UNPROVEN};
use forebay_tier::name;
use forebay_types::ByteRange;
use forebay_wire::tier::{Generation, TierError, TierUser};
use futures::StreamExt;

/// An object beside the marker that says what a restore has found wrong.
pub(super) const DAMAGED: &str = "_FOREBAY_DAMAGED";

/// Called for each object that is listed. The listing ends if it fails.
pub(crate) type Step<'a> = &'a (dyn Fn() -> Result<(), TierError> + Sync);

/// A directory that is named like a generation.
pub(super) struct Stored {
    pub prefix: String,
    /// By their paths below it.
    pub objects: BTreeMap<String, ObjectMeta>,
    pub manifest: Option<Manifest>,
    /// Whether its claim, manifest or marker says that it belongs to a checkpoint.
    pub is_own: bool,
    pub is_published: bool,
    pub summary: Generation,
}

/// Reads a manifest or a smaller object. The result is empty if there is none.
pub(super) async fn read(tier: &Tier, object: Option<&ObjectMeta>) -> Result<Bytes, TierError> {
    let Some(object) = object.filter(|it| (1..=READ_MAX_BYTES).contains(&it.size_bytes)) else {
        return Ok(Bytes::new());
    };
    match tier.get_range(&object.key, &object.etag, ByteRange::new(0, object.size_bytes)).await {
        Err(TierError::Changed { url, .. } | TierError::Missing { url }) => {
            Err(TierError::Unavailable { url, reason: "it has changed since it was listed".into() })
        }
        text => text,
    }
}

impl Stored {
    /// Returns them all, newest first.
    pub async fn all(
        tier: &Tier,
        prefix: &str,
        user: Option<&TierUser>,
        step: Step<'_>,
    ) -> Result<Vec<Self>, TierError> {
        let (mut listing, mut found) = (tier.list(name::trim(prefix), user), BTreeMap::<u64, BTreeMap<_, _>>::new());
        let number_of =
            |key: &str| name::below(name::trim(prefix), key)?.strip_prefix("gen-")?.split('/').next()?.parse().ok();
        while let Some(object) = listing.next().await {
            step()?;
            let object = match object {
                Err(TierError::Missing { .. }) if !tier.is_object_store() => continue,
                object => object?,
            };
            if let Some(number) = number_of(&object.key)
                && let Some(path) = object.key.strip_prefix(&Generation::prefix(prefix, number))
            {
                found.entry(number).or_default().insert(path.to_owned(), object);
            }
        }
        let mut all = Vec::new();
        for (number, objects) in found.into_iter().rev() {
            all.push(Self::load(tier, Generation::prefix(prefix, number), number, objects).await?);
        }
        Ok(all)
    }

    async fn load(
        tier: &Tier,
        prefix: String,
        number: u64,
        objects: BTreeMap<String, ObjectMeta>,
    ) -> Result<Self, TierError> {
        let (text, marker) = (read(tier, objects.get(MANIFEST)).await?, objects.get(MARKER));
        let author = match serde_json::from_slice::<Author>(&text) {
            Ok(author) => Some(author),
            Err(_) => serde_json::from_slice(&read(tier, marker).await?).ok(),
        };
        let (manifest, taken_by) =
            (Manifest::decode(&text), author.as_ref().and_then(|it| it.label.strip_prefix(GENERATION_LABEL)));
        let files = manifest.as_ref().map_or(&[][..], |it| &it.files);
        let damage = if objects.contains_key(DAMAGED) {
            Some(String::from_utf8_lossy(&read(tier, objects.get(DAMAGED)).await?).trim().chars().take(300).collect())
        } else if manifest.is_none() {
            Some("its manifest is missing or unreadable".to_owned())
        } else {
            files.iter().find_map(|file| match objects.get(&file.path) {
                None => Some(format!("{} is missing", file.path)),
                Some(it) => (it.size_bytes != file.size)
                    .then(|| format!("{} has {} bytes, not {}", file.path, it.size_bytes, file.size)),
            })
        };
        let summary = Generation {
            number,
            id: author.as_ref().map(|it| it.id.clone()).unwrap_or_default(),
            taken_by: taken_by.unwrap_or_default().to_owned(),
            time_s: marker.map_or(0, |it| it.mtime.secs),
            files: files.len() as u64,
            bytes: files.iter().map(|it| it.size).fold(0, u64::saturating_add),
            damage,
        };
        let (is_own, is_published) = (taken_by.is_some(), marker.is_some() && (taken_by.is_some() || author.is_none()));
        Ok(Self { prefix, objects, manifest, is_own, is_published, summary })
    }

    pub fn has_all_files(&self) -> bool {
        self.is_own && self.summary.files > 0 && self.summary.damage.is_none()
    }

    pub fn is_proven(&self) -> bool {
        !self.summary.taken_by.ends_with(UNPROVEN)
    }

    pub fn is_whole(&self) -> bool {
        self.is_published && self.summary.damage.is_none()
    }
}
