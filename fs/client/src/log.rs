//! The I/O side of delegation: requesting delegations, falling back to the shard, and releasing delegations.
//! [`acquisition`] acquires existing files, and [`sender`] sends the operation log.
//! The policy is in [`forebay_cache::DelegationCache`].

mod acquisition;
pub(crate) mod delegation;
mod kept_stripes;
mod round;
mod sender;
mod spread;

use std::sync::Arc;
use std::time::Duration;

use forebay_cache::LocalResult;
use forebay_types::{Cred, InodeId, LeaseMode, Owner, ShardId, limits};
use forebay_wire::level::Level;
use forebay_wire::meta::{MetaAnswer, MetaCall, MetaReply, MutateOp, Mutation, OwnerUsage, ReadOp};

use self::delegation::{Delegations, FreezeGuard, InFlight};
use crate::ClientError;
use crate::shard::Shards;

/// How often to try releasing a file at a point when it has no unsent operations, before freezing its mirror.
const RELEASE_TRIES: u32 = 3;
/// How often a mutation waits for another shard's log, which other callers may keep filling, before it runs on its shard.
const ORDER_TRIES: u32 = 3;
/// Longest wait for a delegation that other clients must release first. The client can go on without it.
const DELEGATION_WAIT: Duration = Duration::from_millis(500);
/// Number of inode numbers reserved at once.
const NUMBERS_AT_ONCE: u32 = 4096;

/// Guard for a mutation that runs on the shard. It freezes the affected mirrors, and blocks new delegations of the
/// inodes that the mutation names.
pub(crate) struct ServerFallback {
    shards: Shards,
    in_flight: InFlight,
    seals: Vec<FreezeGuard>,
    directories: Vec<InodeId>,
}

impl ServerFallback {
    /// Whether the mutation names an inode in a mirror.
    pub fn is_sealed(&self) -> bool {
        !self.seals.is_empty()
    }

    /// Ends the fallback with the shard's reply, if any. `op` is needed only if it names an inode in a mirror.
    /// Directories are updated from the reply where possible, and released otherwise.
    pub async fn end(mut self, op: Option<&MutateOp>, answer: Option<&MetaAnswer>) {
        self.in_flight.answered = answer.is_some();
        if let Some(shard) = self.in_flight.shard().filter(|_| answer.is_some()) {
            self.shards.query_over_quota_owners(shard);
            self.shards.query_owner_limits();
        }
        let Some(op) = op else { return };
        if matches!(op, MutateOp::Rename { .. }) {
            self.shards.leases.delegations.pause_renames();
        }
        // Pop each directory only after its release, so that `drop` releases the rest if this future is cancelled.
        self.directories = self.shards.leases.delegations.end_fallback(op, answer, &self.directories);
        while let Some(&dir) = self.directories.last() {
            self.shards.release_directory(dir).await;
            self.directories.pop();
        }
    }
}

impl Drop for ServerFallback {
    /// The outcome is unknown, so releases the remaining directories in the background.
    fn drop(&mut self) {
        let (directories, seals) = (std::mem::take(&mut self.directories), std::mem::take(&mut self.seals));
        if directories.is_empty() {
            return;
        }
        let shards = self.shards.clone();
        tokio::spawn(async move {
            for dir in directories {
                shards.release_directory(dir).await;
            }
            drop(seals);
        });
    }
}

impl Shards {
    fn delegations(&self) -> &Arc<Delegations> {
        &self.leases.delegations
    }

    /// Tries to serve a read from the delegated directories. Otherwise the result says whether the log must be sent
    /// before the read goes to the shard.
    pub(crate) fn read_local(&self, shard: ShardId, cred: &Cred, op: &ReadOp) -> LocalResult {
        let held = matches!(op, ReadOp::ReadDir { dir, .. } if self.opens.is_open(*dir));
        self.delegations().read(self.leases.is_valid(shard), held, cred, op)
    }

    /// The shard whose log would take a mutation, if the cluster's level allows that.
    fn log_shard(&self, op: &MutateOp) -> Option<ShardId> {
        op.shard().filter(|_| !matches!(op, MutateOp::Link { .. }) || self.cluster.level() >= Level::FIVE)
    }

    /// Tries a mutation in its shard's mirror, and in those of the other inodes that it changes.
    fn try_local(&self, shard: ShardId, cred: &Cred, op: &MutateOp) -> LocalResult {
        let may_span = matches!(op, MutateOp::Link { .. } | MutateOp::Unlink { .. } | MutateOp::Rename { .. });
        match may_span && self.cluster.level() >= Level::FIVE {
            true => self.delegations().run_across(|shard| self.leases.is_valid(shard), cred, op),
            false => self.delegations().run(self.leases.is_valid(shard), cred, op),
        }
    }

    /// Fast path of [`Self::mutate_local`] for the usual case without a wait. `None` if it may have to wait.
    pub(crate) fn mutate_at_once(&self, cred: &Cred, op: &MutateOp) -> Option<MetaReply> {
        let shard = self.log_shard(op)?;
        if self.accesses.are_kept_for(op) {
            return None;
        }
        match self.delegations().run(self.leases.is_valid(shard), cred, op) {
            LocalResult::Answer(reply) => Some(reply),
            _ => None,
        }
    }

    /// Runs a mutation locally if possible.
    pub(crate) async fn mutate_local(&self, cred: &Cred, op: &MutateOp) -> Result<Option<MetaReply>, ClientError> {
        let Some(shard) = self.log_shard(op) else { return Ok(None) };
        if self.accesses.are_kept_for(op) {
            Box::pin(self.log_accesses_before(op)).await;
        }
        if matches!(op, MutateOp::Create { content: None, .. } | MutateOp::Mkdir { .. }) {
            self.split_before(cred, op).await?;
        }
        let (mut asked, mut adopted, mut waits) = (Vec::new(), false, 0);
        loop {
            // Subscribe before checking, so that no notification is missed.
            let mut news = self.delegations().watch();
            match self.try_local(shard, cred, op) {
                LocalResult::Answer(reply) => return Ok(Some(reply)),
                LocalResult::Sealed => drop(news.changed().await),
                LocalResult::NeedsNumbers => Box::pin(self.reserve_numbers(shard)).await?,
                LocalResult::Full => Box::pin(self.log().shorten()).await?,
                LocalResult::OtherLog if waits == ORDER_TRIES => return Ok(None),
                LocalResult::OtherLog => {
                    waits += 1;
                    Box::pin(self.log().send_in_background()).await?;
                }
                LocalResult::Nothing | LocalResult::AfterSending => match self.wanted_directory(op) {
                    Some(dir) if !asked.contains(&dir) && !self.leases.parts.is_being_split(dir) => {
                        asked.push(dir);
                        Box::pin(self.request_for(cred, op, dir)).await;
                    }
                    _ if !adopted => {
                        adopted = true;
                        if !Box::pin(self.acquire_for(cred, op)).await {
                            return Ok(None);
                        }
                    }
                    _ => return Ok(None),
                },
            }
        }
    }

    /// Runs a mutation locally, without falling back to the shard. Returns whether it succeeded.
    pub(crate) async fn run_local(&self, op: &MutateOp) -> Result<bool, ClientError> {
        let Some(shard) = op.inodes().first().map(|ino| ino.shard()) else { return Ok(false) };
        loop {
            // Subscribe before checking, so that no notification is missed.
            let mut news = self.delegations().watch();
            match self.delegations().run(self.leases.is_valid(shard), &Cred::ROOT, op) {
                LocalResult::Answer(reply) => return Ok(!matches!(reply, MetaReply::Error(_))),
                LocalResult::Sealed => drop(news.changed().await),
                LocalResult::Full | LocalResult::OtherLog => self.log().shorten().await?,
                LocalResult::Nothing | LocalResult::AfterSending | LocalResult::NeedsNumbers => return Ok(false),
            }
        }
    }

    /// Prepares for a mutation on the shard: releases the affected files from the mirror and freezes the affected
    /// directories.
    pub(crate) async fn fallback(&self, op: &MutateOp) -> Result<ServerFallback, ClientError> {
        let delegations = self.delegations();
        let (seals, in_flight, conflicting, send_first) = delegations.begin_fallback(op);
        if send_first {
            self.log().send().await?;
        }
        for &file in &conflicting.files {
            self.release_file(file).await;
        }
        if seals.is_empty() {
            return Ok(ServerFallback { shards: self.clone(), in_flight, seals, directories: Vec::new() });
        }
        let directories = delegations.look(|mirrors| mirrors.directories_of(op));
        Ok(ServerFallback { shards: self.clone(), in_flight, seals, directories })
    }

    /// Asks a shard whether owners over quota may grow again. Runs in the background, with a rate limit.
    fn query_over_quota_owners(&self, shard: ShardId) {
        self.query_usage(shard, self.delegations().owners_to_query(shard), Delegations::note_usage);
    }

    /// Queries in the background whether the owners charged by local operations have quotas.
    fn query_owner_limits(&self) {
        for (shard, owners) in self.delegations().unknown_limits() {
            self.query_usage(shard, owners, Delegations::note_limits);
        }
    }

    fn query_usage(
        &self,
        shard: ShardId,
        owners: Vec<Owner>,
        note: fn(&Delegations, ShardId, &[Owner], &[OwnerUsage]),
    ) {
        if owners.is_empty() {
            return;
        }
        let this = self.clone();
        tokio::spawn(async move {
            for owners in owners.chunks(limits::OWNERS_PER_MESSAGE) {
                let op = ReadOp::OwnerUsage { owners: owners.to_vec() };
                let call = MetaCall::Read { fs: this.fs, session: this.session.id(), cred: Cred::ROOT, op };
                match this.call(shard, call).await {
                    Ok(MetaAnswer { reply: MetaReply::OwnerUsage(usage), .. }) => {
                        note(this.delegations(), shard, owners, &usage);
                    }
                    answer => return tracing::debug!(%shard, ?answer, "quota usage query failed"),
                }
            }
        });
    }

    /// Requests the delegation of a directory for a caller that is about to work in it. The shard may refuse.
    pub(crate) async fn request_delegation(&self, dir: InodeId, cred: &Cred) {
        let _asked_for = self.delegations().begin_request(dir);
        let op = ReadOp::Delegate { dir, known: self.delegations().look(|mirrors| mirrors.known_names(dir)) };
        let call = MetaCall::Read { fs: self.fs, session: self.session.id(), cred: cred.clone(), op };
        let asked = tokio::time::timeout(DELEGATION_WAIT, self.call(dir.shard(), call)).await;
        let Ok(Ok(answer)) = asked else { return self.delegations().refused(dir) };
        let MetaReply::Delegated(delegated) = &answer.reply else { return self.delegations().refused(dir) };
        let Some(map) = self.cluster.known_map() else { return };
        // Hold the lease lock, so that a revocation either has already arrived or will find the directory in the
        // mirror.
        let core = self.leases.lock();
        if core.may_take_over(dir, &answer, self.leases.now()) {
            self.delegations().add((self.fs, self.session.id()), dir, map.shards.len() as u16, delegated);
        }
    }

    /// Requests the delegation of directories, and of those below them, for a caller that is changing them.
    pub(crate) async fn request_subtrees(&self, dirs: Vec<InodeId>, cred: &Cred) {
        let delegations = self.delegations();
        let _one_at_a_time = delegations.acquiring.lock().await;
        let Some((&dir, map)) = dirs.first().zip(self.cluster.known_map()) else { return };
        if !delegations.begin_subtrees(dir) {
            return;
        }
        let op = ReadOp::DelegateSubtrees { dirs };
        let call = MetaCall::Read { fs: self.fs, session: self.session.id(), cred: cred.clone(), op };
        let asked = tokio::time::timeout(DELEGATION_WAIT, self.call(dir.shard(), call)).await;
        let answer = asked.ok().and_then(Result::ok).unwrap_or_else(|| MetaReply::Done.into());
        let directories = if let MetaReply::Delegations(found) = &answer.reply { &found[..] } else { &[] };
        // Hold the lease lock, so that a revocation either has already arrived or will find its inode in the mirror.
        let core = self.leases.lock();
        let now = self.leases.now();
        let may_adopt = |ino| self.is_idle(ino) && core.mode(ino, now) == Some(LeaseMode::Exclusive);
        let of = ((self.fs, self.session.id()), map.shards.len() as u16);
        delegations.end_subtrees(of, directories, (|dir| core.may_take_over(dir, &answer, now), may_adopt));
    }

    async fn reserve_numbers(&self, shard: ShardId) -> Result<(), ClientError> {
        let number = self.session.number()?;
        let op = MutateOp::ReserveInodes { count: NUMBERS_AT_ONCE };
        let answer = self.call(shard, self.mutation(number.id, &Cred::ROOT, op)).await?;
        match answer.reply {
            MetaReply::Inodes { first, count } => {
                self.delegations().add_numbers(first, count);
                Ok(())
            }
            _ => Err(ClientError::UnexpectedReply { what: "ReserveInodes" }),
        }
    }

    pub(crate) fn mutation(&self, id: forebay_types::OpId, cred: &Cred, op: MutateOp) -> MetaCall {
        let acknowledged_below = self.session.answered_below();
        MetaCall::Mutate(Box::new(Mutation { fs: self.fs, id, acknowledged_below, cred: cred.clone(), op }))
    }

    /// Drops and invalidates a shard's delegated directories, because other clients may have accessed them.
    pub(crate) fn lose_delegations(&self, shard: ShardId) {
        self.report_unacknowledged(shard, None);
        self.release_relinked(self.delegations().look(|mirrors| mirrors.relinked_by(shard)));
        let lost = self.delegations().lose(shard);
        self.invalidate_inodes(lost);
        self.reset_registration(shard);
    }

    /// Drops and invalidates a shard's delegated directories, and keeps their unsent work for a replay.
    pub(crate) fn end_delegations(&self, shard: ShardId, since_ms: i64) {
        let ended = self.delegations().begin_replay(shard, since_ms);
        self.release_relinked(self.delegations().look(|mirrors| mirrors.relinked_by(shard)));
        self.invalidate_inodes(ended.clone());
        ended.into_iter().for_each(|ino| self.files.replay_dirty(ino, since_ms));
        self.reset_registration(shard);
    }

    /// Releases inodes that the mirrors show with the effects of other shards' operations that may fail.
    fn release_relinked(&self, files: Vec<InodeId>) {
        if files.is_empty() {
            return;
        }
        let frozen = Vec::from_iter(files.iter().filter_map(|ino| self.delegations().seal(*ino)));
        let this = self.clone();
        tokio::spawn(async move {
            // A timeout has taken its time. Any other error says that operations are lost, or that the session has ended.
            while let Err(ClientError::TimedOut { .. }) = this.log().send_in_background().await {}
            for ino in &files {
                if let Err(error) = this.return_lease(*ino).await {
                    tracing::warn!(%ino, %error, "cannot release an inode whose changes may have failed");
                }
                this.leases.lock().invalidate(*ino);
            }
            drop(frozen);
            this.invalidate_listener(files);
        });
    }

    /// Registers again after a loss. A lost batch may still be in flight, and must not apply once the directories are
    /// delegated again.
    fn reset_registration(&self, shard: ShardId) {
        if self.leases.lock().reset_registration(shard) {
            self.register_in_background(shard, 0);
        }
    }

    fn invalidate_inodes(&self, lost: Vec<InodeId>) {
        if lost.is_empty() {
            return;
        }
        // The shard may give the versions of dropped operations to other changes.
        lost.iter().filter_map(|ino| self.files.find(*ino)).for_each(|file| file.lock().known.clear());
        {
            let mut core = self.leases.lock();
            for ino in &lost {
                core.release_lease(*ino, None);
            }
        }
        self.invalidate_listener(lost);
    }

    pub(crate) fn invalidate_listener(&self, inodes: Vec<InodeId>) {
        // Use a separate task: the sender may hold the kernel's lock on a directory that must be invalidated.
        let leases = self.leases.clone();
        tokio::spawn(async move {
            for ino in inodes {
                leases.forget(ino).await;
            }
        });
    }

    /// Releases a file from the mirror before its data is committed on the shard, if possible without blocking other
    /// files.
    pub(crate) async fn let_go(&self, ino: InodeId) -> Result<(), ClientError> {
        for _ in 0..RELEASE_TRIES {
            let (last, sent) = self.delegations().look(|mirrors| (mirrors.last_of(ino), mirrors.sent()));
            if last > sent {
                self.log().send().await?;
            }
            if !self.delegations().has_file(ino) {
                // Do not wait for the turn: its holder may be an open that waits for this flush.
                self.accesses.let_go(ino);
                return Ok(());
            }
            let _turn = self.opens.turn(ino).await;
            self.report_open(ino).await;
            if self.delegations().let_go(ino) {
                self.accesses.let_go(ino);
                return Ok(());
            }
        }
        // The file keeps getting new operations, so freeze the mirror to release it.
        self.return_lease(ino).await
    }

    /// Releases a file from the mirror. The mirror must be frozen and its log sent.
    async fn release_file(&self, ino: InodeId) {
        // Block opens and closes of the file, which could otherwise reach the shard out of order.
        let _turn = self.opens.turn(ino).await;
        self.report_open(ino).await;
        self.delegations().forget_file(ino);
        self.accesses.let_go(ino);
    }

    /// Reports a file to its shard if it was opened locally.
    async fn report_open(&self, ino: InodeId) {
        if self.delegations().is_open(ino) {
            self.opens.tell(ino);
            let write = self.opens.lock().is_written(ino);
            let op = ReadOp::Open { ino, read: false, write, turn: self.leases.next_attempt() };
            let call = MetaCall::Read { fs: self.fs, session: self.session.id(), cred: Cred::ROOT, op };
            if let Err(error) = self.call(ino.shard(), call).await {
                // A new leader learns of it from the registration.
                tracing::warn!(%ino, %error, "cannot report an open file to its shard");
            }
        }
    }

    /// Releases a delegated directory with all its files. The mirror must be frozen and its log sent.
    async fn release_directory(&self, dir: InodeId) {
        for ino in self.delegations().look(|mirrors| mirrors.released_with(dir)) {
            self.release_file(ino).await;
        }
        self.delegations().remove_directory(dir);
    }

    /// Sends an inode's local operations to its shard and releases it from the mirror.
    pub(crate) async fn return_lease(&self, ino: InodeId) -> Result<(), ClientError> {
        let seal = self.delegations().begin_release(ino);
        // The shard still has an inode that was removed locally, and must see the removal before it does anything with
        // it.
        if seal.is_some() || self.delegations().look(|mirrors| mirrors.is_gone(ino)) {
            self.log().send().await?;
        }
        if seal.is_none() {
            return Ok(());
        }
        if self.delegations().has_directory(ino) {
            self.release_directory(ino).await;
        } else {
            self.release_file(ino).await;
        }
        Ok(())
    }
}
