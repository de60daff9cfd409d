//! Delegated directories and their shards: asking for them, sending the log, going back to the shard for what cannot be
//! done here, and giving them back. What is decided is decided in [`forebay_cache::Mirrors`].

mod round;

use std::sync::Arc;
use std::time::Duration;

use forebay_cache::{Batch, Here, Sent};
use forebay_types::{Cred, InodeId, Owner, ShardId, limits};
use forebay_wire::meta::{MetaAnswer, MetaCall, MetaReply, MutateOp, Mutation, OwnerUsage, ReadOp};
use tokio::time::Instant;

use crate::ClientError;
use crate::cluster::Attempts;
use crate::delegation::{Delegations, Seal, UnderWay};
use crate::filesystem::Filesystem;
use crate::opens::heard;
use crate::session::Numbered;
use crate::shard::{Fence, Shards};

/// Pause before a log that could not be sent is tried again.
const SEND_PAUSE: Duration = Duration::from_secs(1);
/// How often a file is waited for to have no operation that its shard has not heard of, before it is made to stand still.
const LET_GO_TRIES: u32 = 3;
/// Longest wait for a directory that others have to give back first: it can be done without.
const DELEGATION_WAIT: Duration = Duration::from_millis(500);
/// Inode numbers asked for at once.
const NUMBERS_AT_ONCE: u32 = 4096;

/// A change that is made by the shard: nothing else changes meanwhile of what is here, and nothing that it names is taken over.
pub(crate) struct Detour {
    shards: Shards,
    under_way: UnderWay,
    seals: Vec<Seal>,
    directories: Vec<InodeId>,
}

impl Detour {
    /// Whether something of it is here.
    pub fn is_sealed(&self) -> bool {
        !self.seals.is_empty()
    }

    /// What the shard answered, where it did; with the mutation, where something of it is here. The directories go on from
    /// there, if that can be followed.
    pub async fn end(mut self, op: Option<&MutateOp>, answer: Option<&MetaAnswer>) {
        self.under_way.answered = answer.is_some();
        if let Some(shard) = self.under_way.shard().filter(|_| answer.is_some()) {
            self.shards.ask_who_may_grow(shard);
        }
        let Some(op) = op else { return };
        // One after the other is done with: what is left when this is given up is done all the same.
        self.directories = self.shards.leases.delegations.end_detour(op, answer, &self.directories);
        while let Some(&dir) = self.directories.last() {
            self.shards.give_up_directory(dir).await;
            self.directories.pop();
        }
    }
}

impl Drop for Detour {
    /// Nobody knows how it ended.
    fn drop(&mut self) {
        let (directories, seals) = (std::mem::take(&mut self.directories), std::mem::take(&mut self.seals));
        if directories.is_empty() {
            return;
        }
        let shards = self.shards.clone();
        tokio::spawn(async move {
            for dir in directories {
                shards.give_up_directory(dir).await;
            }
            drop(seals);
        });
    }
}

impl Shards {
    fn delegations(&self) -> &Arc<Delegations> {
        &self.leases.delegations
    }

    /// Answers a read from what is delegated. What cannot be is for the shard, which knows everything that was done here, if need be
    /// after the log has been sent.
    pub(crate) fn read_here(&self, shard: ShardId, cred: &Cred, op: &ReadOp) -> Here {
        let held = matches!(op, ReadOp::ReadDir { dir, .. } if self.opens.is_open(*dir));
        self.delegations().read(self.leases.is_good(shard), held, cred, op)
    }

    /// [`Self::mutate_here`] where nothing has to be waited for, as most of the time; `None` where it may have to be.
    pub(crate) fn mutate_at_once(&self, cred: &Cred, op: &MutateOp) -> Option<MetaReply> {
        let first = op.inodes().first().copied()?;
        if self.accesses.are_kept_for(op) {
            return None;
        }
        match self.delegations().run(self.leases.is_good(first.shard()), cred, op) {
            Here::Answer(reply) => Some(reply),
            _ => None,
        }
    }

    /// Carries a mutation out here, if it can be.
    pub(crate) async fn mutate_here(&self, cred: &Cred, op: &MutateOp) -> Result<Option<MetaReply>, ClientError> {
        let Some(first) = op.inodes().first().copied() else { return Ok(None) };
        if self.accesses.are_kept_for(op) {
            Box::pin(self.log_accesses_before(op)).await;
        }
        let (mut asked, mut adopted) = (false, false);
        loop {
            // Before looking: no news are missed.
            let mut news = self.delegations().watch();
            match self.delegations().run(self.leases.is_good(first.shard()), cred, op) {
                Here::Answer(reply) => return Ok(Some(reply)),
                Here::Sealed => drop(news.changed().await),
                Here::NeedsNumbers => Box::pin(self.reserve_numbers(first.shard())).await?,
                Here::Full => Box::pin(self.shorten_log()).await?,
                Here::Nothing | Here::AfterSending => match self.delegations().is_wanted(op) {
                    Some(dir) if !asked && !self.leases.parts.is_being_split(dir) => {
                        asked = true;
                        Box::pin(self.ask_for_directory(dir, cred)).await;
                    }
                    _ if !adopted => {
                        adopted = true;
                        if !Box::pin(self.adopt_for(op)).await {
                            return Ok(None);
                        }
                    }
                    _ => return Ok(None),
                },
            }
        }
    }

    /// Carries out here what is not worth it at the shard; whether that could be done.
    pub(crate) async fn run_here(&self, op: &MutateOp) -> Result<bool, ClientError> {
        let Some(shard) = op.inodes().first().map(|ino| ino.shard()) else { return Ok(false) };
        loop {
            // Before looking: no news are missed.
            let mut news = self.delegations().watch();
            match self.delegations().run(self.leases.is_good(shard), &Cred::ROOT, op) {
                Here::Answer(reply) => return Ok(!matches!(reply, MetaReply::Error(_))),
                Here::Sealed => drop(news.changed().await),
                Here::Full => self.shorten_log().await?,
                Here::Nothing | Here::AfterSending | Here::NeedsNumbers => return Ok(false),
            }
        }
    }

    /// Asks for files that stand in the way of taking names here, because others have made them; whether it has been
    /// given any.
    async fn adopt_for(&self, op: &MutateOp) -> bool {
        let delegations = self.delegations();
        let is_idle = |ino: InodeId| !self.opens.is_open(ino) && self.files.find(ino).is_none();
        let rests = |ino: InodeId| {
            let is_clean = || self.files.find(ino).is_none_or(|file| file.lock().is_clean());
            self.opens.lock().rests(ino) && is_clean()
        };
        if let (MutateOp::Unlink { parent, .. }, Some(ino)) = (op, delegations.look(|m| m.victim_elsewhere(op))) {
            let is_alone = self.leases.attr(ino).is_some_and(|attr| attr.nlink == 1);
            if !is_alone || !(is_idle(ino) || rests(ino)) {
                return false;
            }
            // Its shard could not let go of what it takes for open.
            heard(self.end_rests_of(std::iter::once(ino))).await;
            self.leases.lock().outdate(ino);
            delegations.note_lone(*parent, ino);
            return true;
        }
        let _one_at_a_time = delegations.adopting.lock().await;
        let Some(inodes) = delegations.begin_adoption(op, |ino| is_idle(ino) || rests(ino)) else { return false };
        let Some(shard) = inodes.first().map(|ino| ino.shard()) else { return false };
        // What its shard takes for open could not be removed here.
        heard(self.end_rests_of(inodes.iter().copied())).await;
        let call =
            MetaCall::Read { fs: self.fs, session: self.session.id, cred: Cred::ROOT, op: ReadOp::Adopt { inodes } };
        let asked = tokio::time::timeout(DELEGATION_WAIT, self.call(shard, call)).await;
        let files = match asked {
            Ok(Ok(MetaAnswer { reply: MetaReply::Adopted(files), .. })) => files,
            _ => Vec::new(),
        };
        // Nobody has asked for them back since: whoever does looks for them there after that.
        let core = self.leases.lock();
        let now = self.leases.now();
        delegations.end_adoption(&files, |ino| core.mode(ino, now), |ino| is_idle(ino) && !rests(ino))
    }

    /// Before a mutation is made by its shard: whatever it is about that is here is so no more, or stands still.
    pub(crate) async fn detour(&self, op: &MutateOp) -> Result<Detour, ClientError> {
        let delegations = self.delegations();
        let (seals, under_way, send_first) = delegations.begin_detour(op);
        if send_first {
            self.send_log().await?;
        }
        if seals.is_empty() {
            return Ok(Detour { shards: self.clone(), under_way, seals, directories: Vec::new() });
        }
        for file in delegations.look(|mirrors| mirrors.files_in_the_way(op)) {
            self.give_up_file(file).await;
        }
        let directories = delegations.look(|mirrors| mirrors.directories_of(op));
        Ok(Detour { shards: self.clone(), under_way, seals, directories })
    }

    /// Asks a shard, now and then, whether those may grow again who might not. Nobody waits for that.
    fn ask_who_may_grow(&self, shard: ShardId) {
        self.ask_usage(shard, self.delegations().ask_about(shard), Delegations::note_usage);
    }

    /// Asks whether those have limits for whom something was done here. Nobody waits for that.
    fn ask_who_has_limits(&self) {
        for (shard, owners) in self.delegations().unknown_limits() {
            self.ask_usage(shard, owners, Delegations::note_limits);
        }
    }

    fn ask_usage(&self, shard: ShardId, owners: Vec<Owner>, note: fn(&Delegations, ShardId, &[Owner], &[OwnerUsage])) {
        if owners.is_empty() {
            return;
        }
        let this = self.clone();
        tokio::spawn(async move {
            for owners in owners.chunks(limits::OWNERS_PER_MESSAGE) {
                let op = ReadOp::OwnerUsage { owners: owners.to_vec() };
                let call = MetaCall::Read { fs: this.fs, session: this.session.id, cred: Cred::ROOT, op };
                match this.call(shard, call).await {
                    Ok(MetaAnswer { reply: MetaReply::OwnerUsage(usage), .. }) => {
                        note(this.delegations(), shard, owners, &usage);
                    }
                    answer => return tracing::debug!(%shard, ?answer, "it is not known who may grow, and how far"),
                }
            }
        });
    }

    /// Asks for a directory, for somebody who wants to make something there; it is delegated or not.
    pub(crate) async fn ask_for_directory(&self, dir: InodeId, cred: &Cred) {
        let _asked_for = self.delegations().ask_for(dir);
        let op = ReadOp::Delegate { dir, known: self.delegations().look(|mirrors| mirrors.known_names(dir)) };
        let call = MetaCall::Read { fs: self.fs, session: self.session.id, cred: cred.clone(), op };
        let asked = tokio::time::timeout(DELEGATION_WAIT, self.call(dir.shard(), call)).await;
        let Ok(Ok(answer)) = asked else { return self.delegations().refused(dir) };
        let MetaReply::Delegated(delegated) = &answer.reply else { return self.delegations().refused(dir) };
        let Some(map) = self.cluster.known_map() else { return };
        // Nobody has asked for it back since: whoever does looks for it there after that.
        let core = self.leases.lock();
        if core.may_take_over(dir, &answer, self.leases.now()) {
            self.delegations().add((self.fs, self.session.id), dir, map.shards.len() as u16, delegated);
        }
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

    /// Sends everything that was done here before this was called, for somebody who waits for that.
    pub(crate) async fn send_log(&self) -> Result<(), ClientError> {
        self.delegations().note_awaited();
        self.send_log_for_nobody().await
    }

    async fn send_log_for_nobody(&self) -> Result<(), ClientError> {
        let delegations = self.delegations();
        let until = delegations.look(forebay_cache::Mirrors::logged);
        let is_sent = || delegations.look(forebay_cache::Mirrors::sent) >= until;
        while !is_sent() {
            let _one_at_a_time = delegations.sending.lock().await;
            if !is_sent() {
                self.send_round().await?;
            }
        }
        Ok(())
    }

    /// Sends the next part of the log: who finds it full goes on when there is room again.
    async fn shorten_log(&self) -> Result<(), ClientError> {
        let _one_at_a_time = self.delegations().sending.lock().await;
        self.send_round().await
    }

    /// Only while nobody else sends.
    async fn send_round(&self) -> Result<(), ClientError> {
        let batches = self.delegations().next_batches(|| self.session.number())?;
        let entrusted = self.entrust(&batches).await?;
        let sent = batches.into_iter().map(|(shard, batch, number)| self.send_batch(shard, batch, number));
        futures::future::try_join_all(sent).await?;
        if let Some(entrusted) = entrusted {
            entrusted.withdraw();
        }
        Ok(())
    }

    async fn send_batch(&self, shard: ShardId, batch: Batch, number: Arc<Numbered>) -> Result<(), ClientError> {
        let call = self.mutation(number.id, &Cred::ROOT, MutateOp::Logged { ops: batch.ops });
        let attempts = Attempts::new(self.cluster.options().timeout);
        let fence = Fence::Batch { shard, number: batch.number };
        let mut answer = match self.call_in(attempts, shard, call, Some(fence)).await {
            // Lost while it was on its way, which was said.
            Err(ClientError::DelegationLost { ops: 0 }) => return Ok(()),
            answer => answer?,
        };
        self.leases.lock().retain_learned(&mut answer);
        let (sent, all) = self.delegations().answered(shard, batch.number, &answer);
        match sent {
            // Or lost while it was on its way, which was said.
            Sent::Done | Sent::Lost { ops: 0 } => Ok(()),
            Sent::Lost { ops } => {
                tracing::error!(%shard, ops, "a delegation was lost with operations that were not sent");
                self.believe_no_more(all);
                self.start_over(shard);
                Err(ClientError::DelegationLost { ops })
            }
            Sent::Refused { failed, reason } => {
                tracing::error!(%shard, failed, %reason, "what was done here was refused by its shard");
                // What is here is not what the shard has.
                self.believe_no_more(all);
                let refused = ClientError::LogRefused { shard, failed, reason };
                self.delegations().note_refused(refused.clone());
                Err(refused)
            }
            Sent::Odd => Err(ClientError::UnexpectedReply { what: "a log" }),
        }
    }

    /// Others may have been at the directories of a shard that were delegated: nothing of that is believed any more.
    pub(crate) fn lose_delegations(&self, shard: ShardId) {
        let lost = self.delegations().lose(shard);
        self.believe_no_more(lost);
        self.start_over(shard);
    }

    /// Something is lost that may be on its way to its shard all the same, and must not come there when directories are delegated
    /// again: the session begins anew there.
    fn start_over(&self, shard: ShardId) {
        if !self.leases.lock().start_over(shard) {
            return;
        }
        let this = self.clone();
        tokio::spawn(async move {
            if let Err(error) = this.introduce(shard, 0).await {
                tracing::debug!(%shard, %error, "not introduced to the shard's leader");
            }
        });
    }

    fn believe_no_more(&self, lost: Vec<InodeId>) {
        if lost.is_empty() {
            return;
        }
        {
            let mut core = self.leases.lock();
            for ino in &lost {
                core.give_up(*ino, None);
            }
        }
        // Whoever sends may have a directory locked that the kernel has to forget.
        let leases = self.leases.clone();
        tokio::spawn(async move {
            for ino in lost {
                leases.forget(ino).await;
            }
        });
    }

    /// A file that is here is for its shard from now on, which is about to be told of its bytes. Others are not kept waiting.
    pub(crate) async fn let_go(&self, ino: InodeId) -> Result<(), ClientError> {
        for _ in 0..LET_GO_TRIES {
            let (last, sent) = self.delegations().look(|mirrors| (mirrors.last_of(ino), mirrors.sent()));
            if last > sent {
                self.send_log().await?;
            }
            let _turn = self.opens.turn(ino).await;
            self.tell_open(ino).await;
            if self.delegations().let_go(ino) {
                self.accesses.let_go(ino);
                return Ok(());
            }
        }
        // Something is done with it all the time: it stands still for that.
        self.give_back(ino).await
    }

    /// A file is for its shard from now on. Only while its mirror is sealed and its log is sent.
    async fn give_up_file(&self, ino: InodeId) {
        // Nobody opens or closes it meanwhile: its shard would hear of that in another order.
        let _turn = self.opens.turn(ino).await;
        self.tell_open(ino).await;
        self.delegations().forget_file(ino);
        self.accesses.let_go(ino);
    }

    /// Tells a file's shard if it is open here.
    async fn tell_open(&self, ino: InodeId) {
        if self.delegations().is_open(ino) {
            self.opens.tell(ino);
            let op = ReadOp::Open { ino, read: false, write: false, turn: self.leases.next_attempt() };
            let call = MetaCall::Read { fs: self.fs, session: self.session.id, cred: Cred::ROOT, op };
            if let Err(error) = self.call(ino.shard(), call).await {
                // A leader that takes over is told with the introduction.
                tracing::warn!(%ino, %error, "the shard was not told that a file is open");
            }
        }
    }

    /// A directory is for its shard from now on, with all that is in it. Only while its mirror is sealed and its log is
    /// sent.
    async fn give_up_directory(&self, dir: InodeId) {
        for ino in self.delegations().look(|mirrors| mirrors.goes_with(dir)) {
            self.give_up_file(ino).await;
        }
        self.delegations().remove_directory(dir);
    }

    /// Nothing of an inode is left here that its shard does not know, and nothing is done with it here any more.
    pub(crate) async fn give_back(&self, ino: InodeId) -> Result<(), ClientError> {
        let seal = self.delegations().begin_giving(ino);
        // What was removed here is still there for its shard, which must not do anything with it before it hears of that.
        if seal.is_some() || self.delegations().look(|mirrors| mirrors.is_gone(ino)) {
            self.send_log().await?;
        }
        if seal.is_none() {
            return Ok(());
        }
        if self.delegations().has_directory(ino) {
            self.give_up_directory(ino).await;
        } else {
            self.give_up_file(ino).await;
        }
        Ok(())
    }
}

impl Filesystem {
    /// Sends everything done here in delegated directories before this was called; reports what was lost of it, once.
    pub async fn sync_names(&self) -> Result<(), ClientError> {
        let sent = self.shards.send_log().await;
        self.shards.leases.delegations.take_lost().map_or(sent, Err)
    }

    /// Bytes kept of delegated directories and of what was made in them.
    #[must_use]
    pub fn mirror_bytes(&self) -> usize {
        self.shards.leases.delegations.look(forebay_cache::Mirrors::bytes)
    }

    /// How many operations have been done here of which no shard has heard.
    #[must_use]
    pub fn operations_not_sent(&self) -> u64 {
        self.shards.leases.delegations.look(forebay_cache::Mirrors::pending)
    }

    /// Sends, for ever, what has been in the log for too long, and what makes it long.
    pub(crate) async fn keep_log_short(self) {
        let delegations = &self.shards.leases.delegations;
        loop {
            self.shards.ask_who_has_limits();
            match delegations.when_due() {
                None => delegations.due.notified().await,
                Some(due) if Instant::now() < due => {
                    tokio::select! {
                        () = tokio::time::sleep_until(due) => {}
                        () = delegations.due.notified() => {}
                    }
                }
                Some(_) => {
                    if let Err(error) = self.shards.send_log_for_nobody().await {
                        tracing::warn!(%error, "what was done here cannot be sent, will be tried again");
                        tokio::time::sleep_until(Instant::now() + SEND_PAUSE).await;
                    }
                    self.make_room_in_mirrors().await;
                }
            }
        }
    }

    /// Where very much is kept, only records of files are, or they, and directories, are for their shards again.
    async fn make_room_in_mirrors(&self) {
        let delegations = &self.shards.leases.delegations;
        for of_shard in delegations.make_room().chunk_by(|one, next| one.shard() == next.shard()) {
            // Or a program that goes on there would have the log sent for each of them.
            let _still = of_shard.iter().find_map(|ino| delegations.seal(*ino));
            for ino in of_shard {
                if let Err(error) = self.shards.give_back(*ino).await {
                    return tracing::debug!(%error, "no room was made");
                }
            }
        }
    }
}
