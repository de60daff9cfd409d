//! Sends the operation log to the shards, in rounds of one batch for each.

use std::sync::Arc;
use std::time::Duration;

use forebay_cache::{Batch, BatchOutcome};
use forebay_types::{Cred, ShardId};
use forebay_wire::meta::{LoggedOp, MutateOp};
use futures::FutureExt;
use tokio::time::Instant;

use super::delegation::Delegations;
use crate::ClientError;
use crate::session::SequenceGuard;
use crate::shard::{Fence, Shards};

/// Pause before retrying a log that could not be sent.
const SEND_PAUSE: Duration = Duration::from_secs(1);

/// The operations that a session has run in delegated directories, on their way to the shards.
#[derive(Clone, Copy)]
pub(crate) struct OperationLog<'a> {
    pub(super) shards: &'a Shards,
}

impl Shards {
    pub(crate) fn log(&self) -> OperationLog<'_> {
        OperationLog { shards: self }
    }
}

impl<'a> OperationLog<'a> {
    pub(super) fn delegations(self) -> &'a Arc<Delegations> {
        &self.shards.leases.delegations
    }

    /// Sends all operations logged before this call, on behalf of a waiting caller.
    pub(crate) async fn send(self) -> Result<(), ClientError> {
        self.delegations().note_awaited();
        self.send_in_background().await
    }

    pub(crate) async fn send_in_background(self) -> Result<(), ClientError> {
        let delegations = self.delegations();
        let until = delegations.look(forebay_cache::DelegationCache::logged);
        let is_sent = || delegations.look(forebay_cache::DelegationCache::sent) >= until;
        while !is_sent() {
            let _one_at_a_time = delegations.sending.lock().await;
            if !is_sent() {
                self.send_round().await?;
            }
        }
        Ok(())
    }

    /// Sends one round, so that a caller that found the log full can continue.
    pub(super) async fn shorten(self) -> Result<(), ClientError> {
        let _one_at_a_time = self.delegations().sending.lock().await;
        self.send_round().await
    }

    /// Sends one round of batches. The caller must hold the `sending` lock.
    async fn send_round(self) -> Result<(), ClientError> {
        let batches = self.delegations().next_batches(|| self.shards.session.number())?;
        let backup = self.submit_backup(&batches).await?;
        let sent = batches.into_iter().map(|(shard, batch, number)| self.send_batch(shard, batch, number));
        futures::future::try_join_all(sent).await?;
        self.release_sent_stripes();
        if let Some(backup) = backup {
            backup.withdraw();
        }
        Ok(())
    }

    /// The mutation that carries a batch.
    pub(super) fn logged(self, mut ops: Vec<LoggedOp>) -> MutateOp {
        let last = self.mark_rewritable(ops.iter_mut());
        ops.extend(last);
        MutateOp::Logged { ops }
    }

    async fn send_batch(self, shard: ShardId, batch: Batch, number: Arc<SequenceGuard>) -> Result<(), ClientError> {
        let call = self.shards.mutation(number.id, &Cred::ROOT, self.logged(batch.ops));
        let attempts = self.shards.cluster.retry_budget();
        let fence = Fence::Batch { shard, number: batch.number };
        let mut answer = match self.shards.call_in(attempts, shard, call, Some(fence)).await {
            // The batch was lost while in flight, and that was already reported.
            Err(ClientError::DelegationLost { ops: 0 }) => return Ok(()),
            Err(ClientError::NotDurable { stripe, .. }) => {
                self.rewrite(stripe).boxed().await?;
                self.delegations().renumber(batch.number);
                return Ok(());
            }
            answer => answer?,
        };
        // Before the batch counts as sent, after which these files can leave their mirrors.
        let relinked = self.delegations().look(|mirrors| mirrors.relinked_by(shard));
        relinked.iter().for_each(|ino| self.shards.leases.lock().invalidate(*ino));
        if self.shards.settle_replay(shard, batch.number, &answer.reply).boxed().await? {
            return Ok(());
        }
        self.shards.leases.lock().retain_learned(&mut answer);
        let (sent, all) = self.delegations().answered(shard, batch.number, &answer);
        match sent {
            // `ops: 0` means that the batch was lost while in flight, and that was already reported.
            BatchOutcome::Done | BatchOutcome::Lost { ops: 0 } => Ok(()),
            BatchOutcome::Lost { ops } => {
                tracing::error!(%shard, ops, "lost a delegation with unsent operations");
                self.shards.invalidate_inodes(all);
                self.shards.release_relinked(relinked);
                self.shards.reset_registration(shard);
                Err(ClientError::DelegationLost { ops })
            }
            BatchOutcome::Refused { failed, reason } => {
                tracing::error!(%shard, failed, %reason, "the shard rejected logged operations");
                // The mirror has diverged from the shard.
                self.shards.invalidate_inodes(all);
                self.shards.release_relinked(relinked);
                Err(ClientError::LogRefused { shard, failed, reason })
            }
            BatchOutcome::Odd => Err(ClientError::UnexpectedReply { what: "a log" }),
        }
    }

    /// Background task that sends the log when it is old or long.
    pub(crate) async fn run(self) {
        let delegations = self.delegations();
        loop {
            self.shards.query_owner_limits();
            self.release_sent_stripes();
            match delegations.when_due() {
                None => delegations.due.notified().await,
                Some(due) if Instant::now() < due => {
                    tokio::select! {
                        () = tokio::time::sleep_until(due) => {}
                        () = delegations.due.notified() => {}
                    }
                }
                Some(_) => {
                    if let Err(error) = self.send_in_background().await {
                        tracing::warn!(%error, "cannot send the operation log; will retry");
                        // Back off, so that an outage does not make this loop spin.
                        tokio::time::sleep_until(Instant::now() + SEND_PAUSE).await;
                    }
                    self.shrink_delegation_cache().await;
                }
            }
        }
    }

    /// Shrinks oversized mirrors by reducing files to their attributes, or by releasing files and directories.
    async fn shrink_delegation_cache(self) {
        let delegations = self.delegations();
        for of_shard in delegations.evict().chunk_by(|one, next| one.shard() == next.shard()) {
            // Freeze the mirror, or a busy application would force the log to be sent for each inode.
            let _still = of_shard.iter().find_map(|ino| delegations.seal(*ino));
            for ino in of_shard {
                if let Err(error) = self.shards.return_lease(*ino).await {
                    return tracing::debug!(%error, "cannot shrink the delegation cache");
                }
            }
        }
    }
}
