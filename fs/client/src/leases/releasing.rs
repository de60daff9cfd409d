//! Releasing leases: flushes an inode's local changes to its shard and invalidates the kernel's caches.

use std::pin::pin;
use std::time::Duration;

use forebay_net::call_lease;
use forebay_types::{InodeId, LeaseMode, ShardId, is_planted};
use forebay_wire::lease::{
    CLOSED_FILES, LeaseReply, LeaseRequest, QUOTA_GRANTS, ReleasedLease, Revoke, asked_locks, asked_use,
};
use futures::StreamExt;
use futures::future::BoxFuture;
use tokio::sync::mpsc;

use super::keeper::LeaseKeeper;
use super::{AT_ONCE, Leases, POLL_PAUSE, POLL_SLACK};
use crate::ClientError;

/// Longest wait for a reply in flight that may grant the lease being revoked.
const ANSWER_WAIT: Duration = Duration::from_millis(20);
/// An invalidation that takes longer than this, which exceeds the kernel's short dentry timeout, may be blocked on one
/// of this client's RPCs.
const SLOW_INVALIDATION: Duration = Duration::from_millis(150);

/// Guard for the flush of a released exclusive lease. See [`Leases::release_lease`].
struct WriteBack<'a> {
    leases: &'a Leases,
    ino: InodeId,
}

impl Drop for WriteBack<'_> {
    fn drop(&mut self) {
        self.leases.lock().end_write_back(self.ino);
    }
}

impl Leases {
    /// Tells the kernel that a directory's delegation is about to end.
    async fn leave(&self, dir: InodeId) {
        if let Some(listener) = self.listener.get()
            && self.delegations.leave(dir)
        {
            listener.forget_names(dir).await;
        }
    }

    /// Releases a lease, or downgrades it to `keep`. Returns a guard if the inode may have buffered changes. Hold it
    /// until they are flushed.
    fn release_lease(&self, ino: InodeId, keep: Option<LeaseMode>, revocation: u64) -> Option<WriteBack<'_>> {
        let is_here = self.delegations.look(|mirrors| mirrors.may_have_unsent(ino));
        let is_behind = self.lock().begin_write_back(ino, keep, is_here, revocation);
        is_behind.then(|| WriteBack { leases: self, ino })
    }
}

impl LeaseKeeper {
    /// Handles revocations from a shard's leader.
    pub(super) async fn return_lease(self, shard: ShardId, number: u64, revokes: Vec<Revoke>) {
        drop(self.shards.leases.releases.read().await);
        let asked = revokes.iter().filter(|revoke| revoke.keep.is_none()).map(|revoke| revoke.ino);
        self.shards.flush_deferred_closes_of(asked);
        let this = &self;
        let give = |revoke: Revoke| async move {
            let Revoke { fs, ino, mode, keep, number: revocation } = revoke;
            if ino == QUOTA_GRANTS {
                this.files.quota_grants.revoke(shard);
                return ReleasedLease { fs, ino, keep, number: revocation };
            }
            if ino == CLOSED_FILES {
                this.shards.locks.fences.finish_closes().await;
                return ReleasedLease { fs, ino, keep, number: revocation };
            }
            if let Some(file) = asked_locks(ino) {
                this.shards.give_up_lock_lease(file).await;
                return ReleasedLease { fs, ino, keep, number: revocation };
            }
            if let Some((file, run)) = asked_use(ino) {
                let keep = this.shards.locks.fences.is_used(file, run).await.then_some(LeaseMode::Exclusive);
                return ReleasedLease { fs, ino, keep, number: revocation };
            }
            if ino == InodeId::FLUSH {
                // After any other answer, the leader revokes this session's leases one by one.
                let is_flushed = Box::pin(this.write_back.flush_for_snapshot(shard)).await;
                let keep = if is_flushed { Some(LeaseMode::Exclusive) } else { keep };
                return ReleasedLease { fs, ino, keep, number: revocation };
            }
            this.end_time_slice(ino, mode).await;
            let forgotten = keep.is_none().then(|| this.shards.leases.forget(ino));
            this.hand_over(ino, keep, revocation).await;
            let given = ReleasedLease { fs, ino, keep, number: revocation };
            if let Some(forgotten) = forgotten {
                this.invalidate_for_revocation(shard, number, given, forgotten).await;
            }
            given
        };
        // Keep one message in flight and batch the releases that finish meanwhile. Otherwise thousands would each need
        // an RPC.
        let (done, mut given) = mpsc::unbounded_channel();
        let give_all = async move {
            let mut all = futures::stream::iter(revokes).map(give).buffer_unordered(AT_ONCE);
            while let Some(one) = all.next().await {
                done.send(one).expect("every task is awaited");
            }
        };
        let tell_all = async {
            let mut some = Vec::new();
            while given.recv_many(&mut some, AT_ONCE).await > 0 {
                this.report_released(shard, number, std::mem::take(&mut some)).await;
            }
        };
        tokio::join!(give_all, tell_all);
    }

    /// Delays a revocation until the time slice of a newly delegated, busy directory ends. Also covers a delegation
    /// whose reply is still in flight.
    async fn end_time_slice(&self, ino: InodeId, mode: LeaseMode) {
        let leases = &self.shards.leases;
        if mode == LeaseMode::Exclusive && leases.mode(ino) != Some(mode) {
            // Use a timeout: if the delegation was requested again since, that reply waits for this release.
            let _ = tokio::time::timeout(ANSWER_WAIT, leases.delegations.until_answered(ino)).await;
        }
        while let Some(until) = leases.delegations.time_slice_end(ino) {
            tokio::time::sleep_until(until).await;
        }
    }

    /// Waits for the kernel's invalidation of a revoked inode. If that is blocked, reports a downgrade to shared, so
    /// that the leader knows all data is flushed and can answer the RPCs that the kernel is waiting for.
    async fn invalidate_for_revocation(
        &self,
        shard: ShardId,
        number: u64,
        given: ReleasedLease,
        forgotten: impl Future<Output = ()>,
    ) {
        let mut forgotten = pin!(forgotten);
        if tokio::time::timeout(SLOW_INVALIDATION, &mut forgotten).await.is_err() {
            let so_far = vec![ReleasedLease { keep: Some(LeaseMode::Shared), ..given }];
            tokio::join!(forgotten, Box::pin(self.report_released(shard, number, so_far)));
        }
    }

    /// Releases a lease, or downgrades it to `keep`, and flushes all of the inode's changes to its shard.
    async fn hand_over(&self, ino: InodeId, keep: Option<LeaseMode>, revocation: u64) {
        if is_planted("kept-cache") {
            return;
        }
        self.shards.leases.leave(ino).await;
        let behind = self.shards.leases.release_lease(ino, keep, revocation);
        if is_planted("early-hand-back") {
            return;
        }
        if self.shards.leases.delegations.has_file(ino) {
            self.settle_for_others(ino).await;
        }
        if let Err(error) = self.shards.cluster.for_others(self.shards.return_lease(ino)).await {
            tracing::warn!(%ino, %error, "released a lease before local operations were sent");
            self.shards.end_delegations(ino.shard(), self.shards.leases.unprotected_since_ms(ino.shard()));
        }
        // Flush only after an exclusive lease: two nodes that write through must not wait for each other here.
        if behind.is_none() || is_planted("late-write-back") {
            return;
        }
        if !self.shards.leases.lock().writes_back_ranges(ino) {
            return self.settle_for_others(ino).await;
        }
        if let Some(file) = self.files.find(ino) {
            self.flush_for_others(ino, Box::pin(self.write_back.flush_ranges(&file))).await;
        }
    }

    /// Flushes a file before other clients get access to it.
    pub async fn settle_for_others(&self, ino: InodeId) {
        self.flush_for_others(ino, Box::pin(self.write_back.settle(ino))).await;
    }

    /// If `flush` fails, the data is replayed later, so that it overwrites nothing that the others write meanwhile.
    async fn flush_for_others(&self, ino: InodeId, flush: BoxFuture<'_, Result<(), ClientError>>) {
        if let Err(error) = self.shards.cluster.for_others(flush).await {
            tracing::warn!(%ino, %error, "released a lease before dirty data was written back");
            self.files.replay_dirty(ino, self.shards.leases.unprotected_since_ms(ino.shard()));
        }
    }

    /// Reports releases until the leader accepts them or the registration changes. The leader waits for them for as
    /// long as this session keeps polling.
    async fn report_released(&self, shard: ShardId, number: u64, leases: Vec<ReleasedLease>) {
        let request = LeaseRequest::Give { session: self.shards.session.id(), shard, number, leases };
        let cluster = &self.shards.cluster;
        self.shards.leases.given.notify_waiters();
        while self.shards.session.check().is_ok() && self.shards.leases.lock().number(shard) == number {
            let Some(map) = cluster.known_map() else { return };
            let Some(host) = cluster.leader(&map, shard) else { return };
            match call_lease(&cluster.peer(&host.address), &request, POLL_SLACK).await {
                Ok(LeaseReply::Done) => return,
                Ok(_) => tracing::debug!(%shard, host = host.name, "the host did not accept the lease release"),
                Err(error) => tracing::debug!(%shard, %error, "lease release is still pending"),
            }
            cluster.not_leader(&map, shard, host.id, None);
            // No event signals that a leader is reachable again, or which host leads, so poll.
            tokio::time::sleep(POLL_PAUSE).await;
        }
    }

    /// Invalidates the cache for shards whose leases expired because their leader was unreachable for too long.
    pub(super) async fn lapse(&self) {
        let leases = &self.shards.leases;
        let late = leases.lock().lapse(leases.now());
        for shard in late {
            tracing::info!(%shard, "leases expired: the shard leader is unreachable");
            leases.release_shared(shard).await;
            // Dirty data stays until a leader says whether another client accessed the file in the meantime.
            let behind = leases.lock().exclusive(shard);
            for (ino, _) in behind {
                leases.forget(ino).await;
            }
        }
    }
}
