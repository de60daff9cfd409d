//! Lets mappings and `splice` see a file grow on another node.
//!
//! Both stop at the kernel's size without sending a request, and a node without a lease does not learn the new size.
//! So before the mount releases the lease on an open file, it *raises* the kernel's size to [`RAISED_SIZE`]. The file
//! has no pages and no valid attributes then, so any use of it sends a request. The mount restores the true size before
//! it answers one that depends on it, just as after a truncation ([`Kernel::shorten`](super::Kernel::shorten)).
//!
//! A size is not raised while the kernel could use it without a request:
//!
//! * The file is open for writing here. Appends and the write-back of mapped pages use the size.
//! * A `read` or a seek to the end has just requested the size. Its thread looks at it only when it runs again.

use std::collections::hash_map::Entry;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use forebay_types::InodeId;
use rustc_hash::FxHashMap;

use crate::fuse::inflight_ranges::{InflightGuard, InflightRanges};
use crate::fuse::kernel::lock;

/// Larger than any real file, and far enough below the kernel's limit for its arithmetic.
pub(super) const RAISED_SIZE: u64 = 1 << 62;
/// How long after a request for the size its thread may still use it.
const SIZE_IN_USE: Duration = Duration::from_secs(1);

#[derive(Default)]
struct File {
    readers: u32,
    writers: u32,
    size_used_at: Option<Instant>,
    /// Counts the beginnings and ends of raises.
    marks: u64,
    /// Whether the kernel may have the raised size.
    is_raised: bool,
}

impl File {
    fn may_raise(&self) -> bool {
        self.readers > 0 && self.writers == 0 && self.size_used_at.is_none_or(|at| at.elapsed() >= SIZE_IN_USE)
    }

    fn mark_raised(&mut self) {
        (self.marks, self.is_raised) = (self.marks + 1, true);
    }
}

/// The files that are open or have a raised size.
#[derive(Default)]
pub(in crate::fuse) struct Growth {
    files: Mutex<FxHashMap<InodeId, File>>,
    raising: InflightRanges,
}

/// Counts as a writable handle until dropped.
pub(in crate::fuse) struct Opening<'a>(&'a Growth, InodeId);

impl Drop for Opening<'_> {
    fn drop(&mut self) {
        self.0.closed(self.1, true);
    }
}

impl Growth {
    /// Changes a file's record, if it has one, and drops the record if it is no longer needed.
    fn change(&self, ino: InodeId, change: impl FnOnce(&mut File)) {
        if let Entry::Occupied(mut entry) = lock(&self.files).entry(ino) {
            let file = entry.get_mut();
            change(file);
            if file.readers == 0 && file.writers == 0 && !file.is_raised {
                entry.remove();
            }
        }
    }

    pub fn opened(&self, ino: InodeId, writes: bool) {
        let mut files = lock(&self.files);
        let file = files.entry(ino).or_default();
        *if writes { &mut file.writers } else { &mut file.readers } += 1;
    }

    pub fn closed(&self, ino: InodeId, writes: bool) {
        self.change(ino, |file| {
            let count = if writes { &mut file.writers } else { &mut file.readers };
            *count = count.saturating_sub(1);
        });
    }

    /// Prevents further raises while a file is being opened for writing.
    pub(super) fn opening(&self, ino: InodeId) -> Opening<'_> {
        self.opened(ino, true);
        Opening(self, ino)
    }

    /// Records that the kernel has dropped the inode, and its size with it.
    pub(super) fn forgotten(&self, ino: InodeId) {
        self.change(ino, |file| file.is_raised &= file.readers + file.writers > 0);
    }

    /// Prevents raises for a while, and waits for those in progress. Call before giving the kernel the true size.
    pub async fn use_size(&self, ino: InodeId) {
        self.change(ino, |file| file.size_used_at = Some(Instant::now()));
        self.until_raised(ino).await;
    }

    /// Announces a raise, if the file qualifies. No page may be filled until the guard is dropped.
    pub(super) fn announce(&self, ino: InodeId) -> Option<InflightGuard> {
        lock(&self.files).get(&ino).is_some_and(File::may_raise).then(|| self.raising.begin(ino, 0..1))
    }

    /// Whether a raise has been announced and is not over.
    pub fn is_raising(&self, ino: InodeId) -> bool {
        self.raising.has(ino)
    }

    pub async fn until_raised(&self, ino: InodeId) {
        self.raising.until_done(ino, 0..1).await;
    }

    /// Call before the notification. Returns false if the file no longer qualifies.
    pub(super) fn begin_raise(&self, ino: InodeId) -> bool {
        lock(&self.files).get_mut(&ino).filter(|file| file.may_raise()).map(File::mark_raised).is_some()
    }

    /// Call after the notification, so that a probe that began before it does not count.
    pub(super) fn end_raise(&self, ino: InodeId) {
        lock(&self.files).entry(ino).or_default().mark_raised();
    }

    /// Returns a token for [`Self::restored`] if the kernel may have the raised size.
    pub(super) fn raised(&self, ino: InodeId) -> Option<u64> {
        lock(&self.files).get(&ino).filter(|file| file.is_raised).map(|file| file.marks)
    }

    /// Records that a probe, begun after `token` was taken, found the true size in the kernel.
    pub(super) fn restored(&self, ino: InodeId, token: u64) {
        self.change(ino, |file| file.is_raised &= file.marks != token);
    }
}

#[cfg(test)]
#[path = "growth_tests.rs"]
mod tests;
