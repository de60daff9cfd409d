//! The client's view of the cluster: the cluster map, the connections, and RPCs to the cluster group.

pub(crate) mod level;
pub(crate) mod outage;
pub(crate) mod policy;
pub(crate) mod redirect;
pub(crate) mod route;
mod s3;

use std::collections::HashMap;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use forebay_net::{ChunkTraffic, ClusterKey, Connector, NetError, Peer, RdmaMode, Role, call_cluster};
use forebay_types::{Backoff, Epoch, HostId, ShardId};
use forebay_wire::cluster::{AdminRequest, ClusterError, ClusterReply, ClusterRequest};
use forebay_wire::map::{ClusterMap, HostState};
use forebay_wire::meta::MetaCall;
use futures::future::BoxFuture;
use tokio::time::Instant;

use self::redirect::Redirects;
use crate::ClientError;
use crate::shard::counts::RpcCounts;

/// The default number of connections to a host for chunks. One more carries all other requests.
const CHUNK_CONNECTIONS: usize = 2;
/// Timeout of one RPC before it is retried, possibly on another host.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of one RPC to a shard leader before another replica is tried. Shorter than it takes an election to detect
/// that the leader is gone.
pub(crate) const SHARD_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Minimum interval between background refreshes of the map.
const SUSPECT_EVERY: Duration = Duration::from_millis(500);
/// The pauses after transient errors.
const BACKOFF: Backoff = Backoff::from_millis(10, 250);

/// Settings of a client.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// How long an operation is retried before it fails (mount option `timeo`).
    pub timeout: Duration,
    /// Dirty bytes held in memory, over all files, before writers wait.
    pub dirty_limit_bytes: u64,
    /// Memory limit for the copy of one shard's delegated directories. Above it, files are released to the shard.
    pub mirror_limit_bytes: usize,
    /// Maximum number of leased inodes. Above it, the oldest leases are released.
    pub most_leases: usize,
    /// Memory for the read-around cache, which serves small random reads. 0 disables it.
    pub read_around_bytes: u64,
    /// Whether the client may take leases and locks. A new shard leader waits up to one lease period for every such
    /// client, so a client that sends few requests and may die together with a leader should do without.
    pub leases: bool,
    /// Whether a session that would be [replaced](crate::Filesystem::reopen_ended_sessions) outlasts long outages.
    /// Snapshots and exports wait for such a session while it is silent, so a client that stores everything before it
    /// answers should do without.
    pub keeps_session: bool,
    /// Whether the client may take delegations of directories that no other client uses. Operations in them are durable
    /// only after `fsync`, as on a local filesystem. Without delegation they are durable on return.
    pub delegate: bool,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self {
            timeout: Duration::from_secs(60),
            dirty_limit_bytes: 256 << 20,
            mirror_limit_bytes: 64 << 20,
            most_leases: 1 << 18,
            read_around_bytes: 0,
            leases: true,
            keeps_session: true,
            delegate: false,
        }
    }
}

/// A cluster's map and the connections to its hosts. Cheap to clone; clones share everything.
#[derive(Clone)]
pub struct Cluster {
    shared: Arc<Shared>,
}

struct Shared {
    connector: Connector,
    key: ClusterKey,
    access: crate::cluster::policy::AccessCache,
    seeds: Vec<String>,
    map: RwLock<Option<Arc<ClusterMap>>>,
    /// That of the map, or 0.
    epoch: AtomicU64,
    peers: RwLock<HashMap<String, Peer>>,
    redirects: Redirects,
    outages: outage::Outages,
    leaders: Mutex<HashMap<ShardId, HostId>>,
    options: ClientOptions,
    chunk_connections: AtomicUsize,
    answers: AtomicU64,
    rpcs: RpcCounts,
    /// The highest level that the cluster is known to have.
    level: AtomicU32,
    /// When a suspected stale map last triggered a refresh.
    suspected: Mutex<Option<Instant>>,
}

/// The retry budget of an operation: a deadline, with growing pauses between attempts.
#[derive(Clone, Copy)]
pub(crate) struct RetryBudget {
    until: Instant,
    timeout: Duration,
    /// `None` if the next attempt is the last.
    backoff: Option<Backoff>,
}

impl RetryBudget {
    pub fn new(timeout: Duration) -> Self {
        Self { until: Instant::now() + timeout, timeout, backoff: Some(BACKOFF) }
    }

    /// A budget for a single attempt with the given timeout.
    pub fn once(timeout: Duration) -> Self {
        Self { backoff: None, ..Self::new(timeout) }
    }

    /// Counts the time from now on.
    pub fn restart(&mut self) {
        self.until = Instant::now() + self.timeout;
    }

    /// False for a single attempt, such as that of a read-ahead.
    pub fn allows_retries(&self) -> bool {
        self.backoff.is_some_and(|backoff| backoff.pause() < self.timeout)
    }

    /// Time left for one call, at most [`CALL_TIMEOUT`].
    pub fn call_timeout(&self) -> Duration {
        self.until.saturating_duration_since(Instant::now()).min(CALL_TIMEOUT)
    }

    /// Waits before the next attempt. No event signals that a host is back, so the client polls with backoff.
    pub async fn pause(&mut self, reason: impl std::fmt::Display) -> Result<(), ClientError> {
        let Some(backoff) = self.backoff.as_mut().filter(|backoff| Instant::now() + backoff.pause() < self.until)
        else {
            let timeout_ms = self.timeout.as_millis() as u64;
            return Err(ClientError::TimedOut { timeout_ms, reason: reason.to_string() });
        };
        tokio::time::sleep(backoff.failed()).await;
        Ok(())
    }

    /// Awaits `work`, at most until the deadline.
    pub async fn within<T>(
        &self,
        reason: &str,
        work: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        let late = || ClientError::TimedOut { timeout_ms: self.timeout.as_millis() as u64, reason: reason.into() };
        tokio::time::timeout_at(self.until, work).await.unwrap_or_else(|_| Err(late()))
    }

    /// Refreshes the map, at most until the deadline, because unresponsive hosts are tried one after another. If the
    /// credential is revoked, the next attempt is the last. That attempt reveals any other error.
    pub async fn refresh(&mut self, cluster: &Cluster) {
        let refreshed = tokio::time::timeout_at(self.until, cluster.refresh()).await;
        if refreshed.is_ok_and(|map| map.is_err_and(|error| error.is_revocation())) {
            self.backoff = None;
        }
    }
}

impl Cluster {
    /// Creates a handle from the addresses of some hosts, such as `10.0.0.1:7440`. Does not connect yet.
    #[must_use]
    pub fn new(seeds: Vec<String>, key: ClusterKey, role: Role, name: &str, options: ClientOptions) -> Self {
        let connector = Connector::new(key.clone(), role, name);
        let (map, peers, leaders) = (RwLock::new(None), RwLock::default(), Mutex::default());
        let shared = Shared {
            connector,
            key,
            access: Default::default(),
            seeds,
            map,
            epoch: AtomicU64::new(0),
            peers,
            redirects: Redirects::default(),
            outages: outage::Outages::new(role),
            leaders,
            options,
            chunk_connections: AtomicUsize::new(CHUNK_CONNECTIONS),
            answers: AtomicU64::new(0),
            rpcs: RpcCounts::default(),
            level: AtomicU32::new(forebay_wire::level::Level::ONE.0),
            suspected: Mutex::default(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Sets the number of connections for chunks, to each host that has not been contacted yet. The default is 2.
    pub fn set_chunk_connections(&self, connections: usize) {
        self.shared.chunk_connections.store(connections.max(1), Ordering::Relaxed);
    }

    /// The settings.
    #[must_use]
    pub fn options(&self) -> &ClientOptions {
        &self.shared.options
    }

    /// Replies received from hosts so far. While this grows, the cluster is reachable.
    #[must_use]
    pub fn answers(&self) -> u64 {
        self.shared.answers.load(Ordering::Relaxed)
    }

    /// The RPCs that filesystems have sent to metadata shards so far, by kind. Each retry counts.
    #[must_use]
    pub fn metadata_rpcs(&self) -> Vec<(&'static str, u64)> {
        self.shared.rpcs.all()
    }

    /// Lets chunk reads and writes use RDMA; without this call they use TCP. Call it once, after the cluster has
    /// answered. Fails only under [`RdmaMode::Require`], if a host that is up does not accept a link.
    pub async fn use_rdma(&self, mode: RdmaMode) -> Result<(), ClientError> {
        let mut hosts = Vec::new();
        if mode == RdmaMode::Require {
            let map = self.map().await?;
            let up = map.hosts.iter().filter(|host| host.state != HostState::Down);
            hosts.extend(up.map(|host| self.peer(&host.address)));
        }
        let started = self.shared.connector.use_rdma(mode, &hosts).await;
        started.map_err(|error| ClusterError::Invalid { reason: error.to_string() }.into())
    }

    /// The chunk payload bytes moved so far, by transport, and why RDMA is not in use with every host.
    #[must_use]
    pub fn chunk_traffic(&self) -> ChunkTraffic {
        self.shared.connector.chunk_traffic()
    }

    /// Whether this client has a credential instead of the cluster key.
    #[must_use]
    pub fn has_credential(&self) -> bool {
        self.shared.connector.has_credential()
    }

    /// Whether chunks travel with neither RDMA nor TLS.
    pub(crate) fn is_plain_tcp(&self) -> bool {
        self.shared.connector.is_plain_tcp()
    }

    pub(crate) fn key(&self) -> &ClusterKey {
        &self.shared.key
    }

    pub(crate) fn access_cache(&self) -> &crate::cluster::policy::AccessCache {
        &self.shared.access
    }

    pub(crate) fn known_level(&self) -> &AtomicU32 {
        &self.shared.level
    }

    /// Counts an RPC to a metadata shard.
    pub(crate) fn count_rpc(&self, call: &MetaCall) {
        self.shared.rpcs.count(call);
    }

    /// Counts a reply from a host.
    pub(crate) fn count_answer(&self) {
        self.shared.answers.fetch_add(1, Ordering::Relaxed);
    }

    /// The longest that one call may take.
    pub(crate) fn call_timeout(&self) -> Duration {
        CALL_TIMEOUT.min(self.shared.options.timeout)
    }

    /// The connection to an address, shared by the whole process.
    #[must_use]
    pub fn peer(&self, address: &str) -> Peer {
        let holder = || Some(self.known_map()?.hosts.iter().find(|host| host.address == address)?.id);
        let redirected = self.shared.redirects.get(address, holder);
        let address = redirected.as_deref().unwrap_or(address);
        if let Some(peer) = self.shared.peers.read().unwrap_or_else(PoisonError::into_inner).get(address) {
            return peer.clone();
        }
        let mut peers = self.shared.peers.write().unwrap_or_else(PoisonError::into_inner);
        let lanes = 1 + self.shared.chunk_connections.load(Ordering::Relaxed);
        peers.entry(address.to_string()).or_insert_with(|| self.shared.connector.peer(address, lanes)).clone()
    }

    /// For the next minute, calls `hosts` at these addresses instead of those in `map`.
    pub fn redirect(&self, map: &ClusterMap, hosts: &[(HostId, String)]) {
        self.shared.redirects.set(map, hosts, Instant::now());
    }

    pub(crate) fn leaders(&self) -> std::sync::MutexGuard<'_, HashMap<ShardId, HostId>> {
        self.shared.leaders.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The map known so far, fetched from any host the first time.
    pub async fn map(&self) -> Result<Arc<ClusterMap>, ClientError> {
        if let Some(map) = self.known_map() {
            return Ok(map);
        }
        let mut attempts = RetryBudget::new(self.shared.options.timeout);
        loop {
            let late = || ClientError::TimedOut {
                timeout_ms: self.shared.options.timeout.as_millis() as u64,
                reason: format!("none of {} returned the cluster map", self.shared.seeds.join(", ")),
            };
            match tokio::time::timeout_at(attempts.until, self.refresh()).await.unwrap_or_else(|_| Err(late())) {
                Ok(map) => return Ok(map),
                Err(error @ (ClientError::NoHost { .. } | ClientError::Net(_))) if is_transient_error(&error) => {
                    attempts.pause(&error).await?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// The map known so far.
    #[must_use]
    pub fn known_map(&self) -> Option<Arc<ClusterMap>> {
        self.shared.map.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The epoch of the map known so far. It takes no lock.
    pub(crate) fn epoch(&self) -> Epoch {
        Epoch(self.shared.epoch.load(Ordering::Acquire))
    }

    /// Installs a map unless a newer one is known, and returns the newest.
    pub fn learn(&self, map: ClusterMap) -> Arc<ClusterMap> {
        let mut known = self.shared.map.write().unwrap_or_else(PoisonError::into_inner);
        match &*known {
            Some(old) if old.epoch >= map.epoch => old.clone(),
            _ => {
                self.shared.epoch.store(map.epoch.0, Ordering::Release);
                known.insert(Arc::new(map)).clone()
            }
        }
    }

    /// Fetches a newer map: from the cluster group's leader first, then from the other hosts.
    pub async fn refresh(&self) -> Result<Arc<ClusterMap>, ClientError> {
        self.fetch_map().await
    }

    fn fetch_map(&self) -> BoxFuture<'_, Result<Arc<ClusterMap>, ClientError>> {
        Box::pin(async move {
            let known = self.known_map();
            let newer_than = known.as_ref().map_or(Epoch(0), |map| map.epoch);
            let mut reason =
                ClientError::NoHost { seeds: self.shared.seeds.join(", "), reason: "no host address was given".into() };
            for address in self.addresses(known.as_deref()) {
                let peer = self.peer(&address);
                match call_cluster(&peer, &ClusterRequest::GetMap { newer_than }, self.call_timeout()).await {
                    Ok(ClusterReply::Map(Some(map))) => return Ok(self.learn(*map)),
                    Ok(ClusterReply::Map(None)) => match &known {
                        Some(known) => return Ok(known.clone()),
                        None => reason = ClusterError::NotFormed { name: address }.into(),
                    },
                    Ok(ClusterReply::Error(error)) => reason = error.into(),
                    Ok(_) => reason = ClientError::UnexpectedReply { what: "GetMap" },
                    Err(error @ (NetError::Auth { .. } | NetError::Version { .. } | NetError::Frame { .. })) => {
                        reason = error.into();
                    }
                    Err(error) => {
                        let seeds = self.shared.seeds.join(", ");
                        // A rejection is more informative than a host that does not reply.
                        if matches!(reason, ClientError::NoHost { .. }) {
                            reason = ClientError::NoHost { seeds, reason: error.to_string() };
                        }
                    }
                }
            }
            Err(reason)
        })
    }

    /// Refreshes the map in the background, with a rate limit, after a sign that it is stale.
    pub(crate) fn suspect_map(&self) {
        let now = Instant::now();
        let mut suspected = self.shared.suspected.lock().unwrap_or_else(PoisonError::into_inner);
        if suspected.is_some_and(|at| now < at + SUSPECT_EVERY) {
            return;
        }
        *suspected = Some(now);
        let cluster = self.clone();
        tokio::spawn(async move { cluster.refresh().await.map(drop) });
    }

    /// The addresses to try: the cluster group's leader first, hosts that are down last.
    pub(crate) fn addresses(&self, map: Option<&ClusterMap>) -> Vec<String> {
        let Some(map) = map else { return self.shared.seeds.clone() };
        let group = self.leader(map, ShardId(0)).map(|host| host.id);
        let mut hosts: Vec<_> = map.hosts.iter().collect();
        hosts.sort_by_key(|host| (Some(host.id) != group, host.state == HostState::Down));
        let mut addresses: Vec<String> = hosts.into_iter().map(|host| host.address.clone()).collect();
        addresses
            .extend(self.shared.seeds.iter().filter(|seed| !map.hosts.iter().any(|h| h.address == **seed)).cloned());
        addresses
    }

    /// The connection to a host of the map.
    pub(crate) fn host(&self, map: &ClusterMap, id: HostId) -> Option<Peer> {
        map.host(id).map(|host| self.peer(&host.address))
    }

    /// Sends a request to the cluster group, retrying while it is unreachable. The request must be idempotent.
    pub async fn ask(&self, request: &ClusterRequest) -> Result<ClusterReply, ClientError> {
        self.ask_within(request, self.retry_budget().timeout).await
    }

    /// Sends a change to the cluster group. It is applied once however often it is retried, and a lost reply is sent
    /// again.
    pub async fn administer(&self, request: AdminRequest) -> Result<ClusterReply, ClientError> {
        self.ask(&ClusterRequest::Admin { id: crate::admin::task::random_id()?, request }).await
    }

    /// The current map from the cluster group, which includes every acknowledged change. A map from any other host
    /// ([`Self::refresh`]) may be slightly stale.
    pub async fn current_map(&self) -> Result<Arc<ClusterMap>, ClientError> {
        match self.ask(&ClusterRequest::CurrentMap).await? {
            ClusterReply::Map(Some(map)) => Ok(self.learn(*map)),
            _ => Err(ClientError::UnexpectedReply { what: "CurrentMap" }),
        }
    }

    /// [`Self::ask`] with a deadline of its own.
    pub async fn ask_within(&self, request: &ClusterRequest, timeout: Duration) -> Result<ClusterReply, ClientError> {
        self.ask_leader(request, timeout).await
    }

    fn ask_leader<'a>(
        &'a self,
        request: &'a ClusterRequest,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<ClusterReply, ClientError>> {
        Box::pin(async move {
            let mut attempts = RetryBudget::new(timeout);
            loop {
                let map = self.map().await?;
                let host = self.leader(&map, ShardId(0)).ok_or(ClientError::UnexpectedReply { what: "the map" })?;
                let timeout = attempts.call_timeout().min(SHARD_TIMEOUT);
                match call_cluster(&self.peer(&host.address), request, timeout).await {
                    Ok(ClusterReply::Error(error @ ClusterError::NotHere { leader })) => {
                        self.not_leader(&map, ShardId(0), host.id, leader);
                        attempts.pause(&error).await?;
                        attempts.refresh(self).await;
                    }
                    Ok(ClusterReply::Error(error)) => return Err(error.into()),
                    Ok(reply) => {
                        self.count_answer();
                        return Ok(reply);
                    }
                    Err(error) if error.is_transient() => {
                        self.not_leader(&map, ShardId(0), host.id, None);
                        attempts.pause(&error).await?;
                        attempts.refresh(self).await;
                    }
                    Err(error) => return Err(error.into()),
                }
            }
        })
    }
}

fn is_transient_error(error: &ClientError) -> bool {
    match error {
        ClientError::Net(error) => error.is_transient(),
        ClientError::NoHost { .. } => true,
        _ => false,
    }
}
