//! The resources that tasks share: filesystem sessions and cold tiers, each opened on first use.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use forebay_client::{ClientError, ClientOptions, Cluster, Filesystem};
use forebay_crypto::DataKey;
use forebay_net::{ClusterKey, Role};
use forebay_object::Tier;
use forebay_tier::evict::key;
use forebay_tier::evict::policy::Retained;
use forebay_types::{Errno, FsId, SessionId, TierId};
use forebay_wire::access::site_tier;
use forebay_wire::map::{ClusterMap, TierEntry};
use forebay_wire::tier::TierError;
use tokio::sync::{Mutex, Semaphore};

use super::error;
use super::limiter::Limiter;
use super::tiers::Tiers;
use super::transfer_limits::TransferLimits;

/// The open sessions and tiers, and the limits on concurrent transfers.
pub struct Stores {
    cluster: Cluster,
    client: String,
    mounts: Mutex<HashMap<FsId, Filesystem>>,
    /// Present on a host.
    pub(crate) host_name: Option<String>,
    /// The host's key, if these are its mover's.
    key: Option<ClusterKey>,
    pub(crate) tiers: Tiers,
    pub(crate) limits: TransferLimits,
    /// The limits of transfers from cold to hot.
    pub(crate) down: Limiter,
    /// The limits of transfers from hot to cold. Separate from `down`, because one direction may have to wait for the
    /// other.
    pub(crate) up: Limiter,
    /// Permits for writing recalled data.
    pub(crate) writes: Semaphore,
    /// Permits for spreading the parts of a file's upload over the hosts.
    pub(crate) spread_uploads: Semaphore,
    /// For each filesystem, what its policy has evicted here and snapshots still hold.
    pub(crate) retained: std::sync::Mutex<HashMap<FsId, Retained>>,
    /// The compactions of evicted packs, and when each began.
    pub(crate) compactions: std::sync::Mutex<Vec<(Arc<super::task::Task>, Instant)>>,
    pub(crate) export_claims: super::export::turns::Claims,
    /// The last evicted object that has failed its checksums.
    pub(crate) damage: std::sync::Mutex<Option<String>>,
    pub(crate) hashes: super::imported::Cache,
    pub(crate) directory_checks: super::same_directory::Checks,
    started: Instant,
}

impl Stores {
    /// Creates an empty set. `client` is the name of its sessions.
    pub fn new(cluster: Cluster, client: String) -> Self {
        Self::with_limits(cluster, client, TransferLimits::LEAST)
    }

    /// Creates a set for other work of a host, which then also notices if it sees a copy of a directory tier.
    pub fn on_host(cluster: Cluster, client: String, host_name: String) -> Self {
        Self { host_name: Some(host_name), ..Self::new(cluster, client) }
    }

    /// Creates the set of a host's mover.
    pub(crate) fn of_mover(cluster: Cluster, host_name: String, key: ClusterKey, limits: TransferLimits) -> Self {
        let stores = Self::with_limits(cluster, format!("mover@{host_name}"), limits);
        Self { host_name: Some(host_name), key: Some(key), ..stores }
    }

    fn with_limits(cluster: Cluster, client: String, limits: TransferLimits) -> Self {
        Self {
            tiers: Tiers::new(cluster.clone()),
            cluster,
            client,
            mounts: Mutex::default(),
            host_name: None,
            key: None,
            limits,
            down: Limiter::new(limits.down_bytes),
            up: Limiter::new(limits.up_bytes),
            writes: Semaphore::new(limits.writes as usize),
            spread_uploads: Semaphore::new(limits.spread_uploads()),
            retained: std::sync::Mutex::default(),
            compactions: std::sync::Mutex::default(),
            export_claims: Default::default(),
            damage: std::sync::Mutex::default(),
            hashes: Default::default(),
            directory_checks: Default::default(),
            started: Instant::now(),
        }
    }

    /// Returns this host's session on a filesystem, mounting it if necessary.
    pub async fn filesystem(&self, id: FsId) -> Result<Filesystem, TierError> {
        let mut mounts = self.mounts.lock().await;
        if let Some(mounted) = mounts.get(&id) {
            return Ok(mounted.clone());
        }
        let explain = |error: ClientError| error::filesystem(&id.to_string(), error);
        let named = |map: &ClusterMap| map.filesystems.iter().find(|fs| fs.id == id).cloned();
        // A restore may have ended since the known map.
        let known = named(&*self.cluster.map().await.map_err(explain)?);
        let entry = match known.filter(|entry| !entry.is_being_restored()) {
            Some(entry) => entry,
            None => named(&*self.cluster.current_map().await.map_err(explain)?)
                .ok_or_else(|| TierError::Invalid { reason: format!("there is no filesystem {id}") })?,
        };
        let mounted = Filesystem::mount(&self.cluster, &entry.name, &self.client).await.map_err(explain)?;
        if mounted.id() != id {
            mounted.abandon().await;
            return Err(TierError::Invalid { reason: format!("filesystem {id} has been deleted") });
        }
        mounts.insert(id, mounted.clone());
        Ok(mounted)
    }

    /// Opens a separate session that takes leases and delegations, if that is possible now. The caller must end it.
    pub(crate) async fn mount_delegating(&self, id: FsId) -> Option<Filesystem> {
        let (host_name, key, map) = (self.host_name.as_ref()?, self.key.as_ref()?, self.cluster.known_map()?);
        let name = map.filesystems.iter().find(|fs| fs.id == id)?.name.clone();
        let seeds = map.hosts.iter().map(|host| host.address.clone()).collect();
        let options = ClientOptions { leases: true, delegate: true, ..ClientOptions::default() };
        let cluster = Cluster::new(seeds, key.clone(), Role::Host, host_name, options);
        cluster.learn(ClusterMap::clone(&map));
        cluster.learn_level(self.cluster.level());
        let mounted = Filesystem::mount(&cluster, &name, &format!("remover@{host_name}")).await;
        let mounted = mounted.inspect_err(|error| tracing::debug!(%id, %error, "cannot open a session")).ok()?;
        if mounted.id() != id {
            mounted.abandon().await;
            return None;
        }
        Some(mounted)
    }

    /// Drops a session that has ended, so that the next caller opens a new one.
    pub async fn forget(&self, id: FsId, session: SessionId) {
        let mut mounts = self.mounts.lock().await;
        if mounts.get(&id).is_some_and(|mounted| mounted.session() == session)
            && let Some(mounted) = mounts.remove(&id)
        {
            tracing::warn!(%id, %session, "the mover's session has ended; opening a new one");
            tokio::spawn(async move { mounted.abandon().await });
        }
    }

    /// Returns an open tier.
    pub async fn tier(&self, id: TierId) -> Result<Tier, TierError> {
        self.tiers.get(id).await
    }

    /// Returns an attached tier, and the directory of its filesystem's objects there.
    pub(crate) async fn place_of(&self, id: TierId) -> Result<(TierEntry, String), TierError> {
        if self.map().await?.tiers.iter().all(|tier| tier.id != site_tier(id)) {
            // This fetches a newer map.
            self.tier(id).await?;
        }
        let map = self.map().await?;
        let entry = map.tiers.iter().find(|tier| tier.id == site_tier(id)).ok_or(TierError::NoTier { tier: id })?;
        Ok((entry.clone(), key::directory(map.cluster, entry.fs)))
    }

    /// The keys of an encrypted filesystem, its own first.
    pub async fn keys(&self, fs: FsId) -> Result<Arc<[DataKey]>, TierError> {
        self.cluster.data_keys(fs).await.map_err(error::keys)
    }

    /// [`Self::keys`] as of now. A download adds one.
    pub(crate) async fn current_keys(&self, fs: FsId) -> Result<Arc<[DataKey]>, TierError> {
        self.refresh_map().await?;
        self.cluster.fetch_data_keys(fs).await.map_err(error::keys)
    }

    /// Milliseconds of a monotonic clock.
    pub(crate) fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// The host's connections to the cluster.
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// The host's copy of the cluster map.
    pub async fn map(&self) -> Result<Arc<ClusterMap>, TierError> {
        self.cluster.map().await.map_err(|error| error::filesystem("", error))
    }

    /// Fetches the current cluster map.
    pub async fn refresh_map(&self) -> Result<(), TierError> {
        self.cluster.current_map().await.map(drop).map_err(|error| error::filesystem("", error))
    }

    /// The erasure code that new stripes have.
    pub async fn geometry(&self) -> Result<forebay_types::Geometry, TierError> {
        Ok(self.map().await?.geometry)
    }

    /// Ends the sessions.
    pub async fn close(&self) {
        for (_, mounted) in self.mounts.lock().await.drain() {
            mounted.abandon().await;
        }
    }
}

/// Whether an error means that the file has changed and its extent map must be read again.
pub(crate) fn is_stale_map(error: &ClientError) -> bool {
    matches!(error, ClientError::Posix(Errno::Again))
}
