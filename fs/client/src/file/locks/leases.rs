//! Lock leases: a node that keeps locking a file, and is alone with it, grants its locks itself.
//!
//! It grants only what conflicts with nothing. For a conflict it returns the lease with the file's locks, so queues and
//! deadlocks stay the shard's business. It also returns the lease when the shard asks, and when it is idle, so that a
//! crash seldom leaves one behind. A registration ends the lease, and reports the locks like any others.
//!
//! Mutexes are taken in this order: the lease cache, [`LockLeases`], the held locks.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use forebay_cache::HeldLocks;
use forebay_types::{FileLock, InodeId, is_planted};
use forebay_wire::level::Level;
use forebay_wire::lock::{LockCall, LockReply};

use crate::ClientError;
use crate::shard::Shards;

/// The requests for a file that go to the shard before the node asks for the lease. Each refusal and each early return
/// doubles the number, so nodes that alternate pay next to nothing.
const REQUESTS_BEFORE_LEASE: u64 = 4;
const MAX_DOUBLINGS: u32 = 10;
/// A lease is returned if no request has used it for this long.
const IDLE: Duration = Duration::from_secs(2);
/// Beyond this many locks on a file the shard grants them, because only it knows its limits.
const MAX_LOCKS: usize = 64;
/// The counts of files without a lease are dropped whenever the table has grown by this many.
const PRUNE_EVERY: usize = 4096;
/// The owner under which changes of a lease are in flight.
const LEASE_OWNER: u64 = u64::MAX;

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum State {
    #[default]
    None,
    /// It is being requested or returned. All other calls for the file wait.
    Changing,
    /// It was granted under this registration number.
    Held(u64),
}

#[derive(Default)]
struct Lease {
    state: State,
    /// Each request at the shard has a clone.
    at_shard: Arc<()>,
    /// The number of requests since the state last changed.
    requests: u64,
    doublings: u32,
}

#[derive(Default)]
pub(super) struct LockLeases(Mutex<HashMap<InodeId, Lease>>);

impl LockLeases {
    fn files(&self) -> MutexGuard<'_, HashMap<InodeId, Lease>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Who answers a request.
pub(super) enum Answerer {
    /// The node has found no conflict.
    Node,
    /// The node takes no lease on the file until this is dropped.
    Shard(Arc<()>),
}

impl Shards {
    /// Decides who answers a request for `lock`, or a test of it. With `take`, the node's answer is the grant.
    pub(super) async fn answerer(&self, ino: InodeId, lock: FileLock, take: bool) -> Result<Answerer, ClientError> {
        let attempts = self.cluster.retry_budget();
        loop {
            if let Some(answerer) = self.try_answer(ino, lock, take) {
                return Ok(answerer);
            }
            let steady = async {
                self.until_lease_steady(ino).await;
                Ok(())
            };
            attempts.within("the shard has not confirmed a change of the file's lock lease", steady).await?;
        }
    }

    /// Returns `None` while the lease changes.
    fn try_answer(&self, ino: InodeId, lock: FileLock, take: bool) -> Option<Answerer> {
        // Held throughout, so that a registration either reports the lock or has ended the lease.
        let core = self.leases.lock();
        let mut files = self.locks.leases.files();
        if files.len() % PRUNE_EVERY == PRUNE_EVERY - 1 && !files.contains_key(&ino) {
            files.retain(|_, lease| lease.state != State::None || Arc::strong_count(&lease.at_shard) > 1);
        }
        let lease = files.entry(ino).or_default();
        let is_simple = || {
            let held = self.locks.held().of_file(ino);
            held.len() < MAX_LOCKS && !held.iter().any(|held| held.conflicts(&lock))
        };
        let is_due = lease.requests >= REQUESTS_BEFORE_LEASE << lease.doublings.min(MAX_DOUBLINGS)
            && Arc::strong_count(&lease.at_shard) == 1
            && self.cluster.level() >= Level::FIVE;
        let is_valid = |number| number == core.number(ino.shard()) && core.is_valid(ino.shard(), self.leases.now());
        match lease.state {
            State::Changing => {}
            State::Held(number) if is_valid(number) && is_simple() => {
                if take {
                    self.change_locks(ino, |held| held.hold(ino, lock));
                }
                lease.requests += 1;
                return Some(Answerer::Node);
            }
            State::Held(_) => self.return_locks(ino, lease),
            State::None if is_due && is_simple() => self.change_lease(ino, lease, LockCall::Lease { ino }),
            State::None => {
                lease.requests += 1;
                return Some(Answerer::Shard(lease.at_shard.clone()));
            }
        }
        None
    }

    /// Forgets locks that are being released. Returns whether the shard must release them too.
    pub(super) fn forget_locks(&self, ino: InodeId, forget: impl FnOnce(&mut HeldLocks) -> bool) -> bool {
        // Every close comes here, and few files have had locks.
        let Some(has_taker) = self.locks.held.if_used(|held| Some(held.has_taker(ino))) else { return false };
        if !has_taker {
            return self.change_locks(ino, forget);
        }
        let core = self.leases.lock();
        let files = self.locks.leases.files();
        let is_leased = files.get(&ino).is_some_and(|lease| lease.state == State::Held(core.number(ino.shard())));
        self.change_locks(ino, forget) && !is_leased
    }

    pub(super) async fn until_lease_steady(&self, ino: InodeId) {
        let is_steady = || self.locks.leases.files().get(&ino).is_none_or(|lease| lease.state != State::Changing);
        self.locks.until(is_steady).await;
    }

    /// Returns a file's lease at the shard's request.
    pub async fn give_up_lock_lease(&self, ino: InodeId) {
        loop {
            // The reply that grants it may still be on its way.
            self.until_lease_steady(ino).await;
            match self.locks.leases.files().get_mut(&ino) {
                Some(lease) if lease.state != State::None => self.return_locks(ino, lease),
                _ => return,
            }
        }
    }

    fn return_locks(&self, ino: InodeId, lease: &mut Lease) {
        if let State::Held(_) = lease.state {
            let locks = if is_planted("empty-lock-returns") { Vec::new() } else { self.locks.held().of_file(ino) };
            self.change_lease(ino, lease, LockCall::Return { ino, locks });
        }
    }

    /// Runs to completion in the background, like a release.
    fn change_lease(&self, ino: InodeId, lease: &mut Lease, call: LockCall) {
        (lease.state, lease.requests) = (State::Changing, 0);
        let (this, settling) = (self.clone(), self.locks.settle((ino, LEASE_OWNER)));
        tokio::spawn(async move {
            let state = match this.call_until_answered(ino.shard(), &call).await {
                Ok((LockReply::Held, number)) => State::Held(number),
                _ => State::None,
            };
            if let Some(lease) = this.locks.leases.files().get_mut(&ino) {
                lease.state = state;
                lease.doublings += u32::from(state == State::None);
            }
            drop(settling);
            if state != State::None {
                this.return_when_idle(ino, state).await;
            }
        });
    }

    async fn return_when_idle(&self, ino: InodeId, state: State) {
        let mut seen = 0;
        loop {
            // Idleness has no event.
            tokio::time::sleep(IDLE).await;
            let mut files = self.locks.leases.files();
            let Some(lease) = files.get_mut(&ino).filter(|lease| lease.state == state) else { return };
            if std::mem::replace(&mut seen, lease.requests) == lease.requests {
                lease.doublings = 0;
                return self.return_locks(ino, lease);
            }
        }
    }
}
