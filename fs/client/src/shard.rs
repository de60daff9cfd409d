//! RPCs to metadata shards: sent to the leader, and retried until they are answered or the deadline passes.

pub(crate) mod counts;
mod registration;
pub(crate) mod shares;

use std::sync::Arc;

use forebay_cache::{AttemptTracker, LocalResult, Ticket};
use forebay_net::call_meta;
use forebay_types::{Cred, Epoch, Errno, FsId, InodeId, ShardId};
use forebay_wire::compat::Request;
use forebay_wire::meta::{MetaAnswer, MetaCall, MetaError, MetaReply, MetaRequest, MutateOp, ReadOp};
use futures::future::BoxFuture;

use crate::cluster::{RetryBudget, SHARD_TIMEOUT};
use crate::file::locks::Locks;
use crate::file::opens::Opens;
use crate::file::{File, Files};
use crate::journal::{Subject, requests};
use crate::leases::Leases;
use crate::namespace::accesses::Accesses;
use crate::replay::APPENDER;
use crate::session::{SequenceGuard, Session};
use crate::space::freed::{self, FreedSpace};
use crate::{ClientError, Cluster};

/// The reason given when an RPC times out waiting for the operation log.
const UNSENT: &str = "earlier logged operations could not be sent";

/// A filesystem's shards, for one session.
#[derive(Clone)]
pub(crate) struct Shards {
    pub cluster: Cluster,
    pub session: Arc<Session>,
    pub fs: FsId,
    pub opens: Arc<Opens>,
    pub leases: Arc<Leases>,
    pub files: Arc<Files>,
    pub locks: Arc<Locks>,
    pub freed: Arc<FreedSpace>,
    pub accesses: Arc<Accesses>,
    pub shares: Arc<shares::Shares>,
}

/// A condition that must still hold each time a mutation is sent.
#[derive(Clone, Copy)]
pub(crate) enum Fence<'a> {
    /// No lock under which the file's data may have been written has been lost.
    File {
        file: &'a File,
        /// The file's count of lost locks when the data was taken for the flush.
        lost: u64,
    },
    /// The delegations under which the batch's operations ran have not been lost.
    Batch { shard: ShardId, number: u64 },
    /// The same for a piece of one of the batch's commits.
    Piece { shard: ShardId, number: u64 },
}

impl Fence<'_> {
    fn check(&self, leases: &Leases) -> Result<(), ClientError> {
        match *self {
            Self::File { file, lost } if file.times_lost() == lost => Ok(()),
            Self::File { file, .. } => Err(ClientError::LeaseLost { ino: file.ino }),
            Self::Batch { shard, number } | Self::Piece { shard, number } => {
                let is_in_flight = leases.delegations.look(|mirrors| mirrors.is_in_flight(shard, number));
                if is_in_flight { Ok(()) } else { Err(ClientError::DelegationLost { ops: 0 }) }
            }
        }
    }
}

/// Guard that returns a ticket when its RPC ends for any reason.
struct TicketGuard<'a> {
    leases: &'a Leases,
    ticket: Ticket,
}

impl<'a> TicketGuard<'a> {
    fn take(leases: &'a Leases, shard: ShardId) -> (Self, u64) {
        let mut core = leases.lock();
        let (ticket, number) = (core.begin(shard, leases.now()), core.number(shard));
        (Self { leases, ticket }, number)
    }
}

impl Drop for TicketGuard<'_> {
    fn drop(&mut self) {
        self.leases.lock().end(self.ticket);
    }
}

/// Guard for an operation that changes directories. One on several shards normally lists them in its reply. If they cannot
/// be known, dropping the guard invalidates all directories under shared leases.
struct NamespaceGuard<'a> {
    leases: &'a Leases,
    parents: Vec<InodeId>,
    changes_others: bool,
    attempted: AttemptTracker,
    answered: bool,
}

impl<'a> NamespaceGuard<'a> {
    fn of(leases: &'a Leases, call: &MetaCall) -> Option<Self> {
        use MutateOp::{Create, CreateAll, CreateTree, Link, Mkdir, Rename, ReplaceUnchanged, Rmdir, Unlink};
        let MetaCall::Mutate(mutation) = call else { return None };
        let (parents, changes_others) = match mutation.op {
            Rename { .. } | Rmdir { .. } => (mutation.op.inodes(), true),
            Create { .. } | CreateAll { .. } | CreateTree { .. } | Mkdir { .. } | Unlink { .. } => {
                (mutation.op.inodes(), false)
            }
            Link { parent, .. } | ReplaceUnchanged { parent, .. } => (vec![parent], false),
            _ => return None,
        };
        Some(Self { leases, parents, changes_others, attempted: AttemptTracker::default(), answered: false })
    }
}

impl Drop for NamespaceGuard<'_> {
    fn drop(&mut self) {
        if !self.answered {
            self.parents.iter().for_each(|dir| self.leases.lock().doubt_listing(*dir));
        }
        if self.changes_others && self.attempted.is_uncertain(self.answered) {
            self.leases.lock().invalidate_directories();
        }
    }
}

impl Shards {
    /// Runs a read, retrying while the shard reports `Busy`.
    pub async fn read(&self, shard: ShardId, cred: &Cred, op: ReadOp) -> Result<MetaReply, ClientError> {
        self.read_answer(shard, cred, op).await.and_then(reply)
    }

    /// [`Self::read`] that also returns the grants, which are already cached. A POSIX error is returned as a reply.
    pub async fn read_answer(&self, shard: ShardId, cred: &Cred, op: ReadOp) -> Result<MetaAnswer, ClientError> {
        let local = if self.fs.is_snapshot() { LocalResult::Nothing } else { self.read_local(shard, cred, &op) };
        match local {
            LocalResult::Answer(reply) => Ok(reply.into()),
            local => self.read_waiting(shard, cred, op, local).await,
        }
    }

    /// The slow path of a read. It is boxed, so that the fast path moves no large future, and so that its code is not
    /// generated again in each crate that awaits it.
    fn read_waiting<'a>(
        &'a self,
        shard: ShardId,
        cred: &'a Cred,
        op: ReadOp,
        mut local: LocalResult,
    ) -> BoxFuture<'a, Result<MetaAnswer, ClientError>> {
        Box::pin(async move {
            if self.fs.is_snapshot() {
                return Box::pin(self.read_snapshot(shard, cred, op)).await;
            }
            let attempts = self.cluster.retry_budget();
            if local == LocalResult::Nothing
                && let Some(dir) = self.leases.delegations.awaits_time_slice(&op)
            {
                Box::pin(self.request_delegation(dir, cred)).await;
                local = self.read_local(shard, cred, &op);
            }
            match local {
                LocalResult::Answer(reply) => return Ok(reply.into()),
                LocalResult::AfterSending => attempts.within(UNSENT, Box::pin(self.log().send())).await?,
                _ => {}
            }
            if let ReadOp::Open { ino, .. } = op {
                self.opens.tell(ino);
            }
            let call = MetaCall::Read { fs: self.fs, session: self.session.id(), cred: cred.clone(), op };
            self.call_in(attempts, shard, call, None).await
        })
    }

    /// Closes an inode in the mirror, and on the shard if `told` says that the open was reported there.
    pub async fn close(&self, ino: InodeId, told: bool) -> Result<(), ClientError> {
        let op = ReadOp::Close { ino, turn: self.leases.next_attempt() };
        self.leases.delegations.read(true, false, &Cred::ROOT, &op);
        if told {
            let call = MetaCall::Read { fs: self.fs, session: self.session.id(), cred: Cred::ROOT, op };
            Box::pin(self.call(ino.shard(), call)).await?;
            self.leases.recorder.set(Subject::Created(ino), || None);
        }
        Ok(())
    }

    /// Runs a mutation exactly once: every attempt carries the same id, and the shard repeats its reply to a duplicate.
    pub async fn mutate(&self, shard: ShardId, cred: &Cred, op: MutateOp) -> Result<MetaReply, ClientError> {
        self.mutate_within(shard, cred, op, None).await
    }

    /// [`Self::mutate`] that stops sending once its fence fails.
    pub async fn mutate_within(
        &self,
        shard: ShardId,
        cred: &Cred,
        op: MutateOp,
        fence: Option<Fence<'_>>,
    ) -> Result<MetaReply, ClientError> {
        self.mutate_answer(shard, cred, op, fence).await.and_then(reply)
    }

    /// [`Self::mutate_within`] that also returns the grants, which are already cached. A POSIX error is returned as a
    /// reply.
    pub async fn mutate_answer(
        &self,
        shard: ShardId,
        cred: &Cred,
        op: MutateOp,
        fence: Option<Fence<'_>>,
    ) -> Result<MetaAnswer, ClientError> {
        let (shared, changed) = self.shared_inodes(cred, &op);
        for ino in shared {
            Box::pin(self.check_share(cred, ino, changed)).await?;
        }
        match self.try_mutate(cred, &op)? {
            Some(reply) => Ok(reply.into()),
            None => self.mutate_waiting(shard, cred, op, fence).await,
        }
    }

    /// The fast path of a mutation. Returns `None` if the slow path must run it.
    fn try_mutate(&self, cred: &Cred, op: &MutateOp) -> Result<Option<MetaReply>, ClientError> {
        if op.level() > self.cluster.level() || self.begin_announcing_for(op) {
            return Ok(None);
        }
        self.check_handle(op)?;
        match self.mutate_at_once(cred, op) {
            None | Some(MetaReply::Error(MetaError::Posix(Errno::Quota))) => Ok(None),
            Some(reply) => {
                if freed::frees(op) && !matches!(reply, MetaReply::Error(MetaError::Posix(_))) {
                    self.freed.note(self.leases.now());
                }
                Ok(Some(reply))
            }
        }
    }

    /// The slow path of a mutation, boxed as [`Self::read_waiting`] is.
    fn mutate_waiting<'a>(
        &'a self,
        shard: ShardId,
        cred: &'a Cred,
        mut op: MutateOp,
        fence: Option<Fence<'a>>,
    ) -> BoxFuture<'a, Result<MetaAnswer, ClientError>> {
        Box::pin(async move {
            // In a delegated directory, the shard's refusal would come too late, and for the whole batch.
            self.cluster.require_level(op.level(), "this operation").await?;
            self.announce_writer_for(&op).await?;
            let mut attempts = self.cluster.retry_budget();
            let frees = freed::frees(&op);
            loop {
                // Retry quota errors, because space that this client freed is credited with a delay. A rejected commit is
                // not retried here: its stripes are gone, so the writer must write new ones.
                let again = !matches!(op, MutateOp::Commit { .. }) && self.freed.is_awaited(self.leases.now());
                let again = again.then(|| op.clone());
                let answer = self.mutate_once(attempts, shard, cred, op, fence).await?;
                let errno = match answer.reply {
                    MetaReply::Error(MetaError::Posix(errno)) => Some(errno),
                    _ => None,
                };
                if frees && errno.is_none() {
                    self.freed.note(self.leases.now());
                }
                match again {
                    Some(again) if errno == Some(Errno::Quota) && attempts.pause("quota exceeded").await.is_ok() => {
                        op = again;
                    }
                    _ => return Ok(answer),
                }
            }
        })
    }

    async fn mutate_once(
        &self,
        attempts: RetryBudget,
        shard: ShardId,
        cred: &Cred,
        op: MutateOp,
        fence: Option<Fence<'_>>,
    ) -> Result<MetaAnswer, ClientError> {
        self.check_handle(&op)?;
        if let Some(done) = attempts.within(UNSENT, self.mutate_local(cred, &op)).await? {
            return Ok(done.into());
        }
        self.flush_close_before(&op).await;
        let fallback = attempts.within(UNSENT, Box::pin(self.fallback(&op))).await?;
        self.session.until_open(&attempts).await?;
        let number = self.session.number()?;
        let (id, number) = (number.id, requests::note_sent(shard, &op, number).map(Arc::new));
        if let (Some(Fence::File { file, .. }), MutateOp::Commit { size_at_least, behind: true, .. }, Some(number)) =
            (fence, &op, &number)
            && *cred == APPENDER
        {
            file.lock().journaled.appends.add(&self.leases.recorder, (file.ino, *size_at_least), number.clone());
        }
        let kept = fallback.is_sealed().then(|| op.clone());
        let answer = self.call_in(attempts, shard, self.mutation(id, cred, op), fence).await;
        // This is the shard's reply too. Without one, the directory could not be delegated for a while.
        let redirect = match answer {
            Err(ClientError::Split { dir }) => Some(MetaAnswer::from(MetaReply::Error(MetaError::Split { dir }))),
            _ => None,
        };
        Box::pin(fallback.end(kept.as_ref(), answer.as_ref().ok().or(redirect.as_ref()))).await;
        answer
    }

    /// Sends a mutation without effect under an earlier one's id. If that one has run, the shard repeats its reply.
    /// Returns `None` if it has not run, and otherwise the inode that it has created, if any.
    pub async fn outcome(
        &self,
        shard: ShardId,
        number: &SequenceGuard,
    ) -> Result<Option<Option<InodeId>>, ClientError> {
        let call = self.mutation(number.id, &Cred::ROOT, MutateOp::ReserveInodes { count: 0 });
        Ok(match self.call(shard, call).await.map(|answer| answer.reply) {
            Ok(MetaReply::Inodes { .. } | MetaReply::Error(MetaError::Posix(_))) => None,
            Ok(MetaReply::Logged { failed, .. }) if !failed.is_empty() => None,
            Ok(MetaReply::Entry { ino, created, .. }) => Some(created.then_some(ino)),
            Ok(_) => Some(None),
            Err(ClientError::Split { .. } | ClientError::NotDurable { .. }) => None,
            Err(error) => return Err(error),
        })
    }

    /// Calls a shard's leader, with a deadline of its own.
    pub(crate) async fn call(&self, shard: ShardId, call: MetaCall) -> Result<MetaAnswer, ClientError> {
        self.call_in(self.cluster.retry_budget(), shard, call, None).await
    }

    pub(crate) fn call_in<'a>(
        &'a self,
        mut attempts: RetryBudget,
        shard: ShardId,
        call: MetaCall,
        fence: Option<Fence<'a>>,
    ) -> BoxFuture<'a, Result<MetaAnswer, ClientError>> {
        Box::pin(async move {
            let mut beside = NamespaceGuard::of(&self.leases, &call);
            let mut request = MetaRequest { shard, epoch: Epoch(0), number: 0, call };
            loop {
                // A shard checks the session of a mutation only, and would serve a read from a restored filesystem.
                self.session.until_open(&attempts).await?;
                let map = self.cluster.map().await?;
                if matches!(request.call, MetaCall::Mutate(_)) {
                    self.until_losses_known(&attempts).await?;
                }
                request.epoch = map.epoch;
                let Some(host) = self.cluster.leader(&map, shard) else {
                    return Err(ClientError::Posix(Errno::Stale));
                };
                let (ticketed, number) = TicketGuard::take(&self.leases, shard);
                if number == 0 {
                    drop(ticketed);
                    self.ensure_registered(shard, 0, &attempts).await?;
                    continue;
                }
                // A registration records its losses before it publishes its number, so this check sees them.
                if let Some(fence) = &fence {
                    fence.check(&self.leases)?;
                }
                match &mut request.call {
                    MetaCall::Read { session, .. } => *session = self.session.id(),
                    // The next session could not tell whether an earlier attempt has run.
                    MetaCall::Mutate(mutation) if mutation.id.session != self.session.id() => {
                        return Err(ClientError::SessionEnded);
                    }
                    MetaCall::Mutate(mutation) => {
                        self.check_handle(&mutation.op)?;
                        self.prepare_replay(shard, fence, mutation);
                    }
                    _ => {}
                }
                request.number = number;
                if let Some(beside) = &mut beside {
                    beside.attempted.sent(number);
                }
                let timeout = attempts.call_timeout().min(SHARD_TIMEOUT);
                self.cluster.count_rpc(&request.call);
                let answer = call_meta(&self.cluster.peer(&host.address), &request, timeout).await;
                let error = match answer {
                    Ok(MetaAnswer { reply: MetaReply::Error(error), .. }) if !matches!(error, MetaError::Posix(_)) => {
                        error
                    }
                    Ok(mut answer) => {
                        self.leases.learn(ticketed.ticket, number, &request.call, &mut answer);
                        // End the deferred closes of files that have lost their last link or are stale.
                        let nameless =
                            answer.grants.iter().filter(|grant| grant.attr.nlink == 0).map(|grant| grant.attr.ino);
                        self.flush_deferred_closes_of(nameless.chain(answer.stale.iter().copied()));
                        if let Some(beside) = &mut beside {
                            beside.answered = true;
                        }
                        self.cluster.count_answer();
                        return Ok(answer);
                    }
                    Err(error) if error.is_transient() => {
                        drop(ticketed);
                        self.cluster.not_leader(&map, shard, host.id, None);
                        attempts.pause(&error).await?;
                        // A newer map may name the leader. If the refresh fails, the next attempt will reveal that.
                        attempts.refresh(&self.cluster).await;
                        continue;
                    }
                    Err(error) => return Err(error.into()),
                };
                drop(ticketed);
                match error {
                    MetaError::NotIntroduced { .. } => {
                        self.ensure_registered(shard, number, &attempts).await?;
                        // Enforce the deadline, in case the leader never accepts the registration.
                        attempts.pause(&error).await?;
                    }
                    error => self.refused(shard, (&map, host.id), error, &mut attempts).await?,
                }
            }
        })
    }

    /// Handles an error reply. Returns `Ok` if the caller should retry.
    pub async fn refused(
        &self,
        shard: ShardId,
        (map, host): (&forebay_wire::map::ClusterMap, forebay_types::HostId),
        error: MetaError,
        attempts: &mut RetryBudget,
    ) -> Result<(), ClientError> {
        match error {
            MetaError::Posix(errno) => Err(errno.into()),
            MetaError::Split { dir } => Err(ClientError::Split { dir }),
            MetaError::SessionEnded(session) => {
                self.session.mark_ended(session);
                self.session.until_open(attempts).await?;
                attempts.pause(&error).await
            }
            MetaError::Storage { reason } => Err(ClientError::MetadataStore { reason }),
            MetaError::Denied(denial) => Err(forebay_wire::cluster::ClusterError::Denied(denial).into()),
            MetaError::NotDurable { stripe, have, need } => Err(ClientError::NotDurable { stripe, have, need }),
            MetaError::NotServed { leader, .. } => {
                self.cluster.not_leader(map, shard, host, leader);
                attempts.pause(&error).await?;
                if leader.is_none() {
                    attempts.refresh(&self.cluster).await;
                }
                Ok(())
            }
            MetaError::NoPlacement => {
                let timeout_ms = self.cluster.options().timeout.as_millis() as u64;
                attempts.pause(&error).await.map_err(|_| ClientError::NoPlacement { timeout_ms })?;
                attempts.refresh(&self.cluster).await;
                Ok(())
            }
            MetaError::Busy | MetaError::NotIntroduced { .. } => attempts.pause(&error).await,
        }
    }
}

/// Extracts the reply, turning a POSIX error into `Err`.
pub(crate) fn reply(answer: MetaAnswer) -> Result<MetaReply, ClientError> {
    match answer.reply {
        MetaReply::Error(MetaError::Posix(errno)) => Err(errno.into()),
        reply => Ok(reply),
    }
}

#[cfg(test)]
#[path = "shard_tests.rs"]
pub(crate) mod tests;
