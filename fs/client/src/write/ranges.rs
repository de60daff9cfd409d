//! Writing to a file that other nodes write too, under range leases.
//!
//! Any request about such a file except a commit waits until all range leases are released, including this client's.
//! A release needs the flush lock, so a task that holds that lock across such a request must take it with
//! [`Filesystem::lock_whole`].

use std::sync::Arc;

use forebay_cache::WritePatterns;
use forebay_types::{ByteRange, Cred, InodeId};
use forebay_wire::meta::ReadOp;

use crate::ClientError;
use crate::file::{File, FileState};
use crate::filesystem::Filesystem;
use crate::write_back::WriteBack;

/// A file's writes under range leases.
#[derive(Default)]
pub(crate) struct RangeWrites {
    pub patterns: WritePatterns,
    /// The number of writes buffered, and how many of them are known to be flushed.
    buffered: u64,
    flushed: u64,
    /// The number of [`WholeFile`] guards. While there are any, writes do not use range leases.
    suspended: u32,
}

impl RangeWrites {
    pub fn may_be_dirty(&self) -> bool {
        self.flushed < self.buffered
    }
}

/// Keeps writes from using range leases.
struct Suspension<'a>(&'a File);

impl Drop for Suspension<'_> {
    fn drop(&mut self) {
        self.0.lock().ranges.suspended -= 1;
    }
}

/// A file's flush lock, held in such a way that releasing a range lease does not need it.
pub(crate) struct WholeFile<'a> {
    _flush_lock: tokio::sync::MutexGuard<'a, ()>,
    _suspension: Suspension<'a>,
}

impl Filesystem {
    /// Whether this client holds a range lease on these bytes, so that no other node reads or changes them without
    /// revoking it.
    pub fn holds_range(&self, ino: InodeId, range: ByteRange) -> bool {
        let leases = &self.shards.leases;
        leases.lock().holds_range(ino, range, leases.now())
    }

    /// Whether a range lease allows buffering a write. If so, the caller must do that before it unlocks the file.
    pub(super) fn admit_range(&self, ino: InodeId, state: &mut FileState, range: ByteRange) -> bool {
        let may = state.ranges.suspended == 0 && self.holds_range(ino, range);
        state.ranges.buffered += u64::from(may);
        may
    }

    /// Requests a lease that allows buffering a write. The shard may refuse. In any case, other nodes' earlier writes to
    /// these bytes are committed on return.
    pub(super) async fn want_to_write(&self, file: &File, writer: u64, range: ByteRange) -> Result<(), ClientError> {
        let ino = file.ino;
        if !self.cluster().options().leases {
            return self.want_exclusive(ino, false).await;
        }
        let ahead = file.lock().ranges.patterns.ahead(writer);
        self.shards.read(ino.shard(), &Cred::ROOT, ReadOp::WriteLease { ino, range, ahead }).await.map(drop)
    }
}

impl WriteBack {
    /// Commits what was buffered under range leases. Takes the flush lock only if there may be such data.
    pub(crate) async fn flush_ranges(&self, file: &Arc<File>) -> Result<(), ClientError> {
        // With this lock, a caller that found such data has its turn at the flush lock before `lock_whole` goes on.
        let _one_at_a_time = file.range_flush_lock.lock().await;
        let (buffered, flushed) = {
            let state = file.lock();
            (state.ranges.buffered, state.ranges.flushed)
        };
        if flushed < buffered {
            Box::pin(self.flush_file(file)).await?;
            file.lock().ranges.flushed = buffered;
        }
        Ok(())
    }

    /// Takes a file's flush lock for an operation that reads or changes the file on its shard.
    pub(crate) async fn lock_whole<'a>(&self, file: &'a Arc<File>) -> WholeFile<'a> {
        file.lock().ranges.suspended += 1;
        let suspension = Suspension(file);
        // The operation may be a truncation that frees the space for this data, so it goes on.
        let _ = self.flush_ranges(file).await;
        WholeFile { _flush_lock: file.flush_lock.lock().await, _suspension: suspension }
    }
}
