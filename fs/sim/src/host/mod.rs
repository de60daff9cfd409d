//! A storage host's real metadata cores, driven as in `server`'s `metadata/driver.rs` but without threads.
//!
//! The driver receives, persists all replicas with one flush, sends, applies and replies. During the flush the next
//! batch accumulates, and [`calls`] are served from applied state.

mod calls;
mod follow_up;
mod locks;
mod members;
mod outbox;
mod polls;
mod replica;
mod split;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use forebay_consensus::{FIRST, Group, MIN_TICK_NS, Outcome, encode_members};
use forebay_env::{Batch, Durability, Kv};
use forebay_meta::{Input, OpenTable, Placement, RaftSnapshotReceiver, ReceiptKey, Shard};
use forebay_types::{FsId, Geometry, HostId, LifetimeClass, PgId, SessionId, ShardId};
use forebay_wire::meta::{MetaError, MetaReply};
use forebay_wire::raft::{Members, RaftBody, RaftMessage};

use crate::clock::Clock;
use crate::disk::Store;
use crate::event::{Step, Timer};
use crate::net::{Body, Node, Rows};
use calls::Call;
use locks::LockWait;
use outbox::Outbox;
pub(crate) use outbox::next_replica;
use polls::Poll;
pub(crate) use replica::Replica;
use replica::Waiter;

/// The filesystem of the simulation.
pub(crate) const FS: FsId = FsId(1);
/// The tick interval of all groups.
pub(crate) const TICK_NS: u64 = 50_000_000;
const CONFIRM_TICKS: u32 = 2;
const BALANCE_TICKS: u32 = 20;
const LEAD_TICKS: u32 = 100;
/// Ticks between checks for expired leases.
const LAPSE_TICKS: u32 = 5;
/// A new leader's grace period for orphans, and the interval between later sweeps.
const REGISTRATION_GRACE_NS: u64 = 45_000_000_000;
const SWEEP_NS: u64 = 600_000_000_000;
const HEARTBEAT_NS: u64 = 500_000_000;
const FETCH_NS: u64 = 10_000_000_000;

/// A placement without drives, for the metadata simulation.
pub(crate) struct NoDrives;

impl Placement for NoDrives {
    fn pick(&self, _: u32, _: LifetimeClass) -> Result<Vec<(PgId, Geometry)>, MetaError> {
        Err(MetaError::NoPlacement)
    }
}

/// The key that signs all drive receipts.
pub(crate) fn receipt_key() -> ReceiptKey {
    ReceiptKey::derive(b"simulated")
}

/// The cluster map: each shard's hosts, with the preferred leader first.
#[derive(Clone, Debug)]
pub(crate) struct Map {
    pub shards: Vec<Vec<HostId>>,
}

impl Map {
    pub fn replicas(&self, shard: ShardId) -> &[HostId] {
        &self.shards[usize::from(shard.0)]
    }
}

enum Work {
    /// An input for a shard. If a term is given, the input's claims were made in it, and it is valid only then.
    Input(ShardId, Option<u64>, Input, Waiter),
    Raft(RaftMessage),
    Tick,
    Unreachable(ShardId, HostId),
    Fetched(ShardId, HostId, Option<Rows>),
}

/// One simulated host's metadata.
pub(crate) struct Host {
    pub id: HostId,
    pub kv: Store,
    pub clock: Clock,
    pub map: Map,
    /// Counts restarts, so that timers from an earlier run are ignored.
    pub life: u32,
    pub up: bool,
    /// Whether calls are refused at once while the host is down.
    pub refuses: bool,
    pub replicas: BTreeMap<ShardId, Replica>,
    inbox: VecDeque<Work>,
    flushing: Option<Vec<(ShardId, Outcome)>>,
    calls: BTreeMap<u64, Call>,
    last_call: u64,
    polls: Vec<Poll>,
    locks: Vec<LockWait>,
    outbox: Outbox,
    sessions: BTreeSet<SessionId>,
    ending: BTreeSet<SessionId>,
    ticks: u32,
    last_tick_ns: u64,
}

impl Host {
    /// A host with its part of a new cluster in its store; not running yet.
    pub fn of_new_cluster(id: HostId, kv: Store, clock: Clock, map: Map) -> Self {
        let mut batch = Batch::default();
        for (n, replicas) in map.shards.iter().enumerate().filter(|(_, replicas)| replicas.contains(&id)) {
            let (shard, members) = (ShardId(n as u16), Members { voters: replicas.clone(), learners: Vec::new() });
            batch.writes.extend(Group::<Store>::first_batch(shard).writes);
            batch.writes.extend(Shard::<Store>::first_batch(shard, FIRST, encode_members(&members)).writes);
        }
        kv.write(batch, Durability::Flushed).expect("store failed");
        kv.flush().expect("store failed");
        Self::new(id, kv, clock, map)
    }

    /// A host with nothing in its store; not running yet.
    pub fn new(id: HostId, kv: Store, clock: Clock, map: Map) -> Self {
        Self {
            id,
            kv,
            clock,
            map,
            life: 0,
            up: false,
            refuses: true,
            replicas: BTreeMap::new(),
            inbox: VecDeque::new(),
            flushing: None,
            calls: BTreeMap::new(),
            last_call: 0,
            polls: Vec::new(),
            locks: Vec::new(),
            outbox: Outbox::default(),
            sessions: BTreeSet::new(),
            ending: BTreeSet::new(),
            ticks: 0,
            last_tick_ns: 0,
        }
    }

    /// Starts the host from the contents of its store.
    pub fn start(&mut self, step: &mut Step<'_>) {
        self.up = true;
        self.open_all(step.faults);
        let (tick, heartbeat) = (step.rng.below(TICK_NS), step.rng.below(HEARTBEAT_NS));
        self.after(step, tick, Timer::Tick);
        self.after(step, heartbeat, Timer::Heartbeat);
    }

    /// Simulates a power failure, keeping only what the store preserves.
    pub fn crash(&mut self, step: &mut Step<'_>) {
        if step.faults.refuses {
            self.hang_up(step);
        }
        self.kv.crash(step.rng);
        self.life += 1;
        self.up = false;
        self.replicas.clear();
        self.inbox.clear();
        self.flushing = None;
        self.calls.clear();
        self.polls.clear();
        self.locks.clear();
        self.outbox = Outbox::default();
        self.sessions.clear();
        self.ending.clear();
        self.last_tick_ns = 0;
    }

    /// Closes connections as a killed daemon does, so that waiting callers fail at once.
    fn hang_up(&self, step: &mut Step<'_>) {
        let calls = self.calls.values().filter_map(Call::caller);
        for (to, id) in calls.chain(self.polls.iter().map(Poll::caller)).chain(self.locks.iter().map(LockWait::caller))
        {
            step.send(self.node(), to, Body::Refused { id });
        }
    }

    /// Deletes a row of shard state, as an injected bug.
    pub fn lose_row(&self) {
        let rows = self.kv.scan(b"m", b"o", usize::MAX).expect("store failed");
        if let Some((key, _)) = rows.into_iter().rev().find(|(key, _)| matches!(key.get(3), Some(b'D' | b'K'))) {
            let mut batch = Batch::default();
            batch.delete(key);
            self.kv.write(batch, Durability::Flushed).expect("store failed");
        }
    }

    fn node(&self) -> Node {
        Node::Host(self.id)
    }

    fn after(&self, step: &mut Step<'_>, nanos: u64, timer: Timer) {
        step.after(self.clock.in_world(nanos), self.node(), self.life, timer);
    }

    /// Returns a shard's replica if its leadership is confirmed at the given simulation time.
    pub fn certain(&mut self, shard: ShardId, world_ns: u64) -> Option<&mut Replica> {
        let now = self.clock.nanos(world_ns);
        let replica = self.replicas.get_mut(&shard).filter(|_| self.up)?;
        let permit = replica.lead.begin(now).ok()?;
        replica.lead.allows(permit, now).then_some(replica)
    }

    fn now(&self, step: &Step<'_>) -> u64 {
        self.clock.nanos(step.now)
    }

    /// A message has arrived.
    pub fn receive(&mut self, from: Node, body: Body, step: &mut Step<'_>) {
        match body {
            Body::Raft(message) => self.inbox.push_back(Work::Raft(message)),
            Body::FetchState(shard) => {
                let rows = self.replicas.get(&shard).map(export);
                step.send(self.node(), from, Body::State(shard, rows));
            }
            Body::State(shard, rows) => {
                if let Node::Host(host) = from {
                    self.inbox.push_back(Work::Fetched(shard, host, rows));
                }
            }
            Body::Call { id, request, timeout_ns } => self.call(from, id, request, timeout_ns, step),
            Body::Answer { id, answer } => self.step_answered(id, Some(answer.reply), step),
            Body::Refused { id } => self.step_answered(id, None, step),
            Body::Lease { id, request, timeout_ns } => self.lease(from, id, request, timeout_ns, step),
            Body::Ended(sessions) => sessions.into_iter().for_each(|session| self.end_session(session)),
            Body::Lock { id, request, timeout_ns } => self.lock(from, id, request, timeout_ns, step),
            Body::LeaseAnswer { .. } | Body::LockAnswer { .. } | Body::Heartbeat(_) | Body::Renew(_) => {}
        }
        self.pump(step);
    }

    /// Handles a timer.
    pub fn wake(&mut self, timer: Timer, step: &mut Step<'_>) {
        match timer {
            Timer::Tick => {
                self.inbox.push_back(Work::Tick);
                // Ticks are late now and then.
                let late = if step.rng.chance(50) { step.rng.below(TICK_NS) } else { step.rng.below(2_000_000) };
                self.after(step, TICK_NS - 1_000_000 + late, Timer::Tick);
            }
            Timer::Flushed => {
                self.kv.flush().expect("store failed");
                let under_way = self.flushing.take().unwrap_or_default();
                self.settle(under_way, step);
            }
            Timer::Heartbeat => {
                let sessions = self.sessions.iter().copied().collect();
                step.send(self.node(), Node::Registry, Body::Heartbeat(sessions));
                self.after(step, HEARTBEAT_NS, Timer::Heartbeat);
            }
            // If the snapshot has arrived meanwhile, this has no effect.
            Timer::FetchLate(shard, from) => self.inbox.push_back(Work::Fetched(shard, from, None)),
            Timer::SettleIn(shard, term) => self.settle_in(shard, term, step),
            Timer::Step(token) => self.step_late(token, step),
            // Calls and polls check their own deadlines.
            _ => {}
        }
        self.pump(step);
    }

    /// Messages to a host were lost.
    pub fn unreachable(&mut self, shard: ShardId, host: HostId, step: &mut Step<'_>) {
        self.inbox.push_back(Work::Unreachable(shard, host));
        self.pump(step);
    }

    /// Runs the driver until it has to wait.
    fn pump(&mut self, step: &mut Step<'_>) {
        loop {
            while self.flushing.is_none() {
                while let Some(work) = self.inbox.pop_front() {
                    self.take(work, step);
                }
                if !self.turn(step) {
                    break;
                }
            }
            self.hand_out_answers();
            if !self.poll_calls(step) && (self.flushing.is_some() || self.inbox.is_empty()) {
                break;
            }
        }
        self.poll_locks(step);
        self.poll_polls(step);
    }

    fn take(&mut self, work: Work, step: &mut Step<'_>) {
        match work {
            Work::Input(shard, term, input, waiter) => match self.replicas.get_mut(&shard) {
                Some(replica) => replica.propose(
                    (self.clock.wall(step.now), self.clock.nanos(step.now), step.placement),
                    term,
                    input,
                    waiter,
                ),
                None => self.answer_call(waiter, not_served(shard, None)),
            },
            Work::Raft(message) => {
                let (shard, from) = (message.shard, message.from);
                self.open(shard, false, step.faults);
                let Some(replica) = self.replicas.get_mut(&shard) else { return };
                if replica.group.step(message) && !replica.fetching {
                    replica.fetching = true;
                    step.send(self.node(), Node::Host(from), Body::FetchState(shard));
                    self.after(step, FETCH_NS, Timer::FetchLate(shard, from));
                }
            }
            Work::Tick => self.tick(step),
            Work::Unreachable(shard, host) => {
                if let Some(replica) = self.replicas.get_mut(&shard) {
                    replica.group.unreachable(host);
                }
            }
            Work::Fetched(shard, from, rows) => self.fetched(shard, from, rows, step),
        }
    }

    fn fetched(&mut self, shard: ShardId, from: HostId, rows: Option<Rows>, step: &mut Step<'_>) {
        let Some(replica) = self.replicas.get_mut(&shard).filter(|replica| replica.fetching) else { return };
        replica.fetching = false;
        let term = replica.group.raft_status().term;
        let Some(rows) = rows else {
            let message = RaftMessage { shard, from: self.id, to: from, term, body: RaftBody::StateFailed };
            return step.send(self.node(), Node::Host(from), Body::Raft(message));
        };
        let staging = RaftSnapshotReceiver::begin(&*self.kv, shard).expect("store failed");
        for page in rows.chunks(64) {
            staging.receive(&*self.kv, page.iter().cloned()).expect("store failed");
        }
        replica.fetched(from, staging);
    }

    fn tick(&mut self, step: &mut Step<'_>) {
        let now = self.now(step);
        // Missed ticks are not made up, because time that seems to pass too fast would break the leader lease.
        if now.saturating_sub(self.last_tick_ns) < MIN_TICK_NS {
            return;
        }
        self.last_tick_ns = now;
        self.ticks = self.ticks.wrapping_add(1);
        for replica in self.replicas.values_mut() {
            replica.group.tick(&mut |sides| step.rng.below(sides.into()) as u32);
            if self.ticks.is_multiple_of(CONFIRM_TICKS) {
                replica.group.confirm(now);
            }
            if self.ticks.is_multiple_of(LAPSE_TICKS) && replica.lead.ready.is_some() {
                replica.leader_leases.table.expire(now);
                replica.leader_leases.drop_settled(now);
            }
        }
        if self.ticks.is_multiple_of(LAPSE_TICKS) {
            self.expire_locks(step);
        }
        if self.ticks.is_multiple_of(BALANCE_TICKS) {
            self.balance(now, step.faults);
        }
    }

    /// Transfers leadership of its shards to a host, as a slow leader does.
    pub fn hand_over(&mut self, to: HostId, step: &mut Step<'_>) {
        for replica in self.replicas.values_mut() {
            if replica.leads() && replica.group.caught_up(to) {
                replica.hand_over(to);
            }
        }
        self.pump(step);
    }

    /// Runs one iteration of persist, send and apply. Returns whether there was any work.
    fn turn(&mut self, step: &mut Step<'_>) -> bool {
        let (mut batch, mut flush, mut under_way) = (Batch::default(), false, Vec::new());
        for (id, replica) in &mut self.replicas {
            replica.truncate(&mut batch);
            if replica.group.has_ready() {
                let mut out = Outcome::default();
                flush |= replica.collect(&mut batch, &mut out);
                send(&mut out, step);
                under_way.push((*id, out));
            }
        }
        if under_way.is_empty() && batch.is_empty() {
            return false;
        }
        self.kv.write(batch, Durability::Buffered).expect("store failed");
        if flush {
            let faults = step.faults;
            let usual = step.rng.between(faults.flush_ns.0, faults.flush_ns.1);
            let stall = if step.rng.chance(faults.stalls) { step.rng.below(faults.stall_ns) } else { 0 };
            let takes = usual + stall;
            self.after(step, takes, Timer::Flushed);
            self.flushing = Some(under_way);
        } else {
            self.settle(under_way, step);
        }
        true
    }

    fn settle(&mut self, under_way: Vec<(ShardId, Outcome)>, step: &mut Step<'_>) {
        let now = self.now(step);
        for (id, mut out) in under_way {
            let Some(replica) = self.replicas.get_mut(&id) else { continue };
            let todo = replica.settle(&mut out, now, step);
            send(&mut out, step);
            self.run_follow_up(id, todo, step);
        }
    }

    fn hand_out_answers(&mut self) {
        for replica in self.replicas.values_mut() {
            for (id, reply) in std::mem::take(&mut replica.answers) {
                if let Some(call) = self.calls.get_mut(&id) {
                    call.replied = Some(reply);
                }
            }
        }
    }

    fn answer_call(&mut self, waiter: Waiter, reply: MetaReply) {
        if let Some(call) = waiter.and_then(|id| self.calls.get_mut(&id)) {
            call.replied = Some(reply);
        }
    }
}

fn send(out: &mut Outcome, step: &mut Step<'_>) {
    for message in std::mem::take(&mut out.messages) {
        step.send(Node::Host(message.from), Node::Host(message.to), Body::Raft(message));
    }
}

fn export(replica: &Replica) -> Rows {
    let mut rows = Rows::new();
    let visited = replica.shard.export().visit(&mut |key, value| {
        rows.push((key.to_vec(), value.to_vec()));
        true
    });
    visited.expect("store failed");
    rows
}

/// Every row of a replica's state.
pub(crate) fn rows(replica: &Replica) -> Rows {
    export(replica)
}

fn not_served(shard: ShardId, leader: Option<HostId>) -> MetaReply {
    MetaReply::Error(MetaError::NotServed { shard, epoch: forebay_types::Epoch(0), leader })
}

/// An empty open-file table, for inspecting a shard.
pub(crate) fn nothing_open() -> OpenTable {
    OpenTable::new()
}
