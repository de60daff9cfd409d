//! The metadata simulation: its event queue in virtual time, in an order fixed by the seed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use forebay_types::{HostId, InodeId, SessionId};

use crate::check::examine::Inspector;
use crate::check::{self, Rule, Violation, Watch};
use crate::client::Client;
use crate::clock::Clock;
use crate::coordinator::Coordinator;
use crate::digest::Digest;
use crate::disk::Disk;
use crate::event::{Emit, Event, Fault, Scheduled, Step, Timer};
use crate::faults::{Faults, FeatureLevel, InjectedBug};
use crate::history::{History, Op};
use crate::host::{FS, Host, Map, NoDrives, Replica};
use crate::net::{Body, Net, Node, Packet};
use crate::registry::Registry;
use crate::rng::Rng;
use crate::workload::Workload;

const MS: u64 = 1_000_000;
/// Time limit for reaching quiescence, and the interval between checks.
const QUIESCE_LIMIT_NS: u64 = 240_000 * MS;
const CHECK_INTERVAL_NS: u64 = 500 * MS;
/// Maximum events in a run and at one instant. Beyond them the run counts as livelocked.
const MAX_EVENTS: u64 = 20_000_000;
const MAX_PER_INSTANT: u64 = 100_000;

/// One run of the metadata simulation.
pub(crate) struct World {
    pub now: u64,
    pub watch: Watch,
    pub history: History,
    pub events: u64,
    faults: Faults,
    bug: Option<InjectedBug>,
    rng: Rng,
    net: Net,
    hosts: BTreeMap<HostId, Host>,
    clients: Vec<Client>,
    registry: Registry,
    /// `None` only while it takes a step.
    coordinator: Option<Coordinator>,
    queue: BinaryHeap<Reverse<Scheduled>>,
    scheduled: u64,
    emits: Vec<Emit>,
    sessions: u64,
    paused: BTreeMap<Node, u64>,
    digest: Digest,
    inspector: Inspector,
    /// Events processed at the current instant.
    at_once: u64,
    /// The run has exceeded an event limit.
    stuck: bool,
}

impl World {
    pub fn new(seed: u64, bug: Option<InjectedBug>, reach: FeatureLevel) -> Self {
        Self::with_profile(seed, bug, |drawn| drawn.with(reach, seed).fit_for(bug))
    }

    /// Creates a run; `profile` adjusts the fault profile that the seed draws.
    fn with_profile(seed: u64, bug: Option<InjectedBug>, profile: impl FnOnce(Faults) -> Faults) -> Self {
        let mut rng = Rng::new(seed);
        let faults = profile(Faults::drawn(&mut rng));
        let ids: Vec<HostId> = (1..=faults.hosts).map(HostId).collect();
        let turned = |n: u16| {
            let mut replicas = ids.clone();
            replicas.rotate_left(usize::from(n) % ids.len());
            replicas
        };
        let map = Map { shards: (0..faults.shards).map(turned).collect() };
        let clock = |rng: &mut Rng| Clock::drawn(rng, faults.drift_ppm, faults.wall_ms);
        let lies = bug == Some(InjectedBug::LyingDisks);
        let host = |id| (id, Host::of_new_cluster(id, Disk::new(lies), clock(&mut rng), map.clone()));
        let hosts = ids.iter().copied().map(host).collect();
        let mut clients = Vec::new();
        for id in 0..faults.clients {
            let mut clock = clock(&mut rng);
            if bug == Some(InjectedBug::SlowClocks) {
                clock = clock.broken();
            }
            let delegates = faults.delegating >> id & 1 == 1;
            let workload = Workload::drawn(id, &faults, delegates, &mut rng);
            let mut client = Client::new(id, clock, map.clone(), faults.programs, delegates, workload);
            client.max_cached = faults.max_cached;
            clients.push(client);
        }
        if let Some(colocated_client) = clients.last_mut().filter(|_| faults.lodges) {
            colocated_client.wants_leases = false;
        }
        let inspector = Inspector::new(FS, faults.shards, seed);
        let mut world = Self {
            now: 0,
            watch: Watch::default(),
            history: History::default(),
            events: 0,
            faults,
            bug,
            rng,
            net: Net::default(),
            hosts,
            clients,
            registry: Registry::default(),
            coordinator: Some(Coordinator::new(map)),
            queue: BinaryHeap::new(),
            scheduled: 0,
            emits: Vec::new(),
            sessions: 0,
            paused: BTreeMap::new(),
            digest: Digest::new(),
            inspector,
            at_once: 0,
            stuck: false,
        };
        ids.into_iter().for_each(|id| world.with_host(id, Host::start));
        (0..world.clients.len()).for_each(|n| world.with_client(n as u32, Client::start));
        world.with_coordinator(Coordinator::rest);
        world.schedule_faults();
        world.schedule(1_000 * MS, Event::Inspects);
        world
    }

    fn schedule_faults(&mut self) {
        let all = [
            Fault::Crash,
            Fault::Part,
            Fault::PauseHost,
            Fault::PauseClient,
            Fault::HandOver,
            Fault::LoseSession,
            Fault::Maroon,
        ];
        all.into_iter().for_each(|fault| self.again(fault));
        if self.bug == Some(InjectedBug::LostRow) {
            self.schedule(self.faults.active_ns / 2, Event::Fault(Fault::LoseRow));
        }
    }

    /// Schedules the next occurrence of a fault.
    fn again(&mut self, fault: Fault) {
        let mean = match fault {
            Fault::Crash => self.faults.crash_mean,
            Fault::Part => self.faults.partition_mean,
            Fault::PauseHost => self.faults.pause_mean,
            Fault::PauseClient => self.faults.client_pause_mean,
            Fault::HandOver => self.faults.handover_mean,
            Fault::LoseSession => self.faults.session_loss_mean,
            Fault::Maroon => self.faults.maroon_mean,
            Fault::Restart(_) | Fault::Heal | Fault::LoseRow => 0,
        };
        if mean > 0 && !self.net.calm {
            let after = self.rng.around(mean);
            self.schedule(after, Event::Fault(fault));
        }
    }

    fn schedule(&mut self, after: u64, event: Event) {
        self.scheduled += 1;
        self.queue.push(Reverse(Scheduled { at: self.now + after, number: self.scheduled, event }));
    }

    fn step_of<'a>(&'a mut self) -> (Step<'a>, &'a mut BTreeMap<HostId, Host>, &'a mut Vec<Client>) {
        self.watch.now = self.now;
        let step = Step {
            now: self.now,
            rng: &mut self.rng,
            watch: &mut self.watch,
            history: &mut self.history,
            faults: &self.faults,
            bug: self.bug,
            placement: &NoDrives,
            ended: &self.registry.ended,
            emits: &mut self.emits,
            sessions: &mut self.sessions,
        };
        (step, &mut self.hosts, &mut self.clients)
    }

    fn with_host(&mut self, id: HostId, act: impl FnOnce(&mut Host, &mut Step<'_>)) {
        let (mut step, hosts, _) = self.step_of();
        if let Some(host) = hosts.get_mut(&id) {
            act(host, &mut step);
        }
        self.emit();
    }

    fn with_client(&mut self, id: u32, act: impl FnOnce(&mut Client, &mut Step<'_>)) {
        let (mut step, _, clients) = self.step_of();
        if let Some(client) = clients.get_mut(id as usize) {
            act(client, &mut step);
        }
        self.emit();
    }

    fn with_coordinator(&mut self, act: impl FnOnce(&mut Coordinator, &mut Step<'_>)) {
        let Some(mut coordinator) = self.coordinator.take() else { return };
        act(&mut coordinator, &mut self.step_of().0);
        self.coordinator = Some(coordinator);
        self.emit();
    }

    /// Dispatches the effects of the last step.
    fn emit(&mut self) {
        for emit in std::mem::take(&mut self.emits) {
            match emit {
                Emit::After { nanos, node, life, timer } => self.schedule(nanos, Event::Wakes { node, life, timer }),
                Emit::Send(packet) => self.send(*packet),
            }
        }
    }

    fn send(&mut self, packet: Packet) {
        let copies = self.net.copies(&mut self.rng, &self.faults, &packet);
        if let (Body::Raft(message), true) = (&packet.body, copies.is_empty()) {
            let after = self.rng.between(MS, 1_000 * MS);
            let (host, to, shard) = (message.from, message.to, message.shard);
            self.schedule(after, Event::Lost { host, to, shard });
        }
        for after in copies {
            self.schedule(after, Event::Arrives(Box::new(packet.clone())));
        }
    }

    /// Processes events until the given time.
    fn until(&mut self, end: u64) {
        while self.queue.peek().is_some_and(|Reverse(next)| next.at <= end) && !self.stuck {
            let Some(Reverse(Scheduled { at, event, .. })) = self.queue.pop() else { break };
            self.at_once = if at == self.now { self.at_once + 1 } else { 0 };
            self.now = at;
            let node = match &event {
                Event::Arrives(packet) => Some(packet.to),
                Event::Lost { host, .. } => Some(Node::Host(*host)),
                Event::Wakes { node, .. } => Some(*node),
                Event::Fault(_) | Event::Inspects => None,
            };
            if let Some(until) = node.and_then(|node| self.paused.get(&node).copied()).filter(|until| *until > at) {
                self.schedule(until - at, event);
                continue;
            }
            self.events += 1;
            if self.at_once > MAX_PER_INSTANT || self.events > MAX_EVENTS {
                let what = match &event {
                    Event::Arrives(packet) => format!("{packet:?} arrives"),
                    Event::Lost { host, to, shard } => format!("{host} finds {to} unreachable for {shard}"),
                    Event::Wakes { node, timer, .. } => format!("{node:?} wakes for {timer:?}"),
                    Event::Fault(fault) => format!("{fault:?}"),
                    Event::Inspects => "fsck is still running".into(),
                };
                self.stuck = true;
                let detail = format!("livelock after {} events, at {at}: {what}", self.events);
                return self.watch.violated(Rule::ComesToRest, detail);
            }
            self.happen(event);
        }
        self.now = end;
    }

    fn happen(&mut self, event: Event) {
        self.digest.number(self.now);
        match event {
            Event::Arrives(packet) => {
                self.digest.number(packet.body.tag());
                self.arrives(*packet);
            }
            Event::Lost { host, to, shard } => {
                self.with_host(host, |host, step| {
                    if host.up {
                        host.unreachable(shard, to, step);
                    }
                });
            }
            Event::Wakes { node, life, timer } => self.wakes(node, life, timer),
            Event::Fault(fault) => {
                self.digest.debug(&fault);
                self.fault(fault);
                self.again(fault);
            }
            Event::Inspects if !self.net.calm => self.inspect(),
            Event::Inspects => {}
        }
    }

    /// Sends the next request of the background `fsck`, which must find nothing.
    fn inspect(&mut self) {
        let (now, hosts) = (self.now, &mut self.hosts);
        let found = self.inspector.ask(|shard, question, pages| {
            let mut all = hosts.values_mut();
            let (leader, replica) = all.find_map(|host| Some((host.id, host.certain(shard, now)?)))?;
            // A filesystem is not used before its first leader has created the root.
            let has_root = replica.shard.attr(FS, InodeId::ROOT).expect("store failed").is_some();
            if shard == InodeId::ROOT.shard() && !has_root {
                return None;
            }
            Some(pages.answer(leader, &mut replica.shard, FS, question))
        });
        found.into_iter().for_each(|found| self.watch.violated(Rule::FsckClean, found));
        let after = self.inspector.pause();
        self.schedule(after, Event::Inspects);
    }

    fn arrives(&mut self, packet: Packet) {
        let Packet { from, to, body, .. } = packet;
        match to {
            Node::Host(id) => {
                let host = &self.hosts[&id];
                if host.up {
                    return self.with_host(id, |host, step| host.receive(from, body, step));
                }
                if let (Body::Call { id, .. } | Body::Lease { id, .. } | Body::Lock { id, .. }, true) =
                    (body, host.refuses)
                {
                    self.send(Packet { from: to, to: from, body: Body::Refused { id } });
                }
            }
            Node::Client(id) => {
                let grants = matches!(&body, Body::Answer { .. });
                let locks = self.faults.locking > 0;
                self.with_client(id, |client, step| client.receive(body, step));
                if grants {
                    check::leases::check(&mut self.watch, &self.clients, &self.registry.ended, self.faults.shards);
                }
                if locks {
                    check::locks::check(&mut self.watch, &self.clients, &self.registry.ended, self.faults.shards);
                }
            }
            Node::Coordinator => self.with_coordinator(|coordinator, step| coordinator.receive(body, step)),
            Node::Registry => {
                if let Some(body) = self.registry.receive(body, self.now) {
                    self.send(Packet { from: to, to: from, body });
                }
            }
        }
    }

    fn wakes(&mut self, node: Node, life: u32, timer: Timer) {
        match node {
            Node::Host(id) => self.with_host(id, |host, step| {
                if host.up && host.life == life {
                    host.wake(timer, step);
                }
            }),
            Node::Client(id) => self.with_client(id, |client, step| {
                if client.life == life {
                    client.wake(timer, step);
                }
            }),
            Node::Coordinator => self.with_coordinator(|coordinator, step| coordinator.wake(timer, step)),
            Node::Registry => {}
        }
    }

    fn fault(&mut self, fault: Fault) {
        if self.net.calm {
            return;
        }
        let host = HostId(self.rng.between(1, u64::from(self.faults.hosts)) as u32);
        match fault {
            Fault::Crash if self.hosts[&host].up && self.down() < self.faults.most_down => {
                self.with_host(host, |host, step| {
                    host.refuses = step.rng.chance(500) || step.faults.refuses;
                    host.crash(step);
                });
                let down = self.rng.between(self.faults.down_ns / 4, self.faults.down_ns);
                self.schedule(down, Event::Fault(Fault::Restart(host)));
                if let Some(colocated_client) = self.colocated_client() {
                    self.with_client(colocated_client, Client::start);
                }
            }
            Fault::Crash => {}
            Fault::Restart(host) => self.restart(host),
            Fault::Part => {
                let hosts = self.hosts.keys().map(|host| Node::Host(*host));
                let mut nodes: Vec<Node> = hosts.chain((0..self.faults.clients).map(Node::Client)).collect();
                nodes.extend((self.faults.snapshot_mean > 0).then_some(Node::Coordinator));
                self.net.part(&mut self.rng, &nodes);
                let heal = self.rng.around(self.faults.partition_ns);
                self.schedule(heal, Event::Fault(Fault::Heal));
            }
            Fault::Heal => self.net.heal(),
            Fault::PauseHost => {
                let until = self.now + self.rng.below(self.faults.pause_ns);
                self.paused.insert(Node::Host(host), until);
            }
            Fault::PauseClient => {
                let client = self.rng.below(self.faults.clients.into()) as u32;
                let until = self.now + self.rng.below(self.faults.pause_ns);
                self.paused.insert(Node::Client(client), until);
            }
            Fault::HandOver => {
                let to = HostId(self.rng.between(1, u64::from(self.faults.hosts)) as u32);
                self.with_host(host, |host, step| {
                    if host.up && host.id != to {
                        host.hand_over(to, step);
                    }
                });
            }
            Fault::LoseSession => {
                let client = self.rng.below(self.faults.clients.into()) as usize;
                self.registry.ended.insert(self.clients[client].session);
            }
            Fault::Maroon => {
                // Prefer a host that leads a shard.
                let mut all = self.hosts.values();
                let leader = all.find(|host| host.up && host.replicas.values().any(Replica::leads));
                let host = leader.map_or(host, |host| host.id);
                let client = Node::Client(self.rng.below(self.faults.clients.into()) as u32);
                let until = self.now + self.rng.around(self.faults.maroon_ns);
                let others: Vec<Node> = self.hosts.keys().map(|host| Node::Host(*host)).collect();
                self.net.isolate(Node::Host(host), &others);
                self.paused.insert(Node::Host(host), until);
                self.paused.insert(client, until);
                self.schedule(until + 2_000 * MS - self.now, Event::Fault(Fault::Heal));
            }
            Fault::LoseRow => self.hosts[&host].lose_row(),
        }
    }

    /// The client that dies with hosts.
    fn colocated_client(&self) -> Option<u32> {
        self.faults.lodges.then(|| self.faults.clients - 1)
    }

    /// Number of hosts that are down.
    fn down(&self) -> usize {
        self.hosts.values().filter(|host| !host.up).count()
    }

    fn restart(&mut self, host: HostId) {
        if self.hosts[&host].up {
            return;
        }
        self.with_host(host, Host::start);
        for replica in self.hosts[&host].replicas.values() {
            check::replicas::fsck(&mut self.watch, host, replica);
        }
    }

    /// Stops injecting faults, and restores all hosts and links.
    fn calm(&mut self) {
        self.net.calm = true;
        self.net.heal();
        self.paused.clear();
        for host in self.hosts.keys().copied().collect::<Vec<_>>() {
            self.restart(host);
        }
        self.clients.iter_mut().for_each(|client| client.quiet = true);
        self.with_coordinator(|coordinator, _| coordinator.quiet = true);
    }

    /// Advances time until `why_not_quiescent` returns `None`, and otherwise reports its reason as a violation.
    fn rest(&mut self, why_not_quiescent: impl Fn(&Self) -> Option<String>) {
        let end = self.now + QUIESCE_LIMIT_NS;
        while let Some(reason) = why_not_quiescent(self) {
            if self.now >= end {
                return self.watch.violated(Rule::ComesToRest, reason);
            }
            if !self.watch.violations.is_empty() {
                return;
            }
            self.until(self.now + CHECK_INTERVAL_NS);
        }
    }

    fn busy(&self) -> Option<String> {
        let client = self.clients.iter().find(|client| !client.is_idle());
        client.map(Client::waits_for).or_else(|| self.coordinator.as_ref()?.waits_for())
    }

    /// Has every client read all directories and inodes once more.
    fn read_everything(&mut self) {
        let directories: BTreeSet<_> = self.watch.names.keys().map(|(dir, _)| *dir).collect();
        let listings = directories.iter().map(|dir| Op::ReadDir { dir: *dir });
        let inodes = self.watch.attrs.keys().rev().filter(|ino| self.watch.home(**ino) == **ino);
        let attributes = inodes.take(20).chain(&directories).map(|ino| Op::GetAttr { ino: *ino });
        let ops: Vec<Op> = listings.chain(attributes).collect();
        for client in 0..self.faults.clients {
            self.with_client(client, |client, step| client.ask(ops.clone(), step));
        }
    }

    /// Runs the simulation and its final checks.
    pub fn run(mut self) -> Outcome {
        self.until(self.faults.active_ns);
        self.calm();
        self.rest(Self::busy);
        self.read_everything();
        self.rest(Self::busy);
        self.rest(|world| {
            let is_open = |ino| world.clients.iter().any(|client| client.has_open(ino));
            check::replicas::kept(&world.hosts, world.faults.shards, is_open)
        });
        let sessions: Vec<SessionId> = self.clients.iter().map(|client| client.session).collect();
        self.registry.ended.extend(sessions);
        self.rest(|world| check::replicas::why_not_quiescent(&world.hosts, world.faults.shards));
        if self.watch.violations.is_empty() {
            check::replicas::at_rest(&mut self.watch, &mut self.hosts, self.faults.shards);
        }
        self.history.doubt(&self.watch.log);
        check::namespace::check(&mut self.watch, &self.history);
        check::linear::check(&mut self.watch, &self.history);
        check::writes::check(&mut self.watch, &self.history);
        check::snapshots::check(&mut self.watch, &self.history, self.faults.shards);
        for record in &self.history.records {
            self.digest.debug(record);
        }
        Outcome {
            digest: self.digest.value(),
            operations: self.history.records.len(),
            answered: self.history.records.iter().filter(|record| record.end.is_some()).count(),
            cached: self.history.records.iter().filter(|record| record.cached).count(),
            prefetched_names: self.clients.iter().map(|client| client.prefetched_names).sum(),
            range_writes: self.history.records.iter().filter(|record| record.ranged).count(),
            reclaimed_range_writes: self.history.records.iter().filter(|write| write.ranged && write.reclaimed).count(),
            logged_reservations: self.history.logged_reservations(),
            snapshots: self.watch.snapshots.taken.len(),

            events: self.events,
            virtual_ms: self.now / MS,
            longest_ms: self.history.longest_ns(self.now, |client| Some(client) != self.colocated_client()) / MS,
            profile: format!("{:?}", self.faults),
            violations: self.watch.violations,
        }
    }
}

/// The result of a run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outcome {
    /// A digest of all events.
    pub digest: u64,
    /// Operations started.
    pub operations: usize,
    /// Operations answered.
    pub answered: usize,
    /// Operations answered from a client's cache.
    pub cached: usize,
    /// Lookups answered by a prefetched entry.
    pub prefetched_names: usize,
    /// Writes buffered under a range lease.
    pub range_writes: usize,
    /// Those of them that were uncommitted when their client registered again, and that it kept.
    pub reclaimed_range_writes: usize,
    /// Reservations that ran in a delegated directory.
    pub logged_reservations: usize,
    /// Snapshots taken.
    pub snapshots: usize,

    /// Events processed.
    pub events: u64,
    /// Virtual time that passed, in milliseconds.
    pub virtual_ms: u64,
    /// The longest operation of a surviving client, excluding lock waits, in virtual milliseconds.
    pub longest_ms: u64,
    /// A description of the seed's fault profile.
    pub profile: String,
    /// Violated invariants.
    pub violations: Vec<Violation>,
}

/// Runs the metadata simulation for a seed. With an injected bug, splits and writes are enabled only if the bug
/// concerns them, so that it shows quickly.
pub fn run(seed: u64, bug: Option<InjectedBug>) -> Outcome {
    let reach = match bug {
        None => FeatureLevel::Ranges,
        Some(InjectedBug::LateWriteBack) => FeatureLevel::Writes,
        Some(InjectedBug::EarlyMoves) => FeatureLevel::Splits,
        Some(_) => FeatureLevel::Delegation,
    };
    World::new(seed, bug, reach).run()
}

/// Runs the metadata simulation with no faults except daemons killed one at a time.
pub fn run_killed(seed: u64) -> Outcome {
    World::with_profile(seed, None, Faults::only_kills).run()
}

/// [`run`] with programs that mostly look names up, on clients that prefetch them.
pub fn run_lookups(seed: u64) -> Outcome {
    let profile = |drawn: Faults| {
        let all = drawn.with(FeatureLevel::Offers, seed);
        Faults { prefetching: true, looking: true, names: all.names.max(8), think_ns: 100 * MS, locking: 0, ..all }
    };
    World::with_profile(seed, None, profile).run()
}

/// [`run`] with programs that reserve space in files, on clients that request delegations.
pub fn run_reservations(seed: u64) -> Outcome {
    let profile = |drawn: Faults| {
        let all = drawn.with(FeatureLevel::Offers, seed);
        Faults { reserving: 100, delegating: u64::MAX, think_ns: 100 * MS, locking: 0, ..all }
    };
    World::with_profile(seed, None, profile).run()
}

/// [`run`] with clients that mostly write one file, while its leader keeps changing.
pub fn run_shared_file(seed: u64, bug: Option<InjectedBug>) -> Outcome {
    let profile = |drawn: Faults| {
        let all = drawn.with(FeatureLevel::Ranges, seed).with_shared_file();
        Faults { hosts: 3, handover_mean: 1_500 * MS, active_ns: 15_000 * MS, ..all }
    };
    World::with_profile(seed, bug, profile).run()
}

/// [`run`] with snapshots, which are taken, given up and deleted under the same faults.
pub fn run_snapshots(seed: u64, bug: Option<InjectedBug>) -> Outcome {
    World::with_profile(seed, bug, |drawn| drawn.with(FeatureLevel::Ranges, seed).with_snapshots(seed)).run()
}

/// [`run`] without lease offers, so that older regression seeds replay unchanged.
pub fn run_unoffered(seed: u64) -> Outcome {
    World::new(seed, None, FeatureLevel::Writes).run()
}

/// [`run`] without file writes, so that older regression seeds replay unchanged.
pub fn run_unwritten(seed: u64) -> Outcome {
    World::new(seed, None, FeatureLevel::Splits).run()
}

/// [`run`] without directory splits, so that older regression seeds replay unchanged.
pub fn run_unsplit(seed: u64) -> Outcome {
    World::new(seed, None, FeatureLevel::Delegation).run()
}

/// [`run`] with only undelegated namespace operations, so that older regression seeds replay unchanged.
pub fn run_names(seed: u64) -> Outcome {
    World::new(seed, None, FeatureLevel::Names).run()
}

/// [`run_names`] with wall clocks that are up to an hour wrong, so that a shard's time steps with every leader change.
pub fn run_wrong_clocks(seed: u64) -> Outcome {
    let profile = |drawn: Faults| Faults {
        hosts: drawn.hosts.max(3),
        wall_ms: 3_600_000,
        handover_mean: 3_000 * MS,
        session_loss_mean: 6_000 * MS,
        ..drawn
    };
    World::with_profile(seed, None, profile).run()
}
