//! Sends access times (atime) to the shards in the background.
//!
//! Readers never wait for this. Times are collected briefly and sent to each shard in batches, and until then this node
//! overlays them on the attributes. No other client can see a delegated file, so its time is kept longer, as with
//! Linux's `lazytime`. It is logged before any other change to the file, and never if the file is removed first.
//!
//! Listing a directory or reading a symlink also updates atime, but that is not worth revoking another client's lease.
//! Such times are sent only if this client still holds a lease, which shows that no other client is working there.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use forebay_cache::{SparseGuard, SparseMutex, Table};
use forebay_types::{Cred, InodeId, ShardId, Timestamp, limits};
use forebay_wire::meta::MutateOp;
use rustc_hash::FxHashMap;
use tokio::sync::Notify;

use crate::file::{FileState, wall_clock};
use crate::filesystem::Filesystem;
use crate::shard::Shards;

/// How long access times are collected into a batch.
const BATCH_WINDOW: Duration = Duration::from_millis(100);
/// A window with this many new times is followed by another, up to [`MAX_WINDOWS`]. A large batch has neighbouring inodes,
/// which each replica reads with one scan.
const BURST: usize = 16;
const MAX_WINDOWS: u32 = 20;
/// How long access times of delegated files are kept: as long as Linux keeps dirty data (`dirty_expire_centisecs`).
const KEPT_FOR: Duration = Duration::from_secs(30);
/// A batch of this size is sent at once. Readers still do not wait.
const MANY: usize = 16 * limits::ACCESSES_PER_MESSAGE;
/// Maximum number of times kept. Further ones are dropped, to bound memory use.
const MAX_PENDING: usize = 1 << 16;

#[derive(Default)]
struct State {
    /// Access times of delegated files.
    kept: FxHashMap<InodeId, Timestamp>,
    waiting: FxHashMap<InodeId, Timestamp>,
    /// The inodes in `waiting` that are directories or symlinks.
    looks: Vec<InodeId>,
    in_flight: FxHashMap<InodeId, Timestamp>,
}

impl Table for State {
    fn is_empty(&self) -> bool {
        self.kept.is_empty() && self.waiting.is_empty() && self.in_flight.is_empty()
    }
}

const MARK_WORDS: usize = 1024;

/// One bit for each inode that may have a time, so that most others need no lock. It changes under the lock.
struct Marks(Box<[AtomicU64]>);

impl Default for Marks {
    fn default() -> Self {
        Self((0..MARK_WORDS).map(|_| AtomicU64::new(0)).collect())
    }
}

/// The word and the bit of an inode.
fn mark_of(ino: InodeId) -> (usize, u64) {
    let hash = ino.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 48;
    (hash as usize / 64 % MARK_WORDS, 1 << (hash % 64))
}

impl Marks {
    fn add(&self, ino: InodeId) {
        let (word, bit) = mark_of(ino);
        self.0[word].fetch_or(bit, SeqCst);
    }

    fn has(&self, ino: InodeId) -> bool {
        let (word, bit) = mark_of(ino);
        self.0[word].load(SeqCst) & bit != 0
    }

    fn keep_only<'a>(&self, inodes: impl Iterator<Item = &'a InodeId>) {
        let mut words = [0; MARK_WORDS];
        inodes.map(|ino| mark_of(*ino)).for_each(|(word, bit)| words[word] |= bit);
        self.0
            .iter()
            .zip(words)
            .filter(|(word, new)| word.load(SeqCst) != *new)
            .for_each(|(word, new)| word.store(new, SeqCst));
    }
}

/// Access times that have not reached their shards yet.
#[derive(Default)]
pub(crate) struct Accesses {
    state: SparseMutex<State>,
    marks: Marks,
    /// Signals that `State::kept` has entries.
    kept: Notify,
    /// Signals that `State::kept` is approaching its limit.
    many_kept: Notify,
    /// Signals that `State::waiting` has entries.
    some: Notify,
    /// Signals that `State::waiting` holds a full batch.
    many: Notify,
    /// Serializes sending.
    send_lock: tokio::sync::Mutex<()>,
}

/// Records an access time, keeping the latest.
fn note(times: &mut FxHashMap<InodeId, Timestamp>, ino: InodeId, at: Timestamp) {
    let known = times.entry(ino).or_insert(at);
    *known = at.max(*known);
}

impl Accesses {
    fn lock(&self) -> SparseGuard<'_, State> {
        self.state.lock()
    }

    /// Keeps the lock until the result is dropped.
    #[cfg(test)]
    pub fn hold(&self) -> impl Sized {
        self.lock()
    }

    /// Records a read of a delegated file.
    fn keep(&self, ino: InodeId, at: Timestamp) {
        let mut state = self.lock();
        if state.kept.len() >= MAX_PENDING {
            return;
        }
        self.marks.add(ino);
        note(&mut state.kept, ino, at);
        let many = state.kept.len() >= MAX_PENDING / 2;
        drop(state);
        self.kept.notify_one();
        if many {
            self.many_kept.notify_one();
        }
    }

    /// Whether any kept times may have to be logged before a mutation.
    pub fn are_kept_for(&self, op: &MutateOp) -> bool {
        self.state.if_used(|State { kept, .. }| {
            !kept.is_empty()
                && (matches!(op, MutateOp::Rename { .. }) || op.inodes().iter().any(|ino| kept.contains_key(ino)))
        })
    }

    /// Queues a file's kept time for its shard, because the file is no longer delegated.
    pub fn let_go(&self, ino: InodeId) {
        let kept = self.lock().kept.remove(&ino);
        if let Some(at) = kept {
            self.add(ino, at);
        }
    }

    /// Queues an access time for the file's shard.
    fn add(&self, ino: InodeId, at: Timestamp) {
        let mut state = self.lock();
        if state.waiting.len() >= MAX_PENDING {
            return;
        }
        self.marks.add(ino);
        note(&mut state.waiting, ino, at);
        let many = state.waiting.len() >= MANY;
        drop(state);
        self.some.notify_one();
        if many {
            self.many.notify_one();
        }
    }

    /// [`Self::add`] for a directory or a symlink.
    fn add_listing_access(&self, ino: InodeId, at: Timestamp) {
        self.add(ino, at);
        let mut state = self.lock();
        if state.looks.len() < MAX_PENDING {
            state.looks.push(ino);
        }
    }

    /// An inode's latest access time that its shard may not have yet.
    pub fn of(&self, ino: InodeId) -> Option<Timestamp> {
        if !self.marks.has(ino) {
            return None;
        }
        self.state.if_used(|State { kept, waiting, in_flight, .. }| {
            [kept, waiting, in_flight].into_iter().filter_map(|of| of.get(&ino).copied()).max()
        })
    }

    fn take(&self) -> BTreeMap<ShardId, Vec<(InodeId, Timestamp)>> {
        let mut state = self.lock();
        state.in_flight = std::mem::take(&mut state.waiting);
        self.marks.keep_only(state.in_flight.keys().chain(state.kept.keys()));
        let mut by_shard = BTreeMap::<_, Vec<_>>::new();
        for (ino, at) in &state.in_flight {
            by_shard.entry(ino.shard()).or_default().push((*ino, *at));
        }
        drop(state);
        by_shard.values_mut().for_each(|files| files.sort_unstable());
        by_shard
    }

    /// Returns when the queued times should be sent.
    async fn until_due(&self) {
        self.some.notified().await;
        let mut before = 0;
        for _ in 0..MAX_WINDOWS {
            // No event signals the end of a burst of reads, so wait for a timeout.
            let _ = tokio::time::timeout(BATCH_WINDOW, self.many.notified()).await;
            let queued = self.lock().waiting.len();
            if !(before + BURST..MANY).contains(&queued) {
                return;
            }
            before = queued;
        }
    }
}

impl Shards {
    /// The time of the file's last read, if it is unreported and would change the atime. Pass it to [`Self::queue_access`].
    pub(crate) fn take_access(&self, ino: InodeId, state: &mut FileState) -> Option<Timestamp> {
        let known = (state.read_at > state.read_reported).then(|| self.leases.attr_through(ino, &mut state.lease))?;
        state.access_to_report(known.as_ref())
    }

    pub(crate) fn queue_access(&self, ino: InodeId, at: Option<Timestamp>) {
        let Some(at) = at else { return };
        if self.leases.delegations.has_file(ino) {
            self.accesses.keep(ino, at);
        } else {
            self.accesses.add(ino, at);
        }
    }

    /// Logs the kept access times of the files that a mutation is about to change.
    pub(crate) async fn log_accesses_before(&self, op: &MutateOp) {
        let mut files = op.inodes();
        if let MutateOp::Rename { parent, name, new_parent, new_name, .. } = op {
            let names = [(*parent, name), (*new_parent, new_name)];
            let named = self.leases.delegations.look(|here| names.map(|(dir, name)| here.find(dir, name)));
            files.extend(named.into_iter().flatten());
        }
        let read: Vec<_> = {
            let kept = &mut self.accesses.lock().kept;
            files.into_iter().filter_map(|ino| kept.remove_entry(&ino)).collect()
        };
        self.log_accesses(read).await;
    }

    /// Logs access times. Files that have left the mirror are skipped: they were removed, or their shard has the time.
    async fn log_accesses(&self, read: Vec<(InodeId, Timestamp)>) {
        for (ino, at) in read {
            if let Err(error) = self.run_local(&MutateOp::Accessed { ino, at }).await {
                return tracing::debug!(%error, "dropped access times that could not be sent");
            }
        }
    }

    /// Logs all kept access times.
    pub(crate) async fn log_all_accesses(&self) {
        let kept = std::mem::take(&mut self.accesses.lock().kept);
        self.log_accesses(kept.into_iter().collect()).await;
    }
}

impl Filesystem {
    /// Records that an application reads the file. The time is sent with the last [`Self::release`].
    pub fn accessed(&self, ino: InodeId) {
        if let Some(file) = self.files.find(ino) {
            file.lock().read_at = Some(wall_clock());
        }
    }

    /// Whether a read of an open file would change its access time, or that is not known.
    pub fn would_count_access(&self, ino: InodeId) -> bool {
        let (Some(file), now) = (self.files.find(ino), wall_clock()) else { return true };
        let mut state = file.lock();
        let Some(mut attr) = self.shards.leases.attr_through(ino, &mut state.lease) else { return true };
        let counts_on_shard = attr.access_counts(now);
        // This node may have a read that it has yet to report.
        state.overlay(&mut attr);
        drop(state);
        counts_on_shard && self.names.local.with_access(attr).access_counts(now)
    }

    /// Records that an application listed a directory or read a symlink.
    pub fn record_access(&self, ino: InodeId) {
        let (shards, at) = (&self.shards, wall_clock());
        let counts =
            shards.leases.attr(ino).is_some_and(|attr| self.names.local.with_local_changes(attr).access_counts(at));
        if counts && shards.mutate_at_once(&Cred::ROOT, &MutateOp::Accessed { ino, at }).is_none() {
            shards.accesses.add_listing_access(ino, at);
        }
    }

    /// Queues the file's last read for its shard, if it is unreported and would change the atime.
    pub fn report_access(&self, ino: InodeId) {
        let at = self.files.find(ino).and_then(|file| self.shards.take_access(ino, &mut file.lock()));
        self.shards.queue_access(ino, at);
    }

    /// Sends all queued access times. Those that time out are queued again, and refused ones are dropped.
    pub(crate) async fn send_accesses(&self) {
        let _one_at_a_time = self.shards.accesses.send_lock.lock().await;
        let looks = std::mem::take(&mut self.shards.accesses.lock().looks);
        let leases = &self.shards.leases;
        for ino in
            looks.into_iter().filter(|ino| leases.mode(*ino).is_none() || leases.delegations.attr(*ino).is_some())
        {
            self.shards.accesses.lock().waiting.remove(&ino);
        }
        let by_shard = self.shards.accesses.take();
        let messages = by_shard.iter().flat_map(|(shard, files)| {
            let parts = files.chunks(limits::ACCESSES_PER_MESSAGE);
            parts.map(|part| (*shard, part))
        });
        let told = messages.map(|(shard, files)| async move {
            match self.shards.mutate(shard, &Cred::ROOT, MutateOp::AccessedAll { files: files.to_vec() }).await {
                Ok(_) => {}
                // The purge would take these files for unused.
                Err(crate::ClientError::TimedOut { .. }) => {
                    files.iter().for_each(|(ino, at)| self.shards.accesses.add(*ino, *at));
                }
                Err(error) => tracing::debug!(%shard, %error, "dropped access times that could not be sent"),
            }
        });
        futures::future::join_all(told).await;
        self.shards.accesses.lock().in_flight.clear();
    }

    /// Background task that logs the kept access times when they are old enough.
    pub(crate) async fn end_kept_accesses(self) {
        loop {
            self.shards.accesses.kept.notified().await;
            // No event signals that a file will not be removed, so wait for a timeout unless the table fills up.
            let _ = tokio::time::timeout(KEPT_FOR, self.shards.accesses.many_kept.notified()).await;
            self.shards.log_all_accesses().await;
        }
    }

    /// Background task that sends queued access times.
    pub(crate) async fn run_access_sender(self) {
        loop {
            self.shards.accesses.until_due().await;
            self.send_accesses().await;
        }
    }
}

#[cfg(test)]
#[path = "accesses_tests.rs"]
mod tests;
