//! Thread-safe wrapper around the delegation cache ([`DelegationCache`]), with the guards and notifications that tasks need to
//! wait for each other. [`crate::log`] sends the operation log.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use forebay_cache::{
    Batch, BatchOutcome, DelegationCache, LocalResult, Purpose, ServerFallback, SparseGuard, SparseMutex, Table,
};
use forebay_types::{Attr, Cred, FsId, InodeId, LeaseMode, Owner, SessionId, ShardId, Timestamp};
use forebay_wire::meta::{
    AcquiredFile, Delegated, DelegatedDirectory, LoggedOp, MetaAnswer, MetaReply, MutateOp, Named, OwnerUsage, ReadOp,
};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::kept_stripes::KeptStripes;
use crate::ClientError;
use crate::journal::{JournaledLog, Recorder};
use crate::session::SequenceGuard;

#[derive(Default)]
struct State {
    core: DelegationCache,
    journaled: JournaledLog,
    /// The operation id of each batch, reused on every retry.
    numbers: HashMap<u64, Arc<SequenceGuard>>,
    /// A shard's rejection of logged operations that has not been reported yet.
    refused: Option<ClientError>,
    /// The number of delegation requests in flight for each directory.
    requested: HashMap<InodeId, usize>,
}

impl Table for State {
    fn is_empty(&self) -> bool {
        self.core.is_empty()
    }
}

/// The delegation cache, shared between tasks.
pub(crate) struct Delegations {
    /// Whether this client requests delegations at all.
    pub wanted: bool,
    /// Above this memory use, a mirror keeps only the attributes of its files.
    mirror_limit_bytes: usize,
    base: Instant,
    state: SparseMutex<State>,
    /// Rises whenever `state` is locked for a change.
    generation: AtomicU64,
    /// Signals that a seal was broken or a delegation request ended.
    news: watch::Sender<()>,
    /// Serializes sending the log.
    pub sending: tokio::sync::Mutex<()>,
    /// Serializes acquiring other clients' files.
    pub acquiring: tokio::sync::Mutex<()>,
    /// Signals that the log should be sent soon.
    pub due: Notify,
    pub kept_stripes: KeptStripes,
}

/// Guard that freezes a shard's mirror against changes.
pub(crate) struct FreezeGuard {
    of: Arc<Delegations>,
    seal: forebay_cache::FreezeGuard,
}

impl Drop for FreezeGuard {
    fn drop(&mut self) {
        self.of.lock().core.unfreeze(self.seal);
        self.of.news.send_replace(());
    }
}

/// The files to release before a fallback. Their mirrors are frozen until this is dropped.
pub(crate) struct ConflictingFiles {
    pub files: Vec<InodeId>,
    _frozen: Vec<FreezeGuard>,
}

/// Guard that marks a delegation request as in flight.
pub(crate) struct DelegationRequest {
    of: Arc<Delegations>,
    dir: InodeId,
}

impl Drop for DelegationRequest {
    fn drop(&mut self) {
        let requested = &mut self.of.lock().requested;
        if let Some(count) = requested.get_mut(&self.dir) {
            *count -= 1;
            if *count == 0 {
                requested.remove(&self.dir);
            }
        }
        self.of.news.send_replace(());
    }
}

/// Guard that marks a mutation as in flight to its shard.
pub(crate) struct InFlight {
    of: Arc<Delegations>,
    inodes: Vec<InodeId>,
    /// The shard has replied.
    pub answered: bool,
}

impl InFlight {
    /// The shard that the mutation goes to.
    pub fn shard(&self) -> Option<ShardId> {
        self.inodes.first().map(|ino| ino.shard())
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let now = self.of.now();
        self.of.lock().core.over(&self.inodes, self.answered, now);
    }
}

impl Delegations {
    /// Creates an empty cache. `wanted` enables delegation requests.
    pub fn new(wanted: bool, mirror_limit_bytes: usize) -> Self {
        let (state, news) = (SparseMutex::default(), watch::Sender::default());
        Self {
            wanted,
            mirror_limit_bytes,
            base: Instant::now(),
            state,
            generation: AtomicU64::new(0),
            news,
            sending: tokio::sync::Mutex::default(),
            acquiring: tokio::sync::Mutex::default(),
            due: Notify::new(),
            kept_stripes: KeptStripes::default(),
        }
    }

    /// Locks the state for a change, which outdates all [copies of leases](crate::leases::LeaseCopy). [`Self::look`]
    /// does not.
    fn lock(&self) -> SparseGuard<'_, State> {
        let state = self.state.lock();
        self.generation.fetch_add(1, Ordering::SeqCst);
        state
    }

    pub fn recorder(&self) -> Recorder {
        self.lock().journaled.recorder.clone()
    }

    /// See [`DelegationCache::inherit`]. `number` returns the id of the batch in flight.
    pub fn inherit(
        &self,
        of: (FsId, SessionId),
        shard: (ShardId, u16),
        log: Vec<(u64, LoggedOp, Named)>,
        (sent_to, number): (u64, impl FnOnce() -> SequenceGuard),
    ) {
        let State { core, numbers, .. } = &mut *self.lock();
        numbers.extend(core.inherit(of, shard, log, sent_to).map(|batch| (batch, Arc::new(number()))));
    }

    /// A number that stays the same only while the mirrors do.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::SeqCst)
    }

    fn now(&self) -> u64 {
        self.base.elapsed().as_nanos() as u64
    }

    /// Runs a closure on the mirrors under the lock.
    pub fn look<T>(&self, look: impl FnOnce(&DelegationCache) -> T) -> T {
        look(&self.state.lock().core)
    }

    /// [`Self::look`] for a question about an inode. Returns the default if there is no mirror.
    pub fn find<T: Default>(&self, find: impl FnOnce(&DelegationCache) -> T) -> T {
        self.state.if_used(|state| find(&state.core))
    }

    /// Subscribes to notifications that a seal was broken or a delegation request ended.
    pub fn watch(&self) -> watch::Receiver<()> {
        self.news.subscribe()
    }

    /// The attributes of an inode in the mirror.
    pub fn attr(&self, ino: InodeId) -> Option<Attr> {
        self.find(|core| core.attr(ino))
    }

    /// Whether a directory is delegated.
    pub fn has_directory(&self, dir: InodeId) -> bool {
        self.find(|core| core.has_directory(dir))
    }

    /// Whether a file is in the mirror.
    pub fn has_file(&self, ino: InodeId) -> bool {
        self.find(|core| core.has_file(ino))
    }

    /// Whether an inode was opened locally.
    pub fn is_open(&self, ino: InodeId) -> bool {
        self.find(|core| core.is_open(ino))
    }

    /// See [`DelegationCache::read`].
    pub fn read(&self, good: bool, held: bool, cred: &Cred, op: &ReadOp) -> LocalResult {
        self.lock().core.read(good, held, cred, op)
    }

    /// See [`DelegationCache::run`].
    pub fn run(&self, good: bool, cred: &Cred, op: &MutateOp) -> LocalResult {
        self.run_by(op, |core, now| core.run(good, cred, op, now))
    }

    /// See [`DelegationCache::run_across`].
    pub fn run_across(&self, is_valid: impl Fn(ShardId) -> bool, cred: &Cred, op: &MutateOp) -> LocalResult {
        self.run_by(op, |core, now| core.run_across(is_valid, cred, op, now))
    }

    fn run_by(&self, op: &MutateOp, run: impl FnOnce(&mut DelegationCache, u64) -> LocalResult) -> LocalResult {
        let now = self.now();
        let (here, before, after) = {
            let State { core, journaled, .. } = &mut *self.lock();
            let (before, logged) = (core.due(now), core.logged());
            let here = run(core, now);
            if core.logged() > logged
                && let Some(shard) = op.shard()
            {
                journaled.add_newest(core, shard);
            }
            (here, before, core.due(now))
        };
        // Wake the sender only for an earlier deadline. It finds a later one when its timer fires.
        if after.is_some_and(|after| before.is_none_or(|before| after < before)) {
            self.due.notify_one();
        }
        here
    }

    /// The directory whose delegation should be requested before `op`, if any.
    pub fn is_wanted(&self, op: &MutateOp) -> Option<InodeId> {
        let now = self.now();
        if self.wanted { self.lock().core.is_wanted(op, now) } else { None }
    }

    /// Marks a delegation request as in flight.
    pub fn begin_request(self: &Arc<Self>, dir: InodeId) -> DelegationRequest {
        *self.lock().requested.entry(dir).or_default() += 1;
        DelegationRequest { of: self.clone(), dir }
    }

    /// Waits until no delegation request for a directory is in flight.
    pub async fn until_answered(&self, dir: InodeId) {
        let mut news = self.watch();
        while self.lock().requested.contains_key(&dir) && news.changed().await.is_ok() {}
    }

    /// See [`DelegationCache::pause_renames`].
    pub fn pause_renames(&self) {
        let now = self.now();
        self.lock().core.pause_renames(now);
    }

    /// Records that a delegation was refused.
    pub fn refused(&self, dir: InodeId) {
        let now = self.now();
        self.lock().core.refused(dir, now);
    }

    /// See [`DelegationCache::add`].
    pub fn add(&self, of: (FsId, SessionId), dir: InodeId, shards: u16, delegated: &Delegated) {
        let now = self.now();
        if let Err(error) = self.lock().core.add(of, dir, shards, delegated, now) {
            tracing::error!(%dir, %error, "cannot install a directory delegation");
        }
    }

    /// Adds a range of reserved inode numbers.
    pub fn add_numbers(&self, first: InodeId, count: u32) {
        self.lock().core.add_numbers(first, count);
    }

    fn held(self: &Arc<Self>, seal: forebay_cache::FreezeGuard) -> FreezeGuard {
        FreezeGuard { of: self.clone(), seal }
    }

    /// See [`DelegationCache::seal`].
    pub fn seal(self: &Arc<Self>, ino: InodeId) -> Option<FreezeGuard> {
        let sealed = self.lock().core.seal(ino);
        sealed.map(|seal| self.held(seal))
    }

    /// See [`DelegationCache::begin_release`].
    pub fn begin_release(self: &Arc<Self>, ino: InodeId) -> Option<FreezeGuard> {
        let now = self.now();
        let sealed = self.lock().core.begin_release(ino, now);
        sealed.map(|seal| self.held(seal))
    }

    /// See [`DelegationCache::begin_fallback`]. Returns the guards, and whether the log must be sent first.
    pub fn begin_fallback(self: &Arc<Self>, op: &MutateOp) -> (Vec<FreezeGuard>, InFlight, ConflictingFiles, bool) {
        let ServerFallback { seals, send_first, files: (files, file_seals), inodes } =
            self.lock().core.begin_fallback(op);
        let [seals, _frozen] = [seals, file_seals].map(|all| all.into_iter().map(|seal| self.held(seal)).collect());
        (seals, InFlight { of: self.clone(), inodes, answered: false }, ConflictingFiles { files, _frozen }, send_first)
    }

    /// Whether an inode was removed locally and the removal has not reached its shard.
    pub fn is_gone(&self, ino: InodeId) -> bool {
        self.find(|core| core.is_gone(ino))
    }

    /// See [`DelegationCache::end_fallback`].
    pub fn end_fallback(&self, op: &MutateOp, answer: Option<&MetaAnswer>, directories: &[InodeId]) -> Vec<InodeId> {
        let ended = self.lock().core.end_fallback(op, answer, directories);
        ended.unwrap_or_else(|(dir, error)| {
            tracing::error!(%dir, %error, "cannot apply the shard's change to a delegated directory");
            directories.to_vec()
        })
    }

    /// See [`DelegationCache::may_grow`].
    pub fn may_grow(&self, ino: InodeId) -> bool {
        self.lock().core.may_grow(ino)
    }

    /// See [`DelegationCache::owners_to_query`].
    pub fn owners_to_query(&self, shard: ShardId) -> Vec<Owner> {
        let now = self.now();
        self.lock().core.owners_to_query(shard, now)
    }

    /// See [`DelegationCache::note_usage`].
    pub fn note_usage(&self, shard: ShardId, owners: &[Owner], usage: &[OwnerUsage]) {
        self.lock().core.note_usage(shard, owners, usage);
    }

    /// See [`DelegationCache::unknown_limits`].
    pub fn unknown_limits(&self) -> Vec<(ShardId, Vec<Owner>)> {
        let now = self.now();
        self.lock().core.unknown_limits(now)
    }

    /// See [`DelegationCache::note_limits`].
    pub fn note_limits(&self, shard: ShardId, owners: &[Owner], usage: &[OwnerUsage]) {
        let now = self.now();
        self.lock().core.note_limits(shard, owners, usage, now);
    }

    /// See [`DelegationCache::let_go`].
    pub fn let_go(&self, ino: InodeId) -> bool {
        self.lock().core.let_go(ino)
    }

    /// Drops a file from the mirror. Send the log first.
    pub fn forget_file(&self, ino: InodeId) {
        self.lock().core.forget_file(ino);
    }

    /// Ends a directory's delegation. First send the log and report its open files to the shard.
    pub fn remove_directory(&self, dir: InodeId) {
        self.lock().core.remove_directory(dir);
    }

    /// See [`DelegationCache::next_batches`]. Each batch comes with its operation id.
    pub fn next_batches(
        &self,
        number: impl Fn() -> Result<SequenceGuard, ClientError>,
    ) -> Result<Vec<(ShardId, Batch, Arc<SequenceGuard>)>, ClientError> {
        let State { core, numbers, journaled, .. } = &mut *self.lock();
        let batches = core.next_batches();
        numbers.retain(|known, _| batches.iter().any(|(_, batch)| batch.number == *known));
        let mut all = Vec::with_capacity(batches.len());
        for (shard, batch) in batches {
            let number = match numbers.get(&batch.number) {
                Some(number) => number.clone(),
                None => {
                    let number = Arc::new(number()?);
                    journaled.add_batch(shard, &batch, number.id.sequence);
                    numbers.insert(batch.number, number.clone());
                    number
                }
            };
            all.push((shard, batch, number));
        }
        Ok(all)
    }

    /// See [`DelegationCache::answered`]. Unless the batch succeeded, also returns the inodes that were in the shard's mirror.
    pub fn answered(&self, shard: ShardId, batch: u64, answer: &MetaAnswer) -> (BatchOutcome, Vec<InodeId>) {
        let (sent, all) = {
            let State { core, numbers, refused, journaled, .. } = &mut *self.lock();
            let is_done = matches!(&answer.reply, MetaReply::Logged { failed, .. } if failed.is_empty());
            let all = if is_done { Vec::new() } else { core.all_of(shard) };
            let sent = core.answered(shard, batch, answer);
            journaled.update(core, shard);
            // Under the same lock, or a sync could find the loss without its cause.
            if let BatchOutcome::Refused { failed, reason } = &sent {
                refused.get_or_insert(ClientError::LogRefused { shard, failed: *failed, reason: reason.clone() });
            }
            if sent != BatchOutcome::Odd {
                numbers.remove(&batch);
            }
            (sent, all)
        };
        // Losing a mirror unfreezes it.
        self.news.send_replace(());
        (sent, all)
    }

    /// Gives a batch a new operation id, after the shard has stored a refusal under its old one.
    pub fn renumber(&self, batch: u64) {
        let State { numbers, journaled, .. } = &mut *self.lock();
        journaled.remove_batch(batch);
        numbers.remove(&batch);
    }

    /// Marks a directory as about to be released. Returns whether it is delegated.
    pub fn leave(&self, dir: InodeId) -> bool {
        self.lock().core.leave(dir)
    }

    /// See [`DelegationCache::time_slice_end`].
    pub fn time_slice_end(&self, dir: InodeId) -> Option<Instant> {
        let now = self.now();
        let until = self.lock().core.time_slice_end(dir, now)?;
        Some(self.base + Duration::from_nanos(until))
    }

    /// See [`DelegationCache::awaits_time_slice`].
    pub fn awaits_time_slice(&self, op: &ReadOp) -> Option<InodeId> {
        let now = self.now();
        self.lock().core.awaits_time_slice(op, now)
    }

    /// See [`DelegationCache::owns`].
    pub fn owns(&self, dir: InodeId, name: &[u8], target: Option<InodeId>) -> bool {
        self.find(|core| core.owns(dir, name, target))
    }

    /// See [`DelegationCache::note_lone`].
    pub fn note_lone(&self, dir: InodeId, ino: InodeId) {
        self.lock().core.note_lone(dir, ino);
    }

    /// See [`DelegationCache::begin_acquisition`].
    pub fn begin_acquisition(&self, op: &MutateOp, may: impl Fn(InodeId) -> bool) -> Option<Vec<InodeId>> {
        let now = self.now();
        self.lock().core.begin_acquisition(op, self.mirror_limit_bytes, now, may)
    }

    /// See [`DelegationCache::end_acquisition`].
    pub fn end_acquisition(
        &self,
        files: &[(InodeId, Bytes)],
        mode: impl Fn(InodeId) -> Option<LeaseMode>,
        may: impl Fn(InodeId) -> bool,
    ) -> bool {
        let now = self.now();
        let adopted = self.lock().core.end_acquisition(files, mode, may, now);
        adopted.unwrap_or_else(|error| {
            tracing::error!(%error, "cannot acquire a file in a delegated directory");
            false
        })
    }

    /// See [`DelegationCache::changes_many`].
    pub fn changes_many(&self) -> bool {
        let now = self.now();
        self.lock().core.changes_many(now)
    }

    /// See [`DelegationCache::begin_files`].
    pub fn begin_files(&self, wanted: (InodeId, Purpose), may: impl Fn(InodeId) -> bool) -> Option<Vec<InodeId>> {
        let now = self.now();
        self.lock().core.begin_files(wanted, self.mirror_limit_bytes, now, may)
    }

    /// See [`DelegationCache::end_files`].
    pub fn end_files(
        &self,
        of: ((FsId, SessionId), u16),
        reply: (Timestamp, &[AcquiredFile], &[Owner]),
        checks: (impl Fn(InodeId) -> bool, impl Fn(InodeId) -> bool, bool),
    ) {
        let now = self.now();
        if let Err(error) = self.lock().core.end_files(of, reply, checks, now) {
            tracing::error!(%error, "cannot install acquired files");
        }
    }

    /// See [`DelegationCache::directories_around`].
    pub fn directories_around(&self, wanted: InodeId) -> Option<Vec<InodeId>> {
        let now = self.now();
        self.lock().core.directories_around(wanted, now)
    }

    /// See [`DelegationCache::begin_subtrees`].
    pub fn begin_subtrees(&self, dir: InodeId) -> bool {
        self.lock().core.begin_subtrees(dir, self.mirror_limit_bytes)
    }

    /// See [`DelegationCache::end_subtrees`].
    pub fn end_subtrees(
        &self,
        of: ((FsId, SessionId), u16),
        directories: &[DelegatedDirectory],
        checks: (impl Fn(InodeId) -> bool, impl Fn(InodeId) -> bool),
    ) {
        let now = self.now();
        if let Err(error) = self.lock().core.end_subtrees(of, directories, checks, now) {
            tracing::error!(%error, "cannot install a delegated subtree");
        }
    }

    /// See [`DelegationCache::spread_below`].
    pub fn spread_below(&self, dir: InodeId) {
        self.lock().core.spread_below(dir);
    }

    /// See [`DelegationCache::begin_split`].
    pub fn begin_split(&self, op: &MutateOp) -> Option<(InodeId, forebay_wire::meta::SplitReason)> {
        let now = self.now();
        self.state.lock().core.begin_split(op, now)
    }

    /// See [`DelegationCache::end_split`].
    pub fn end_split(&self) {
        self.state.lock().core.end_split();
    }

    /// See [`DelegationCache::limit_totals`].
    pub fn limit_totals(&self, mirror_bytes: usize, log_bytes: u64) {
        self.lock().core.limit_totals(mirror_bytes, log_bytes);
    }

    /// See [`DelegationCache::evict`].
    pub fn evict(&self) -> Vec<InodeId> {
        self.lock().core.evict(self.mirror_limit_bytes)
    }

    /// Takes the error for lost operations that have not been reported yet.
    pub fn take_lost(&self) -> Option<ClientError> {
        let state = &mut *self.lock();
        let ops = state.core.take_lost()?;
        Some(state.refused.take().unwrap_or(ClientError::DelegationLost { ops }))
    }

    /// Drops all delegations of a shard with their unsent operations. Returns the inodes that were in its mirror.
    pub fn lose(&self, shard: ShardId) -> Vec<InodeId> {
        let (all, ops) = {
            let State { core, journaled, .. } = &mut *self.lock();
            let lost = (core.all_of(shard), core.lose(shard));
            journaled.update(core, shard);
            lost
        };
        if ops > 0 {
            tracing::error!(%shard, ops, "lost a delegation with unsent operations");
        }
        self.news.send_replace(());
        all
    }

    /// See [`DelegationCache::begin_replay`]. Returns the inodes that were in the shard's mirror.
    pub fn begin_replay(&self, shard: ShardId, since_ms: i64) -> Vec<InodeId> {
        let State { core, journaled, .. } = &mut *self.lock();
        let all = core.all_of(shard);
        core.begin_replay(shard, since_ms);
        journaled.update(core, shard);
        self.news.send_replace(());
        all
    }

    /// See [`DelegationCache::end_replayed`].
    pub fn end_replayed(&self, shard: ShardId, batch: u64, lost: u64) {
        let State { core, numbers, journaled, .. } = &mut *self.lock();
        core.end_replayed(shard, batch, lost);
        journaled.update(core, shard);
        numbers.remove(&batch);
    }

    /// See [`DelegationCache::lost_leases`].
    pub fn lost_leases(&self, claimed: &[InodeId], kept: &[InodeId]) -> Vec<InodeId> {
        self.lock().core.lost_leases(claimed, kept)
    }

    /// See [`DelegationCache::note_awaited`].
    pub fn note_awaited(&self) {
        let now = self.now();
        self.lock().core.note_awaited(now);
    }

    /// When the log has to be sent.
    pub fn when_due(&self) -> Option<Instant> {
        let now = self.now();
        let due = self.lock().core.due(now)?;
        Some(self.base + Duration::from_nanos(due))
    }
}
