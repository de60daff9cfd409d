//! File locks: translates FUSE lock requests into client calls.
//!
//! A process's `fcntl` locks are released when it closes any descriptor of the file, which the kernel reports by FLUSH
//! with the lock owner. Open file description locks and `flock` locks are released with the last descriptor of the open
//! file, which it reports by RELEASE with the handle. Before both, the kernel writes back the file's mapped pages by itself.

use forebay_fuse::Context;
use forebay_fuse::abi::{self, Handle, HeldLock, LockOwner, LockRange, LockRequest};
use forebay_types::{Errno, FileLock, InodeId, LockKind, LockMode};

use crate::fuse::{Ops, Outcome};

impl Ops {
    /// Returns a lock that conflicts with `request`, if any.
    pub(super) async fn conflicting_lock(&self, ino: InodeId, request: &LockRequest) -> Outcome<Option<HeldLock>> {
        let Some(mode) = request.mode else { return Ok(None) };
        Ok(self.fs.conflicting_lock(ino, self.file_lock(request, mode)).await?.map(held))
    }

    /// Acquires or releases a lock. With `wait`, blocks until it is granted or the request is interrupted. An
    /// interrupted caller gets `EINTR` only once it is known which lock it holds.
    pub(super) async fn set_lock(&self, at: &Context, ino: InodeId, request: &LockRequest, wait: bool) -> Outcome<()> {
        // A shared lock may replace an exclusive one.
        if request.mode != Some(abi::LockMode::Exclusive) && self.fs.has_locks(ino) {
            Box::pin(self.mapped.write_back(ino, at.caller().pid)).await;
        }
        match request.mode {
            Some(mode) => {
                let (until_known, known) = tokio::sync::oneshot::channel::<()>();
                at.before_interruption(async move { drop(known.await) });
                self.fs.lock_until_known(ino, self.file_lock(request, mode), wait, until_known).await
            }
            None => self.fs.unlock(ino, self.file_lock(request, abi::LockMode::Shared).span()).await,
        }
    }

    /// Releases a process's `fcntl` locks when it closes a descriptor of the file.
    pub(super) async fn unlock_process(&self, ino: InodeId, owner: LockOwner) -> Outcome<()> {
        self.fs.unlock_all(ino, LockKind::Posix, owner.0).await
    }

    /// Releases an open file's locks when its last descriptor is closed.
    pub(super) async fn unlock_handle(&self, ino: InodeId, handle: Handle, flock: Option<LockOwner>) -> Outcome<()> {
        self.fs.close_locks(ino, handle.0, flock.map(|owner| owner.0)).await
    }

    /// Fails a read of an open file that has lost its lock to another session, because the application assumes that it
    /// still holds it.
    pub(super) fn check_lock(&self, ino: InodeId, handle: Handle) -> Outcome<()> {
        if self.fs.has_lost_lock(ino, handle.0) { Err(Errno::Io.into()) } else { Ok(()) }
    }

    fn file_lock(&self, request: &LockRequest, mode: abi::LockMode) -> FileLock {
        let kind = match request.kind {
            abi::LockKind::Posix => LockKind::Posix,
            abi::LockKind::Flock => LockKind::Flock,
        };
        let mode = match mode {
            abi::LockMode::Shared => LockMode::Shared,
            abi::LockMode::Exclusive => LockMode::Exclusive,
        };
        let (session, owner, handle, pid) = (self.fs.session(), request.owner.0, request.handle.0, request.pid);
        let LockRange { first, last } = request.range;
        FileLock { session, kind, owner, handle, first, last, mode, pid }
    }
}

fn held(lock: FileLock) -> HeldLock {
    let mode = match lock.mode {
        LockMode::Shared => abi::LockMode::Shared,
        LockMode::Exclusive => abi::LockMode::Exclusive,
    };
    HeldLock { range: LockRange { first: lock.first, last: lock.last }, mode, pid: lock.pid }
}
