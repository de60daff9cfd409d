//! Receipts: small objects that tell an upload which the store has lost from one that was deleted on purpose.
//!
//! A deletion needs no cluster, so they are in the store. They lie outside the repository, beside the tier's identity,
//! whose own loss the cluster notices.

use std::collections::BTreeSet;

use bytes::Bytes;
use forebay_object::{Modes, PutMode};
use forebay_tier::name::EVICTED_PREFIX;
use forebay_wire::tier::TierError;
use futures::stream;

use super::Repository;

impl Repository {
    fn receipts_directory(&self) -> String {
        format!("{EVICTED_PREFIX}/{}/receipts", self.locator.repository)
    }

    fn receipt_key(&self) -> String {
        format!("{}/{}.id", self.receipts_directory(), self.locator.number)
    }

    /// Credentials that reach only the repository see none.
    async fn receipts(&self) -> Result<BTreeSet<u32>, TierError> {
        let listed = match self.list_below(&self.receipts_directory()).await {
            Err(TierError::Forbidden { .. }) => return Ok(BTreeSet::new()),
            listed => listed?,
        };
        Ok(listed.keys().filter_map(|name| name.strip_suffix(".id")?.parse().ok()).collect())
    }

    async fn has_receipt(&self) -> Result<bool, TierError> {
        match self.tier.head(&self.receipt_key()).await {
            Err(error) if error.is_transient() => Err(error),
            found => Ok(found.is_ok()),
        }
    }

    /// Records that this upload is complete.
    pub async fn put_receipt(&self) -> Result<(), TierError> {
        if self.has_receipt().await? {
            return Ok(());
        }
        let key = self.receipt_key();
        let text = Bytes::from(format!("Forebay expects {} to exist.\n", self.locator.manifest_key()));
        let private = Modes { file: 0o600, directories: vec![0o700; key.matches('/').count()], ..Modes::default() };
        let size = Some(text.len() as u64);
        self.tier.put_with_modes(&key, stream::iter([Ok(text)]), size, PutMode::Overwrite, None, private).await?;
        // A deletion may have passed meanwhile.
        if !self.complete().await?.contains(&self.locator.number) {
            self.remove(&key).await?;
        }
        Ok(())
    }

    /// Returns whether the upload had one.
    pub(super) async fn remove_receipt(&self) -> Result<bool, TierError> {
        let found = self.has_receipt().await?;
        if found {
            self.remove(&self.receipt_key()).await?;
        }
        Ok(found)
    }

    /// Removes those of all uploads, once the cluster no longer checks the tier.
    pub(crate) async fn remove_receipts(&self) -> Result<(), TierError> {
        for number in self.receipts().await? {
            self.with_number(number).remove_receipt().await?;
        }
        let Some(files) = self.tier.directory() else { return Ok(()) };
        files.remove_empty_directories(vec![self.receipts_directory()]).await
    }

    /// Lists the numbers of the uploads that were complete, were not deleted, and have no manifest.
    pub async fn lost(&self) -> Result<BTreeSet<u32>, TierError> {
        let lost = &self.receipts().await? - &self.complete().await?;
        // A deletion that is running has removed the receipt before the manifest.
        Ok(if lost.is_empty() { lost } else { &lost & &self.receipts().await? })
    }
}
