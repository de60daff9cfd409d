//! A client's connection to the shards: finds leaders, registers, renews leases and releases revoked ones. Models
//! `client`'s `shard.rs` and `leases.rs` around the real lease cache, and caches extent maps.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use forebay_cache::{LeaseCache, Ticket};
use forebay_meta::Input;
use forebay_types::{ByteRange, Cred, Epoch, Extent, HostId, InodeId, SessionId, ShardId, limits};
use forebay_wire::lease::{LeaseReply, LeaseRequest, LeaseStatus, Registration, ReleasedLease, Revoke};
use forebay_wire::meta::{LocksHeld, MetaAnswer, MetaCall, MetaError, MetaReply, MetaRequest, ReadOp};
use futures::lock::Mutex;

use super::host::Host;
use super::metadata::Metadata;
use super::tasks::TaskGroup;
use super::world::{FS, MS, World};
use crate::host::next_replica;
use crate::net::{Body, Node};

/// Timeout of one shard call.
const TIMEOUT_NS: u64 = 1_500 * MS;
/// A client trusts a lease for only part of its duration, because clocks drift.
const LEASE_VALID_NS: u64 = limits::LEASE_MS * MS / 10 * 9;
const RENEW_NS: u64 = 2_500 * MS;
const POLL_WAIT_MS: u32 = 2_500;
const POLL_SLACK_NS: u64 = 1_000 * MS;
const POLL_PAUSE_NS: u64 = 50 * MS;

/// An extent map from a shard, with the file's contents at that moment.
pub(super) struct MapObservation {
    pub version: u64,
    pub extents: Vec<Extent>,
    pub covered_to: u64,
    pub file: Vec<u8>,
}

/// The result of requesting a file's extents.
pub(super) enum Asked {
    MapObservation(Rc<MapObservation>),
    /// The file no longer exists.
    Gone,
    /// No shard replied.
    Nothing,
}

/// One session's state towards the shards.
pub(super) struct ShardSessions {
    world: Rc<World>,
    node: Node,
    session: SessionId,
    cache: RefCell<LeaseCache>,
    leaders: RefCell<BTreeMap<ShardId, HostId>>,
    /// Allows one registration at a time.
    introducing: Mutex<()>,
    /// The client has learned that its session ended.
    is_over: Cell<bool>,
    maps: RefCell<BTreeMap<InodeId, Rc<MapObservation>>>,
}

impl ShardSessions {
    pub fn new(world: &Rc<World>, node: Node, session: SessionId) -> Rc<Self> {
        Rc::new(Self {
            world: world.clone(),
            node,
            session,
            cache: RefCell::default(),
            leaders: RefCell::default(),
            introducing: Mutex::new(()),
            is_over: Cell::new(false),
            maps: RefCell::default(),
        })
    }

    /// Spawns the tasks that keep the session registered for the duration of `life`.
    pub fn begin(self: &Rc<Self>, life: TaskGroup) {
        if self.world.replicas().is_some() {
            let shards = self.world.shard_ids();
            shards.for_each(|shard| self.world.tasks.spawn(life, self.clone().stay_known(shard)));
            self.world.tasks.spawn(life, self.clone().renew());
        }
    }

    /// Renews the session independently of shard replies. Models `client`'s `session.rs`.
    async fn renew(self: Rc<Self>) {
        while !self.is_over.get() {
            self.world.renew(self.session);
            self.world.tasks.sleep(RENEW_NS).await;
        }
    }

    /// Makes one attempt at a shard call. `note` inspects the reply at the time and place it is produced.
    pub async fn ask<T: 'static>(
        &self,
        shard: ShardId,
        call: MetaCall,
        note: impl FnOnce(&World, &MetaReply) -> T + 'static,
    ) -> Option<(MetaReply, T)> {
        if let Metadata::Replicated(_) = self.world.metadata {
            return self.call_leader(shard, call, note).await;
        }
        let answer = |host: Rc<Host>| async move {
            let reply = host.world.answer_from_copy(host.id, shard, call).await?;
            let noted = note(&host.world, &reply);
            Some((reply, noted))
        };
        self.world.call_leader(self.node, shard, answer).await?
    }

    /// Fetches the extents of a range, or of the whole file if they can be cached.
    pub async fn fetch_map(&self, ino: InodeId, range: ByteRange) -> Asked {
        let range = if self.world.replicas().is_some() { ByteRange::between(0, u64::MAX) } else { range };
        // Half of the sessions read as if filling the kernel's page cache.
        let must = self.session.0 % 2 == 1;
        let (fs, session, cred, op) = (FS, self.session, Cred::ROOT, ReadOp::Extents { ino, range, must });
        let was = move |world: &World, reply: &MetaReply| {
            let (oracle, is_told) = (world.oracle.borrow(), matches!(reply, MetaReply::Extents { .. }));
            let version = if let MetaReply::Extents { attr, .. } = reply { attr.version } else { 0 };
            (oracle.files.contains_key(&ino), is_told.then(|| oracle.file_at(ino, version)).flatten())
        };
        match self.ask(ino.shard(), MetaCall::Read { fs, session, cred, op }, was).await {
            Some((MetaReply::Extents { attr, extents, covered_to, .. }, (true, Some(file)))) => {
                let told = Rc::new(MapObservation { version: attr.version, extents, covered_to, file });
                self.maps.borrow_mut().insert(ino, told.clone());
                Asked::MapObservation(told)
            }
            Some((_, (false, _))) => Asked::Gone,
            _ => Asked::Nothing,
        }
    }

    /// Returns a file's cached extent map if its lease is valid.
    pub fn cached_map(&self, ino: InodeId) -> Option<Rc<MapObservation>> {
        let version = self.cache.borrow().attr(ino, self.world.tasks.now())?.version;
        self.maps.borrow().get(&ino).filter(|told| told.version == version).cloned()
    }

    fn leader(&self, shard: ShardId) -> HostId {
        let preferred = || self.world.newest_map.borrow().shards[usize::from(shard.0)].replicas[0];
        self.leaders.borrow().get(&shard).copied().unwrap_or_else(preferred)
    }

    fn not_leader(&self, shard: ShardId, asked: HostId, hint: Option<HostId>) {
        if self.leader(shard) == asked {
            let map = self.world.newest_map.borrow();
            let other = hint.filter(|hint| *hint != asked);
            let next = other.unwrap_or_else(|| next_replica(&map.shards[usize::from(shard.0)].replicas, Some(asked)));
            self.leaders.borrow_mut().insert(shard, next);
        }
    }

    /// Calls the presumed leader of a shard.
    async fn call<T: 'static>(
        &self,
        shard: ShardId,
        number: u64,
        call: MetaCall,
        note: impl FnOnce(&World, &MetaReply) -> T + 'static,
    ) -> Option<(MetaAnswer, T)> {
        let (host, timeout_ns) = (self.leader(shard), TIMEOUT_NS);
        let request = MetaRequest { shard, epoch: Epoch(0), number, call };
        let body = move |id| Body::Call { id, request, timeout_ns };
        let noted = move |world: &World, body: &Body| match body {
            Body::Answer { answer, .. } => Some(note(world, &answer.reply)),
            _ => None,
        };
        match self.world.call_replicas(self.node, host, TIMEOUT_NS, body, noted).await {
            Some((Body::Answer { answer, .. }, Some(noted))) => {
                if let MetaReply::Error(MetaError::NotServed { leader, .. }) = &answer.reply {
                    self.not_leader(shard, host, *leader);
                }
                Some((answer, noted))
            }
            _ => {
                self.not_leader(shard, host, None);
                None
            }
        }
    }

    async fn call_leader<T: 'static>(
        &self,
        shard: ShardId,
        call: MetaCall,
        note: impl FnOnce(&World, &MetaReply) -> T + 'static,
    ) -> Option<(MetaReply, T)> {
        let number = self.register(shard).await?;
        let ticket = self.cache.borrow_mut().begin(shard, self.world.tasks.now());
        let answer = self.call(shard, number, call, note).await;
        let answer = answer.and_then(|(answer, noted)| Some((self.learn(shard, number, ticket, answer)?, noted)));
        self.cache.borrow_mut().end(ticket);
        answer
    }

    /// Records the leases that a reply grants. Returns `None` if the session is not registered with the leader.
    fn learn(&self, shard: ShardId, number: u64, ticket: Ticket, answer: MetaAnswer) -> Option<MetaReply> {
        if let MetaReply::Error(MetaError::NotIntroduced { .. }) = &answer.reply {
            self.reset_registration(shard, number);
            return None;
        }
        let mut cache = self.cache.borrow_mut();
        for grant in &answer.grants {
            cache.accept_grant(ticket, number, grant);
        }
        answer.stale.iter().for_each(|ino| cache.invalidate(*ino));
        Some(answer.reply)
    }

    /// Discards the registration with this number.
    fn reset_registration(&self, shard: ShardId, number: u64) {
        let mut cache = self.cache.borrow_mut();
        if cache.number(shard) == number {
            cache.reset_registration(shard);
        }
    }

    fn give_up_shared(&self, shard: ShardId) {
        let mut cache = self.cache.borrow_mut();
        for ino in cache.shared(shard) {
            cache.release_lease(ino, None);
        }
    }

    /// Returns the session's registration number at a shard's leader, registering first if needed.
    async fn register(&self, shard: ShardId) -> Option<u64> {
        let known = || Some(self.cache.borrow().number(shard)).filter(|number| *number != 0);
        if let Some(number) = known() {
            return Some(number);
        }
        let _one_at_a_time = self.introducing.lock().await;
        if let Some(number) = known() {
            return Some(number);
        }
        let good = self.world.tasks.now() < self.cache.borrow_mut().begin_registration(shard);
        self.give_up_shared(shard);
        let good_until = self.world.tasks.now() + LEASE_VALID_NS;
        let locks = LocksHeld { good, locks: Vec::new() };
        let leases = !matches!(self.node, Node::Host(_));
        let op = ReadOp::Register { inodes: Vec::new(), exclusive: Vec::new(), locks, leases };
        let call = MetaCall::Read { fs: FS, session: self.session, cred: Cred::ROOT, op };
        match self.call(shard, self.world.next_number(), call, |_, _| ()).await?.0.reply {
            MetaReply::Introduced { number, .. } => {
                // Replies from an earlier leader may have arrived meanwhile.
                self.give_up_shared(shard);
                self.cache.borrow_mut().registered(shard, number, &[], good_until);
                Some(number)
            }
            MetaReply::Error(MetaError::SessionEnded(_)) => {
                self.is_over.set(true);
                None
            }
            _ => None,
        }
    }

    /// Polls a shard's leader to renew leases, and releases the ones that it revokes.
    async fn stay_known(self: Rc<Self>, shard: ShardId) {
        while !self.is_over.get() {
            let polled = match self.register(shard).await {
                Some(number) => self.poll(shard, number).await,
                None => None,
            };
            if polled.is_none() {
                self.world.tasks.sleep(POLL_PAUSE_NS).await;
            }
        }
    }

    async fn lease(&self, shard: ShardId, request: LeaseRequest, timeout_ns: u64) -> Option<LeaseReply> {
        let (host, body) = (self.leader(shard), move |id| Body::Lease { id, request, timeout_ns });
        match self.world.call_replicas(self.node, host, timeout_ns, body, |_, _| ()).await {
            Some((Body::LeaseAnswer { reply, .. }, ())) => Some(reply),
            _ => {
                self.not_leader(shard, host, None);
                None
            }
        }
    }

    async fn poll(&self, shard: ShardId, number: u64) -> Option<()> {
        let good_until = self.world.tasks.now() + LEASE_VALID_NS;
        let seen = self.cache.borrow().registrations().find(|(of, ..)| *of == shard).map_or(0, |(_, _, seen)| seen);
        let shards = vec![Registration { shard, number, seen }];
        let poll = LeaseRequest::Poll { session: self.session, shards, wait_ms: POLL_WAIT_MS };
        let reply = self.lease(shard, poll, u64::from(POLL_WAIT_MS) * MS + POLL_SLACK_NS).await;
        let standing = if let Some(LeaseReply::Statuses(mut all)) = reply { all.pop() } else { None };
        let Some(LeaseStatus::Valid { told, revokes }) = standing else {
            self.reset_registration(shard, number);
            return None;
        };
        self.cache.borrow_mut().renewed(shard, number, seen, good_until);
        if !revokes.is_empty() {
            self.give_back(shard, number, &revokes).await?;
        }
        // The leader repeats any revocation that was not answered.
        self.cache.borrow_mut().renewed(shard, number, told, good_until);
        Some(())
    }

    async fn give_back(&self, shard: ShardId, number: u64, revokes: &[Revoke]) -> Option<()> {
        for revoke in revokes {
            self.cache.borrow_mut().release_lease(revoke.ino, revoke.keep);
        }
        let given = |revoke: &Revoke| ReleasedLease {
            fs: revoke.fs,
            ino: revoke.ino,
            keep: revoke.keep,
            number: revoke.number,
        };
        let leases = revokes.iter().map(given).collect();
        let give = LeaseRequest::Give { session: self.session, shard, number, leases };
        (self.lease(shard, give, POLL_SLACK_NS).await? == LeaseReply::Done).then_some(())
    }
}

impl World {
    /// Answers a call from an unreplicated shard, or returns `None` if the host does not lead it.
    async fn answer_from_copy(self: &Rc<Self>, host: HostId, shard: ShardId, call: MetaCall) -> Option<MetaReply> {
        match call {
            MetaCall::Mutate(mutation) => Some(self.submit(host, shard, Input::Mutate(mutation)).await),
            MetaCall::Read { fs, session, cred, op } => {
                self.leads(host, shard)?;
                self.look(shard, |_, shard, opens| shard.read(fs, session, &cred, &op, opens))
            }
            MetaCall::Peer(_) | MetaCall::Stripes(_) => None,
        }
    }
}
