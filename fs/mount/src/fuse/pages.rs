//! The kernel's pages of files: no `read` finds one that is older than a write which ended before it.
//!
//! Pages cannot be forgotten while a request reads or writes them, and that may wait for another node, which waits for this one to forget. So a
//! lease is given back before then. But before the kernel reads from its pages it asks for the file's attributes, unless it believes them.
//!
//! Invariant: every page is as a lease says, or its file is *in doubt*. Attributes of a file in doubt are not believed, and who asks for them
//! is answered when the pages that were in doubt then have been forgotten.

use std::ops;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use forebay_fuse::session::Notifier;
use forebay_types::{Attr, FileKind, InodeId};
use rustc_hash::FxHashMap;
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, timeout, timeout_at};

use crate::fuse::convert;
use crate::fuse::kernel::{heard, lock};
use crate::fuse::under_way::{Begun, UnderWay};

/// Longest wait for pages to be forgotten, by all but those who are going to read them.
pub(super) const PATIENCE: Duration = Duration::from_secs(2);
/// Pages are locked in units of up to this many bytes, at multiples of their size: a request of a few bytes may hold so
/// many. No less than the largest request, which bounds the unit.
const FOLIO: u64 = 2 << 20;

/// A file is in doubt until the last clone of this is dropped.
pub(super) type Doubt = Arc<Begun>;

/// What a request does with pages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Use {
    Read,
    Write,
}

impl Use {
    /// How long it is waited for before a lease is given back, for the sake of programs that have the file mapped and ask nobody. Writes often
    /// wait for who wants the lease; reads only for a new leader.
    fn patience(self) -> Duration {
        Duration::from_millis(if self == Self::Read { 100 } else { 20 })
    }
}

/// See the module.
pub(super) struct Pages {
    notifier: Arc<OnceLock<Notifier>>,
    runtime: Handle,
    /// Ranges being read or written, whose pages are locked.
    in_use: Mutex<FxHashMap<InodeId, Vec<Arc<Range>>>>,
    more_in_use: Notify,
    in_doubt: UnderWay,
}

/// Bytes of a file, in whole units of what is locked together.
struct Range {
    from: u64,
    to: u64,
    by: Use,
    /// Which of them the kernel must not keep, and who waits for that.
    stale: Mutex<Vec<(ops::Range<u64>, Doubt)>>,
    /// Closed when their request has been answered, and they are forgotten if they have to be.
    over: Semaphore,
}

/// A range in use, to be held until its request is answered.
pub(super) struct InUse {
    pages: Arc<Pages>,
    ino: InodeId,
    range: Arc<Range>,
}

impl Pages {
    pub fn new(notifier: Arc<OnceLock<Notifier>>, runtime: Handle) -> Arc<Self> {
        let (in_use, more_in_use, in_doubt) = Default::default();
        Arc::new(Self { notifier, runtime, in_use, more_in_use, in_doubt })
    }

    /// A range is being read or written.
    pub fn uses(self: &Arc<Self>, ino: InodeId, offset: u64, len: u64, by: Use) -> InUse {
        let (from, to) = (offset / FOLIO * FOLIO, (offset.saturating_add(len).div_ceil(FOLIO)).saturating_mul(FOLIO));
        let range = Arc::new(Range { from, to, by, stale: Mutex::default(), over: Semaphore::new(0) });
        lock(&self.in_use).entry(ino).or_default().push(range.clone());
        self.more_in_use.notify_waiters();
        InUse { pages: self.clone(), ino, range }
    }

    pub fn doubt(&self, ino: InodeId) -> Doubt {
        Arc::new(self.in_doubt.begin(ino, 0..u64::MAX))
    }

    /// Whether these are the attributes of a file in doubt.
    pub fn doubts(&self, attr: &Attr) -> bool {
        attr.kind == FileKind::Regular && self.in_doubt.has(attr.ino)
    }

    /// Ends when the pages of a file that are in doubt by now are no more.
    pub async fn until_beyond_doubt(&self, ino: InodeId) {
        self.in_doubt.until_over(ino, 0..u64::MAX).await;
    }

    /// The same, for a while at most, before a size is told that others may read up to.
    pub async fn settle(&self, attr: &Attr) {
        if self.doubts(attr) {
            let _ = Box::pin(timeout(PATIENCE, self.until_beyond_doubt(attr.ino))).await;
        }
    }

    /// Ends when the requests are over that hold the page of a byte by now: a notice would wait for them in the kernel.
    pub async fn until_unused(&self, ino: InodeId, byte: u64) {
        let mut ranges = lock(&self.in_use).get(&ino).cloned().unwrap_or_default();
        ranges.retain(|range| (range.from..range.to).contains(&byte));
        for range in ranges {
            let _ = range.over.acquire().await;
        }
    }

    /// Has the kernel forget an inode's attributes and pages. Where it holds on to pages this ends all the same, and the doubt lasts.
    pub async fn forget(&self, ino: InodeId, doubt: Doubt) {
        let Some(notifier) = self.notifier.get() else { return };
        let mut in_use = lock(&self.in_use).get(&ino).map_or_else(Vec::new, |ranges| {
            ranges.iter().for_each(|range| lock(&range.stale).push((range.from..range.to, doubt.clone())));
            ranges.clone()
        });
        let mut taken: Vec<(u64, u64)> = in_use.iter().map(|range| (range.from, range.to)).collect();
        taken.sort_unstable();
        let by = notifier.clone();
        let free = self.runtime.spawn(async move {
            for (from, to) in gaps(&taken) {
                heard(by.inval_inode(convert::node(ino), from as i64, to.map_or(0, |to| (to - from) as i64)).await);
            }
            drop(doubt);
        });
        let is_held = tokio::select! {
            _ = free => false,
            _ = timeout(PATIENCE, self.until_held(ino, &in_use)) => true,
        };
        if is_held {
            tracing::debug!(%ino, "pages of the file are in use: the kernel forgets them when they are not");
            return heard(notifier.inval_attributes(convert::node(ino)).await);
        }
        in_use.retain(|range| range.by == Use::Read);
        are_over_in_time(&in_use).await;
    }

    /// Ends when a request takes too long that was not there `before`: a notice may be waiting for it.
    async fn until_held(&self, ino: InodeId, before: &[Arc<Range>]) {
        loop {
            let more = self.more_in_use.notified();
            let mut new = lock(&self.in_use).get(&ino).cloned().unwrap_or_default();
            new.retain(|range| !before.iter().any(|known| Arc::ptr_eq(known, range)));
            if !are_over_in_time(&new).await {
                return;
            }
            more.await;
        }
    }
}

/// Waits for requests as long as there is patience with them.
async fn are_over_in_time(ranges: &[Arc<Range>]) -> bool {
    let begun = Instant::now();
    for range in ranges {
        // There are no permits: it ends when it is closed.
        if timeout_at(begun + range.by.patience(), range.over.acquire()).await.is_err() {
            return false;
        }
    }
    true
}

impl InUse {
    /// The kernel must not keep these bytes of the request: it forgets them as soon as that is answered.
    pub fn must_not_keep(&self, bytes: ops::Range<u64>) {
        if !bytes.is_empty() {
            lock(&self.range.stale).push((bytes, self.pages.doubt(self.ino)));
        }
    }

    /// The same of all around them, where they have been in doubt already: who waits for that waits for this too.
    pub fn confirms(&self, doubt: Doubt) {
        lock(&self.range.stale).push((self.range.from..self.range.to, doubt));
    }
}

impl Drop for InUse {
    fn drop(&mut self) {
        let mut in_use = lock(&self.pages.in_use);
        if let Some(ranges) = in_use.get_mut(&self.ino) {
            ranges.retain(|range| !Arc::ptr_eq(range, &self.range));
            if ranges.is_empty() {
                in_use.remove(&self.ino);
            }
        }
        drop(in_use);
        let doubts = std::mem::take(&mut *lock(&self.range.stale));
        let stale = doubts.iter().map(|(bytes, _)| bytes.clone()).reduce(|a, b| a.start.min(b.start)..a.end.max(b.end));
        let Some((stale, notifier)) = stale.and_then(|stale| Some((stale, self.pages.notifier.get()?.clone()))) else {
            return self.range.over.close();
        };
        let (node, range) = (convert::node(self.ino), self.range.clone());
        self.pages.runtime.spawn(async move {
            heard(notifier.inval_inode(node, stale.start as i64, (stale.end - stale.start) as i64).await);
            drop(doubts);
            range.over.close();
        });
    }
}

/// The ranges between sorted ones; the last goes to the end.
fn gaps(taken: &[(u64, u64)]) -> Vec<(u64, Option<u64>)> {
    let mut at = 0;
    let mut gaps = Vec::new();
    for &(from, to) in taken {
        if from > at {
            gaps.push((at, Some(from)));
        }
        at = at.max(to);
    }
    gaps.push((at, None));
    gaps
}

#[cfg(test)]
#[path = "pages_tests.rs"]
mod tests;
