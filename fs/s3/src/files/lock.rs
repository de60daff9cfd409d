//! Locks among gateways. They are byte locks on a directory, which no mount takes.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use forebay_types::{FileLock, InodeId, LockKind, LockMode};

use crate::error::{Result, refusal};
use crate::mounts::Mount;

/// Longer than the lease of a gateway that has died with a lock.
const WAIT: Duration = Duration::from_secs(45);

/// A held lock. Dropping it releases it.
pub struct Lock {
    fs: Mount,
    dir: InodeId,
    lock: FileLock,
}

impl Lock {
    /// Locks a name of a directory. The empty name stands for the directory.
    pub async fn take(fs: &Mount, dir: InodeId, name: &str, mode: LockMode) -> Result<Self> {
        static LAST_OWNER: AtomicU64 = AtomicU64::new(0);
        let hash = blake3::hash(name.as_bytes());
        let byte = hash.as_bytes()[..7].iter().fold(0, |number: u64, byte| number << 8 | u64::from(*byte));
        let (session, owner, pid) = (fs.session(), LAST_OWNER.fetch_add(1, Relaxed) + 1, std::process::id());
        let lock =
            FileLock { session, kind: LockKind::Posix, owner, handle: owner, first: byte, last: byte, mode, pid };
        let taken = tokio::time::timeout(WAIT, fs.lock(dir, lock, true)).await;
        taken.map_err(|_| refusal!(SlowDown, "another request is changing this key or upload: try again"))??;
        Ok(Self { fs: fs.clone(), dir, lock })
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        let (fs, dir, span) = (self.fs.clone(), self.dir, self.lock.span());
        // The client completes a release that fails at first.
        tokio::spawn(async move { drop(fs.unlock(dir, span).await) });
    }
}
