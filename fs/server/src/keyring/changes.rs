//! Completes the administrative changes that need a key, before the cluster group decides on them.
//!
//! Whatever key the caller has put into a request is replaced. Otherwise it could name another filesystem's, and then
//! fetch it as its own.

use std::time::Duration;

use forebay_crypto::{DataKey, KEY_BYTES};
use forebay_net::call_cluster;
use forebay_tier::secrets;
use forebay_wire::access::{AccessChange, AccessPolicy, FsAccess, NewFilesystem, WrappedKey};
use forebay_wire::cluster::{AdminRequest, ClusterError, ClusterReply, ClusterRequest};
use forebay_wire::map::HostState;
use forebay_wire::store::StoreOption;
use futures::future::join_all;

use crate::host::Member;

/// How long another host has to unwrap a new key.
const HOST_TIMEOUT: Duration = Duration::from_secs(5);

impl Member {
    /// The policy that the next change applies to. Fails unless this host leads the cluster group.
    async fn current_policy(&self) -> Result<AccessPolicy, ClusterError> {
        match self.ask_group(ClusterRequest::AccessPolicy { known: None }).await? {
            ClusterReply::AccessPolicy(Some(policy)) => Ok(*policy),
            _ => Err(ClusterError::Storage { reason: "the cluster group has no access policy".into() }),
        }
    }

    /// Fails unless every host that is up can unwrap a key. Data must not depend on a master key that only one has.
    async fn need_everywhere(&self, key: &WrappedKey) -> Result<(), ClusterError> {
        let (map, request) = (self.map.get(), ClusterRequest::TryKey(key.clone()));
        let mut calls = Vec::new();
        for host in map.hosts.iter().filter(|host| host.state == HostState::Up) {
            let (peer, request) = (self.client.peer(&host.address), &request);
            calls.push(async move { (host, call_cluster(&peer, request, HOST_TIMEOUT).await) });
        }
        for (host, reply) in join_all(calls).await {
            let reason = match reply {
                Ok(ClusterReply::Error(error)) => error.to_string(),
                Ok(_) => continue,
                Err(error) => format!("host {} does not reply ({error}): try again", host.name),
            };
            return Err(ClusterError::Invalid { reason: format!("every host must have the master key, but {reason}") });
        }
        Ok(())
    }

    async fn wrap_for_all(&self, key: &DataKey) -> Result<WrappedKey, ClusterError> {
        let wrapped = self.keyring.master.wrap(key).await.map_err(|error| self.locked(&error))?;
        self.need_everywhere(&wrapped).await.map(|()| wrapped)
    }

    async fn new_key(&self, new: &NewFilesystem) -> Result<Option<WrappedKey>, ClusterError> {
        let groups = self.current_policy().await?.groups;
        if !new.encrypt && !groups.iter().any(|it| it.defaults.encrypt && Some(&it.name) == new.group.as_ref()) {
            return Ok(None);
        }
        let mut bytes = [0; KEY_BYTES];
        let key = getrandom::fill(&mut bytes).ok().and_then(|()| DataKey::from_bytes(&bytes));
        let key = key.ok_or_else(|| ClusterError::Invalid { reason: "no random bytes for a key: try again".into() })?;
        self.wrap_for_all(&key).await.map(Some)
    }

    /// Wraps secrets with the key of the filesystem that `is_it` selects, if that is encrypted.
    async fn wrap_secrets(&self, is_it: impl Fn(&FsAccess) -> bool, all: Vec<&mut String>) -> Result<(), ClusterError> {
        if all.iter().all(|secret| secret.is_empty()) {
            return Ok(());
        }
        let policy = self.current_policy().await?;
        if let Some(key) = policy.filesystems.iter().find(|fs| is_it(fs)).and_then(|fs| fs.keys.first()) {
            let key = self.keyring.get(key).await.map_err(|error| self.locked(&error))?;
            all.into_iter().for_each(|secret| secrets::wrap(&key, secret));
        }
        Ok(())
    }

    /// Adds the keys that a change needs, and wraps the secrets in it.
    pub(crate) async fn add_keys(&self, request: &mut AdminRequest) -> Result<(), ClusterError> {
        match request {
            AdminRequest::CreateOwnedFs(new) => new.key = self.new_key(new).await?,
            AdminRequest::Access(AccessChange::Rewrap { fs, keys }) => {
                keys.clear();
                let policy = self.current_policy().await?;
                for old in policy.filesystem_named(fs).map_or(&[][..], |found| &found.keys) {
                    let key = self.keyring.get(old).await.map_err(|error| self.locked(&error))?;
                    keys.push(self.wrap_for_all(&key).await?);
                }
            }
            // With the current master key, so that the upload's is needed only until now.
            AdminRequest::Access(AccessChange::AddKey { key, .. }) => {
                let unwrapped = self.keyring.unwrap(key).await.map_err(|error| self.locked(&error))?;
                *key = self.wrap_for_all(&unwrapped).await?;
            }
            AdminRequest::Access(AccessChange::SetUserKeys { tier, keys: Some(keys), .. }) => {
                let all = vec![&mut keys.access_key.0, &mut keys.secret_key.0, &mut keys.session_token.0];
                self.wrap_secrets(|fs| fs.tiers.contains(tier), all).await?;
            }
            AdminRequest::AttachTier(tier) | AdminRequest::ReattachTier { tier, .. } => {
                let all = vec![&mut tier.credentials.access_key, &mut tier.credentials.secret_key];
                self.wrap_secrets(|fs| fs.name == tier.fs, all).await?;
            }
            AdminRequest::AttachStore { fs: name, settings, .. } => {
                self.wrap_secrets(|fs| fs.name == *name, secrets::of_settings(settings)).await?;
            }
            AdminRequest::UpdateTier { fs: name, options, .. } => {
                let mut all = Vec::new();
                for option in options {
                    match option {
                        StoreOption::Auth(auth) => all.extend(secrets::of_auth(auth)),
                        StoreOption::Encryption(encryption) => all.extend(secrets::of_encryption(encryption)),
                        _ => {}
                    }
                }
                self.wrap_secrets(|fs| fs.name == *name, all).await?;
            }
            _ => {}
        }
        Ok(())
    }
}
