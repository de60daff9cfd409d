//! A host's lifecycle: start, join a cluster, serve, stop.

pub(crate) mod clock;
pub(crate) mod gate;
pub(crate) mod identity;
pub(crate) mod memory;
pub(crate) mod new_store;
mod nudge;
pub(crate) mod store;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use forebay_client::{ClientOptions, Cluster as Client};
use forebay_drive::DriveSpec;
use forebay_env::{Durability, Kv, KvError};
use forebay_meta::{ReceiptKey, ShardError};
use forebay_mover::{Mover, TransferLimits};
use forebay_net::{ClusterKey, KeyError, RdmaMode, RdmaPort, RdmaRequired, Role, Server, ServerLimits};
use forebay_storage::drive::{self, OpenError};
use forebay_storage::kv::Store;
use forebay_types::{Epoch, FsId, HostId, InodeId, ShardId};
use forebay_wire::cluster::ClusterError;
use forebay_wire::level::Level;
use forebay_wire::map::ClusterMap;
use forebay_wire::stats::HostStats;
use futures::future::{BoxFuture, FutureExt};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::clock::Clock;
use self::identity::{KnownDrive, Membership};
use self::memory::HostMemory;
use crate::access::Access;
use crate::cluster::peers::SharedMap;
use crate::cluster::service::ClusterGroup;
use crate::drives::Drives;
use crate::drives::found;
use crate::keyring::Keyring;
use crate::master_key::MasterKey;
use crate::metadata::{self, Metadata, Setup};
use crate::monitoring::activity::ActivityTable;
use crate::monitoring::counters::{self, Counters};
use crate::packer::Packer;
use crate::rebuild::{Rebuilder, Rebuilds};
use crate::rewrite::{Rewriter, Rewrites};
use crate::scrub::{Scrubber, Scrubs};

/// Interval between checks of the map for added and removed drives.
const DRIVES_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between attempts to open a broken drive, whose device may only have been late at boot.
const REOPEN_INTERVAL: Duration = Duration::from_secs(5);
/// Grace period for in-flight requests when the host stops.
const STOP_GRACE: Duration = Duration::from_secs(5);

/// The configuration of a host.
#[derive(Clone, Debug)]
pub struct HostConfig {
    /// Directory for metadata and identity. Each host needs its own.
    pub dir: PathBuf,
    /// The host's name, unique in its cluster.
    pub name: String,
    /// The listen address. Port 0 selects any free port.
    pub listen: SocketAddr,
    pub key: ClusterKey,
    /// The file with the master key. Only encrypted filesystems need it.
    pub master_key: PathBuf,
    /// The host's drives. Missing files are created. Drives are identified by superblock, so their paths may change
    /// between starts.
    pub drives: Vec<DriveSpec>,
    /// Whether block devices discard their free segments.
    pub trim: bool,
    /// Maximum number of leases that a shard leader grants, which bounds its memory.
    pub most_leases: usize,
    /// Number of threads that drive the metadata shards.
    pub metadata_threads: usize,
    /// A directory with more entries than this is split across metadata shards.
    pub split_above: u64,
    /// The limits on file data in memory.
    pub memory: HostMemory,
}

/// Why a host cannot start.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// A system call failed.
    #[error("{what}: {source}")]
    Io {
        /// The operation that failed.
        what: String,
        source: std::io::Error,
    },
    /// The key file cannot be used.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The metadata store cannot be opened.
    #[error(transparent)]
    Open(#[from] forebay_storage::kv::OpenError),
    /// The metadata store was written by a later version.
    #[error(
        "{} has format {found}, and this forebayd reads formats up to {supported}: run the version that wrote it, or a later one",
        path.display()
    )]
    NewerFormat {
        /// The store's directory.
        path: PathBuf,
        /// Its format.
        found: u32,
        /// The newest format that this program reads.
        supported: u32,
    },
    /// A read or write of the metadata store failed.
    #[error(transparent)]
    Store(#[from] KvError),
    /// The start failed after the metadata store had reported damage.
    #[error(transparent)]
    Damaged(Box<HostError>),
    /// A drive cannot be opened.
    #[error(transparent)]
    Drive(#[from] OpenError),
    /// A metadata shard cannot be opened.
    #[error(transparent)]
    Shard(#[from] ShardError),
    /// RDMA is required and does not work.
    #[error(transparent)]
    Rdma(#[from] RdmaRequired),
    /// The operating system's random number generator failed.
    #[error("cannot get random numbers from the operating system: {0}")]
    Random(getrandom::Error),
}

/// State that exists from startup, whether or not the host is in a cluster.
pub(crate) struct Inner {
    pub config: HostConfig,
    /// Grows when a drive is added while the host runs.
    pub known_drives: watch::Sender<Vec<KnownDrive>>,
    pub counters: Arc<Counters>,
    pub activity: ActivityTable,
    pub access: Arc<Access>,
    rdma_mode: RdmaMode,
    pub rdma: Arc<RdmaPort>,
    pub kv: Arc<dyn Store>,
    pub clock: Arc<Clock>,
    member: OnceLock<Arc<Member>>,
    forming: tokio::sync::Mutex<()>,
    tasks: std::sync::Mutex<JoinSet<()>>,
}

/// State that exists once the host has joined a cluster.
pub(crate) struct Member {
    pub id: HostId,
    pub map: SharedMap,
    pub access: Arc<Access>,
    pub keyring: Keyring,
    pub kv: Arc<dyn Kv>,
    pub client: Client,
    pub drives: Drives,
    pub metadata: Arc<Metadata>,
    pub group: Arc<ClusterGroup>,
    pub mover: Arc<Mover>,
    pub clock: Arc<Clock>,
    pub details: crate::cluster::details::KnownDetails,
    pub rebuilds: Rebuilds,
    pub rewrites: Rewrites,
    pub failing_purges: crate::purge::Failing,
    pub links: crate::cluster::links::Links,
    /// By class of drives.
    pub load: [crate::monitoring::load::ClientLoad; 2],
    pub scrubs: Scrubs,
    pub receipt_key: ReceiptKey,
    /// Whether a recovery has stopped the replicas. Locked during each of its steps.
    pub is_suspended: tokio::sync::Mutex<bool>,
    /// Each filesystem that has a capacity, with that and its used bytes. Empty unless this host leads shard 0.
    pub capacities: watch::Sender<Vec<(FsId, u64, u64)>>,
}

/// A running host. Dropping it aborts all its work, as a crash would.
pub struct Host {
    inner: Arc<Inner>,
    server: Server,
}

impl Host {
    /// Starts a host that uses only TCP.
    pub async fn start(config: HostConfig) -> Result<Self, HostError> {
        Self::start_with_rdma(config, RdmaMode::Off, &[]).await
    }

    /// Starts a host: opens its store and drives and, if it is in a cluster, serves what the map assigns to it.
    /// It offers RDMA on `interfaces`, or on its fastest ones if that is empty.
    pub async fn start_with_rdma(
        config: HostConfig,
        rdma_mode: RdmaMode,
        interfaces: &[String],
    ) -> Result<Self, HostError> {
        let kv = store::open(&config.dir)?;
        Self::start_on(kv.clone(), config, rdma_mode, interfaces).await.map_err(|error| store::blame(&*kv, error))
    }

    async fn start_on(
        kv: Arc<dyn Store>,
        config: HostConfig,
        rdma_mode: RdmaMode,
        interfaces: &[String],
    ) -> Result<Self, HostError> {
        let io = |what: String| move |source| HostError::Io { what, source };
        let recovery = config.dir.join(found::RECOVERY_FILE);
        if recovery.exists() {
            found::take_back(&*kv, &config.drives)?;
            std::fs::remove_file(&recovery).map_err(io(format!("cannot remove {}", recovery.display())))?;
        }
        let known_drives = found::drives(&*kv, &config.drives)?;
        let rdma = Arc::new(RdmaPort::open(rdma_mode, config.listen.ip(), interfaces).await?);
        match rdma.listening() {
            Ok(addresses) => tracing::info!(?addresses, "serving chunks over RDMA and TCP"),
            Err(reason) => tracing::info!(reason, "serving chunks over TCP, without RDMA"),
        }
        let inner = Arc::new(Inner {
            rdma_mode,
            rdma: rdma.clone(),
            known_drives: watch::Sender::new(known_drives),
            counters: Arc::new(Counters::new()),
            activity: ActivityTable::default(),
            access: Arc::new(Access::load(&*kv)?),
            kv: kv.clone(),
            clock: Arc::new(Clock::new()),
            member: OnceLock::new(),
            forming: tokio::sync::Mutex::new(()),
            tasks: std::sync::Mutex::new(JoinSet::new()),
            config,
        });
        if let Some(membership) = identity::load_membership(&*kv)? {
            inner.become_member(membership).await?;
        }
        let (listen, key, name) = (inner.config.listen, inner.config.key.clone(), inner.config.name.clone());
        let server = Server::bind_with_rdma(listen, key, name, inner.clone(), ServerLimits::default(), rdma)
            .await
            .map_err(io(format!("host {} cannot serve", inner.config.name)))?;
        Ok(Self { inner, server })
    }

    /// Returns the address that the host listens on.
    pub fn address(&self) -> SocketAddr {
        self.server.local_addr()
    }

    /// Runs `work` while this host cannot apply a shard's log, for tests. Returns `None` if it has no replica of the shard.
    pub fn with_shard_blocked<T>(&self, shard: ShardId, work: impl FnOnce() -> T) -> Option<T> {
        self.inner.member()?.metadata.read_applied(shard, |_| work())
    }

    /// Forms a cluster that starts at `level`, as an earlier release would, for tests.
    pub async fn form_at(&self, level: Level, map: ClusterMap, you: HostId) -> Result<Epoch, ClusterError> {
        self.inner.join(map, you, Some(level)).await
    }

    /// Steps this host's wall clock by `secs`, for tests. The machine's clock is not changed.
    pub fn step_clock(&self, secs: i64) {
        self.inner.clock.step_wall(secs);
    }

    /// Serves Prometheus metrics until the host stops.
    pub fn serve_metrics(&self, listener: forebay_net::metrics::MetricsListener) {
        let serving = crate::monitoring::metrics::serve(self.inner.clone(), listener);
        self.inner.tasks.lock().unwrap_or_else(std::sync::PoisonError::into_inner).spawn(serving);
    }

    /// Returns the reason once only a restart makes the metadata store work again.
    pub async fn needs_restart(&self) -> &'static str {
        tokio::select! {
            () = self.inner.disk_freed() => "the metadata disk has space again",
            () = self.inner.store_damaged() => "the metadata store is damaged",
        }
    }

    /// Stops the host: waits for in-flight requests, then closes the drives.
    pub async fn stop(self) {
        if !self.server.shutdown(STOP_GRACE).await {
            tracing::warn!("aborted in-flight requests that did not finish in time");
        }
        self.inner.tasks.lock().unwrap_or_else(std::sync::PoisonError::into_inner).abort_all();
        if let Some(member) = self.inner.member.get() {
            member.mover.shutdown().await;
            member.drives.shutdown().await;
        }
    }
}

impl Inner {
    /// Returns the host's statistics.
    pub async fn stats(&self) -> HostStats {
        let drives = match self.member() {
            Some(member) => member.drives.stats().await,
            None => Vec::new(),
        };
        let mut stats = self.counters.tell(&self.config.name, self.kv.stats(), &drives);
        stats.counts.extend(counters::by_transport(self.rdma.served()));
        let has_panicked = self.config.dir.join(crate::PANIC_RECORD).exists();
        stats.counts.push((forebay_wire::stats::PANICKED.to_owned(), has_panicked.into()));
        if let Some(member) = self.member() {
            let inline_reads = (forebay_wire::stats::INLINE_CHUNK_READS, member.drives.inline_reads());
            let lost = (forebay_cluster::LOST_STRIPES, member.rebuilds.lost_stripes(&member.metadata.led()));
            let unchecked =
                (forebay_cluster::UNCHECKED_DRIVES, member.drives.unchecked.drives(&member.map.get()).len() as u64);
            let unreached = (forebay_cluster::UNREACHED_HOSTS, member.links.unreached(member.map.epoch()));
            let degraded =
                (forebay_cluster::NEW_DEGRADED_STRIPES, member.metadata.degraded_commits.may_be_unreported().into());
            let keyless = (forebay_cluster::KEYLESS_UPLOADS, member.scrubs.keyless_uploads());
            let of_leader = member.group.counts().await;
            let counts = member.metadata.lease_counts().into_iter().chain([
                inline_reads,
                lost,
                unchecked,
                unreached,
                degraded,
                keyless,
            ]);
            let scrub = member.scrubs.counts(&drives, member.map.get().settings.scrub_bytes_per_sec);
            let counts = counts.chain(member.rewrites.counts()).chain(scrub).chain(of_leader);
            let (left_bytes, bytes_per_sec) = member.mover.compaction_progress();
            let counts = counts.chain([
                (forebay_wire::stats::REWRITE_EVICTED_BYTES, left_bytes),
                (forebay_wire::stats::REWRITE_EVICTED_BYTES_PER_SEC, bytes_per_sec),
                (forebay_wire::stats::FAILING_PURGES, member.failing_purges.count()),
            ]);
            let counts = counts.chain(self.access.counts(&self.config.key));
            stats.counts.extend(counts.map(|(name, value)| (name.to_owned(), value)));
        }
        stats
    }

    /// Returns the host's member state, if it has joined a cluster.
    pub fn member(&self) -> Option<Arc<Member>> {
        self.member.get().cloned()
    }

    /// Returns the host's client of its cluster, if it has joined one.
    pub fn client(&self) -> Option<&Client> {
        self.member.get().map(|member| &member.client)
    }

    /// Joins a cluster. Joining the same cluster again is a no-op. If the cluster is `new`, with that level, the host
    /// initializes its metadata shards; otherwise it receives them from their leaders.
    pub async fn join(self: &Inner, map: ClusterMap, you: HostId, new: Option<Level>) -> Result<Epoch, ClusterError> {
        let _one_at_a_time = self.forming.lock().await;
        if let Some(member) = self.member() {
            let mine = member.map.get();
            if mine.cluster == map.cluster && member.id == you {
                return Ok(mine.epoch);
            }
            return Err(ClusterError::OtherCluster { name: self.config.name.clone(), cluster: mine.cluster });
        }
        let invalid = |reason: String| ClusterError::Invalid { reason };
        let mut unused = Vec::new();
        for entry in map.drives.iter().filter(|drive| drive.host == you) {
            let known = self.known_drives.borrow().iter().find(|known| known.uuid == entry.uuid).cloned();
            let known = match known {
                Some(known) => known,
                // A host that rejoins after a recovery may have lost a drive too. That one counts as failed.
                None if new.is_none() => continue,
                None => return Err(invalid(format!("host {} has no drive {}", self.config.name, entry.uuid))),
            };
            if new.is_some() || drive::inspect(&known.path).is_ok_and(|found| found.cluster != map.cluster) {
                unused.push(entry.id);
            }
            drive::adopt(&known.path, map.cluster, entry.id).map_err(|error| invalid(error.to_string()))?;
        }
        let mut batch = identity::membership_batch(you, &map);
        let storage = |error: KvError| ClusterError::Storage { reason: error.reason };
        if let Some(level) = new {
            crate::host::store::migrate(&*self.kv, level).map_err(storage)?;
            crate::host::store::put_cluster_level(&mut batch, level);
            batch.writes.extend(metadata::first_batch(&map, you, level).writes);
        }
        crate::host::store::write(&*self.kv, batch, Durability::Flushed).map_err(storage)?;
        let epoch = map.epoch;
        self.become_member(Membership { host: you, map }).await.map_err(|error| invalid(error.to_string()))?;
        // A new drive has no chunk to look for.
        if let Some(member) = self.member() {
            unused.into_iter().for_each(|drive| member.drives.unchecked.remove(drive));
        }
        Ok(epoch)
    }

    /// Formats a drive and remembers it. It is opened once the map has it.
    pub async fn prepare_drive(&self, host: HostId, spec: DriveSpec) -> Result<KnownDrive, ClusterError> {
        let refused = |reason: String| ClusterError::Invalid { reason: format!("host {}: {reason}", self.config.name) };
        let _one_at_a_time = self.forming.lock().await;
        let Some(member) = self.member().filter(|member| member.id == host) else {
            return Err(refused(format!("it is at the address of {host}: see 'forebay cluster host set-address'")));
        };
        let (kv, map) = (self.kv.clone(), member.map.get());
        let prepared = tokio::task::spawn_blocking(move || crate::drives::new_drive::prepare(&*kv, &map, &spec)).await;
        let drive = prepared.unwrap_or_else(|error| Err(error.to_string())).map_err(refused)?;
        let stored = identity::load_drives(&*self.kv).map_err(|error| refused(error.reason))?;
        self.known_drives.send_replace(stored);
        tracing::info!(path = %drive.path.display(), uuid = %drive.uuid, "formatted a new drive");
        Ok(drive)
    }

    async fn become_member(self: &Inner, membership: Membership) -> Result<(), HostError> {
        let Membership { host: id, map } = membership;
        let shared = SharedMap::new(map.clone());
        // A client may commit a receipt after its key was retired. That admits nobody: it needs a connection to do so.
        let keys = self.config.key.clone();
        let receipt_key = ReceiptKey::following(move || keys.derive_with_retired("forebay receipts"));
        let seeds = map.hosts.iter().map(|host| host.address.clone()).collect();
        let (key, name) = (self.config.key.clone(), self.config.name.as_str());
        let options = ClientOptions { leases: false, ..ClientOptions::default() };
        let client = Client::new(seeds, key, Role::Host, name, options);
        client.learn((*shared.get()).clone());
        client.learn_level(crate::host::store::cluster_level(&*self.kv)?);
        // For rebuilds and movers. Other hosts may not have started yet, so no link to them can be required.
        let outgoing = if self.rdma_mode == RdmaMode::Off { RdmaMode::Off } else { RdmaMode::Auto };
        client.use_rdma(outgoing).await.expect("only a required RDMA can fail");
        let HostMemory { chunk_cache_bytes, recall_bytes } = self.config.memory;
        let mut drives = Drives::new(receipt_key.clone(), shared.clone(), self.kv.clone(), chunk_cache_bytes);
        drives.trims = self.config.trim;
        open_drives(&drives, &self.known_drives.borrow(), &map, id)?;
        let mut seed = [0; 8];
        getrandom::fill(&mut seed).map_err(HostError::Random)?;
        let (took_over, taken_over) = tokio::sync::mpsc::unbounded_channel();
        let (crowded, to_split) = tokio::sync::mpsc::unbounded_channel();
        let setup = Setup {
            me: id,
            kv: self.kv.clone(),
            clock: self.clock.clone(),
            map: shared.clone(),
            client: client.clone(),
            receipt_key: receipt_key.clone(),
            most_leases: self.config.most_leases,
            threads: self.config.metadata_threads,
            // One message per election won, handled at once. Sending fails only during shutdown.
            took_over: Arc::new(move |shard| took_over.send(shard).unwrap_or_default()),
            // Called for every entry created in an oversized directory, until its split begins.
            crowded: Arc::new(move |shard, fs, dir| crowded.send((shard, fs, dir)).unwrap_or_default()),
            split_above: self.config.split_above,
            seed: u64::from_le_bytes(seed),
        };
        let metadata = Metadata::start(setup)?;
        let group = Arc::new(ClusterGroup::new(metadata.clone(), self.clock.clone()));
        let limits = TransferLimits::new(recall_bytes, self.known_drives.borrow().len());
        let mover = Mover::new(client.clone(), self.config.name.clone(), self.config.key.clone(), limits);
        mover.watch_tiers(self.config.dir.join("uploads"));
        let (kv, clock, rebuilds) = (self.kv.clone(), self.clock.clone(), Rebuilds::default());
        let scrubs = Scrubs::load(&*kv)?;
        let capacities = watch::Sender::new(Vec::new());
        let member = Arc::new(Member {
            id,
            map: shared,
            access: self.access.clone(),
            keyring: Keyring::new(MasterKey(self.config.master_key.clone()), self.config.key.clone()),
            kv,
            client,
            drives,
            metadata,
            group,
            mover,
            clock,
            details: Default::default(),
            rebuilds,
            rewrites: Rewrites::new(id, &map),
            failing_purges: Default::default(),
            links: Default::default(),
            load: Default::default(),
            scrubs,
            receipt_key,
            is_suspended: tokio::sync::Mutex::new(false),
            capacities,
        });
        self.spawn_background(&member, taken_over, to_split);
        tracing::info!(host = self.config.name, cluster = map.name, epoch = %map.epoch, "member of a cluster");
        // Set only once: `join` holds the `forming` lock, and `start` calls this before serving requests.
        let _ = self.member.set(member);
        Ok(())
    }

    fn spawn_background(
        &self,
        member: &Arc<Member>,
        mut taken_over: UnboundedReceiver<ShardId>,
        mut to_split: UnboundedReceiver<(ShardId, FsId, InodeId)>,
    ) {
        let mut tasks = self.tasks.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        tasks.spawn(member.clone().beat());
        tasks.spawn(member.clone().follow_level());
        tasks.spawn(member.group.clone().run());
        tasks.spawn(follow_drives(member.clone(), self.known_drives.subscribe()));
        tasks.spawn(nudge::run());
        let mut when_serving = |task: BoxFuture<'static, ()>| {
            let client = member.client.clone();
            tasks.spawn(async move {
                gate::until_serving(&client).await;
                task.await;
            });
        };
        when_serving(member.clone().report_reserved().boxed());
        when_serving(member.clone().follow_keys().boxed());
        when_serving(member.clone().collect_garbage().boxed());
        when_serving(member.clone().reconcile().boxed());
        when_serving(member.clone().report_damage().boxed());
        when_serving(member.clone().watch_headers().boxed());
        when_serving(member.clone().watch_links().boxed());
        when_serving(Rebuilder::new(member.clone(), member.receipt_key.clone()).run().boxed());
        when_serving(Scrubber::new(member.clone()).run().boxed());
        when_serving(Packer::new(member.clone(), self.counters.clone(), &self.config.name).run().boxed());
        when_serving(Rewriter::new(member.clone(), self.counters.clone(), &self.config.name).run().boxed());
        when_serving(crate::tiering::run(member.clone(), self.config.name.clone()).boxed());
        when_serving(crate::purge::run(member.clone(), self.config.name.clone()).boxed());
        when_serving(member.clone().share_quotas().boxed());
        when_serving(member.clone().sweep_hints().boxed());
        when_serving(crate::cluster::snapshots::run(member.clone()).boxed());
        when_serving(member.metadata.clone().lapse().boxed());
        let metadata = member.metadata.clone();
        when_serving(Box::pin(async move {
            let mut splitting = JoinSet::new();
            while let Some((shard, fs, dir)) = to_split.recv().await {
                while splitting.try_join_next().is_some() {}
                let metadata = metadata.clone();
                splitting.spawn(async move { metadata.split(shard, fs, dir).await });
            }
        }));
        let (group, metadata) = (member.group.clone(), member.metadata.clone());
        when_serving(Box::pin(async move {
            let mut settling = JoinSet::new();
            while let Some(shard) = taken_over.recv().await {
                while settling.try_join_next().is_some() {}
                settling.spawn(metadata.clone().settle_in(shard));
                if shard == ShardId(0) {
                    settling.spawn(make_roots(group.clone(), metadata.clone()));
                }
            }
        }));
    }
}

/// Opens the drives that the map assigns to this host and that are not open yet, also the broken ones.
fn open_drives(drives: &Drives, known: &[KnownDrive], map: &ClusterMap, me: HostId) -> Result<(), OpenError> {
    for entry in map.drives.iter().filter(|drive| drive.host == me) {
        let is_new = !drives.knows(entry.id);
        match known.iter().find(|known| known.uuid == entry.uuid) {
            Some(known) if is_new || drives.is_broken(entry.id) => drives.open(entry, &known.path, map.cluster)?,
            None if is_new => drives.miss(entry),
            _ => {}
        }
    }
    Ok(())
}

/// Background task that opens drives added to the map and closes drives removed from it.
async fn follow_drives(member: Arc<Member>, known: watch::Receiver<Vec<KnownDrive>>) {
    let mut timer = tokio::time::interval(DRIVES_INTERVAL);
    timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let (mut done, mut tried_at) = (Epoch::default(), tokio::time::Instant::now());
    loop {
        timer.tick().await;
        let map = member.map.get();
        let has_broken = || map.drives.iter().any(|drive| drive.host == member.id && member.drives.is_broken(drive.id));
        if map.epoch == done && (tried_at.elapsed() < REOPEN_INTERVAL || !has_broken()) {
            continue;
        }
        let mine = map.drives.iter().filter(|drive| drive.host == member.id).map(|drive| drive.id).collect();
        member.drives.close_others(&mine).await;
        let (opening, known, map_now) = (member.clone(), known.borrow().clone(), map.clone());
        // Opening a drive scans it, which blocks.
        let opened =
            tokio::task::spawn_blocking(move || open_drives(&opening.drives, &known, &map_now, opening.id)).await;
        tried_at = tokio::time::Instant::now();
        match opened {
            Ok(Ok(())) => done = map.epoch,
            Ok(Err(error)) => tracing::error!(%error, "cannot open drive, will retry"),
            Err(error) => tracing::error!(%error, "opening drives was aborted"),
        }
    }
}

/// Creates missing root directories. The previous leader may have crashed between committing a filesystem and creating
/// its root.
async fn make_roots(group: Arc<ClusterGroup>, metadata: Arc<Metadata>) {
    for fs in group.filesystems().await {
        if let Err(error) = metadata.make_root(fs).await {
            tracing::warn!(%fs, %error, "cannot create the root directory; the next leader will retry");
        }
    }
}
