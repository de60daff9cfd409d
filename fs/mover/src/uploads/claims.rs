//! Claims: the records that downloaded filesystems leave in a repository, so that a deletion in any cluster, or in
//! none, knows that they need an upload.

use forebay_object::PutMode;
use forebay_tier::upload::CLAIMS;
use forebay_types::{FsId, Uuid};
use forebay_wire::tier::TierError;
use serde::{Deserialize, Serialize};

use super::Repository;

/// A filesystem that was downloaded from an upload.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct Claim {
    /// Its cluster's id.
    pub cluster: String,
    /// Its id.
    pub fs: u32,
    pub cluster_name: String,
    /// Its name.
    pub filesystem: String,
    /// Whether all its files have been created.
    pub is_complete: bool,
}

impl Repository {
    pub(super) fn claims_directory(&self) -> String {
        self.locator.key(&format!("{CLAIMS}/{}", self.locator.number))
    }

    fn claim_key(&self, cluster: &str, fs: u32) -> String {
        format!("{}/{cluster}-{fs}.1", self.claims_directory())
    }

    /// Reads a claim. A damaged one still counts, and is named by its key.
    async fn read_claim(&self, key: &str) -> Result<Option<Claim>, TierError> {
        let damaged = || Claim { filesystem: self.tier.url(key), ..Claim::default() };
        match self.read_unsized(key).await {
            Err(TierError::Missing { .. }) => Ok(None),
            Err(TierError::Verify { .. }) => Ok(Some(damaged())),
            data => Ok(Some(serde_json::from_slice(&data?).unwrap_or_else(|_| damaged()))),
        }
    }

    /// Returns the claims on this upload.
    pub async fn claims(&self) -> Result<Vec<Claim>, TierError> {
        let mut claims = Vec::new();
        for key in self.claim_keys().await? {
            claims.extend(self.read_claim(&key).await?);
        }
        Ok(claims)
    }

    async fn claim_keys(&self) -> Result<Vec<String>, TierError> {
        let directory = format!("{CLAIMS}/{}", self.locator.number);
        Ok(self.list(&directory).await?.keys().map(|name| self.locator.key(&format!("{directory}/{name}"))).collect())
    }

    /// Lists the numbers of the uploads that have claims.
    pub(super) async fn claimed(&self) -> Result<Vec<u32>, TierError> {
        Ok(self.list(CLAIMS).await?.keys().filter_map(|name| name.split_once('/')?.0.parse().ok()).collect())
    }

    /// Writes a claim, unless the store has it already, or has it as complete.
    pub(crate) async fn put_claim(&self, claim: &Claim) -> Result<(), TierError> {
        let key = self.claim_key(&claim.cluster, claim.fs);
        if self.read_claim(&key).await?.is_some_and(|found| found == *claim || found.is_complete) {
            return Ok(());
        }
        let text = serde_json::to_vec(claim).expect("strings and numbers always serialize");
        self.write(&key, &text, PutMode::Overwrite).await.map(drop)
    }

    /// Removes a filesystem's claim, if the store has it.
    pub(crate) async fn remove_claim(&self, cluster: Uuid, fs: FsId) -> Result<(), TierError> {
        let key = self.claim_key(&cluster.to_string(), fs.0);
        match self.tier.head(&key).await {
            Ok(_) => self.remove(&key).await,
            Err(error) if error.is_transient() => Err(error),
            Err(_) => Ok(()),
        }
    }

    /// Returns the other uploads that a filesystem has claimed, as it does until an update has freed it from them.
    pub(crate) async fn others_claimed_by(&self, cluster: Uuid, fs: FsId) -> Result<Vec<Self>, TierError> {
        let (end, listed) = (format!("/{cluster}-{}.1", fs.0), self.list(CLAIMS).await);
        let listed = listed.or_else(|error| if error.is_transient() { Err(error) } else { Ok(Default::default()) })?;
        let numbers = listed.keys().filter_map(|name| name.strip_suffix(&end)?.parse::<u32>().ok());
        Ok(numbers.filter(|number| *number != self.locator.number).map(|number| self.with_number(number)).collect())
    }

    /// Removes a filesystem's claims on every upload.
    pub(crate) async fn remove_every_claim(&self, cluster: Uuid, fs: FsId) -> Result<(), TierError> {
        for other in self.others_claimed_by(cluster, fs).await? {
            other.remove_claim(cluster, fs).await?;
        }
        self.remove_claim(cluster, fs).await
    }

    /// Removes all claims on this upload.
    pub async fn remove_claims(&self) -> Result<(), TierError> {
        let keys = self.claim_keys().await?;
        if keys.is_empty() { Ok(()) } else { self.tier.delete(keys).await }
    }
}
