//! Keeps the kernel's file sizes current.
//!
//! The kernel discards the attributes in a reply if anything happened to the file since the request: a write, a
//! notification or another reply. A `read` would then stop at the size from before another node extended the file. So
//! the mount also sends the size in a notification. The kernel never discards those, so they must not be stale: each
//! carries the newest size reported since its request arrived, and a truncation waits for it.
//!
//! `stat` returns the size even from a discarded reply, and a mapping of that length would fault with SIGBUS. So `stat`
//! also triggers a notification if the kernel's size may be smaller. That includes during a local write, which extends
//! the file in the kernel only when its thread runs again.
//!
//! A page fault or `splice` reads pages without a request for the size. The kernel zeroes whatever a page holds beyond its
//! size, for example before a write further on. So a READ triggers a notification too, if its data may end beyond that size.
//!
//! No notification shrinks a file. After each truncation, before the kernel relies on its size, the mount checks that
//! size once and forces GETATTRs until the kernel accepts a reply ([`Probe`](forebay_fuse::session::Probe)).
//!
//! If the kernel may still have the size from before a truncation, the mount invalidates the attributes before it
//! announces a larger one. Otherwise the notification would change nothing, and an older reply could then shrink the
//! file. It also announces the size before it answers a truncation or `fallocate`.
//!
//! The kernel adds an append's length to the size that it has, which can be from before another node's append or
//! truncation. So a size counts as known only until the next local append. After an append that landed before the
//! kernel's offset, the mount waits for the kernel to extend the file, and then shrinks it again.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use forebay_cache::{ByInode, SparseMutex, Table};
use forebay_fuse::Errno;
use forebay_fuse::session::Notifier;
use forebay_types::{Attr, InodeId};
use rustc_hash::FxHashMap;

use crate::fuse::convert;
use crate::fuse::inflight_ranges::{InflightGuard, InflightRanges};
use crate::fuse::kernel::lock;

/// Maximum number of files in each table. A full table is cleared.
const MAX_FILES: usize = 8192;
/// The same for each part of a table that is split by inode.
const MAX_FILES_PER_PART: usize = 512;

#[derive(Default)]
struct Newest {
    watchers: usize,
    version: u64,
    size: u64,
    truncations: u32,
}

/// Lower bounds on the kernel's sizes.
#[derive(Default)]
struct LowerBounds {
    sizes: FxHashMap<InodeId, u64>,
    /// The number of files added since the closed ones were last removed.
    added: usize,
}

impl Table for LowerBounds {
    fn is_empty(&self) -> bool {
        self.sizes.is_empty()
    }
}

/// What a notification tells the kernel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::fuse) struct Notice {
    pub size: u64,
    /// Whether the kernel may have a larger size, from before a truncation.
    pub may_be_longer: bool,
}

/// What is known about the size that the kernel has for each file.
#[derive(Default)]
pub(in crate::fuse) struct Sizes {
    watched: SparseMutex<FxHashMap<InodeId, Newest>>,
    notices: InflightRanges,
    /// The version and the size that the kernel was last notified of. A local append changes only the size, and the
    /// kernel gets that wrong if it had missed another node's change when the append began.
    sure: Mutex<FxHashMap<InodeId, (u64, u64)>>,
    /// Lower bound on the kernel's size, for files that other nodes may have changed since it cached them.
    least: SparseMutex<LowerBounds>,
    /// Thread and end offset of each file's last write, which the kernel may not have completed. A file has one write
    /// at a time.
    writes: SparseMutex<FxHashMap<InodeId, (u32, u64)>>,
    /// Number of truncations that the kernel has caught up with, for files that have had any.
    shortened: ByInode<SparseMutex<FxHashMap<InodeId, u32>>>,
    /// Until when local applications may leave the kernel with too large a size.
    unsteady: ByInode<SparseMutex<FxHashMap<InodeId, Instant>>>,
}

/// Tracks the newest size reported for a file until dropped.
pub(in crate::fuse) struct Watch<'a>(&'a Sizes, InodeId);

impl Sizes {
    pub fn watch(&self, ino: InodeId) -> Watch<'_> {
        self.watched.lock().entry(ino).or_default().watchers += 1;
        Watch(self, ino)
    }

    /// Records attributes that are about to be sent to the kernel.
    pub fn record_sent(&self, attr: &Attr) {
        self.watched.if_used(|watched| {
            if let Some(newest) = watched.get_mut(&attr.ino).filter(|newest| newest.version <= attr.version) {
                // Within a version a file only grows, through buffered writes.
                let least = if newest.version == attr.version { newest.size } else { 0 };
                (newest.version, newest.size, newest.truncations) =
                    (attr.version, attr.size.max(least), attr.truncations);
            }
        });
        self.least.if_used(|all| all.sizes.get_mut(&attr.ino).map(|least| *least = attr.size.min(*least)));
    }

    /// Records that other nodes may now change the file, and that the kernel was sent `size`, if that is known.
    ///
    /// A full table keeps the open files. The kernel asks for the size of any other file when it opens it.
    pub fn shared(&self, ino: InodeId, size: Option<u64>, is_open: impl Fn(InodeId) -> bool) {
        let mut all = self.least.lock();
        if let Some(least) = all.sizes.get_mut(&ino) {
            *least = size.map_or(*least, |size| size.min(*least));
            return;
        }
        if all.added >= MAX_FILES {
            all.sizes.retain(|ino, _| is_open(*ino));
            all.added = 0;
        }
        all.sizes.insert(ino, size.unwrap_or(0));
        all.added += 1;
    }

    /// Whether the kernel's size may be smaller than the one in `attr`.
    pub fn may_be_behind(&self, attr: &Attr) -> bool {
        self.may_end_before(attr.ino, attr.size)
    }

    /// Whether the kernel's size may be smaller than `end`.
    pub fn may_end_before(&self, ino: InodeId, end: u64) -> bool {
        self.least.if_used(|all| all.sizes.get(&ino).is_some_and(|least| *least < end))
    }

    /// Records that `thread` is writing up to offset `end`.
    pub fn writing(&self, ino: InodeId, thread: u32, end: u64) {
        remember(&mut self.writes.lock(), ino, (thread, end));
    }

    /// Records that `thread` closed the file, which means that the kernel has completed its writes.
    pub fn closed(&self, ino: InodeId, thread: u32) {
        self.forget_write(ino, |(writer, _)| writer == thread);
    }

    fn forget_write(&self, ino: InodeId, is_over: impl FnOnce((u32, u64)) -> bool) {
        self.writes.if_used(|writes| writes.get(&ino).copied().is_some_and(is_over).then(|| writes.remove(&ino)));
    }

    /// Whether the size in `attr` may come from another thread's write that the kernel has not completed.
    pub fn may_be_early(&self, attr: &Attr, thread: u32) -> bool {
        let last = self.writes.if_used(|writes| writes.get(&attr.ino).copied());
        last.is_some_and(|(writer, end)| writer != thread && end == attr.size)
    }

    /// Whether the kernel already has the size in `attr`.
    pub fn is_sure(&self, attr: &Attr) -> bool {
        lock(&self.sure).get(&attr.ino) == Some(&(attr.version, attr.size))
    }

    /// Whether the kernel is known to have no size from before the last truncation counted in `attr`.
    pub fn is_short_enough(&self, attr: &Attr) -> bool {
        self.has_followed(attr.ino, attr.truncations)
    }

    fn has_followed(&self, ino: InodeId, truncations: u32) -> bool {
        let has_followed = |followed: &u32| *followed == truncations && !self.unsteady.lock(ino).contains_key(&ino);
        self.shortened.of(ino).if_used(|files| files.get(&ino).map(has_followed)).unwrap_or(truncations == 0)
    }

    /// Records that a probe started at `begun` found the kernel's size small enough.
    pub fn shortened(&self, attr: &Attr, begun: Instant) {
        remember_in_part(&self.shortened, attr.ino, attr.truncations);
        let mut unsteady = self.unsteady.lock(attr.ino);
        if unsteady.get(&attr.ino).is_some_and(|until| *until <= begun) {
            unsteady.remove(&attr.ino);
        }
    }

    /// Records a local size change, which the kernel applies only when the thread runs again. Probes started within
    /// `time` do not count.
    pub fn unsteady(&self, ino: InodeId, time: Duration) {
        let earlier = self.unsteady.lock(ino).get(&ino).copied();
        let until = Instant::now() + time;
        remember_in_part(&self.unsteady, ino, earlier.map_or(until, |earlier| earlier.max(until)));
    }

    /// Like `unsteady`, for a truncation, which ends the earlier changes. The shard does not count a truncation that
    /// removes only buffered writes.
    pub fn cutting(&self, ino: InodeId, time: Duration) {
        remember_in_part(&self.shortened, ino, 0);
        remember_in_part(&self.unsteady, ino, Instant::now() + time);
    }

    /// Makes truncations wait for a size notification until the guard is dropped.
    pub fn begin_notice(&self, ino: InodeId) -> InflightGuard {
        self.notices.begin(ino, 0..1)
    }

    /// Call after a truncation. Waits for size notifications in flight, which could undo it.
    pub async fn cut(&self, attr: &Attr) {
        self.record_sent(attr);
        self.notices.until_done(attr.ino, 0..1).await;
    }
}

fn remember<T>(all: &mut FxHashMap<InodeId, T>, ino: InodeId, what: T) {
    if all.len() >= MAX_FILES {
        all.clear();
    }
    all.insert(ino, what);
}

fn remember_in_part<T>(table: &ByInode<SparseMutex<FxHashMap<InodeId, T>>>, ino: InodeId, what: T) {
    let mut part = table.lock(ino);
    if part.len() >= MAX_FILES_PER_PART {
        part.clear();
    }
    part.insert(ino, what);
}

impl Watch<'_> {
    /// Sends the newest size with `notification`. Once started, the notification continues even if the future is dropped.
    pub async fn tell<F>(self, notification: impl FnOnce(Notice) -> F) -> Result<(), Errno>
    where
        F: Future<Output = Result<(), Errno>> + Send + 'static,
    {
        let Self(sizes, ino) = self;
        let inflight_ranges = sizes.begin_notice(ino);
        let Newest { version, size, truncations, .. } = sizes.watched.lock()[&ino];
        let notification = notification(Notice { size, may_be_longer: !sizes.has_followed(ino, truncations) });
        let sent = tokio::spawn(async move {
            let _under_way = inflight_ranges;
            notification.await
        });
        sent.await.unwrap_or(Err(Errno::ENODEV))?;
        remember(&mut lock(&sizes.sure), ino, (version, size));
        sizes.forget_write(ino, |(_, end)| end <= size);
        let watched = sizes.watched.lock();
        sizes.least.lock().sizes.entry(ino).and_modify(|least| *least = size.min(watched[&ino].size));
        Ok(())
    }
}

/// Gives the kernel at least the size in `notice`, and makes it discard older replies that could shrink the file again.
pub(super) async fn announce(notifier: Notifier, ino: InodeId, notice: Notice) -> Result<(), Errno> {
    // A notification that extends the file discards them itself.
    if notice.may_be_longer {
        notifier.inval_attributes(convert::node(ino)).await?;
    }
    notifier.grow(convert::node(ino), notice.size).await
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        let mut all = self.0.watched.lock();
        match all.get_mut(&self.1) {
            Some(newest) if newest.watchers > 1 => newest.watchers -= 1,
            _ => drop(all.remove(&self.1)),
        }
    }
}

#[cfg(test)]
#[path = "sizes_tests.rs"]
mod tests;
