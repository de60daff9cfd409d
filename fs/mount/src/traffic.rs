//! Counts the bytes that applications read and write, by the path they take into the daemon.

use std::collections::HashMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use crate::Accounting;

/// How long a failed `close` waits to learn its job. The process may hold a lock that the lookup needs.
const JOB_LOOKUP: Duration = Duration::from_secs(1);

/// The first error with which a job's `close` has failed.
pub(crate) type CloseError = OnceLock<String>;

/// Bytes read and written since the mount began. Reads that the kernel's page cache serves never reach the daemon.
#[derive(Debug, Default)]
pub struct Traffic {
    /// Through FUSE requests of the main mount.
    pub fuse_bytes: AtomicU64,
    /// Through FUSE requests of the dataset mount.
    pub dataset_mount_bytes: AtomicU64,
    /// Through shared-memory channels.
    pub channel_bytes: AtomicU64,
    /// The counts by job and user. It stays unset with `accounting=off`.
    pub accounting: OnceLock<Arc<Accounting>>,
    /// The attached jobs, by job and user.
    close_errors: Mutex<HashMap<(u32, u32), Weak<CloseError>>>,
}

impl Traffic {
    fn close_errors(&self) -> MutexGuard<'_, HashMap<(u32, u32), Weak<CloseError>>> {
        self.close_errors.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes the failed closes of a job and its user for as long as the result exists.
    pub(crate) fn watch_closes(&self, job: (u32, u32)) -> Arc<CloseError> {
        let mut all = self.close_errors();
        all.retain(|_, watched| watched.strong_count() > 0);
        let watched = all.get(&job).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(job, Arc::downgrade(&watched));
        watched
    }

    /// Tells a process's job that data was lost. Few programs check the result of `close`.
    pub(crate) async fn note_failed_close(&self, pid: u32, uid: u32, error: String) {
        if !self.close_errors().iter().any(|((_, user), watched)| *user == uid && watched.strong_count() > 0) {
            return;
        }
        let lookup = tokio::task::spawn_blocking(move || crate::accounting::job_of_process(pid));
        if let Ok(Ok(Some(job))) = tokio::time::timeout(JOB_LOOKUP, lookup).await
            && let Some(watched) = self.close_errors().get(&(job, uid)).and_then(Weak::upgrade)
        {
            watched.get_or_init(|| error);
        }
    }
}
