//! The lease service. Wraps the shard leader's lease table and held replies ([`LeaderLeases`]) in a mutex, and wakes the
//! requests that wait for them to change.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use forebay_meta::{Applied, Effect, Input, LeaderLeases, LeaseTable};
use forebay_types::{SessionId, ShardId};
use forebay_wire::lease::{LeaseReply, LeaseRequest, LeaseStatus, Registration};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::locks::ShardLocks;
use super::{Metadata, ReplicaHandle};

/// Interval between checks for expired leases.
pub(super) const LAPSE_INTERVAL: Duration = Duration::from_millis(250);

/// A leader's in-memory lease and file lock state.
#[derive(Default)]
pub(crate) struct LeaderState {
    pub leader_leases: LeaderLeases,
    /// Applications' file locks, which end with their sessions.
    pub locks: ShardLocks,
}

impl LeaderState {
    /// Handles a silent session whose lock another session has taken. It must register again, and learns of the loss
    /// then.
    pub fn displaced(&mut self, shard: ShardId, session: SessionId) {
        tracing::info!(%shard, %session, "the session is unresponsive: other sessions have taken its locks");
        self.leader_leases.table.end_session(session);
    }
}

/// A shard's [`LeaderState`] behind a mutex, with change notifications.
pub(crate) struct SharedLeaderState {
    leader_state: Mutex<LeaderState>,
    /// Maximum number of leases.
    most: usize,
    news: watch::Sender<()>,
}

impl SharedLeaderState {
    pub fn new(most: usize) -> Self {
        Self { leader_state: Mutex::default(), most, news: watch::Sender::default() }
    }

    fn lock(&self) -> MutexGuard<'_, LeaderState> {
        self.leader_state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `look` on the locked state, and wakes the sessions' long polls if it queued a revocation.
    pub fn with<T>(&self, look: impl FnOnce(&mut LeaderState) -> T) -> T {
        let mut leader_state = self.lock();
        let before = leader_state.leader_leases.table.revocations();
        let found = look(&mut leader_state);
        let asked = leader_state.leader_leases.table.revocations() > before;
        drop(leader_state);
        if asked {
            self.notify();
        }
        found
    }

    /// Subscribes to future changes of the lease table.
    pub fn watch(&self) -> watch::Receiver<()> {
        self.news.subscribe()
    }

    /// Wakes the requests that wait for the lease table to change.
    pub fn notify(&self) {
        self.news.send_replace(());
    }

    /// Wakes all waiters after leadership was gained or lost, since they may have to retry at another host.
    pub fn leadership_changed(&self) {
        self.lock().locks.dismiss();
        self.notify();
    }

    /// Resets the state for a new leadership term.
    pub fn begin(&self, term: u64, sessions: Vec<SessionId>, displaced: Vec<(SessionId, u64)>, now_ns: u64) {
        let (locks, table) = (
            ShardLocks::new(sessions.clone(), displaced),
            LeaseTable::new(term, sessions, now_ns).with_limit(self.most),
        );
        *self.lock() = LeaderState { leader_leases: LeaderLeases::new(table), locks };
        self.notify();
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
        let mut leader_state = self.lock();
        leader_state.leader_leases.table.end_session(session);
        leader_state.locks.end_session(session);
        drop(leader_state);
        self.notify();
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
        let first = first.map(|first| (leader_state.leader_leases.table.term(), first));
        drop(guard);
        if !late.is_empty() {
            self.notify();
        }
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
        let mut leader_state = served.leases.lock();
        if !leader_state.leader_leases.table.knows(session, number) {
            return unknown();
        }
        how(&mut leader_state.leader_leases.table);
        drop(leader_state);
        served.leases.notify();
        LeaseReply::Done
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
            let mut news: FuturesUnordered<_> = FuturesUnordered::new();
            let mut quiet = true;
            for (known, served) in &known {
                let Some(served) = served else {
                    quiet = false;
                    continue;
                };
                // Subscribe before checking, so that no change is missed.
                let mut watch = served.leases.watch();
                let standing = served.leases.lock().leader_leases.table.revokes(session, known.number);
                quiet &= standing.is_some_and(|(told, _)| told <= known.seen) && served.lead.get().ready.is_some();
                news.push(async move { watch.changed().await.is_ok() });
            }
            if !quiet || timeout_at(until, news.next()).await.is_err() {
                break;
            }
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
