//! Flushes the whole mount for [`crate::umount`].

use std::time::Duration;

use forebay_client::ClientError;
use forebay_fuse::abi::Caller;

use crate::fuse::{Ops, Outcome};

/// Whether the caller is umount(8). It normally learns the filesystem's type from `statfs`, which says only `fuse`, and
/// so does not find the helper. If `statfs` fails, it reads the mount table instead.
pub(super) fn is_umount(caller: Caller) -> bool {
    caller.uid == 0 && std::fs::read(format!("/proc/{}/comm", caller.pid)).is_ok_and(|name| name == b"umount\n")
}

impl Ops {
    /// Makes everything durable that has been written so far, within `timeout`.
    pub(super) async fn flush_mount(&self, timeout: Duration) -> Outcome<()> {
        Box::pin(tokio::time::timeout(timeout, self.fs.sync_for_others())).await.unwrap_or_else(|_| {
            let reason = format!("{} bytes are still dirty", self.fs.dirty_bytes());
            Err(ClientError::TimedOut { timeout_ms: timeout.as_millis() as u64, reason })
        })
    }
}
