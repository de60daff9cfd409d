//! Answers users' questions about the filesystem.

use async_trait::async_trait;
use forebay_client::ClientError;
use forebay_control::stager::{QuotaStatus, TierStatus};
use forebay_types::{Cred, Errno, Owner};
use forebay_wire::access::{AccessChange, CredentialRole, UserKeys, site_tier};
use forebay_wire::activity::{ActivityQuery, ActivityRow, Waits};
use forebay_wire::cluster::{AdminRequest, ClusterError};
use forebay_wire::tier::{TierReply, TierRequest, TierUser};

use super::{ForebayFs, failed};
use crate::fs::{Filter, Found, FsError, Located};
use crate::inspect::{Inspect, Survey};

/// How long a request waits for the current policy.
const POLICY_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

#[async_trait]
impl Inspect for ForebayFs {
    async fn are_nodes_confined(&self) -> bool {
        if self.cluster.has_credential() {
            return true;
        }
        let fetch = async {
            self.cluster.current_map().await?;
            self.cluster.access_policy().await
        };
        // While the cluster is down, the last policy holds.
        let _ = tokio::time::timeout(POLICY_TIMEOUT, fetch).await;
        let policy = self.cluster.known_access_policy();
        // `cluster auth enforce` records the keys that it takes from the nodes.
        !policy.shared_keys.is_empty() || policy.credentials.iter().any(|it| it.role == CredentialRole::Node)
    }

    async fn own_keys(&self, uid: u32, change: Option<(String, Option<UserKeys>)>) -> Result<Vec<String>, ClientError> {
        if let Some((url, keys)) = change {
            let Some(Located { tier, prefix }) = self.find_tier(&*self.cluster.current_map().await?, &url) else {
                let reason = format!("{url} is not below any tier: use one that 'forebay fs tier list' shows");
                return Err(ClusterError::Invalid { reason }.into());
            };
            let prefix = prefix.trim_end_matches('/').to_owned();
            self.cluster
                .administer(AdminRequest::Access(AccessChange::SetUserKeys { tier, uid, prefix, keys }))
                .await?;
        }
        let (map, policy) = (self.cluster.current_map().await?, self.cluster.access_policy().await?);
        let urls = policy.user_tiers.iter().filter(|own| own.uid == uid).filter_map(|own| {
            let site = map.tiers.iter().find(|tier| tier.id == site_tier(own.id) && tier.fs == self.id)?;
            Some(format!("{}/{}", site.url, own.prefix).trim_end_matches('/').to_owned() + "/")
        });
        Ok(urls.collect())
    }

    async fn tiers(&self) -> Result<Vec<TierStatus>, FsError> {
        let map = self.cluster.current_map().await.map_err(failed(self.name.clone()))?;
        let tiers = map.tiers.iter().filter(|tier| tier.fs == self.id);
        Ok(tiers.map(|tier| TierStatus { id: tier.id.0, name: tier.name.clone(), url: tier.url.clone() }).collect())
    }

    async fn quotas(&self, user: &TierUser) -> Result<Vec<QuotaStatus>, FsError> {
        let states = self.with(&self.name, async |calls| calls.fs.quota().list().await).await?;
        let state = |owner: Owner| states.iter().find(|state| state.owner == owner).copied();
        let mut owners = vec![Owner::User(user.uid)];
        let groups = std::iter::once(&user.gid).chain(&user.groups).map(|gid| Owner::Group(*gid));
        owners.extend(groups.filter(|group| state(*group).is_some()));
        let usage = self.with(&self.name, async |calls| calls.fs.quota().usage(&owners).await).await?;
        let rows = owners.into_iter().zip(usage);
        Ok(rows.map(|(owner, (used, in_force))| QuotaStatus { owner, used, state: state(owner), in_force }).collect())
    }

    async fn capacity(&self) -> Result<(u64, u64), FsError> {
        let space = self.with(&self.name, async |calls| calls.fs.statfs().await).await?;
        Ok((space.total_bytes, space.free_bytes))
    }

    async fn try_access(&self) -> Result<(), FsError> {
        self.capacity().await?;
        if !self.cluster.has_credential() {
            return Ok(());
        }
        // An export rule can be read-only. This attribute never exists, so nothing changes.
        self.with("/", async |calls| {
            match calls.fs.removexattr(&Cred::ROOT, calls.fs.root(), b"user.forebay-trial").await {
                Err(ClientError::Posix(Errno::NoData)) => Ok(()),
                tried => tried,
            }
        })
        .await
    }

    async fn activity(&self, query: ActivityQuery) -> Result<(Vec<ActivityRow>, bool), FsError> {
        // A stale map only lacks new hosts, so it is used if no newer one comes in time.
        let _ = tokio::time::timeout(std::time::Duration::from_secs(1), self.cluster.refresh()).await;
        let (found, silent) = self.cluster.activity(query).await.map_err(failed(self.name.clone()))?;
        // Two hosts have each row, so one silent host hides nothing.
        Ok((found.rows, found.truncated || silent.len() > 1))
    }

    async fn deduplicated_bytes(&self, rows: Vec<u64>) -> u64 {
        self.cluster.deduplicated_bytes(rows).await
    }

    async fn waits(&self, rows: &[u64]) -> Waits {
        self.cluster.waits(rows).await
    }

    async fn survey(&self, at: Located, user: TierUser, filter: Filter, write: bool) -> Result<Survey, FsError> {
        let (Found { files, bytes, left_out, .. }, unmatched) = self.surveyed(&at, user, filter, write).await?;
        Ok(Survey { files, bytes, unmatched, left_out })
    }
}

impl ForebayFs {
    /// Has a mover survey a source or destination. Also returns the patterns that match nothing.
    pub(super) async fn surveyed(
        &self,
        at: &Located,
        as_user: TierUser,
        Filter { include, exclude, links }: Filter,
        write: bool,
    ) -> Result<(Found, Vec<String>), FsError> {
        let (tier, prefix) = (at.tier, at.prefix.clone());
        let request = TierRequest::Survey { tier, prefix, as_user, write, include, exclude, links };
        match self.cluster.probe(&request).await.map_err(failed(at.prefix.clone()))? {
            TierReply::Surveyed { files, bytes, unmatched, file, pin, left_out } => {
                Ok((Found { files, bytes, file, pin: pin.to_string(), left_out }, unmatched))
            }
            _ => Err(FsError::Unreachable { reason: "a survey was answered with something else".into() }),
        }
    }
}
