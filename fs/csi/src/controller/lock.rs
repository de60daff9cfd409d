//! Keeps two controllers from working on one volume. Kubernetes may start a new one while the old one still runs.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use forebay_client::ClientError;
use forebay_types::{Cred, Errno, FileLock, LockKind, LockMode};

use super::Controller;
use crate::id::VOLUMES;
use crate::status::{Result, status};

impl Controller {
    /// Runs `work` under a byte lock on the directory of the volumes, which no mount takes.
    pub(super) async fn locked<T>(&self, name: &str, work: impl Future<Output = Result<T>>) -> Result<T> {
        static LAST_OWNER: AtomicU64 = AtomicU64::new(0);
        let volumes = self.fs.make_dir(&Cred::ROOT, self.fs.root(), VOLUMES.as_bytes(), 0o755).await?.ino;
        let byte = name.bytes().fold(0, |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)) >> 2;
        let (session, owner, pid) = (self.fs.session(), LAST_OWNER.fetch_add(1, Relaxed) + 1, std::process::id());
        let (kind, mode) = (LockKind::Posix, LockMode::Exclusive);
        let lock = FileLock { session, kind, owner, handle: owner, first: byte, last: byte, mode, pid };
        match self.fs.lock(volumes, lock, false).await {
            Err(ClientError::Posix(Errno::Again)) => {
                return Err(status!(Aborted, "another controller is working on it; this call can be repeated"));
            }
            taken => taken?,
        };
        let result = work.await;
        // The client completes a release that fails at first.
        let _ = self.fs.unlock(volumes, lock.span()).await;
        result
    }
}
