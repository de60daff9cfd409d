//! What the client keeps of a file: dirty bytes, known extents, opens.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use forebay_cache::WriteBuffer;
use forebay_types::{Attr, ByteRange, InodeId, Timestamp, limits};
use rustc_hash::FxHashMap;
use tokio::time::Instant;

use crate::ClientError;
use crate::windows::Windows;
use crate::write::{Followers, Prewritten};

/// The table of files is split by inode into so many maps, each with its own lock.
const TABLE_SHARDS: usize = 32;

/// Changing part of a file's state.
#[derive(Default)]
pub(crate) struct FileState {
    /// Written, not on its way yet.
    pub dirty: WriteBuffer,
    /// On its way to drives: still read from here.
    pub flushing: Option<Arc<WriteBuffer>>,
    /// Stripes that hold data of `dirty` and that the next flush may commit.
    pub prewritten: Option<Prewritten>,
    /// Memory of the data in `dirty` that is being prewritten or has been.
    pub prewritten_bytes: u64,
    /// The application has overwritten prewritten data, so prewriting does not pay for this file.
    pub overwrites: bool,
    /// When the oldest byte of `dirty` was written.
    pub dirty_since: Option<Instant>,
    /// What the shard is to be told about the bytes of `dirty`.
    pub touch: Touch,
    /// The same for the bytes on their way.
    pub flushing_touch: Touch,
    /// When this node last read the file.
    pub read_at: Option<Timestamp>,
    /// The last of these times that the shard has been told.
    pub read_told: Option<Timestamp>,
    /// A write-back that failed and that nobody has been told of yet.
    pub error: Option<ClientError>,
    /// Extents known.
    pub known: Windows,
    /// Truncations that were sent to the shard, and how many of them `dirty` is known to have followed.
    pub cuts_begun: u64,
    pub cuts_over: u64,
    /// Opens of this process.
    pub opens: u32,
}

/// What writing changes beside content.
#[derive(Clone, Copy, Default)]
pub(crate) struct Touch {
    /// When the last byte was written.
    pub at: Option<Timestamp>,
    /// Whether somebody without privilege wrote: set-id bits go.
    pub drop_privileges: bool,
}

impl Touch {
    /// Both.
    pub fn and(self, other: Self) -> Self {
        let drop_privileges = self.drop_privileges || other.drop_privileges;
        Self { at: self.at.max(other.at), drop_privileges }
    }
}

/// This node's time of day.
#[must_use]
pub fn wall_clock() -> Timestamp {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    Timestamp { secs: since.as_secs() as i64, nanos: since.subsec_nanos() }
}

/// A file that is open here or has dirty bytes.
pub(crate) struct File {
    pub ino: InodeId,
    state: Mutex<FileState>,
    /// Held while dirty bytes go out, or the size is changed: one at a time.
    pub flush_lock: Arc<tokio::sync::Mutex<()>>,
    /// Tells a running write-back that there is more to prewrite.
    pub dirtied: tokio::sync::Notify,
    lost: AtomicU64,
    locks_lost: AtomicU64,
    /// Held while a cold range is recalled: one at a time.
    pub recall_lock: tokio::sync::Mutex<()>,
}

impl File {
    /// Times that an exclusive lease of it was lost.
    pub fn times_lost(&self) -> u64 {
        self.lost.load(Ordering::Acquire)
    }

    /// Times that a lock of a program was lost on it.
    pub fn times_lock_lost(&self) -> u64 {
        self.locks_lost.load(Ordering::Acquire)
    }

    /// Refuses to write what was begun when locks had been lost so often, where another has been since.
    pub fn check_locks(&self, times_lost: u64) -> Result<(), ClientError> {
        if self.times_lock_lost() == times_lost { Ok(()) } else { Err(ClientError::LeaseLost { ino: self.ino }) }
    }

    pub fn lock(&self) -> MutexGuard<'_, FileState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl FileState {
    /// The file's size as this node sees it.
    pub fn local_size(&self, size: u64) -> u64 {
        let flushing = self.flushing.as_ref().map_or(0, |buffer| buffer.end());
        size.max(self.dirty.end()).max(flushing)
    }

    /// Bytes of a range that the file's map may not name yet. Whoever asks for the map takes them first: when it is here, they may have
    /// arrived, and be in none of the buffers any more, though it was told before they had.
    pub fn unstored(&self, range: ByteRange) -> WriteBuffer {
        let mut all = self.flushing.as_ref().map(|buffer| buffer.part(range)).unwrap_or_default();
        for (at, piece) in self.dirty.part(range).pieces() {
            all.write(at, piece.clone());
        }
        all
    }

    /// Attributes as this node sees them: with what it has written and read and not told the shard yet.
    pub fn overlay(&self, attr: &mut Attr) {
        attr.size = self.local_size(attr.size);
        // There are programs that take a file without blocks for one without bytes.
        let unstored = self.dirty.bytes() + self.flushing.as_ref().map_or(0, |buffer| buffer.bytes());
        attr.allocated_bytes = attr.allocated_bytes.max((attr.allocated_bytes + unstored).min(attr.size));
        let touch = self.touch.and(self.flushing_touch);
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

    /// One open less.
    pub fn closed(&mut self) {
        self.opens = self.opens.saturating_sub(1);
    }

    /// When the file was read, where its shard is to be told; only once. `known`: its attributes, where they are.
    pub fn access_to_tell(&mut self, known: Option<&Attr>) -> Option<Timestamp> {
        let counts = |at: &Timestamp| known.is_none_or(|attr| attr.access_counts(*at));
        let tell = self.read_at.filter(|at| counts(at) && self.read_told < Some(*at));
        // Kept beside, for attributes that are asked for before the shard has it.
        self.read_told = self.read_told.max(tell);
        tell
    }

    /// The shard has cut the file off; how many dirty bytes go with that.
    pub fn cut(&mut self, size: u64) -> u64 {
        let before = self.dirty.bytes();
        self.dirty.truncate(size);
        if self.dirty.is_empty() {
            self.drop_dirty();
        }
        self.known.clear();
        self.cuts_over = self.cuts_begun;
        before - self.dirty.bytes()
    }

    /// Memory of the dirty data that has not been sent to drives.
    pub fn unsent_bytes(&self) -> u64 {
        self.dirty.memory_bytes().saturating_sub(self.prewritten_bytes)
    }

    /// Takes the prewritten stripes out; dropping them gives them up.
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

    /// Whether its shard knows all of what has been done with it here.
    pub fn is_told(&self) -> bool {
        self.is_clean() && self.read_at <= self.read_told
    }

    /// Whether there are no bytes that a shard does not know yet.
    pub fn is_clean(&self) -> bool {
        self.dirty.is_empty() && self.flushing.is_none()
    }
}

/// Files by inode, and the dirty bytes of all of them.
#[derive(Default)]
pub(crate) struct Files {
    by_ino: [Mutex<FxHashMap<InodeId, Arc<File>>>; TABLE_SHARDS],
    dirty_bytes: AtomicU64,
    /// When bytes of a file that was closed already could not be written back.
    failed_behind: Mutex<Option<Instant>>,
    /// Those that were closed and are written back behind their writers.
    pub followers: Followers,
}

impl Files {
    /// The file of an inode, remembered from now on.
    pub fn get(&self, ino: InodeId) -> Arc<File> {
        let new = || {
            Arc::new(File {
                ino,
                state: Mutex::default(),
                flush_lock: Arc::default(),
                dirtied: tokio::sync::Notify::new(),
                lost: AtomicU64::new(0),
                locks_lost: AtomicU64::new(0),
                recall_lock: tokio::sync::Mutex::default(),
            })
        };
        self.table(ino).entry(ino).or_insert_with(new).clone()
    }

    /// The file of an inode, where it is remembered.
    pub fn find(&self, ino: InodeId) -> Option<Arc<File>> {
        self.table(ino).get(&ino).cloned()
    }

    /// Forgets a file that is neither open nor dirty.
    pub fn forget(&self, ino: InodeId) {
        let mut files = self.table(ino);
        let Some(file) = files.get(&ino) else { return };
        let state = file.lock();
        let idle = state.opens == 0 && state.is_clean() && state.error.is_none();
        drop(state);
        if idle {
            files.remove(&ino);
        }
    }

    /// An exclusive lease is lost: others may have written meanwhile, so what was written behind must not follow.
    pub fn lose(&self, ino: InodeId) {
        let Some(file) = self.find(ino) else { return };
        let mut state = file.lock();
        file.lost.fetch_add(1, Ordering::AcqRel);
        if state.is_clean() {
            return;
        }
        tracing::error!(%ino, bytes = state.dirty.bytes(), "a lease was lost with bytes that were not written back");
        self.sub_dirty(state.dirty.bytes());
        state.drop_dirty();
        state.error = Some(ClientError::LeaseLost { ino });
    }

    /// A program's lock is lost: others may have read and written under theirs meanwhile, so what was written here and not
    /// made durable must not follow.
    pub fn lose_lock(&self, ino: InodeId) {
        if let Some(file) = self.find(ino) {
            file.locks_lost.fetch_add(1, Ordering::AcqRel);
        }
        self.lose(ino);
    }

    /// The file is gone: nobody wants its bytes, nor to hear why they were not written before.
    pub fn drop_dirty(&self, ino: InodeId) {
        if let Some(file) = self.find(ino) {
            let mut state = file.lock();
            self.sub_dirty(state.dirty.bytes());
            state.drop_dirty();
            state.error = None;
        }
    }

    /// Bytes of a file that was closed already cannot be written back: for a while those who close others are told how that ends.
    pub fn note_failure_behind(&self) {
        *self.failed_behind.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    /// Whether that happened within this time.
    pub fn has_failed_behind(&self, within: Duration) -> bool {
        let failed = *self.failed_behind.lock().unwrap_or_else(PoisonError::into_inner);
        failed.is_some_and(|at| at.elapsed() < within)
    }

    /// Every file remembered.
    pub fn all(&self) -> Vec<Arc<File>> {
        let mut all = Vec::new();
        for table in &self.by_ino {
            all.extend(table.lock().unwrap_or_else(PoisonError::into_inner).values().cloned());
        }
        all
    }

    /// Dirty bytes of all files, those on their way included.
    pub fn dirty_bytes(&self) -> u64 {
        self.dirty_bytes.load(Ordering::Relaxed)
    }

    /// Dirty bytes have become more.
    pub fn add_dirty(&self, bytes: u64) {
        self.dirty_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Dirty bytes have become fewer.
    pub fn sub_dirty(&self, bytes: u64) {
        self.dirty_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    fn table(&self, ino: InodeId) -> MutexGuard<'_, FxHashMap<InodeId, Arc<File>>> {
        // The low bits name the metadata shard, which all files of a directory share.
        let number = ino.0 ^ (ino.0 >> limits::SHARD_BITS);
        self.by_ino[number as usize % TABLE_SHARDS].lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
#[path = "file_tests.rs"]
mod tests;
