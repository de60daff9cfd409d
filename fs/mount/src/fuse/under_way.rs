//! Work on ranges of files that others have to wait for.

use std::collections::hash_map::Entry;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use forebay_types::InodeId;
use rustc_hash::FxHashMap;
use tokio::sync::Semaphore;

struct Work {
    ino: InodeId,
    bytes: Range<u64>,
    /// Closed when it is over.
    over: Semaphore,
}

type ByFile = FxHashMap<InodeId, Vec<Arc<Work>>>;

/// See the module. There may be some on thousands of files, whose leases are given back, and every request asks for that on its own.
#[derive(Clone, Default)]
pub(super) struct UnderWay(Arc<Mutex<ByFile>>);

/// Work that is over when this is dropped.
pub(super) struct Begun(UnderWay, Arc<Work>);

impl UnderWay {
    fn lock(&self) -> MutexGuard<'_, ByFile> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn begin(&self, ino: InodeId, bytes: Range<u64>) -> Begun {
        let work = Arc::new(Work { ino, bytes, over: Semaphore::new(0) });
        self.lock().entry(ino).or_default().push(work.clone());
        Begun(self.clone(), work)
    }

    /// Whether there is any on a file.
    pub fn has(&self, ino: InodeId) -> bool {
        self.lock().contains_key(&ino)
    }

    /// Ends when the work on any of these bytes is over that has begun by now.
    pub async fn until_over(&self, ino: InodeId, bytes: Range<u64>) {
        let meets = |work: &&Arc<Work>| work.bytes.start < bytes.end && bytes.start < work.bytes.end;
        let begun: Vec<Arc<Work>> = self.lock().get(&ino).into_iter().flatten().filter(meets).cloned().collect();
        for work in begun {
            // There are no permits: it fails, when it is closed.
            let _ = work.over.acquire().await;
        }
    }
}

impl Drop for Begun {
    fn drop(&mut self) {
        if let Entry::Occupied(mut of_file) = self.0.lock().entry(self.1.ino) {
            of_file.get_mut().retain(|work| !Arc::ptr_eq(work, &self.1));
            if of_file.get().is_empty() {
                of_file.remove();
            }
        }
        self.1.over.close();
    }
}

#[cfg(test)]
#[path = "under_way_tests.rs"]
mod tests;
