//! A whole cluster in one process, over loopback TCP, for tests of its clients.
//!
//! A [`Testbed`] starts hosts in a temporary folder or on a [`Disk`] that can lose power, forms a cluster, and creates
//! one filesystem, optionally with a cold tier. Tests can kill, restart and partition hosts. Dropping it stops
//! everything, and any failure is a panic. For real processes and namespaces, see `forebay-tests`.
#![forbid(unsafe_code)]

pub mod directories;
pub mod files;
mod panics;
mod sound;
mod wires;

// For its features alone; see Cargo.toml.
use {fuser as _, proptest as _};

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use forebay_client::{ClientOptions, Cluster, Filesystem};
use forebay_cluster::metadata_is_fully_replicated;
use forebay_net::{ClusterKey, Role, call_cluster};
use forebay_server::{DEFAULT_MAX_LEASES, DriveSpec, Host, HostConfig, HostMemory};
use forebay_types::{Compression, Epoch, Geometry, TierId, Uuid, limits};
use forebay_wire::cluster::{
    AdminRequest, AttachTier, ClusterReply, ClusterRequest, ClusterStatus, Formation, FormingHost, TierCredentials,
};
use forebay_wire::level::Level;
use forebay_wire::map::Settings;
use tokio::time::Instant;

pub use forebay_memory_fs::{Corruption, Disk};
use panics::PanicCheck;
use wires::Wires;

/// How long an operation may take: far more than any does.
pub const TIMEOUT: Duration = Duration::from_secs(20);
/// Name of the filesystem.
pub const FILESYSTEM: &str = "scratch";
/// Pause between two attempts to start a host again.
const RESTART_PAUSE: Duration = Duration::from_millis(20);

/// Once this is set, hosts listen on fixed ports of this address of a simulated network.
pub static SIMULATED_ADDRESS: std::sync::OnceLock<std::net::IpAddr> = std::sync::OnceLock::new();

/// The shape of a test cluster.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// Storage hosts.
    pub hosts: usize,
    /// Drives of each.
    pub drives: usize,
    /// The erasure code.
    pub geometry: Geometry,
    /// Metadata shards.
    pub shards: u16,
    /// Size of a drive.
    pub drive_bytes: u64,
    /// Maximum leases per shard.
    pub most_leases: usize,
    /// Threads that drive the shards of each host.
    pub metadata_threads: usize,
    /// A directory with more names is split.
    pub split_above: u64,
    /// [`HostMemory::recall_bytes`], from which all limits on transfers follow.
    pub recall_bytes: u64,
}

impl Plan {
    /// The smallest cluster with parity: three hosts, 2+1.
    pub const THREE: Self = Self {
        hosts: 3,
        drives: 1,
        geometry: Geometry { data: 2, parity: 1 },
        shards: 4,
        drive_bytes: 256 << 20,
        most_leases: DEFAULT_MAX_LEASES,
        metadata_threads: 2,
        split_above: limits::NAMES_PER_DIRECTORY_PART,
        recall_bytes: HostMemory::SMALL.recall_bytes,
    };
    /// Three hosts with as many shards as [`Self::SIX`], for tests of metadata.
    pub const EIGHT_SHARDS: Self = Self { shards: 8, metadata_threads: 1, ..Self::THREE };
    /// Six hosts with 4+2, as in the demo.
    pub const SIX: Self =
        Self { hosts: 6, geometry: Geometry { data: 4, parity: 2 }, shards: 8, metadata_threads: 1, ..Self::THREE };
    /// Two hosts more than stripes are wide.
    pub const EIGHT: Self = Self { hosts: 8, metadata_threads: 2, ..Self::SIX };
}

/// A running cluster with the filesystem [`FILESYSTEM`].
pub struct Testbed {
    /// Folder of everything that is stored.
    dir: PathBuf,
    /// The temporary folder, if the testbed owns it.
    _own: Option<tempfile::TempDir>,
    plan: Plan,
    key: ClusterKey,
    hosts: Vec<Option<Host>>,
    /// Where each host listens.
    listens: Vec<String>,
    /// The hosts' addresses in the cluster map.
    addresses: Vec<String>,
    wires: Option<Wires>,
    /// Number of additional drives on each host.
    more_drives: BTreeMap<usize, usize>,
    /// Declared last, so that it also sees the hosts stop.
    _panics: PanicCheck,
}

impl Testbed {
    /// Starts the hosts, forms the cluster and makes the filesystem.
    pub async fn start(plan: Plan) -> Self {
        Self::start_in(plan, None, None).await
    }

    /// [`Self::start`] with forwarders between the hosts, so that [`Self::cut_off`] works.
    pub async fn start_wired(plan: Plan) -> Self {
        Self::start_in(plan, None, Some(Wires::new())).await
    }

    /// [`Self::start`] on a disk, which must outlive the testbed.
    pub async fn start_on(plan: Plan, disk: &Disk) -> Self {
        Self::start_in(plan, Some(disk), None).await
    }

    /// Starts the hosts, and forms a cluster at `level` that has no filesystem yet.
    pub async fn form_at(plan: Plan, level: Level) -> Self {
        Self::form_in(plan, None, None, level).await
    }

    async fn start_in(plan: Plan, disk: Option<&Disk>, wires: Option<Wires>) -> Self {
        let bed = Self::form_in(plan, disk, wires, Level::NEWEST).await;
        bed.create_filesystem().await;
        bed
    }

    async fn form_in(plan: Plan, disk: Option<&Disk>, wires: Option<Wires>, level: Level) -> Self {
        let own = disk.is_none().then(|| tempfile::tempdir().expect("a temporary folder"));
        let dir = disk.map(Disk::path).or(own.as_ref().map(|own| own.path())).expect("one of both").to_owned();
        let key = ClusterKey::generate().expect("random numbers");
        let (hosts, listens, addresses, more_drives) = Default::default();
        let mut bed = Self {
            dir,
            _own: own,
            plan,
            key,
            hosts,
            listens,
            addresses,
            wires,
            more_drives,
            _panics: PanicCheck::new(),
        };
        let mut forming = Vec::new();
        for _ in 0..plan.hosts {
            forming.push(bed.start_host().await);
        }
        bed.form(forming, level).await;
        bed
    }

    /// Creates [`FILESYSTEM`].
    pub async fn create_filesystem(&self) {
        let request = AdminRequest::CreateFs { name: FILESYSTEM.into(), compression: Compression::default() };
        let reply = self.cluster("maker").administer(request).await.expect("the cluster group answers");
        assert!(matches!(reply, ClusterReply::Filesystem { .. }), "cannot create the filesystem: {reply:?}");
    }

    async fn start_host(&mut self) -> FormingHost {
        let n = self.hosts.len();
        let listen = SIMULATED_ADDRESS.get().map_or("127.0.0.1:0".into(), |ip| format!("{ip}:{}", 7000 + n));
        let host = Host::start(self.config(n, &listen)).await.unwrap_or_else(|error| panic!("h{n}: {error}"));
        let listens = host.address();
        let address = match &mut self.wires {
            Some(wires) => wires.lead_to(n, listens).await,
            None => listens.to_string(),
        };
        let reply = self.call(&address, ClusterRequest::Identify).await;
        let ClusterReply::Identity(identity) = reply else { panic!("h{n} did not identify itself: {reply:?}") };
        self.hosts.push(Some(host));
        self.listens.push(listens.to_string());
        self.addresses.push(address.clone());
        FormingHost { name: identity.name, address, drives: identity.drives }
    }

    /// Starts one more host, and adds it to the cluster.
    pub async fn add_host(&mut self) {
        let (cluster, host) = (self.cluster("maker"), self.start_host().await);
        let reply = cluster.administer(AdminRequest::AddHost(host.clone())).await;
        let Ok(ClusterReply::Host { host: you, .. }) = reply else { panic!("{} is not added: {reply:?}", host.name) };
        let map = Box::new((*cluster.current_map().await.expect("the cluster group answers")).clone());
        let reply = self.call(&host.address, ClusterRequest::Join { map, you }).await;
        assert!(matches!(reply, ClusterReply::Done { .. }), "{} does not join: {reply:?}", host.name);
    }

    async fn form(&self, hosts: Vec<FormingHost>, level: Level) {
        let Plan { geometry, shards, .. } = self.plan;
        let formation = Formation { name: "test".into(), cluster: Uuid([7; 16]), geometry, shards, hosts };
        let map = forebay_cluster::form(&formation).expect("hosts that fit the plan");
        for (host, running) in map.hosts.iter().zip(self.hosts.iter().flatten()) {
            // A request forms the level of its protocol version.
            if level < Level::NEWEST {
                running.form_at(level, map.clone(), host.id).await.expect("a host that is in no cluster");
                continue;
            }
            let reply =
                self.call(&host.address, ClusterRequest::Form { map: Box::new(map.clone()), you: host.id }).await;
            assert!(matches!(reply, ClusterReply::Done { .. }), "{} does not join: {reply:?}", host.name);
        }
    }

    fn config(&self, n: usize, listen: &str) -> HostConfig {
        let (name, dir) = (wires::name(n), self.dir.join(wires::name(n)));
        let size_bytes = self.plan.drive_bytes;
        let more = (2..=self.plan.drives + self.more_drives.get(&n).copied().unwrap_or(0))
            .map(|number| format!("drive-{number}"));
        let names = std::iter::once("drive".to_owned()).chain(more);
        let drives = names.map(|name| DriveSpec { path: dir.join(name), size_bytes }).collect();
        let listen = listen.parse().expect("an address");
        let Plan { most_leases, metadata_threads, split_above, .. } = self.plan;
        let master_key = dir.join("master.key");
        HostConfig {
            dir,
            name,
            listen,
            key: self.key.clone(),
            master_key,
            drives,
            trim: false,
            most_leases,
            metadata_threads,
            split_above,
            memory: HostMemory { recall_bytes: self.plan.recall_bytes, ..HostMemory::SMALL },
        }
    }

    async fn call(&self, address: &str, request: ClusterRequest) -> ClusterReply {
        let cluster = self.cluster("former");
        let called = call_cluster(&cluster.peer(address), &request, TIMEOUT).await;
        called.unwrap_or_else(|error| panic!("{address}: {error}"))
    }

    /// The cluster's key.
    #[must_use]
    pub fn key(&self) -> &ClusterKey {
        &self.key
    }

    /// Where the hosts are reached.
    #[must_use]
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// A client of the cluster, called `name`.
    #[must_use]
    pub fn cluster(&self, name: &str) -> Cluster {
        self.cluster_within(name, TIMEOUT)
    }

    /// [`Self::cluster`] whose operations end after `timeout`.
    #[must_use]
    pub fn cluster_within(&self, name: &str, timeout: Duration) -> Cluster {
        let options = ClientOptions { timeout, ..ClientOptions::default() };
        Cluster::new(self.addresses.clone(), self.key.clone(), Role::Client, name, options)
    }

    /// A session of a client that has directories delegated to it, as mounts do.
    pub async fn mount_delegating(&self, name: &str) -> Filesystem {
        self.mount_delegating_with(name, ClientOptions::default()).await
    }

    /// [`Self::mount_delegating`] with options of its own.
    pub async fn mount_delegating_with(&self, name: &str, options: ClientOptions) -> Filesystem {
        let options = ClientOptions { timeout: TIMEOUT, delegate: true, ..options };
        let cluster = Cluster::new(self.addresses.clone(), self.key.clone(), Role::Client, name, options);
        Filesystem::mount(&cluster, FILESYSTEM, name).await.expect("the filesystem is mounted")
    }

    /// A session on the filesystem, of a client called `name`.
    pub async fn mount(&self, name: &str) -> Filesystem {
        self.mount_within(name, TIMEOUT).await
    }

    /// [`Self::mount`] whose operations end after `timeout`.
    pub async fn mount_within(&self, name: &str, timeout: Duration) -> Filesystem {
        let cluster = self.cluster_within(name, timeout);
        Filesystem::mount(&cluster, FILESYSTEM, name).await.expect("the filesystem is mounted")
    }

    /// Attaches a new folder as the cold tier `cold`; its id, and where it lies.
    pub async fn attach_cold(&self) -> (TierId, PathBuf) {
        let folder = self.dir.join("cold");
        std::fs::create_dir(&folder).expect("a folder for the cold tier");
        (self.attach_cold_at(&folder).await, folder)
    }

    /// Attaches a folder as the cold tier `cold`; its id.
    pub async fn attach_cold_at(&self, folder: &Path) -> TierId {
        let attach = AttachTier {
            fs: FILESYSTEM.into(),
            name: "cold".into(),
            url: format!("file://{}", folder.display()),
            endpoint: String::new(),
            region: String::new(),
            credentials: TierCredentials::default(),
        };
        let reply = self.cluster("maker").administer(AdminRequest::AttachTier(attach)).await;
        let Ok(ClusterReply::Tier { tier, .. }) = reply else { panic!("no tier is attached: {reply:?}") };
        tier
    }

    /// Sets the rebuild delay and each host's rebuild rate.
    pub async fn restore(&self, delay: Duration, bytes_per_sec: u64) {
        let rebuild_delay_ms = delay.as_millis() as u64;
        self.configure(Settings { rebuild_delay_ms, rebuild_bytes_per_sec: bytes_per_sec, ..Settings::default() })
            .await;
    }

    /// Gives the cluster these settings.
    pub async fn configure(&self, settings: Settings) {
        let reply = self.cluster("maker").administer(AdminRequest::Configure(settings)).await;
        assert!(matches!(reply, Ok(ClusterReply::Done { .. })), "not configured: {reply:?}");
    }

    /// Returns the cluster's status.
    pub async fn status(&self) -> ClusterStatus {
        let reply = self.cluster("watcher").ask(&ClusterRequest::Status).await;
        let Ok(ClusterReply::Status(status)) = reply else { panic!("no status: {reply:?}") };
        *status
    }

    /// Waits until the cluster's status satisfies `wanted`.
    pub async fn wait_status(
        &self,
        what: &str,
        within: Duration,
        wanted: impl Fn(&ClusterStatus) -> bool,
    ) -> ClusterStatus {
        let cluster = self.cluster("watcher");
        let until = Instant::now() + within;
        loop {
            let reply = cluster.ask(&ClusterRequest::Status).await;
            let Ok(ClusterReply::Status(status)) = reply else { panic!("no status: {reply:?}") };
            if wanted(&status) {
                return *status;
            }
            assert!(
                Instant::now() < until,
                "{what}: not within {within:?}: {:?}, groups {:?}",
                status.rebuild,
                status.map.groups
            );
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Waits until every host has the map of an epoch, or a later one.
    pub async fn wait_known(&self, epoch: Epoch) {
        let cluster = self.cluster("watcher");
        let until = Instant::now() + TIMEOUT;
        for address in &self.addresses {
            let request = ClusterRequest::GetMap { newer_than: Epoch(epoch.0 - 1) };
            while !matches!(
                call_cluster(&cluster.peer(address), &request, TIMEOUT).await,
                Ok(ClusterReply::Map(Some(_)))
            ) {
                assert!(Instant::now() < until, "{address} does not know the map of {epoch}");
                // Hosts learn of maps from heartbeats and announce nothing, so poll.
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }

    /// Waits until every stripe has all of its chunks, and every shard its replicas, on hosts that are up.
    pub async fn wait_redundant(&self, within: Duration) -> ClusterStatus {
        self.wait_status("full redundancy is restored", within, |status| {
            let settled = metadata_is_fully_replicated(status);
            let lacking = status.rebuild.lacking.iter().any(|(_, stripes)| *stripes > 0);
            let moving = status.map.groups.iter().any(|group| !group.moves.is_empty());
            settled && !lacking && !moving && status.rebuild.waiting.is_empty() && status.rebuild.unheard.is_empty()
        })
        .await
    }

    /// Cuts these hosts off from all others, not from clients, and connects all others again.
    pub fn cut_off(&self, hosts: &[usize]) {
        self.cut_off_but_for(hosts, &[]);
    }

    /// [`Self::cut_off`], except that `friends` stay reachable.
    pub fn cut_off_but_for(&self, hosts: &[usize], friends: &[usize]) {
        self.wires.as_ref().expect("started with wires").cut(hosts, friends);
    }

    /// Silently blocks all traffic between the named client and a host.
    pub fn stall(&self, client: &str, host: usize) {
        self.stall_all(client, host..host + 1);
    }

    /// [`Self::stall`] for any number of hosts. It ends an earlier stall.
    pub fn stall_all(&self, client: &str, hosts: std::ops::Range<usize>) {
        self.wires.as_ref().expect("started with wires").stall(client, hosts);
    }

    /// Steps a running host's wall clock by `secs`, until the host restarts.
    pub fn step_clock(&self, n: usize, secs: i64) {
        self.hosts[n].as_ref().expect("a running host").step_clock(secs);
    }

    /// Runs `work` while no running host can apply a shard's log.
    pub fn with_shard_blocked<T>(&self, shard: forebay_types::ShardId, work: impl FnOnce() -> T) -> T {
        let block = |inner: Box<dyn FnOnce() -> T + '_>, host: &Host| host.with_shard_blocked(shard, inner);
        let mut nested: Box<dyn FnOnce() -> T + '_> = Box::new(work);
        for host in self.hosts.iter().flatten() {
            nested = Box::new(move || block(nested, host).expect("every host has a replica"));
        }
        nested()
    }

    /// Stops a host as a crash would.
    pub fn kill(&mut self, n: usize) {
        self.hosts[n] = None;
    }

    /// Restarts a host with one more drive, not yet added to the cluster. The files are named `drive-2` and so on.
    pub async fn equip(&mut self, n: usize) {
        self.kill(n);
        *self.more_drives.entry(n).or_default() += 1;
        self.restart(n).await;
    }

    /// The first drive of a host.
    #[must_use]
    pub fn drive(&self, n: usize) -> PathBuf {
        self.config(n, &self.listens[n]).drives[0].path.clone()
    }

    /// Returns the folder of a host's metadata store. Kill the host before opening it.
    #[must_use]
    pub fn store(&self, n: usize) -> PathBuf {
        self.config(n, &self.listens[n]).dir.join("meta")
    }

    /// Restarts a killed host at the same address.
    pub async fn restart(&mut self, n: usize) {
        let config = self.config(n, &self.listens[n]);
        let until = Instant::now() + TIMEOUT;
        let host = loop {
            match Host::start(config.clone()).await {
                Ok(host) => break host,
                // Threads of the killed host may still be letting go of its files.
                Err(error) => assert!(Instant::now() < until, "h{n} does not start again: {error}"),
            }
            tokio::time::sleep(RESTART_PAUSE).await;
        };
        self.hosts[n] = Some(host);
    }
}

/// Polls until a condition holds.
pub async fn until(what: &str, within: Duration, is_so: impl AsyncFn() -> bool) {
    let end = Instant::now() + within;
    while !is_so().await {
        assert!(Instant::now() < end, "not within {within:?}: {what}");
        // No event announces the condition, so poll.
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
