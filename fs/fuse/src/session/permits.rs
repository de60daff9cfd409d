//! Limits the requests in flight. Unlike a semaphore, it takes no lock to give a permit back.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};

pub(super) struct Permits {
    limit: usize,
    taken: AtomicUsize,
    is_closed: AtomicBool,
}

/// Is given back on drop.
pub(super) struct Permit(Arc<Permits>);

impl Permits {
    pub fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { limit, taken: AtomicUsize::new(0), is_closed: AtomicBool::new(false) })
    }

    /// `None` if all are taken, or after [`Self::close`].
    pub fn take(self: &Arc<Self>) -> Option<Permit> {
        // Count first, so that a closer sees every permit that is granted.
        let (others, permit) = (self.taken.fetch_add(1, SeqCst), Permit(self.clone()));
        (others < self.limit && !self.is_closed()).then_some(permit)
    }

    pub fn close(&self) {
        self.is_closed.store(true, SeqCst);
    }

    pub fn is_closed(&self) -> bool {
        self.is_closed.load(SeqCst)
    }

    pub fn are_any_taken(&self) -> bool {
        self.taken.load(SeqCst) > 0
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.taken.fetch_sub(1, SeqCst);
    }
}
