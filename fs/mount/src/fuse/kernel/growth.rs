//! Lets mappings and `splice` see a file grow on another node.
//!
//! Both stop at the kernel's size without sending a request, and a node without a lease does not learn the new size.
//! So before the mount releases the lease on an open file, it *raises* the kernel's size to [`RAISED_SIZE`]. The file
//! has no pages and no valid attributes then, so any use of it sends a request. The mount restores the true size before
//! it answers one that depends on it, just as after a truncation ([`Kernel::shorten`](super::Kernel::shorten)).
//!
//! A size is not raised while the kernel could use it without a request:
//!
//! * The kernel has had a page with *padding*: zeros past the end of the file. `read` and `splice` take a page first and
//!   look at the size afterwards. No invalidation takes the page from them, and the daemon cannot tell when they are
//!   done, so they could return the padding as data. Only a short READ reply or a local truncation makes padding.
//! * The file is open for writing here. Appends and the write-back of mapped pages use the size.
//! * A `read` or a seek to the end has just requested the size. Its thread looks at it only when it runs again.

use std::collections::hash_map::Entry;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use forebay_types::{Attr, Errno, InodeId};
use rustc_hash::FxHashMap;

use crate::fuse::inflight_ranges::{InflightGuard, InflightRanges};
use crate::fuse::kernel::{Kernel, lock, log_notify_error};
use crate::fuse::{Outcome, convert};

/// Larger than any real file, and far enough below the kernel's limit for its arithmetic.
const RAISED_SIZE: u64 = 1 << 62;
/// How long after a request for the size its thread may still use it.
const SIZE_IN_USE: Duration = Duration::from_secs(1);
/// Attempts to restore the true size before a request fails.
const RESTORE_TRIES: u32 = 8;

#[derive(Default)]
struct File {
    readers: u32,
    writers: u32,
    size_used_at: Option<Instant>,
    /// Counts the beginnings and ends of raises.
    marks: u64,
    /// Whether the kernel may have the raised size.
    is_raised: bool,
    /// Whether the kernel may have had a page with padding since it cached the inode.
    is_padded: bool,
}

impl File {
    fn may_raise(&self) -> bool {
        let is_size_unused = self.size_used_at.is_none_or(|at| at.elapsed() >= SIZE_IN_USE);
        self.readers > 0 && self.writers == 0 && !self.is_padded && is_size_unused
    }

    fn mark_raised(&mut self) {
        (self.marks, self.is_raised) = (self.marks + 1, true);
    }
}

/// The files that are open, or that the kernel caches with a raised size or with padding.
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
            if file.readers == 0 && file.writers == 0 && !file.is_raised && !file.is_padded {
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
    fn opening(&self, ino: InodeId) -> Opening<'_> {
        self.opened(ino, true);
        Opening(self, ino)
    }

    /// Records that the kernel has dropped the inode, and its size and pages with it.
    pub(super) fn forgotten(&self, ino: InodeId) {
        self.change(ino, |file| {
            if file.readers + file.writers == 0 {
                (file.is_raised, file.is_padded) = (false, false);
            }
        });
    }

    /// Prevents all further raises. Call before the kernel may pad a page. Returns false if the size is raised now, so
    /// that the kernel would take the padding for data.
    pub fn pad(&self, ino: InodeId) -> bool {
        let mut files = lock(&self.files);
        let file = files.entry(ino).or_default();
        file.is_padded = true;
        !file.is_raised
    }

    /// Prevents raises for a while, and waits for those in progress. Call before giving the kernel the true size.
    async fn use_size(&self, ino: InodeId) {
        self.change(ino, |file| file.size_used_at = Some(Instant::now()));
        self.until_raised(ino).await;
    }

    /// Announces a raise, if the file qualifies. No page may be filled until the guard is dropped.
    fn announce(&self, ino: InodeId) -> Option<InflightGuard> {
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
    fn begin_raise(&self, ino: InodeId) -> bool {
        lock(&self.files).get_mut(&ino).filter(|file| file.may_raise()).map(File::mark_raised).is_some()
    }

    /// Call after the notification, so that a probe that began before it does not count.
    fn end_raise(&self, ino: InodeId) {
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

impl Kernel {
    /// Announces a raise if the file qualifies. `attr` is from the lease that is being released.
    pub(super) fn announce_raise(&self, attr: &Attr) -> Option<InflightGuard> {
        // The last page of any other file has padding. An immutable file does not grow.
        let may_grow = !attr.sealed && attr.size.is_multiple_of(self.pages.page_bytes);
        if may_grow { self.growth.announce(attr.ino) } else { None }
    }

    /// Raises the kernel's size of a file that has no pages. Once started, the notification continues even if the
    /// future is dropped, and keeps `guards`.
    pub(super) async fn raise_size(&self, ino: InodeId, guards: impl Send + 'static) {
        let Some((notifier, probe)) = self.notifier.get().zip(self.probe.get()) else { return };
        // Only the probe can restore the size for certain.
        if !probe.is_usable().await || !self.growth.begin_raise(ino) {
            return;
        }
        let (notifier, growth) = (notifier.clone(), self.growth.clone());
        let raise = self.runtime.spawn(async move {
            log_notify_error(notifier.grow(convert::node(ino), RAISED_SIZE).await);
            growth.end_raise(ino);
            drop(guards);
        });
        // The task is cancelled only when the runtime, and so the mount, shuts down.
        let _ = raise.await;
    }

    /// Call before a reply after which the kernel uses its size. Restores a raised size, or fails.
    pub async fn need_true_size(&self, ino: InodeId) -> Outcome<()> {
        self.growth.use_size(ino).await;
        let mut tries = 0;
        while self.growth.raised(ino).is_some() {
            if tries == RESTORE_TRIES {
                tracing::warn!(%ino, "cannot restore the kernel's file size; if the mount was moved, mount again");
                return Err(Errno::Io.into());
            }
            tries += 1;
            Box::pin(async { Outcome::Ok(self.shorten(&self.fs.getattr(ino).await?).await) }).await?;
        }
        Ok(())
    }

    /// Call before opening a file for writing, and keep the guard until the handle is recorded.
    pub async fn begin_write_open(&self, ino: InodeId) -> Outcome<Opening<'_>> {
        let opening = self.growth.opening(ino);
        self.need_true_size(ino).await?;
        Ok(opening)
    }
}

#[cfg(test)]
#[path = "growth_tests.rs"]
mod tests;
