//! Keeps an open file that has lost a lock from changing its file.
//!
//! A shard that takes a session's lock also ends its registration, and refuses every request under the old number. The
//! client learns of the loss when it registers again. So one check before each attempt covers every kind of change.

use forebay_types::{Errno, InodeId};
use forebay_wire::meta::MutateOp;

use crate::shard::Shards;
use crate::{ClientError, Filesystem};

tokio::task_local! {
    /// The file and the handle through which the current call changes it.
    static HANDLE: (InodeId, u64);
}

impl Shards {
    /// Fails if the current call changes `ino` through a handle that has lost a lock.
    pub(crate) fn check_handle_of(&self, ino: InodeId) -> Result<(), ClientError> {
        let is_lost = HANDLE.try_with(|(of, handle)| *of == ino && self.locks.is_lost(ino, *handle));
        if is_lost.unwrap_or(false) { Err(Errno::Io.into()) } else { Ok(()) }
    }

    /// [`Self::check_handle_of`] for the inodes of a mutation.
    pub(crate) fn check_handle(&self, op: &MutateOp) -> Result<(), ClientError> {
        HANDLE.try_with(|_| op.inodes().into_iter().try_for_each(|ino| self.check_handle_of(ino))).unwrap_or(Ok(()))
    }
}

impl Filesystem {
    /// Runs a change of a file on behalf of one of its handles. Once that [has lost a lock](Self::has_lost_lock), the
    /// change fails with `EIO`, also if it has begun before.
    pub async fn through_handle<T>(&self, ino: InodeId, handle: u64, change: impl Future<Output = T>) -> T {
        HANDLE.scope((ino, handle), change).await
    }
}
