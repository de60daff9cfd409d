//! Flushes the whole mount: for `sync` and `syncfs`, and for an unmount, which must end also while no host answers.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use forebay_client::{ClientError, Filesystem};
use forebay_fuse::abi::Caller;
use forebay_types::Errno;
use tokio::time::{sleep, timeout};

use crate::fuse::Outcome;
use crate::fuse::kernel::lock;

/// The steps of one `umount` follow each other within this time.
const STEP_TIME: Duration = Duration::from_secs(5);
/// A caller shows its system call only once it sleeps, which is just after it has sent its request.
const LOOKS_AT_CALL: u32 = 20;

fn name_of(caller: Caller) -> Option<Vec<u8>> {
    (caller.uid == 0).then(|| std::fs::read(format!("/proc/{}/comm", caller.pid)).ok())?
}

/// Whether the caller is umount(8). It normally learns the filesystem's type from `statfs`, which says only `fuse`, and
/// so does not find the helper. If `statfs` fails, it reads the mount table instead.
pub(super) fn is_umount(caller: Caller) -> bool {
    name_of(caller).is_some_and(|name| name == b"umount\n")
}

/// Answers SYNCFS. A loss is reported once, so `sync`, which returns no error, leaves it to a call that does.
pub(super) async fn sync(fs: &Filesystem, caller: Caller) -> Outcome<()> {
    for _ in 0..LOOKS_AT_CALL {
        let call = std::fs::read_to_string(format!("/proc/{}/syscall", caller.pid)).unwrap_or_default();
        match call.split_whitespace().next() {
            Some("running") => sleep(Duration::from_millis(1)).await,
            Some(number) if number.parse() == Ok(nix::libc::SYS_sync) => return fs.sync_within_limits().await,
            _ => break,
        }
    }
    fs.sync_for_others().await
}

/// Bounds the waits of an unmount by `timeo`, on a hard mount too.
pub(super) struct Unmount {
    timeout: Duration,
    timed_out_at: Mutex<Option<Instant>>,
}

impl Unmount {
    pub fn new(timeout: Duration) -> Self {
        Self { timeout, timed_out_at: Mutex::default() }
    }

    /// Gets the attributes of the root, which umount(8) and its helper ask for first.
    pub async fn look<T>(
        &self,
        caller: Caller,
        mut attributes: impl Future<Output = Outcome<T>> + Unpin,
    ) -> Outcome<T> {
        match timeout(self.timeout, &mut attributes).await {
            Ok(found) => self.note(found),
            Err(_) if name_of(caller).is_some_and(|name| name.starts_with(b"umount")) => {
                self.note(Err(self.timed_out("no host answers".into())))
            }
            Err(_) => attributes.await,
        }
    }

    /// Makes everything durable that has been written so far.
    pub async fn flush(&self, fs: &Filesystem) -> Outcome<()> {
        let flushed = Box::pin(timeout(self.timeout, fs.sync_for_others())).await;
        self.note(
            flushed.unwrap_or_else(|_| Err(self.timed_out(format!("{} bytes are still dirty", fs.dirty_bytes())))),
        )
    }

    /// Answers DESTROY, for which the caller waits and cannot be killed. It does not wait again if an earlier step has timed
    /// out: the daemon goes on flushing afterwards.
    pub async fn flush_last(&self, fs: &Filesystem) -> Outcome<()> {
        let has_timed_out = lock(&self.timed_out_at).is_some_and(|at| at.elapsed() < STEP_TIME);
        if !has_timed_out {
            // The kernel passes no error on, so the daemon's last flush reports them.
            let _ = Box::pin(timeout(self.timeout, fs.sync_within_limits())).await;
        }
        Ok(())
    }

    fn timed_out(&self, reason: String) -> ClientError {
        ClientError::TimedOut { timeout_ms: self.timeout.as_millis() as u64, reason }
    }

    fn note<T>(&self, outcome: Outcome<T>) -> Outcome<T> {
        if outcome.as_ref().is_err_and(|error| error.errno() == Errno::TimedOut) {
            *lock(&self.timed_out_at) = Some(Instant::now());
        }
        outcome
    }
}
