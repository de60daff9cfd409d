//! Keeps the processes that have lost a lock from changing anything, because a lock protects other files too.
//!
//! A shard that takes a session's lock also ends its registration, and the client learns of the loss when it registers
//! again. No mutation goes to any shard while that may be pending. So one check before each attempt covers every kind
//! of change.
//!
//! Who holds a lock is costly to find out, and is asked only after a loss. Until then, a node with locks remembers the
//! [`Lineage`] behind each piece of unsent work, since its process may be gone by then.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use bytes::Bytes;
use forebay_cache::HeldLocks;
use forebay_types::{Errno, FileLock, InodeId, ShardId};
use forebay_wire::meta::MutateOp;
use futures::future::BoxFuture;
use rustc_hash::FxHashSet;

use crate::cluster::RetryBudget;
use crate::shard::Shards;
use crate::{ClientError, Filesystem};

/// How long a change may take from its check until it shows as unsent.
const PLACING_NS: u64 = 2_000_000_000;

/// A thread, its process, and the ancestors of that.
pub type Lineage = Arc<[u32]>;

tokio::task_local! {
    /// The file and the handle through which the current call changes it.
    static HANDLE: (InodeId, u64);
    /// Who makes the current call, if the node has locks.
    static CALLER: Option<Lineage>;
}

/// An open file that has lost a lock.
#[derive(Clone, Copy, Debug)]
pub struct LostLock {
    pub ino: InodeId,
    pub handle: u64,
    /// The process that took the lock, if that is known.
    pub taker: Option<u32>,
}

/// Who relies on a lock.
#[derive(Clone, Default, Debug)]
pub struct Holders {
    /// These processes, and their descendants.
    pub processes: Vec<u32>,
    /// The files that they can change through mappings.
    pub mapped: Vec<InodeId>,
}

/// Knows the processes and open files behind the locks: the kernel, for a mount.
pub trait LockListener: Send + Sync {
    /// Completes once the locks of every file that has been closed by now are released, or on a timeout.
    fn finish_closes(&self) -> BoxFuture<'_, ()>;
    /// Whether an application runs the file, or else has it open for writing.
    fn is_used(&self, ino: InodeId, run: bool) -> BoxFuture<'_, bool>;
    /// The holders of each lock, in order.
    fn holders(&self, lost: Vec<LostLock>) -> BoxFuture<'_, Vec<Holders>>;
}

/// What a change that may stay unsent is about.
#[derive(PartialEq, Eq, Hash)]
enum Work {
    Data(InodeId),
    Attributes(InodeId),
    Name(InodeId, Bytes),
}

impl Work {
    fn of(op: &MutateOp) -> Option<Self> {
        use MutateOp as Op;
        match op {
            Op::Create { parent, name, .. }
            | Op::Mkdir { parent, name, .. }
            | Op::Link { parent, name, .. }
            | Op::Unlink { parent, name, .. }
            | Op::Rmdir { parent, name, .. }
            | Op::Rename { parent, name, .. } => Some(Self::Name(*parent, name.clone())),
            Op::SetAttr { ino, .. }
            | Op::SetXattr { ino, .. }
            | Op::RemoveXattr { ino, .. }
            | Op::Fallocate { ino, .. }
            | Op::Reserve { ino, .. } => Some(Self::Attributes(*ino)),
            _ => None,
        }
    }

    /// [`Self::of`] for an operation in the log. Commits are left out there: any caller's flush makes them.
    fn logged(op: &MutateOp) -> Option<Self> {
        if let MutateOp::Commit { ino, .. } = op { Some(Self::Data(*ino)) } else { Self::of(op) }
    }

    fn ino(&self) -> InodeId {
        let (Self::Data(ino) | Self::Attributes(ino) | Self::Name(ino, _)) = self;
        *ino
    }
}

#[derive(Default)]
struct Workers {
    /// The union of their lineages.
    processes: FxHashSet<u32>,
    /// When the last of them was checked, by the clock of the leases.
    at: u64,
}

#[derive(Default)]
struct State {
    locked: BTreeMap<ShardId, BTreeSet<InodeId>>,
    /// By the file and handle that have lost a lock.
    fenced: BTreeMap<(InodeId, u64), Holders>,
    unsent: HashMap<Work, Workers>,
    pruned_at: u64,
}

impl State {
    fn is_fenced(&self, caller: &[u32]) -> bool {
        self.fenced.values().flat_map(|holders| &holders.processes).any(|process| caller.contains(process))
    }
}

/// The node's fences. Its lock is taken after that of the held locks.
#[derive(Default)]
pub(crate) struct Fences {
    listener: OnceLock<Box<dyn LockListener>>,
    state: Mutex<State>,
    /// Whether any lock is held or lost, so that other nodes pay nothing.
    is_in_use: AtomicBool,
}

impl Fences {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Call it after each change of a file's locks, while `held` is locked.
    pub fn update(&self, held: &HeldLocks, ino: InodeId) {
        let mut state = self.state();
        let locked = state.locked.entry(ino.shard()).or_default();
        if held.has_file(ino) {
            locked.insert(ino);
        } else {
            locked.remove(&ino);
        }
        state.locked.retain(|_, files| !files.is_empty());
        self.is_in_use.store(!state.locked.is_empty() || held.lost_handles().next().is_some(), Ordering::SeqCst);
    }

    /// Ends the fence of a handle that is closed. Call it while the held locks are locked.
    pub fn lift(&self, ino: InodeId, handle: u64) {
        if self.is_in_use() {
            self.state().fenced.remove(&(ino, handle));
        }
    }

    fn is_in_use(&self) -> bool {
        self.is_in_use.load(Ordering::SeqCst)
    }

    /// Whether a fenced process has mapped the file.
    pub fn is_mapped(&self, ino: InodeId) -> bool {
        self.is_in_use() && self.state().fenced.values().any(|holders| holders.mapped.contains(&ino))
    }

    pub async fn finish_closes(&self) {
        if let Some(listener) = self.listener.get() {
            listener.finish_closes().await;
        }
    }

    pub async fn is_used(&self, ino: InodeId, run: bool) -> bool {
        let Some(listener) = self.listener.get() else { return false };
        listener.is_used(ino, run).await
    }

    async fn holders(&self, lost: Vec<LostLock>) -> Vec<Holders> {
        match self.listener.get().filter(|_| !lost.is_empty()) {
            Some(listener) => listener.holders(lost).await,
            None => lost.iter().map(|it| Holders { processes: Vec::from_iter(it.taker), mapped: Vec::new() }).collect(),
        }
    }
}

impl Shards {
    /// Fails if the current call may not write to `ino`. Call it right before the data is buffered.
    pub(crate) fn check_handle_of(&self, ino: InodeId) -> Result<(), ClientError> {
        self.check_call(|of| of == ino, || Some(Work::Data(ino)))
    }

    /// [`Self::check_handle_of`] for a mutation.
    pub(crate) fn check_handle(&self, op: &MutateOp) -> Result<(), ClientError> {
        self.check_call(|of| op.inodes().contains(&of), || Work::of(op))
    }

    fn check_call(
        &self,
        changes: impl FnOnce(InodeId) -> bool,
        work: impl FnOnce() -> Option<Work>,
    ) -> Result<(), ClientError> {
        if HANDLE.try_with(|&(ino, handle)| self.locks.is_lost(ino, handle) && changes(ino)).unwrap_or(false) {
            return Err(Errno::Io.into());
        }
        let Ok(Some(caller)) = CALLER.try_with(Option::clone) else { return Ok(()) };
        let mut state = self.locks.fences.state();
        if state.is_fenced(&caller) {
            return Err(Errno::Io.into());
        }
        if let Some(work) = work() {
            let workers = state.unsent.entry(work).or_default();
            workers.processes.extend(caller.iter().copied());
            workers.at = self.leases.now();
        }
        Ok(())
    }

    /// Forgets who has done the work that has reached the shards.
    pub(crate) fn forget_sent_work(&self) {
        let (now, fences) = (self.leases.now(), &self.locks.fences);
        {
            let mut state = fences.state();
            if now < state.pruned_at + PLACING_NS {
                return;
            }
            state.pruned_at = now;
        }
        let inodes = FxHashSet::from_iter(fences.state().unsent.keys().map(Work::ino));
        let is_dirty = |ino: &InodeId| self.files.find(*ino).is_some_and(|file| !file.lock().is_clean());
        let mut unsent = FxHashSet::from_iter(inodes.iter().copied().filter(is_dirty).map(Work::Data));
        // After the buffers, whose data may move to the log.
        for shard in BTreeSet::from_iter(inodes.iter().map(|ino| ino.shard())) {
            let logged = self.leases.delegations.look(|mirrors| mirrors.unacknowledged(shard));
            unsent.extend(logged.iter().filter_map(|it| Work::logged(&it.logged.op)));
        }
        fences.state().unsent.retain(|work, workers| now < workers.at + PLACING_NS || unsent.contains(work));
    }

    /// Whether another session may have taken this one's locks in a shard.
    fn is_in_doubt(&self, shard: ShardId) -> bool {
        !self.leases.is_valid(shard) && self.leases.contacts.note_expiry(shard, 0) <= self.leases.now()
    }

    async fn resolve_doubt(&self, shard: ShardId, attempts: &RetryBudget) -> Result<(), ClientError> {
        while self.is_in_doubt(shard) {
            let number = self.leases.lock().number(shard);
            self.ensure_registered(shard, number, attempts).await?;
        }
        Ok(())
    }

    /// Waits until the client knows of every lock that it has lost. Call it before a mutation is sent.
    pub(crate) async fn until_losses_known(&self, attempts: &RetryBudget) -> Result<(), ClientError> {
        while self.locks.fences.is_in_use() {
            let shards = Vec::from_iter(self.locks.fences.state().locked.keys().copied());
            let Some(shard) = shards.into_iter().find(|shard| self.is_in_doubt(*shard)) else { break };
            Box::pin(self.resolve_doubt(shard, attempts)).await?;
        }
        Ok(())
    }

    /// Finds the holders of lost locks, for [`Self::lose_locks`].
    pub(crate) async fn holders_of(&self, lost: &[(InodeId, FileLock)]) -> Vec<(InodeId, FileLock, Holders)> {
        let asked = lost.iter().map(|&(ino, lock)| LostLock { ino, handle: lock.handle, taker: Some(lock.process()) });
        let holders = self.locks.fences.holders(asked.collect()).await;
        lost.iter().zip(holders).map(|(&(ino, lock), holders)| (ino, lock, holders)).collect()
    }

    /// Fences the holders of lost locks, and drops their unsent work.
    pub(crate) fn lose_locks(&self, lost: Vec<(InodeId, FileLock, Holders)>) {
        let (mut processes, mut work) = (FxHashSet::default(), FxHashSet::default());
        for (ino, lock, holders) in &lost {
            let held = self.locks.held();
            if !held.within(*ino, &lock.span()).is_empty() {
                processes.extend(holders.processes.iter().copied());
                work.extend(holders.mapped.iter().copied().map(Work::Data));
                let mut state = self.locks.fences.state();
                let fenced = state.fenced.entry((*ino, lock.handle)).or_default();
                fenced.processes.extend(&holders.processes);
                fenced.mapped.extend(&holders.mapped);
            }
        }
        let is_theirs = |_: &Work, workers: &mut Workers| !workers.processes.is_disjoint(&processes);
        work.extend(self.locks.fences.state().unsent.extract_if(is_theirs).map(|(work, _)| work));
        self.drop_work(&work);
        // Last, because mutations wait only while these count as held.
        lost.iter().for_each(|(ino, lock, _)| self.lose_lock(*ino, lock));
    }

    fn drop_work(&self, work: &FxHashSet<Work>) {
        for work in work {
            if let Work::Data(ino) = work {
                self.files.lose_lock(*ino);
            }
        }
        for shard in BTreeSet::from_iter(work.iter().map(|work| work.ino().shard())) {
            // A mirror cannot undo an operation.
            self.end_delegations(shard, self.leases.unprotected_since_ms(shard));
            let mut logged = self.leases.delegations.look(|mirrors| mirrors.unacknowledged(shard));
            logged.retain(|it| Work::logged(&it.logged.op).is_some_and(|it| work.contains(&it)));
            self.withhold_from_replay(shard, logged.iter().filter_map(crate::replay::subject));
        }
    }
}

impl Filesystem {
    /// Sets the listener. Only the first call has an effect. Without one, a lock is held by the process that took it.
    pub fn set_lock_listener(&self, listener: Box<dyn LockListener>) {
        let _ = self.shards.locks.fences.listener.set(listener);
    }

    /// Fences the holders of the locks that the session's previous program has lost.
    pub async fn fence_lost_locks(&self) {
        let locks = &self.shards.locks;
        let lost =
            Vec::from_iter(locks.held().lost_handles().map(|(ino, handle)| LostLock { ino, handle, taker: None }));
        let holders = locks.fences.holders(lost.clone()).await;
        let held = locks.held();
        for (LostLock { ino, handle, .. }, holders) in lost.into_iter().zip(holders) {
            if held.is_lost(ino, handle) {
                locks.fences.state().fenced.entry((ino, handle)).or_insert(holders);
            }
        }
    }

    /// Whether this node holds any lock, or has lost one through a file that is still open.
    pub fn uses_locks(&self) -> bool {
        self.shards.locks.fences.is_in_use()
    }

    /// Whether a caller is among the holders of a lost lock.
    pub fn is_fenced(&self, caller: &[u32]) -> bool {
        self.shards.locks.fences.state().is_fenced(caller)
    }

    /// The files whose mapped stores are refused until this handle is closed.
    pub fn fenced_mappings(&self, ino: InodeId, handle: u64) -> Vec<InodeId> {
        self.shards.locks.fences.state().fenced.get(&(ino, handle)).map(|it| it.mapped.clone()).unwrap_or_default()
    }

    /// Waits until it is known whether the locks on a file were lost. The loss of a released lock is never found.
    pub async fn until_locks_known(&self, ino: InodeId) -> Result<(), ClientError> {
        self.shards.resolve_doubt(ino.shard(), &self.shards.cluster.retry_budget()).await
    }

    /// Runs a change for a process. Once that has lost a lock, the change fails with `EIO`, or is dropped if it is
    /// still unsent. The caller is needed only while the node [uses locks](Self::uses_locks).
    pub fn on_behalf_of<F: Future>(caller: Option<Lineage>, change: F) -> impl Future<Output = F::Output> + use<F> {
        CALLER.scope(caller, change)
    }

    /// Runs a change of a file on behalf of one of its handles. Once that [has lost a lock](Self::has_lost_lock), the
    /// change fails with `EIO`, also if it has begun before.
    pub async fn through_handle<T>(&self, ino: InodeId, handle: u64, change: impl Future<Output = T>) -> T {
        HANDLE.scope((ino, handle), change).await
    }
}
