//! Shard calls, retried until they are answered or time out. Models `Shards::call_in` in `client`'s `shard.rs`.

use forebay_cache::AttemptTracker;
use forebay_types::{Epoch, OpId, ShardId};
use forebay_wire::lock::{LockCall, LockReply, LockRequest};
use forebay_wire::meta::{MetaAnswer, MetaCall, MetaError, MetaReply, MetaRequest, MutateOp};

use super::locks::LOCK_WAIT_NS;
use super::{CallPurpose, Client, OutCall, RETRY_FIRST_NS, RETRY_LONGEST_NS, Requester, SHARD_TIMEOUT_NS};
use crate::event::{Step, Timer};
use crate::faults::InjectedBug;
use crate::host::FS;
use crate::net::{Body, Node};

/// A request to a shard.
#[derive(Clone)]
enum Call {
    Meta(MetaCall),
    /// A lock call, with its number.
    Lock(u64, LockCall),
}

/// A call in progress, across its attempts.
pub(super) struct Ask {
    pub shard: ShardId,
    call: Call,
    until: u64,
    pause: u64,
    state: State,
    /// Identifies the current backoff timer.
    number: u64,
    attempted: AttemptTracker,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Called,
    /// Waiting for the session to register with the leader, optionally followed by a backoff.
    Introducing {
        pause: bool,
    },
    Pausing,
}

impl Ask {
    /// Describes the call's state.
    pub fn describe(&self) -> String {
        format!("at {}, {:?}", self.shard, self.state)
    }
}

impl Client {
    /// Starts a shard call. The caller must have no other call in progress.
    pub(super) fn call_shard(
        &mut self,
        requester: Requester,
        shard: ShardId,
        call: MetaCall,
        until: u64,
        step: &mut Step<'_>,
    ) {
        self.begin_shard_call(requester, shard, Call::Meta(call), until, step);
    }

    /// Disables retries of the call that was just started.
    pub(super) fn only_once(&mut self, requester: Requester) {
        if let Some(ask) = self.asks.get_mut(&requester) {
            ask.pause = ask.until;
        }
    }

    /// [`Self::call_shard`] for a lock call.
    pub(super) fn call_lock(
        &mut self,
        requester: Requester,
        shard: ShardId,
        (op, call): (u64, LockCall),
        until: u64,
        step: &mut Step<'_>,
    ) {
        self.begin_shard_call(requester, shard, Call::Lock(op, call), until, step);
    }

    fn begin_shard_call(&mut self, requester: Requester, shard: ShardId, call: Call, until: u64, step: &mut Step<'_>) {
        let (pause, state, attempted) = (RETRY_FIRST_NS, State::Called, AttemptTracker::default());
        self.asks.insert(requester, Ask { shard, call, until, pause, state, number: 0, attempted });
        self.send(requester, step);
    }

    /// Calls the shard's leader.
    fn send(&mut self, requester: Requester, step: &mut Step<'_>) {
        let now = self.now(step);
        let Some(shard) = self.asks.get(&requester).map(|ask| ask.shard) else { return };
        let number = self.cache.number(shard);
        if number == 0 {
            self.set(requester, State::Introducing { pause: false });
            return self.register(shard, 0, step);
        }
        let sends_all = step.bug == Some(InjectedBug::LogsFromAnybody);
        if matches!(requester, Requester::Batch(shard) if !sends_all && !self.is_in_flight(shard)) {
            return self.end_shard_call(requester, None, step);
        }
        if self.is_fenced(requester) {
            return self.end_shard_call(requester, None, step);
        }
        let (host, id) = (self.leader(shard), self.number());
        let ticket = Some(self.cache.begin(shard, now));
        if step.bug == Some(InjectedBug::FreshNumbers) {
            self.renumber(requester, step);
        }
        let Some(ask) = self.asks.get_mut(&requester) else { return };
        ask.attempted.sent(number);
        ask.state = State::Called;
        let wait_ns = if matches!(ask.call, Call::Lock(_, LockCall::Wait { .. })) { LOCK_WAIT_NS } else { 0 };
        let timeout_ns = ask.until.saturating_sub(now).min(wait_ns + SHARD_TIMEOUT_NS);
        let body = match ask.call.clone() {
            Call::Meta(call) => {
                let request = MetaRequest { shard, epoch: Epoch(0), number, call };
                Body::Call { id, request, timeout_ns }
            }
            Call::Lock(op, call) => {
                let (session, answered_below) = (self.session, self.locks_answered_below(shard));
                let request = LockRequest { shard, fs: FS, session, number, op, answered_below, call };
                Body::Lock { id, request, timeout_ns }
            }
        };
        self.calls.insert(id, OutCall { purpose: CallPurpose::Ask(requester), host, shard, ticket, number });
        step.send(self.node(), Node::Host(host), body);
        self.after(step, timeout_ns, Timer::Call(id));
    }

    /// Gives a retried mutation a new id, as if it were a new operation.
    fn renumber(&mut self, requester: Requester, step: &mut Step<'_>) {
        let Requester::Program(n) = requester else { return };
        self.last_sequence += 1;
        let id = OpId { session: self.session, sequence: self.last_sequence };
        let record = self.record_of(n);
        let Some(ask) = self.asks.get_mut(&requester) else { return };
        if let (Call::Meta(MetaCall::Mutate(mutation)), Some(record)) = (&mut ask.call, record) {
            mutation.id = id;
            step.history.name(record, id);
        }
    }

    fn set(&mut self, requester: Requester, state: State) {
        if let Some(ask) = self.asks.get_mut(&requester) {
            ask.state = state;
        }
    }

    fn end_ticket(&mut self, call: &OutCall) {
        if let Some(ticket) = call.ticket {
            self.cache.end(ticket);
        }
    }

    /// A call was answered.
    pub(super) fn answered(&mut self, requester: Requester, call: OutCall, answer: MetaAnswer, step: &mut Step<'_>) {
        let error = match &answer.reply {
            MetaReply::Error(MetaError::Posix(_)) => None,
            MetaReply::Error(error) => Some(error.clone()),
            _ => None,
        };
        if let (Some(MetaError::Split { dir }), Requester::Program(_)) = (&error, requester) {
            // The call had no effect: the name is in another partition.
            self.end_ticket(&call);
            if let Some(task) = self.task(requester) {
                task.split = Some(*dir);
            }
            return self.end_shard_call(requester, None, step);
        }
        let Some(error) = error else {
            self.learn(&call, &answer, step);
            self.end_ticket(&call);
            return self.end_shard_call(requester, Some(answer), step);
        };
        self.end_ticket(&call);
        self.refused(requester, &call, error, step);
    }

    /// A call about a lock was answered.
    pub(super) fn lock_answered(&mut self, requester: Requester, call: OutCall, reply: LockReply, step: &mut Step<'_>) {
        self.end_ticket(&call);
        match reply {
            LockReply::Error(error) if !matches!(error, MetaError::Posix(_)) => {
                self.refused(requester, &call, error, step)
            }
            reply => {
                if let (Some(_), Requester::Lock(id)) = (self.asks.remove(&requester), requester) {
                    self.lock_over(id, Some((reply, call.number)), step);
                }
            }
        }
    }

    fn refused(&mut self, requester: Requester, call: &OutCall, error: MetaError, step: &mut Step<'_>) {
        match error {
            MetaError::SessionEnded(_) => self.start(step),
            MetaError::NotIntroduced { .. } => {
                self.set(requester, State::Introducing { pause: true });
                self.register(call.shard, call.number, step);
                if !self.introductions.contains_key(&call.shard) {
                    self.pause(requester, step);
                }
            }
            MetaError::NotServed { leader, .. } => {
                self.not_leader(call.shard, call.host, leader);
                self.pause(requester, step);
            }
            _ => self.pause(requester, step),
        }
    }

    fn learn(&mut self, call: &OutCall, answer: &MetaAnswer, step: &mut Step<'_>) {
        let Some(ticket) = call.ticket else { return };
        for grant in &answer.grants {
            let mut grant = *grant;
            if step.bug == Some(InjectedBug::EndlessMoments) {
                grant.for_us = grant.for_us.map(|_| u32::MAX);
            }
            self.cache.accept_grant(ticket, call.number, &grant);
        }
        self.cache.accept_ranges(ticket, call.number, &answer.reply);
        for ino in &answer.stale {
            self.cache.invalidate(*ino);
        }
        let nameless = answer.grants.iter().filter(|grant| grant.attr.nlink == 0).map(|grant| grant.attr.ino);
        self.end_rests(nameless.chain(answer.stale.iter().copied()), step);
    }

    pub(super) fn not_answered(&mut self, requester: Requester, call: OutCall, step: &mut Step<'_>) {
        self.end_ticket(&call);
        self.not_leader(call.shard, call.host, None);
        self.pause(requester, step);
    }

    /// Backs off before the next attempt, or fails the call at its deadline.
    fn pause(&mut self, requester: Requester, step: &mut Step<'_>) {
        let (now, number) = (self.now(step), self.number());
        let Some(ask) = self.asks.get_mut(&requester) else { return };
        let pause = ask.pause;
        if now + pause >= ask.until {
            return self.end_shard_call(requester, None, step);
        }
        ask.pause = (pause * 2).min(RETRY_LONGEST_NS);
        (ask.state, ask.number) = (State::Pausing, number);
        self.after(step, pause, Timer::Ask(requester, number));
    }

    pub(super) fn on_call_timer(&mut self, requester: Requester, number: u64, step: &mut Step<'_>) {
        if self.asks.get(&requester).is_some_and(|ask| ask.number == number && ask.state == State::Pausing) {
            self.send(requester, step);
        }
    }

    /// Resumes the calls that waited for a registration, whatever its outcome.
    pub(super) fn registration_ended(&mut self, shard: ShardId, step: &mut Step<'_>) {
        let now = self.now(step);
        let all: Vec<Requester> =
            self.asks.iter().filter(|(_, ask)| ask.shard == shard).map(|(requester, _)| *requester).collect();
        for requester in all {
            let Some(ask) = self.asks.get(&requester) else { continue };
            let late = now >= ask.until;
            match ask.state {
                State::Introducing { .. } if late => self.end_shard_call(requester, None, step),
                State::Introducing { pause: true } => self.pause(requester, step),
                State::Introducing { pause: false } => self.send(requester, step),
                State::Called | State::Pausing => {}
            }
        }
    }

    /// Ends a call. Without a reply its outcome is unknown.
    fn end_shard_call(&mut self, requester: Requester, answer: Option<MetaAnswer>, step: &mut Step<'_>) {
        let Some(ask) = self.asks.remove(&requester) else { return };
        let beside = |op: &MutateOp| matches!(op, MutateOp::Rename { .. } | MutateOp::Rmdir { .. });
        if matches!(&ask.call, Call::Meta(MetaCall::Mutate(mutation)) if beside(&mutation.op))
            && ask.attempted.is_uncertain(answer.is_some())
        {
            self.cache.invalidate_directories();
        }
        match requester {
            Requester::Batch(shard) => self.batch_over(shard, answer, step),
            Requester::Lock(id) => self.lock_over(id, None, step),
            Requester::Program(_) | Requester::Job(_) => self.goes_on(requester, answer, step),
        }
    }
}
