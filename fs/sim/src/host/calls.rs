//! The metadata service: when a call may be answered, and which leases its reply grants. Models `server`'s
//! `metadata/calls.rs`. There each call is a task; here all calls are polled after every event.

use forebay_consensus::{CONFIRM_TIMEOUT_NS, ReadPermit};
use forebay_meta::touch::{directory_of, is_commit, moved, written};
use forebay_meta::{
    Claim, HOST_SESSION, HeldReply, Input, LocksReclaimed, MutationContext, PendingFlushes, Requester, can_propose,
    try_read,
};
use forebay_types::{Cred, Errno, FileKind, FsId, InodeId, LeaseMode, SessionId, ShardId};
use forebay_wire::meta::{
    Grant, LeaseReclaim, LocksHeld, MetaAnswer, MetaCall, MetaError, MetaReply, MetaRequest, MutateOp, OpenInode,
    ReadOp,
};

use super::{Host, Replica, Work, not_served};
use crate::event::{Step, Timer};
use crate::faults::InjectedBug;
use crate::net::{Body, Node};

/// A call that has not been answered.
pub(super) struct Call {
    /// The caller and its call id, or `None` for the host's own calls.
    from: Option<(Node, u64)>,
    shard: ShardId,
    number: u64,
    what: CallKind,
    stage: Stage,
    /// The caller's deadline.
    until_ns: u64,
    /// The caller has timed out, but the change still proceeds and keeps its claims.
    detached: bool,
    /// The term of the claims, and the inodes on which no other session may get an exclusive lease meanwhile.
    term: u64,
    claims: Vec<InodeId>,
    below: Vec<InodeId>,
    /// Directories in which it renames or removes an entry.
    moving: Vec<InodeId>,
    /// The flushes of other sessions that a read waits for.
    pending_flushes: PendingFlushes,
    /// What the driver answered.
    pub replied: Option<MetaReply>,
}

impl Call {
    /// Returns the caller and its call id.
    pub fn caller(&self) -> Option<(Node, u64)> {
        self.from
    }
}

pub(super) enum CallKind {
    Read {
        fs: FsId,
        session: SessionId,
        cred: Cred,
        op: ReadOp,
    },
    Register {
        fs: FsId,
        session: SessionId,
        inodes: Vec<OpenInode>,
        exclusive: Vec<LeaseReclaim>,
        locks: LocksHeld,
        leases: bool,
    },
    /// A mutation, a step of another shard, the end of a session, or the beginning of a split.
    Change {
        fs: FsId,
        input: Input,
    },
}

enum Stage {
    Begin,
    /// A session is registering.
    Join(ReadPermit),
    /// A read is being evaluated.
    Look(ReadPermit),
    /// The reply awaits confirmation of this host's leadership.
    Confirm {
        permit: ReadPermit,
        asked_ns: u64,
        until_ns: u64,
        answer: MetaAnswer,
    },
    Claim,
    ClaimBelow,
    Submitted,
    /// The reply awaits the revocation of stale leases.
    Settle(MetaReply),
}

/// The result of polling a call.
enum Look {
    Wait,
    Next,
    Done(Box<MetaAnswer>),
}

fn done(answer: impl Into<MetaAnswer>) -> Look {
    Look::Done(Box::new(answer.into()))
}

fn refused(error: impl Into<MetaError>) -> Look {
    done(MetaReply::Error(error.into()))
}

impl Host {
    /// Accepts a call.
    pub(super) fn call(&mut self, from: Node, id: u64, request: MetaRequest, timeout_ns: u64, step: &mut Step<'_>) {
        let MetaRequest { shard, number, call, .. } = request;
        let what = match call {
            MetaCall::Read { fs, session, op: ReadOp::Register { inodes, exclusive, locks, leases }, .. } => {
                CallKind::Register { fs, session, inodes, exclusive, locks, leases }
            }
            MetaCall::Read { fs, session, cred, op } => CallKind::Read { fs, session, cred, op },
            MetaCall::Mutate(mutation) => CallKind::Change { fs: mutation.fs, input: Input::Mutate(mutation) },
            MetaCall::Peer(step) => CallKind::Change { fs: step.fs, input: Input::Peer(step) },
            MetaCall::Stripes(_) => unreachable!("there are no drives here"),
        };
        self.begin_call(Some((from, id)), shard, number, what, timeout_ns, step);
    }

    /// Whether a matching change of the host's own is in progress.
    pub(super) fn is_under_way(&self, is_it: impl Fn(&Input) -> bool) -> bool {
        self.calls
            .values()
            .any(|call| call.from.is_none() && matches!(&call.what, CallKind::Change { input, .. } if is_it(input)))
    }

    pub(super) fn begin_call(
        &mut self,
        from: Option<(Node, u64)>,
        shard: ShardId,
        number: u64,
        what: CallKind,
        timeout_ns: u64,
        step: &mut Step<'_>,
    ) {
        let until_ns = self.now(step) + timeout_ns;
        self.last_call += 1;
        let (term, claims, below, moving) = (0, Vec::new(), Vec::new(), Vec::new());
        let (stage, detached) = (Stage::Begin, false);
        let (pending_flushes, replied) = (PendingFlushes::default(), None);
        let call = Call {
            from,
            shard,
            number,
            what,
            stage,
            until_ns,
            detached,
            term,
            claims,
            below,
            moving,
            pending_flushes,
            replied,
        };
        self.calls.insert(self.last_call, call);
        self.after(step, timeout_ns, Timer::Look);
    }

    /// Queues an ended session for the shards that this host leads. A failure is retried after the next heartbeat.
    pub(super) fn end_session(&mut self, session: SessionId) {
        if self.sessions.contains(&session) {
            self.ending.insert(session);
        }
    }

    fn end_sessions(&mut self, step: &mut Step<'_>) {
        for session in std::mem::take(&mut self.ending) {
            self.sessions.remove(&session);
            let led = self.replicas.values().filter(|replica| replica.lead.ready.is_some());
            for shard in led.map(|replica| replica.id).collect::<Vec<_>>() {
                let input = forebay_meta::host_mutation(FsId(0), MutateOp::EndSession { session });
                self.begin_call(None, shard, 0, CallKind::Change { fs: FsId(0), input }, 60_000_000_000, step);
            }
        }
    }

    /// Polls every call, and returns whether any made progress.
    pub(super) fn poll_calls(&mut self, step: &mut Step<'_>) -> bool {
        self.end_sessions(step);
        let mut moved = false;
        for id in self.calls.keys().copied().collect::<Vec<_>>() {
            let Some(mut call) = self.calls.remove(&id) else { continue };
            if call.detached {
                if call.replied.is_some() {
                    self.unclaim(&mut call);
                    moved = true;
                } else {
                    self.calls.insert(id, call);
                }
                continue;
            }
            let late = self.now(step) >= call.until_ns;
            let answer = loop {
                match self.look(id, &mut call, step) {
                    Look::Next => moved = true,
                    Look::Done(answer) => break Some(*answer),
                    Look::Wait if late => break Some(MetaReply::Error(MetaError::Busy).into()),
                    Look::Wait => break None,
                }
            };
            let Some(answer) = answer else {
                self.calls.insert(id, call);
                continue;
            };
            moved = true;
            let is_claimed = call.from.is_some() || !call.claims.is_empty();
            if late && is_claimed && matches!(call.stage, Stage::Submitted) {
                if let Some((to, id)) = call.from.take() {
                    step.send(self.node(), to, Body::Answer { id, answer });
                }
                call.detached = true;
                self.calls.insert(id, call);
                continue;
            }
            self.unclaim(&mut call);
            self.note_ended(&call, &answer.reply, step);
            if let Some((to, id)) = call.from {
                step.send(self.node(), to, Body::Answer { id, answer });
            }
        }
        moved
    }

    /// Handles the result of the host's own request to end a session.
    fn note_ended(&mut self, call: &Call, reply: &MetaReply, step: &mut Step<'_>) {
        let CallKind::Change { input: Input::Mutate(mutation), .. } = &call.what else { return };
        let (MutateOp::EndSession { session }, None) = (&mutation.op, call.from) else { return };
        let session = *session;
        if matches!(reply, MetaReply::Error(_)) {
            // This leader or the next one learns of it again from a heartbeat reply.
            self.sessions.insert(session);
            return;
        }
        let Some(replica) = self.replicas.get_mut(&call.shard) else { return };
        replica.opens.end_session(session);
        let reaps = replica.shard.reaps(&mut replica.opens).expect("store failed");
        replica.leader_leases.table.end_session(session);
        let gone_on = replica.book.end_session(session);
        self.wake_lock_waiters(&gone_on);
        self.submit_reaps(call.shard, reaps, step);
    }

    fn unclaim(&mut self, call: &mut Call) {
        let CallKind::Change { fs, .. } = call.what else { return };
        let Some(replica) = self.replicas.get_mut(&call.shard) else { return };
        let ours = replica.leader_leases.table.term() == call.term;
        for ino in call.claims.drain(..).chain(call.below.drain(..)).filter(|_| ours) {
            replica.leader_leases.table.unclaim((fs, ino));
        }
        for dir in call.moving.drain(..).filter(|_| ours) {
            replica.leader_leases.table.end_moving((fs, dir));
        }
    }

    fn look(&mut self, id: u64, call: &mut Call, step: &mut Step<'_>) -> Look {
        let now = self.now(step);
        let Some(replica) = self.replicas.get(&call.shard) else {
            return done(not_served(call.shard, None));
        };
        match std::mem::replace(&mut call.stage, Stage::Begin) {
            Stage::Begin => match &call.what {
                CallKind::Change { .. } => to(call, Stage::Claim),
                CallKind::Read { session, .. } | CallKind::Register { session, .. } => {
                    let permit = match replica.lead.begin(now) {
                        Ok(permit) => permit,
                        Err(leader) => return done(not_served(call.shard, leader)),
                    };
                    self.sessions.extend((*session != HOST_SESSION).then_some(*session));
                    if matches!(call.what, CallKind::Read { .. }) {
                        return to(call, Stage::Look(permit));
                    }
                    self.join(id, call, permit)
                }
            },
            Stage::Join(permit) => match call.replied.take() {
                Some(MetaReply::Done) => self.introduce(call, permit, now, step),
                Some(reply) => done(reply),
                None => stay(call, Stage::Join(permit)),
            },
            Stage::Look(permit) => self.look_up(call, permit, now, step),
            Stage::Confirm { permit, asked_ns, until_ns, answer } => {
                let lead = replica.lead;
                let unasked =
                    step.bug == Some(InjectedBug::UnconfirmedReads) && matches!(call.what, CallKind::Read { .. });
                if lead.allows(permit, asked_ns) || unasked {
                    return done(answer);
                }
                if now >= until_ns || !lead.is_same_term(permit) {
                    return done(not_served(call.shard, lead.leader));
                }
                stay(call, Stage::Confirm { permit, asked_ns, until_ns, answer })
            }
            Stage::Claim => self.claim(call, now),
            Stage::ClaimBelow => self.claim_below(id, call, now, step),
            Stage::Submitted => match call.replied.take() {
                Some(reply) => {
                    self.unclaim(call);
                    to(call, Stage::Settle(reply))
                }
                None => stay(call, Stage::Submitted),
            },
            Stage::Settle(reply) => self.settled(call, reply, now, step),
        }
    }

    fn join(&mut self, id: u64, call: &mut Call, permit: ReadPermit) -> Look {
        let CallKind::Register { session, leases, .. } = call.what else { return Look::Wait };
        match self.replicas[&call.shard].shard.has_joined(session).expect("store failed") {
            Some(joined) if joined || !leases => call.replied = Some(MetaReply::Done),
            Some(_) => self.inbox.push_back(Work::Input(call.shard, None, Input::Join { session }, Some(id))),
            None => return refused(MetaError::SessionEnded(session)),
        }
        to(call, Stage::Join(permit))
    }

    fn introduce(&mut self, call: &mut Call, permit: ReadPermit, now: u64, step: &mut Step<'_>) -> Look {
        let CallKind::Register { fs, session, inodes, exclusive, locks, leases } = &call.what else {
            return Look::Wait;
        };
        let Some(replica) = self.replicas.get_mut(&call.shard) else { return Look::Wait };
        let inodes = if step.bug == Some(InjectedBug::ForgottenOpens) { &[][..] } else { inodes.as_slice() };
        let version = |ino| replica.shard.attr(*fs, ino).expect("store failed").map(|attr| attr.version);
        let claim = |behind: &LeaseReclaim| Claim {
            inode: (*fs, behind.ino),
            good: behind.good,
            unchanged: version(behind.ino) == Some(behind.version),
            ranges: behind.is_for_ranges(),
        };
        let claims: Vec<Claim> = exclusive.iter().map(claim).collect();
        if !locks.good && !locks.locks.is_empty() && replica.leader_leases.table.awaits_others(*session, now) {
            return refused(MetaError::Busy);
        }
        let table = &mut replica.leader_leases.table;
        let introduced = if *leases {
            table.introduce(*session, call.number, &claims, now)
        } else {
            table.register_without_leases(*session, call.number, now).map(|number| (number, Vec::new()))
        };
        let Some((number, kept)) = introduced else { return refused(MetaError::Busy) };
        replica.opens.introduce(*fs, *session, call.number, inodes);
        let exclusive = kept.into_iter().map(|(_, ino)| ino).collect();
        let LocksReclaimed { lost, gone_on } = replica.book.introduce(*fs, *session, &locks.locks);
        self.wake_lock_waiters(&gone_on);
        let answer = MetaReply::Introduced { number, exclusive, lost }.into();
        self.confirm(call, permit, now, answer, step)
    }

    fn confirm(&self, call: &mut Call, permit: ReadPermit, now: u64, answer: MetaAnswer, step: &mut Step<'_>) -> Look {
        self.after(step, CONFIRM_TIMEOUT_NS, Timer::Look);
        to(call, Stage::Confirm { permit, asked_ns: now, until_ns: now + CONFIRM_TIMEOUT_NS, answer })
    }

    /// Admits a call if its session is registered and the leader knows all other sessions' leases.
    fn admit(&mut self, call: &Call, session: SessionId, now: u64) -> Result<(), MetaError> {
        let table = &mut self.replicas.get_mut(&call.shard).ok_or(MetaError::Busy)?.leader_leases.table;
        table.admit(call.shard, session, call.number, now)
    }

    fn look_up(&mut self, call: &mut Call, permit: ReadPermit, now: u64, step: &mut Step<'_>) -> Look {
        let CallKind::Read { fs, session, cred, op } = &call.what else { return Look::Wait };
        if let Err(error) = self.admit(call, *session, now) {
            let answer = MetaReply::Error(error).into();
            return self.confirm(call, permit, now, answer, step);
        }
        let Some(replica) = self.replicas.get_mut(&call.shard) else { return Look::Wait };
        let (requester, wall) = (Requester { fs: *fs, session: *session, cred }, self.clock.wall(step.now));
        let Replica { shard, opens, leader_leases, .. } = replica;
        let answer =
            try_read(shard, opens, &mut leader_leases.table, (now, wall), requester, op, &mut call.pending_flushes);
        let Some(mut answer) = answer.expect("store failed") else {
            return stay(call, Stage::Look(permit));
        };
        if let (MetaReply::Attr(attr), ReadOp::Open { write: true, .. }) = (&answer.reply, op)
            && step.bug == Some(InjectedBug::SharedExclusives)
        {
            let grant = Grant { attr: *attr, mode: LeaseMode::Exclusive, for_us: None, after: 0 };
            answer.grants.push(grant);
        }
        if let ReadOp::Open { ino, .. } = op
            && step.bug == Some(InjectedBug::ForgottenOpens)
        {
            replica.shard.read(*fs, *session, cred, &ReadOp::Close { ino: *ino, turn: u64::MAX }, &mut replica.opens);
        }
        if matches!(op, ReadOp::Close { .. } | ReadOp::CloseAll { .. } | ReadOp::OpenNext { .. }) {
            let reaps = replica.shard.reaps(&mut replica.opens).expect("store failed");
            self.submit_reaps(call.shard, reaps, step);
        }
        self.confirm(call, permit, now, answer, step)
    }

    /// Waits until no other session holds an exclusive lease on the inodes that a change names.
    fn claim(&mut self, call: &mut Call, now: u64) -> Look {
        let CallKind::Change { fs, input } = &call.what else { return Look::Wait };
        let (fs, shard) = (*fs, call.shard);
        let (named, session) = match input {
            Input::Mutate(mutation) => {
                self.sessions.extend((mutation.id.session != HOST_SESSION).then_some(mutation.id.session));
                if let Err(error) = self.admit(call, mutation.id.session, now) {
                    return refused(error);
                }
                (written(&mutation.op), Some(mutation.id.session))
            }
            Input::Peer(step) => (directory_of(&step.action).into_iter().collect(), None),
            Input::Split { dir, .. } => (vec![*dir], None),
            _ => (Vec::new(), None),
        };
        let Some(replica) = self.replicas.get_mut(&shard) else { return Look::Wait };
        if matches!(input, Input::Peer(_) | Input::Split { .. })
            && let Err(error) = replica.leader_leases.table.admit_internal(now)
        {
            return refused(error);
        }
        // A former leader stops waiting, so that the client tries the new one.
        if replica.lead.ready != Some(replica.leader_leases.table.term()) {
            return done(replica.not_served());
        }
        // Claims from an earlier term are void, even if this host led in it.
        if replica.leader_leases.table.term() != call.term {
            call.term = replica.leader_leases.table.term();
            (call.claims, call.below, call.moving) = (Vec::new(), Vec::new(), Vec::new());
        }
        for ino in named.into_iter().filter(|ino| ino.shard() == shard) {
            if call.claims.contains(&ino) {
                continue;
            }
            let commits = matches!(input, Input::Mutate(mutation) if is_commit(&mutation.op));
            let granted = match session {
                Some(session) if commits => replica.leader_leases.table.claim_for_commit((fs, ino), session, now),
                Some(session) => replica.leader_leases.table.claim((fs, ino), session, now),
                None => replica.leader_leases.table.claim_undelegated((fs, ino), now),
            };
            if !granted {
                return stay(call, Stage::Claim);
            }
            call.claims.push(ino);
        }
        if let (Input::Mutate(mutation), true) = (&input, call.moving.is_empty()) {
            call.moving =
                moved(&mutation.op).into_iter().map(|(dir, _)| dir).filter(|dir| dir.shard() == shard).collect();
            call.moving.iter().for_each(|dir| replica.leader_leases.table.begin_moving((fs, *dir)));
        }
        to(call, Stage::ClaimBelow)
    }

    /// Also claims this shard's directories that a mutation renames or removes by name.
    fn claim_below(&mut self, id: u64, call: &mut Call, now: u64, step: &Step<'_>) -> Look {
        let CallKind::Change { fs, input } = &call.what else { return Look::Wait };
        let (fs, shard, input) = (*fs, call.shard, input.clone());
        let Some(replica) = self.replicas.get_mut(&shard) else { return Look::Wait };
        if replica.leader_leases.table.term() != call.term {
            return to(call, Stage::Claim);
        }
        if let Input::Mutate(mutation) = &input {
            let names = moved(&mutation.op).into_iter().filter(|(dir, _)| dir.shard() == shard);
            let found = names.filter_map(|(dir, name)| replica.shard.find(fs, dir, name).expect("store failed"));
            let here = found.filter(|(ino, kind)| *kind == FileKind::Directory && ino.shard() == shard);
            let wanted: Vec<InodeId> = here.map(|(ino, _)| ino).collect();
            let table = &mut replica.leader_leases.table;
            for ino in std::mem::take(&mut call.below) {
                if wanted.contains(&ino) {
                    call.below.push(ino);
                } else {
                    table.unclaim((fs, ino));
                }
            }
            for ino in wanted {
                if !call.below.contains(&ino) {
                    if !table.claim_undelegated((fs, ino), now) {
                        return stay(call, Stage::ClaimBelow);
                    }
                    call.below.push(ino);
                }
            }
        }
        if let Input::Mutate(mutation) = &input
            && !can_propose(&replica.shard, &replica.leader_leases.table, mutation).expect("store failed")
            && step.bug != Some(InjectedBug::LogsFromAnybody)
        {
            return refused(Errno::Stale);
        }
        self.inbox.push_back(Work::Input(shard, Some(call.term), input, Some(id)));
        to(call, Stage::Submitted)
    }

    /// Answers a change once all stale leases are revoked.
    fn settled(&mut self, call: &mut Call, reply: MetaReply, now: u64, step: &mut Step<'_>) -> Look {
        let CallKind::Change { input, .. } = &call.what else { return Look::Wait };
        let Some(replica) = self.replicas.get_mut(&call.shard) else { return Look::Wait };
        let told = match input {
            Input::Mutate(mutation) => HeldReply::Mutation(mutation.id),
            Input::Peer(step) => HeldReply::Step(step.txn, step.step),
            _ => return done(reply),
        };
        match replica.leader_leases.can_reply(told, call.term, now) {
            Ok(false) if step.bug != Some(InjectedBug::AnswersWithoutBarrier) => {
                return stay(call, Stage::Settle(reply));
            }
            Ok(_) => {}
            Err(error) => return refused(error),
        }
        let Input::Mutate(mutation) = input else { return done(reply) };
        let session = mutation.id.session;
        if session == HOST_SESSION {
            return done(reply);
        }
        let answer = MutationContext::of(mutation).answer(&replica.shard, &mut replica.leader_leases, now, reply);
        done(answer.expect("store failed"))
    }
}

fn to(call: &mut Call, stage: Stage) -> Look {
    call.stage = stage;
    Look::Next
}

fn stay(call: &mut Call, stage: Stage) -> Look {
    call.stage = stage;
    Look::Wait
}
