//! Checks the uploads that the cluster's filesystems have in their attached tiers, and names the files that are damaged.

use std::collections::BTreeMap;

use forebay_mover::Stores;
use forebay_mover::uploads::Repository;
use forebay_tier::upload::{Locator, Object};
use forebay_types::FsId;
use forebay_wire::access::WrappedKey;
use forebay_wire::map::TierEntry;
use forebay_wire::scrub::DamageKind;
use forebay_wire::tier::TierError;

use super::Scrubber;

/// The packs of a repository that have been checked, each with its damage. Uploads share most of them.
type Checked = BTreeMap<Object, Option<String>>;

impl Scrubber {
    /// Returns how many of them need a master key that this host lacks.
    pub(super) async fn uploads(&mut self, stores: &Stores) -> u64 {
        let mut keyless = 0;
        for tier in &self.member.map.get().tiers {
            match self.repository(stores, tier).await {
                Ok(count) => keyless += count,
                // A tier that this cluster may not list has none of its uploads.
                Err(TierError::Forbidden { .. } | TierError::NoTier { .. }) => {}
                Err(error) => self.note_skipped(format!("the uploads in tier '{}': {error}", tier.name)),
            }
        }
        keyless
    }

    async fn repository(&mut self, stores: &Stores, tier: &TierEntry) -> Result<u64, TierError> {
        let store = stores.tier(tier.id).await?;
        let locator = Locator::new(&store.url(""), self.member.map.get().cluster, tier.fs, FsId(0));
        let (repository, mut checked) = (Repository::new(store, locator), Checked::new());
        if repository.has_lost_its_manifests().await? {
            let cause = "their data is there, but every manifest is gone";
            self.note_damage(DamageKind::UploadedFile, format!("the uploads beside {}: {cause}", repository.locator()));
        }
        for number in repository.lost().await? {
            let locator = repository.locator().with_number(number);
            self.note_damage(DamageKind::UploadedFile, format!("upload {locator}: all files: its manifest is gone"));
        }
        let mut keyless = 0;
        for number in repository.complete().await? {
            let mut upload = repository.with_number(number);
            // The uploads of release 0.3.0 and before have none. A tier that refuses writes has its own alert.
            if let Err(error) = upload.put_receipt().await {
                tracing::debug!(%error, "cannot write an upload's receipt");
            }
            if let Some(wrapped) = upload.manifest().await.ok().and_then(|manifest| manifest.key) {
                keyless += u64::from(self.lacks_master_key(tier.fs, &wrapped).await);
                upload = upload.with_key(stores.keys(tier.fs).await?.first().cloned());
            }
            let damage = match self.damaged_files(&upload, &mut checked).await {
                Err(error) if error.is_transient() => return Err(error),
                Err(error) => vec![format!("all files: {error}")],
                Ok(files) => files,
            };
            self.findings.uploads += 1;
            // It may have been deleted meanwhile.
            if !damage.is_empty() && repository.complete().await?.contains(&number) {
                for file in damage {
                    self.note_damage(DamageKind::UploadedFile, format!("upload {}: {file}", upload.locator()));
                }
            }
        }
        Ok(keyless)
    }

    /// A key service that is down also refuses the filesystem's own key, and has its own alert.
    async fn lacks_master_key(&self, fs: FsId, wrapped: &WrappedKey) -> bool {
        let (policy, keyring) = (self.member.access.policy(), &self.member.keyring);
        let Some(own) = policy.filesystem(fs).and_then(|fs| fs.keys.first()) else { return false };
        own != wrapped && !keyring.opens(wrapped).await && keyring.opens(own).await
    }

    /// Returns the path of each file that cannot be restored, with the cause.
    async fn damaged_files(&mut self, upload: &Repository, checked: &mut Checked) -> Result<Vec<String>, TierError> {
        let manifest = upload.manifest().await?;
        let (tree, packs) = upload.tree(&manifest).await?;
        let mut is_whole = true;
        for pack in packs {
            if !checked.contains_key(&pack) {
                let reads = self.reads_cold_data();
                self.throttle(if reads { pack.bytes } else { 0 }).await;
                let damage = match upload.verify(&pack, reads).await {
                    Err(error) if error.is_transient() => return Err(error),
                    // An upload may be archived on purpose.
                    Ok(()) | Err(TierError::Archived { .. }) => None,
                    Err(error) => Some(error.to_string()),
                };
                checked.insert(pack.clone(), damage);
                self.show();
            }
            is_whole &= checked[&pack].is_none();
        }
        let (mut inodes, mut files) = (upload.inodes(&manifest.layers), Vec::new());
        while !is_whole && let Some(node) = inodes.next_file(&tree).await? {
            let damage = node.data.iter().find_map(|(_, data)| checked.get(&data.pack)?.as_ref());
            files.extend(damage.map(|cause| format!("{}: {cause}", tree.path(node.id))));
        }
        Ok(files)
    }
}
