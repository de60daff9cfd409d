//! Deletes an upload, and the objects that no other upload needs.
//!
//! There is no lock. Only objects that were listed at the start are deleted, and an upload that begins later writes
//! other names. An upload writes its marker before it chooses a manifest to build on, and removes it after writing its
//! own. So an upload that began before the last check shows as a marker or as a new manifest, and stops the sweep.

use std::collections::BTreeSet;

use forebay_wire::tier::TierError;

use super::Repository;

/// Objects per delete request.
const DELETES: usize = 1000;

/// The result of deleting an upload.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Deletion {
    /// Whether the upload had a manifest or a marker.
    pub existed: bool,
    /// Packs and segments deleted.
    pub objects: u64,
    /// Their stored bytes.
    pub bytes: u64,
    /// The numbers of unfinished or just finished uploads. If there are any, no pack or segment was deleted.
    pub blocked_by: BTreeSet<u32>,
}

impl Repository {
    /// Deletes the upload, complete or not, and then sweeps the repository. It deletes no pack or segment if the
    /// records of another upload cannot be read.
    pub async fn delete(&self) -> Result<Deletion, TierError> {
        let number = self.locator.number;
        let existed = self.complete().await?.contains(&number) || self.unfinished().await?.contains(&number);
        self.remove(&self.locator.marker_key()).await?;
        self.remove(&self.locator.manifest_key()).await?;

        let mut garbage = self.objects().await?;
        let complete = self.complete().await?;
        for other in complete.clone() {
            let upload = self.with_number(other);
            let manifest = upload.manifest().await?;
            for segment in manifest.layers.concat() {
                garbage.remove(&segment.key);
            }
            let mut inodes = upload.inodes(&manifest.layers);
            while let Some(node) = inodes.next_node().await? {
                for (_, data) in &node.data {
                    garbage.remove(&data.pack.key);
                }
            }
        }

        let mut blocked_by = self.unfinished().await?;
        let complete_now = self.complete().await?;
        blocked_by.extend(complete_now.difference(&complete));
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
            self.remove(&self.locator.manifest_key()).await?;
        }
        Ok(Deletion { existed, objects: keys.len() as u64, bytes: garbage.values().sum(), blocked_by })
    }
}
