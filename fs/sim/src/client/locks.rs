//! File locks: acquiring, waiting, releasing and losing them. Models `client`'s `locks.rs` around the real
//! [`forebay_cache::HeldLocks`].

use forebay_cache::{HeldLocks, LockNumbers};
use forebay_types::{Errno, FileLock, InodeId, LockKind, LockMode, ShardId};
use forebay_wire::lock::{LockCall, LockRefusal, LockReply};

use super::tasks::Waits;
use super::{Client, Requester, TIMEOUT_NS};
use crate::event::{Step, Timer};
use crate::history::{Found, Op, WantedLock};

/// How long a host holds a waiting lock call before it replies.
pub(super) const LOCK_WAIT_NS: u64 = 2_500_000_000;
const LOCK_RETRY_PAUSE_NS: u64 = 1_000_000_000;

/// A lock operation in progress.
#[derive(Clone, Debug)]
pub(super) struct LockOperation {
    shard: ShardId,
    ino: InodeId,
    owner: u64,
    /// The number of the call.
    op: u64,
    what: LockAction,
}

#[derive(Clone, Debug)]
enum LockAction {
    /// A program requests a lock; `wait` identifies its place in the queue.
    Take { program: usize, lock: FileLock, wait: Option<u64> },
    /// A release, with the program that waits for it, if any.
    Give { program: Option<usize>, call: LockCall },
}

impl Client {
    /// The id that serves as owner, process and open file of a program's locks.
    fn owner(program: usize) -> u64 {
        program as u64 + 1
    }

    fn lock_of(&self, program: usize, wish: &WantedLock) -> FileLock {
        let owner = Self::owner(program);
        let WantedLock { kind, first, last, mode } = *wish;
        FileLock { session: self.session, kind, owner, handle: owner, first, last, mode, pid: owner as u32 }
    }

    /// Returns the locks that the programs consider held, each with whether the client's leases are valid.
    pub fn locks(&self, world_ns: u64, shards: u16) -> Vec<(InodeId, FileLock, bool)> {
        let now = self.clock.nanos(world_ns);
        let all = (0..shards).map(ShardId).flat_map(|shard| {
            let good = self.cache.is_valid(shard, now);
            let held = self.held.of_shard(shard).into_iter().filter(|(ino, lock)| !self.is_being_weakened(*ino, lock));
            held.map(move |(ino, lock)| (ino, lock, good))
        });
        all.collect()
    }

    /// Whether the owner has requested a downgrade that may already have taken effect. Its program is blocked until the
    /// downgrade or its withdrawal is confirmed.
    fn is_being_weakened(&self, ino: InodeId, held: &FileLock) -> bool {
        self.locking.values().any(|locking| match &locking.what {
            LockAction::Take { lock, .. }
            | LockAction::Give { program: Some(_), call: LockCall::Withdraw { lock, .. } } => {
                let same = locking.ino == ino && lock.same_owner(held) && lock.overlaps(held);
                same && lock.mode == LockMode::Shared
            }
            LockAction::Give { .. } => false,
        })
    }

    /// Returns an unlock for a lock that the program still holds at the end.
    pub(super) fn left_locked(&self, program: usize) -> Option<Op> {
        let (owner, shards) = (Self::owner(program), self.map.shards.len() as u16);
        let mut all = (0..shards).map(ShardId).flat_map(|shard| self.held.of_shard(shard));
        let left = all.find(|(_, lock)| lock.owner == owner)?;
        Some(Op::CloseLocks { ino: left.0 })
    }

    fn numbers(&mut self, shard: ShardId) -> &mut LockNumbers {
        self.lock_numbers.entry(shard).or_default()
    }

    /// A program begins an operation on locks.
    pub(super) fn begin_locking(&mut self, program: usize, op: &Op, step: &mut Step<'_>) {
        match op {
            Op::Lock { ino, wish, wait_limit_ns } => {
                let owner = Self::owner(program);
                if self.settling.contains_key(&(*ino, owner)) {
                    // Retry once the pending release has completed.
                    return self.wait_for_lock(program);
                }
                if self.held.is_lost(*ino, owner) {
                    return self.locked(program, Some(Found::Refused(Errno::Io)), step);
                }
                let lock = self.lock_of(program, wish);
                if wait_limit_ns.is_some() && lock.kind == LockKind::Flock {
                    // `flock` releases the old lock while it waits for the new one.
                    self.held.clear(*ino, &lock.span());
                }
                let wait = wait_limit_ns.map(|_| {
                    let numbers = self.numbers(ino.shard());
                    let name = numbers.give();
                    numbers.over(name);
                    name
                });
                let what = LockAction::Take { program, lock, wait };
                let id = self.begin_lock_call(*ino, owner, what, step);
                if let Some(wait_limit_ns) = wait_limit_ns {
                    self.after(step, *wait_limit_ns, Timer::WaitTimeout(id));
                }
            }
            Op::Unlock { ino, wish } => {
                let span = self.lock_of(program, wish).span();
                if !self.held.clear(*ino, &span) {
                    return self.locked(program, Some(Found::Done), step);
                }
                self.give(program, *ino, LockCall::Unlock { ino: *ino, span }, step);
            }
            Op::CloseLocks { ino } => {
                let owner = Self::owner(program);
                if !self.held.close(*ino, owner, Some(owner)) {
                    return self.locked(program, Some(Found::Done), step);
                }
                let call = LockCall::Close { ino: *ino, handle: owner, flock: Some(owner) };
                self.give(program, *ino, call, step);
            }
            _ => {}
        }
    }

    fn wait_for_lock(&mut self, program: usize) {
        if let Some(task) = self.task_of_program(program) {
            task.waits = Waits::Lock;
        }
    }

    fn begin_lock_call(&mut self, ino: InodeId, owner: u64, what: LockAction, step: &mut Step<'_>) -> u64 {
        let number = self.number();
        if let LockAction::Take { program, .. } | LockAction::Give { program: Some(program), .. } = what {
            self.wait_for_lock(program);
        }
        let gives = matches!(what, LockAction::Give { .. });
        self.locking.insert(number, LockOperation { shard: ino.shard(), ino, owner, op: 0, what });
        if !gives || self.oldest_release((ino, owner)) == Some(number) {
            self.request_lock(number, step);
        }
        number
    }

    /// Returns an owner's oldest pending release. Releases run in order; otherwise a withdrawal that restores an
    /// earlier lock could arrive after that lock's release.
    fn oldest_release(&self, of: (InodeId, u64)) -> Option<u64> {
        let gives = |locking: &LockOperation| {
            matches!(locking.what, LockAction::Give { .. }) && (locking.ino, locking.owner) == of
        };
        self.locking.iter().find(|(_, locking)| gives(locking)).map(|(id, _)| *id)
    }

    fn give(&mut self, program: usize, ino: InodeId, call: LockCall, step: &mut Step<'_>) {
        let owner = Self::owner(program);
        *self.settling.entry((ino, owner)).or_default() += 1;
        self.begin_lock_call(ino, owner, LockAction::Give { program: Some(program), call }, step);
    }

    /// Sends the request under a new call number.
    fn request_lock(&mut self, id: u64, step: &mut Step<'_>) {
        let Some(mut locking) = self.locking.get(&id).cloned() else { return };
        let shard = locking.shard;
        self.numbers(shard).over(locking.op);
        locking.op = self.numbers(shard).give();
        let call = match &locking.what {
            LockAction::Take { lock, wait: None, .. } => LockCall::Try { ino: locking.ino, lock: *lock },
            LockAction::Take { lock, wait: Some(wait), .. } => {
                let overtakes = self.held.holds_any(lock.pid);
                LockCall::Wait {
                    ino: locking.ino,
                    lock: *lock,
                    wait: *wait,
                    overtakes,
                    wait_ms: (LOCK_WAIT_NS / 1_000_000) as u32,
                }
            }
            LockAction::Give { call, .. } => call.clone(),
        };
        let until = self.now(step) + TIMEOUT_NS;
        let op = locking.op;
        self.locking.insert(id, locking);
        self.call_lock(Requester::Lock(id), shard, (op, call), until, step);
    }

    /// Every lock call to the shard below this number is answered or irrelevant.
    pub(super) fn locks_answered_below(&self, shard: ShardId) -> u64 {
        self.lock_numbers.get(&shard).map_or(1, LockNumbers::answered_below)
    }

    /// Handles a lock call's outcome. The reply comes with the registration number that the leader used.
    pub(super) fn lock_over(&mut self, id: u64, reply: Option<(LockReply, u64)>, step: &mut Step<'_>) {
        let Some(locking) = self.locking.get(&id).cloned() else { return };
        let shard = locking.shard;
        match (locking.what, reply) {
            (LockAction::Take { program, lock, .. }, Some((LockReply::Held, number))) => {
                if self.cache.number(shard) != number {
                    // The session has registered again since.
                    return self.request_lock(id, step);
                }
                self.held.hold(locking.ino, lock);
                self.end_locking(id);
                self.locked(program, Some(Found::Done), step);
            }
            (LockAction::Take { .. }, Some((LockReply::Waits, _))) => self.request_lock(id, step),
            (LockAction::Take { program, .. }, Some((LockReply::Refused(refusal), _))) => {
                self.end_locking(id);
                let errno = match refusal {
                    LockRefusal::Conflict => Errno::Again,
                    LockRefusal::Deadlock => Errno::Deadlock,
                    LockRefusal::TooMany => Errno::NoLocks,
                };
                self.locked(program, Some(Found::Refused(errno)), step);
            }
            (LockAction::Take { .. }, _) => self.withdraw(id, step),
            (LockAction::Give { program, call }, Some((reply, _))) => {
                self.end_locking(id);
                if let (LockCall::Withdraw { ino, before, .. }, LockReply::Refused(_)) = (&call, &reply) {
                    for lock in before {
                        self.held.lose(*ino, lock);
                    }
                }
                let interrupted = matches!(call, LockCall::Withdraw { .. });
                if let (LockCall::Withdraw { ino, before, lock, .. }, LockReply::Done) = (&call, &reply) {
                    let has = self.held.within(*ino, &lock.span());
                    if has != *before {
                        // A leader reported part of it lost meanwhile, but the withdrawal has restored it, so release
                        // it again.
                        has.iter().for_each(|lock| {
                            self.held.lose(*ino, lock);
                        });
                        self.unlock_lost(*ino, lock, step);
                    }
                }
                if let (Some(program), true) = (program, interrupted) {
                    self.locked(program, Some(Found::Refused(Errno::Interrupted)), step);
                }
                if let Some(next) = self.oldest_release((locking.ino, locking.owner)) {
                    self.request_lock(next, step);
                }
                self.settled((locking.ino, locking.owner), step);
                if let (Some(program), false) = (program, interrupted) {
                    self.locked(program, Some(Found::Done), step);
                }
            }
            (
                LockAction::Give {
                    program: Some(program),
                    call: LockCall::Withdraw { ino, before, lock, wait, asked },
                },
                None,
            ) => {
                // The program stops waiting, so treat every lock that may be lost as lost.
                for lock in &before {
                    self.held.lose(ino, lock);
                }
                let call = LockCall::Withdraw { ino, before, lock, wait, asked };
                self.locking.insert(id, LockOperation { what: LockAction::Give { program: None, call }, ..locking });
                self.unlock_lost(ino, &lock, step);
                self.locked(program, Some(Found::Refused(Errno::Interrupted)), step);
                self.after(step, LOCK_RETRY_PAUSE_NS, Timer::Insist(id));
            }
            (LockAction::Give { .. }, None) => self.after(step, LOCK_RETRY_PAUSE_NS, Timer::Insist(id)),
        }
    }

    /// Releases at the shard a lock that is lost locally, since nothing else would.
    fn unlock_lost(&mut self, ino: InodeId, lock: &FileLock, step: &mut Step<'_>) {
        *self.settling.entry((ino, lock.owner)).or_default() += 1;
        let call = LockCall::Unlock { ino, span: lock.span() };
        self.begin_lock_call(ino, lock.owner, LockAction::Give { program: None, call }, step);
    }

    pub(super) fn insists(&mut self, id: u64, step: &mut Step<'_>) {
        if !self.asks.contains_key(&Requester::Lock(id)) {
            self.request_lock(id, step);
        }
    }

    fn end_locking(&mut self, id: u64) {
        if let Some(locking) = self.locking.remove(&id) {
            self.numbers(locking.shard).over(locking.op);
        }
    }

    /// Interrupts a waiting program with a signal. After faults stop, a program that holds no lock is not interrupted,
    /// so that the checker sees its wait end.
    pub(super) fn impatient(&mut self, id: u64, step: &mut Step<'_>) {
        let Some(LockOperation { what: LockAction::Take { lock, .. }, .. }) = self.locking.get(&id) else { return };
        if self.quiet && !self.held.holds_any(lock.pid) {
            return;
        }
        self.asks.remove(&Requester::Lock(id));
        self.withdraw(id, step);
    }

    fn withdraw(&mut self, id: u64, step: &mut Step<'_>) {
        let Some(locking) = self.locking.remove(&id) else { return };
        let LockAction::Take { program, lock, wait } = locking.what else { return };
        let before = self.held.within(locking.ino, &lock.span());
        let (ino, asked) = (locking.ino, locking.op);
        // A program that may have been downgraded sees the signal only once the outcome is known.
        let weakened = lock.mode == LockMode::Shared && before.iter().any(|before| before.mode == LockMode::Exclusive);
        let call = LockCall::Withdraw { ino, lock, wait: wait.unwrap_or(0), asked, before };
        *self.settling.entry((ino, locking.owner)).or_default() += 1;
        // Retire the request's number; the withdrawal gets its own.
        self.numbers(locking.shard).over(asked);
        let waits = weakened.then_some(program);
        self.begin_lock_call(ino, locking.owner, LockAction::Give { program: waits, call }, step);
        if !weakened {
            self.locked(program, Some(Found::Refused(Errno::Interrupted)), step);
        }
    }

    fn settled(&mut self, of: (InodeId, u64), step: &mut Step<'_>) {
        if let Some(count) = self.settling.get_mut(&of) {
            *count -= 1;
            if *count > 0 {
                return;
            }
            self.settling.remove(&of);
        }
        let program = of.1 as usize - 1;
        let waits = self.programs[program].waits() == Some(Waits::Lock);
        let asked = self.locking.values().any(|locking| match locking.what {
            LockAction::Take { program: by, .. } | LockAction::Give { program: Some(by), .. } => by == program,
            LockAction::Give { program: None, .. } => false,
        });
        let op = self.op_of(program).filter(|op| matches!(op, Op::Lock { .. }));
        if let (true, false, Some(op)) = (waits, asked, op) {
            self.begin_locking(program, &op, step);
        }
    }

    /// Marks locks as taken by other clients.
    pub(super) fn lose_locks(&mut self, lost: &[(InodeId, FileLock)]) {
        for (ino, lock) in lost {
            self.held.lose(*ino, lock);
        }
    }

    fn locked(&mut self, program: usize, found: Option<Found>, step: &mut Step<'_>) {
        self.set_found(program, found);
        self.goes_on(Requester::Program(program), None, step);
    }

    /// Drops all locks when the session ends.
    pub(super) fn forget_locks(&mut self) {
        self.held = HeldLocks::default();
        self.lock_numbers.clear();
        self.locking.clear();
        self.settling.clear();
    }

    /// Whether no lock operation is in progress.
    pub(super) fn locks_settled(&self) -> bool {
        self.locking.is_empty()
    }
}
