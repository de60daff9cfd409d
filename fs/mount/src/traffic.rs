//! Counts the bytes that applications read and write, by the path they take into the daemon.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::{Duration, Instant};

use forebay_fuse::abi::{NodeId, Opcode, Reply};
use forebay_fuse::{Context, Errno};
use rustc_hash::FxHashMap;

use crate::Accounting;
use crate::accounting::{DataPath, Work};

/// How long a failed `close` waits to learn its job. The process may hold a lock that the lookup needs.
const JOB_LOOKUP: Duration = Duration::from_secs(1);
/// How long the kernel may take to send the reads that fill its page cache.
const FILL_TIME: Duration = Duration::from_secs(5);
/// Fills that never came are dropped when this many files have some.
const FILLED_FILES: usize = 4096;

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
    /// For each file, the bytes that the kernel is expected to read for no application, and until when.
    fills: Mutex<FxHashMap<(DataPath, u64), (u64, Instant)>>,
    /// The attached jobs, by job and user.
    close_errors: Mutex<HashMap<(u32, u32), Weak<CloseError>>>,
}

impl Traffic {
    fn fills(&self) -> MutexGuard<'_, FxHashMap<(DataPath, u64), (u64, Instant)>> {
        self.fills.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that the kernel is about to read bytes of a file only to cache them, so that they do not count.
    pub(crate) fn expect_fill(&self, path: DataPath, node: NodeId, bytes: u64) {
        let (mut fills, now) = (self.fills(), Instant::now());
        if fills.len() >= FILLED_FILES {
            fills.clear();
        }
        let earlier = fills.get(&(path, node.0)).filter(|(_, until)| now < *until).map_or(0, |(bytes, _)| *bytes);
        fills.insert((path, node.0), (earlier + bytes, now + FILL_TIME));
    }

    /// Whether a read of `bytes` is an expected fill. The kernel rounds those out to pages.
    fn is_fill(&self, path: DataPath, node: NodeId, bytes: u64) -> bool {
        let mut fills = self.fills();
        let Some((left, until)) = fills.remove(&(path, node.0)) else { return false };
        let is_expected = Instant::now() < until;
        if is_expected && left > bytes {
            fills.insert((path, node.0), (left - bytes, until));
        }
        is_expected && left >= bytes / 2
    }

    /// Counts a FUSE request whose reply has not been sent yet, so that its caller still exists.
    pub(crate) fn count_request(&self, path: DataPath, at: &Context, answer: &Result<Reply, Errno>) {
        let (work, bytes) = match (at.opcode(), answer) {
            // The kernel sends these without a caller.
            (Opcode::Release | Opcode::ReleaseDir, _) => return,
            (_, Ok(Reply::Pieces(pieces))) => match pieces.iter().map(|piece| piece.len() as u64).sum() {
                bytes if self.is_fill(path, at.node(), bytes) => return,
                bytes => (Work::Read(bytes), bytes),
            },
            (_, Ok(Reply::Written(bytes))) => (Work::Write((*bytes).into()), (*bytes).into()),
            (_, Ok(Reply::Copied(bytes))) => (Work::Write(*bytes), 0),
            _ => (Work::Metadata, 0),
        };
        crate::io_limit::LIMITS.charge((at.caller().pid, at.caller().uid), bytes);
        if bytes > 0 {
            let total = if path == DataPath::DatasetMount { &self.dataset_mount_bytes } else { &self.fuse_bytes };
            total.fetch_add(bytes, Relaxed);
        }
        if let Some(accounting) = self.accounting.get() {
            accounting.count((at.caller().pid, at.caller().uid), path, work, at.service_time());
        }
    }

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
