//! The gateway's copy of the buckets and keys.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use forebay_client::{ClientError, Cluster, wall_clock};
use forebay_wire::access::{Bucket, BucketModes, S3Catalog, S3Key};
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use tokio::time::{Instant, timeout};

use crate::error::{Result, refusal};

/// Interval between fetches, and so the time for which a revoked key still works.
pub const FETCH_EVERY: Duration = Duration::from_secs(2);
/// The shortest interval between two fetches that unknown names cause.
const FETCH_AT_MOST_EVERY: Duration = Duration::from_millis(100);
/// How long a fetch may take.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the gateway tells load balancers that it is ready, without word from the cluster group.
const CURRENT_FOR: Duration = Duration::from_secs(15);
/// How long it accepts keys without word from the cluster group, which may have revoked them.
const TRUSTED_FOR: Duration = Duration::from_secs(60);

pub struct Catalog {
    cluster: Cluster,
    /// The copy, and when the cluster group last confirmed it.
    known: Mutex<(Arc<S3Catalog>, Instant)>,
    /// The buckets' modes, which are at least as new as the copy.
    modes: Mutex<BTreeMap<String, BucketModes>>,
    /// When the latest fetch began. Locked during a fetch.
    fetched: tokio::sync::Mutex<Instant>,
}

impl Catalog {
    pub async fn load(cluster: Cluster) -> std::result::Result<Self, ClientError> {
        let began = Instant::now();
        let catalog = Self {
            cluster,
            known: Mutex::new((Arc::default(), began)),
            modes: Mutex::default(),
            fetched: began.into(),
        };
        catalog.fetch(began).await?;
        Ok(catalog)
    }

    async fn fetch(&self, began: Instant) -> std::result::Result<(), ClientError> {
        let old = self.known().0;
        let request = ClusterRequest::S3Catalog { known: old.epoch, secrets: true };
        let ClusterReply::S3Catalog(new) = self.cluster.ask(&request).await? else {
            return Err(ClientError::UnexpectedReply { what: "S3Catalog" });
        };
        if new.is_some() {
            let modes = self.cluster.bucket_modes().await?;
            *self.modes.lock().unwrap_or_else(PoisonError::into_inner) = modes;
        }
        *self.known.lock().unwrap_or_else(PoisonError::into_inner) = (new.map_or(old, Arc::from), began);
        Ok(())
    }

    pub fn modes(&self, bucket: &str) -> Option<BucketModes> {
        self.modes.lock().unwrap_or_else(PoisonError::into_inner).get(bucket).copied()
    }

    fn known(&self) -> (Arc<S3Catalog>, Instant) {
        self.known.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn is_current(&self) -> bool {
        self.known().1.elapsed() < CURRENT_FOR
    }

    /// Fetches the catalog, unless another fetch begins after this call.
    pub async fn refresh(&self) {
        let asked = Instant::now();
        let mut fetched = self.fetched.lock().await;
        if *fetched > asked {
            return;
        }
        // Requests with wrong keys must not keep the cluster group busy.
        tokio::time::sleep_until(*fetched + FETCH_AT_MOST_EVERY).await;
        *fetched = Instant::now();
        match timeout(FETCH_TIMEOUT, self.fetch(*fetched)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, "cannot fetch the buckets and keys"),
            Err(_) => tracing::warn!("cannot fetch the buckets and keys: the cluster group does not answer"),
        }
    }

    pub fn get(&self) -> Result<Arc<S3Catalog>> {
        match self.known() {
            (catalog, confirmed) if confirmed.elapsed() < TRUSTED_FOR => Ok(catalog),
            _ => Err(refusal!(ServiceUnavailable, "this gateway cannot check keys until it reaches the storage hosts")),
        }
    }

    /// The bucket of this name in the present copy.
    pub fn bucket(&self, name: &str) -> Result<Option<Bucket>> {
        let catalog = self.get()?;
        Ok(catalog.buckets.binary_search_by(|it| it.name.as_str().cmp(name)).ok().map(|at| catalog.buckets[at].clone()))
    }

    /// Finds a valid key, which may have been created a moment ago.
    pub async fn key(&self, id: &str) -> Result<S3Key> {
        let find = |catalog: Arc<S3Catalog>| {
            catalog.keys.binary_search_by(|it| it.id.as_str().cmp(id)).ok().map(|at| catalog.keys[at].clone())
        };
        let mut found = find(self.get()?);
        if found.is_none() {
            self.refresh().await;
            found = find(self.get()?);
        }
        let remedy = "an administrator can create one with 'forebay s3 key create'";
        match found {
            Some(key) if key.expires_s.is_none_or(|end| wall_clock().secs < end) => Ok(key),
            Some(key) if key.is_suspended() => Err(refusal!(
                InvalidAccessKeyId,
                "a recovery has suspended this access key: an administrator can run 'forebay s3 key reinstate'"
            )),
            Some(_) => Err(refusal!(InvalidAccessKeyId, "this access key has expired: {remedy}")),
            None => Err(refusal!(InvalidAccessKeyId, "there is no such access key: {remedy}")),
        }
    }
}
