//! Per-file client state: dirty data, cached extents and open counts.

pub(crate) mod fence;
pub(crate) mod locks;
pub(crate) mod opens;
pub(crate) mod shape;
mod silent_writers;

use std::cell::RefCell;
use std::collections::hash_map::Entry;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError, Weak};
use std::time::Duration;

use forebay_cache::{ByInode, SparseMutex, StrideDetector, WriteBuffer};
use forebay_erasure::compress::Backoff;
use forebay_types::{Attr, ByteRange, InodeId, LifetimeClass, Timestamp};
use rustc_hash::FxHashMap;
use tokio::time::Instant;

use crate::ClientError;
use crate::dedup::{Author, Authors};
use crate::grants::{DriveGrant, KnownOwners, QuotaGrants};
use crate::journal::JournaledWrites;
use crate::leases::LeaseCopy;
use crate::loss::Losses;
use crate::read::extent_budget::ExtentBudget;
use crate::read::extent_cache::ExtentCache;
use crate::write::{MergeQueue, RangeWrites};
use crate::write_back::{CloseQueue, Padding, Prewritten};

/// The mutable state of a file.
#[derive(Default)]
pub(crate) struct FileState {
    /// Written data that is not being flushed yet.
    pub dirty: WriteBuffer,
    /// Data being flushed. Reads are still served from it, if it was acknowledged.
    pub flushing: Option<Arc<WriteBuffer>>,
    /// The bytes of both that only fill up mapped pages. The file has them already.
    pub padding: Padding,
    /// The acknowledged data of both, for a recovery.
    pub journaled: JournaledWrites,
    /// Whether `flushing` is a write that has not returned. A limit may refuse it, so nothing may see its data or its size.
    pub is_writing_through: bool,
    /// The number of flushes that have ended while the buffers had acknowledged data.
    pub flushes: u64,
    /// Stripes that hold data of `dirty` and that the next flush may commit.
    pub prewritten: Option<Prewritten>,
    /// Memory of the data in `dirty` that is being prewritten or has been.
    pub prewritten_bytes: u64,
    /// The application has overwritten prewritten data, so prewriting does not pay for this file.
    pub overwrites: bool,
    /// Which of its stripes are worth an attempt at compression.
    pub compression: Backoff,
    /// Mapped pages that are not in `dirty` yet.
    pub merges: MergeQueue,
    /// Writes under range leases.
    pub ranges: RangeWrites,
    /// When the oldest byte of `dirty` was written.
    pub dirty_since: Option<Instant>,
    /// The attribute changes to commit with `dirty`.
    pub touch: Touch,
    /// The attribute changes to commit with `flushing`.
    pub flushing_touch: Touch,
    /// When this node last read the file.
    pub read_at: Option<Timestamp>,
    /// The last read time that was reported to the shard.
    pub read_reported: Option<Timestamp>,
    /// The cause of a [loss](crate::loss) that no flush has reported yet.
    pub error: Option<ClientError>,
    /// Whether the last write-back has failed.
    pub write_back_fails: bool,
    /// See [`Self::replays_since_ms`].
    pub unleased_since_ms: Option<i64>,
    /// The owners under which its writes are granted.
    pub owners: Option<KnownOwners>,
    /// Whether the last commit was refused because of the filesystem's capacity.
    pub is_at_capacity: bool,
    /// The lifetime class, once a flush has asked for it.
    pub class: Option<LifetimeClass>,
    pub lease: LeaseCopy,
    /// Cached extents.
    pub known: ExtentCache,
    /// The last read of cold data came straight from its tier, because the hot tier had no room.
    pub reads_through: bool,
    /// Truncations sent to the shard. `cuts_over` counts those that `dirty` is known to reflect.
    pub cuts_begun: u64,
    pub cuts_over: u64,
    /// A `close` has returned without a flush. The release that lowers `opens` may arrive after later requests.
    pub closed_dirty: bool,
    /// Open count in this process.
    pub opens: u32,
    pub strides: StrideDetector,
    /// Whether the last read was strided. Such reads are not widened.
    pub is_strided: bool,
}

/// The attribute changes that writes cause, and who has made the writes.
#[derive(Clone, Copy, Default)]
pub(crate) struct Touch {
    /// When the last byte was written.
    pub at: Option<Timestamp>,
    /// Whether an unprivileged caller wrote, which clears the set-id bits.
    pub drop_privileges: bool,
    pub authors: Authors,
    /// From where on the data is appended records that no other write has touched. A [replay](crate::replay) may move them.
    pub appended_from: Option<u64>,
    /// The end of the last byte that was written at a given offset.
    pub written_to: u64,
}

impl Touch {
    /// The changes of a write that happens now.
    pub fn by(author: Option<Author>) -> Self {
        Self { at: Some(wall_clock()), authors: author.map_or(Authors::Unknown, Authors::One), ..Self::default() }
    }

    /// These changes, and a write of these bytes.
    pub fn with_write(self, range: ByteRange, appends: bool) -> Self {
        let (appended_from, written_to) = if appends { (Some(range.offset), 0) } else { (None, range.end()) };
        self.and(Self { appended_from, written_to, ..Self::default() })
    }

    /// Merges two sets of changes.
    pub fn and(self, other: Self) -> Self {
        let drop_privileges = self.drop_privileges || other.drop_privileges;
        let (at, authors) = (self.at.max(other.at), other.authors.and(self.authors));
        let written_to = self.written_to.max(other.written_to);
        let appends = self.appended_from.into_iter().chain(other.appended_from);
        Self {
            at,
            drop_privileges,
            authors,
            appended_from: appends.filter(|from| *from >= written_to).min(),
            written_to,
        }
    }
}

/// This node's time of day.
#[must_use]
pub fn wall_clock() -> Timestamp {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    Timestamp { secs: since.as_secs() as i64, nanos: since.subsec_nanos() }
}

/// A file that is open on this client or has dirty data.
pub(crate) struct File {
    pub ino: InodeId,
    state: Mutex<FileState>,
    changes: AtomicU64,
    /// Whether it has left the table. It is set under the locks of both.
    is_forgotten: AtomicBool,
    /// Serializes flushes and size changes.
    pub flush_lock: Arc<tokio::sync::Mutex<()>>,
    /// Serializes the flushes of data under range leases. Taken before `flush_lock`.
    pub range_flush_lock: tokio::sync::Mutex<()>,
    /// Tells a running write-back that there is more to prewrite.
    pub dirtied: tokio::sync::Notify,
    /// Signals that pages have left the merge queue.
    pub merged: tokio::sync::Notify,
    lost: AtomicU64,
    /// Serializes recalls of cold ranges.
    pub recall_lock: tokio::sync::Mutex<()>,
}

impl File {
    fn new(ino: InodeId, opens: u32) -> Arc<Self> {
        Arc::new(Self {
            ino,
            state: Mutex::new(FileState { opens, ..FileState::default() }),
            changes: AtomicU64::new(0),
            is_forgotten: AtomicBool::new(false),
            flush_lock: Arc::default(),
            range_flush_lock: tokio::sync::Mutex::default(),
            dirtied: tokio::sync::Notify::new(),
            merged: tokio::sync::Notify::new(),
            lost: AtomicU64::new(0),
            recall_lock: tokio::sync::Mutex::default(),
        })
    }

    /// How often an application's lock on the file was lost.
    pub fn times_lost(&self) -> u64 {
        self.lost.load(Ordering::Acquire)
    }

    /// Fails a write if a lock was lost since it began. `times_lost` is the count from its start.
    pub fn check_locks(&self, times_lost: u64) -> Result<(), ClientError> {
        if self.times_lost() == times_lost { Ok(()) } else { Err(ClientError::LeaseLost { ino: self.ino }) }
    }

    pub fn lock(&self) -> MutexGuard<'_, FileState> {
        self.changing(self.lock_to_read())
    }

    /// [`Self::lock`] for a caller that changes no more than the lease's copy, the time of the last read and the strides.
    pub fn lock_to_read(&self) -> MutexGuard<'_, FileState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// [`Self::lock`] for a caller that holds a lock which the file's holder may be waiting for.
    pub fn try_lock(&self) -> Option<MutexGuard<'_, FileState>> {
        match self.state.try_lock() {
            Ok(state) => Some(self.changing(state)),
            Err(TryLockError::Poisoned(poisoned)) => Some(self.changing(poisoned.into_inner())),
            Err(TryLockError::WouldBlock) => None,
        }
    }

    fn changing<'a>(&self, state: MutexGuard<'a, FileState>) -> MutexGuard<'a, FileState> {
        self.changes.fetch_add(1, Ordering::SeqCst);
        state
    }

    /// Rises before each change of the state. While it stays the same, so does what was seen under the lock.
    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::SeqCst)
    }

    fn is_forgotten(&self) -> bool {
        self.is_forgotten.load(Ordering::SeqCst)
    }
}

impl FileState {
    fn acknowledged_flush(&self) -> Option<&WriteBuffer> {
        self.flushing.as_deref().filter(|_| !self.is_writing_through)
    }

    /// The file's size as this node sees it.
    pub fn local_size(&self, size: u64) -> u64 {
        let flushing = self.acknowledged_flush().map_or(0, WriteBuffer::end);
        size.max(self.dirty.end()).max(flushing)
    }

    /// The buffered data in a range, which the extent map may not reference yet.
    pub fn unstored(&self, range: ByteRange) -> WriteBuffer {
        let mut all = self.acknowledged_flush().map(|buffer| buffer.part(range)).unwrap_or_default();
        for (at, piece) in self.dirty.part(range).pieces() {
            all.write(at, piece.clone());
        }
        all
    }

    /// Where a background flush that could stop at `end` does. Another node may append after any commit, so that must not
    /// end inside a record.
    pub fn end_of_records(&self, end: u64) -> u64 {
        if self.touch.appended_from.is_some_and(|from| from < end) { crate::write_back::TO_END } else { end }
    }

    /// Whether `error` comes from a quota or from the filesystem's capacity, and not from full drives.
    pub fn is_over_limit(&self, error: &ClientError) -> bool {
        use forebay_types::Errno::{NoSpace, Quota};
        matches!((error, self.is_at_capacity), (ClientError::Posix(Quota), _) | (ClientError::Posix(NoSpace), true))
    }

    /// Applies this node's unreported writes and reads to `attr`.
    pub fn overlay(&self, attr: &mut Attr) {
        attr.size = self.local_size(attr.size);
        // Some programs treat a file with no blocks as having no data.
        let unstored = self.dirty.bytes() + self.acknowledged_flush().map_or(0, WriteBuffer::bytes);
        attr.allocated_bytes = attr.allocated_bytes.max((attr.allocated_bytes + unstored).min(attr.size));
        let touch = if self.is_writing_through { self.touch } else { self.touch.and(self.flushing_touch) };
        if let Some(at) = touch.at {
            attr.mtime = at.max(attr.ctime);
            attr.ctime = attr.mtime;
        }
        if touch.drop_privileges {
            attr.clear_setid();
        }
        if let Some(at) = self.read_at.filter(|at| attr.access_counts(*at)) {
            attr.atime = at;
        }
    }

    /// Counts a close.
    pub fn closed(&mut self) {
        self.opens = self.opens.saturating_sub(1);
        if self.opens == 0 {
            (self.strides, self.is_strided) = Default::default();
        }
    }

    /// Returns the read time if it should be reported to the shard, only once. `known` is the cached attributes, if
    /// any.
    pub fn access_to_report(&mut self, known: Option<&Attr>) -> Option<Timestamp> {
        let counts = |at: &Timestamp| known.is_none_or(|attr| attr.access_counts(*at));
        let tell = self.read_at.filter(|at| counts(at) && self.read_reported < Some(*at));
        // Keep `read_at`, for attributes that are requested before the shard has the time.
        self.read_reported = self.read_reported.max(tell);
        tell
    }

    /// Applies a truncation that the shard has done, and returns the number of dirty bytes discarded.
    pub fn cut(&mut self, size: u64) -> u64 {
        let before = self.dirty.bytes();
        self.dirty.truncate(size);
        self.journaled.truncate(size);
        if self.dirty.is_empty() {
            self.drop_dirty();
        }
        self.known.clear();
        self.cuts_over = self.cuts_begun;
        before - self.dirty.bytes()
    }

    /// Memory of the dirty data that has not been sent to drives, or what the journal needs besides the data if that is more.
    pub fn unsent_bytes(&self) -> u64 {
        let data_bytes = self.dirty.bytes() + self.acknowledged_flush().map_or(0, WriteBuffer::bytes);
        let journal_bytes = self.journaled.memory_bytes().saturating_sub(data_bytes);
        // The journal has the padding twice more.
        let padding_bytes = if data_bytes > 0 { 3 * self.padding.memory_bytes() } else { 0 };
        self.dirty.memory_bytes().saturating_sub(self.prewritten_bytes).max(journal_bytes) + padding_bytes
    }

    /// Takes the prewritten stripes out. Dropping them abandons them.
    pub fn take_prewritten(&mut self) -> Option<Prewritten> {
        self.prewritten_bytes = 0;
        self.prewritten.take()
    }

    pub fn drop_dirty(&mut self) {
        self.take_prewritten();
        self.dirty = WriteBuffer::default();
        self.dirty_since = None;
        self.touch = Touch::default();
    }

    /// Whether all local writes and reads have been reported to the shard.
    pub fn is_reported(&self) -> bool {
        self.is_clean() && self.read_at <= self.read_reported
    }

    /// If the buffered data has outlived its lease, from when other clients' changes conflict with it.
    pub fn replays_since_ms(&self) -> Option<i64> {
        self.unleased_since_ms.filter(|_| !self.is_clean())
    }

    /// Whether a close has nothing to wait for or to report.
    pub fn is_settled(&self) -> bool {
        self.is_clean() && self.merges.is_empty() && self.error.is_none()
    }

    /// Whether no data is dirty or being flushed.
    pub fn is_clean(&self) -> bool {
        self.dirty.is_empty() && self.flushing.is_none()
    }
}

/// Tells the tables of one process apart.
struct TableId(u64);

impl Default for TableId {
    fn default() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

thread_local! {
    /// The file that this thread has found last, with its table and inode. The steps of a request all look for the same.
    static LAST_FOUND: RefCell<Option<(u64, InodeId, Weak<File>)>> = const { RefCell::new(None) };
}

/// The table of files by inode, and their total dirty bytes.
#[derive(Default)]
pub(crate) struct Files {
    id: TableId,
    by_ino: ByInode<SparseMutex<FxHashMap<InodeId, Arc<File>>>>,
    dirty_bytes: AtomicU64,
    /// The memory that dirty data took besides its bytes, at the last tick of the write-back timer. Tiny writes take
    /// hundreds of times their size.
    pub overhead_bytes: AtomicU64,
    /// When a write-back after `close` last failed.
    failed_behind: Mutex<Option<Instant>>,
    /// Closed files that are queued for write-back.
    pub close_queue: CloseQueue,
    pub extent_budget: ExtentBudget,
    pub space_grant: DriveGrant,
    pub quota_grants: QuotaGrants,
    pub losses: Losses,
    /// The files whose [`MergeQueue`] is not empty.
    pub merging: SparseMutex<std::collections::BTreeSet<InodeId>>,
}

impl Files {
    /// An empty table, whose files may cache this many bytes of extents together.
    pub fn new(extent_bytes: usize) -> Self {
        Self { extent_budget: ExtentBudget::new(extent_bytes), ..Self::default() }
    }

    fn last_found(&self, ino: InodeId) -> Option<Arc<File>> {
        let last = LAST_FOUND.try_with(|last| match &*last.borrow() {
            Some((table, found, file)) if (*table, *found) == (self.id.0, ino) => file.upgrade(),
            _ => None,
        });
        last.ok()?.filter(|file| !file.is_forgotten())
    }

    fn found(&self, file: &Arc<File>) -> Arc<File> {
        // A thread that is ending remembers nothing.
        let _ = LAST_FOUND.try_with(|last| last.replace(Some((self.id.0, file.ino, Arc::downgrade(file)))));
        file.clone()
    }

    /// Returns an inode's file state, creating it if needed.
    pub fn get(&self, ino: InodeId) -> Arc<File> {
        self.last_found(ino)
            .unwrap_or_else(|| self.found(self.by_ino.lock(ino).entry(ino).or_insert_with(|| File::new(ino, 0))))
    }

    /// Counts an open. The file's state then stays in the table until that ends.
    pub fn open(&self, ino: InodeId) {
        loop {
            let file = match self.by_ino.lock(ino).entry(ino) {
                Entry::Occupied(known) => self.found(known.get()),
                Entry::Vacant(place) => return drop(self.found(place.insert(File::new(ino, 1)))),
            };
            let mut state = file.lock();
            if !file.is_forgotten() {
                state.opens += 1;
                return;
            }
        }
    }

    /// [`Self::open`] if the file's lease allows it. Returns whether it does.
    pub fn open_if(&self, ino: InodeId, allows: impl Fn(&mut LeaseCopy) -> bool) -> bool {
        if let Some(file) = self.find(ino) {
            let mut state = file.lock();
            if !file.is_forgotten() {
                let is_allowed = allows(&mut state.lease);
                state.opens += u32::from(is_allowed);
                return is_allowed;
            }
        }
        allows(&mut LeaseCopy::default()).then(|| self.open(ino)).is_some()
    }

    /// Returns an inode's file state, if it exists.
    pub fn find(&self, ino: InodeId) -> Option<Arc<File>> {
        self.last_found(ino).or_else(|| self.by_ino.of(ino).if_used(|files| files.get(&ino).map(|it| self.found(it))))
    }

    /// Drops a file's state if it is not open, not dirty and has no unreported error.
    pub fn forget(&self, ino: InodeId) {
        loop {
            let mut files = self.by_ino.lock(ino);
            let Some(file) = files.get(&ino).cloned() else { return };
            if let Some(state) = file.try_lock() {
                if state.opens == 0 && state.is_settled() {
                    file.is_forgotten.store(true, Ordering::SeqCst);
                    files.remove(&ino);
                }
                return;
            }
            // The file's holder may be waiting for a cache, whose holder searches this table.
            drop(files);
            drop(file.lock());
        }
    }

    /// Discards dirty data after an application's lock was lost, because other clients may have read and written under
    /// their own locks since.
    pub fn lose_lock(&self, ino: InodeId) {
        let Some(file) = self.find(ino) else { return };
        let mut state = file.lock();
        file.lost.fetch_add(1, Ordering::AcqRel);
        if state.is_clean() {
            return;
        }
        tracing::error!(%ino, bytes = state.dirty.bytes(), "lost a lease with unflushed data");
        self.sub_dirty(state.dirty.bytes());
        self.losses.report_data(ino, &mut state, ClientError::LeaseLost { ino });
        state.drop_dirty();
        state.journaled.truncate(0);
    }

    /// Has a file's dirty data [replayed](crate::replay), because other clients may write from `since_ms` on.
    pub fn replay_dirty(&self, ino: InodeId, since_ms: i64) {
        let Some(file) = self.find(ino) else { return };
        let mut state = file.lock();
        let since_ms = state.replays_since_ms().unwrap_or(since_ms);
        state.unleased_since_ms = Some(since_ms);
        state.journaled.note_replay(ino, since_ms);
    }

    /// Discards the dirty data and any write-back error of a removed file.
    pub fn drop_dirty(&self, ino: InodeId) {
        if let Some(file) = self.find(ino) {
            let mut state = file.lock();
            self.sub_dirty(state.dirty.bytes());
            state.drop_dirty();
            state.journaled.truncate(0);
            state.error = None;
        }
    }

    /// Records that a write-back after `close` failed. For a while, `close` then waits for its flush and reports the
    /// result.
    pub fn note_failure_behind(&self) {
        *self.failed_behind.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    /// Whether a write-back after `close` failed within the given time.
    pub fn has_failed_behind(&self, within: Duration) -> bool {
        let failed = *self.failed_behind.lock().unwrap_or_else(PoisonError::into_inner);
        failed.is_some_and(|at| at.elapsed() < within)
    }

    /// All files in the table.
    pub fn all(&self) -> Vec<Arc<File>> {
        let mut all = Vec::new();
        for table in self.by_ino.parts() {
            all.extend(table.lock().values().cloned());
        }
        all
    }

    /// Dirty bytes of all files, including those being flushed.
    pub fn dirty_bytes(&self) -> u64 {
        self.dirty_bytes.load(Ordering::Relaxed)
    }

    /// Adds to the dirty byte count.
    pub fn add_dirty(&self, bytes: u64) {
        self.dirty_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Subtracts from the dirty byte count.
    pub fn sub_dirty(&self, bytes: u64) {
        self.dirty_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
#[path = "file_tests.rs"]
mod tests;
