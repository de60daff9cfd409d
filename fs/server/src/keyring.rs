//! The keys of encrypted filesystems, which a host unwraps into its memory and gives to their clients.
//!
//! A host unwraps every key as soon as it learns of it, so that an outage of the key service stops no mount.

mod changes;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use forebay_crypto::DataKey;
use forebay_net::{ClusterKey, PeerInfo};
use forebay_types::{Epoch, FsId};
use forebay_wire::access::{DataKeys, WrappedKey};
use forebay_wire::cluster::{ClusterError, ClusterReply};
use tokio::time::Instant;

use crate::host::Member;
use crate::master_key::{MasterKey, MasterKeyError};

/// Interval between looks for new keys, and between attempts after a failure. Nothing announces a repaired master key.
const RETRY_EVERY: Duration = Duration::from_secs(2);
/// Interval between proofs that a key could still be unwrapped after a restart.
const VERIFY_EVERY: Duration = Duration::from_secs(300);

pub(crate) struct Keyring {
    master: MasterKey,
    cluster_key: ClusterKey,
    /// By id.
    keys: Mutex<HashMap<String, DataKey>>,
    problem: Mutex<Option<String>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Keyring {
    pub fn new(master: MasterKey, cluster_key: ClusterKey) -> Self {
        Self { master, cluster_key, keys: Mutex::default(), problem: Mutex::default() }
    }

    /// The first filesystem whose key the last round could not unwrap, and why.
    pub fn problem(&self) -> Option<String> {
        lock(&self.problem).clone()
    }

    /// Unwraps a key, also if it is in memory already.
    pub async fn unwrap(&self, wrapped: &WrappedKey) -> Result<DataKey, MasterKeyError> {
        let key = self.master.unwrap(wrapped).await?;
        lock(&self.keys).insert(wrapped.id.clone(), key.clone());
        Ok(key)
    }

    /// Whether this host has the master key of `wrapped`.
    pub async fn opens(&self, wrapped: &WrappedKey) -> bool {
        self.master.unwrap(wrapped).await.is_ok()
    }

    /// Fails unless this host would have wrapped the key with the same master key.
    pub async fn try_new(&self, wrapped: &WrappedKey) -> Result<(), MasterKeyError> {
        let key = self.master.unwrap_with_first(wrapped).await?;
        lock(&self.keys).insert(wrapped.id.clone(), key);
        Ok(())
    }

    async fn get(&self, wrapped: &WrappedKey) -> Result<DataKey, MasterKeyError> {
        let known = lock(&self.keys).get(&wrapped.id).cloned();
        match known {
            Some(key) => Ok(key),
            None => self.unwrap(wrapped).await,
        }
    }
}

impl Member {
    /// Says that this host cannot use its master key.
    pub(crate) fn locked(&self, error: &MasterKeyError) -> ClusterError {
        let name = self.map.get().host(self.id).map(|host| host.name.clone()).unwrap_or_default();
        ClusterError::Invalid { reason: format!("host {name} cannot use its {error}") }
    }

    /// Background task that unwraps the keys of all filesystems, and forgets those of deleted ones.
    pub(crate) async fn follow_keys(self: Arc<Self>) {
        let mut verified = HashMap::<String, Instant>::new();
        loop {
            tokio::time::sleep(RETRY_EVERY).await;
            let (policy, mut problem) = (self.access.policy(), None);
            let all = || policy.filesystems.iter().flat_map(|fs| fs.keys.iter().map(move |key| (fs, key)));
            verified.retain(|_, at| at.elapsed() < VERIFY_EVERY);
            lock(&self.keyring.keys).retain(|id, _| all().any(|(_, key)| key.id == *id));
            for (fs, key) in all().collect::<Vec<_>>() {
                if verified.contains_key(&key.wrapped) {
                    continue;
                }
                match self.keyring.unwrap(key).await {
                    Ok(_) => drop(verified.insert(key.wrapped.clone(), Instant::now())),
                    Err(error) => drop(problem.get_or_insert_with(|| format!("filesystem '{}': {error}", fs.name))),
                }
            }
            if std::mem::replace(&mut *lock(&self.keyring.problem), problem.clone()) != problem {
                match problem {
                    Some(problem) => tracing::warn!(problem, "cannot unwrap the key of an encrypted filesystem"),
                    None => tracing::info!("all keys can be unwrapped again"),
                }
            }
        }
    }

    /// Serves an authorized request for a filesystem's keys.
    pub(crate) async fn data_keys(
        self: &Arc<Self>,
        peer: &PeerInfo,
        fs: FsId,
        epoch: Epoch,
    ) -> Result<ClusterReply, ClusterError> {
        let policy = self.access_at(epoch).await?;
        let Some(found) = policy.filesystem(fs).filter(|found| !found.keys.is_empty()) else {
            return Err(ClusterError::Invalid { reason: format!("{fs} has no key: it is deleted, or not encrypted") });
        };
        // Only movers read the objects of an upload.
        let wanted = if peer.credential.is_some() { &found.keys[..1] } else { &found.keys[..] };
        let mut bytes = Vec::new();
        for key in wanted {
            bytes.extend(self.keyring.get(key).await.map_err(|error| self.locked(&error))?.bytes());
        }
        if peer.role != forebay_net::Role::Host {
            self.audit(peer, Some(fs), format!("fetched the key of filesystem '{}'", found.name));
        }
        if peer.credential.is_some() {
            return Ok(ClusterReply::DataKeys(DataKeys::Bare(bytes)));
        }
        let subkeys = self.keyring.cluster_key.derive_each(DataKeys::CONTEXT);
        let copies = subkeys.iter().map(|subkey| forebay_crypto::wrap(subkey, &bytes));
        Ok(ClusterReply::DataKeys(DataKeys::Wrapped(copies.collect())))
    }
}
