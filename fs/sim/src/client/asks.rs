//! Shard calls, retried until they are answered or time out. Models `Shards::call_in` in `client`'s `shard.rs`.

use forebay_cache::Attempted;
use forebay_types::{Epoch, OpId, ShardId};
use forebay_wire::lock::{LockCall, LockReply, LockRequest};
use forebay_wire::meta::{MetaAnswer, MetaCall, MetaError, MetaReply, MetaRequest, MutateOp};

use super::locks::LOCK_WAIT_NS;
use super::{Client, For, OutCall, RETRY_FIRST_NS, RETRY_LONGEST_NS, SHARD_TIMEOUT_NS, Who};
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
    attempted: Attempted,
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
    pub(super) fn ask_shard(&mut self, who: Who, shard: ShardId, call: MetaCall, until: u64, step: &mut Step<'_>) {
        self.begin_ask(who, shard, Call::Meta(call), until, step);
    }

    /// Disables retries of the call that was just started.
    pub(super) fn only_once(&mut self, who: Who) {
        if let Some(ask) = self.asks.get_mut(&who) {
            ask.pause = ask.until;
        }
    }

    /// [`Self::ask_shard`] for a lock call.
    pub(super) fn ask_lock(
        &mut self,
        who: Who,
        shard: ShardId,
        (op, call): (u64, LockCall),
        until: u64,
        step: &mut Step<'_>,
    ) {
        self.begin_ask(who, shard, Call::Lock(op, call), until, step);
    }

    fn begin_ask(&mut self, who: Who, shard: ShardId, call: Call, until: u64, step: &mut Step<'_>) {
        let (pause, state, attempted) = (RETRY_FIRST_NS, State::Called, Attempted::default());
        self.asks.insert(who, Ask { shard, call, until, pause, state, number: 0, attempted });
        self.send(who, step);
    }

    /// Calls the shard's leader.
    fn send(&mut self, who: Who, step: &mut Step<'_>) {
        let now = self.now(step);
        let Some(shard) = self.asks.get(&who).map(|ask| ask.shard) else { return };
        let number = self.cache.number(shard);
        if number == 0 {
            self.set(who, State::Introducing { pause: false });
            return self.introduce(shard, 0, step);
        }
        let sends_all = step.bug == Some(InjectedBug::LogsFromAnybody);
        if matches!(who, Who::Batch(shard) if !sends_all && !self.is_on_its_way(shard)) {
            return self.ask_over(who, None, step);
        }
        if self.is_fenced(who) {
            return self.ask_over(who, None, step);
        }
        let (host, id) = (self.leader(shard), self.number());
        let ticket = Some(self.cache.begin(shard, now));
        if step.bug == Some(InjectedBug::FreshNumbers) {
            self.renumber(who, step);
        }
        let Some(ask) = self.asks.get_mut(&who) else { return };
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
        self.calls.insert(id, OutCall { purpose: For::Ask(who), host, shard, ticket, number });
        step.send(self.node(), Node::Host(host), body);
        self.after(step, timeout_ns, Timer::Call(id));
    }

    /// Gives a retried mutation a new id, as if it were a new operation.
    fn renumber(&mut self, who: Who, step: &mut Step<'_>) {
        let Who::Program(n) = who else { return };
        self.last_sequence += 1;
        let id = OpId { session: self.session, sequence: self.last_sequence };
        let record = self.record_of(n);
        let Some(ask) = self.asks.get_mut(&who) else { return };
        if let (Call::Meta(MetaCall::Mutate(mutation)), Some(record)) = (&mut ask.call, record) {
            mutation.id = id;
            step.history.name(record, id);
        }
    }

    fn set(&mut self, who: Who, state: State) {
        if let Some(ask) = self.asks.get_mut(&who) {
            ask.state = state;
        }
    }

    fn end_ticket(&mut self, call: &OutCall) {
        if let Some(ticket) = call.ticket {
            self.cache.end(ticket);
        }
    }

    /// A call was answered.
    pub(super) fn answered(&mut self, who: Who, call: OutCall, answer: MetaAnswer, step: &mut Step<'_>) {
        let error = match &answer.reply {
            MetaReply::Error(MetaError::Posix(_)) => None,
            MetaReply::Error(error) => Some(error.clone()),
            _ => None,
        };
        if let (Some(MetaError::Split { dir }), Who::Program(_)) = (&error, who) {
            // The call had no effect: the name is in another partition.
            self.end_ticket(&call);
            if let Some(task) = self.task(who) {
                task.split = Some(*dir);
            }
            return self.ask_over(who, None, step);
        }
        let Some(error) = error else {
            self.learn(&call, &answer, step);
            self.end_ticket(&call);
            return self.ask_over(who, Some(answer), step);
        };
        self.end_ticket(&call);
        self.refused(who, &call, error, step);
    }

    /// A call about a lock was answered.
    pub(super) fn lock_answered(&mut self, who: Who, call: OutCall, reply: LockReply, step: &mut Step<'_>) {
        self.end_ticket(&call);
        match reply {
            LockReply::Error(error) if !matches!(error, MetaError::Posix(_)) => self.refused(who, &call, error, step),
            reply => {
                if let (Some(_), Who::Lock(id)) = (self.asks.remove(&who), who) {
                    self.lock_over(id, Some((reply, call.number)), step);
                }
            }
        }
    }

    fn refused(&mut self, who: Who, call: &OutCall, error: MetaError, step: &mut Step<'_>) {
        match error {
            MetaError::SessionEnded(_) => self.start(step),
            MetaError::NotIntroduced { .. } => {
                self.set(who, State::Introducing { pause: true });
                self.introduce(call.shard, call.number, step);
                if !self.introductions.contains_key(&call.shard) {
                    self.pause(who, step);
                }
            }
            MetaError::NotServed { leader, .. } => {
                self.not_leader(call.shard, call.host, leader);
                self.pause(who, step);
            }
            _ => self.pause(who, step),
        }
    }

    fn learn(&mut self, call: &OutCall, answer: &MetaAnswer, step: &mut Step<'_>) {
        let Some(ticket) = call.ticket else { return };
        for grant in &answer.grants {
            let mut grant = *grant;
            if step.bug == Some(InjectedBug::EndlessMoments) {
                grant.for_us = grant.for_us.map(|_| u32::MAX);
            }
            self.cache.take_in(ticket, call.number, &grant);
        }
        for ino in &answer.stale {
            self.cache.outdate(*ino);
        }
        let nameless = answer.grants.iter().filter(|grant| grant.attr.nlink == 0).map(|grant| grant.attr.ino);
        self.end_rests(nameless.chain(answer.stale.iter().copied()), step);
    }

    pub(super) fn not_answered(&mut self, who: Who, call: OutCall, step: &mut Step<'_>) {
        self.end_ticket(&call);
        self.not_leader(call.shard, call.host, None);
        self.pause(who, step);
    }

    /// Backs off before the next attempt, or fails the call at its deadline.
    fn pause(&mut self, who: Who, step: &mut Step<'_>) {
        let (now, number) = (self.now(step), self.number());
        let Some(ask) = self.asks.get_mut(&who) else { return };
        let pause = ask.pause;
        if now + pause >= ask.until {
            return self.ask_over(who, None, step);
        }
        ask.pause = (pause * 2).min(RETRY_LONGEST_NS);
        (ask.state, ask.number) = (State::Pausing, number);
        self.after(step, pause, Timer::Ask(who, number));
    }

    pub(super) fn ask_wakes(&mut self, who: Who, number: u64, step: &mut Step<'_>) {
        if self.asks.get(&who).is_some_and(|ask| ask.number == number && ask.state == State::Pausing) {
            self.send(who, step);
        }
    }

    /// Resumes the calls that waited for a registration, whatever its outcome.
    pub(super) fn introduction_over(&mut self, shard: ShardId, step: &mut Step<'_>) {
        let now = self.now(step);
        let all: Vec<Who> = self.asks.iter().filter(|(_, ask)| ask.shard == shard).map(|(who, _)| *who).collect();
        for who in all {
            let Some(ask) = self.asks.get(&who) else { continue };
            let late = now >= ask.until;
            match ask.state {
                State::Introducing { .. } if late => self.ask_over(who, None, step),
                State::Introducing { pause: true } => self.pause(who, step),
                State::Introducing { pause: false } => self.send(who, step),
                State::Called | State::Pausing => {}
            }
        }
    }

    /// Ends a call. Without a reply its outcome is unknown.
    fn ask_over(&mut self, who: Who, answer: Option<MetaAnswer>, step: &mut Step<'_>) {
        let Some(ask) = self.asks.remove(&who) else { return };
        let beside = |op: &MutateOp| matches!(op, MutateOp::Rename { .. } | MutateOp::Rmdir { .. });
        if matches!(&ask.call, Call::Meta(MetaCall::Mutate(mutation)) if beside(&mutation.op))
            && ask.attempted.is_uncertain(answer.is_some())
        {
            self.cache.outdate_directories();
        }
        match who {
            Who::Batch(shard) => self.batch_over(shard, answer, step),
            Who::Lock(id) => self.lock_over(id, None, step),
            Who::Program(_) | Who::Job(_) => self.goes_on(who, answer, step),
        }
    }
}
