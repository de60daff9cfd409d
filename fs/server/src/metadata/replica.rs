//! A shard's replica on this host: its Raft group, its state machine, and the requests that wait for replies.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use forebay_consensus::{Committed, CommittedData, FIRST, Group, Leadership, Outcome, encode_members};
use forebay_env::{Batch, Kv};
use forebay_meta::{
    Applied, ChangeHistory, Effect, Entry, Input, OpenTable, RaftSnapshotReceiver, Shard, ShardConfig, ShardError,
};
use forebay_types::{HostId, LogPosition, OpId, ShardId};
use forebay_wire::cluster::ReplicaStatus;
use forebay_wire::level::Level;
use forebay_wire::meta::{MetaError, MetaReply, MutateOp, TxnId};
use forebay_wire::raft::Members;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::digest::Digest;
use super::driver::Replacement;
use super::lead::LeaderLease;
use super::leases::{LeaseAccount, SharedLeaderState};
use super::wants::QuotaDemands;
use super::{AnyShard, read_lock};
use crate::host::clock::Clock;
use crate::metadata::placement::MapPlacement;

/// Applied entries kept in the log for replicas that are behind.
const LOG_KEPT: u64 = 8192;
/// The log is truncated once it exceeds [`LOG_KEPT`] by this many entries.
const LOG_SLACK: u64 = 1024;
/// Minimum time before a removed host may rejoin the group. Messages from its old replica must no longer be in flight,
/// because they could acknowledge entries that the new replica lacks. Removal times need not be persisted: a leader
/// knows all removals in its own term, and ignores messages from earlier terms.
const RETURN_AFTER: Duration = Duration::from_secs(30);

/// The part of a replica that the driver shares with request handlers.
pub(crate) struct ReplicaHandle {
    pub id: ShardId,
    pub shard: RwLock<AnyShard>,
    opens: Mutex<OpenTable>,
    /// The lease and file lock state. Lock order: `opens`, then this, then `shard`.
    pub leases: SharedLeaderState,
    pub lead: LeaderLease,
    pub wants: QuotaDemands,
    pub digest: Digest,
    status: Mutex<ReplicaStatus>,
}

impl ReplicaHandle {
    pub fn opens(&self) -> MutexGuard<'_, OpenTable> {
        self.opens.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn status(&self) -> ReplicaStatus {
        self.status.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// The reply channel of a request, if a caller is waiting.
pub(super) type Waiter = Option<oneshot::Sender<MetaReply>>;

/// Sends the reply, if a caller is waiting.
pub(super) fn answer(waiter: Waiter, reply: MetaReply) {
    if let Some(waiter) = waiter {
        // The caller may have timed out. Its retry finds the reply in the shard's state.
        let _ = waiter.send(reply);
    }
}

/// A time of the host's clock, as the [`ChangeHistory`] takes it.
pub(super) fn millis(nanos: u64) -> i64 {
    (nanos / 1_000_000) as i64
}

/// An entry that is proposed but not yet applied.
struct Proposed {
    at: LogPosition,
    entry: Entry,
    waiter: Waiter,
}

/// Follow-up work for the driver after applying entries.
#[derive(Default)]
pub(super) struct FollowUp {
    /// Effects of the applied entries, which only the leader acts on.
    pub effects: Vec<Effect>,
    /// The cluster group's state has changed.
    pub cluster_changed: bool,
    /// This replica has just become a ready leader: it has applied all entries from earlier terms.
    pub took_over: bool,
}

/// The driver's state for one replica.
pub(super) struct Replica {
    pub served: Arc<ReplicaHandle>,
    pub group: Group<Arc<dyn Kv>>,
    pub fetching: bool,
    /// Set while the state is being replaced by another replica's.
    pub replacement: Option<Replacement>,
    /// Ticks since this replica began to lead.
    pub led_ticks: u32,
    me: HostId,
    config: ShardConfig,
    kv: Arc<dyn Kv>,
    /// A snapshot that is received but not yet installed.
    staged: Option<RaftSnapshotReceiver>,
    /// The term in which this replica leads, if any, and whether it has applied all entries from earlier terms.
    leading: Option<(u64, bool)>,
    proposed: VecDeque<Proposed>,
    /// `None` until the replica has first run.
    history: Option<ChangeHistory>,
    /// Callers that wait for cross-shard transactions to finish.
    waiting: BTreeMap<OpId, Vec<oneshot::Sender<MetaReply>>>,
    confirmed_ns: Option<u64>,
    /// Hosts that have been removed from the group, and when.
    removed: BTreeMap<HostId, Instant>,
}

impl Replica {
    /// Opens a replica. A new one is empty until it receives a snapshot.
    pub fn open(
        kv: Arc<dyn Kv>,
        config: ShardConfig,
        (me, preferred): (HostId, bool),
        lease_account: Arc<LeaseAccount>,
    ) -> Result<Self, ShardError> {
        let id = config.shard;
        let shard = Shard::open(kv.clone(), config.clone())?;
        let corrupt = |reason: String| ShardError::Corrupt { what: "members of a group", reason };
        let members = match shard.members()? {
            Some(bytes) => forebay_consensus::decode_members(&bytes).map_err(|e| corrupt(e.to_string()))?,
            None => Members::default(),
        };
        let group = Group::open(kv.clone(), id, me, shard.applied(), &members, preferred)
            .map_err(|error| corrupt(error.to_string()))?;
        let status = Mutex::new(ReplicaStatus {
            shard: id,
            leads: false,
            term: 0,
            applied: 0,
            last: 0,
            voters: Vec::new(),
            learners: Vec::new(),
        });
        let (shard, opens) = (RwLock::new(shard), Mutex::new(OpenTable::after_failover()));
        Ok(Self {
            served: Arc::new(ReplicaHandle {
                id,
                shard,
                opens,
                leases: SharedLeaderState::new(lease_account),
                lead: LeaderLease::new(),
                wants: QuotaDemands::default(),
                digest: Digest::new(),
                status,
            }),
            group,
            fetching: false,
            replacement: None,
            led_ticks: 0,
            me,
            config,
            kv,
            staged: None,
            leading: None,
            proposed: VecDeque::new(),
            history: None,
            waiting: BTreeMap::new(),
            confirmed_ns: None,
            removed: BTreeMap::new(),
        })
    }

    /// Stops the replica. Waiting callers are sent to another leader, and the handle serves no more reads.
    pub fn close(mut self) {
        self.served.lead.set(Leadership::default());
        self.served.leases.leadership_changed();
        self.fail_waiters();
    }

    fn fail_waiters(&mut self) {
        std::mem::take(&mut self.proposed).into_iter().for_each(|lost| self.lose(lost));
        for waiter in std::mem::take(&mut self.waiting).into_values().flatten() {
            answer(Some(waiter), MetaReply::Error(MetaError::Busy));
        }
    }

    /// Whether `host` was removed from the group too recently to rejoin.
    pub fn removed_recently(&self, host: HostId) -> bool {
        self.removed.get(&host).is_some_and(|at| at.elapsed() < RETURN_AFTER)
    }

    fn note_removed(&mut self, before: &Members, now: &Members) {
        let all = |members: &Members| [members.voters.as_slice(), &members.learners].concat();
        let now = all(now);
        let gone = all(before).into_iter().filter(|host| !now.contains(host));
        self.removed.retain(|_, at| at.elapsed() < RETURN_AFTER);
        self.removed.extend(gone.map(|host| (host, Instant::now())));
    }

    /// Whether this replica is a leader that accepts inputs.
    pub fn leads(&self) -> bool {
        matches!(self.leading, Some((_, true)))
    }

    /// Returns the error for a request that this replica cannot serve because it is not a ready leader.
    pub fn not_served(&self, epoch: forebay_types::Epoch) -> MetaReply {
        let leader = self.group.raft_status().leader;
        match leader {
            // Elected, but not ready yet.
            Some(leader) if leader == self.me => MetaReply::Error(MetaError::Busy),
            leader => MetaReply::Error(MetaError::NotServed { shard: self.served.id, epoch, leader }),
        }
    }

    /// Prepares an input and proposes it.
    pub fn propose(
        &mut self,
        clock: &Clock,
        (placement, level): (&MapPlacement, Level),
        term: Option<u64>,
        mut input: Input,
        waiter: Waiter,
    ) {
        if term.is_some() && term != self.leading.map(|(term, _)| term) {
            return answer(waiter, MetaReply::Error(MetaError::Busy));
        }
        if let Input::Mutate(mutation) = &mut input
            && matches!(mutation.op, MutateOp::Replay(_))
        {
            let (now_ms, in_flight) = (millis(clock.nanos()), self.proposed.iter().map(|ours| &ours.entry.input));
            let history = self.history.get_or_insert_with(|| ChangeHistory::new(now_ms));
            let checked = self.served.leases.with(|it| {
                let known = (&*read_lock(&self.served.shard), &it.leader_leases.table.missed);
                history.check(known, mutation, in_flight, (now_ms, clock.wall()))
            });
            if let Err(error) = checked {
                return answer(waiter, MetaReply::Error(error.into()));
            }
        }
        if let (Input::Mutate(mutation), Some(history)) = (&input, &self.history)
            && history.is_needless_mark(mutation, millis(clock.nanos()))
        {
            return answer(waiter, MetaReply::Error(forebay_types::Errno::Exists.into()));
        }
        let mut opens = self.served.opens();
        let prepared = read_lock(&self.served.shard).prepare(clock.wall(), placement, &mut opens, input);
        let entry = match prepared {
            Ok(entry) => {
                let quiet_accesses =
                    matches!(&entry.input, Input::Mutate(it) if matches!(it.op, MutateOp::AccessedAll { .. }));
                Entry {
                    // The caller has checked the size, which depends on the reason for the split.
                    split_above: entry.split_above.map(|_| 0),
                    quiet_accesses,
                    is_level_five: level >= Level::FIVE,
                    ..entry
                }
            }
            Err(error) => return answer(waiter, MetaReply::Error(error)),
        };
        match self.group.propose(entry.encode()) {
            Ok(at) => {
                drop(opens);
                let txn = entry.input.answered();
                self.proposed.push_back(Proposed { at, entry, waiter });
                self.answer_early(txn, clock.nanos());
            }
            Err(_) => {
                opens.settle(&entry);
                answer(waiter, MetaReply::Error(MetaError::Busy));
            }
        }
    }

    /// Whether this leader expects an absent session to replay work.
    pub fn awaits_replay(&self) -> bool {
        let awaits = |history| self.served.leases.with(|it| it.leader_leases.table.awaits_replay(history));
        self.history.as_ref().is_some_and(awaits)
    }

    /// Transfers leadership to another host. This voids the leader lease, so reads need a new confirmation and will not
    /// get one.
    pub fn hand_over(&mut self, to: HostId) {
        self.led_ticks = 0;
        self.confirmed_ns = None;
        self.served.lead.set(Leadership { confirmed_ns: None, ..self.served.lead.get() });
        self.group.hand_over(to);
    }

    /// Offers the Raft group a snapshot fetched from `leader`.
    pub fn fetched(&mut self, leader: HostId, staging: RaftSnapshotReceiver) -> Result<(), ShardError> {
        let (at, members) = staging.received(&*self.kv)?;
        let corrupt = |reason: String| ShardError::Corrupt { what: "members of a group", reason };
        let members = forebay_consensus::decode_members(&members).map_err(|e| corrupt(e.to_string()))?;
        self.staged = Some(staging);
        self.group.install(leader, at, &members);
        Ok(())
    }

    /// Adds pending writes to `batch`. Returns whether it must be flushed.
    pub fn collect(&mut self, batch: &mut Batch, out: &mut Outcome) -> bool {
        let flush = self.group.collect(batch, out);
        let staged = self.staged.take();
        if out.installed {
            staged.expect("a snapshot is installed only after it was fetched").install(batch);
        }
        flush
    }

    /// Called once the collected batch is stored. Adds the messages that depend on it to `out`.
    pub fn stored(&mut self, out: &mut Outcome) {
        let before = self.group.raft_status().members;
        self.group.persisted(out);
        self.note_removed(&before, &self.group.raft_status().members);
    }

    /// Applies committed entries. Call after [`Self::stored`].
    pub fn settle(&mut self, out: &mut Outcome, now_ns: u64) -> Result<FollowUp, ShardError> {
        if out.installed {
            let shard = Shard::open(self.kv.clone(), self.config.clone())?;
            let at = shard.applied();
            *self.shard_mut() = shard;
            self.group.applied(at);
            tracing::info!(shard = %self.served.id, at = at.index, "snapshot received from the leader");
        }
        if out.installed || self.history.is_none() {
            self.history = Some(ChangeHistory::new(millis(now_ns)));
        }
        let mut todo = FollowUp { cluster_changed: out.installed, ..FollowUp::default() };
        self.note_role();
        for committed in std::mem::take(&mut out.committed) {
            self.apply(committed, &mut todo, now_ns)?;
        }
        self.confirmed_ns = self.confirmed_ns.max(out.confirmed.iter().copied().max());
        self.publish(&mut todo, now_ns)?;
        Ok(todo)
    }

    fn apply(&mut self, committed: Committed, todo: &mut FollowUp, now_ns: u64) -> Result<(), ShardError> {
        let Committed { at, data } = committed;
        match data {
            CommittedData::Shard(bytes) => self.apply_entry(at, &bytes, todo, now_ns)?,
            CommittedData::Empty => self.shard_mut().set_members(at, None)?,
            CommittedData::Members(members) => {
                tracing::info!(shard = %self.served.id, voters = ?members.voters, learners = ?members.learners, "members");
                self.shard_mut().set_members(at, Some(encode_members(&members)))?;
            }
        }
        self.group.applied(at);
        Ok(())
    }

    fn shard_mut(&self) -> std::sync::RwLockWriteGuard<'_, AnyShard> {
        self.served.shard.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn apply_entry(
        &mut self,
        at: LogPosition,
        bytes: &Bytes,
        todo: &mut FollowUp,
        now_ns: u64,
    ) -> Result<(), ShardError> {
        // Fail our proposals that another leader's entries replaced. Their clients retry with the same operation id.
        while self
            .proposed
            .front()
            .is_some_and(|ours| ours.at.index < at.index || ours.at.index == at.index && ours.at != at)
        {
            self.proposed.pop_front().into_iter().for_each(|lost| self.lose(lost));
        }
        let (entry, waiter, ours) = match self.proposed.pop_front_if(|ours| ours.at == at) {
            Some(proposed) => (proposed.entry, proposed.waiter, true),
            None => (Entry::decode(bytes)?, None, false),
        };
        let groups = forebay_meta::GivenGroups::before(&read_lock(&self.served.shard), &entry.input);
        let Applied { reply, effects, changed, .. } = match self.leading {
            None => self.shard_mut().apply(at, &entry)?,
            // No read may run between applying the entry and revoking the leases.
            Some(_) => self.served.leases.apply(now_ns, &entry.input, || self.shard_mut().apply(at, &entry))?,
        };
        if let Some(history) = self.history.as_mut().filter(|_| !matches!(reply, Some(MetaReply::Error(_)))) {
            history.note_absences(&entry.input, millis(now_ns));
        }
        // Without a reply, a transaction makes the change shortly.
        if let Some(history) = self.history.as_mut().filter(|_| !changed.is_empty() || reply.is_none()) {
            history.record(&read_lock(&self.served.shard), &entry.input, groups, millis(now_ns));
        }
        if let (Some(_), Input::Mutate(mutation)) = (self.leading, &entry.input)
            && let MutateOp::Quota(change) = &mutation.op
        {
            self.served.leases.with(|it| {
                it.quota_grants.changed(
                    (&*read_lock(&self.served.shard), &mut it.leader_leases.table),
                    mutation.fs,
                    change,
                    now_ns,
                );
            });
        }
        if let Input::Digest { id } = entry.input {
            let export = read_lock(&self.served.shard).export();
            self.served.digest.start(id, export);
        }
        if self.leading.is_some() && ours {
            let mut opens = self.served.opens();
            opens.settle(&entry);
            // Only for our own entries. Sessions report files opened under an earlier leader themselves, as they may
            // have closed them since.
            for effect in &effects {
                if let Effect::Opened { fs, session, ino } = effect {
                    opens.opened(*fs, *session, *ino);
                }
            }
        }
        match (reply, &entry.input) {
            (Some(reply), _) => answer(waiter, reply),
            (None, Input::Mutate(mutation)) => self.waiting.entry(mutation.id).or_default().extend(waiter),
            (None, _) => answer(waiter, MetaReply::Error(MetaError::Busy)),
        }
        todo.cluster_changed |= matches!(entry.input, Input::Cluster { .. });
        self.tell(&effects);
        todo.effects.extend(effects);
        self.answer_early(entry.input.answered(), now_ns);
        Ok(())
    }

    /// Sends the replies in `effects` to the callers that wait for them.
    fn tell(&mut self, effects: &[Effect]) {
        for effect in effects {
            if let Effect::Reply { id, reply } = effect {
                let waiting = self.waiting.remove(id).unwrap_or_default();
                waiting.into_iter().for_each(|waiter| answer(Some(waiter), reply.clone()));
            }
        }
    }

    /// Replies without waiting for the entry that only records the end of a transaction ([`Shard::early_reply`]).
    fn answer_early(&mut self, txn: Option<TxnId>, now_ns: u64) {
        let last = txn.and_then(|txn| self.proposed.iter().rfind(|ours| ours.entry.input.answered() == Some(txn)));
        let Some(Proposed { entry, .. }) = last else { return };
        let Some(applied) = read_lock(&self.served.shard).early_reply(entry) else { return };
        self.served.leases.with(|leader_state| leader_state.leader_leases.applied(&entry.input, &applied, now_ns));
        self.tell(&applied.effects);
    }

    fn lose(&self, lost: Proposed) {
        self.served.opens().settle(&lost.entry);
        let error = MetaError::NotServed { shard: self.served.id, epoch: forebay_types::Epoch(0), leader: None };
        answer(lost.waiter, MetaReply::Error(error));
    }

    /// Detects that this replica has gained or lost leadership.
    fn note_role(&mut self) {
        let raft_status = self.group.raft_status();
        let leads = raft_status.leads.then_some(raft_status.term);
        if self.leading.map(|(term, _)| term) == leads {
            return;
        }
        if self.leading.is_some() {
            tracing::info!(shard = %self.served.id, term = raft_status.term, leader = ?raft_status.leader, "lost leadership");
            self.fail_waiters();
        }
        self.leading = leads.map(|term| (term, false));
        self.confirmed_ns = None;
        self.led_ticks = 0;
        if leads.is_some() {
            // If its first entry directly follows the start of the log, this is the group's first leader.
            let first = raft_status.last <= FIRST.index + 1;
            *self.served.opens() = if first { OpenTable::new() } else { OpenTable::after_failover() };
            tracing::info!(shard = %self.served.id, term = raft_status.term, "elected");
        }
    }

    /// Publishes the replica's leadership and status to the rest of the host.
    pub fn publish(&mut self, todo: &mut FollowUp, now_ns: u64) -> Result<(), ShardError> {
        self.note_role();
        let raft_status = self.group.raft_status();
        if let Some((_, taken_over @ false)) = &mut self.leading
            && raft_status.ready
        {
            *taken_over = true;
            todo.took_over = true;
            let history = self.history.get_or_insert_with(|| ChangeHistory::new(millis(now_ns)));
            self.served.leases.begin(raft_status.term, (&self.served.shard, history), now_ns)?;
        }
        let ready = self.leading.and_then(|(term, taken_over)| taken_over.then_some(term));
        let leadership_changed = self.served.lead.get().ready != ready;
        self.served.lead.set(Leadership { leader: raft_status.leader, ready, confirmed_ns: self.confirmed_ns });
        if leadership_changed {
            self.served.leases.leadership_changed();
        }
        let applied = read_lock(&self.served.shard).applied().index;
        *self.served.status.lock().unwrap_or_else(PoisonError::into_inner) = ReplicaStatus {
            shard: self.served.id,
            leads: ready.is_some(),
            term: raft_status.term,
            applied,
            last: raft_status.last,
            voters: raft_status.members.voters,
            learners: raft_status.members.learners,
        };
        Ok(())
    }

    /// Truncates the log if it has grown too long.
    pub fn truncate(&mut self, batch: &mut Batch) -> Result<(), forebay_consensus::ConsensusError> {
        let applied = read_lock(&self.served.shard).applied().index;
        // A replacement state is brought up to date from this log.
        if applied.saturating_sub(self.group.first()) < LOG_KEPT + LOG_SLACK || self.replacement.is_some() {
            return Ok(());
        }
        self.group.truncate(batch, applied - LOG_KEPT)
    }
}
