//! Tells the kernel's own zeros from mapped stores, in the page where a file ended before another node extended it.
//!
//! A write beyond the kernel's size first zeroes the rest of the last page. If a READ has that page locked, the write
//! waits, and then zeroes the other node's data, although the READ has announced the new size. The daemon learns of the
//! write only afterwards, when a store may already have caused a write-back.
//!
//! So after such a READ, zeros from the old size on are not stores. That lasts until the page is invalidated, at the
//! next write or after [`WAKING`]. `stat` and `read` wait for it, so no program knows yet that those bytes exist.

use std::ops::Range;
use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;
use forebay_cache::{ByInode, SparseMutex};
use forebay_types::InodeId;
use rustc_hash::FxHashMap;

use crate::fuse::inflight_ranges::InflightGuard;
use crate::fuse::kernel::pages::{Pages, PendingInvalidation};
use crate::fuse::kernel::{WAKING, lock};

struct OldEnd {
    /// From the old size to the end of its page.
    bytes: Range<u64>,
    /// `None` once the invalidation has begun.
    invalidation: Mutex<Option<PendingInvalidation>>,
    /// Alive until the invalidation has ended.
    pending: Weak<InflightGuard>,
}

type Files = FxHashMap<InodeId, Vec<Arc<OldEnd>>>;

pub(in crate::fuse) struct OldEnds {
    pages: Arc<Pages>,
    files: ByInode<SparseMutex<Files>>,
}

impl OldEnds {
    pub fn new(pages: Arc<Pages>) -> Arc<Self> {
        Arc::new(Self { pages, files: ByInode::default() })
    }

    /// Records that a READ, which began when the kernel had this `size`, returns data beyond it.
    pub fn filled(self: &Arc<Self>, ino: InodeId, size: u64) {
        let bytes = size..size.next_multiple_of(self.pages.page_bytes);
        if bytes.is_empty() {
            return;
        }
        let invalidation = self.pages.pending_invalidation(ino);
        let pending = Arc::downgrade(&invalidation);
        let (this, end) = (self.clone(), Arc::new(OldEnd { bytes, invalidation: Some(invalidation).into(), pending }));
        self.files.lock(ino).entry(ino).or_default().push(end.clone());
        tokio::spawn(async move {
            // The kernel does not report whether a write waits for the page.
            tokio::time::sleep(WAKING).await;
            this.invalidate(ino, &end).await;
            this.pages.until_invalidated(ino).await;
            let mut files = this.files.lock(ino);
            let Some(ends) = files.get_mut(&ino) else { return };
            ends.retain(|other| !Arc::ptr_eq(other, &end));
            if ends.is_empty() {
                files.remove(&ino);
            }
        });
    }

    /// Call before replying to an application's write, for which the kernel has zeroed all that it will.
    pub async fn written(&self, ino: InodeId) {
        for end in self.of(ino) {
            Box::pin(self.invalidate(ino, &end)).await;
        }
    }

    /// Call when an application sets the size. Earlier writes have ended, and it may now store beyond the old size.
    pub fn resized(&self, ino: InodeId) {
        self.files.lock(ino).remove(&ino);
    }

    /// Adds the kernel's zeros to `before`, the copy of the pages that it writes back as `data`.
    pub fn with_zeros(&self, ino: InodeId, offset: u64, data: &[u8], before: Bytes) -> Bytes {
        let ends = self.of(ino).into_iter().filter(|end| end.pending.strong_count() > 0);
        ends.fold(before, |before, end| copy_leading_zeros(&end.bytes, offset, data, before))
    }

    fn of(&self, ino: InodeId) -> Vec<Arc<OldEnd>> {
        self.files.of(ino).if_used(|files| files.get(&ino).cloned().unwrap_or_default())
    }

    async fn invalidate(&self, ino: InodeId, end: &OldEnd) {
        let invalidation = lock(&end.invalidation).take();
        if let Some(invalidation) = invalidation {
            self.pages.invalidate_range(ino, end.bytes.clone(), invalidation).await;
        }
    }
}

/// Copies the zeros with which `bytes` begin from `data` to `before`. Both start at `offset`.
fn copy_leading_zeros(bytes: &Range<u64>, offset: u64, data: &[u8], before: Bytes) -> Bytes {
    if !(offset..offset + data.len() as u64).contains(&bytes.start) {
        return before;
    }
    let (start, most) = ((bytes.start - offset) as usize, (bytes.end - bytes.start) as usize);
    let zeros = data[start..].iter().take(most).take_while(|byte| **byte == 0).count();
    let mut before = Vec::from(before);
    before[start..start + zeros].fill(0);
    before.into()
}

#[cfg(test)]
#[path = "old_ends_tests.rs"]
mod tests;
