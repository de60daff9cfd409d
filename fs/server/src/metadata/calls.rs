//! Request handlers of the metadata service. They decide when a reply may be sent, and which leases it grants.

mod claims;
mod quorum;
mod split;

use std::sync::Arc;
use std::time::Duration;

use forebay_meta::touch::{directory_of, is_commit, moved, unlinked, unlinked_by_step, written};
use forebay_meta::{
    Claim, EarlyRead, HOST_SESSION, HeldReply, Input, MutationContext, PendingFlushes, Requester, ShardError,
    can_propose, finish_read,
};
use forebay_types::{Cred, Errno, FsId, InodeId, SessionId, is_planted};
use forebay_wire::meta::{
    LeaseReclaim, LocksHeld, MetaAnswer, MetaCall, MetaError, MetaReply, MetaRequest, MutateOp, Mutation, OpenInode,
    PeerAction, PeerStep, ReadOp, RenameHow,
};

use super::late_receipts::SearchDelay;
use super::leases::{LeaderState, Wakeup};
use super::{Metadata, ReplicaHandle, read_lock};
use claims::Claimant;

/// The session, registration number and credentials of a read request.
pub(super) struct Reader<'a> {
    pub fs: FsId,
    pub session: SessionId,
    pub number: u64,
    pub cred: &'a Cred,
}

impl Metadata {
    /// Handles a request, and replies no later than its deadline.
    pub async fn handle(self: &Arc<Self>, request: MetaRequest, deadline: Duration) -> MetaAnswer {
        let MetaRequest { shard, number, mut call, .. } = request;
        let Some(served) = self.table.get(shard) else { return self.not_served(shard, None).into() };
        let answer = async {
            if let MetaCall::Mutate(mutation) = &mut call
                && let Err(error) = super::admission::admit(&mut mutation.op)
            {
                return MetaAnswer::from(MetaReply::Error(error));
            }
            match call {
                MetaCall::Read { fs, session, cred, op } => {
                    let reader = Reader { fs, session, number, cred: &cred };
                    match op {
                        ReadOp::Register { inodes, exclusive, locks, leases } => {
                            let has = leases.then_some((&exclusive[..], &locks));
                            self.introduce(&served, fs, (session, number), &inodes, has).await.into()
                        }
                        ReadOp::CloseAll { .. } if is_planted("lost-closes") => MetaReply::Done.into(),
                        ReadOp::Fsck(question) => self.fsck(&served, &reader, question).await.into(),
                        ReadOp::Split { dir, reason } => self.split_for(&served, &reader, dir, reason).await,
                        op => self.read(&served, &reader, &op).await,
                    }
                }
                MetaCall::Mutate(mut mutation) => {
                    let delay = match self.check_receipts(shard, &mut mutation.op).await {
                        Ok(delay) => delay,
                        Err(error) => return MetaReply::Error(error).into(),
                    };
                    let short = self.stripes_below_quorum(&mutation.op);
                    let answer = self.mutate(&served, number, mutation, delay).await;
                    self.until_quorum(shard, short).await;
                    answer
                }
                MetaCall::Peer(step) => self.peer(&served, step).await.into(),
                MetaCall::Stripes(call) => self.about_stripes(shard, call).await.into(),
            }
        };
        // After the deadline the client has stopped waiting. If it retries a mutation, it gets the stored reply.
        tokio::time::timeout(deadline, answer).await.unwrap_or_else(|_| MetaReply::Error(MetaError::Busy).into())
    }

    /// Registers a session with this leader. `has` lists the exclusive leases and locks that it reclaims, and is `None`
    /// for a session that uses no leases.
    async fn introduce(
        &self,
        served: &ReplicaHandle,
        fs: FsId,
        (session, attempt): (SessionId, u64),
        inodes: &[OpenInode],
        has: Option<(&[LeaseReclaim], &LocksHeld)>,
    ) -> MetaReply {
        let permit = match served.lead.begin(self.clock.nanos()) {
            Ok(permit) => permit,
            Err(leader) => return self.not_served(served.id, leader),
        };
        let joined = read_lock(&served.shard).has_joined(session);
        match joined {
            // Record the session in the log, so that later leaders wait for it to register.
            Ok(Some(joined)) if joined || has.is_none() => {}
            Ok(Some(_)) => match self.submit(served.id, Input::Join { session }).await {
                MetaReply::Done => {}
                refused => return refused,
            },
            Ok(None) => return MetaReply::Error(MetaError::SessionEnded(session)),
            Err(error) => return MetaReply::Error(MetaError::Storage { reason: error.to_string() }),
        }
        self.note_session(session);
        let introduced = {
            let mut opens = served.opens();
            let introduced = served.leases.with(|leader_state| {
                let now = self.clock.nanos();
                let Some((exclusive, locks)) = has else {
                    let number = leader_state.leader_leases.table.register_without_leases(session, attempt, now)?;
                    return Some((number, Vec::new(), Vec::new()));
                };
                let shard = read_lock(&served.shard);
                // It may have begun to leave since the check above.
                if shard.has_joined(session).ok()? != Some(true) || !leader_state.absences.admit(session) {
                    return None;
                }
                let version = |ino| shard.attr(fs, ino).ok().flatten().map(|attr| attr.version);
                // There may be hundreds of thousands of leases, so look up a version only if it affects the result.
                let trusted = leader_state.leader_leases.table.trusts(session, now);
                let claim = |behind: &LeaseReclaim| Claim {
                    inode: (fs, behind.ino),
                    good: behind.good,
                    unchanged: !(trusted && behind.good) && version(behind.ino) == Some(behind.version),
                    ranges: behind.is_for_ranges(),
                };
                let claims: Vec<Claim> = exclusive.iter().map(claim).collect();
                if !locks.good
                    && !locks.locks.is_empty()
                    && leader_state.leader_leases.table.awaits_others(session, now)
                {
                    return None;
                }
                let (number, exclusive) = leader_state.leader_leases.table.introduce(session, attempt, &claims, now)?;
                Some((number, exclusive, leader_state.locks.introduce(fs, session, &locks.locks)))
            });
            if introduced.is_some() {
                opens.introduce(fs, session, attempt, inodes);
            }
            introduced
        };
        let Some((number, exclusive, lost)) = introduced else { return MetaReply::Error(MetaError::Busy) };
        match served.lead.confirm(permit, self.clock.nanos()).await {
            Ok(()) => {
                let exclusive = exclusive.into_iter().map(|(_, ino)| ino).collect();
                MetaReply::Introduced { number, exclusive, lost }
            }
            Err(leader) => self.not_served(served.id, leader),
        }
    }

    async fn read(&self, served: &ReplicaHandle, by: &Reader<'_>, op: &ReadOp) -> MetaAnswer {
        let permit = match served.lead.begin(self.clock.nanos()) {
            Ok(permit) => permit,
            Err(leader) => return self.not_served(served.id, leader).into(),
        };
        self.note_session(by.session);
        let mut pending_flushes = PendingFlushes::default();
        let mut early =
            read_lock(&served.shard).read_early(Requester { fs: by.fs, session: by.session, cred: by.cred }, op);
        let (answer, reaps) = loop {
            match self.look(served, by, (op, early.take()), &mut pending_flushes) {
                Ok(found) => break found,
                Err(wakeup) => wakeup.wait(&self.clock).await,
            }
        };
        if !is_planted("kept-orphans") {
            self.reap(served.id, reaps);
        }
        if is_planted("unconfirmed-reads") {
            return answer;
        }
        match served.lead.confirm(permit, self.clock.nanos()).await {
            Ok(()) => answer,
            Err(leader) => self.not_served(served.id, leader).into(),
        }
    }

    /// Serves a read, and also returns the inputs that remove the orphans it has closed. Fails if the read must wait.
    fn look(
        &self,
        served: &ReplicaHandle,
        by: &Reader<'_>,
        (op, early): (&ReadOp, Option<EarlyRead>),
        pending_flushes: &mut PendingFlushes,
    ) -> Result<(MetaAnswer, Result<Vec<Input>, ShardError>), Wakeup> {
        let mut opens = served.opens();
        served.leases.with_or_wait(self.clock.nanos(), |leader_state| {
            let shard = read_lock(&served.shard);
            if let Err(error) =
                leader_state.leader_leases.table.admit(served.id, by.session, by.number, self.clock.nanos())
            {
                return Some((MetaReply::Error(error).into(), Ok(Vec::new())));
            }
            let now = self.clock.nanos();
            let requester = Requester { fs: by.fs, session: by.session, cred: by.cred };
            let table = &mut leader_state.leader_leases.table;
            if let ReadOp::GrantQuota { owners, demand } = *op {
                let granted =
                    leader_state.quota_grants.grant((&*shard, table), (by.session, by.fs), (owners, demand), now);
                return Some((granted.map_or_else(MetaReply::Error, MetaReply::QuotaGrant).into(), Ok(Vec::new())));
            }
            let mut answer = match finish_read(
                &shard,
                &mut opens,
                table,
                (now, self.clock.wall()),
                requester,
                (op, early),
                pending_flushes,
            ) {
                Ok(answer) => answer?,
                Err(error) => return Some((unreadable(served, &error).into(), Ok(Vec::new()))),
            };
            if let (ReadOp::OwnerUsage { owners }, MetaReply::OwnerUsage(usage)) = (op, &mut answer.reply) {
                served.wants.add_to(by.fs, owners, usage, now);
            }
            if let ReadOp::Open { ino, .. } = *op
                && is_planted("forgotten-opens")
            {
                shard.read(by.fs, by.session, by.cred, &ReadOp::Close { ino, turn: u64::MAX }, &mut opens);
            }
            let ends = matches!(op, ReadOp::Close { .. } | ReadOp::CloseAll { .. } | ReadOp::OpenNext { .. });
            Some((answer, if ends { shard.reaps(&mut opens) } else { Ok(Vec::new()) }))
        })
    }

    async fn mutate(
        &self,
        served: &Arc<ReplicaHandle>,
        number: u64,
        mut mutation: Box<Mutation>,
        delay: Option<SearchDelay>,
    ) -> MetaAnswer {
        if is_planted("fresh-numbers") {
            mutation.id.sequence += self.clock.nanos();
        }
        let (fs, id) = (mutation.fs, mutation.id);
        self.note_session(id.session);
        let named: Vec<InodeId> = written(&mutation.op).into_iter().filter(|ino| ino.shard() == served.id).collect();
        let by = match is_commit(&mutation.op) {
            true => Claimant::Committer(id.session, number),
            false => Claimant::Session(id.session, number),
        };
        let mut claims = match self.claim(served, fs, by, named).await {
            Ok(claims) => claims,
            Err(error) => return MetaReply::Error(error).into(),
        };
        if delay.as_ref().is_some_and(|delay| delay.term != Some(claims.term)) {
            return MetaReply::Error(MetaError::Busy).into();
        }
        let is_rmdir = matches!(mutation.op, MutateOp::Rmdir { .. });
        let names = if is_rmdir { moved(&mutation.op) } else { unlinked(&mutation.op) };
        claims.begin_moving(&names);
        let below = match self.claim_directories_below(served, fs, &mutation.op).await {
            Ok(below) => below,
            Err(error) => return MetaReply::Error(error).into(),
        };
        // Its entry may be on another shard, and no step brings it here.
        let exchanged = match &mutation.op {
            MutateOp::Rename { how: RenameHow::Exchange, expected, .. } => Vec::from_iter(expected.first().copied()),
            _ => Vec::new(),
        };
        let files = match self.claim_files(served, fs, id.session, exchanged, names).await {
            Ok(files) => files,
            Err(error) => return MetaReply::Error(error).into(),
        };
        let refusal = served.leases.with(|leader_state| {
            let (shard, table) = (read_lock(&served.shard), &leader_state.leader_leases.table);
            match can_propose(&shard, table, &mutation)? || is_planted("logs-without-leases") {
                true => table.refusal(&shard, &mutation, (self.clock.nanos(), self.clock.wall())),
                false => Ok(Some(Errno::Stale)),
            }
        });
        match refusal {
            Ok(None) => {}
            Ok(Some(errno)) => return MetaReply::Error(errno.into()).into(),
            Err(error) => return unreadable(served, &error).into(),
        }
        if let MutateOp::Replay(replay) = &mut mutation.op {
            let registered = served.leases.with(|it| it.leader_leases.table.registered_at(id.session, number));
            let Some(at_ns) = registered else {
                return MetaReply::Error(MetaError::NotIntroduced { shard: served.id }).into();
            };
            replay.since_ms = replay.since_ms.saturating_add(super::replica::millis(at_ns));
        }
        if let MutateOp::Create { parent, .. } = mutation.op {
            self.split_if_contended(served, fs, parent);
        }
        let (asked, term) = (MutationContext::of(&mutation), claims.term);
        // Keep the claims even if the caller times out: the mutation in flight still changes those inodes.
        let reply = self.submit_holding(served.id, term, Input::Mutate(mutation), (claims, below, files, delay)).await;
        let answer = |leader_state: &mut LeaderState| {
            if id.session == HOST_SESSION {
                return reply.into();
            }
            let (shard, now) = (read_lock(&served.shard), self.clock.nanos());
            let answer = asked.answer(&shard, &mut leader_state.leader_leases, now, reply);
            answer.unwrap_or_else(|error| unreadable(served, &error).into())
        };
        let answer = self.settled(served, HeldReply::Mutation(id), term, answer).await;
        answer.unwrap_or_else(|error| MetaReply::Error(error).into())
    }

    async fn peer(&self, served: &Arc<ReplicaHandle>, step: PeerStep) -> MetaReply {
        let told = HeldReply::Step(step.txn, step.step);
        let (by, named) = match step.action {
            // It compares the file's content, so every session must have flushed.
            PeerAction::DropUnchanged { ino, .. } => (Claimant::Session(HOST_SESSION, 0), Some(ino)),
            _ => (Claimant::Shard, directory_of(&step.action)),
        };
        let claims =
            self.claim(served, step.fs, by, Vec::from_iter(named.filter(|ino| ino.shard() == served.id))).await;
        let mut claims = match claims {
            Ok(claims) => claims,
            Err(error) => return MetaReply::Error(error),
        };
        let replaced = match &step.action {
            PeerAction::PlaceName(new) => vec![(new.parent, &new.name[..])],
            _ => Vec::new(),
        };
        claims.begin_moving(&replaced);
        let files = match self.claim_files(served, step.fs, step.author, unlinked_by_step(&step.action), replaced).await
        {
            Ok(files) => files,
            Err(error) => return MetaReply::Error(error),
        };
        let term = claims.term;
        let reply = self.submit_holding(served.id, term, Input::Peer(step), (claims, files)).await;
        self.settled(served, told, term, |_| reply).await.unwrap_or_else(MetaReply::Error)
    }

    /// Waits until the revocations caused by the change `told`, which was admitted in `term`, have finished. Then
    /// builds the reply from the lease state of that same term.
    async fn settled<T>(
        &self,
        served: &ReplicaHandle,
        told: HeldReply,
        term: u64,
        answer: impl FnOnce(&mut LeaderState) -> T,
    ) -> Result<T, MetaError> {
        let mut answer = Some(answer);
        loop {
            let now = self.clock.nanos();
            let answered = served.leases.with_or_wait(now, |leader_state| {
                let may = leader_state.leader_leases.can_reply(told, term, now);
                let may = may.map(|may| may || is_planted("answers-without-barrier"));
                may.map(|may| answer.take_if(|_| may).map(|answer| answer(leader_state))).transpose()
            });
            match answered {
                Ok(answered) => return answered,
                Err(wakeup) => wakeup.wait(&self.clock).await,
            }
        }
    }
}

/// Logs that the shard's state cannot be read, and returns the error reply.
fn unreadable(served: &ReplicaHandle, error: &ShardError) -> MetaReply {
    tracing::error!(shard = %served.id, %error, "the shard's state cannot be read");
    MetaReply::Error(MetaError::Storage { reason: error.to_string() })
}
