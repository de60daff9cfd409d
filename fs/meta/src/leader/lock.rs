//! File locks and their wait queues: `fcntl` locks (per process and per open file) and `flock`.
//!
//! [`LockTable`] decides which locks are granted. [`SessionLocks`] adds exactly-once calls and ties locks to sessions. Both
//! live only in the shard leader's memory. Every method that can unblock waiters returns those that were granted their
//! locks.
//!
//! Invariants: conflicting locks of one kind are never held together, and an owner's locks on a file never overlap. As
//! on any Linux filesystem, `fcntl` locks and `flock` are independent. Owners, open files and processes are scoped to a
//! session.
//!
//! Fairness: a blocking request does not overtake earlier waiters, so shared locks cannot starve an exclusive one. The
//! exception is a process that already holds any lock. The waiters could be waiting for it, and applications written
//! for Linux, which has no such ordering, must not deadlock here. The session reports locks held on other shards with
//! `overtakes`.
//!
//! A wait that would deadlock among this shard's `fcntl` locks is refused ([`LockRefusal::Deadlock`]). An owner that
//! waits to convert its `flock` releases the old one first.

mod lost_marks;
mod session_locks;

use std::collections::{HashMap, HashSet, VecDeque};

use forebay_types::limits::{LOCKS_PER_SESSION, LOCKS_PER_SHARD};
use forebay_types::{FileLock, LockKind, LockSet, LockSpan, SessionId};
use forebay_wire::lock::LockRefusal;

pub use self::lost_marks::LostLockMark;
pub use self::session_locks::{LockCaller, LockOutcome, LocksExpired, LocksReclaimed, SessionLocks};
use crate::leader::lease::Inode;

/// Identifies a waiter: its session, and the session's id for the wait.
pub type WaitId = (SessionId, u64);

/// A process on a session's node.
type Process = (SessionId, u32);

/// The result of a blocking request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum LockAttempt {
    /// The lock is held. Lists the waiters that were unblocked, as a downgrade can do.
    Held(Vec<WaitId>),
    /// The request is queued. Lists the waiters that were unblocked.
    Waits(Vec<WaitId>),
}

#[derive(Clone, Debug)]
struct Waiter {
    id: WaitId,
    lock: FileLock,
    overtakes: bool,
}

#[derive(Clone, Debug, Default)]
struct File {
    held: LockSet,
    waiting: VecDeque<Waiter>,
}

/// Locks of all files of a shard.
#[derive(Clone, Debug, Default)]
pub(crate) struct LockTable {
    files: HashMap<Inode, File>,
    /// The number of locks held by each process.
    processes: HashMap<Process, usize>,
    /// The number of locks held by each session.
    sessions: HashMap<SessionId, usize>,
    count: usize,
}

impl LockTable {
    /// The held locks that conflict with `lock`.
    pub fn conflicting(&self, inode: Inode, lock: FileLock) -> impl Iterator<Item = &FileLock> {
        let held = self.files.get(&inode).into_iter().flat_map(|file| file.held.iter());
        held.filter(move |held| held.conflicts(&lock))
    }

    /// The locks held on a file.
    pub fn held(&self, inode: Inode) -> impl Iterator<Item = &FileLock> {
        self.files.get(&inode).into_iter().flat_map(|file| file.held.iter())
    }

    /// Takes a lock without waiting, replacing what its owner holds in the range. Returns the unblocked waiters.
    pub fn try_lock(&mut self, inode: Inode, lock: FileLock) -> Result<Vec<WaitId>, LockRefusal> {
        if self.conflicting(inode, lock).next().is_some() {
            return Err(LockRefusal::Conflict);
        }
        self.room(inode, lock)?;
        self.change(inode, |file| file.held.hold(lock));
        Ok(self.grant_unblocked(inode))
    }

    /// Takes a lock, or queues the request under `id`, which must be unused.
    pub fn lock(
        &mut self,
        inode: Inode,
        id: WaitId,
        lock: FileLock,
        overtakes: bool,
    ) -> Result<LockAttempt, LockRefusal> {
        self.room(inode, lock)?;
        let waiter = Waiter { id, lock, overtakes };
        if !self.must_wait(inode, &waiter, usize::MAX) {
            self.change(inode, |file| file.held.hold(lock));
            return Ok(LockAttempt::Held(self.grant_unblocked(inode)));
        }
        if lock.kind == LockKind::Posix && self.would_deadlock(inode, &lock) {
            return Err(LockRefusal::Deadlock);
        }
        self.change(inode, |file| {
            if lock.kind == LockKind::Flock {
                // As on Linux, converting a `flock` releases the old lock before waiting.
                file.held.retain(|held| held.kind != LockKind::Flock || !held.same_owner(&lock));
            }
            file.waiting.push_back(waiter);
        });
        let mut gone_on = self.grant_unblocked(inode);
        // Releasing the old `flock` may have unblocked the waiters ahead, and in turn this request.
        match gone_on.iter().position(|gone| *gone == id) {
            Some(place) => {
                gone_on.remove(place);
                Ok(LockAttempt::Held(gone_on))
            }
            None => Ok(LockAttempt::Waits(gone_on)),
        }
    }

    /// Lets a waiter overtake the waiters ahead of it. Returns the unblocked waiters.
    pub fn overtake(&mut self, inode: Inode, id: WaitId) -> Vec<WaitId> {
        let waiting = self.files.get_mut(&inode).map(|file| &mut file.waiting);
        match waiting.into_iter().flatten().find(|waiter| waiter.id == id) {
            Some(waiter) if !waiter.overtakes => waiter.overtakes = true,
            _ => return Vec::new(),
        }
        self.grant_unblocked(inode)
    }

    /// Cancels a wait. Returns the unblocked waiters.
    pub fn withdraw(&mut self, inode: Inode, id: WaitId) -> Vec<WaitId> {
        self.remove(inode, |file| file.waiting.retain(|waiter| waiter.id != id))
    }

    /// Releases what an owner holds in a range. Returns the unblocked waiters.
    pub fn unlock(&mut self, inode: Inode, span: &LockSpan) -> Vec<WaitId> {
        self.remove(inode, |file| file.held.clear(span))
    }

    /// Replaces an owner's locks in a range with those it held `before`. If other owners have taken conflicting locks
    /// since, it gets none back. Returns whether the locks were restored, and the unblocked waiters.
    pub fn restore(&mut self, inode: Inode, span: &LockSpan, before: &[FileLock]) -> (bool, Vec<WaitId>) {
        self.change(inode, |file| file.held.clear(span));
        let whole = before.iter().all(|lock| self.conflicting(inode, *lock).next().is_none());
        if whole {
            self.change(inode, |file| before.iter().for_each(|lock| file.held.hold(*lock)));
        }
        (whole, self.grant_unblocked(inode))
    }

    /// Releases all locks taken through an open file. Returns the unblocked waiters.
    pub fn close(&mut self, inode: Inode, session: SessionId, handle: u64) -> Vec<WaitId> {
        self.remove(inode, |file| file.held.retain(|held| (held.session, held.handle) != (session, handle)))
    }

    /// Removes the locks on a file that match `which`. Returns them and the unblocked waiters.
    pub fn remove_matching(&mut self, inode: Inode, which: impl Fn(&FileLock) -> bool) -> (Vec<FileLock>, Vec<WaitId>) {
        let mut taken = Vec::new();
        let gone_on = self.remove(inode, |file| {
            taken.extend(file.held.iter().copied().filter(&which));
            file.held.retain(|held| !which(held));
        });
        (taken, gone_on)
    }

    /// Replaces a session's locks on a file with `locks` and cancels its waits there. Returns the locks that were
    /// refused because of a conflict, and the unblocked waiters.
    pub fn replace(&mut self, inode: Inode, session: SessionId, locks: &[FileLock]) -> (Vec<FileLock>, Vec<WaitId>) {
        self.change(inode, |file| {
            file.held.retain(|held| held.session != session);
            file.waiting.retain(|waiter| waiter.id.0 != session);
        });
        let mut refused = Vec::new();
        for lock in locks {
            if self.conflicting(inode, *lock).next().is_some() {
                refused.push(*lock);
            } else {
                self.change(inode, |file| file.held.hold(*lock));
            }
        }
        (refused, self.grant_unblocked(inode))
    }

    /// Files on which a session holds locks or waits.
    pub fn files_of(&self, session: SessionId) -> Vec<Inode> {
        let of_session = |file: &File| {
            file.held.iter().any(|held| held.session == session) || file.waiting.iter().any(|w| w.id.0 == session)
        };
        self.files.iter().filter(|(_, file)| of_session(file)).map(|(inode, _)| *inode).collect()
    }

    /// The locks that waiters request on a file.
    pub fn waited_for(&self, inode: Inode) -> Vec<FileLock> {
        let waiting = self.files.get(&inode).into_iter().flat_map(|file| &file.waiting);
        waiting.map(|waiter| waiter.lock).collect()
    }

    /// Whether no lock is held or waited for.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Refuses a lock that would add more entries than its shard or its session has room for.
    fn room(&self, inode: Inode, lock: FileLock) -> Result<(), LockRefusal> {
        let of_session = self.sessions.get(&lock.session).copied().unwrap_or(0);
        let room = LOCKS_PER_SHARD.saturating_sub(self.count).min(LOCKS_PER_SESSION.saturating_sub(of_session));
        let added = || {
            let mut held = self.files.get(&inode).map(|file| file.held.clone()).unwrap_or_default();
            let before = held.len();
            held.hold(lock);
            held.len().saturating_sub(before)
        };
        // The most that a lock adds is itself, and one that it cuts in two.
        if room >= 2 || room >= added() { Ok(()) } else { Err(LockRefusal::TooMany) }
    }

    fn remove(&mut self, inode: Inode, change: impl FnOnce(&mut File)) -> Vec<WaitId> {
        if !self.files.contains_key(&inode) {
            return Vec::new();
        }
        self.change(inode, change);
        self.grant_unblocked(inode)
    }

    fn change(&mut self, inode: Inode, change: impl FnOnce(&mut File)) {
        let file = self.files.entry(inode).or_default();
        let before = file.len();
        for held in file.held.iter() {
            decrease(&mut self.processes, (held.session, held.pid));
            decrease(&mut self.sessions, held.session);
        }
        change(file);
        for held in file.held.iter() {
            *self.processes.entry((held.session, held.pid)).or_default() += 1;
            *self.sessions.entry(held.session).or_default() += 1;
        }
        self.count = self.count - before + file.len();
        if file.len() == 0 {
            self.files.remove(&inode);
        }
    }

    /// Grants their locks to all waiters that are no longer blocked.
    fn grant_unblocked(&mut self, inode: Inode) -> Vec<WaitId> {
        let mut gone_on = Vec::new();
        let mut place = 0;
        while let Some(waiter) = self.files.get(&inode).and_then(|file| file.waiting.get(place)).cloned() {
            if self.must_wait(inode, &waiter, place) {
                place += 1;
                continue;
            }
            self.change(inode, |file| {
                file.waiting.remove(place);
                file.held.hold(waiter.lock);
            });
            gone_on.push(waiter.id);
            // Restart: the process now holds a lock, so its earlier waits on this file may overtake.
            place = 0;
        }
        gone_on
    }

    /// Whether a request is blocked by a held lock, or by one of the first `before` waiters.
    fn must_wait(&self, inode: Inode, Waiter { lock, overtakes, .. }: &Waiter, before: usize) -> bool {
        let Some(file) = self.files.get(&inode) else { return false };
        let holds = *overtakes || self.processes.contains_key(&(lock.session, lock.pid));
        let is_queued_behind = lock.process() != 0 && !holds;
        file.held.iter().any(|held| held.conflicts(lock))
            || (is_queued_behind && file.waiting.iter().take(before).any(|waiter| waiter.lock.conflicts(lock)))
    }

    /// Whether waiting would deadlock: the holders of conflicting locks wait, directly or indirectly, for the lock's
    /// owner. Queue order is ignored, because a waiter blocked only by it holds no lock and cannot be part of a cycle.
    fn would_deadlock(&self, inode: Inode, lock: &FileLock) -> bool {
        let holders = |inode: Inode, lock: &FileLock| -> Vec<(SessionId, u64)> {
            self.conflicting(inode, *lock).map(|held| (held.session, held.owner)).collect()
        };
        let mut seen = HashSet::new();
        let mut next = holders(inode, lock);
        while let Some(owner) = next.pop() {
            if owner == (lock.session, lock.owner) {
                return true;
            }
            if !seen.insert(owner) {
                continue;
            }
            for (inode, file) in &self.files {
                let waits = file.waiting.iter().filter(|waiter| (waiter.lock.session, waiter.lock.owner) == owner);
                waits.for_each(|waiter| next.extend(holders(*inode, &waiter.lock)));
            }
        }
        false
    }

    /// Panics if an invariant of the module is violated.
    #[cfg(test)]
    fn check_invariants(&self) {
        let (mut count, mut by_process, mut by_session) = (0, HashMap::new(), HashMap::new());
        for (inode, file) in &self.files {
            count += file.len();
            for held in file.held.iter() {
                *by_process.entry((held.session, held.pid)).or_default() += 1;
                *by_session.entry(held.session).or_default() += 1;
            }
            assert!(file.len() > 0, "{inode:?} has no locks but is still in the table");
            for (place, one) in file.held.iter().enumerate() {
                assert!(one.first <= one.last, "{inode:?}: {one:?} is empty");
                for other in file.held.iter().skip(place + 1) {
                    assert!(!one.conflicts(other), "{inode:?}: {one:?} and {other:?} are held together");
                    let same = one.same_owner(other) && one.overlaps(other);
                    assert!(!same, "{inode:?}: {one:?} and {other:?} overlap");
                }
            }
            for (place, waiter) in file.waiting.iter().enumerate() {
                let mut before = file.held.iter().chain(file.waiting.iter().take(place).map(|waiter| &waiter.lock));
                assert!(
                    before.any(|other| other.conflicts(&waiter.lock)),
                    "{inode:?}: {waiter:?} is queued but not blocked"
                );
            }
        }
        assert_eq!((count, &by_process), (self.count, &self.processes), "wrong lock count");
        assert_eq!(by_session, self.sessions, "wrong lock count");
    }
}

fn decrease<K: Eq + std::hash::Hash>(counts: &mut HashMap<K, usize>, key: K) {
    if let Some(count) = counts.get_mut(&key) {
        *count -= 1;
        if *count == 0 {
            counts.remove(&key);
        }
    }
}

impl File {
    fn len(&self) -> usize {
        self.held.len() + self.waiting.len()
    }
}

#[cfg(test)]
#[path = "lock_tests.rs"]
mod tests;
