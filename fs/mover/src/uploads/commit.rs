//! Completes an upload by writing its manifest.
//!
//! A deletion of the same upload may have passed its last check just before. If it is still sweeping, it removes the
//! manifest at its end. If it has ended, the marker and the objects are gone, and the upload removes the manifest.

use forebay_object::PutMode;
use forebay_tier::upload::Manifest;
use forebay_wire::tier::TierError;

use super::Repository;

impl Repository {
    /// Writes the manifest unless it exists, and returns the bytes sent. Fails if the upload's objects were deleted.
    pub async fn commit(&self, manifest: &Manifest) -> Result<u64, TierError> {
        self.commit_as(manifest, PutMode::Create).await
    }

    /// Like [`Self::commit`], but can replace the manifest of a damaged upload.
    pub(crate) async fn commit_as(&self, manifest: &Manifest, mode: PutMode) -> Result<u64, TierError> {
        let key = self.locator.manifest_key();
        let sent = match self.write(&key, &manifest.encode(), mode).await {
            Err(TierError::Exists { .. }) => return Ok(0),
            sent => sent?,
        };
        if self.unfinished().await?.contains(&self.locator.number) {
            return Ok(sent);
        }
        // A second task for this upload also removes the marker, once it sees the manifest.
        match self.need_objects(manifest).await {
            Err(TierError::Missing { .. }) => {
                self.remove(&key).await?;
                Err(self.deleted())
            }
            checked => checked.map(|()| sent),
        }
    }

    /// Stores another wrapping of the upload's key in its manifest.
    pub async fn rewrap(
        &self,
        manifest: &Manifest,
        key: Option<forebay_wire::access::WrappedKey>,
    ) -> Result<(), TierError> {
        if key != manifest.key {
            self.commit_as(&Manifest { key, ..manifest.clone() }, PutMode::Overwrite).await?;
        }
        Ok(())
    }

    /// Returns the error for an upload that was deleted while it ran.
    pub(crate) fn deleted(&self) -> TierError {
        let reason = format!("{} was deleted during its upload: upload the snapshot again", self.locator);
        TierError::Invalid { reason }
    }

    async fn need_objects(&self, manifest: &Manifest) -> Result<(), TierError> {
        let (_, packs) = self.tree(manifest).await?;
        for pack in packs {
            self.head(&pack).await?;
        }
        Ok(())
    }
}
