//! File locks of this node's applications. The leader of a file's shard grants them, unless the node has a
//! [lease](leases). The client records them so that it can reclaim them from a new leader.
//!
//! A lock request may be cancelled at any time, and is then withdrawn. A release always runs to completion, even if its
//! caller stops waiting, and the same owner's next lock on the file waits for it. The client forgets a lock before
//! releasing it. It records a granted lock last, and only if it has not registered again in between. So it never
//! reclaims a lock that another session may hold.

mod leases;

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use forebay_cache::{HeldLocks, LockNumbers, SparseGuard, SparseMutex};
use forebay_net::call_lock;
use forebay_types::{Errno, FileLock, InodeId, LockKind, LockMode, LockSpan, ShardId};
use forebay_wire::lock::{LockCall, LockRefusal, LockReply, LockRequest};
use forebay_wire::meta::{LocksHeld, MetaError};
use tokio::sync::Notify;

use self::leases::{Answerer, LockLeases};
use super::fence::Fences;
use crate::ClientError;
use crate::cluster::SHARD_TIMEOUT;
use crate::filesystem::Filesystem;
use crate::journal::{Entry, Subject};
use crate::shard::Shards;

/// How long a host holds an RPC that waits for a lock.
const WAIT: Duration = Duration::from_millis(2_500);
/// Pause before retrying a failed release.
const RELEASE_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// A file and a lock owner.
type Owned = (InodeId, u64);

/// The locks held by this node, and the lock RPCs in flight.
#[derive(Default)]
pub(crate) struct Locks {
    held: SparseMutex<HeldLocks>,
    pub fences: Fences,
    leases: LockLeases,
    /// Set before the first loss is recorded in `held`. Until then, reads and writes need not lock that.
    has_lost_any: AtomicBool,
    /// Sequence numbers of the RPCs to each shard.
    numbers: Mutex<HashMap<ShardId, LockNumbers>>,
    /// Those numbers begin after this one.
    numbers_from: AtomicU64,
    /// Each owner's releases in flight, in order. A withdrawal restores the previous lock, so it must not run after a
    /// later release of that lock.
    settling: Mutex<HashMap<Owned, VecDeque<u64>>>,
    last_settling: AtomicU64,
    settled: Notify,
}

/// An RPC's sequence number. The shard keeps the reply until this is dropped.
struct SequenceGuard {
    locks: Arc<Locks>,
    shard: ShardId,
    op: u64,
}

impl Drop for SequenceGuard {
    fn drop(&mut self) {
        if let Some(numbers) = self.locks.numbers().get_mut(&self.shard) {
            numbers.over(self.op);
        }
    }
}

/// Guard for one release in an owner's queue.
struct ReleaseGuard {
    locks: Arc<Locks>,
    of: Owned,
    number: u64,
}

impl ReleaseGuard {
    /// Waits until the owner's earlier releases have finished.
    async fn turn(&self) {
        let is_first = |all: &VecDeque<u64>| all.front() == Some(&self.number);
        self.locks.until(|| self.locks.settling().get(&self.of).is_none_or(is_first)).await;
    }
}

impl Drop for ReleaseGuard {
    fn drop(&mut self) {
        let mut settling = self.locks.settling();
        if let Some(all) = settling.get_mut(&self.of) {
            all.retain(|number| *number != self.number);
            if all.is_empty() {
                settling.remove(&self.of);
            }
        }
        drop(settling);
        self.locks.settled.notify_waiters();
    }
}

impl Locks {
    pub fn held(&self) -> SparseGuard<'_, HeldLocks> {
        self.held.lock()
    }

    /// Takes over the locks of the previous program of a [handover](crate::handover). Call it before any lock call.
    pub fn inherit(&self, held: HeldLocks, numbers_from: u64) {
        self.has_lost_any.store(held.lost_handles().next().is_some(), Ordering::SeqCst);
        self.numbers_from.store(numbers_from, Ordering::SeqCst);
        for ino in held.all().map(|(ino, _)| ino).chain(held.lost_handles().map(|(ino, _)| ino)) {
            self.fences.update(&held, ino);
        }
        *self.held() = held;
    }

    /// Waits until no release or withdrawal is in flight.
    pub async fn until_all_settled(&self) {
        self.until(|| self.settling().is_empty()).await;
    }

    pub fn is_lost(&self, ino: InodeId, handle: u64) -> bool {
        self.has_lost_any.load(Ordering::SeqCst) && self.held().is_lost(ino, handle)
    }

    /// Whether mapped stores to a file may come from a process that has lost a lock.
    pub fn refuses_stores(&self, ino: InodeId) -> bool {
        self.held().has_only_lost(ino) || self.fences.is_mapped(ino)
    }

    fn numbers(&self) -> MutexGuard<'_, HashMap<ShardId, LockNumbers>> {
        self.numbers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn first_numbers(&self) -> LockNumbers {
        LockNumbers::after(self.numbers_from.load(Ordering::SeqCst))
    }

    fn number(self: &Arc<Self>, shard: ShardId) -> SequenceGuard {
        let op = self.numbers().entry(shard).or_insert_with(|| self.first_numbers()).give();
        SequenceGuard { locks: self.clone(), shard, op }
    }

    /// All calls to a shard below this number have been answered, or their replies are no longer needed.
    fn answered_below(&self, shard: ShardId) -> u64 {
        self.numbers().entry(shard).or_insert_with(|| self.first_numbers()).answered_below()
    }

    fn settling(&self) -> MutexGuard<'_, HashMap<Owned, VecDeque<u64>>> {
        self.settling.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn settle(self: &Arc<Self>, of: Owned) -> ReleaseGuard {
        let mut settling = self.settling();
        let number = self.last_settling.fetch_add(1, Ordering::Relaxed);
        settling.entry(of).or_default().push_back(number);
        ReleaseGuard { locks: self.clone(), of, number }
    }

    /// Waits until an owner has no release in flight.
    async fn until_settled(&self, of: Owned) {
        self.until(|| !self.settling().contains_key(&of)).await;
    }

    /// Waits for a condition that changes only when a release finishes.
    async fn until(&self, is_so: impl Fn() -> bool) {
        loop {
            let settled = self.settled.notified();
            tokio::pin!(settled);
            // Subscribe before checking, so that no notification is missed.
            settled.as_mut().enable();
            if is_so() {
                return;
            }
            settled.await;
        }
    }
}

/// A pending lock request. It is withdrawn if dropped before it is granted or refused.
struct PendingLock {
    shards: Shards,
    ino: InodeId,
    lock: FileLock,
    wait: u64,
    /// The last RPC that requested the lock.
    asked: Option<SequenceGuard>,
    /// Dropped once it is known which locks the owner holds.
    until_known: Option<Box<dyn Send>>,
    at_shard: Arc<()>,
}

impl PendingLock {
    /// The next RPC for this request, and its sequence number.
    fn call(&mut self) -> (LockCall, u64) {
        let locks = &self.shards.locks;
        let numbered = locks.number(self.ino.shard());
        let op = numbered.op;
        let Self { ino, lock, wait, .. } = *self;
        let call = match wait {
            0 => LockCall::Try { ino, lock },
            wait => {
                let (overtakes, wait_ms) = (locks.held().holds_any(lock.pid), self.shards.lock_wait().as_millis());
                LockCall::Wait { ino, lock, wait, overtakes, wait_ms: wait_ms as u32 }
            }
        };
        self.asked = Some(numbered);
        (call, op)
    }

    /// Records a lock granted under registration `number`. Returns false if the session has registered again since, in
    /// which case the lock must be requested again.
    fn had(&mut self, number: u64) -> bool {
        let core = self.shards.leases.lock();
        if core.number(self.ino.shard()) != number {
            return false;
        }
        self.shards.change_locks(self.ino, |held| held.hold(self.ino, self.lock));
        drop(core);
        self.asked = None;
        true
    }
}

impl Drop for PendingLock {
    fn drop(&mut self) {
        let Some(asked) = self.asked.take() else { return };
        // Without a runtime the process is exiting, and its session ends with it.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let (shards, ino, lock, wait) = (self.shards.clone(), self.ino, self.lock, self.wait);
        let settling = shards.locks.settle((ino, lock.owner));
        // An owner whose exclusive lock may have been downgraded without its knowledge must wait for the reply.
        let before = shards.locks.held().within(ino, &lock.span());
        let alone = before.iter().any(|before| before.mode == LockMode::Exclusive);
        let until_known = self.until_known.take().filter(|_| alone && lock.mode == LockMode::Shared);
        let at_shard = self.at_shard.clone();
        runtime.spawn(async move {
            shards.withdraw((ino, lock), (wait, asked.op), &settling, until_known).await;
            drop((asked, at_shard, settling));
        });
    }
}

impl Shards {
    /// The locks to reclaim from a shard's leader. `good` says whether the leases were valid until now.
    pub fn locks_held(&self, shard: ShardId, good: bool) -> LocksHeld {
        LocksHeld { good, locks: self.locks.held().of_shard(shard) }
    }

    /// The part of [`Self::lose_locks`] that concerns the locked file, whoever has written it.
    pub(super) fn lose_lock(&self, ino: InodeId, lock: &FileLock) {
        self.locks.has_lost_any.store(true, Ordering::SeqCst);
        if self.locks.held().lose(ino, lock) {
            let FileLock { kind, first, last, pid, .. } = *lock;
            tracing::warn!(%ino, ?kind, first, last, pid, "an application lost a file lock: another client took it while this one was unreachable");
            self.files.lose_lock(ino);
            // Last, so that a recovery that finds those writes learns of the loss too.
            self.change_locks(ino, |_| ());
        }
    }

    /// Changes the locks held on a file, also in the journal.
    pub fn change_locks<T>(&self, ino: InodeId, change: impl FnOnce(&mut HeldLocks) -> T) -> T {
        let mut held = self.locks.held();
        let had_any = held.has_file(ino) || held.has_only_lost(ino);
        let result = change(&mut held);
        if had_any || held.has_file(ino) {
            self.locks.fences.update(&held, ino);
        }
        self.leases.recorder.set(Subject::Locks(ino), || {
            let lost = held.lost_handles().filter(|(of, _)| *of == ino).map(|(_, handle)| handle);
            let entry = || Entry::Locks { ino, locks: held.of_file(ino), lost: lost.collect() };
            (held.has_file(ino) || held.has_only_lost(ino)).then(entry)
        });
        result
    }

    /// How long a host should hold an RPC that waits for a lock, so that its reply arrives before the deadline.
    fn lock_wait(&self) -> Duration {
        WAIT.min(self.cluster.options().timeout / 2)
    }

    /// Sends a lock RPC to a shard's leader, with retries. Returns the reply and the registration number it was sent
    /// under.
    async fn lock_call(&self, shard: ShardId, op: u64, call: &LockCall) -> Result<(LockReply, u64), ClientError> {
        let mut attempts = self.cluster.retry_budget();
        let wait = if matches!(call, LockCall::Wait { .. }) { self.lock_wait() } else { Duration::ZERO };
        let session = self.session.id();
        loop {
            if self.session.id() != session {
                return Err(ClientError::SessionEnded);
            }
            let map = self.cluster.map().await?;
            let Some(host) = self.cluster.leader(&map, shard) else {
                return Err(ClientError::Posix(Errno::Stale));
            };
            let number = self.leases.lock().number(shard);
            if number == 0 {
                self.ensure_registered(shard, 0, &attempts).await?;
                continue;
            }
            let (fs, answered_below) = (self.fs, self.locks.answered_below(shard));
            let request = LockRequest { shard, fs, session, number, op, answered_below, call: call.clone() };
            let timeout = attempts.call_timeout().min(wait + SHARD_TIMEOUT);
            match call_lock(&self.cluster.peer(&host.address), &request, timeout).await {
                Ok(LockReply::Error(error @ MetaError::NotIntroduced { .. })) => {
                    self.ensure_registered(shard, number, &attempts).await?;
                    attempts.pause(&error).await?;
                }
                Ok(LockReply::Error(error)) => self.refused(shard, (&map, host.id), error, &mut attempts).await?,
                Ok(reply) => return Ok((reply, number)),
                Err(error) if error.is_transient() => {
                    self.cluster.not_leader(&map, shard, host.id, None);
                    attempts.pause(&error).await?;
                    attempts.refresh(&self.cluster).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Repeats [`Self::lock_call`] until it is answered or the session ends, which releases its locks.
    async fn call_until_answered(&self, shard: ShardId, call: &LockCall) -> Result<(LockReply, u64), ClientError> {
        loop {
            self.session.check()?;
            let numbered = self.locks.number(shard);
            match self.lock_call(shard, numbered.op, call).await {
                Ok(answer) => return Ok(answer),
                Err(ClientError::SessionEnded) => return Err(ClientError::SessionEnded),
                Err(error) => tracing::info!(%shard, ?call, %error, "lock call failed; retrying"),
            }
            tokio::time::sleep(RELEASE_RETRY_PAUSE).await;
        }
    }

    /// Withdraws a lock request and restores the owner's previous locks. `until_known`, if any, is held until the
    /// outcome is known, but at most for the operation timeout. After that the previous locks count as lost.
    async fn withdraw(
        &self,
        (ino, lock): (InodeId, FileLock),
        (wait, asked): (u64, u64),
        settling: &ReleaseGuard,
        until_known: Option<Box<dyn Send>>,
    ) {
        let span = lock.span();
        let lose = |had: Vec<FileLock>| async move {
            let lost = Vec::from_iter(had.into_iter().map(|lock| (ino, lock)));
            self.lose_locks(self.holders_of(&lost).await);
        };
        let withdrawal = async {
            settling.turn().await;
            let before = self.locks.held().within(ino, &span);
            let call = LockCall::Withdraw { ino, lock, wait, asked, before: before.clone() };
            match self.call_until_answered(ino.shard(), &call).await {
                Ok((LockReply::Refused(_), _)) => before,
                Ok(_) => {
                    // A leader may have reported some of these locks as lost meanwhile, and still have restored them
                    // now.
                    let has = self.locks.held().within(ino, &span);
                    if has == before {
                        return Vec::new();
                    }
                    let _ = self.call_until_answered(ino.shard(), &LockCall::Unlock { ino, span }).await;
                    has
                }
                // The session has ended, and its locks with it.
                Err(_) => Vec::new(),
            }
        };
        tokio::pin!(withdrawal);
        let withdrawn = match until_known {
            Some(_) => tokio::time::timeout(self.cluster.options().timeout, &mut withdrawal).await.ok(),
            None => Some((&mut withdrawal).await),
        };
        match withdrawn {
            Some(lost) => lose(lost).await,
            None => {
                // `lose` locks the table too.
                let had = self.locks.held().within(ino, &span);
                lose(had).await;
                drop(until_known);
                withdrawal.await;
                // The lock counts as lost, so nothing else would release it.
                let _ = self.call_until_answered(ino.shard(), &LockCall::Unlock { ino, span }).await;
            }
        }
    }

    /// Runs a release to completion in the background, and waits for it up to the operation timeout.
    async fn release_locks(&self, of: Owned, call: LockCall) -> Result<(), ClientError> {
        let (this, settling) = (self.clone(), self.locks.settle(of));
        let given = tokio::spawn(async move {
            settling.turn().await;
            // A lease that is being returned still lists the lock.
            this.until_lease_steady(of.0).await;
            let given = this.call_until_answered(of.0.shard(), &call).await;
            drop(settling);
            given
        });
        let attempts = self.cluster.retry_budget();
        let unfinished = |_| ClientError::UnexpectedReply { what: "an unlock" };
        attempts.within("lock release is still pending", async { given.await.map_err(unfinished)? }).await.map(drop)
    }
}

impl Filesystem {
    /// The lock that would conflict with `lock`, if any. The pid of a holder on another node is reported as 0.
    pub async fn conflicting_lock(&self, ino: InodeId, lock: FileLock) -> Result<Option<FileLock>, ClientError> {
        let own = FileLock { session: self.session(), ..lock };
        let Answerer::Shard(_at_shard) = self.shards.answerer(ino, own, false).await? else { return Ok(None) };
        match self.shards.lock_call(ino.shard(), 0, &LockCall::Test { ino, lock }).await?.0 {
            LockReply::InTheWay(other) => Ok(other.map(|other| {
                let pid = if other.session == self.session() { other.pid } else { 0 };
                FileLock { pid, ..other }
            })),
            _ => Err(ClientError::UnexpectedReply { what: "a lock's test" }),
        }
    }

    /// Takes a lock. With `wait`, blocks for as long as the shard is reachable. Dropping the future cancels the
    /// request.
    pub async fn lock(&self, ino: InodeId, lock: FileLock, wait: bool) -> Result<(), ClientError> {
        self.lock_until_known(ino, lock, wait, ()).await
    }

    /// [`Self::lock`] that drops `until_known` once it is known which locks the owner holds: on completion, or after
    /// the withdrawal if the future is dropped. The drop is delayed only if the request may have downgraded the owner's
    /// lock, and at most by the operation timeout. After that the stronger lock counts as lost.
    pub async fn lock_until_known(
        &self,
        ino: InodeId,
        lock: FileLock,
        wait: bool,
        until_known: impl Send + 'static,
    ) -> Result<(), ClientError> {
        self.until_merged(ino).await;
        let shards = &self.shards;
        shards.session.until_open(&shards.cluster.retry_budget()).await?;
        let lock = FileLock { session: self.session(), ..lock };
        let settled = async {
            shards.locks.until_settled((ino, lock.owner)).await;
            Ok(())
        };
        let attempts = shards.cluster.retry_budget();
        attempts.within("an earlier lock release of the same owner is pending", settled).await?;
        if self.has_lost_lock(ino, lock.handle) {
            return Err(Errno::Io.into());
        }
        if !shards.locks.held().has_room(ino, |held| held.hold(lock)) {
            return Err(Errno::NoLocks.into());
        }
        let Answerer::Shard(at_shard) = shards.answerer(ino, lock, true).await? else { return Ok(()) };
        if wait && lock.kind == LockKind::Flock {
            // `flock` releases the old lock while it waits for the new one.
            shards.change_locks(ino, |held| held.clear(ino, &lock.span()));
        }
        // A unique number identifies the wait.
        let name = if wait { shards.locks.number(ino.shard()).op } else { 0 };
        let until_known: Option<Box<dyn Send>> = Some(Box::new(until_known));
        let mut asking =
            PendingLock { shards: shards.clone(), ino, lock, wait: name, asked: None, until_known, at_shard };
        loop {
            shards.session.check()?;
            let (call, op) = asking.call();
            let (reply, number) = shards.lock_call(ino.shard(), op, &call).await?;
            match reply {
                LockReply::Held if asking.had(number) => return Ok(()),
                LockReply::Held => {}
                LockReply::Waits if wait => {}
                LockReply::Refused(refusal) => {
                    asking.asked = None;
                    return Err(errno(refusal).into());
                }
                _ => return Err(ClientError::UnexpectedReply { what: "a lock" }),
            }
        }
    }

    /// Unlocks a range for an owner on this node. The release completes in the background even if this returns an
    /// error, except `ENOLCK` for a lock that it would cut in two.
    pub async fn unlock(&self, ino: InodeId, span: LockSpan) -> Result<(), ClientError> {
        self.until_merged(ino).await;
        let span = LockSpan { session: self.session(), ..span };
        if !self.shards.locks.held().has_room(ino, |held| held.clear(&span)) {
            return Err(Errno::NoLocks.into());
        }
        if !self.shards.forget_locks(ino, |held| held.clear(ino, &span)) {
            return Ok(());
        }
        self.shards.release_locks((ino, span.owner), LockCall::Unlock { ino, span }).await
    }

    /// Releases all of an owner's locks of one kind on a file. See [`Self::unlock`].
    pub async fn unlock_all(&self, ino: InodeId, kind: LockKind, owner: u64) -> Result<(), ClientError> {
        self.until_merged(ino).await;
        if !self.shards.forget_locks(ino, |held| held.clear_owner(ino, kind, owner)) {
            return Ok(());
        }
        let span = LockSpan { session: self.session(), kind, owner, first: 0, last: u64::MAX };
        self.shards.release_locks((ino, owner), LockCall::Unlock { ino, span }).await
    }

    /// On the last close of a handle, releases the locks taken through it, after the earlier releases of its `flock`
    /// owner. That owner may have a lock through another handle by now: the kernel derives it from an address, which
    /// the next open file can get. See [`Self::unlock`].
    pub async fn close_locks(&self, ino: InodeId, handle: u64, flock: Option<u64>) -> Result<(), ClientError> {
        self.until_merged(ino).await;
        let close = |held: &mut HeldLocks| {
            self.shards.locks.fences.lift(ino, handle);
            held.close(ino, handle, None)
        };
        if !self.shards.forget_locks(ino, close) {
            return Ok(());
        }
        self.shards.release_locks((ino, flock.unwrap_or(handle)), LockCall::Close { ino, handle, flock: None }).await
    }

    /// The file and the handle of each lock that this node holds.
    pub fn lock_handles(&self) -> Vec<(InodeId, u64)> {
        self.shards.locks.held().all().map(|(ino, lock)| (ino, lock.handle)).collect()
    }

    /// Whether this node holds a lock on the file.
    #[must_use]
    pub fn has_locks(&self, ino: InodeId) -> bool {
        self.shards.locks.held().has_file(ino)
    }

    /// Whether an owner on this node holds an exclusive lock within its span.
    #[must_use]
    pub fn locks_exclusively(&self, ino: InodeId, span: &LockSpan) -> bool {
        self.shards.locks.held().within(ino, span).iter().any(|held| held.mode == forebay_types::LockMode::Exclusive)
    }

    /// Whether a descriptor, with this handle and of this `fcntl` owner, holds a lock or has lost one.
    #[must_use]
    pub fn locks_through(&self, ino: InodeId, handle: u64, owner: u64) -> bool {
        self.uses_locks()
            && (self.shards.locks.held().has_descriptor(ino, handle, owner) || self.has_lost_lock(ino, handle))
    }

    /// Whether a lock held through a handle was lost to another session. Reads and writes through that handle should
    /// then fail until it is closed.
    #[must_use]
    pub fn has_lost_lock(&self, ino: InodeId, handle: u64) -> bool {
        self.shards.locks.is_lost(ino, handle)
    }
}

fn errno(refusal: LockRefusal) -> Errno {
    match refusal {
        LockRefusal::Conflict => Errno::Again,
        LockRefusal::Deadlock => Errno::Deadlock,
        LockRefusal::TooMany => Errno::NoLocks,
    }
}
