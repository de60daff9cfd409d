//! Deletes an upload, and the objects that no other upload needs.
//!
//! There is no lock. Only objects that were listed at the start are deleted, and an upload that begins later writes
//! other names. An upload writes its marker before it chooses a manifest to build on, and removes it after writing its
//! own. So an upload that began before the last check shows as a marker or as a new manifest, and stops the sweep.

use std::collections::BTreeSet;

use forebay_tier::name;
use forebay_wire::tier::TierError;

use super::Repository;

/// Objects per delete request.
const DELETES: usize = 1000;

/// The result of deleting an upload.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Deletion {
    /// Whether the upload had a manifest, a marker or a receipt.
    pub existed: bool,
    /// Packs and segments deleted.
    pub objects: u64,
    /// Their stored bytes.
    pub bytes: u64,
    /// The numbers of uploads that are unfinished, just finished, or deleted and still claimed. If there are any, no
    /// pack or segment was deleted.
    pub blocked_by: BTreeSet<u32>,
}

impl Repository {
    /// Returns the keys, below the repository, of the upload's segments and packs.
    pub async fn needed_objects(&self) -> Result<BTreeSet<String>, TierError> {
        let manifest = self.manifest().await?;
        let mut needed: BTreeSet<String> = manifest.layers.concat().into_iter().map(|segment| segment.key).collect();
        let mut inodes = self.inodes(&manifest.layers);
        while let Some(node) = inodes.next_node().await? {
            needed.extend(node.data.into_iter().map(|(_, data)| data.pack.key));
        }
        Ok(needed)
    }

    /// Deletes the upload, complete or not, and then sweeps the repository. It deletes no pack or segment if the
    /// records of another upload cannot be read.
    pub async fn delete(&self) -> Result<Deletion, TierError> {
        let number = self.locator.number;
        let existed = self.remove_receipt().await?
            || self.complete().await?.contains(&number)
            || self.unfinished().await?.contains(&number);
        self.remove(&self.locator.marker_key()).await?;
        self.remove_manifest().await?;

        let mut garbage = self.objects().await?;
        let complete = self.complete().await?;
        for other in complete.clone() {
            for key in self.with_number(other).needed_objects().await? {
                garbage.remove(&key);
            }
        }

        let mut blocked_by = self.unfinished().await?;
        let complete_now = self.complete().await?;
        blocked_by.extend(complete_now.difference(&complete));
        // A download has begun just before its upload was deleted.
        blocked_by.extend(self.claimed().await?.into_iter().filter(|claimed| !complete.contains(claimed)));
        blocked_by.extend(self.unfinished().await?);
        if !blocked_by.is_empty() {
            return Ok(Deletion { existed, blocked_by, ..Deletion::default() });
        }
        let keys: Vec<String> = garbage.keys().map(|key| self.locator.key(key)).collect();
        for batch in keys.chunks(DELETES) {
            self.tier.delete(batch.to_vec()).await?;
        }
        if !complete.contains(&number) {
            // This upload may have been running, and have written its manifest during the sweep.
            self.remove_manifest().await?;
        }
        self.remove_empty_directories(&keys, complete.is_empty()).await?;
        Ok(Deletion { existed, objects: keys.len() as u64, bytes: garbage.values().sum(), blocked_by })
    }

    async fn remove_manifest(&self) -> Result<(), TierError> {
        self.remove(&self.locator.manifest_key()).await?;
        // An upload or a scrub may have written it just before.
        self.remove_receipt().await.map(drop)
    }

    /// In a directory tier, removes the directories that the `deleted` objects and this upload's claims have left empty.
    /// Those that a new upload writes to go only with the last upload.
    async fn remove_empty_directories(&self, deleted: &[String], is_last: bool) -> Result<(), TierError> {
        let Some(files) = self.tier.directory() else { return Ok(()) };
        let own = deleted.iter().map(|key| name::split(key).0.to_owned()).chain([self.claims_directory()]);
        let mut directories: BTreeSet<String> = own.collect();
        if is_last {
            let shared = [self.locator.marker_key(), self.locator.manifest_key()];
            let below: Vec<String> = directories.iter().cloned().chain(shared).collect();
            let parents = below.iter().flat_map(|key| key.match_indices('/').map(|(at, _)| key[..at].to_owned()));
            directories.extend(parents);
        }
        files.remove_empty_directories(directories.into_iter().rev().collect()).await
    }
}
