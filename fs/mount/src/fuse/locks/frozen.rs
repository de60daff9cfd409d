//! `flock` on the files of snapshots and of the dataset mount.
//!
//! The mount keeps nothing for such an open file, and the kernel sends no FLUSH for it. So the handle itself names the
//! opener, and a file counts as possibly closed from its first lock on. No such file can be opened for writing, so its
//! `fcntl` locks are all shared, and need no shard.

use std::sync::Arc;

use forebay_fuse::Context;
use forebay_fuse::abi::{Handle, LockKind, LockOwner, LockRequest};
use forebay_fuse::session::{Control, Probe};
use forebay_types::InodeId;

use super::VISIT;
use crate::fuse::{Ops, Outcome};

/// Marks the handles of this module. Those of live files are far too small to have it.
const FROZEN_BIT: u64 = 1 << 63;
/// `PID_MAX_LIMIT` is 2^22.
const THREAD_BITS: u32 = 22;
const THREAD_MASK: u64 = (1 << THREAD_BITS) - 1;

/// The thread that opened a handle, if the handle is of this module.
pub(super) fn opener(handle: u64) -> Option<u32> {
    (handle & FROZEN_BIT != 0).then_some((handle & THREAD_MASK) as u32)
}

/// The main mount's locks, for files that it does not open as live ones.
#[derive(Clone)]
pub(crate) struct FrozenLocks(pub(in crate::fuse) Arc<Ops>);

impl FrozenLocks {
    /// The handle that an OPEN returns.
    pub fn file_handle(at: &Context) -> Handle {
        Handle(FROZEN_BIT | (at.unique() << THREAD_BITS) | (u64::from(at.caller().pid) & THREAD_MASK))
    }

    /// Acquires or releases a lock.
    pub async fn set(&self, at: &Context, ino: InodeId, request: &LockRequest, wait: bool) -> Outcome<()> {
        // The files that 0.4.0 has opened all have one handle, so closing one would release the locks of all.
        if request.kind != LockKind::Flock || opener(request.handle.0).is_none() {
            return Ok(());
        }
        self.0.locks.closes.note_flush(ino, request.handle.0, None);
        self.0.set_lock(at, ino, request, wait).await
    }

    /// Call it for each READ, because the kernel holds a RELEASE back until the file's read-ahead has been answered.
    pub fn note_read(&self, at: &Context, ino: InodeId) {
        if self.0.fs.uses_locks() {
            at.hold(self.0.locks.closes.frozen_reads.begin(ino, 0..1));
        }
    }

    /// Handles a RELEASE. Call it before any wait.
    pub async fn release(&self, ino: InodeId, handle: Handle, flock: Option<LockOwner>) -> Outcome<()> {
        if flock.is_none() {
            return Ok(());
        }
        let releasing = self.0.begin_release(ino, handle);
        Box::pin(self.0.unlock_handle((ino, handle), flock, releasing)).await
    }

    /// Has [closes](super::closes) visit the dataset mount too. Only the first call has an effect.
    pub fn attach_datasets(&self, probe: Arc<Probe>, control: Control) {
        let _ = self.0.locks.closes.datasets.set((probe, control));
    }

    /// The handle that an OPENDIR on the dataset mount returns.
    pub fn directory_handle(&self, at: &Context) -> Handle {
        let is_visit = self.0.locks.closes.datasets.get().is_some_and(|(probe, _)| probe.is_visitor(at.caller()));
        if is_visit { VISIT } else { Handle(at.unique()) }
    }

    /// Handles a RELEASEDIR on the dataset mount.
    pub fn release_directory(&self, handle: Handle) {
        if handle == VISIT {
            self.0.locks.end_visit();
        }
    }
}
