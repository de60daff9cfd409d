//! Replicated metadata shards, as in production: Raft groups ([`crate::host`]) on the hosts that have the drives.
//!
//! Replicas crash, stall and are partitioned with their hosts, and lose unflushed writes. Their timers are tasks of the
//! host, and their messages use this simulation's network.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use forebay_cluster::Cluster;
use forebay_env::{Durability, Kv};
use forebay_meta::{Input, OpenTable};
use forebay_types::{HostId, SessionId, ShardId, Timestamp};
use forebay_wire::cluster::{ReplicaStatus, UnwantedReplica};
use forebay_wire::map::ClusterMap;
use forebay_wire::meta::MetaReply;
use futures::channel::oneshot::{self, Sender};

use super::metadata::{AnyShard, Metadata, not_served};
use super::profile::FaultProfile;
use super::shards::MapPlacement;
use super::tasks::TaskGroup;
use super::world::{MS, World};
use crate::check::{self, Watch};
use crate::clock::Clock;
use crate::disk::Disk;
use crate::event::{Emit, Step};
use crate::faults::{Faults, InjectedBug};
use crate::history::History;
use crate::host::{Host, Map};
use crate::net::{Body, Node, Packet};
use crate::registry::Registry;
use crate::rng::Rng;

/// The factor by which a slow host's metadata store is slower.
const SLOW_FACTOR: u64 = 40;
/// Interval at which leadership transfers are drawn.
const CHECK_INTERVAL_NS: u64 = 100 * MS;

/// The state that a metadata step can change.
struct State {
    hosts: BTreeMap<HostId, Host>,
    watch: Watch,
    history: History,
    registry: Registry,
    sessions: u64,
}

/// The metadata replicas of all hosts.
pub(super) struct Replicas {
    state: RefCell<State>,
    /// Local callers that await a reply, by host and call number.
    waiting: RefCell<BTreeMap<(HostId, u64), Sender<Body>>>,
    faults: Faults,
    clocks: RefCell<Rng>,
    lies: bool,
    turn: Cell<usize>,
}

fn map_of(map: &ClusterMap) -> Map {
    Map { shards: map.shards.iter().map(|shard| shard.replicas.clone()).collect() }
}

impl Replicas {
    /// The replicas of a new cluster, whose hosts do not run yet.
    pub fn new(map: &ClusterMap, profile: &FaultProfile, seed: u64, bug: Option<InjectedBug>) -> Self {
        let mut rng = Rng::new(seed.rotate_left(48));
        let faults = Faults { flush_ns: profile.flush_ns, ..Faults::drawn(&mut rng) };
        let state = State {
            hosts: BTreeMap::new(),
            watch: Watch::with_applied_changes(),
            history: History::default(),
            registry: Registry::default(),
            sessions: 0,
        };
        let replicas = Self {
            state: RefCell::new(state),
            waiting: RefCell::default(),
            faults,
            clocks: RefCell::new(rng),
            lies: bug == Some(InjectedBug::LyingDisks),
            turn: Cell::new(0),
        };
        for host in map.hosts.iter().map(|host| host.id) {
            let mut metadata = Host::of_new_cluster(host, Disk::new(replicas.lies), replicas.clock(), map_of(map));
            if profile.sluggish == host.0 {
                metadata.sluggish = SLOW_FACTOR;
            }
            if map.shards[0].replicas.contains(&host) {
                let batch = AnyShard::first_cluster_state(Cluster::first_batch(map));
                metadata.kv.write(batch, Durability::Flushed).expect("store failed");
            }
            replicas.state.borrow_mut().hosts.insert(host, metadata);
        }
        replicas
    }

    fn clock(&self) -> Clock {
        Clock::drawn(&mut self.clocks.borrow_mut(), self.faults.drift_ppm, self.faults.wall_ms)
    }

    /// Returns the most recently elected of the hosts that consider themselves a shard's leader.
    pub fn leader(&self, shard: ShardId) -> Option<HostId> {
        let state = self.state.borrow();
        let leading = state.hosts.values().filter_map(|host| Some((host.replicas.get(&shard)?.lead.ready?, host.id)));
        leading.max().map(|(_, host)| host)
    }

    pub fn leads(&self, host: HostId, shard: ShardId) -> Option<u64> {
        self.state.borrow().hosts.get(&host)?.replicas.get(&shard)?.lead.ready
    }

    pub fn read_led<T>(&self, host: HostId, shard: ShardId, now: u64, read: impl FnOnce(&AnyShard) -> T) -> Option<T> {
        let mut state = self.state.borrow_mut();
        let replica = state.hosts.get_mut(&host)?.certain(shard, now)?;
        Some(read(&replica.shard))
    }

    pub fn read_applied<T>(&self, host: HostId, shard: ShardId, read: impl FnOnce(&AnyShard) -> T) -> Option<T> {
        let state = self.state.borrow();
        Some(read(&state.hosts.get(&host)?.replicas.get(&shard)?.shard))
    }

    pub fn look<T>(
        &self,
        shard: ShardId,
        now: u64,
        look: impl FnOnce(Option<HostId>, &mut AnyShard, &mut OpenTable) -> T,
    ) -> Option<T> {
        let mut state = self.state.borrow_mut();
        let mut hosts = state.hosts.values_mut();
        let (leader, replica) = hosts.find_map(|host| Some((host.id, host.certain(shard, now)?)))?;
        Some(look(Some(leader), &mut replica.shard, &mut replica.opens))
    }

    /// Returns the recent flush latency of a host's metadata store, in microseconds.
    pub fn flush_us(&self, host: HostId, second: u64) -> u32 {
        self.state.borrow().hosts.get(&host).map_or(0, |host| host.pulse.flush_us(second))
    }

    pub fn status(&self, host: HostId) -> Vec<ReplicaStatus> {
        let state = self.state.borrow();
        let status = |replica: &crate::host::Replica| {
            let raft_status = replica.group.raft_status();
            ReplicaStatus {
                shard: replica.id,
                leads: replica.lead.ready.is_some(),
                term: raft_status.term,
                applied: replica.shard.applied().index,
                last: raft_status.last,
                voters: raft_status.members.voters,
                learners: raft_status.members.learners,
            }
        };
        state.hosts.get(&host).map_or(Vec::new(), |host| host.replicas.values().map(status).collect())
    }

    pub fn wall(&self, host: HostId, now: u64) -> Timestamp {
        self.state.borrow().hosts[&host].clock.wall(now)
    }

    /// Returns why the replicas are not yet quiescent.
    pub fn why_not_quiescent(&self, map: &ClusterMap) -> Option<String> {
        let state = self.state.borrow();
        for shard in &map.shards {
            let members = |host: &HostId| Some(state.hosts[host].replicas.get(&shard.id)?.group.raft_status().members);
            let is_settled = |host: &HostId| {
                members(host).is_some_and(|members| {
                    members.learners.is_empty()
                        && members.voters.len() == shard.replicas.len()
                        && members.voters.iter().all(|voter| shard.replicas.contains(voter))
                })
            };
            if !shard.replicas.iter().all(is_settled) {
                return Some(format!("replicas of {} are still moving to {:?}", shard.id, shard.replicas));
            }
            let is_stray = |host: &&Host| host.replicas.contains_key(&shard.id) && !shard.replicas.contains(&host.id);
            if let Some(host) = state.hosts.values().find(is_stray) {
                return Some(format!("{} has a replica of {} that is not wanted", host.id, shard.id));
            }
        }
        check::replicas::why_not_quiescent(&state.hosts, map.shards.len() as u16)
    }
}

impl World {
    /// Returns the replicas, or `None` if shards are unreplicated.
    pub fn replicas(&self) -> Option<&Replicas> {
        match &self.metadata {
            Metadata::OneCopy(_) => None,
            Metadata::Replicated(replicas) => Some(replicas),
        }
    }

    /// Runs one step of a host's metadata and dispatches its effects.
    fn step(self: &Rc<Self>, id: HostId, act: impl FnOnce(&mut Host, &mut Step<'_>)) {
        let Some(replicas) = self.replicas() else { return };
        let (map, mut emits, mut learned) = (self.map_of(id), Vec::new(), None);
        {
            let State { hosts, watch, history, registry, sessions } = &mut *replicas.state.borrow_mut();
            let Some(host) = hosts.get_mut(&id) else { return };
            watch.now = self.tasks.now();
            let mut step = Step {
                now: self.tasks.now(),
                rng: &mut self.rng.borrow_mut(),
                watch,
                history,
                faults: &replicas.faults,
                bug: self.bug,
                placement: &MapPlacement { map: &map, turn: &replicas.turn },
                ended: &registry.ended,
                emits: &mut emits,
                sessions,
            };
            let before = host.kv.changes();
            act(host, &mut step);
            if host.kv.changes() != before {
                self.at_boundary(None);
            }
            if std::mem::take(&mut host.map_changed) {
                let state = host.replicas.get(&ShardId(0)).map(|replica| replica.shard.cluster_state());
                learned = state.and_then(|state| Cluster::load_map(&state).expect("store failed"));
            }
        }
        self.drain_replica_events();
        emits.into_iter().for_each(|emit| self.emit(id, emit));
        if let (Some(map), Some(host)) = (learned, self.host(id)) {
            host.learn(Rc::new(map));
        }
    }

    /// Passes the replica checkers' events and violations to the oracle.
    fn drain_replica_events(&self) {
        let Some(replicas) = self.replicas() else { return };
        let (news, violations) = {
            let watch = &mut replicas.state.borrow_mut().watch;
            (watch.news.as_mut().map(std::mem::take), std::mem::take(&mut watch.violations))
        };
        news.into_iter().flatten().for_each(|news| self.hear(news));
        self.oracle.borrow_mut().violations.extend(violations);
    }

    /// Checks that quiescent replicas are equal and that every inode is reachable.
    pub fn check_replicas(&self) {
        let Some(replicas) = self.replicas() else { return };
        {
            let State { hosts, watch, .. } = &mut *replicas.state.borrow_mut();
            check::replicas::at_rest(watch, hosts, self.profile.shards);
        }
        self.drain_replica_events();
    }

    fn emit(self: &Rc<Self>, id: HostId, emit: Emit) {
        match emit {
            Emit::After { nanos, timer, .. } => {
                let (Some(host), world) = (self.host(id), self.clone()) else { return };
                self.tasks.spawn(host.life, async move {
                    world.tasks.sleep(nanos).await;
                    world.step(id, |host, step| host.wake(timer, step));
                });
            }
            Emit::Send(packet) => {
                let Some(packet) = self.answer_here(id, *packet) else { return };
                let doubles = self.replicas().map_or(0, |replicas| replicas.faults.duplicates);
                if packet.body.may_double() && !self.calm.get() && self.rng.borrow_mut().chance(doubles) {
                    self.tasks.spawn(TaskGroup::WORLD, self.clone().deliver(packet.clone()));
                }
                self.tasks.spawn(TaskGroup::WORLD, self.clone().deliver(packet));
            }
        }
    }

    /// Delivers a reply to a local caller, or returns the packet if it is for another node.
    fn answer_here(&self, id: HostId, packet: Packet) -> Option<Packet> {
        let call = match &packet.body {
            Body::Answer { id, .. } | Body::LeaseAnswer { id, .. } => *id,
            _ => return Some(packet),
        };
        let waits = self.replicas()?.waiting.borrow_mut().remove(&(id, call));
        match waits {
            // The caller may have stopped waiting.
            Some(tell) => drop(tell.send(packet.body)),
            None => return Some(packet),
        }
        None
    }

    async fn deliver(self: Rc<Self>, Packet { from, to, body }: Packet) {
        let arrives = self.travel(from, to).await;
        match to {
            Node::Host(id) => match self.host(id).filter(|_| arrives) {
                Some(host) => {
                    let world = self.clone();
                    let arrive = async move { world.step(id, |host, step| host.receive(from, body, step)) };
                    self.tasks.spawn(host.life, arrive);
                }
                None => self.lose(body).await,
            },
            Node::Registry if arrives => {
                let Some(replicas) = self.replicas() else { return };
                let answer = replicas.state.borrow_mut().registry.receive(body, self.tasks.now());
                if let Some(body) = answer {
                    self.tasks.spawn(TaskGroup::WORLD, self.clone().deliver(Packet { from: to, to: from, body }));
                }
            }
            Node::Registry | Node::Coordinator | Node::Client(_) => {}
        }
    }

    /// Tells the sender of a lost Raft message about the loss, after a delay.
    async fn lose(self: &Rc<Self>, body: Body) {
        let Body::Raft(message) = body else { return };
        let after = self.rng.borrow_mut().between(MS, 1_000 * MS);
        self.tasks.sleep(after).await;
        let (Some(host), world) = (self.host(message.from), self.clone()) else { return };
        self.tasks.spawn(host.life, async move {
            world.step(message.from, |host, step| host.unreachable(message.shard, message.to, step));
        });
    }

    /// Runs a metadata step that produces a reply. Returns `None` if the host crashes first.
    async fn answered(self: &Rc<Self>, id: HostId, ask: impl FnOnce(&mut Host, u64, &mut Step<'_>)) -> Option<Body> {
        let (call, (tell, hear)) = (self.next_number(), oneshot::channel());
        self.replicas()?.waiting.borrow_mut().insert((id, call), tell);
        self.step(id, |host, step| ask(host, call, step));
        hear.await.ok()
    }

    /// Calls a host's metadata over the network. `body` builds the call from its number, and `note` inspects the reply
    /// on that host.
    pub async fn call_replicas<T: 'static>(
        self: &Rc<Self>,
        from: Node,
        to: HostId,
        wait_limit_ns: u64,
        body: impl FnOnce(u64) -> Body + 'static,
        note: impl FnOnce(&Self, &Body) -> T + 'static,
    ) -> Option<(Body, T)> {
        let ask = |host: Rc<super::host::Host>| async move {
            let receive = |metadata: &mut Host, call, step: &mut Step<'_>| metadata.receive(from, body(call), step);
            let answer = host.world.answered(host.id, receive).await?;
            let noted = note(&host.world, &answer);
            Some((answer, noted))
        };
        self.call(from, to, wait_limit_ns, ask).await?
    }

    /// [`Self::submit`] for replicated shards; replies once the entry is committed and applied.
    pub(super) async fn submit_to_log(self: &Rc<Self>, host: HostId, shard: ShardId, input: Input) -> MetaReply {
        match self.answered(host, |metadata, call, step| metadata.submit(call, shard, input, step)).await {
            Some(Body::Answer { answer, .. }) => answer.reply,
            _ => not_served(shard),
        }
    }

    // Starts a host's replicas when the host starts.

    pub(super) fn start_replicas(self: &Rc<Self>, id: HostId) {
        let map = self.map_of(id);
        self.send_map_to_replicas(id, &map);
        self.step(id, Host::start);
    }

    pub(super) fn crash_replicas(self: &Rc<Self>, id: HostId) {
        let Some(replicas) = self.replicas() else { return };
        self.step(id, Host::crash);
        replicas.waiting.borrow_mut().retain(|(host, _), _| *host != id);
    }

    /// Passes a new cluster map to a host's replicas.
    pub(super) fn send_map_to_replicas(&self, id: HostId, map: &ClusterMap) {
        let Some(replicas) = self.replicas() else { return };
        if let Some(host) = replicas.state.borrow_mut().hosts.get_mut(&id) {
            host.map = map_of(map);
        }
    }

    /// Adds a new host without replicas.
    pub(super) fn add_replicas(&self, id: HostId, map: &ClusterMap) {
        let Some(replicas) = self.replicas() else { return };
        let host = Host::new(id, Disk::new(replicas.lies), replicas.clock(), map_of(map));
        replicas.state.borrow_mut().hosts.insert(id, host);
    }

    /// Drops the replicas that the cluster group reports as removed from their groups.
    pub(super) fn drop_replicas(self: &Rc<Self>, id: HostId, unwanted: Vec<UnwantedReplica>) {
        unwanted.into_iter().for_each(|replica| self.step(id, |host, step| host.unwanted(replica, step)));
    }

    /// Renews a session.
    pub fn renew(&self, session: SessionId) {
        if let Some(replicas) = self.replicas() {
            replicas.state.borrow_mut().registry.receive(Body::Renew(session), self.tasks.now());
        }
    }

    /// Marks a session as ended; hosts learn of it from heartbeat replies.
    pub fn note_ended(&self, session: SessionId) {
        if let Some(replicas) = self.replicas() {
            replicas.state.borrow_mut().registry.ended.insert(session);
        }
    }

    /// Triggers occasional leadership transfers.
    pub async fn hand_over(self: Rc<Self>) {
        loop {
            self.tasks.sleep(CHECK_INTERVAL_NS).await;
            if self.happens(self.profile.handover_mean, CHECK_INTERVAL_NS) {
                let hosts = self.hosts();
                let [from, to] = {
                    let mut rng = self.rng.borrow_mut();
                    [*rng.pick(&hosts), *rng.pick(&hosts)]
                };
                if from != to && self.host(from).is_some() {
                    self.step(from, |host, step| host.hand_over(to, step));
                }
            }
        }
    }
}
