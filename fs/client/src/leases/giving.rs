//! Giving leases back: nothing of an inode is left here that its shard does not know, nor at whoever it was passed on to.

use std::pin::pin;
use std::time::Duration;

use forebay_net::call_lease;
use forebay_types::{InodeId, LeaseMode, ShardId};
use forebay_wire::lease::{Given, LeaseReply, LeaseRequest, Revoke};
use futures::StreamExt;
use tokio::sync::mpsc;

use super::{AT_ONCE, Leases, POLL_PAUSE, POLL_SLACK};
use crate::filesystem::Filesystem;

/// Longest wait for an answer that may have brought what is asked for.
const ANSWER_WAIT: Duration = Duration::from_millis(20);
/// A beholder that takes longer to forget, and so longer than a kernel believes names briefly, may be waiting for a call of this client.
const HELD_UP: Duration = Duration::from_millis(150);

/// See [`Leases::give_up`].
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
    /// A delegated directory will not be for much longer.
    async fn leave(&self, dir: InodeId) {
        if let Some(beholder) = self.beholder.get()
            && self.delegations.leave(dir)
        {
            beholder.forget_names(dir).await;
        }
    }

    /// An inode is given up, but for what may be kept. What is returned is there where something may have been written behind it: to be
    /// kept until that has been written back.
    fn give_up(&self, ino: InodeId, keep: Option<LeaseMode>, revocation: u64) -> Option<WriteBack<'_>> {
        let is_here = self.delegations.look(|mirrors| mirrors.answers_for(ino));
        let is_behind = self.lock().begin_write_back(ino, keep, is_here, revocation);
        is_behind.then(|| WriteBack { leases: self, ino })
    }
}

impl Filesystem {
    /// Gives back what a leader asks for.
    pub(super) async fn give_back(self, shard: ShardId, number: u64, revokes: Vec<Revoke>) {
        let asked = revokes.iter().filter(|revoke| revoke.keep.is_none()).map(|revoke| revoke.ino);
        self.shards.end_rests_of(asked);
        let this = &self;
        let give = |revoke: Revoke| async move {
            let Revoke { fs, ino, mode, keep, number: revocation } = revoke;
            this.end_turn(ino, mode).await;
            let forgotten = keep.is_none().then(|| this.shards.leases.forget(ino));
            this.hand_over(ino, keep, revocation).await;
            let given = Given { fs, ino, keep, number: revocation };
            if let Some(forgotten) = forgotten {
                this.forget_for(shard, number, given, forgotten).await;
            }
            given
        };
        // One message is on its way at a time, and the next has all that were given up meanwhile: of thousands each would have its own.
        let (done, mut given) = mpsc::unbounded_channel();
        let give_all = async move {
            let mut all = futures::stream::iter(revokes).map(give).buffer_unordered(AT_ONCE);
            while let Some(one) = all.next().await {
                done.send(one).expect("all are waited for");
            }
        };
        let tell_all = async {
            let mut some = Vec::new();
            while given.recv_many(&mut some, AT_ONCE).await > 0 {
                this.tell_given(shard, number, std::mem::take(&mut some)).await;
            }
        };
        tokio::join!(give_all, tell_all);
    }

    /// Others have asked for a lease. A directory that has just been delegated is kept for a moment, while something is done there; also one
    /// that was delegated by an answer that is still on its way.
    async fn end_turn(&self, ino: InodeId, mode: LeaseMode) {
        let leases = &self.shards.leases;
        if mode == LeaseMode::Exclusive && leases.mode(ino) != Some(mode) {
            // Where it was asked for again since, the answer to that waits for this.
            let _ = tokio::time::timeout(ANSWER_WAIT, leases.delegations.until_answered(ino)).await;
        }
        while let Some(until) = leases.delegations.turn_lasts(ino) {
            tokio::time::sleep_until(until).await;
        }
    }

    /// Has the beholder forget what was asked for. Where he is held up the leader hears that all is written back, so that it can answer the
    /// calls that he waits for.
    async fn forget_for(&self, shard: ShardId, number: u64, given: Given, forgotten: impl Future<Output = ()>) {
        let mut forgotten = pin!(forgotten);
        if tokio::time::timeout(HELD_UP, &mut forgotten).await.is_err() {
            let so_far = vec![Given { keep: Some(LeaseMode::Shared), ..given }];
            tokio::join!(forgotten, Box::pin(self.tell_given(shard, number, so_far)));
        }
    }

    /// Nothing of an inode is left here but what may be kept, and its shard knows all that was done to it.
    async fn hand_over(&self, ino: InodeId, keep: Option<LeaseMode>, revocation: u64) {
        self.shards.leases.leave(ino).await;
        let behind = self.shards.leases.give_up(ino, keep, revocation);
        if self.shards.leases.delegations.has_file(ino) {
            self.settle_for_others(ino).await;
        }
        if let Err(error) = self.shards.give_back(ino).await {
            tracing::warn!(%ino, %error, "what was done here was not sent before others were let at it");
            self.shards.lose_delegations(ino.shard());
        }
        // Only what is written behind: two nodes that write through must not wait for each other here.
        if behind.is_some() {
            self.settle_for_others(ino).await;
        }
    }

    /// What was written behind a file is written back, as others are let at it; where that cannot be, whoever wrote it is told.
    pub(crate) async fn settle_for_others(&self, ino: InodeId) {
        let Err(error) = self.settle(ino).await else { return };
        tracing::warn!(%ino, %error, "bytes were not written back before others were let at the file");
        if let Some(file) = self.files.find(ino) {
            file.lock().error = Some(error);
        }
    }

    /// Tells a leader, until it has taken that or knows this session by another number: it waits for as long as it hears of this session.
    async fn tell_given(&self, shard: ShardId, number: u64, leases: Vec<Given>) {
        let request = LeaseRequest::Give { session: self.session(), shard, number, leases };
        let cluster = &self.shards.cluster;
        self.shards.leases.given.notify_waiters();
        while self.shards.session.check().is_ok() && self.shards.leases.lock().number(shard) == number {
            let Some(map) = cluster.known_map() else { return };
            let Some(host) = cluster.leader(&map, shard) else { return };
            match call_lease(&cluster.peer(&host.address), &request, POLL_SLACK).await {
                Ok(LeaseReply::Done) => return,
                Ok(_) => tracing::debug!(%shard, host = host.name, "it has not asked for the lease that is given back"),
                Err(error) => tracing::debug!(%shard, %error, "a lease was not given back yet"),
            }
            cluster.not_leader(&map, shard, host.id, None);
            // Nobody announces when a leader can be reached again, or which host is one.
            tokio::time::sleep(POLL_PAUSE).await;
        }
    }

    /// Takes back what was believed of shards whose leases have run out: nobody there has heard of us for too long.
    pub(super) async fn lapse(&self) {
        let leases = &self.shards.leases;
        let late = leases.lock().lapse(leases.now());
        for shard in late {
            tracing::info!(%shard, "leases have run out: the shard's leader was not reached");
            leases.give_up_shared(shard).await;
            // What is written behind stays until a leader says whether anybody else was at the file meanwhile.
            let behind = leases.lock().exclusive(shard);
            for (ino, _) in behind {
                leases.forget(ino).await;
            }
        }
    }
}
