//! The lock service. The leader of a file's shard keeps its locks in a [`SessionLocks`], and this module wakes the requests
//! that wait for them.
//!
//! A silent session loses a lock to any other. Only another gateway gets that of a silent gateway, until its NFS clients
//! have had the time to reclaim it there.

use std::collections::BTreeMap;
use std::time::Duration;

use forebay_meta::{Input, LockCaller, LockOutcome, LocksExpired, LostLockMark, SessionLocks, WaitId};
use forebay_types::{FileLock, FsId, InodeId, SessionId, is_planted};
use forebay_wire::lease::locks_of;
use forebay_wire::lock::{LockCall, LockRefusal, LockReply, LockRequest};
use forebay_wire::meta::{MetaError, MetaReply};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::{Metadata, ReplicaHandle};

/// How long a request that does not wait gives the holder of a lock to report its closed files.
const CLOSES_WAIT: Duration = Duration::from_secs(1);
/// The time in which another gateway starts its NFS server, and that server's grace period of 90 s.
const RECLAIM_NS: u64 = 120_000_000_000;

/// A shard's file locks, and the requests that wait for them.
#[derive(Default)]
pub(crate) struct ShardLocks {
    book: SessionLocks,
    /// The requests to wake when a wait ends. A wait has more than one only if a reply was lost.
    listening: BTreeMap<WaitId, Vec<oneshot::Sender<()>>>,
    /// The sessions that have locked as gateways, each with the end of its clients' time to reclaim.
    gateways: BTreeMap<SessionId, u64>,
}

impl ShardLocks {
    /// Creates the state for a new leadership term. `sessions` may hold locks from earlier leaders, and the `displaced`
    /// sessions may have lost theirs.
    pub fn new(sessions: Vec<SessionId>, displaced: Vec<(SessionId, LostLockMark)>) -> Self {
        let displaced = if is_planted("forgotten-displacements") { Vec::new() } else { displaced };
        Self { book: SessionLocks::new(sessions, displaced), ..Self::default() }
    }

    /// Called after an entry is applied to the shard.
    pub fn applied(&mut self, input: &Input) {
        self.book.applied(input);
    }

    /// Wakes the waiters that have been granted their locks.
    fn tell(&mut self, gone_on: Vec<WaitId>) {
        for id in gone_on {
            for call in self.listening.remove(&id).unwrap_or_default() {
                // The request may have timed out, in which case the client polls again.
                let _ = call.send(());
            }
        }
    }

    /// Wakes every waiting request, because this host no longer leads the shard.
    pub fn dismiss(&mut self) {
        self.listening.clear();
    }

    /// Registers a session and reclaims its locks. Returns the locks that it has lost.
    pub fn introduce(
        &mut self,
        fs: FsId,
        session: SessionId,
        locks: &[(InodeId, FileLock)],
    ) -> Vec<(InodeId, FileLock)> {
        locks.iter().for_each(|(_, lock)| self.note_gateway(session, lock));
        let introduced = self.book.introduce(fs, session, locks);
        self.tell(introduced.gone_on);
        introduced.lost
    }

    fn note_gateway(&mut self, session: SessionId, lock: &FileLock) {
        if lock.is_of_gateway() {
            self.gateways.entry(session).or_default();
        }
    }

    fn call(
        &mut self,
        by: &LockCaller,
        call: &LockCall,
        now_ns: u64,
        is_silent: &dyn Fn(SessionId) -> bool,
    ) -> LockOutcome {
        if let LockCall::Test { lock, .. } | LockCall::Try { lock, .. } | LockCall::Wait { lock, .. } = call {
            self.note_gateway(by.session, lock);
        }
        let may_reclaim = self.gateways.contains_key(&by.session);
        let is_kept = |session| !may_reclaim && self.gateways.get(&session).is_some_and(|until_ns| now_ns < *until_ns);
        self.book.call(by, call, now_ns, &|session| is_silent(session) && !is_kept(session))
    }

    /// Records that a session has received the result of its registration. Returns the input to log, if any.
    pub fn confirm_registration(&mut self, session: SessionId) -> Option<Input> {
        self.book.confirm_registration(session)
    }

    /// Releases the locks and cancels the waits of an ended session.
    pub fn end_session(&mut self, session: SessionId) {
        self.gateways.remove(&session);
        let gone_on = self.book.end_session(session);
        self.tell(gone_on);
        self.listening.retain(|(of, _), _| *of != session);
    }

    /// Expires the locks and waits of silent sessions that block others. Returns the sessions that lost locks, and any
    /// input that must be logged first.
    pub fn expire(&mut self, now_ns: u64, is_silent: &dyn Fn(SessionId) -> bool) -> (Vec<SessionId>, Option<Input>) {
        for (_, until_ns) in self.gateways.iter_mut().filter(|(session, _)| !is_silent(**session)) {
            *until_ns = now_ns + RECLAIM_NS;
        }
        let is_kept = |session| self.gateways.get(&session).is_some_and(|until_ns| now_ns < *until_ns);
        let LocksExpired { gone_on, displaced, first } =
            self.book.expire(now_ns, &|session| is_silent(session) && !is_kept(session));
        self.tell(gone_on);
        self.listening.retain(|_, calls| {
            calls.retain(|call| !call.is_closed());
            !calls.is_empty()
        });
        (displaced, first)
    }

    /// Returns a channel that fires when the wait ends.
    fn listen(&mut self, id: WaitId) -> oneshot::Receiver<()> {
        let (call, over) = oneshot::channel();
        self.listening.entry(id).or_default().push(call);
        over
    }
}

impl Metadata {
    /// Waits until a call would meet no lock lease, and no lock of a file whose `close` has returned.
    async fn until_closes_known(&self, served: &ReplicaHandle, by: &LockCaller, call: &LockCall) {
        let (mut recall, mut inquiry) = Default::default();
        loop {
            let now_ns = self.clock.nanos();
            let known = served.leases.with_or_wait(now_ns, |state| {
                if let Some(((fs, ino), holder)) = state.locks.book.lease_in_the_way(by.fs, call) {
                    state.leader_leases.table.is_used((fs, locks_of(ino)), &[holder], &mut recall, now_ns)?;
                }
                let holders = state.locks.book.holders_in_the_way(by, call);
                state.leader_leases.table.are_closes_known(by.fs, &holders, &mut inquiry, now_ns).then_some(())
            });
            let Err(wakeup) = known else { return };
            wakeup.wait(&self.clock).await;
        }
    }

    /// Handles a request to the lock service.
    pub async fn lock(&self, request: LockRequest, deadline: Duration) -> LockReply {
        let LockRequest { shard, fs, session, number, op, answered_below, call } = request;
        let refuse = |leader| LockReply::Error(MetaError::NotServed { shard, epoch: self.map.epoch(), leader });
        let Some(served) = self.table.get(shard) else { return refuse(None) };
        let permit = match served.lead.begin(self.clock.nanos()) {
            Ok(permit) => permit,
            Err(leader) => return refuse(leader),
        };
        self.note_session(session);
        let by = LockCaller { fs, session, op, answered_below };
        let wait = match &call {
            LockCall::Wait { wait, wait_ms, .. } => Some((*wait, Duration::from_millis((*wait_ms).into()))),
            _ => None,
        };
        let until = Instant::now() + wait.map_or(deadline, |(_, wait)| wait.min(deadline));
        let _ = tokio::time::timeout(CLOSES_WAIT.min(deadline), self.until_closes_known(&served, &by, &call)).await;
        let reply = loop {
            let (outcome, over, term) = served.leases.with(|leader_state| {
                let term = leader_state.leader_leases.table.term();
                if let Err(error) =
                    leader_state.leader_leases.table.admit(served.id, session, number, self.clock.nanos())
                    && !(is_planted("early-locks") && error == MetaError::Busy)
                {
                    return (LockOutcome::only(LockReply::Error(error)), None, term);
                }
                let now_ns = self.clock.nanos();
                let table = &leader_state.leader_leases.table;
                if !table.wants_leases(session) {
                    return (LockOutcome::only(LockReply::Refused(LockRefusal::TooMany)), None, term);
                }
                let mut outcome =
                    leader_state.locks.call(&by, &call, now_ns, &|session| table.is_silent(session, now_ns));
                leader_state.locks.tell(std::mem::take(&mut outcome.gone_on));
                outcome.displaced.iter().for_each(|session| leader_state.displaced(served.id, *session));
                // Behind a lease there is no queue yet, so the client polls again.
                let is_queued = leader_state.locks.book.lease_in_the_way(fs, &call).is_none();
                let waits = wait.filter(|_| outcome.reply == LockReply::Waits && is_queued);
                let over = waits.map(|(wait, _)| leader_state.locks.listen((session, wait)));
                (outcome, over, term)
            });
            let LockOutcome { reply, first, then, .. } = outcome;
            if let Some(then) = then {
                self.put_into_log(shard, term, then);
            }
            if let Some(first) = first {
                let recorded = timeout_at(until, self.submit_holding(shard, term, first, ())).await;
                if recorded != Ok(MetaReply::Done) {
                    break reply;
                }
                continue;
            }
            let Some(over) = over else { break reply };
            if timeout_at(until, over).await.is_err() || served.lead.get().ready.is_none() {
                break reply;
            }
        };
        match served.lead.confirm(permit, self.clock.nanos()).await {
            Ok(()) => reply,
            Err(leader) => refuse(leader),
        }
    }
}
