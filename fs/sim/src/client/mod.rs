//! A model of the client: a session, its programs, and the real lease cache.
//!
//! The surrounding code models `client`'s `shard.rs` ([`asks`]), `log.rs` ([`tasks`] and [`log`]), `leases.rs`
//! ([`leases`]), `opens.rs` ([`opens`]), `write.rs` ([`writes`]), `parts.rs` ([`split`]), `list_prefetch.rs`
//! ([`listings`]) and `name_prefetch.rs` ([`names`]).

mod answers;
mod asks;
mod leases;
mod listings;
mod locks;
mod log;
mod names;
mod opens;
mod programs;
mod split;
mod tasks;
mod writes;

use std::collections::{BTreeMap, BTreeSet};

use forebay_cache::{
    DelegationCache, HeldLocks, LeaseCache, ListPrefetcher, LockNumbers, NamePrefetcher, OpenPrefetcher, Opens,
    PartitionMap, Ticket,
};
use forebay_types::{HostId, InodeId, LeaseMode, OpId, SessionId, ShardId};
use forebay_wire::lease::LeaseReply;
use forebay_wire::meta::MetaCall;

use crate::clock::Clock;
use crate::event::{Step, Timer};
use crate::host::{Map, next_replica};
use crate::net::{Body, Node};
use crate::workload::Workload;
use asks::Ask;
use leases::{Give, LeasePoll, RegistrationAttempt};
use locks::LockOperation;
use log::Round;
use programs::Program;
use tasks::Task;
use writes::Writes;

/// Timeout of one attempt at a shard call.
const SHARD_TIMEOUT_NS: u64 = 1_500_000_000;
const RETRY_FIRST_NS: u64 = 10_000_000;
const RETRY_LONGEST_NS: u64 = 250_000_000;
/// Deadline of an operation.
const TIMEOUT_NS: u64 = 60_000_000_000;
/// Slightly less than the time after which a new leader treats unreported files as closed.
const REGISTRATION_GRACE_NS: u64 = 44_000_000_000;
const RENEW_NS: u64 = 10_000_000_000;

/// A requester, which has at most one shard call in progress.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Requester {
    Program(usize),
    /// A background task of the client.
    Job(u64),
    /// The operation log for one shard.
    Batch(ShardId),
    /// A lock operation.
    Lock(u64),
}

/// The purpose of a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum CallPurpose {
    Ask(Requester),
    RegistrationAttempt(ShardId),
    Poll(HostId),
    Give(u64),
}

/// A call in flight.
struct OutCall {
    purpose: CallPurpose,
    host: HostId,
    shard: ShardId,
    /// The ticket under which the reply may grant leases.
    ticket: Option<Ticket>,
    number: u64,
}

/// One simulated client.
pub(crate) struct Client {
    pub id: u32,
    /// Counts the client's sessions.
    pub life: u32,
    pub session: SessionId,
    pub clock: Clock,
    map: Map,
    cache: LeaseCache,
    leaders: BTreeMap<ShardId, HostId>,
    last_sequence: u64,
    unanswered: BTreeSet<u64>,
    calls: BTreeMap<u64, OutCall>,
    /// The last id given to a call, timer or job.
    last_number: u64,
    introductions: BTreeMap<ShardId, RegistrationAttempt>,
    /// Number of registrations started with each shard.
    registered: BTreeMap<ShardId, u64>,
    polls: BTreeMap<HostId, LeasePoll>,
    gives: BTreeMap<u64, Give>,
    opens: Opens,
    ahead: OpenPrefetcher,
    listings: ListPrefetcher,
    names: NamePrefetcher,
    /// Lookups that a prefetched entry has answered.
    pub prefetched_names: usize,
    /// When the shard confirmed each open inode, after which it must not vanish.
    open_since: BTreeMap<InodeId, u64>,
    /// When each shard's leader last confirmed the session.
    known_at: BTreeMap<ShardId, u64>,
    programs: Vec<Program>,
    asks: BTreeMap<Requester, Ask>,
    jobs: BTreeMap<u64, Task>,
    /// Whether it requests delegations.
    delegates: bool,
    delegation_cache: DelegationCache,
    /// Directories that are split.
    parts: PartitionMap,
    /// Log batches that are resent until answered, each with its operation id.
    batches: BTreeMap<u64, (OpId, MetaCall)>,
    on_its_way: BTreeMap<ShardId, u64>,
    round: Round,
    log_armed: bool,
    /// Sequence numbers of mutations that reserve inode numbers.
    reserving: BTreeMap<Requester, u64>,
    /// Closed inodes that the shard never knew to be open.
    unreported: BTreeSet<InodeId>,
    writes: Writes,
    held: HeldLocks,
    lock_numbers: BTreeMap<ShardId, LockNumbers>,
    locking: BTreeMap<u64, LockOperation>,
    /// Pending lock releases, by inode and owner.
    settling: BTreeMap<(InodeId, u64), u32>,
    workload: Workload,
    /// Starts no new operations.
    pub quiet: bool,
    /// Whether it accepts leases.
    pub wants_leases: bool,
    /// Number of inodes that it caches before it offers the oldest leases.
    pub max_cached: usize,
}

impl Client {
    pub fn new(id: u32, clock: Clock, map: Map, programs: u32, delegates: bool, workload: Workload) -> Self {
        Self {
            id,
            life: 0,
            session: SessionId(0),
            clock,
            map,
            cache: LeaseCache::default(),
            leaders: BTreeMap::new(),
            last_sequence: 0,
            unanswered: BTreeSet::new(),
            calls: BTreeMap::new(),
            last_number: 0,
            introductions: BTreeMap::new(),
            registered: BTreeMap::new(),
            polls: BTreeMap::new(),
            gives: BTreeMap::new(),
            opens: Opens::default(),
            ahead: OpenPrefetcher::default(),
            listings: ListPrefetcher::default(),
            names: NamePrefetcher::default(),
            prefetched_names: 0,
            open_since: BTreeMap::new(),
            known_at: BTreeMap::new(),
            programs: (0..programs).map(|_| Program::default()).collect(),
            asks: BTreeMap::new(),
            jobs: BTreeMap::new(),
            delegates,
            delegation_cache: DelegationCache::default(),
            parts: PartitionMap::default(),
            batches: BTreeMap::new(),
            on_its_way: BTreeMap::new(),
            round: Round::default(),
            log_armed: false,
            reserving: BTreeMap::new(),
            unreported: BTreeSet::new(),
            writes: Writes::default(),
            held: HeldLocks::default(),
            lock_numbers: BTreeMap::new(),
            locking: BTreeMap::new(),
            settling: BTreeMap::new(),
            workload,
            quiet: false,
            wants_leases: true,
            max_cached: usize::MAX,
        }
    }

    /// Starts a new session. Operations in flight in the previous one may or may not have taken effect.
    pub fn start(&mut self, step: &mut Step<'_>) {
        self.life += 1;
        step.watch.log.session_over(self.session, step.now);
        self.session = step.next_session();
        self.cache = LeaseCache::default();
        (self.last_sequence, self.unanswered) = (0, BTreeSet::new());
        self.calls.clear();
        self.introductions.clear();
        self.registered.clear();
        self.polls.clear();
        self.gives.clear();
        // Simulated directories are small, so prefetches start at the first opportunity.
        (self.opens, self.ahead) = (Opens::default(), OpenPrefetcher::new(1, 1));
        self.names = NamePrefetcher::new(0, step.faults.listed_at_once);
        self.listings = ListPrefetcher::default();
        self.open_since.clear();
        self.known_at.clear();
        self.asks.clear();
        self.jobs.clear();
        self.delegation_cache = DelegationCache::default();
        self.parts = PartitionMap::default();
        self.batches.clear();
        self.on_its_way.clear();
        self.round = Round::default();
        self.log_armed = false;
        self.reserving.clear();
        self.unreported.clear();
        self.forget_writes(step);
        self.forget_locks();
        step.send(self.node(), Node::Registry, Body::Renew(self.session));
        self.after(step, RENEW_NS, Timer::Renew);
        for n in 0..self.programs.len() {
            self.programs[n] = Program::default();
            self.rest(n, step);
        }
    }

    /// Returns its valid leases at this instant.
    pub fn cached_modes(&self, world_ns: u64, shards: u16) -> Vec<(InodeId, LeaseMode)> {
        let now = self.clock.nanos(world_ns);
        let all = (0..shards).flat_map(|shard| self.cache.of_shard(ShardId(shard)));
        let cached = all.filter_map(|ino| Some((ino, self.cache.mode(ino, now)?)));
        let here = self.delegation_cache.directories().filter(|dir| self.cache.is_valid(dir.shard(), now));
        let mut modes: BTreeMap<InodeId, LeaseMode> = cached.collect();
        modes.extend(here.map(|dir| (dir, LeaseMode::Exclusive)));
        modes.into_iter().collect()
    }

    /// Whether it has no work in progress.
    pub fn is_idle(&self) -> bool {
        self.programs.iter().all(Program::is_idle)
            && self.jobs.is_empty()
            && self.locks_settled()
            && self.delegation_cache.pending() == 0
            && self.writes.is_clean()
    }

    /// Describes what its programs and jobs wait for.
    pub fn waits_for(&self) -> String {
        let mut all: Vec<String> = self.programs.iter().filter_map(Program::waits_for).collect();
        all.extend(self.jobs.values().map(|job| format!("{:?} before {:?}", job.waits, job.todo)));
        all.extend(self.asks.iter().map(|(requester, ask)| format!("{requester:?} {}", ask.describe())));
        format!("client {} waits for {}, {} not sent", self.id, all.join("; "), self.delegation_cache.pending())
    }

    fn node(&self) -> Node {
        Node::Client(self.id)
    }

    fn now(&self, step: &Step<'_>) -> u64 {
        self.clock.nanos(step.now)
    }

    fn after(&self, step: &mut Step<'_>, nanos: u64, timer: Timer) {
        step.after(self.clock.in_world(nanos), self.node(), self.life, timer);
    }

    fn number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Notes that a leader confirmed the session. Its open files are protected unless it was unreachable for too long.
    fn known_to(&mut self, shard: ShardId, step: &Step<'_>) {
        let last = self.known_at.insert(shard, step.now).unwrap_or(step.now);
        if step.now >= last + REGISTRATION_GRACE_NS {
            self.open_since.retain(|ino, _| ino.shard() != shard);
        }
    }

    fn leader(&self, shard: ShardId) -> HostId {
        self.leaders.get(&shard).copied().unwrap_or(self.map.replicas(shard)[0])
    }

    fn not_leader(&mut self, shard: ShardId, asked: HostId, hint: Option<HostId>) {
        let other = hint.filter(|hint| *hint != asked);
        let next = other.unwrap_or_else(|| next_replica(self.map.replicas(shard), Some(asked)));
        if self.leader(shard) == asked {
            self.leaders.insert(shard, next);
        }
    }

    /// A message has arrived.
    pub fn receive(&mut self, body: Body, step: &mut Step<'_>) {
        self.lapse(step);
        self.flush_expired_closes(step);
        match body {
            Body::Answer { id, answer } => {
                let Some(call) = self.calls.remove(&id) else { return };
                match call.purpose {
                    CallPurpose::Ask(requester) => self.answered(requester, call, answer, step),
                    CallPurpose::RegistrationAttempt(shard) => {
                        self.on_registration_reply(shard, call.host, Some(answer.reply), step)
                    }
                    CallPurpose::Poll(_) | CallPurpose::Give(_) => {}
                }
            }
            Body::LeaseAnswer { id, reply } => {
                let Some(call) = self.calls.remove(&id) else { return };
                match call.purpose {
                    CallPurpose::Poll(host) => self.polled(host, Some(reply), step),
                    CallPurpose::Give(give) if reply == LeaseReply::Done => drop(self.gives.remove(&give)),
                    CallPurpose::Give(give) => {
                        self.not_leader(call.shard, call.host, None);
                        self.after(step, leases::POLL_PAUSE_NS, Timer::Give(give));
                    }
                    CallPurpose::Ask(_) | CallPurpose::RegistrationAttempt(_) => {}
                }
            }
            Body::LockAnswer { id, reply } => {
                let Some(call) = self.calls.remove(&id) else { return };
                if let CallPurpose::Ask(requester) = call.purpose {
                    self.lock_answered(requester, call, reply, step);
                }
            }
            Body::Refused { id } => self.unanswered(id, step),
            _ => {}
        }
    }

    /// A call was not answered.
    fn unanswered(&mut self, id: u64, step: &mut Step<'_>) {
        let Some(call) = self.calls.remove(&id) else { return };
        match call.purpose {
            CallPurpose::Ask(requester) => self.not_answered(requester, call, step),
            CallPurpose::RegistrationAttempt(shard) => self.on_registration_reply(shard, call.host, None, step),
            CallPurpose::Poll(host) => self.polled(host, None, step),
            CallPurpose::Give(give) => {
                self.not_leader(call.shard, call.host, None);
                self.after(step, leases::POLL_PAUSE_NS, Timer::Give(give));
            }
        }
    }

    /// Handles a timer.
    pub fn wake(&mut self, timer: Timer, step: &mut Step<'_>) {
        self.lapse(step);
        match timer {
            Timer::Call(id) => self.unanswered(id, step),
            Timer::Program(program, number) => self.program_wakes(program, number, step),
            Timer::Ask(requester, number) => self.on_call_timer(requester, number, step),
            Timer::PlaceAgain(program, number) => self.place_wakes(program, number, step),
            Timer::Log => self.log_wakes(step),
            Timer::Turn(known, revoke) => self.give_back(&known, revoke, step),
            Timer::WriteOld(ino) => self.write_old(ino, step),
            Timer::WaitTimeout(id) => self.impatient(id, step),
            Timer::Insist(id) => self.insists(id, step),
            Timer::Register(shard, number) => self.on_registration_timer(shard, number, step),
            Timer::Poll(host, number) => self.poll_wakes(host, number, step),
            Timer::Give(give) => self.tell_given(give, step),
            Timer::Renew => {
                step.send(self.node(), Node::Registry, Body::Renew(self.session));
                self.after(step, RENEW_NS, Timer::Renew);
            }
            _ => {}
        }
    }
}
