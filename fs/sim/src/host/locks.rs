//! The lock service: the real lock table and the calls that wait on this host. Models `server`'s `metadata/locks.rs`.

use forebay_consensus::{CONFIRM_TIMEOUT_NS, ReadPermit};
use forebay_meta::{Input, LockCaller, LockOutcome, WaitId};
use forebay_types::{InodeId, SessionId, ShardId};
use forebay_wire::lock::{LockCall, LockRefusal, LockReply, LockRequest};
use forebay_wire::meta::MetaError;

use super::{Host, Replica, Work};
use crate::event::{Step, Timer};
use crate::faults::InjectedBug;
use crate::net::{Body, Node};

/// A call that has not been answered.
pub(super) struct LockWait {
    from: Node,
    id: u64,
    request: LockRequest,
    permit: ReadPermit,
    until_ns: u64,
    stage: Stage,
}

enum Stage {
    /// The request is to be applied to the lock table.
    Look,
    /// Waiting for the log to record that these sessions may lose locks.
    Record(Vec<SessionId>, InodeId),
    /// Waiting for the lock; true once it is granted.
    Listen(bool),
    /// The reply awaits confirmation of leadership, with the request time and the deadline.
    Confirm(LockReply, u64, u64),
}

impl LockWait {
    /// Returns the caller and its call id.
    pub fn caller(&self) -> (Node, u64) {
        (self.from, self.id)
    }

    /// Returns the id of its wait in the lock table, if it waits.
    fn wait(&self) -> Option<WaitId> {
        match self.request.call {
            LockCall::Wait { wait, .. } => Some((self.request.session, wait)),
            _ => None,
        }
    }
}

impl Host {
    fn refuse_lock(&self, from: Node, id: u64, request: &LockRequest, step: &mut Step<'_>) {
        let leader = self.replicas.get(&request.shard).and_then(|replica| replica.lead.leader);
        let error = MetaError::NotServed { shard: request.shard, epoch: forebay_types::Epoch(0), leader };
        step.send(self.node(), from, Body::LockAnswer { id, reply: LockReply::Error(error) });
    }

    /// A call of the lock service.
    pub(super) fn lock(&mut self, from: Node, id: u64, request: LockRequest, timeout_ns: u64, step: &mut Step<'_>) {
        let now = self.now(step);
        let permit = self.replicas.get(&request.shard).and_then(|replica| replica.lead.begin(now).ok());
        let Some(permit) = permit else { return self.refuse_lock(from, id, &request, step) };
        self.sessions.insert(request.session);
        let wait_ns = match &request.call {
            LockCall::Wait { wait_ms, .. } => u64::from(*wait_ms) * 1_000_000,
            _ => timeout_ns,
        };
        let wait_ns = wait_ns.min(timeout_ns);
        self.locks.push(LockWait { from, id, request, permit, until_ns: now + wait_ns, stage: Stage::Look });
        self.after(step, wait_ns, Timer::Look);
    }

    /// Polls every call until none makes progress.
    pub(super) fn poll_locks(&mut self, step: &mut Step<'_>) {
        let mut moved = true;
        while moved {
            moved = false;
            let mut place = 0;
            while place < self.locks.len() {
                let mut wait = self.locks.remove(place);
                let got_on = self.poll_lock_call(&mut wait, step);
                moved |= got_on != Some(false);
                if got_on.is_some() {
                    self.locks.insert(place, wait);
                    place += 1;
                }
            }
        }
    }

    /// Returns whether a call made progress, or `None` if it was answered.
    fn poll_lock_call(&mut self, wait: &mut LockWait, step: &mut Step<'_>) -> Option<bool> {
        let now = self.now(step);
        let Some(replica) = self.replicas.get_mut(&wait.request.shard) else {
            self.refuse_lock(wait.from, wait.id, &wait.request, step);
            return None;
        };
        let lead = replica.lead;
        let confirm = |reply| Stage::Confirm(reply, now, now + CONFIRM_TIMEOUT_NS);
        match &wait.stage {
            Stage::Look => {
                let outcome = call(replica, &wait.request, now, step.bug);
                wait.stage = match (&outcome.first, wait.wait()) {
                    (Some(Input::DisplaceFrom { sessions, files, .. }), _) => Stage::Record(sessions.clone(), files[0]),
                    (_, Some(_)) if outcome.reply == LockReply::Waits => Stage::Listen(false),
                    _ => confirm(outcome.reply),
                };
                self.put_into_log(wait.request.shard, outcome.first.into_iter().chain(outcome.then));
                self.wake_lock_waiters(&outcome.gone_on);
                if matches!(wait.stage, Stage::Confirm(..)) {
                    self.after(step, CONFIRM_TIMEOUT_NS, Timer::Look);
                }
                Some(true)
            }
            Stage::Record(sessions, file) if lead.ready.is_some() && now < wait.until_ns => {
                let is_marked = replica.book.is_marked(sessions, *file);
                if is_marked {
                    wait.stage = Stage::Look;
                }
                Some(is_marked)
            }
            Stage::Record(..) => {
                wait.stage = confirm(LockReply::Error(MetaError::Busy));
                self.after(step, CONFIRM_TIMEOUT_NS, Timer::Look);
                Some(true)
            }
            Stage::Listen(true) if lead.ready.is_some() && now < wait.until_ns => {
                wait.stage = Stage::Look;
                Some(true)
            }
            Stage::Listen(false) if lead.ready.is_some() && now < wait.until_ns => Some(false),
            Stage::Listen(_) => {
                wait.stage = confirm(LockReply::Waits);
                self.after(step, CONFIRM_TIMEOUT_NS, Timer::Look);
                Some(true)
            }
            Stage::Confirm(reply, asked_ns, until_ns) => {
                if lead.allows(wait.permit, *asked_ns) {
                    let (from, id, reply) = (wait.from, wait.id, reply.clone());
                    step.send(self.node(), from, Body::LockAnswer { id, reply });
                    return None;
                }
                if now >= *until_ns || !lead.is_same_term(wait.permit) {
                    self.refuse_lock(wait.from, wait.id, &wait.request, step);
                    return None;
                }
                Some(false)
            }
        }
    }

    /// Logs the lock table's records for later leaders.
    pub(super) fn put_into_log(&mut self, shard: ShardId, inputs: impl IntoIterator<Item = Input>) {
        let term = self.replicas.get(&shard).and_then(|replica| replica.lead.ready);
        self.inbox.extend(inputs.into_iter().map(|input| Work::Input(shard, term, input, None)));
    }

    /// Wakes the waiters that have been granted their locks.
    pub(super) fn wake_lock_waiters(&mut self, gone_on: &[WaitId]) {
        for wait in &mut self.locks {
            if let Stage::Listen(told) = &mut wait.stage
                && matches!(wait.request.call, LockCall::Wait { wait: name, .. }
                    if gone_on.contains(&(wait.request.session, name)))
            {
                *told = true;
            }
        }
    }

    /// Expires the locks and waits of silent sessions that block others.
    pub(super) fn expire_locks(&mut self, step: &Step<'_>) {
        let now = self.now(step);
        let (mut all, mut first) = (Vec::new(), Vec::new());
        for replica in self.replicas.values_mut().filter(|replica| replica.lead.ready.is_some()) {
            let table = &replica.leader_leases.table;
            let expired = replica.book.expire(now, &|session| table.is_silent(session, now));
            expired.displaced.into_iter().for_each(|session| replica.leader_leases.table.end_session(session));
            all.extend(expired.gone_on);
            first.extend(expired.first.map(|first| (replica.id, first)));
        }
        first.into_iter().for_each(|(shard, input)| self.put_into_log(shard, [input]));
        self.wake_lock_waiters(&all);
    }
}

fn call(replica: &mut Replica, request: &LockRequest, now: u64, bug: Option<InjectedBug>) -> LockOutcome {
    let LockRequest { shard, fs, session, number, op, answered_below, call } = request;
    let table = &mut replica.leader_leases.table;
    match table.admit(*shard, *session, *number, now) {
        Ok(()) => {}
        Err(MetaError::Busy) if bug == Some(InjectedBug::EarlyLocks) => {}
        Err(error) => return LockOutcome::only(LockReply::Error(error)),
    }
    if !table.wants_leases(*session) {
        return LockOutcome::only(LockReply::Refused(LockRefusal::TooMany));
    }
    let by = LockCaller { fs: *fs, session: *session, op: *op, answered_below: *answered_below };
    let outcome = replica.book.call(&by, call, now, &|session| table.is_silent(session, now));
    outcome.displaced.iter().for_each(|session| replica.leader_leases.table.end_session(*session));
    outcome
}
