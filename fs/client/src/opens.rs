//! Tracks this session's open files ([`forebay_cache::Opens`]) and reports them to the shards.
//!
//! `Open` and `Close` of one inode never overtake each other.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use forebay_types::{Cred, FileKind, InodeId, ShardId, limits};
use forebay_wire::meta::{MetaCall, MutateOp, ReadOp};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use crate::filesystem::Filesystem;
use crate::shard::Shards;

/// Number of locks that serialize `Open` and `Close` per inode.
const LANES: usize = 64;
/// Interval between scans for expired deferred closes.
const DEFERRED_CLOSE_INTERVAL: Duration = Duration::from_secs(10);
/// Longest wait for shards to acknowledge closes. After a timeout, they just free removed files a little later.
const CLOSE_ACK_WAIT: Duration = Duration::from_millis(500);

/// The open file table, shared between tasks.
pub(crate) struct Opens {
    core: Mutex<forebay_cache::Opens>,
    registrations: Mutex<BTreeMap<ShardId, u64>>,
    lanes: Vec<tokio::sync::Mutex<()>>,
    /// Signals that there are too many deferred closes.
    crowded: Notify,
}

impl Default for Opens {
    fn default() -> Self {
        let lanes = (0..LANES).map(|_| tokio::sync::Mutex::default()).collect();
        Self { core: Mutex::default(), registrations: Mutex::default(), lanes, crowded: Notify::new() }
    }
}

impl Opens {
    /// Takes the lock for opening or closing an inode.
    pub async fn turn(&self, ino: InodeId) -> tokio::sync::MutexGuard<'_, ()> {
        self.lanes[(ino.0 >> forebay_types::limits::SHARD_BITS) as usize % LANES].lock().await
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

    /// The number of registrations that the session has started with a shard's leaders.
    pub fn registrations(&self, shard: ShardId) -> u64 {
        self.lock_registrations().get(&shard).copied().unwrap_or(0)
    }

    /// Counts the start of a registration.
    pub fn begin_registration(&self, shard: ShardId) {
        *self.lock_registrations().entry(shard).or_default() += 1;
    }

    fn lock_registrations(&self) -> MutexGuard<'_, BTreeMap<ShardId, u64>> {
        self.registrations.lock().unwrap_or_else(PoisonError::into_inner)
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
        let (MutateOp::Unlink { parent, name } | MutateOp::Rename { new_parent: parent, new_name: name, .. }) = op
        else {
            return;
        };
        let Some(Some((ino, _))) = self.leases.name(*parent, name) else { return };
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
            }
        }
    }
}

impl Filesystem {
    /// Whether a file's close may be deferred, so that read-only opens and closes need no RPC. The file must be cached
    /// and have a link, so that removing it revokes this client's lease.
    pub(crate) fn may_defer_close(&self, ino: InodeId) -> bool {
        let leases = &self.shards.leases;
        let is_named = || leases.attr(ino).is_some_and(|attr| attr.kind == FileKind::Regular && attr.nlink > 0);
        !leases.delegations.has_file(ino) && is_named()
    }

    /// After a close was deferred, wakes the background task if there are too many.
    pub(crate) fn note_deferred_close(&self) {
        if self.shards.opens.lock().is_over_limit() {
            self.shards.opens.crowded.notify_one();
        }
    }

    /// Background task that sends deferred closes that are too old or over the limit.
    pub(crate) async fn flush_expired_closes(self) {
        loop {
            let _ = tokio::time::timeout(DEFERRED_CLOSE_INTERVAL, self.shards.opens.crowded.notified()).await;
            let now = self.shards.leases.now();
            self.shards.flush_deferred_closes(|opens| opens.flush_expired_closes(now));
            let unheard = self.ahead.lock().unheard();
            if let Some(unheard) = unheard {
                self.open_next(unheard);
            }
        }
    }
}
