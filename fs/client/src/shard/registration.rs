//! Registers the session with a shard's leader, and reclaims its leases, locks and open files.

use forebay_net::call_meta;
use forebay_types::{Cred, Errno, InodeId, ShardId};
use forebay_wire::meta::{LeaseReclaim, MetaCall, MetaReply, MetaRequest, ReadOp};

use super::Shards;
use crate::ClientError;
use crate::cluster::{RetryBudget, SHARD_TIMEOUT};

impl Shards {
    /// [`Self::register`] that waits only until the caller's deadline. The registration continues in the background.
    pub async fn ensure_registered(
        &self,
        shard: ShardId,
        number: u64,
        attempts: &RetryBudget,
    ) -> Result<(), ClientError> {
        let this = self.clone();
        let registration = tokio::spawn(async move { this.register(shard, number).await });
        let unfinished = |_| ClientError::UnexpectedReply { what: "a session registration" };
        attempts
            .within("cannot register with the shard leader", async { registration.await.map_err(unfinished)? })
            .await
    }

    /// Registers the session with a shard's leader, which may be a new one. Drops everything cached from the shard,
    /// except the exclusive leases and locks that the leader confirms. `number` is the registration being replaced; if
    /// another task has already replaced it, this does nothing.
    pub async fn register(&self, shard: ShardId, number: u64) -> Result<(), ClientError> {
        let _one_at_a_time = self.leases.registration(shard).await;
        if self.leases.lock().number(shard) != number {
            return Ok(());
        }
        let good = self.leases.begin_registration(shard);
        self.leases.release_shared(shard).await;
        let mut attempts = self.cluster.retry_budget();
        loop {
            let map = self.cluster.map().await?;
            let Some(host) = self.cluster.leader(&map, shard) else {
                return Err(ClientError::Posix(Errno::Stale));
            };
            let being_created: Vec<InodeId> =
                self.leases.delegations.look(|mirrors| mirrors.being_created(shard).collect());
            let (valid_until, claims) = (self.leases.valid_until(), self.claims(shard, good));
            let locks = self.locks_held(shard, self.leases.now() < good);
            // Every file opened before this point is in the list below.
            let number = self.leases.next_attempt();
            self.opens.begin_registration(shard);
            let mut inodes = Vec::new();
            self.flush_deferred_closes(|opens| {
                let (open, ended) = opens.register(shard);
                inodes = open;
                ended
            });
            let leases = self.cluster.options().leases;
            let op = ReadOp::Register { inodes, exclusive: claims.clone(), locks, leases };
            let call = MetaCall::Read { fs: self.fs, session: self.session.id(), cred: Cred::ROOT, op };
            let request = MetaRequest { shard, epoch: map.epoch, number, call };
            let timeout = attempts.call_timeout().min(SHARD_TIMEOUT);
            self.cluster.count_rpc(&request.call);
            match call_meta(&self.cluster.peer(&host.address), &request, timeout).await.map(|answer| answer.reply) {
                Ok(MetaReply::Introduced { number, exclusive, lost }) => {
                    let holders = self.holders_of(&lost).await;
                    let mut claimed: Vec<InodeId> = claims.iter().map(|claim| claim.ino).collect();
                    // Check both under one lock, because the batch's reply may arrive at any time.
                    let verdict = self.leases.delegations.look(|mirrors| {
                        (!mirrors.has_overtaken(&being_created, &exclusive))
                            .then(|| mirrors.must_be_lost(&claimed, &exclusive))
                    });
                    let Some(must_be_lost) = verdict else { continue };
                    // Until the leases expire, the shard's reply to the next batch decides.
                    let has_expired = self.leases.settle_inherited_claims(shard, &mut claimed, &exclusive)
                        && self.leases.now() >= good;
                    self.lose_locks(holders);
                    let since_ms = self.leases.note_registration(shard);
                    self.files.quota_grants.revoke(shard);
                    if must_be_lost || has_expired {
                        self.end_delegations(shard, since_ms);
                    }
                    self.withhold_from_replay(shard, lost.iter().map(|(ino, _)| *ino));
                    for ino in self.leases.delegations.lost_leases(&claimed, &exclusive) {
                        self.files.replay_dirty(ino, since_ms);
                        self.leases.forget(ino).await;
                    }
                    // Replies from an earlier leader may have added leases in between.
                    while !self.leases.registered(shard, number, &exclusive, valid_until) {
                        self.leases.release_shared(shard).await;
                    }
                    tracing::debug!(%shard, host = host.name, number, "registered with the shard leader");
                    return Ok(());
                }
                Ok(MetaReply::Error(error)) => self.refused(shard, (&map, host.id), error, &mut attempts).await?,
                Ok(_) => return Err(ClientError::UnexpectedReply { what: "Introduce" }),
                Err(error) if error.is_transient() => {
                    self.cluster.not_leader(&map, shard, host.id, None);
                    attempts.pause(&error).await?;
                    attempts.refresh(&self.cluster).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Repeats [`Self::register`] in the background until it succeeds or the session ends. An idle client must not stay
    /// silent after an outage, because others could take its locks.
    pub fn register_in_background(&self, shard: ShardId, mut number: u64) {
        let this = self.clone();
        tokio::spawn(async move {
            while let Err(error) = this.register(shard, std::mem::take(&mut number)).await {
                tracing::debug!(%shard, %error, "cannot register with the shard leader");
                // After a timeout the attempts have paused already. Any other error would come again.
                if !matches!(error, ClientError::TimedOut { .. }) || this.session.check().is_err() {
                    return;
                }
            }
        });
    }

    fn claims(&self, shard: ShardId, until: u64) -> Vec<LeaseReclaim> {
        let good = self.leases.now() < until;
        let core = self.leases.lock();
        let releasing = self.leases.delegations.look(|mirrors| mirrors.releasing(shard));
        let mut claims = forebay_cache::claims(&core, shard, &releasing, good);
        drop(core);
        self.leases.add_inherited_claims(shard, good, &mut claims);
        claims
    }
}
