//! One replica of a Raft group. [`Group`] wraps the `raft` crate's node; the crate documentation shows how to drive it.

mod forgotten;
mod idle;
mod restart;

use bytes::Bytes;
use forebay_env::{Batch, Kv};
use forebay_types::{HostId, LogPosition, ShardId};
use forebay_wire::raft::{Members, MembersChange, RaftBody, RaftMessage};
use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use raft::{Config, ProgressState, RawNode, Ready, SnapshotStatus, StateRole};

pub use self::idle::IDLE_CONFIRM_TICKS;
use self::restart::Restart;
use crate::FIRST;
use crate::codec;
use crate::log::{ConsensusError, Log};

/// Minimum election timeout. A follower that has heard from a leader within this many ticks neither campaigns nor
/// votes.
pub const ELECTION_TICKS: u32 = 20;
/// Ticks between the campaigns of successive followers, starting with the voter after the leader. Simultaneous
/// campaigns can split the vote, which costs another election timeout.
const TURN_TICKS: u32 = 3;
/// The last position in the campaign order. In larger groups the remaining voters share it, and only jitter separates
/// them.
const TURN_LAST: u32 = 4;
/// Range of the random jitter added to an election timeout, in ticks.
const JITTER_TICKS: u32 = 2;
/// Maximum election timeout.
const MAX_ELECTION_TICKS: u32 = ELECTION_TICKS + 1 + TURN_LAST * TURN_TICKS + JITTER_TICKS;
/// Ticks between the leader's heartbeats. Leadership confirmations ([`Group::confirm`]) also act as heartbeats.
const HEARTBEAT_TICKS: usize = 4;
/// Maximum bytes of entries per message.
const MESSAGE_BYTES: u64 = 1 << 20;
/// Maximum append messages in flight to one follower.
const IN_FLIGHT: usize = 64;
/// Proposals are rejected once this many bytes are proposed but not committed.
const UNCOMMITTED_BYTES: u64 = 64 << 20;
/// Ticks between campaigns of the preferred leader in a new group that has never had a leader.
const FIRST_ELECTION_TICKS: u32 = 4;
/// The leader repeats its request to fetch a snapshot after this many ticks without progress.
const FETCH_TICKS: u32 = 200;
/// A follower applies committed entries on the next tick, or as soon as this many bytes have accumulated.
const GATHERED_BYTES: usize = 256 << 10;

/// A proposal was rejected and had no effect: this replica is not the leader, or too many entries are in flight.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("proposal rejected: this replica is not the leader, or has too many entries in flight")]
pub struct Refused;

/// A committed entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Committed {
    /// The entry's position in the log.
    pub at: LogPosition,
    /// The entry's contents.
    pub data: CommittedData,
}

/// The contents of a committed entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CommittedData {
    /// A no-op.
    Empty,
    /// An entry for the shard's state machine.
    Shard(Bytes),
    /// The membership after a configuration change.
    Members(Members),
}

/// Work that the caller must do for a group.
#[derive(Default, Debug)]
pub struct Outcome {
    /// Messages to send. They may be lost.
    pub messages: Vec<RaftMessage>,
    /// Entries to apply, in order. On a follower they are delayed by up to one tick.
    pub committed: Vec<Committed>,
    /// The timestamps passed to [`Group::confirm`] for which a quorum has confirmed this replica's leadership.
    pub confirmed: Vec<u64>,
    /// The snapshot passed to [`Group::install`] was accepted and replaces this replica's state.
    pub installed: bool,
}

/// The Raft status of a replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RaftStatus {
    /// The current term.
    pub term: u64,
    /// The leader, if known.
    pub leader: Option<HostId>,
    /// Whether this replica is the leader.
    pub leads: bool,
    /// Whether this replica is the leader and has applied everything committed in earlier terms.
    pub ready: bool,
    /// Last index of its log.
    pub last: u64,
    /// The group's voters and learners.
    pub members: Members,
}

/// One replica of a shard's Raft group. The crate documentation shows how to drive it.
pub struct Group<K: Kv> {
    raw: RawNode<Log<K>>,
    me: HostId,
    /// Whether this host is the preferred first leader of a new group.
    first_leader: bool,
    collected: Option<Ready>,
    /// The term, role and leader for which the election timeout was chosen.
    drawn_for: (u64, StateRole, u64),
    timeout: u32,
    /// The last known leader.
    last_leader: u64,
    /// Ticks left until this replica may vote.
    quiet: u32,
    /// Present until this replica knows of a leader.
    restart: Option<Restart>,
    ticks: u32,
    /// The term in which this replica began a leadership transfer. Its leader lease is void in that term.
    handed_over: Option<u64>,
    /// Ticks left until the leadership transfer times out.
    transfer_ticks_left: u32,
    /// Followers that were asked to fetch a snapshot, each with its ticks since the last progress.
    fetching: Vec<(u64, u32)>,
    /// Committed entries not yet returned to the caller. Followers batch them, because no client waits for a follower
    /// to apply.
    gathered: Vec<Entry>,
    gathered_bytes: usize,
    /// Whether a tick has passed since the oldest entry in `gathered` was committed.
    due: bool,
    idleness: idle::Idleness,
}

impl<K: Kv> Group<K> {
    /// Returns the initial writes of a new group, identical on every replica. The shard's state also starts at
    /// [`FIRST`].
    pub fn first_batch(shard: ShardId) -> Batch {
        Log::<K>::first_batch(shard, FIRST)
    }

    /// Whether the store contains a log for this group.
    pub fn exists(kv: &K, shard: ShardId) -> Result<bool, ConsensusError> {
        Ok(Log::exists(kv, shard)?)
    }

    /// Adds the writes that erase this replica's log to `batch`, if that is safe, and returns whether it is.
    ///
    /// The caller must know that a leader of `term`, having applied entries up to `applied`, no longer had this host as
    /// a member. Erasing is safe if the log cannot belong to a later membership: it ends at or before `applied`, or in
    /// an earlier term.
    ///
    /// Other members may not know of the removal yet, and may still request votes or send entries. The store therefore
    /// keeps enough to make a reopened replica passive: it ignores messages from earlier terms, and neither votes nor
    /// campaigns until its new log reaches `applied`.
    pub fn forget(&self, batch: &mut Batch, term: u64, applied: u64) -> Result<bool, ConsensusError> {
        let log = &self.raw.raft.raft_log;
        let may = self.raw.raft.state != StateRole::Leader && (log.last_index() <= applied || log.last_term() < term);
        if may {
            self.raw.store().forget(batch, term, applied)?;
        }
        Ok(may)
    }

    /// Opens a replica. `applied` and `members` come from the shard's state; a replica without state passes defaults
    /// and later receives a snapshot. With `first_leader`, the replica campaigns in the group's first election.
    pub fn open(
        kv: K,
        shard: ShardId,
        me: HostId,
        applied: LogPosition,
        members: &Members,
        first_leader: bool,
    ) -> Result<Self, ConsensusError> {
        let log = Log::open(kv, shard, applied, codec::conf_state(members))?;
        // A completely empty log is not fresh: it may be the remains of an erased replica.
        let fresh = log.last() == FIRST.index;
        let config = Config {
            id: codec::id(me),
            election_tick: ELECTION_TICKS as usize,
            min_election_tick: ELECTION_TICKS as usize,
            max_election_tick: MAX_ELECTION_TICKS as usize,
            heartbeat_tick: HEARTBEAT_TICKS,
            applied: applied.index,
            max_size_per_msg: MESSAGE_BYTES,
            max_inflight_msgs: IN_FLIGHT,
            check_quorum: true,
            pre_vote: true,
            max_uncommitted_size: UNCOMMITTED_BYTES,
            max_committed_size_per_ready: 16 << 20,
            // Followers learn the commit index from the next append or heartbeat, which saves a round of messages per
            // lone entry.
            skip_bcast_commit: true,
            ..Config::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raw = RawNode::new(&config, log, &logger).map_err(|e| failed(shard, &e))?;
        Ok(Self {
            raw,
            me,
            first_leader: first_leader && fresh,
            collected: None,
            drawn_for: (u64::MAX, StateRole::Follower, 0),
            timeout: ELECTION_TICKS,
            last_leader: 0,
            quiet: if fresh { 0 } else { ELECTION_TICKS },
            restart: (!fresh).then(Restart::default),
            ticks: 0,
            handed_over: None,
            transfer_ticks_left: 0,
            fetching: Vec::new(),
            gathered: Vec::new(),
            gathered_bytes: 0,
            due: false,
            idleness: idle::Idleness::default(),
        })
    }

    fn shard(&self) -> ShardId {
        self.raw.store().shard()
    }

    /// Returns the replica's Raft status.
    pub fn raft_status(&self) -> RaftStatus {
        let raft = &self.raw.raft;
        let leads = raft.state == StateRole::Leader;
        RaftStatus {
            term: raft.term,
            leader: (raft.leader_id != 0).then(|| codec::host(raft.leader_id)),
            leads,
            ready: leads && raft.apply_to_current_term(),
            last: raft.raft_log.last_index(),
            members: codec::members(&self.raw.store().members),
        }
    }

    /// Processes an incoming message, dropping it if it is stale. Returns `true` if the caller must fetch a snapshot
    /// from the sender and pass it to [`Self::install`].
    pub fn step(&mut self, message: RaftMessage) -> bool {
        if message.to != self.me || self.withholds_vote(&message) {
            return false;
        }
        match &message.body {
            RaftBody::FetchState { index, log_term } => {
                let at = LogPosition { index: *index, term: *log_term };
                let alive = RaftBody::Heartbeat { commit: 0, context: Bytes::new() };
                let (from, term) = (message.from, message.term);
                self.step_in(RaftMessage { body: alive, ..message });
                if at.index > self.raw.raft.raft_log.committed {
                    // The heartbeat above resets the election timer while the snapshot is fetched.
                    return true;
                }
                // This replica is already up to date. Stepping the snapshot makes the `raft` crate report that to the
                // leader.
                let members = codec::members(&self.raw.store().members);
                self.step_state(from, term, at, &members);
                return false;
            }
            RaftBody::StateFailed => {
                self.raw.report_snapshot(codec::id(message.from), SnapshotStatus::Failure);
                return false;
            }
            RaftBody::Heartbeat { commit, .. } if self.has_forgotten(message.term, *commit) => {
                self.report_forgotten(message.from, message.term, *commit);
                return false;
            }
            RaftBody::AppendReply { index: 0, reject: true, reject_hint, .. } => {
                self.resend_forgotten(message.from, message.term, *reject_hint);
                return false;
            }
            // Before a restart, this replica may have confirmed a leader lease that is still valid.
            RaftBody::Vote { .. } if self.quiet > 0 => return false,
            RaftBody::Vote { .. } | RaftBody::TakeOver if !self.raw.store().is_whole() => return false,
            _ => {}
        }
        self.step_in(message);
        false
    }

    fn step_in(&mut self, message: RaftMessage) {
        if let Some(message) = codec::message_in(message) {
            // This fails only for stale messages and messages from non-members.
            let _ = self.raw.step(message);
        }
    }

    /// Advances time by one tick. `rng(n)` must return a random number below `n`.
    pub fn tick(&mut self, rng: &mut dyn FnMut(u32) -> u32) {
        self.draw(rng);
        self.quiet = self.quiet.saturating_sub(1);
        self.ticks = self.ticks.wrapping_add(1);
        if self.raw.store().is_whole() {
            self.tick_node();
        }
        self.abort_transfer();
        self.draw(rng);
        let unled = self.raw.raft.leader_id == 0 && self.raw.raft.term == FIRST.term;
        if self.first_leader && unled && self.ticks.is_multiple_of(FIRST_ELECTION_TICKS) {
            // Fails only if this replica is not a voter.
            let _ = self.raw.campaign();
        }
        if self.raw.raft.state == StateRole::Leader {
            self.watch_fetches();
        }
        self.due = !self.gathered.is_empty();
    }

    /// Sets the election timeout. The `raft` crate randomizes it with its own generator, so this overrides it wherever
    /// the crate may have done so.
    fn draw(&mut self, rng: &mut dyn FnMut(u32) -> u32) {
        let raft = &self.raw.raft;
        let now = (raft.term, raft.state, raft.leader_id);
        if now != self.drawn_for {
            self.drawn_for = now;
            if raft.leader_id != 0 {
                self.last_leader = raft.leader_id;
            }
            // One extra tick: the followers that heard the leader last would still refuse to vote.
            self.timeout = ELECTION_TICKS + 1 + self.turn().min(TURN_LAST) * TURN_TICKS + rng(JITTER_TICKS);
        }
        self.raw.raft.set_randomized_election_timeout(self.timeout as usize);
    }

    /// Returns the number of voters between the last leader and this replica, in id order.
    fn turn(&self) -> u32 {
        let me = codec::id(self.me);
        let voters = &self.raw.store().members.voters;
        let wrapped = |id: u64| (id <= self.last_leader, id);
        voters.iter().filter(|id| **id != self.last_leader && wrapped(**id) < wrapped(me)).count() as u32
    }

    /// Times out snapshot fetches, because a follower that dies during one never reports the failure.
    fn watch_fetches(&mut self) {
        let progress = self.raw.raft.prs().iter();
        let waiting = progress.filter(|(_, p)| p.state == ProgressState::Snapshot).map(|(id, _)| *id);
        let before = std::mem::take(&mut self.fetching);
        let age = |id| before.iter().find(|(other, _)| *other == id).map_or(0, |(_, age)| age + 1);
        self.fetching = waiting.map(|id| (id, age(id))).collect();
        for (id, _) in self.fetching.extract_if(.., |(_, age)| *age >= FETCH_TICKS) {
            self.raw.report_snapshot(id, SnapshotStatus::Failure);
        }
    }

    /// Records that a follower is still fetching a snapshot, which restarts its timeout.
    pub fn record_fetch_progress(&mut self, from: HostId) {
        for (id, age) in &mut self.fetching {
            if *id == codec::id(from) {
                *age = 0;
            }
        }
    }

    /// Proposes an entry. Returns the position that it will have if it commits in this term.
    pub fn propose(&mut self, data: Vec<u8>) -> Result<LogPosition, Refused> {
        if self.raw.raft.state != StateRole::Leader {
            return Err(Refused);
        }
        self.raw.propose(Vec::new(), data).map_err(|_| Refused)?;
        Ok(LogPosition { index: self.raw.raft.raft_log.last_index(), term: self.raw.raft.term })
    }

    /// Proposes a membership change.
    pub fn change_members(&mut self, change: MembersChange) -> Result<(), Refused> {
        if self.raw.raft.state != StateRole::Leader || self.raw.raft.has_pending_conf() {
            return Err(Refused);
        }
        self.raw.propose_conf_change(Vec::new(), codec::change(change)).map_err(|_| Refused)
    }

    /// Starts transferring leadership to another voter.
    ///
    /// For the rest of the term this replica issues no confirmations, and its earlier ones are void: the caller must
    /// discard them before sending any message. If the target does not take over within half of [`ELECTION_TICKS`],
    /// this replica steps down and campaigns for a new term.
    pub fn hand_over(&mut self, to: HostId) {
        if self.raw.raft.state == StateRole::Leader && to != self.me {
            self.handed_over = Some(self.raw.raft.term);
            self.transfer_ticks_left = ELECTION_TICKS / 2;
            self.raw.transfer_leader(codec::id(to));
        }
    }

    /// Abandons a leadership transfer that has timed out. The target could still take over, so the current term is
    /// unusable and this replica campaigns for a new one. Voters need not wait for the leader lease to expire, because
    /// it was this replica's own.
    fn abort_transfer(&mut self) {
        let raft = &mut self.raw.raft;
        if raft.state != StateRole::Leader || self.handed_over != Some(raft.term) {
            return;
        }
        self.transfer_ticks_left = self.transfer_ticks_left.saturating_sub(1);
        if self.transfer_ticks_left == 0 || raft.lead_transferee.is_none() {
            let (me, term) = (raft.id, raft.term);
            raft.become_follower(term, raft::INVALID_ID);
            let mut stand = Message { from: me, to: me, term, ..Message::default() };
            stand.set_msg_type(MessageType::MsgTimeoutNow);
            // Fails only if this replica is no longer a voter.
            let _ = raft.step(stand);
        }
    }

    /// Whether a member has all but the newest entries of the log.
    ///
    /// This goes by the acknowledged index, because a member that received a snapshot stays in the probe state until
    /// the next entry, which may not come for a long time. The member must have at least the last membership change,
    /// and so everything that an erased replica on that host may have had. Without that it would be a voter that never
    /// votes.
    pub fn caught_up(&self, host: HostId) -> bool {
        let raft = &self.raw.raft;
        let (last, least) = (raft.raft_log.last_index(), raft.pending_conf_index);
        let progress = raft.prs().get(codec::id(host));
        progress.is_some_and(|p| p.state != ProgressState::Snapshot && p.matched >= least && p.matched + 64 >= last)
    }

    /// Asks the voters to confirm that this replica is the leader at `moment`, which must increase with every call.
    ///
    /// The result appears in [`Outcome::confirmed`]. It guarantees that no other leader can be elected for
    /// [`ELECTION_TICKS`] - 1 ticks after `moment`. A leadership transfer breaks that guarantee, so nothing is
    /// confirmed in a term in which one has begun.
    pub fn confirm(&mut self, moment: u64) {
        let raft = &self.raw.raft;
        if raft.state == StateRole::Leader && self.handed_over != Some(raft.term) {
            self.raw.read_index(moment.to_be_bytes().to_vec());
        }
    }

    /// Whether [`Self::collect`] has work to do.
    pub fn has_ready(&self) -> bool {
        self.raw.has_ready() || self.should_apply_now()
    }

    /// Whether the committed entries should be applied now. A follower waits for more: applying a batch is cheaper than
    /// applying entries one by one between messages that the leader is waiting for.
    fn should_apply_now(&self) -> bool {
        let leads = self.raw.raft.state == StateRole::Leader;
        !self.gathered.is_empty() && (leads || self.due || self.gathered_bytes >= GATHERED_BYTES)
    }

    /// Adds pending writes to `batch`, and adds the messages that may be sent before those writes to `out`. Returns
    /// whether the batch must be flushed. Call [`Self::persisted`] once it is written.
    pub fn collect(&mut self, batch: &mut Batch, out: &mut Outcome) -> bool {
        assert!(self.collected.is_none(), "the previously collected batch has not been persisted");
        let mut ready = self.raw.ready();
        self.send(ready.take_messages(), out);
        let log = self.raw.mut_store();
        if !ready.snapshot().is_empty() {
            let metadata = ready.snapshot().get_metadata();
            let at = LogPosition { index: metadata.index, term: metadata.term };
            log.begin_at(batch, at, metadata.get_conf_state().clone());
            // The snapshot already contains these entries.
            self.gathered.clear();
            self.gathered_bytes = 0;
            out.installed = true;
        }
        log.store_floor(batch);
        log.append(batch, ready.entries());
        if let Some(promises) = ready.hs() {
            log.promise(batch, promises);
        }
        let flush = ready.must_sync();
        self.collected = Some(ready);
        flush
    }

    /// Continues after the batch from [`Self::collect`] has been written.
    pub fn persisted(&mut self, out: &mut Outcome) {
        let Some(mut ready) = self.collected.take() else { return };
        let confirmed = ready.take_read_states().into_iter().filter_map(|state| state.request_ctx.try_into().ok());
        let handed_over = self.handed_over == Some(self.raw.raft.term);
        out.confirmed.extend(confirmed.map(u64::from_be_bytes).filter(|_| !handed_over));
        let committed = ready.take_committed_entries();
        self.send(ready.take_persisted_messages(), out);
        self.gather(committed);
        let mut light = self.raw.advance_append(ready);
        self.send(light.take_messages(), out);
        self.gather(light.take_committed_entries());
        if self.should_apply_now() {
            self.commit(out);
        }
    }

    fn gather(&mut self, committed: Vec<Entry>) {
        self.gathered_bytes += committed.iter().map(|entry| entry.data.len()).sum::<usize>();
        self.gathered.extend(committed);
    }

    fn send(&self, messages: Vec<Message>, out: &mut Outcome) {
        let shard = self.shard();
        out.messages.extend(messages.into_iter().filter_map(|message| codec::message_out(shard, message)));
    }

    fn commit(&mut self, out: &mut Outcome) {
        (self.gathered_bytes, self.due) = (0, false);
        for entry in std::mem::take(&mut self.gathered) {
            let at = LogPosition { index: entry.index, term: entry.term };
            let data = match entry.get_entry_type() {
                EntryType::EntryNormal if entry.data.is_empty() => CommittedData::Empty,
                EntryType::EntryNormal => CommittedData::Shard(Bytes::from(entry.data)),
                EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => self.change(&entry),
            };
            out.committed.push(Committed { at, data });
        }
    }

    fn change(&mut self, entry: &Entry) -> CommittedData {
        // An invalid change, such as removing a non-member, is a no-op.
        match self.raw.apply_conf_change(&codec::change(codec::change_of(entry))) {
            Ok(state) => {
                let members = codec::members(&state);
                // A last voter that forgot this commit would wait for ever for the vote of a replica that has been erased.
                if members.voters == [self.me] && self.raw.store().members.voters.len() > 1 {
                    // A store that fails here also fails to apply the entry, so the other replica stays.
                    let _ = self.raw.store().flush_commit(entry.index);
                }
                self.raw.mut_store().members = state;
                CommittedData::Members(members)
            }
            Err(_) => CommittedData::Empty,
        }
    }

    /// Records that the shard has applied all entries up to `at`, or, after [`Self::persisted`], has loaded the
    /// installed snapshot.
    pub fn applied(&mut self, at: LogPosition) {
        self.raw.mut_store().applied = at;
        self.raw.advance_apply_to(at.index);
    }

    /// Offers a complete snapshot fetched from `leader` as a replacement for the log. [`Outcome::installed`] reports
    /// whether it was accepted. If so, the caller must switch to the new state in the same batch that it collected, and
    /// then reopen the shard.
    pub fn install(&mut self, leader: HostId, at: LogPosition, members: &Members) {
        self.step_state(leader, self.raw.raft.term, at, members);
    }

    fn step_state(&mut self, from: HostId, term: u64, at: LogPosition, members: &Members) {
        let mut message = Message { from: codec::id(from), to: codec::id(self.me), term, ..Message::default() };
        message.set_msg_type(MessageType::MsgSnapshot);
        *message.mut_snapshot() = codec::snapshot(at, &codec::conf_state(members));
        // This fails only for stale messages.
        let _ = self.raw.step(message);
    }

    /// Truncates the log up to `upto`, but not beyond the applied index.
    pub fn truncate(&mut self, batch: &mut Batch, upto: u64) -> Result<(), ConsensusError> {
        self.raw.mut_store().truncate(batch, upto)
    }

    /// First index of the log.
    pub fn first(&self) -> u64 {
        self.raw.store().first()
    }

    /// Reports that a message to `host` was lost.
    pub fn unreachable(&mut self, host: HostId) {
        self.raw.report_unreachable(codec::id(host));
    }
}

fn failed(shard: ShardId, error: &raft::Error) -> ConsensusError {
    ConsensusError::Raft { shard, reason: error.to_string() }
}
