//! Tracks work in flight on byte ranges of files, so that other requests can wait for it.

use std::collections::hash_map::Entry;
use std::ops::Range;
use std::sync::Arc;

use forebay_cache::{ByInode, SparseMutex};
use forebay_types::InodeId;
use rustc_hash::FxHashMap;
use tokio::sync::Semaphore;

struct Work {
    ino: InodeId,
    bytes: Range<u64>,
    /// Closed when the work completes.
    over: Semaphore,
}

type ByFile = FxHashMap<InodeId, Vec<Arc<Work>>>;

/// Ranges in flight, indexed by file: thousands of files can have some while their leases are released, and every
/// request checks its own file.
#[derive(Clone, Default)]
pub(super) struct InflightRanges(Arc<ByInode<SparseMutex<ByFile>>>);

/// Marks work as in flight until dropped.
pub(super) struct InflightGuard(InflightRanges, Arc<Work>);

impl InflightRanges {
    pub fn begin(&self, ino: InodeId, bytes: Range<u64>) -> InflightGuard {
        let work = Arc::new(Work { ino, bytes, over: Semaphore::new(0) });
        self.0.lock(ino).entry(ino).or_default().push(work.clone());
        InflightGuard(self.clone(), work)
    }

    /// Whether the file has any work in flight.
    pub fn has(&self, ino: InodeId) -> bool {
        self.0.of(ino).if_used(|files| files.contains_key(&ino))
    }

    /// The files that have work in flight.
    pub fn files(&self) -> Vec<InodeId> {
        self.0.parts().flat_map(|part| part.lock().keys().copied().collect::<Vec<_>>()).collect()
    }

    /// Waits for the work already in flight that overlaps `bytes`.
    pub async fn until_done(&self, ino: InodeId, bytes: Range<u64>) {
        let meets = |work: &&Arc<Work>| work.bytes.start < bytes.end && bytes.start < work.bytes.end;
        let begun: Vec<Arc<Work>> =
            self.0.of(ino).if_used(|files| files.get(&ino).into_iter().flatten().filter(meets).cloned().collect());
        for work in begun {
            // The semaphore has no permits, so this returns only when it is closed.
            let _ = work.over.acquire().await;
        }
    }
}

impl Drop for InflightGuard {
    fn drop(&mut self) {
        if let Entry::Occupied(mut of_file) = self.0.0.lock(self.1.ino).entry(self.1.ino) {
            of_file.get_mut().retain(|work| !Arc::ptr_eq(work, &self.1));
            if of_file.get().is_empty() {
                of_file.remove();
            }
        }
        self.1.over.close();
    }
}

#[cfg(test)]
#[path = "inflight_ranges_tests.rs"]
mod tests;
