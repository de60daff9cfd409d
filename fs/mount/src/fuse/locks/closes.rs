//! Finds out whether a file with locks was closed for the last time.
//!
//! FLUSH does not say so, and the kernel queues RELEASE without waiting for it. When another request needs to know, the
//! mount closes a directory of its own. That close queues behind every RELEASE whose `close` has returned.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use forebay_cache::SparseMutex;
use forebay_fuse::session::{Control, Probe};
use forebay_types::InodeId;
use tokio::sync::Notify;

use crate::fuse::inflight_ranges::{InflightGuard, InflightRanges};
use crate::fuse::kernel::pages::Pages;

/// Longer than a shard waits for the answer.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The time that a RELEASE gets to arrive if the mount cannot open its own root.
const BLIND_WAIT: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct Closes {
    /// The handles that had locks after a FLUSH, each with the thread that opened it, if that is known.
    flushed: SparseMutex<BTreeMap<(InodeId, u64), Option<u32>>>,
    releasing: InflightRanges,
    /// The reads of [frozen](super::frozen) files.
    pub frozen_reads: InflightRanges,
    pub session: OnceLock<(Arc<Probe>, Control)>,
    /// The session of the dataset mount, whose requests have their own queue.
    pub datasets: OnceLock<(Arc<Probe>, Control)>,
    /// Signals the end of a visit to the root.
    pub visited: Notify,
    one_visit: tokio::sync::Mutex<()>,
}

impl Closes {
    pub fn note_flush(&self, ino: InodeId, handle: u64, opener: Option<u32>) {
        self.flushed.lock().insert((ino, handle), opener);
    }

    pub fn opener(&self, ino: InodeId, handle: u64) -> Option<u32> {
        self.flushed.lock().get(&(ino, handle)).copied().flatten()
    }

    /// Call it for each RELEASE, before any wait. Returns a guard to keep until [`Self::released`], if the handle has
    /// locks or had them at a FLUSH.
    pub fn begin_release(&self, ino: InodeId, handle: u64, has_locks: bool) -> Option<InflightGuard> {
        (has_locks || self.flushed.if_used(|all| all.contains_key(&(ino, handle))))
            .then(|| self.releasing.begin(ino, 0..1))
    }

    pub fn released(&self, ino: InodeId, handle: u64) {
        self.flushed.lock().remove(&(ino, handle));
    }

    /// Waits until the files whose last `close` has returned have no locks.
    pub async fn finish(&self, pages: &Pages) {
        let (files, handles): (Vec<InodeId>, Vec<u64>) = self.flushed.lock().keys().copied().unzip();
        if files.is_empty() {
            return;
        }
        let has_frozen = handles.into_iter().any(|handle| super::frozen::opener(handle).is_some());
        self.until_released(pages, &files, has_frozen).await;
    }

    /// Waits until the RELEASE of each `close` of these files that has returned has begun, and has released its locks.
    pub async fn until_released(&self, pages: &Pages, files: &[InodeId], has_frozen: bool) {
        let sessions = [self.session.get(), self.datasets.get().filter(|_| has_frozen)];
        let finished = async {
            for session in sessions {
                self.catch_up(session).await;
            }
            // The kernel holds a RELEASE back until the file's read-ahead has been answered.
            for ino in files {
                pages.until_answered(*ino).await;
                self.frozen_reads.until_done(*ino, 0..1).await;
            }
            for session in sessions {
                self.catch_up(session).await;
            }
            for ino in files {
                self.releasing.until_done(*ino, 0..1).await;
            }
        };
        let _ = tokio::time::timeout(TIMEOUT, finished).await;
    }

    /// Waits until the requests that the kernel has queued by now have started.
    async fn catch_up(&self, session: Option<&(Arc<Probe>, Control)>) {
        let Some((probe, control)) = session else { return };
        let one_visit = self.one_visit.lock().await;
        let visited = self.visited.notified();
        let is_queued = probe.visit_root().await.is_ok();
        if is_queued {
            visited.await;
        }
        drop(one_visit);
        if !is_queued {
            tokio::time::sleep(BLIND_WAIT).await;
        }
        control.until_started().await;
    }
}
