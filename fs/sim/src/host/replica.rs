//! A shard's replica: its Raft group, its state and its waiting callers. Models `server`'s `metadata/replica.rs`.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use forebay_consensus::{Committed, CommittedData, FIRST, Group, Leadership, Outcome, decode_members, encode_members};
use forebay_env::Batch;
use forebay_meta::{
    Effect, Entry, Input, LeaderLeases, LeaseTable, OpenTable, Placement, RaftSnapshotReceiver, SessionLocks, Shard,
    ShardConfig,
};
use forebay_types::{Epoch, HostId, LogPosition, OpId, ShardId, Timestamp};
use forebay_wire::meta::{MetaError, MetaReply, TxnId};
use forebay_wire::raft::Members;

use crate::disk::Store;
use crate::event::Step;
use crate::faults::InjectedBug;

/// The log is truncated when it has this many entries beyond those to keep.
const LOG_SLACK: u64 = 4;
/// Minimum time before a removed host rejoins the group, so that no message of its former replica is in flight.
const RETURN_AFTER_NS: u64 = 30_000_000_000;

/// The call of this host that waits for an answer.
pub(super) type Waiter = Option<u64>;

struct Proposed {
    at: LogPosition,
    entry: Entry,
    waiter: Waiter,
}

/// Follow-up work for the host after a driver iteration.
#[derive(Default)]
pub(crate) struct FollowUp {
    pub effects: Vec<Effect>,
    /// The cluster group's state has changed.
    pub cluster_changed: bool,
    pub took_over: bool,
}

/// One replica of a shard.
pub(crate) struct Replica {
    pub id: ShardId,
    pub shard: Shard<Store>,
    pub group: Group<Store>,
    pub opens: OpenTable,
    pub leader_leases: LeaderLeases,
    pub book: SessionLocks,
    pub lead: Leadership,
    pub fetching: bool,
    pub led_ticks: u32,
    /// Answers for calls of this host.
    pub answers: Vec<(u64, MetaReply)>,
    me: HostId,
    config: ShardConfig,
    kv: Store,
    staged: Option<RaftSnapshotReceiver>,
    /// The term in which this replica leads, if it does, and whether it has taken over.
    leading: Option<(u64, bool)>,
    proposed: VecDeque<Proposed>,
    waiting: BTreeMap<OpId, Vec<u64>>,
    confirmed_ns: Option<u64>,
    log_kept: u64,
    most_leases: usize,
    /// Hosts that have been removed from the group, and when.
    removed: BTreeMap<HostId, u64>,
}

impl Replica {
    /// Opens a replica. `log_kept` is the number of applied entries to keep, and `most_leases` its lease limit.
    pub fn open(
        kv: Store,
        config: ShardConfig,
        (me, preferred): (HostId, bool),
        (log_kept, most_leases): (u64, usize),
    ) -> Self {
        let id = config.shard;
        let shard = Shard::open(kv.clone(), config.clone()).expect("store failed");
        let members = shard.members().expect("store failed");
        let members =
            members.map_or(Members::default(), |bytes| decode_members(&bytes).expect("written by this crate"));
        let group =
            Group::open(kv.clone(), id, me, shard.applied(), &members, preferred).expect("the log can be read back");
        Self {
            id,
            shard,
            group,
            opens: OpenTable::after_failover(),
            leader_leases: LeaderLeases::default(),
            book: SessionLocks::default(),
            lead: Leadership::default(),
            fetching: false,
            led_ticks: 0,
            answers: Vec::new(),
            me,
            config,
            kv,
            staged: None,
            leading: None,
            proposed: VecDeque::new(),
            waiting: BTreeMap::new(),
            confirmed_ns: None,
            log_kept,
            most_leases,
            removed: BTreeMap::new(),
        }
    }

    /// Whether a host was recently removed from the group.
    pub fn removed_recently(&self, host: HostId, now_ns: u64) -> bool {
        self.removed.get(&host).is_some_and(|at| now_ns < at + RETURN_AFTER_NS)
    }

    fn note_removed(&mut self, before: &Members, now_ns: u64) {
        let all = |members: &Members| [members.voters.as_slice(), &members.learners].concat();
        let now = all(&self.group.raft_status().members);
        let gone = all(before).into_iter().filter(|host| !now.contains(host));
        self.removed.extend(gone.map(|host| (host, now_ns)));
    }

    /// Whether it leads and accepts inputs.
    pub fn leads(&self) -> bool {
        matches!(self.leading, Some((_, true)))
    }

    fn answer(&mut self, waiter: Waiter, reply: MetaReply) {
        self.answers.extend(waiter.map(|waiter| (waiter, reply)));
    }

    /// The reply to a request that this replica cannot serve.
    pub fn not_served(&self) -> MetaReply {
        match self.group.raft_status().leader {
            Some(leader) if leader == self.me => MetaReply::Error(MetaError::Busy),
            leader => MetaReply::Error(MetaError::NotServed { shard: self.id, epoch: Epoch(0), leader }),
        }
    }

    /// Prepares an input and proposes it.
    pub fn propose(
        &mut self,
        (now, now_ns, placement): (Timestamp, u64, &dyn Placement),
        term: Option<u64>,
        input: Input,
        waiter: Waiter,
    ) {
        if !self.leads() {
            let reply = self.not_served();
            return self.answer(waiter, reply);
        }
        if term.is_some() && term != self.leading.map(|(term, _)| term) {
            return self.answer(waiter, MetaReply::Error(MetaError::Busy));
        }
        let entry = match self.shard.prepare(now, placement, &mut self.opens, input) {
            Ok(entry) => entry,
            Err(error) => return self.answer(waiter, MetaReply::Error(error)),
        };
        match self.group.propose(entry.encode()) {
            Ok(at) => {
                let txn = entry.input.answered();
                self.proposed.push_back(Proposed { at, entry, waiter });
                self.answer_early(txn, now_ns);
            }
            Err(_) => {
                self.opens.settle(&entry);
                self.answer(waiter, MetaReply::Error(MetaError::Busy));
            }
        }
    }

    /// Transfers leadership. From now on each read needs its own confirmation, which it will not get.
    pub fn hand_over(&mut self, to: HostId) {
        self.led_ticks = 0;
        self.confirmed_ns = None;
        self.lead.confirmed_ns = None;
        self.group.hand_over(to);
    }

    /// Accepts a snapshot fetched from `leader`.
    pub fn fetched(&mut self, leader: HostId, staging: RaftSnapshotReceiver) {
        let (at, members) = staging.received(&*self.kv).expect("a whole state was received");
        let members = decode_members(&members).expect("written by this crate");
        self.staged = Some(staging);
        self.group.install(leader, at, &members);
    }

    /// Adds the state to persist to `batch`, and returns whether it needs a flush.
    pub fn collect(&mut self, batch: &mut Batch, out: &mut Outcome) -> bool {
        let flush = self.group.collect(batch, out);
        let staged = self.staged.take();
        if out.installed {
            staged.expect("a state is installed only after it was fetched").install(batch);
        }
        flush
    }

    /// Applies committed entries once the collected state is persisted.
    pub fn settle(&mut self, out: &mut Outcome, now_ns: u64, step: &mut Step<'_>) -> FollowUp {
        let before = self.group.raft_status().members;
        self.group.persisted(out);
        self.note_removed(&before, now_ns);
        if out.installed {
            self.shard = Shard::open(self.kv.clone(), self.config.clone()).expect("store failed");
            self.group.applied(self.shard.applied());
        }
        let mut todo = FollowUp { cluster_changed: out.installed, ..FollowUp::default() };
        self.note_role();
        for Committed { at, data } in std::mem::take(&mut out.committed) {
            match data {
                CommittedData::Shard(bytes) => self.apply(at, &bytes, &mut todo, now_ns, step),
                CommittedData::Empty => self.pass(at, None, step),
                CommittedData::Members(members) => self.pass(at, Some(encode_members(&members)), step),
            }
            self.group.applied(at);
        }
        self.confirmed_ns = self.confirmed_ns.max(out.confirmed.iter().copied().max());
        self.publish(&mut todo, now_ns, step.bug);
        todo
    }

    fn pass(&mut self, at: LogPosition, members: Option<Vec<u8>>, step: &mut Step<'_>) {
        step.watch.passed(self.id, at, members.as_deref());
        self.shard.set_members(at, members).expect("committed entries come in order");
    }

    fn apply(&mut self, at: LogPosition, bytes: &Bytes, todo: &mut FollowUp, now_ns: u64, step: &mut Step<'_>) {
        // Another leader replaced these entries; their callers retry with the same ids.
        while let Some(lost) =
            self.proposed.pop_front_if(|ours| ours.at.index < at.index || ours.at.index == at.index && ours.at != at)
        {
            self.lose(lost);
        }
        let (entry, waiter, ours) = match self.proposed.pop_front_if(|ours| ours.at == at) {
            Some(proposed) => (proposed.entry, proposed.waiter, true),
            None => (Entry::decode(bytes).expect("an entry of this version"), None, false),
        };
        let applied = self.shard.apply(at, &entry).expect("committed entries can be applied");
        step.watch.applied(self.me, &self.shard, at, &entry, &applied);
        if self.leading.is_some() {
            self.leader_leases.applied(&entry.input, &applied, now_ns);
            self.book.applied(&entry.input);
        }
        if self.leading.is_some() && ours {
            self.opens.settle(&entry);
            // Opens from an earlier leader's entries are not recorded, since they may be closed by now. Sessions report
            // them instead.
            for effect in &applied.effects {
                if let Effect::Opened { fs, session, ino } = effect
                    && step.bug != Some(InjectedBug::ForgottenOpens)
                {
                    self.opens.opened(*fs, *session, *ino);
                }
            }
        }
        match (applied.reply, &entry.input) {
            (Some(reply), _) => self.answer(waiter, reply),
            (None, Input::Mutate(mutation)) => self.waiting.entry(mutation.id).or_default().extend(waiter),
            (None, _) => self.answer(waiter, MetaReply::Error(MetaError::Busy)),
        }
        todo.cluster_changed |= matches!(entry.input, Input::Cluster { .. });
        self.tell(&applied.effects);
        todo.effects.extend(applied.effects);
        self.answer_early(entry.input.answered(), now_ns);
    }

    fn tell(&mut self, effects: &[Effect]) {
        for effect in effects {
            if let Effect::Reply { id, reply } = effect {
                let waiting = self.waiting.remove(id).unwrap_or_default();
                self.answers.extend(waiting.into_iter().map(|waiter| (waiter, reply.clone())));
            }
        }
    }

    /// Replies before the entry that only records a transaction's end is applied.
    fn answer_early(&mut self, txn: Option<TxnId>, now_ns: u64) {
        let last = txn.and_then(|txn| self.proposed.iter().rfind(|ours| ours.entry.input.answered() == Some(txn)));
        let Some(Proposed { entry, .. }) = last else { return };
        let Some(applied) = self.shard.early_reply(entry) else { return };
        self.leader_leases.applied(&entry.input, &applied, now_ns);
        self.tell(&applied.effects);
    }

    fn lose(&mut self, lost: Proposed) {
        self.opens.settle(&lost.entry);
        let error = MetaError::NotServed { shard: self.id, epoch: Epoch(0), leader: None };
        self.answer(lost.waiter, MetaReply::Error(error));
    }

    /// Handles gaining and losing leadership.
    fn note_role(&mut self) {
        let raft_status = self.group.raft_status();
        let leads = raft_status.leads.then_some(raft_status.term);
        if self.leading.map(|(term, _)| term) == leads {
            return;
        }
        if self.leading.is_some() {
            std::mem::take(&mut self.proposed).into_iter().for_each(|lost| self.lose(lost));
            let waiting = std::mem::take(&mut self.waiting).into_values().flatten();
            self.answers.extend(waiting.map(|waiter| (waiter, MetaReply::Error(MetaError::Busy))));
        }
        self.leading = leads.map(|term| (term, false));
        self.confirmed_ns = None;
        self.led_ticks = 0;
        if leads.is_some() {
            // Its first entry directly follows the group's start, so there was no earlier leader.
            let first = raft_status.last <= FIRST.index + 1;
            self.opens = if first { OpenTable::new() } else { OpenTable::after_failover() };
        }
    }

    /// Publishes the replica's leadership state to the rest of the host.
    pub fn publish(&mut self, todo: &mut FollowUp, now_ns: u64, bug: Option<InjectedBug>) {
        self.note_role();
        let raft_status = self.group.raft_status();
        if let Some((_, taken_over @ false)) = &mut self.leading
            && raft_status.ready
        {
            *taken_over = true;
            todo.took_over = true;
            let sessions = self.shard.joined().expect("store failed");
            let displaced = self.shard.displaced().expect("store failed");
            let forgets = bug == Some(InjectedBug::ForgottenDisplacements);
            self.book = SessionLocks::new(sessions.iter().copied(), if forgets { Vec::new() } else { displaced });
            let table = LeaseTable::new(raft_status.term, sessions, now_ns).with_limit(self.most_leases);
            self.leader_leases = LeaderLeases::new(table);
        }
        let ready = self.leading.and_then(|(term, taken_over)| taken_over.then_some(term));
        self.lead = Leadership { leader: raft_status.leader, ready, confirmed_ns: self.confirmed_ns };
    }

    /// Cuts the log where it has grown long.
    pub fn truncate(&mut self, batch: &mut Batch) {
        let applied = self.shard.applied().index;
        if applied.saturating_sub(self.group.first()) >= self.log_kept + LOG_SLACK {
            self.group.truncate(batch, applied - self.log_kept).expect("the log can be read back");
        }
    }
}
