//! Opens and closes files, tracks them ([`forebay_cache::Opens`]) and reports them to the shards.
//!
//! `Open` and `Close` of one inode never overtake each other.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use forebay_cache::CloseOutcome;
use forebay_types::{Cred, FileKind, InodeId, ShardId, limits};
use forebay_wire::compat::Request;
use forebay_wire::meta::{MetaCall, MutateOp, ReadOp};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::silent_writers::SilentWriters;
use crate::ClientError;
use crate::filesystem::Filesystem;
use crate::journal::Subject;
use crate::leases::LeaseCopy;
use crate::shard::Shards;
use crate::shard::shares::Changed;

/// Number of locks that serialize `Open` and `Close` per inode.
const LANES: usize = 64;
/// Interval between scans for expired deferred closes.
const DEFERRED_CLOSE_INTERVAL: Duration = Duration::from_secs(10);
/// How long the close of a file that was created in a burst waits for others.
const CLOSE_BATCH_WAIT: Duration = Duration::from_millis(250);
/// Longest wait for shards to acknowledge closes. After a timeout, they just free removed files a little later.
const CLOSE_ACK_WAIT: Duration = Duration::from_millis(500);

/// The open file table, shared between tasks.
pub(crate) struct Opens {
    core: Mutex<forebay_cache::Opens>,
    /// By shard.
    registrations: Box<[AtomicU64]>,
    lanes: Vec<tokio::sync::Mutex<()>>,
    /// Signals that there are too many deferred closes.
    crowded: Notify,
    /// Signals that a batch of closes has begun.
    batched: Notify,
    pub silent_writers: SilentWriters,
}

impl Default for Opens {
    fn default() -> Self {
        let lanes = (0..LANES).map(|_| tokio::sync::Mutex::default()).collect();
        Self {
            core: Mutex::default(),
            registrations: crate::leases::by_shard(),
            lanes,
            crowded: Notify::new(),
            batched: Notify::new(),
            silent_writers: SilentWriters::default(),
        }
    }
}

impl Opens {
    /// Takes the lock for opening or closing an inode.
    pub async fn turn(&self, ino: InodeId) -> tokio::sync::MutexGuard<'_, ()> {
        self.lane(ino).lock().await
    }

    /// [`Self::turn`], unless that would wait.
    pub fn try_turn(&self, ino: InodeId) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        self.lane(ino).try_lock().ok()
    }

    fn lane(&self, ino: InodeId) -> &tokio::sync::Mutex<()> {
        &self.lanes[(ino.0 >> limits::SHARD_BITS) as usize % LANES]
    }

    pub fn lock(&self) -> MutexGuard<'_, forebay_cache::Opens> {
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether an inode is open.
    pub fn is_open(&self, ino: InodeId) -> bool {
        self.lock().is_open(ino)
    }

    /// Records that an inode is about to be reported to its shard as open.
    pub fn tell(&self, ino: InodeId) {
        self.lock().tell(ino);
    }

    /// After a close may have been deferred, wakes the background task that has to send it soon, if any.
    pub fn note_deferred_close(&self, table: &forebay_cache::Opens) {
        if table.is_over_limit() {
            self.crowded.notify_one();
        }
        if table.has_batch() {
            self.batched.notify_one();
        }
    }

    /// The number of registrations that the session has started with a shard's leaders.
    pub fn registrations(&self, shard: ShardId) -> u64 {
        self.registrations[usize::from(shard.0)].load(SeqCst)
    }

    /// Counts the start of a registration.
    pub fn begin_registration(&self, shard: ShardId) {
        self.registrations[usize::from(shard.0)].fetch_add(1, SeqCst);
    }
}

/// Waits briefly for the shards to acknowledge closes, if any. Sending continues after a timeout or cancellation.
pub(crate) async fn heard(told: Option<JoinHandle<()>>) {
    if let Some(told) = told {
        let _ = tokio::time::timeout(CLOSE_ACK_WAIT, told).await;
    }
}

impl Shards {
    /// Sends the deferred closes that `end` selects. Returns the sending task, which need not be awaited, or `None` if
    /// there were none.
    pub(crate) fn flush_deferred_closes(
        &self,
        end: impl FnOnce(&mut forebay_cache::Opens) -> Vec<InodeId>,
    ) -> Option<JoinHandle<()>> {
        let (ended, turn) = {
            let mut core = self.opens.lock();
            let ended = end(&mut core);
            if ended.is_empty() {
                return None;
            }
            // Take the sequence number under the lock, so that it precedes any reopen.
            (ended, self.leases.next_attempt())
        };
        ended.iter().for_each(|ino| self.files.forget(*ino));
        Some(tokio::spawn(self.clone().report_closed(ended, turn)))
    }

    /// [`Self::flush_deferred_closes`] for the given inodes.
    pub(crate) fn flush_deferred_closes_of(&self, inodes: impl Iterator<Item = InodeId>) -> Option<JoinHandle<()>> {
        let mut inodes = inodes.peekable();
        // Most replies name no such inodes.
        inodes.peek()?;
        self.flush_deferred_closes(|opens| inodes.filter(|ino| opens.end_deferred_close(*ino)).collect())
    }

    /// Before a mutation goes to its shard, sends the deferred close of the file that it unlinks or replaces, so that
    /// the shard can free it at once.
    pub(crate) async fn flush_close_before(&self, op: &MutateOp) {
        let Some((ino, _)) = op.victim().and_then(|(parent, name)| self.leases.name(parent, name)?) else { return };
        heard(self.flush_deferred_closes_of(std::iter::once(ino))).await;
    }

    pub(crate) async fn report_closed(self, inodes: Vec<InodeId>, turn: u64) {
        let mut by_shard = BTreeMap::<ShardId, Vec<InodeId>>::new();
        inodes.into_iter().for_each(|ino| by_shard.entry(ino.shard()).or_default().push(ino));
        for (shard, inodes) in by_shard {
            for inodes in inodes.chunks(limits::CLOSED_PER_MESSAGE) {
                let op = ReadOp::CloseAll { inodes: inodes.to_vec(), turn };
                let call = MetaCall::Read { fs: self.fs, session: self.session.id(), cred: Cred::ROOT, op };
                if let Err(error) = self.call(shard, call).await {
                    tracing::debug!(%shard, %error, "cannot report closed files to their shard");
                }
                inodes.iter().for_each(|ino| self.leases.recorder.set(Subject::Created(*ino), || None));
            }
        }
    }

    /// Whether a file's close may be deferred, so that read-only opens and closes need no RPC. The file must be cached
    /// and have a link, so that removing it revokes this client's lease.
    pub(crate) fn may_defer_close(&self, ino: InodeId) -> bool {
        self.may_defer_close_by(ino, &mut LeaseCopy::default())
    }

    pub(crate) fn may_defer_close_by(&self, ino: InodeId, lease: &mut LeaseCopy) -> bool {
        let leases = &self.leases;
        !leases.delegations.has_file(ino)
            && leases.attr_through(ino, lease).is_some_and(|attr| attr.kind == FileKind::Regular && attr.nlink > 0)
    }
}

impl Filesystem {
    /// Opens a file: checks permission, and keeps the inode from being deleted while it is open.
    pub async fn open(&self, cred: &Cred, ino: InodeId, read: bool, write: bool) -> Result<(), ClientError> {
        crate::replay::displaced::finish(self).await?;
        if write && self.shards.may_need_share(cred, ino, Changed::Inode) {
            Box::pin(self.shards.check_share(cred, ino, Changed::Inode)).await?;
        }
        let is_silent = read && write && self.may_open_silently(cred, ino);
        if write && self.shards.opens.lock().begins_change(ino, read) {
            self.shards.acquire_to_write(ino).await;
        }
        self.open_as(cred, ino, read, write && !is_silent).await?;
        if read && write {
            self.opened_to_update(ino, is_silent);
        }
        Ok(())
    }

    /// Fails with `Errno::Busy` if another node writes a file that this one `runs`, or else if another node runs it.
    /// Open the file first, so that the other node's check finds this one. Below cluster level 5, it always succeeds.
    pub async fn check_use(&self, ino: InodeId, runs: bool) -> Result<(), ClientError> {
        let (shards, op) = (&self.shards, ReadOp::CheckUse { ino, runs });
        if op.level() > shards.cluster.level() {
            return Ok(());
        }
        let call = MetaCall::Read { fs: shards.fs, session: shards.session.id(), cred: Cred::ROOT, op };
        shards.call(ino.shard(), call).await.and_then(crate::shard::reply).map(drop)
    }

    pub(crate) async fn open_as(&self, cred: &Cred, ino: InodeId, read: bool, write: bool) -> Result<(), ClientError> {
        let opens = &self.shards.opens;
        // A file that is open, or whose close is deferred, has a state. Finding that takes no lock of the whole node.
        let is_closed = || {
            self.files.find(ino).is_none() && {
                let opens = opens.lock();
                !opens.is_open(ino) && !opens.is_close_deferred(ino)
            }
        };
        if read
            && !write
            && self.shards.leases.may_skip_search_check(cred)
            && is_closed()
            && self.shards.may_defer_close(ino)
        {
            Box::pin(self.names.prefetcher.before_open(cred, ino)).await;
        }
        let _turn = opens.turn(ino).await;
        let is_known = opens.lock().open(ino, write);
        if is_known
            && self.shards.leases.may_skip_search_check(cred)
            && self.files.open_if(ino, |lease| self.shards.may_defer_close_by(ino, lease))
        {
            let sequel = self.names.prefetcher.state.files.lock().used(ino);
            if let Some(sequel) = sequel {
                self.names.prefetcher.open_next(sequel);
            }
            return Ok(());
        }
        let op = ReadOp::Open { ino, read, write, turn: self.shards.leases.next_attempt() };
        let reply = match self.shards.read(ino.shard(), cred, op).await {
            Ok(reply) => reply,
            Err(error) => {
                let closed = opens.lock().close(ino, None);
                if let CloseOutcome::Ends { told } = closed {
                    // The open may have been applied anyway, or been reported to a new leader.
                    let _ = self.shards.close(ino, told).await;
                }
                return Err(error);
            }
        };
        self.files.open(ino);
        self.fetcher.learn_extents(ino, 0, reply);
        // Opening a delegated file needs no RPC, so it triggers no prefetch.
        let next = if read && !write && self.shards.may_defer_close(ino) {
            self.names.prefetcher.state.files.lock().opened(ino, cred)
        } else {
            None
        };
        if let Some(next) = next {
            self.names.prefetcher.open_next(next);
        }
        Ok(())
    }

    /// Ends one [`Self::open`]. Dirty data is flushed first, or queued for write-back after close. Flush errors are
    /// meant to be reported by [`Self::close`], which the caller has called before.
    pub async fn release(&self, ino: InodeId) -> Result<(), ClientError> {
        let (shards, file) = (&self.shards, self.files.find(ino));
        let mut lease = LeaseCopy::default();
        // Most files have nothing to flush, and then one lock is enough.
        let settled = file.as_ref().map_or(Some(None), |file| {
            let mut state = file.lock();
            state.is_settled().then(|| {
                state.closed();
                lease = state.lease;
                shards.take_access(ino, &mut state)
            })
        });
        let mut flushed = Ok(());
        if let Some(read_at) = settled {
            shards.queue_access(ino, read_at);
        } else if let Some(file) = file {
            file.until_merged().await;
            let follows = self.write_back.may_write_after_close(&file);
            if !follows {
                flushed = self.write_back.flush_at_close(&file).await;
            }
            self.report_access(ino);
            let mut state = file.lock();
            state.closed();
            // Until the last release, an error stays for the writer: this may be a reader.
            if let Some(earlier) = (state.opens == 0 && !follows).then(|| state.error.take()).flatten() {
                flushed = flushed.and(Err(earlier));
            }
            drop(state);
            if follows {
                self.write_back.queue_after_close(file);
            }
        }
        let _turn = shards.opens.turn(ino).await;
        let rest_from = shards.may_defer_close_by(ino, &mut lease).then(|| shards.leases.now());
        let (opened_mtime, closed) = {
            let mut table = shards.opens.lock();
            let ended = (table.take_opened_mtime(ino), table.close(ino, rest_from));
            shards.opens.note_deferred_close(&table);
            ended
        };
        if let Some(mtime) = opened_mtime {
            self.note_update(ino, mtime);
        }
        if closed != CloseOutcome::StaysOpen {
            self.fetcher.end_read_ahead(ino);
        }
        match closed {
            CloseOutcome::StaysOpen | CloseOutcome::Deferred => flushed,
            CloseOutcome::Ends { told } => {
                self.files.forget(ino);
                flushed.and(self.shards.close(ino, told).await)
            }
        }
    }

    /// Background task that sends the closes of files that were created in a burst.
    pub(crate) async fn flush_close_batches(self) {
        loop {
            self.shards.opens.batched.notified().await;
            tokio::time::sleep(CLOSE_BATCH_WAIT).await;
            self.shards.flush_deferred_closes(forebay_cache::Opens::take_batch);
        }
    }

    /// Background task that sends deferred closes that are too old or over the limit.
    pub(crate) async fn flush_expired_closes(self) {
        loop {
            let _ = tokio::time::timeout(DEFERRED_CLOSE_INTERVAL, self.shards.opens.crowded.notified()).await;
            let now = self.shards.leases.now();
            self.shards.flush_deferred_closes(|opens| opens.flush_expired_closes(now));
            let unheard = self.names.prefetcher.state.files.lock().unheard();
            if let Some(unheard) = unheard {
                self.names.prefetcher.open_next(unheard);
            }
        }
    }
}
