//! A shard's file locks together with the sessions that hold them.
//!
//! Sessions number their calls. Each result is kept until the session acknowledges it, so a duplicate changes nothing
//! however late it arrives. For example, an old lock request cannot reacquire a lock after its release.
//!
//! A session that is silent for longer than the lease time keeps its locks until another session wants a conflicting
//! one. Those locks are then *displaced*, and the reply to its next registration reports them as lost.
//!
//! A registering session gets the locks that it reports, unless they conflict; a new leader knows of no others. A
//! session that registers after the leader stopped waiting for it also loses locks that conflict with any granted
//! meanwhile, even if those have been released. No lock is taken from a session, or granted while a session is missing,
//! until the log records that for later leaders ([`LostLockMarks`]).

mod leases;

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{Errno, FileLock, FsId, InodeId, LockKind, LockMode, LockSpan, SessionId, limits};
use forebay_wire::lock::{LockCall, LockRefusal, LockReply};
use forebay_wire::meta::MetaError;

use super::lost_marks::{LostLockMark, LostLockMarks};
use super::{LockAttempt, LockTable, WaitId};
use crate::entry::Input;
use crate::leader::lease::Inode;

/// Nanoseconds of a monotonic clock.
type Nanos = u64;

/// A waiter that has not polled for this long loses its place in the queue.
const SILENT_NS: Nanos = limits::LEASE_MS * 1_000_000;
/// The maximum number of replies kept per session.
const MAX_REPLIES: usize = 1 << 16;
/// The maximum number of locks per file remembered individually among those granted while a session is missing.
const MAX_REMEMBERED_GRANTS: usize = 64;
/// How long [`SessionLocks::expire`] waits before it requests the log entry that it needs again.
const RECORD_AGAIN_NS: Nanos = 1_000_000_000;

/// The sender and id of a lock call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LockCaller {
    pub fs: FsId,
    pub session: SessionId,
    /// The call's number.
    pub op: u64,
    /// The session no longer waits for any call with a lower number.
    pub answered_below: u64,
}

/// The result of a lock call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LockOutcome {
    pub reply: LockReply,
    /// Waiters that were granted their locks.
    pub gone_on: Vec<WaitId>,
    /// Sessions that lost locks and must register again.
    pub displaced: Vec<SessionId>,
    /// If set, the call did nothing: log this input and repeat the call once it is [applied](SessionLocks::applied).
    pub first: Option<Input>,
    /// An input to log in the background.
    pub then: Option<Input>,
}

/// The effect of a registration on locks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LocksReclaimed {
    /// Locks that the session has lost.
    pub lost: Vec<(InodeId, FileLock)>,
    /// Waiters that were granted their locks.
    pub gone_on: Vec<WaitId>,
}

/// The result of expiring silent sessions and waiters.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LocksExpired {
    /// Waiters that were granted their locks.
    pub gone_on: Vec<WaitId>,
    /// Sessions that lost locks and must register again.
    pub displaced: Vec<SessionId>,
    /// An input to log. Expiry continues once it is [applied](SessionLocks::applied).
    pub first: Option<Input>,
}

/// The lock table plus each session's stored replies, waits and lost locks.
#[derive(Clone, Default, Debug)]
pub struct SessionLocks {
    table: LockTable,
    members: BTreeMap<SessionId, Member>,
    /// Sessions that may hold an earlier leader's locks and have not confirmed a registration with this one.
    missing: BTreeSet<SessionId>,
    /// The holder of each file's [lease](leases).
    leased: BTreeMap<Inode, SessionId>,
    /// The sessions whose leases have lapsed, and that have not confirmed a registration since.
    lapsed: BTreeMap<Inode, SessionId>,
    /// Locks granted while any session is missing, or after the file's lease has lapsed.
    given: BTreeMap<Inode, Vec<FileLock>>,
    lost_marks: LostLockMarks,
    /// Until this time, [`Self::expire`] does not request another log entry.
    recording_until: Nanos,
}

#[derive(Clone, Default, Debug)]
struct Member {
    /// The replies to its calls, by call number.
    answers: BTreeMap<u64, LockReply>,
    answered_below: u64,
    /// Its waits by id, including granted ones that it has not been notified of.
    waits: BTreeMap<u64, Wait>,
    /// Locks that it has lost and may not know about.
    displaced: Vec<(Inode, FileLock)>,
    /// It is silent, and its locks that blocked waiters at that time have been taken away.
    passed_by: bool,
}

#[derive(Clone, Copy, Debug)]
struct Wait {
    inode: Inode,
    heard: Nanos,
    granted: bool,
}

impl LockOutcome {
    /// An outcome with only a reply.
    pub fn only(reply: LockReply) -> Self {
        Self { reply, gone_on: Vec::new(), displaced: Vec::new(), first: None, then: None }
    }
}

impl SessionLocks {
    /// Creates the state for a new leader. `sessions` may hold locks from earlier leaders. For those in `displaced`
    /// ([`Shard::displaced`](crate::Shard::displaced)), those on the marked files count as lost.
    pub fn new(
        sessions: impl IntoIterator<Item = SessionId>,
        displaced: impl IntoIterator<Item = (SessionId, LostLockMark)>,
    ) -> Self {
        let lost_marks = LostLockMarks::new(displaced);
        Self { missing: sessions.into_iter().collect(), lost_marks, ..Self::default() }
    }

    /// Takes note of an applied entry.
    pub fn applied(&mut self, input: &Input) {
        match input {
            Input::Displace { sessions, number } => self.lost_marks.recorded(sessions, *number, &[]),
            Input::DisplaceFrom { sessions, number, files } => self.lost_marks.recorded(sessions, *number, files),
            _ => {}
        }
    }

    /// Whether the log marks all these sessions as possibly having lost their locks on the file.
    pub fn is_marked(&self, sessions: &[SessionId], file: InodeId) -> bool {
        sessions.iter().all(|session| self.lost_marks.is_marked(*session, file))
    }

    /// Remembers the locks now held on a file, so that missing sessions cannot reclaim conflicting ones later.
    fn note_given(&mut self, inode: Inode) {
        if self.missing.is_empty() && !self.lapsed.contains_key(&inode) {
            return;
        }
        let given = self.given.entry(inode).or_default();
        for held in self.table.held(inode) {
            if !given.contains(held) {
                given.push(*held);
            }
        }
        if given.len() > MAX_REMEMBERED_GRANTS {
            // Too many to track: treat the whole file as locked, by a session id that never registers.
            let (session, owner, handle, first, last) = (SessionId(0), 0, 0, 0, u64::MAX);
            let whole =
                |kind| FileLock { session, kind, owner, handle, first, last, mode: LockMode::Exclusive, pid: 0 };
            *given = vec![whole(LockKind::Posix), whole(LockKind::Flock)];
        }
    }

    /// Stops waiting for a session that has registered or ended.
    fn found(&mut self, session: SessionId) {
        self.missing.remove(&session);
        self.lapsed.retain(|_, holder| *holder != session);
        if self.missing.is_empty() {
            self.given.retain(|inode, _| self.lapsed.contains_key(inode));
        }
    }

    /// The session of each lock that would make a call fail, or that it would report. A wait has none.
    pub fn holders_in_the_way(&self, by: &LockCaller, call: &LockCall) -> Vec<SessionId> {
        let (LockCall::Try { ino, lock } | LockCall::Test { ino, lock }) = call else { return Vec::new() };
        let lock = FileLock { session: by.session, ..*lock };
        self.table.conflicting((by.fs, *ino), lock).map(|held| held.session).collect()
    }

    /// Executes a call. Repeating a call that is waiting is harmless. `is_silent` says whether a session has been
    /// silent for longer than the lease time.
    pub fn call(
        &mut self,
        by: &LockCaller,
        call: &LockCall,
        now: Nanos,
        is_silent: &dyn Fn(SessionId) -> bool,
    ) -> LockOutcome {
        if !is_sound(call) {
            return LockOutcome::only(LockReply::Error(MetaError::Posix(Errno::Invalid)));
        }
        if let LockCall::Test { ino, lock } = call {
            if self.lease_in_the_way(by.fs, call).is_some_and(|(_, holder)| !is_silent(holder)) {
                return LockOutcome::only(LockReply::Error(MetaError::Busy));
            }
            let lock = FileLock { session: by.session, ..*lock };
            let mut others = self.table.conflicting((by.fs, *ino), lock).filter(|held| !is_silent(held.session));
            return LockOutcome::only(LockReply::InTheWay(others.next().copied()));
        }
        let then = self.confirm_registration(by.session);
        LockOutcome { then, ..self.call_once(by, call, now, is_silent) }
    }

    fn call_once(
        &mut self,
        by: &LockCaller,
        call: &LockCall,
        now: Nanos,
        is_silent: &dyn Fn(SessionId) -> bool,
    ) -> LockOutcome {
        let member = self.members.entry(by.session).or_default();
        if by.op < member.answered_below {
            // The session no longer waits for this reply.
            return LockOutcome::only(LockReply::Error(MetaError::Busy));
        }
        if by.answered_below > member.answered_below {
            member.answered_below = by.answered_below;
            member.answers = member.answers.split_off(&by.answered_below);
        }
        if let Some(reply) = member.answers.get(&by.op) {
            return LockOutcome::only(reply.clone());
        }
        if member.answers.len() >= MAX_REPLIES {
            return LockOutcome::only(LockReply::Error(MetaError::Busy));
        }
        if let Some(first) = self.needed_mark(by, call, is_silent) {
            return LockOutcome { first: Some(first), ..LockOutcome::only(LockReply::Error(MetaError::Busy)) };
        }
        let lapsed = match self.pass_lease(by.fs, call, is_silent) {
            Ok(lapsed) => lapsed,
            Err(outcome) => return *outcome,
        };
        let mut outcome = self.carry_out(by, call, now, is_silent);
        outcome.displaced.extend(lapsed);
        if let LockCall::Try { ino, .. }
        | LockCall::Wait { ino, .. }
        | LockCall::Withdraw { ino, .. }
        | LockCall::Unlock { ino, .. }
        | LockCall::Close { ino, .. }
        | LockCall::Return { ino, .. } = call
        {
            self.note_given((by.fs, *ino));
        }
        if outcome.reply != LockReply::Waits
            && let Some(member) = self.members.get_mut(&by.session)
        {
            member.answers.insert(by.op, outcome.reply.clone());
        }
        outcome
    }

    /// The mark that must be in the log before a call is executed.
    fn needed_mark(
        &mut self,
        by: &LockCaller,
        call: &LockCall,
        is_silent: &dyn Fn(SessionId) -> bool,
    ) -> Option<Input> {
        let (LockCall::Try { ino, lock } | LockCall::Wait { ino, lock, .. }) = call else { return None };
        let lock = FileLock { session: by.session, ..*lock };
        let conflicting = self.table.conflicting((by.fs, *ino), lock).map(|held| held.session);
        let silent = conflicting.filter(|session| *session != by.session && is_silent(*session));
        let others = silent.chain(self.missing.iter().copied());
        let unmarked = others.filter(|session| !self.lost_marks.is_marked(*session, *ino)).collect();
        self.lost_marks.record(unmarked, vec![*ino])
    }

    fn carry_out(
        &mut self,
        by: &LockCaller,
        call: &LockCall,
        now: Nanos,
        is_silent: &dyn Fn(SessionId) -> bool,
    ) -> LockOutcome {
        let own = |lock: &FileLock| FileLock { session: by.session, ..*lock };
        let mut displaced = Vec::new();
        let (reply, mut gone_on) = match *call {
            // A test changes nothing.
            LockCall::Test { .. } => (LockReply::Done, Vec::new()),
            LockCall::Try { ino, ref lock } => {
                let (inode, lock) = ((by.fs, ino), own(lock));
                displaced = self.displace(inode, &lock, is_silent);
                match self.table.try_lock(inode, lock) {
                    Ok(gone_on) => (LockReply::Held, gone_on),
                    Err(refusal) => (LockReply::Refused(refusal), Vec::new()),
                }
            }
            LockCall::Wait { ino, ref lock, wait, overtakes, .. } => {
                let (inode, lock) = ((by.fs, ino), own(lock));
                displaced = self.displace(inode, &lock, is_silent);
                self.wait((by.session, wait), lock, Wait { inode, heard: now, granted: false }, overtakes)
            }
            LockCall::Withdraw { ino, ref lock, wait, asked, ref before } => {
                let before: Vec<FileLock> = before.iter().map(own).filter(|lock| lock.first <= lock.last).collect();
                self.withdraw((by.fs, ino), &own(lock), (wait, asked), &before)
            }
            LockCall::Unlock { ino, span } => {
                (LockReply::Done, self.table.unlock((by.fs, ino), &LockSpan { session: by.session, ..span }))
            }
            LockCall::Close { ino, handle, flock } => {
                let (inode, session) = ((by.fs, ino), by.session);
                let mut gone_on = self.table.close(inode, session, handle);
                if let Some(owner) = flock {
                    let span = LockSpan { session, kind: LockKind::Flock, owner, first: 0, last: u64::MAX };
                    gone_on.extend(self.table.unlock(inode, &span));
                }
                (LockReply::Done, gone_on)
            }
            LockCall::Lease { ino } => (self.lease((by.fs, ino), by.session), Vec::new()),
            LockCall::Return { ino, ref locks } => (LockReply::Done, self.end_lease((by.fs, ino), by.session, locks)),
        };
        self.note_granted(&mut gone_on);
        LockOutcome { displaced, gone_on, ..LockOutcome::only(reply) }
    }

    /// Starts a wait, or handles a poll for an existing one.
    fn wait(&mut self, id: WaitId, lock: FileLock, begun: Wait, overtakes: bool) -> (LockReply, Vec<WaitId>) {
        let Some(waits) = self.members.get_mut(&id.0).map(|member| &mut member.waits) else {
            return (LockReply::Error(MetaError::Busy), Vec::new());
        };
        if let Some(known) = waits.get_mut(&id.1).filter(|known| !known.granted) {
            known.heard = begun.heard;
            let gone_on = if overtakes { self.table.overtake(known.inode, id) } else { Vec::new() };
            if !gone_on.contains(&id) {
                return (LockReply::Waits, gone_on);
            }
            waits.remove(&id.1);
            return (LockReply::Held, gone_on);
        }
        // A granted waiter already holds the lock, so locking again is harmless. If its owner has released the lock
        // since, this counts as a new request.
        waits.remove(&id.1);
        match self.table.lock(begun.inode, id, lock, overtakes) {
            Ok(LockAttempt::Held(gone_on)) => (LockReply::Held, gone_on),
            Ok(LockAttempt::Waits(gone_on)) => {
                waits.insert(id.1, begun);
                (LockReply::Waits, gone_on)
            }
            Err(refusal) => {
                // Converting a `flock` releases the old lock even if the wait is refused.
                let flock = lock.kind == LockKind::Flock;
                let gone_on = if flock { self.table.unlock(begun.inode, &lock.span()) } else { Vec::new() };
                (LockReply::Refused(refusal), gone_on)
            }
        }
    }

    /// Cancels a lock request, whether it is queued, granted or has not arrived yet.
    fn withdraw(
        &mut self,
        inode: Inode,
        lock: &FileLock,
        (wait, asked): (u64, u64),
        before: &[FileLock],
    ) -> (LockReply, Vec<WaitId>) {
        let Some(member) = self.members.get_mut(&lock.session) else { return (LockReply::Done, Vec::new()) };
        let wait_of = member.waits.remove(&wait);
        if wait_of.is_some_and(|wait| !wait.granted) {
            member.answers.insert(asked, LockReply::Done);
            return (LockReply::Done, self.table.withdraw(inode, (lock.session, wait)));
        }
        if wait_of.is_none() && asked >= member.answered_below {
            // A request that was answered without a grant needs no undo. One that has not arrived falls through: it
            // must have no effect later, and a `flock` conversion must still release the old lock.
            if member.answers.get(&asked).is_some_and(|reply| *reply != LockReply::Held) {
                return (LockReply::Done, Vec::new());
            }
        }
        // The lock was or may have been granted without the client knowing: restore the earlier locks.
        member.answers.insert(asked, LockReply::Done);
        let (whole, gone_on) = self.table.restore(inode, &lock.span(), before);
        (if whole { LockReply::Done } else { LockReply::Refused(LockRefusal::Conflict) }, gone_on)
    }

    /// Marks unblocked waits as granted until their sessions poll, and drops unknown ones from `gone_on`.
    fn note_granted(&mut self, gone_on: &mut Vec<WaitId>) {
        gone_on.retain(|(session, wait)| {
            let waits = self.members.get_mut(session).map(|member| &mut member.waits);
            waits.and_then(|waits| waits.get_mut(wait)).map(|wait| wait.granted = true).is_some()
        });
    }

    /// Takes away silent sessions' locks that conflict with `lock`, and returns those sessions.
    fn displace(&mut self, inode: Inode, lock: &FileLock, is_silent: &dyn Fn(SessionId) -> bool) -> Vec<SessionId> {
        let goes = |held: &FileLock| held.session != lock.session && is_silent(held.session);
        if !self.table.conflicting(inode, *lock).any(goes) {
            return Vec::new();
        }
        let (taken, mut gone_on) = self.table.remove_matching(inode, |held| held.conflicts(lock) && goes(held));
        self.note_granted(&mut gone_on);
        self.note_displaced(inode, taken)
    }

    fn note_displaced(&mut self, inode: Inode, taken: Vec<FileLock>) -> Vec<SessionId> {
        let sessions: BTreeSet<SessionId> = taken.iter().map(|held| held.session).collect();
        for held in taken {
            self.members.entry(held.session).or_default().displaced.push((inode, held));
        }
        sessions.into_iter().collect()
    }

    /// Records that a session used the number from its last registration, and so knows which locks it holds. Returns an
    /// input to log in the background, if any.
    pub fn confirm_registration(&mut self, session: SessionId) -> Option<Input> {
        if let Some(member) = self.members.get_mut(&session) {
            member.displaced.clear();
        }
        self.found(session);
        self.lost_marks.heard(session)
    }

    /// Registers a session: replaces its locks with `locks`, except those it has lost, and cancels its waits. The
    /// request may be stale and the session may hold other locks by now, so it counts as missing until it [uses its
    /// number](Self::confirm_registration).
    pub fn introduce(&mut self, fs: FsId, session: SessionId, locks: &[(InodeId, FileLock)]) -> LocksReclaimed {
        let member = self.members.entry(session).or_default();
        let before = std::mem::take(member);
        member.answered_below = before.answered_below;
        self.leased.retain(|_, holder| *holder != session);
        let files = self.table.files_of(session);
        let mut claims: BTreeMap<Inode, Vec<FileLock>> = files.into_iter().map(|inode| (inode, Vec::new())).collect();
        let (mut lost, mut gone_on) = (Vec::new(), Vec::new());
        for (ino, lock) in locks.iter().filter(|(_, lock)| lock.first <= lock.last) {
            let (inode, lock) = ((fs, *ino), FileLock { session, ..*lock });
            let gone = |(of, gone): &(Inode, FileLock)| *of == inode && gone.same_owner(&lock) && gone.overlaps(&lock);
            // The session is late, and this leader has granted a conflicting lock to another session meanwhile.
            let given = self.given.get(&inode).into_iter().flatten();
            let late = self.missing.contains(&session) || self.lapsed.get(&inode) == Some(&session);
            let taken = self.leased.contains_key(&inode)
                || late && given.into_iter().any(|given| given.session != session && given.conflicts(&lock));
            if self.lost_marks.has_unacknowledged_loss(session, *ino) || taken || before.displaced.iter().any(gone) {
                lost.push((*ino, lock));
            } else {
                claims.entry(inode).or_default().push(lock);
            }
        }
        for (inode, locks) in claims {
            let (refused, others) = self.table.replace(inode, session, &locks);
            self.note_given(inode);
            lost.extend(refused.into_iter().map(|lock| (inode.1, lock)));
            gone_on.extend(others);
        }
        self.note_granted(&mut gone_on);
        // Remember the losses: the reply may be lost, and the conflicting locks may be released before the retry.
        let displaced = lost.iter().map(|(ino, lock)| ((fs, *ino), *lock)).collect();
        self.members.entry(session).or_default().displaced = displaced;
        LocksReclaimed { lost, gone_on }
    }

    /// Releases all locks and waits of a session that has ended. Returns the unblocked waiters.
    pub fn end_session(&mut self, session: SessionId) -> Vec<WaitId> {
        self.members.remove(&session);
        self.leased.retain(|_, holder| *holder != session);
        self.lost_marks.ended(session);
        self.found(session);
        let files = self.table.files_of(session);
        let mut gone_on = Vec::new();
        for inode in files {
            gone_on.extend(self.table.replace(inode, session, &[]).1);
            self.note_given(inode);
        }
        self.note_granted(&mut gone_on);
        gone_on
    }

    /// Takes away silent sessions' locks that block waiters, and cancels waits that are no longer polled.
    pub fn expire(&mut self, now: Nanos, is_silent: &dyn Fn(SessionId) -> bool) -> LocksExpired {
        let (mut gone_on, mut displaced) = (Vec::new(), Vec::new());
        let (mut newly_silent, mut changed) = (Vec::new(), Vec::new());
        for (session, member) in &mut self.members {
            let silent = is_silent(*session);
            if silent && !member.passed_by {
                newly_silent.push(*session);
            }
            member.passed_by = silent;
            // Keep granted waits: the session will still cancel, poll or register again.
            let late = |wait: &Wait| !wait.granted && (silent || now >= wait.heard + SILENT_NS);
            for (name, wait) in member.waits.extract_if(.., |_, wait| late(wait)) {
                gone_on.extend(self.table.withdraw(wait.inode, (*session, name)));
                changed.push(wait.inode);
            }
        }
        changed.into_iter().for_each(|inode| self.note_given(inode));
        let (mut unmarked_sessions, mut files) = (BTreeSet::new(), Vec::new());
        for session in newly_silent {
            for inode in self.table.files_of(session) {
                let wanted = self.table.waited_for(inode);
                let conflicting =
                    |held: &FileLock| held.session == session && wanted.iter().any(|lock| lock.conflicts(held));
                if !self.lost_marks.is_marked(session, inode.1) {
                    if self.table.held(inode).any(conflicting) {
                        unmarked_sessions.insert(session);
                        files.push(inode.1);
                    }
                    continue;
                }
                let (taken, others) = self.table.remove_matching(inode, conflicting);
                self.note_given(inode);
                gone_on.extend(others);
                displaced.extend(self.note_displaced(inode, taken));
            }
        }
        self.note_granted(&mut gone_on);
        // Their locks have not been taken yet, so look at these sessions again next time.
        for session in &unmarked_sessions {
            self.members.entry(*session).or_default().passed_by = false;
        }
        let asks = !unmarked_sessions.is_empty() && now >= self.recording_until;
        let first = if asks { self.lost_marks.record(unmarked_sessions, files) } else { None };
        if asks {
            self.recording_until = now + RECORD_AGAIN_NS;
        }
        LocksExpired { gone_on, displaced, first }
    }

    /// Whether no lock is held or waited for.
    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }
}

/// Whether the byte range of a call is not empty.
fn is_sound(call: &LockCall) -> bool {
    match call {
        LockCall::Test { lock, .. }
        | LockCall::Try { lock, .. }
        | LockCall::Wait { lock, .. }
        | LockCall::Withdraw { lock, .. } => lock.first <= lock.last,
        LockCall::Unlock { span, .. } => span.first <= span.last,
        LockCall::Return { locks, .. } => locks.iter().all(|lock| lock.first <= lock.last),
        LockCall::Close { .. } | LockCall::Lease { .. } => true,
    }
}

#[cfg(test)]
#[path = "session_locks_tests.rs"]
mod tests;
