//! The state of the data-path simulation: hosts, drives, the cluster group and the network.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use forebay_cluster::form;
use forebay_erasure::ReedSolomonCodec;
use forebay_meta::ReceiptKey;
use forebay_types::{Compression, DriveId, HostId, SessionId, Uuid};
use forebay_wire::cluster::{AdminRequest, ClusterReply, Formation, FormingHost};
use forebay_wire::map::{ClusterMap, Settings};
use futures::channel::oneshot;
use futures::lock::Mutex;

use super::boundaries::{Boundaries, Victims};
use super::device::Device;
use super::group::LeaderCore;
use super::host::Host;
use super::metadata::Metadata;
use super::oracle::Oracle;
use super::profile::{FaultProfile, FeatureLevel};
use super::replicas::Replicas;
use super::shards::Shards;
use super::tasks::{TaskGroup, Tasks};
use crate::faults::InjectedBug;
use crate::host::receipt_key;
use crate::net::Node;
use crate::rng::Rng;

pub(super) use crate::host::FS;

pub(super) const MS: u64 = 1_000_000;

/// A host's persistent state, and its process if it is running.
struct Machine {
    devices: BTreeMap<Uuid, Rc<RefCell<Device>>>,
    /// The map that it has stored.
    map: Rc<ClusterMap>,
    running: Option<Rc<Host>>,
    /// The cluster group's core, where this host leads it.
    group: Rc<Mutex<Option<LeaderCore>>>,
}

impl Machine {
    fn new(devices: BTreeMap<Uuid, Rc<RefCell<Device>>>, map: Rc<ClusterMap>) -> Self {
        Self { devices, map, running: None, group: Rc::default() }
    }
}

/// One run of the data-path simulation.
pub(super) struct World {
    pub tasks: Rc<Tasks>,
    pub rng: RefCell<Rng>,
    pub profile: FaultProfile,
    pub bug: Option<InjectedBug>,
    pub metadata: Metadata,
    /// The latest committed cluster map.
    pub newest_map: RefCell<ClusterMap>,
    pub oracle: RefCell<Oracle>,
    pub boundaries: Boundaries,
    pub codec: ReedSolomonCodec,
    pub receipt_key: ReceiptKey,
    machines: RefCell<BTreeMap<HostId, Machine>>,
    marooned: RefCell<BTreeSet<Node>>,
    /// Fault injection has stopped.
    pub calm: Cell<bool>,
    /// The sessions of defragmenting hosts, and how many are working now.
    pub packers: RefCell<Vec<SessionId>>,
    pub packing: Cell<u32>,
    pub duplicates: super::dedup::Duplicates,
    numbers: Cell<u64>,
}

fn name(host: u32) -> String {
    format!("h{host}")
}

impl World {
    /// A new cluster, whose hosts run.
    pub fn new(seed: u64, bug: Option<InjectedBug>, reach: FeatureLevel) -> Rc<Self> {
        let mut rng = Rng::new(seed);
        let profile = FaultProfile::drawn(&mut rng).with(reach, seed).fit_for(bug);
        Self::with_profile(seed, rng, profile, bug)
    }

    /// A new cluster for a [short](FaultProfile::brief) run.
    pub fn brief(seed: u64, crash: (u64, Victims), bug: Option<InjectedBug>) -> Rc<Self> {
        let mut rng = Rng::new(seed);
        let profile = FaultProfile::drawn(&mut rng).brief(crash);
        Self::with_profile(seed, rng, profile, bug)
    }

    fn with_profile(seed: u64, rng: Rng, profile: FaultProfile, bug: Option<InjectedBug>) -> Rc<Self> {
        let mut uuids = (1_u128..).map(|n| Uuid(n.to_be_bytes()));
        let mut devices: BTreeMap<HostId, BTreeMap<Uuid, Rc<RefCell<Device>>>> = BTreeMap::new();
        let mut hosts = Vec::new();
        let lies = bug == Some(InjectedBug::LyingDrives);
        for host in 1..=profile.hosts {
            let own: Vec<Device> = uuids
                .by_ref()
                .take(profile.drives_per_host as usize)
                .map(|uuid| Device::new(uuid, profile.segments, lies))
                .collect();
            let drives = own.iter().map(|device| (device.uuid, device.size_bytes())).collect();
            hosts.push(FormingHost { name: name(host), address: format!("10.0.0.{host}:1"), drives });
            let own = own.into_iter().map(|device| (device.uuid, Rc::new(RefCell::new(device)))).collect();
            devices.insert(HostId(host), own);
        }
        let (cluster, geometry, shards) = (Uuid([7; 16]), profile.geometry, profile.shards);
        let map =
            form(&Formation { name: "sim".into(), cluster, geometry, shards, hosts }).expect("there are enough hosts");
        let metadata = match profile.replicates {
            true => Metadata::Replicated(Box::new(Replicas::new(&map, &profile, seed, bug))),
            false => Metadata::OneCopy(Shards::new(&map)),
        };
        let world = Rc::new(Self {
            tasks: Tasks::new(),
            rng: RefCell::new(rng),
            profile,
            bug,
            metadata,
            newest_map: RefCell::new(map.clone()),
            oracle: RefCell::default(),
            boundaries: Boundaries::default(),
            codec: ReedSolomonCodec::new(),
            receipt_key: receipt_key(),
            machines: RefCell::default(),
            marooned: RefCell::default(),
            calm: Cell::new(false),
            packers: RefCell::default(),
            packing: Cell::new(0),
            duplicates: Default::default(),
            numbers: Cell::new(1 << 32),
        });
        let map = Rc::new(map);
        if world.profile.astray > 0 {
            let unsound = &map.drives[world.profile.unsound as usize % map.drives.len()];
            devices[&unsound.host][&unsound.uuid].borrow_mut().astray = world.profile.astray;
            world.oracle.borrow_mut().unsound = Some(unsound.id);
        }
        for (host, devices) in devices {
            world.machines.borrow_mut().insert(host, Machine::new(devices, map.clone()));
            world.start(host);
        }
        match &world.metadata {
            Metadata::OneCopy(_) => {
                world.shard_ids().for_each(|shard| world.tasks.spawn(TaskGroup::WORLD, world.clone().elect(shard)));
            }
            Metadata::Replicated(_) => world.tasks.spawn(TaskGroup::WORLD, world.clone().hand_over()),
        }
        world
    }

    /// Creates a filesystem and applies the profile's settings.
    pub async fn set_up(self: &Rc<Self>) {
        let settings = Settings {
            rebuild_delay_ms: self.profile.rebuild_delay_ms,
            balance_above_percent: self.profile.balance_above_percent,
            ..Settings::default()
        };
        let scratch = AdminRequest::CreateFs { name: "scratch".into(), compression: Compression::None };
        let made = self.administer(scratch).await;
        assert!(matches!(made, Ok(ClusterReply::Filesystem { fs: FS, .. })), "{made:?}");
        self.administer(AdminRequest::Configure(settings)).await.expect("the settings are sound");
    }

    pub fn next_number(&self) -> u64 {
        self.numbers.set(self.numbers.get() + 1);
        self.numbers.get()
    }

    /// Draws whether an event with the given mean interval occurs within `within_ns`.
    pub fn happens(&self, mean_ns: u64, within_ns: u64) -> bool {
        mean_ns > 0 && !self.calm.get() && self.rng.borrow_mut().below(mean_ns) < within_ns
    }

    fn drawn(&self, (least, most): (u64, u64)) -> u64 {
        self.rng.borrow_mut().between(least, most)
    }

    /// Draws a store's flush latency.
    pub fn flush_nanos(&self) -> u64 {
        self.drawn(self.profile.flush_ns)
    }

    /// Draws a device's I/O latency. Some drive ids are always slow.
    pub fn io_nanos(&self, drive: DriveId) -> u64 {
        let slow = if drive.0 % 7 == 3 && !self.calm.get() { 40 } else { 1 };
        self.drawn(self.profile.io_ns) * slow
    }

    // Hosts.

    pub fn host(&self, id: HostId) -> Option<Rc<Host>> {
        self.machines.borrow().get(&id).and_then(|machine| machine.running.clone())
    }

    pub fn hosts(&self) -> Vec<HostId> {
        self.machines.borrow().keys().copied().collect()
    }

    /// Whether a host runs and others can reach it.
    pub fn is_reachable(&self, id: HostId) -> bool {
        self.host(id).is_some() && !self.marooned.borrow().contains(&Node::Host(id))
    }

    pub fn device(&self, host: HostId, uuid: Uuid) -> Option<Rc<RefCell<Device>>> {
        self.machines.borrow().get(&host).and_then(|machine| machine.devices.get(&uuid).cloned())
    }

    /// The map that a host knows.
    pub fn map_of(&self, host: HostId) -> Rc<ClusterMap> {
        self.host(host).map_or_else(|| self.machines.borrow()[&host].map.clone(), |host| host.map())
    }

    pub fn store_map(&self, host: HostId, map: &Rc<ClusterMap>) {
        if let Some(machine) = self.machines.borrow_mut().get_mut(&host) {
            machine.map = map.clone();
        }
        self.send_map_to_replicas(host, map);
    }

    pub fn group_of(&self, host: HostId) -> Rc<Mutex<Option<LeaderCore>>> {
        self.machines.borrow()[&host].group.clone()
    }

    pub fn start(self: &Rc<Self>, id: HostId) {
        if self.host(id).is_some() {
            return;
        }
        let map = self.machines.borrow()[&id].map.clone();
        let host = Host::new(self, id, self.tasks.new_task_group(), map);
        if let Some(machine) = self.machines.borrow_mut().get_mut(&id) {
            machine.running = Some(host.clone());
        }
        host.start();
        self.start_replicas(id);
    }

    /// A host loses power.
    pub fn crash(self: &Rc<Self>, id: HostId) {
        let running = self.machines.borrow_mut().get_mut(&id).and_then(|machine| machine.running.take());
        let Some(host) = running else { return };
        self.tasks.end(host.life);
        for device in self.machines.borrow()[&id].devices.values() {
            device.borrow_mut().lose_power(&mut self.rng.borrow_mut());
        }
        self.crash_replicas(id);
    }

    /// Crashes a host and restarts it after a delay.
    pub fn crash_for_a_while(self: &Rc<Self>, id: HostId) {
        let (down, world) = (self.drawn((self.profile.down_ns / 4, self.profile.down_ns)), self.clone());
        self.crash(id);
        self.tasks.spawn(TaskGroup::WORLD, async move {
            world.tasks.sleep(down).await;
            world.start(id);
        });
    }

    /// Crashes the hosts with hung or lying devices, so that recovery exposes their damage.
    pub fn expose_unsound(self: &Rc<Self>) {
        let is_unsound = |device: &Rc<RefCell<Device>>| {
            let device = device.borrow();
            device.astray > 0 || device.stuck_until > self.tasks.now()
        };
        let unsound = |machine: &Machine| {
            let closed = |host: &Rc<Host>| host.has_closed_drives();
            machine.devices.values().any(is_unsound) || machine.running.as_ref().is_some_and(closed)
        };
        let hosts: Vec<HostId> =
            self.machines.borrow().iter().filter(|(_, machine)| unsound(machine)).map(|(id, _)| *id).collect();
        hosts.into_iter().for_each(|host| self.crash(host));
    }

    /// Gives a host another, empty device.
    pub fn new_device(&self, host: HostId) -> (Uuid, u64) {
        let device = Device::new(Uuid(u128::from(self.next_number()).to_be_bytes()), self.profile.segments, false);
        let found = (device.uuid, device.size_bytes());
        if let Some(machine) = self.machines.borrow_mut().get_mut(&host) {
            machine.devices.insert(device.uuid, Rc::new(RefCell::new(device)));
        }
        found
    }

    /// Adds a host to the cluster. Returns `None` if the cluster group is unreachable.
    pub async fn join(self: &Rc<Self>) -> Option<()> {
        let number = self.next_number() as u32 % 1_000_000;
        let device = Device::new(Uuid(u128::from(self.next_number()).to_be_bytes()), self.profile.segments, false);
        let drives = vec![(device.uuid, device.size_bytes())];
        let new = FormingHost { name: name(number), address: format!("10.1.0.{number}:1"), drives };
        let Ok(ClusterReply::Host { host, .. }) = self.administer(AdminRequest::AddHost(new)).await else {
            return None;
        };
        let devices = BTreeMap::from([(device.uuid, Rc::new(RefCell::new(device)))]);
        let map = Rc::new(self.true_map());
        self.add_replicas(host, &map);
        self.machines.borrow_mut().insert(host, Machine::new(devices, map));
        self.start(host);
        Some(())
    }

    // Messages.

    pub fn isolate(&self, node: Node) {
        self.marooned.borrow_mut().insert(node);
    }

    pub fn reach_all(&self) {
        self.marooned.borrow_mut().clear();
    }

    /// Waits for a message's delay, and returns whether it arrives.
    pub async fn travel(&self, from: Node, to: Node) -> bool {
        let delay = self.drawn(self.profile.delay_ns);
        if from == to {
            self.tasks.sleep(delay / 10).await;
            return true;
        }
        let cut = self.marooned.borrow().contains(&from) || self.marooned.borrow().contains(&to);
        let lost = !self.calm.get() && self.rng.borrow_mut().chance(self.profile.loss);
        self.tasks.sleep(delay).await;
        !cut && !lost
    }

    /// Runs `act` on a host as an RPC. Returns `None` on a timeout, in which case it may still have run.
    pub async fn call<T: 'static, F: Future<Output = T> + 'static>(
        self: &Rc<Self>,
        from: Node,
        to: HostId,
        wait_limit_ns: u64,
        act: impl FnOnce(Rc<Host>) -> F,
    ) -> Option<T> {
        let until = self.tasks.now() + wait_limit_ns;
        let asked = async {
            if !self.travel(from, Node::Host(to)).await {
                return None;
            }
            let host = self.host(to)?;
            let (tell, hear) = oneshot::channel();
            let work = act(host.clone());
            // The caller may have stopped waiting.
            self.tasks.spawn(host.life, async move { drop(tell.send(work.await)) });
            if let Node::Client(number) = from {
                self.at_boundary(Some(number));
            }
            let answer = hear.await.ok()?;
            self.travel(Node::Host(to), from).await.then_some(answer)
        };
        let answer = self.tasks.within(wait_limit_ns, asked).await.flatten();
        if answer.is_none() && self.rng.borrow_mut().chance(500) {
            // A lost message shows only as a timeout.
            self.tasks.sleep(until.saturating_sub(self.tasks.now())).await;
        }
        answer
    }

    /// Kills all tasks and hosts.
    pub fn end(&self) {
        self.tasks.clear();
        self.machines.borrow_mut().clear();
    }
}
