//! Work on ranges of files that others have to wait for.

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use forebay_types::InodeId;
use tokio::sync::Semaphore;

struct Work {
    ino: InodeId,
    bytes: Range<u64>,
    /// Closed when it is over.
    over: Semaphore,
}

/// See the module. There is about as much of it as there are threads that read or write, and leases that are given back.
#[derive(Clone, Default)]
pub(super) struct UnderWay(Arc<Mutex<Vec<Arc<Work>>>>);

/// Work that is over when this is dropped.
pub(super) struct Begun(UnderWay, Arc<Work>);

impl UnderWay {
    fn lock(&self) -> MutexGuard<'_, Vec<Arc<Work>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn begin(&self, ino: InodeId, bytes: Range<u64>) -> Begun {
        let work = Arc::new(Work { ino, bytes, over: Semaphore::new(0) });
        self.lock().push(work.clone());
        Begun(self.clone(), work)
    }

    /// Whether there is any on a file.
    pub fn has(&self, ino: InodeId) -> bool {
        self.lock().iter().any(|work| work.ino == ino)
    }

    /// Ends when the work on any of these bytes is over that has begun by now.
    pub async fn until_over(&self, ino: InodeId, bytes: Range<u64>) {
        let meets = |work: &&Arc<Work>| work.ino == ino && work.bytes.start < bytes.end && bytes.start < work.bytes.end;
        let begun: Vec<Arc<Work>> = self.lock().iter().filter(meets).cloned().collect();
        for work in begun {
            // There are no permits: it fails, when it is closed.
            let _ = work.over.acquire().await;
        }
    }
}

impl Drop for Begun {
    fn drop(&mut self) {
        self.0.lock().retain(|work| !Arc::ptr_eq(work, &self.1));
        self.1.over.close();
    }
}

#[cfg(test)]
#[path = "under_way_tests.rs"]
mod tests;
