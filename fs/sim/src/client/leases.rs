//! The client's side of leases: registering with leaders, renewing, and releasing revoked leases. Models `client`'s
//! `leases.rs` and `Shards::register` in its `shard.rs`.

use std::collections::BTreeMap;

use forebay_cache::{EvictionCandidate, claims};
use forebay_types::{Cred, Epoch, HostId, InodeId, LeaseMode, ShardId, limits};
use forebay_wire::lease::{LeaseReply, LeaseRequest, LeaseStatus, Registration, ReleasedLease, Revoke};
use forebay_wire::meta::{LeaseReclaim, LocksHeld, MetaCall, MetaError, MetaReply, MetaRequest, ReadOp};

use super::tasks::TaskStep;
use super::{CallPurpose, Client, OutCall, RETRY_FIRST_NS, RETRY_LONGEST_NS, SHARD_TIMEOUT_NS, TIMEOUT_NS};
use crate::event::{Step, Timer};
use crate::faults::InjectedBug;
use crate::host::FS;
use crate::net::{Body, Node};

/// A client trusts a lease for only part of its duration, because clocks drift.
const LEASE_VALID_NS: u64 = limits::LEASE_MS * 1_000_000 / 10 * 9;
const POLL_WAIT_MS: u32 = 2_500;
const POLL_SLACK_NS: u64 = 1_000_000_000;
pub(super) const POLL_PAUSE_NS: u64 = 50_000_000;

/// A registration with a shard's leader in progress.
pub(super) struct RegistrationAttempt {
    /// When the previous leases expire.
    good: u64,
    good_until: u64,
    until: u64,
    pause: u64,
    number: u64,
    claims: Vec<InodeId>,
    being_created: Vec<InodeId>,
}

/// A lease poll in flight, or the backoff after one.
pub(super) struct LeasePoll {
    known: Vec<Registration>,
    good_until: u64,
    call: Option<u64>,
    number: u64,
}

/// A lease release in progress.
pub(super) struct Give {
    shard: ShardId,
    introduction: u64,
    given: ReleasedLease,
}

impl Client {
    /// Registers the session with a shard's leader. `number` is the registration that became invalid.
    pub(super) fn register(&mut self, shard: ShardId, number: u64, step: &mut Step<'_>) {
        if self.introductions.contains_key(&shard) || self.cache.number(shard) != number {
            return;
        }
        let good = self.cache.begin_registration(shard);
        self.give_up_shared(shard);
        let until = self.now(step) + TIMEOUT_NS;
        let introduction = RegistrationAttempt {
            good,
            good_until: 0,
            until,
            pause: RETRY_FIRST_NS,
            number: 0,
            claims: Vec::new(),
            being_created: Vec::new(),
        };
        self.introductions.insert(shard, introduction);
        self.try_registration(shard, step);
    }

    fn give_up_shared(&mut self, shard: ShardId) {
        for ino in self.cache.shared(shard) {
            self.cache.release_lease(ino, None);
        }
    }

    fn try_registration(&mut self, shard: ShardId, step: &mut Step<'_>) {
        let (now, host, id) = (self.now(step), self.leader(shard), self.number());
        let Some(introduction) = self.introductions.get_mut(&shard) else { return };
        introduction.good_until = now + LEASE_VALID_NS;
        let good = now < introduction.good;
        if !good {
            step.watch.log.in_doubt(self.session, shard);
            self.writes_in_doubt(shard, step);
        }
        let exclusive: Vec<LeaseReclaim> = claims(&self.cache, shard, &self.delegation_cache.releasing(shard), good);
        if let Some(introduction) = self.introductions.get_mut(&shard) {
            introduction.claims = exclusive.iter().map(|claim| claim.ino).collect();
            introduction.being_created = self.delegation_cache.being_created(shard).collect();
        }
        *self.registered.entry(shard).or_default() += 1;
        let (inodes, rested) = self.opens.register(shard);
        self.tell_closed(rested, step);
        let locks = LocksHeld { good, locks: self.held.of_shard(shard) };
        let op = ReadOp::Register { inodes, exclusive, locks, leases: self.wants_leases };
        let call = MetaCall::Read { fs: FS, session: self.session, cred: Cred::ROOT, op };
        let request = MetaRequest { shard, epoch: Epoch(0), number: id, call };
        let purpose = CallPurpose::RegistrationAttempt(shard);
        self.calls.insert(id, OutCall { purpose, host, shard, ticket: None, number: 0 });
        step.send(self.node(), Node::Host(host), Body::Call { id, request, timeout_ns: SHARD_TIMEOUT_NS });
        self.after(step, SHARD_TIMEOUT_NS, Timer::Call(id));
    }

    pub(super) fn on_registration_reply(
        &mut self,
        shard: ShardId,
        host: HostId,
        reply: Option<MetaReply>,
        step: &mut Step<'_>,
    ) {
        match reply {
            Some(MetaReply::Introduced { number, exclusive, lost: locks }) => {
                let Some(introduction) = self.introductions.remove(&shard) else { return };
                if self.delegation_cache.has_overtaken(&introduction.being_created, &exclusive) {
                    self.introductions.insert(shard, introduction);
                    return self.try_registration(shard, step);
                }
                self.lose_locks(&locks);
                let lost = self.delegation_cache.must_be_lost(&introduction.claims, &exclusive);
                if lost {
                    self.forget_delegations(shard, step);
                }
                for ino in self.delegation_cache.lost_leases(&introduction.claims, &exclusive) {
                    self.lose_writes(ino, step);
                }
                exclusive.iter().for_each(|ino| self.writes_reclaimed(*ino, step));
                // Replies from an earlier leader may have arrived meanwhile.
                self.give_up_shared(shard);
                self.cache.registered(shard, number, &exclusive, introduction.good_until);
                if lost {
                    self.delegations_lost(step);
                }
                self.known_to(shard, step);
                self.start_polls(step);
                return self.registration_ended(shard, step);
            }
            Some(MetaReply::Error(MetaError::SessionEnded(_))) => return self.start(step),
            Some(MetaReply::Error(MetaError::NotServed { leader, .. })) => self.not_leader(shard, host, leader),
            Some(_) => {}
            None => self.not_leader(shard, host, None),
        }
        let (now, number) = (self.now(step), self.number());
        let Some(introduction) = self.introductions.get_mut(&shard) else { return };
        let pause = introduction.pause;
        if now + pause >= introduction.until {
            self.introductions.remove(&shard);
            return self.registration_ended(shard, step);
        }
        introduction.pause = (pause * 2).min(RETRY_LONGEST_NS);
        introduction.number = number;
        self.after(step, pause, Timer::Register(shard, number));
    }

    pub(super) fn on_registration_timer(&mut self, shard: ShardId, number: u64, step: &mut Step<'_>) {
        if self.introductions.get(&shard).is_some_and(|introduction| introduction.number == number) {
            self.try_registration(shard, step);
        }
    }

    /// Polls each host for the shards that it leads and that no poll covers yet.
    pub(super) fn start_polls(&mut self, step: &mut Step<'_>) {
        let mut wanted: BTreeMap<HostId, Vec<Registration>> = BTreeMap::new();
        for (shard, number, seen) in self.cache.registrations() {
            wanted.entry(self.leader(shard)).or_default().push(Registration { shard, number, seen });
        }
        let about = |known: &[Registration]| known.iter().map(|known| (known.shard, known.number)).collect::<Vec<_>>();
        for (host, mut known) in wanted {
            known.sort_unstable_by_key(|known| known.shard);
            match self.polls.get(&host) {
                Some(same) if about(&same.known) == about(&known) => continue,
                Some(LeasePoll { call: Some(call), .. }) => drop(self.calls.remove(call)),
                _ => {}
            }
            let id = self.number();
            let shard = known[0].shard;
            self.calls.insert(id, OutCall { purpose: CallPurpose::Poll(host), host, shard, ticket: None, number: 0 });
            let request = LeaseRequest::Poll { session: self.session, shards: known.clone(), wait_ms: POLL_WAIT_MS };
            let good_until = self.now(step) + LEASE_VALID_NS;
            self.polls.insert(host, LeasePoll { known, good_until, call: Some(id), number: id });
            let timeout_ns = u64::from(POLL_WAIT_MS) * 1_000_000 + POLL_SLACK_NS;
            step.send(self.node(), Node::Host(host), Body::Lease { id, request, timeout_ns });
            self.after(step, timeout_ns, Timer::Call(id));
        }
    }

    /// Handles a poll's reply or timeout.
    pub(super) fn polled(&mut self, host: HostId, reply: Option<LeaseReply>, step: &mut Step<'_>) {
        let Some(poll) = self.polls.get_mut(&host) else { return };
        let registrations = match reply {
            Some(LeaseReply::Statuses(registrations)) if registrations.len() == poll.known.len() => registrations,
            _ => {
                poll.call = None;
                let number = poll.number;
                return self.after(step, POLL_PAUSE_NS, Timer::Poll(host, number));
            }
        };
        let Some(poll) = self.polls.remove(&host) else { return };
        for (known, standing) in poll.known.iter().zip(registrations) {
            match standing {
                LeaseStatus::Valid { told, revokes } => {
                    self.known_to(known.shard, step);
                    self.cache.renewed(known.shard, known.number, told, poll.good_until);
                    revokes.into_iter().for_each(|revoke| self.give_back(known, revoke, step));
                }
                LeaseStatus::Unknown => self.register(known.shard, known.number, step),
            }
        }
        self.start_polls(step);
        self.offer(step);
    }

    /// Offers the oldest leases if there are too many. Offers are repeated until revoked, so they need no reply.
    fn offer(&mut self, step: &mut Step<'_>) {
        for EvictionCandidate { ino, .. } in
            self.cache.oldest(self.cache.len().saturating_sub(self.max_cached), self.now(step))
        {
            let (shard, id) = (ino.shard(), self.number());
            let (session, number) = (self.session, self.cache.number(shard));
            let request = LeaseRequest::Offer { session, shard, number, fs: FS, inodes: vec![ino] };
            let offer = Body::Lease { id, request, timeout_ns: POLL_SLACK_NS };
            step.send(self.node(), Node::Host(self.leader(shard)), offer);
        }
    }

    /// After a failed poll's backoff, calls each of its shards to find the current leaders.
    pub(super) fn poll_wakes(&mut self, host: HostId, number: u64, step: &mut Step<'_>) {
        if self.polls.get(&host).is_none_or(|poll| poll.number != number) {
            return;
        }
        let Some(poll) = self.polls.remove(&host) else { return };
        for known in poll.known {
            self.not_leader(known.shard, host, None);
            self.register(known.shard, known.number, step);
        }
        self.start_polls(step);
    }

    pub(super) fn give_back(&mut self, known: &Registration, revoke: Revoke, step: &mut Step<'_>) {
        let Revoke { fs, ino, keep, number, .. } = revoke;
        // An older client treats this inode like any unknown one.
        if ino == InodeId::FLUSH && step.faults.ranging >> self.id & 1 == 1 {
            let files = self.writes.dirty().into_iter().filter(|file| file.shard() == known.shard);
            let flushed = ReleasedLease { fs, ino, keep: Some(LeaseMode::Exclusive), number };
            let last = [TaskStep::SendLog, TaskStep::Tell(known.shard, known.number, flushed)];
            return self.begin_job(files.map(TaskStep::WriteBack).chain(last), step);
        }
        let now = self.now(step);
        if let Some(until) = self.delegation_cache.time_slice_end(ino, now) {
            return self.after(step, until - now, Timer::Turn(*known, revoke));
        }
        if keep.is_none() {
            self.end_rests([ino], step);
        }
        let is_behind = step.bug != Some(InjectedBug::KeptCache) && {
            let is_here = self.delegation_cache.may_have_unsent(ino);
            self.cache.begin_write_back(ino, keep, is_here, number)
        };
        let mut todo = Vec::new();
        todo.extend(self.delegation_cache.has_file(ino).then_some(TaskStep::WriteBack(ino)));
        todo.push(TaskStep::GiveBack(ino));
        todo.extend(is_behind.then_some(TaskStep::WriteBack(ino)));
        if step.bug == Some(InjectedBug::LateWriteBack) {
            todo.retain(|next| matches!(next, TaskStep::GiveBack(_)));
        }
        todo.extend(is_behind.then_some(TaskStep::EndWriteBack(ino)));
        // Sometimes simulate a kernel that delays the release.
        if keep.is_none() && number % 7 == 0 {
            let keep = Some(LeaseMode::Shared);
            todo.push(TaskStep::Tell(known.shard, known.number, ReleasedLease { fs, ino, keep, number }));
        }
        todo.push(TaskStep::Tell(known.shard, known.number, ReleasedLease { fs, ino, keep, number }));
        self.begin_job(todo, step);
    }

    /// Starts releasing a lease.
    pub(super) fn start_release(
        &mut self,
        shard: ShardId,
        introduction: u64,
        given: ReleasedLease,
        step: &mut Step<'_>,
    ) {
        let id = self.number();
        self.gives.insert(id, Give { shard, introduction, given });
        self.tell_given(id, step);
    }

    /// Sends a release, retrying until the leader accepts it or the registration changes.
    pub(super) fn tell_given(&mut self, give: u64, step: &mut Step<'_>) {
        let Some(Give { shard, introduction, given }) = self.gives.get(&give) else { return };
        let (shard, number, given) = (*shard, *introduction, *given);
        if self.cache.number(shard) != number {
            self.gives.remove(&give);
            return;
        }
        let (host, id) = (self.leader(shard), self.number());
        let request = LeaseRequest::Give { session: self.session, shard, number, leases: vec![given] };
        self.calls.insert(id, OutCall { purpose: CallPurpose::Give(give), host, shard, ticket: None, number });
        step.send(self.node(), Node::Host(host), Body::Lease { id, request, timeout_ns: POLL_SLACK_NS });
        self.after(step, POLL_SLACK_NS, Timer::Call(id));
    }

    /// Invalidates the cache for shards whose leases have expired.
    pub(super) fn lapse(&mut self, step: &Step<'_>) {
        let mut late = self.cache.lapse(self.now(step));
        late.sort_unstable();
        late.into_iter().for_each(|shard| self.give_up_shared(shard));
    }
}
