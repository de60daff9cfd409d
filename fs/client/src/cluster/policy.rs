//! The client's copies of the access policy and of the keys of encrypted filesystems.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use forebay_crypto::{DataKey, KEY_BYTES};
use forebay_net::call_cluster;
use forebay_types::FsId;
use forebay_wire::access::{AccessPolicy, DataKeys};
use forebay_wire::cluster::{ClusterError, ClusterReply, ClusterRequest};

use crate::cluster::RetryBudget;
use crate::{ClientError, Cluster};

#[derive(Default)]
pub(crate) struct AccessCache {
    policy: Mutex<Arc<AccessPolicy>>,
    keys: Mutex<HashMap<FsId, Arc<[DataKey]>>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Cluster {
    /// What this client may see of the access policy, at least as new as its map.
    pub async fn access_policy(&self) -> Result<Arc<AccessPolicy>, ClientError> {
        let known = self.known_access_policy();
        if known.epoch() >= self.map().await?.epoch {
            return Ok(known);
        }
        let ClusterReply::AccessPolicy(Some(policy)) = self.ask(&ClusterRequest::AccessPolicy { known: None }).await?
        else {
            return Err(ClientError::UnexpectedReply { what: "AccessPolicy" });
        };
        let policy: Arc<AccessPolicy> = policy.into();
        *lock(&self.access_cache().policy) = policy.clone();
        Ok(policy)
    }

    /// The last result of [`Self::access_policy`].
    pub fn known_access_policy(&self) -> Arc<AccessPolicy> {
        lock(&self.access_cache().policy).clone()
    }

    /// The keys of an encrypted filesystem, its own first. They are fetched once.
    pub async fn data_keys(&self, fs: FsId) -> Result<Arc<[DataKey]>, ClientError> {
        let known = lock(&self.access_cache().keys).get(&fs).cloned();
        match known {
            Some(keys) => Ok(keys),
            None => self.fetch_data_keys(fs).await,
        }
    }

    /// Fetches the keys from the first host that has them. One that has restarted may lack them.
    pub async fn fetch_data_keys(&self, fs: FsId) -> Result<Arc<[DataKey]>, ClientError> {
        let mut attempts = RetryBudget::new(self.options().timeout);
        loop {
            let map = self.map().await?;
            let (request, mut locked, mut silent) =
                (ClusterRequest::DataKeys { fs, epoch: map.epoch }, None, String::new());
            for address in self.addresses(Some(&map)) {
                match call_cluster(&self.peer(&address), &request, attempts.call_timeout()).await {
                    Ok(ClusterReply::DataKeys(sent)) => {
                        let keys = self.read_keys(sent).ok_or(ClientError::UnexpectedReply { what: "DataKeys" })?;
                        lock(&self.access_cache().keys).insert(fs, keys.clone());
                        return Ok(keys);
                    }
                    Ok(ClusterReply::Error(error @ ClusterError::Denied(_))) => return Err(error.into()),
                    Ok(ClusterReply::Error(error @ ClusterError::Invalid { .. })) => locked = Some(error),
                    Ok(ClusterReply::Error(error)) => silent = error.to_string(),
                    Ok(_) => return Err(ClientError::UnexpectedReply { what: "DataKeys" }),
                    Err(error) if error.is_transient() => silent = error.to_string(),
                    Err(error) => return Err(error.into()),
                }
            }
            if let Some(error) = locked {
                return Err(error.into());
            }
            attempts.pause(silent).await?;
        }
    }

    fn read_keys(&self, sent: DataKeys) -> Option<Arc<[DataKey]>> {
        let bytes = match sent {
            DataKeys::Bare(bytes) => bytes,
            DataKeys::Wrapped(copies) => {
                let own = self.key().derive_with_retired(DataKeys::CONTEXT);
                own.iter().find_map(|key| copies.iter().find_map(|copy| forebay_crypto::unwrap(key, copy)))?
            }
        };
        bytes.chunks(KEY_BYTES).map(DataKey::from_bytes).collect::<Option<Arc<[_]>>>().filter(|keys| !keys.is_empty())
    }
}
