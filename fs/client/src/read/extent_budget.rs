//! The memory that all files' cached extents share. Above the limit, windows that were not used lately are evicted.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use forebay_types::Extent;

/// The limit of a client that sets none.
const DEFAULT_BYTES: usize = 64 << 20;
/// Estimated memory of a window without its extents.
const WINDOW_OVERHEAD_BYTES: usize = 512;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The memory that an extent takes.
pub(crate) fn memory_of(extent: &Extent) -> usize {
    size_of::<Extent>() + extent.location.carried_bytes() as usize
}

/// The extents of one window, until they are evicted.
pub(crate) struct StoredExtents {
    /// Readers use this, and so take no lock.
    extents: Weak<Vec<Extent>>,
    owner: Mutex<Option<Arc<Vec<Extent>>>>,
    is_evicted: AtomicBool,
    is_used: AtomicBool,
    /// The budget's counter and what this has added to it.
    charge: Option<(Arc<AtomicUsize>, usize)>,
}

impl StoredExtents {
    fn new(extents: Arc<Vec<Extent>>, charge: Option<(Arc<AtomicUsize>, usize)>) -> Arc<Self> {
        let (is_evicted, is_used) = Default::default();
        Arc::new(Self {
            extents: Arc::downgrade(&extents),
            owner: Mutex::new(Some(extents)),
            is_evicted,
            is_used,
            charge,
        })
    }

    /// Stores extents that count against no budget.
    pub fn free_of_charge(extents: Arc<Vec<Extent>>) -> Arc<Self> {
        Self::new(extents, None)
    }

    pub fn get(&self) -> Option<Arc<Vec<Extent>>> {
        self.is_used.store(true, Relaxed);
        self.extents.upgrade().filter(|_| !self.is_evicted())
    }

    pub fn is_evicted(&self) -> bool {
        self.is_evicted.load(Relaxed)
    }

    fn evict(&self) {
        self.is_evicted.store(true, Relaxed);
        if let (Some(_), Some((used, bytes))) = (lock(&self.owner).take(), &self.charge) {
            used.fetch_sub(*bytes, Relaxed);
        }
    }
}

impl Drop for StoredExtents {
    fn drop(&mut self) {
        if self.charge.is_some() {
            self.evict();
        }
    }
}

/// Approximates LRU by the clock algorithm, so that a read takes no lock that all files share.
pub(crate) struct ExtentBudget {
    limit_bytes: AtomicUsize,
    used_bytes: Arc<AtomicUsize>,
    clock: Mutex<VecDeque<Weak<StoredExtents>>>,
}

impl Default for ExtentBudget {
    fn default() -> Self {
        Self::new(DEFAULT_BYTES)
    }
}

impl ExtentBudget {
    pub fn new(limit_bytes: usize) -> Self {
        Self { limit_bytes: AtomicUsize::new(limit_bytes), used_bytes: Arc::default(), clock: Mutex::default() }
    }

    /// Lowers the limit, from the next [`Self::store`] on.
    pub fn limit(&self, bytes: usize) {
        self.limit_bytes.fetch_min(bytes, Relaxed);
    }

    pub fn used_bytes(&self) -> usize {
        self.used_bytes.load(Relaxed)
    }

    /// Stores a window's extents, and evicts others to make room.
    pub fn store(&self, extents: Arc<Vec<Extent>>) -> Arc<StoredExtents> {
        let bytes = WINDOW_OVERHEAD_BYTES + extents.iter().map(memory_of).sum::<usize>();
        let mut clock = lock(&self.clock);
        self.used_bytes.fetch_add(bytes, Relaxed);
        let mut second_chances = clock.len();
        while self.used_bytes() > self.limit_bytes.load(Relaxed)
            && let Some(oldest) = clock.pop_front()
        {
            match oldest.upgrade() {
                Some(stored) if second_chances > 0 && stored.is_used.swap(false, Relaxed) => {
                    second_chances -= 1;
                    clock.push_back(oldest);
                }
                Some(stored) => stored.evict(),
                None => {}
            }
        }
        // Windows that their files have dropped go when the queue would otherwise grow.
        if clock.len() == clock.capacity() {
            clock.retain(|stored| stored.strong_count() > 0);
            let left = clock.len();
            clock.reserve(left);
        }
        let stored = StoredExtents::new(extents, Some((self.used_bytes.clone(), bytes)));
        clock.push_back(Arc::downgrade(&stored));
        stored
    }
}
