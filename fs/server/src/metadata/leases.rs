//! The lease service. Wraps the shard leader's lease table and held replies ([`LeaderLeases`]) in a mutex, and wakes the
//! [requests that wait](super::waiters) for them to change.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;

use forebay_meta::{Absences, Applied, Effect, HOST_SESSION, Input, LeaderLeases, LeaseTable, QuotaGrants, ShardError};
use forebay_types::{FsId, InodeId, SessionId, ShardId};
use forebay_wire::lease::{LeaseReply, LeaseRequest, LeaseStatus, Registration};
use forebay_wire::stats;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::late_receipts::Searches;
use super::locks::ShardLocks;
use super::waiters::{Topic, Waiters};
use super::{Metadata, ReplicaHandle};
use crate::host::clock::Clock;
use crate::metadata::{AnyShard, read_lock};

/// Interval between checks for expired leases.
pub(super) const LAPSE_INTERVAL: Duration = Duration::from_millis(250);

/// A leader's in-memory lease and file lock state.
#[derive(Default)]
pub(crate) struct LeaderState {
    pub leader_leases: LeaderLeases,
    /// Applications' file locks, which end with their sessions.
    pub locks: ShardLocks,
    pub quota_grants: QuotaGrants,
    pub absences: Absences,
    pub searches: Searches,
    /// The files that each absent session had open, and whether for writing. They are in use until it returns or ends.
    pub left_open: BTreeMap<SessionId, BTreeMap<(FsId, InodeId), bool>>,
    waiters: Waiters,
}

impl LeaderState {
    /// Handles a silent session whose lock another session has taken. It must register again, and learns of the loss
    /// then.
    pub fn displaced(&mut self, shard: ShardId, session: SessionId) {
        tracing::info!(%shard, %session, "the session is unresponsive: other sessions have taken its locks");
        self.leader_leases.table.end_session(session);
    }
}

/// The limit on each shard's leases, and the counters of all shards of a host.
#[derive(Default)]
pub(crate) struct LeaseAccount {
    limit: usize,
    evictions: AtomicU64,
    poll_wakeups: AtomicU64,
}

impl LeaseAccount {
    pub fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { limit, ..Self::default() })
    }
}

/// A shard's [`LeaderState`] behind a mutex, with change notifications.
pub(crate) struct SharedLeaderState {
    leader_state: Mutex<LeaderState>,
    account: Arc<LeaseAccount>,
}

/// Tells a request when to look at the lease table again.
pub(crate) struct Wakeup {
    changed: Arc<Notify>,
    /// When the next short TTL expires.
    ttl_end_ns: Option<u64>,
}

impl Wakeup {
    /// Waits for the change or the expiry. The request's deadline bounds the wait.
    pub async fn wait(self, clock: &Clock) {
        match self.ttl_end_ns {
            Some(end) => {
                let wait = Duration::from_nanos(end.saturating_sub(clock.nanos()));
                let _ = tokio::time::timeout(wait, self.changed.notified()).await;
            }
            None => self.changed.notified().await,
        }
    }
}

impl SharedLeaderState {
    pub fn new(account: Arc<LeaseAccount>) -> Self {
        Self { leader_state: Mutex::default(), account }
    }

    /// Only for changes that cause no news.
    fn lock(&self) -> MutexGuard<'_, LeaderState> {
        self.leader_state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes the waiters that the table's news concern, and returns the obstacles that the last calls have met.
    fn spread_news(&self, leader_state: &mut LeaderState) -> Vec<(FsId, InodeId)> {
        let news = leader_state.leader_leases.table.take_news();
        leader_state.waiters.tell(&news);
        if news.evictions > 0 {
            self.account.evictions.fetch_add(news.evictions, Relaxed);
        }
        news.obstacles
    }

    /// Runs `look` on the locked state, and wakes the polls and requests that its changes concern.
    pub fn with<T>(&self, look: impl FnOnce(&mut LeaderState) -> T) -> T {
        let mut leader_state = self.lock();
        let found = look(&mut leader_state);
        self.spread_news(&mut leader_state);
        found
    }

    /// [`Self::with`] for a request that has to wait if `look` returns `None`. `now_ns` must be no later than any time
    /// that `look` uses.
    pub fn with_or_wait<T>(&self, now_ns: u64, look: impl FnOnce(&mut LeaderState) -> Option<T>) -> Result<T, Wakeup> {
        let mut leader_state = self.lock();
        let found = look(&mut leader_state);
        let (changed, obstacles) = match (found, self.spread_news(&mut leader_state)) {
            (Some(found), _) => return Ok(found),
            (None, obstacles) => (Arc::new(Notify::new()), obstacles),
        };
        if obstacles.is_empty() {
            leader_state.waiters.add(Topic::Any, &changed);
        }
        obstacles.into_iter().for_each(|inode| leader_state.waiters.add(Topic::Inode(inode), &changed));
        Err(Wakeup { changed, ttl_end_ns: leader_state.leader_leases.table.next_end(now_ns) })
    }

    /// Wakes all waiters after leadership was gained or lost, since they may have to retry at another host.
    pub fn leadership_changed(&self) {
        let mut leader_state = self.lock();
        leader_state.locks.dismiss();
        leader_state.waiters.wake_all();
    }

    /// Resets the state for a new leadership term.
    pub fn begin(
        &self,
        term: u64,
        (shard, history): (&RwLock<AnyShard>, &forebay_meta::ChangeHistory),
        now_ns: u64,
    ) -> Result<(), ShardError> {
        let (joined, mut all, displaced, searches) = {
            let shard = read_lock(shard);
            (shard.joined()?, shard.sessions()?, shard.displaced()?, Searches::new(shard.next_stripe_number()?))
        };
        // A session that has left has no leases, but may return with locks.
        all.retain(|session| *session != HOST_SESSION);
        let table = LeaseTable::new(term, joined.clone(), now_ns).with_earlier_sessions(&all, history);
        let mut new = LeaderState { locks: ShardLocks::new(all, displaced), searches, ..LeaderState::default() };
        for session in &joined {
            new.absences.admit(*session);
        }
        new.leader_leases = LeaderLeases::new(table.with_limit(self.account.limit).with_news());
        std::mem::replace(&mut *self.lock(), new).waiters.wake_all();
        Ok(())
    }

    /// Applies an input while reads are locked out, and revokes other sessions' leases on the inodes that it changed.
    pub fn apply<E>(
        &self,
        now_ns: u64,
        input: &Input,
        apply: impl FnOnce() -> Result<Applied, E>,
    ) -> Result<Applied, E> {
        let applied = self.with(|leader_state| {
            let applied = apply()?;
            leader_state.leader_leases.applied(input, &applied, now_ns);
            leader_state.locks.applied(input);
            Ok(applied)
        })?;
        for effect in &applied.effects {
            if let Effect::SessionEnded { session } = effect {
                self.end_session(*session);
            }
        }
        Ok(applied)
    }

    /// Drops the leases and locks of an ended session.
    pub fn end_session(&self, session: SessionId) {
        self.with(|leader_state| {
            leader_state.leader_leases.table.end_session(session);
            leader_state.leader_leases.table.forget_unsent(session);
            leader_state.locks.end_session(session);
            leader_state.quota_grants.end_session(session);
            leader_state.absences.remove(session);
            leader_state.left_open.remove(&session);
        });
    }

    /// Expires leases, and the locks of silent sessions that others are waiting for. Returns the affected sessions, and
    /// any input that must be logged first, with its term.
    fn lapse(&self, shard: ShardId, now_ns: u64) -> (Vec<SessionId>, Option<(u64, Input)>) {
        let mut guard = self.lock();
        let leader_state = &mut *guard;
        let mut late = leader_state.leader_leases.table.expire(now_ns);
        let (displaced, first) =
            leader_state.locks.expire(now_ns, &|session| leader_state.leader_leases.table.is_silent(session, now_ns));
        for session in displaced {
            leader_state.displaced(shard, session);
            late.push(session);
        }
        leader_state.leader_leases.drop_settled(now_ns);
        leader_state.leader_leases.table.settle_unsent(now_ns);
        let first = first.map(|first| (leader_state.leader_leases.table.term(), first));
        self.spread_news(leader_state);
        // A flush for a snapshot also waits for sessions to fall silent, which is no event.
        leader_state.waiters.wake(Topic::Any);
        leader_state.waiters.prune();
        (late, first)
    }
}

impl Metadata {
    /// Handles a request to the lease service.
    pub async fn lease(&self, request: LeaseRequest, deadline: Duration) -> LeaseReply {
        match request {
            LeaseRequest::Poll { session, shards, wait_ms } => {
                let wait = Duration::from_millis(wait_ms.into()).min(deadline);
                LeaseReply::Statuses(self.poll(session, &shards, Instant::now() + wait).await)
            }
            LeaseRequest::BackupSubmit { round, parts } => self.backup_rounds.keep(round, parts),
            LeaseRequest::Withdraw { round } => self.backup_rounds.withdraw(round),
            LeaseRequest::Give { session, shard, number, leases } => self.change(shard, session, number, |table| {
                leases.iter().for_each(|lease| table.give(session, (lease.fs, lease.ino), lease.keep, lease.number));
            }),
            LeaseRequest::Offer { session, shard, number, fs, inodes } => {
                self.change(shard, session, number, |table| {
                    let now = self.clock.nanos();
                    inodes.iter().for_each(|ino| table.offered(session, (fs, *ino), now));
                })
            }
        }
    }

    /// Changes a shard's lease table, if the session is registered there under `number`.
    fn change(&self, shard: ShardId, session: SessionId, number: u64, how: impl FnOnce(&mut LeaseTable)) -> LeaseReply {
        // A client that reached the wrong host must retry, because the leader that holds its leases may be waiting for
        // them.
        let unknown = || LeaseReply::Statuses(vec![LeaseStatus::Unknown]);
        let Some(served) = self.table.get(shard) else { return unknown() };
        served.leases.with(|leader_state| {
            if !leader_state.leader_leases.table.knows(session, number) {
                return unknown();
            }
            how(&mut leader_state.leader_leases.table);
            LeaseReply::Done
        })
    }

    /// The host's counters of leases, by their names in [`stats`].
    pub fn lease_counts(&self) -> [(&'static str, u64); 6] {
        let sizes = |served: Arc<ReplicaHandle>| {
            let table = &served.leases.lock().leader_leases.table;
            (table.len() as u64, table.range_entries() as u64)
        };
        let (leases, ranges): (Vec<u64>, Vec<u64>) = self.table.led().into_iter().map(sizes).unzip();
        [
            (stats::LEASES, leases.iter().sum()),
            (stats::LEASES_OF_FULLEST_SHARD, leases.into_iter().max().unwrap_or(0)),
            (stats::LEASE_LIMIT, self.lease_account.limit as u64),
            (stats::RANGE_LEASE_ENTRIES, ranges.into_iter().sum()),
            (stats::LEASES_EVICTED, self.lease_account.evictions.load(Relaxed)),
            (stats::LEASE_POLL_WAKEUPS, self.lease_account.poll_wakeups.load(Relaxed)),
        ]
    }

    /// Renews a session's leases and records which revocations it has seen. Returns `false` if it must register again.
    fn renew(&self, served: &ReplicaHandle, session: SessionId, known: &Registration, now_ns: u64) -> bool {
        let mut leader_state = served.leases.lock();
        let is_known = leader_state.leader_leases.table.renew(session, known.number, known.seen, now_ns);
        if is_known && let Some(heard) = leader_state.locks.confirm_registration(session) {
            self.put_into_log(served.id, leader_state.leader_leases.table.term(), heard);
        }
        is_known
    }

    async fn poll(&self, session: SessionId, shards: &[Registration], until: Instant) -> Vec<LeaseStatus> {
        let arrived = self.clock.nanos();
        let known: Vec<(Registration, Option<Arc<ReplicaHandle>>)> = shards
            .iter()
            .map(|known| {
                (*known, self.table.get(known.shard).filter(|served| self.renew(served, session, known, arrived)))
            })
            .collect();
        loop {
            let changed = Arc::new(Notify::new());
            let is_quiet = |(known, served): &(Registration, Option<Arc<ReplicaHandle>>)| {
                let Some(served) = served else { return false };
                let mut leader_state = served.leases.lock();
                leader_state.waiters.add(Topic::Session(session), &changed);
                leader_state.leader_leases.table.is_quiet(session, known.number, known.seen)
                    && served.lead.get().ready.is_some()
            };
            if !known.iter().all(is_quiet) || timeout_at(until, changed.notified()).await.is_err() {
                break;
            }
            self.lease_account.poll_wakeups.fetch_add(1, Relaxed);
        }
        let mut standings = Vec::with_capacity(known.len());
        for (known, served) in known {
            standings.push(match served {
                Some(served) => self.standing(session, &known, &served, arrived).await,
                None => LeaseStatus::Unknown,
            });
        }
        standings
    }

    /// Returns the session's lease status, provided that this host is confirmed to have been the leader when the poll
    /// arrived.
    async fn standing(
        &self,
        session: SessionId,
        known: &Registration,
        served: &ReplicaHandle,
        arrived: u64,
    ) -> LeaseStatus {
        let Ok(permit) = served.lead.begin(arrived) else { return LeaseStatus::Unknown };
        let standing = served.leases.lock().leader_leases.table.revokes(session, known.number);
        let Some((told, revokes)) = standing else { return LeaseStatus::Unknown };
        match served.lead.confirm(permit, self.clock.nanos()).await {
            Ok(()) => LeaseStatus::Valid { told, revokes },
            Err(_) => LeaseStatus::Unknown,
        }
    }

    /// Background task that expires leases.
    pub async fn lapse(self: Arc<Self>) {
        let mut timer = tokio::time::interval(LAPSE_INTERVAL);
        timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            timer.tick().await;
            for served in self.table.led() {
                self.release_absent(&served);
                let (late, first) = served.leases.lapse(served.id, self.clock.nanos());
                if let Some((term, first)) = first {
                    self.put_into_log(served.id, term, first);
                }
                for session in late {
                    tracing::info!(shard = %served.id, %session, "the session is unresponsive: its leases have expired");
                }
            }
        }
    }
}
