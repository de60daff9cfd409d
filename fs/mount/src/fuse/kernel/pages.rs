//! Page cache coherence: no reader sees a page that is older than a completed write.
//!
//! Mappings and `splice` use pages without asking the daemon, so pages are filled under a lease and invalidated before
//! it is released. The kernel cannot invalidate pages that a request has locked, and that request may be waiting for
//! another node, which is waiting for this one. But locked pages cannot be read either. So invalidations skip them
//! ([`Pages::sweep`]), and a READ discards data that it got under a lease that has since been released ([`Phase`]).
//!
//! If that is not enough, the file has an *invalidation pending* ("doubt" in the identifiers). Its attributes are then
//! not cached, so the kernel requests them before each `read`, and gets its reply once the stale pages are gone.
//!
//! Invariant: every page is valid under a lease, or its file has an invalidation pending.
//!
//! A blocked invalidation is detected from its thread's state. Mappings can still see old pages while one is pending.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use forebay_cache::ByInode;
use forebay_fuse::session::{Blocking, Notifier};
use forebay_types::{Attr, FileKind, InodeId};
use nix::unistd::{SysconfVar, sysconf};
use rustc_hash::FxHashMap;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::fuse::convert;
use crate::fuse::inflight_ranges::{InflightGuard, InflightRanges};
use crate::fuse::kernel::{lock, log_notify_error};

/// Longest wait for a page invalidation, except by requests that are about to read the pages.
pub(in crate::fuse) const INVALIDATION_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a READ in progress delays the release of its lease. Without the delay, no READ would finish while another
/// node writes continuously. It doubles each time the READ loses its lease, until it exceeds [`INVALIDATION_TIMEOUT`].
const READ_TIMEOUT: Duration = Duration::from_millis(100);
/// While requests are waiting, how long an invalidation may block for no known reason, such as a request that the
/// kernel has not sent yet or a large folio.
const BLOCKED_TIMEOUT: Duration = Duration::from_millis(200);
/// Maximum number of notifications that one sweep leaves blocked in the kernel. Each occupies a thread.
const MAX_BLOCKED: usize = 32;

/// Marks an invalidation as pending on a file until the last clone is dropped.
pub(in crate::fuse) type PendingInvalidation = Arc<InflightGuard>;

type RequestsByFile = FxHashMap<InodeId, Vec<Arc<Request>>>;

/// What a request is doing with pages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::fuse) enum Phase {
    /// A READ has no data that it may return yet.
    Waiting,
    /// A READ is fetching data under a lease.
    Reading,
    /// A READ's reply is in flight.
    Answering,
    /// An application's WRITE. The last page is locked if the kernel does not have the rest of that page.
    Writing,
    /// A WRITE of mapped pages, which an invalidation can itself trigger.
    WritingBack,
}

/// Tracks the pages that requests are using and the pending invalidations, and invalidates pages.
pub(in crate::fuse) struct Pages {
    notifier: Arc<OnceLock<Notifier>>,
    runtime: Handle,
    pub page_bytes: u64,
    in_use: ByInode<Mutex<RequestsByFile>>,
    /// Notified when an awaited READ leaves [`Phase::Reading`], and when any awaited request ends.
    has_read: ByInode<Notify>,
    invalidating: InflightRanges,
    /// The files of the requests that have ended while `records_use` was set.
    used: Mutex<BTreeSet<InodeId>>,
    records_use: AtomicBool,
}

struct Request {
    /// The byte range, rounded out to whole pages.
    bytes: Range<u64>,
    since: Instant,
    /// A [`Phase`].
    phase: AtomicU8,
    /// Set before a waiter looks at the request.
    is_awaited: AtomicBool,
    /// Number of leases that were released while it was reading.
    lost: AtomicU32,
}

/// Marks pages as in use. Hold it until the request's reply has been sent.
pub(in crate::fuse) struct InUse {
    pages: Arc<Pages>,
    ino: InodeId,
    request: Arc<Request>,
    /// Non-empty if the pages must be invalidated after the reply.
    pending_invalidations: Mutex<Vec<PendingInvalidation>>,
}

/// Byte ranges whose pages requests may keep locked for a long time.
#[derive(Default, Debug)]
struct LockedRanges {
    /// Pages that hold no data yet, so there is nothing to invalidate.
    empty: Vec<Range<u64>>,
    /// Pages being written. Only sending an invalidation shows whether they are locked.
    written: Vec<Range<u64>>,
    /// Pages whose READ reply is in flight. They are locked briefly and then become readable.
    answered: Vec<Range<u64>>,
}

impl LockedRanges {
    /// Whether a write is what blocks the invalidation of `piece`.
    fn is_written(&self, piece: &Range<u64>) -> bool {
        self.written.iter().any(|range| range.contains(&piece.start))
            && !self.answered.iter().any(|range| range.start < piece.end && piece.start < range.end)
    }

    /// Splits `bytes` into ranges to invalidate separately, so that a locked page does not block the others.
    fn around(&self, bytes: &Range<u64>) -> Vec<Range<u64>> {
        let ends = self.empty.iter().chain(&self.written).flat_map(|range| [range.start, range.end]);
        let mut ends: Vec<u64> = ends.filter(|end| bytes.contains(end)).chain([bytes.start, bytes.end]).collect();
        ends.sort_unstable();
        ends.dedup();
        let pieces = ends.windows(2).map(|ends| ends[0]..ends[1]);
        pieces.filter(|piece| !self.empty.iter().any(|range| range.contains(&piece.start))).collect()
    }
}

impl Pages {
    pub fn new(notifier: Arc<OnceLock<Notifier>>, runtime: Handle) -> Arc<Self> {
        let page_bytes = sysconf(SysconfVar::PAGE_SIZE).ok().flatten().map_or(4096, i64::unsigned_abs);
        let (in_use, has_read, invalidating, used, records_use) = Default::default();
        Arc::new(Self { notifier, runtime, page_bytes, in_use, has_read, invalidating, used, records_use })
    }

    /// Starts or ends the record for [`Self::recently_used`].
    pub fn record_use(&self, is_on: bool) {
        lock(&self.used).clear();
        self.records_use.store(is_on, Ordering::SeqCst);
    }

    /// The files whose pages were read or written since the record began, or that have an invalidation pending.
    pub fn recently_used(&self) -> BTreeSet<InodeId> {
        let mut all = lock(&self.used).clone();
        all.extend(self.invalidating.files());
        all
    }

    /// Registers a read or write of `bytes`.
    pub fn uses(self: &Arc<Self>, ino: InodeId, bytes: &Range<u64>, phase: Phase) -> InUse {
        let bytes = self.whole(bytes);
        let (phase, (is_awaited, lost)) = (AtomicU8::new(phase as u8), Default::default());
        let request = Arc::new(Request { bytes, since: Instant::now(), phase, is_awaited, lost });
        self.in_use.lock(ino).entry(ino).or_default().push(request.clone());
        InUse { pages: self.clone(), ino, request, pending_invalidations: Mutex::default() }
    }

    fn requests(&self, ino: InodeId) -> Vec<Arc<Request>> {
        self.in_use.lock(ino).get(&ino).cloned().unwrap_or_default()
    }

    /// Waits until the file's requests that use pages now have been answered.
    pub async fn until_answered(&self, ino: InodeId) {
        let begun = self.requests(ino);
        begun.iter().for_each(|request| request.is_awaited.store(true, Ordering::SeqCst));
        loop {
            let ended = self.has_read.of(ino).notified();
            if !self.requests(ino).iter().any(|request| begun.iter().any(|it| Arc::ptr_eq(it, request))) {
                return;
            }
            ended.await;
        }
    }

    pub fn pending_invalidation(&self, ino: InodeId) -> PendingInvalidation {
        Arc::new(self.invalidating.begin(ino, 0..u64::MAX))
    }

    /// Keeps an invalidation pending until the blocked call returns.
    pub fn keep_pending_during(&self, call: Blocking, pending_invalidation: PendingInvalidation) {
        self.runtime.spawn(async move {
            log_notify_error(call.end().await);
            drop(pending_invalidation);
        });
    }

    /// Whether `attr` belongs to a regular file with an invalidation pending.
    pub fn is_invalidating(&self, attr: &Attr) -> bool {
        attr.kind == FileKind::Regular && self.is_pending(attr.ino)
    }

    /// Whether the file has an invalidation pending.
    pub fn is_pending(&self, ino: InodeId) -> bool {
        self.invalidating.has(ino)
    }

    /// Waits for the file's currently pending invalidations to complete.
    pub async fn until_invalidated(&self, ino: InodeId) {
        self.invalidating.until_done(ino, 0..u64::MAX).await;
    }

    /// Waits for pending invalidations, with a timeout. Call before sending a size that readers may then read up to.
    pub async fn settle(&self, attr: &Attr) {
        if self.is_invalidating(attr) {
            let _ = Box::pin(timeout(INVALIDATION_TIMEOUT, self.until_invalidated(attr.ino))).await;
        }
    }

    /// Invalidates an inode's attributes and pages in the kernel.
    pub async fn forget(self: &Arc<Self>, ino: InodeId, pending_invalidation: PendingInvalidation) {
        self.invalidate_range(ino, 0..u64::MAX, pending_invalidation).await;
    }

    /// Invalidates the pages of `bytes`, including those being filled with data that was already fetched. Once started,
    /// it continues even if the future is dropped.
    pub async fn invalidate_range(
        self: &Arc<Self>,
        ino: InodeId,
        bytes: Range<u64>,
        pending_invalidation: PendingInvalidation,
    ) {
        let (this, bytes) = (self.clone(), self.whole(&bytes));
        if self.requests(ino).is_empty() {
            return self.invalidate_bytes(ino, bytes, pending_invalidation).await;
        }
        let forget = self.runtime.spawn(async move {
            this.end_reading(ino, &bytes).await;
            this.invalidate_bytes(ino, bytes, pending_invalidation).await;
        });
        // The task is cancelled only when the runtime, and so the mount, shuts down.
        let _ = forget.await;
    }

    /// Rounds `bytes` out to page boundaries.
    fn whole(&self, bytes: &Range<u64>) -> Range<u64> {
        let end = bytes.end.checked_next_multiple_of(self.page_bytes).unwrap_or(u64::MAX);
        bytes.start / self.page_bytes * self.page_bytes..end
    }

    /// Invalidates pages that an application is writing without a lease. The kernel keeps fully overwritten pages even
    /// if it never read them.
    pub async fn invalidate_written(self: &Arc<Self>, ino: InodeId, bytes: &Range<u64>) {
        let whole = bytes.start.next_multiple_of(self.page_bytes)..bytes.end / self.page_bytes * self.page_bytes;
        if !whole.is_empty() {
            self.invalidate_bytes(ino, whole, self.pending_invalidation(ino)).await;
        }
    }

    /// Waits for overlapping READs that started under the old lease. Those that take too long restart under the next.
    async fn end_reading(&self, ino: InodeId, bytes: &Range<u64>) {
        let mut requests = self.requests(ino);
        requests.retain(|request| request.bytes.start < bytes.end && bytes.start < request.bytes.end);
        let Some(max_wait) = requests.iter().map(|request| request.max_wait()).max() else { return };
        requests.iter().for_each(|request| request.is_awaited.store(true, Ordering::SeqCst));
        let ended = async {
            loop {
                let has_read = self.has_read.of(ino).notified();
                if requests.iter().all(|request| request.phase() != Phase::Reading) {
                    return;
                }
                has_read.await;
            }
        };
        if timeout(max_wait.min(INVALIDATION_TIMEOUT), ended).await.is_err() {
            for request in requests.iter().filter(|request| request.end_reading(Phase::Waiting)) {
                request.lost.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Invalidates `bytes`. If the kernel keeps pages locked, this still returns and the invalidation stays pending.
    /// Once started, it continues even if the future is dropped.
    async fn invalidate_bytes(
        self: &Arc<Self>,
        ino: InodeId,
        bytes: Range<u64>,
        pending_invalidation: PendingInvalidation,
    ) {
        let Some(notifier) = self.notifier.get() else { return };
        let (this, by) = (self.clone(), notifier.clone());
        let sweep = self.runtime.spawn(async move { this.sweep(&by, ino, bytes, pending_invalidation).await });
        if timeout(INVALIDATION_TIMEOUT, sweep).await.is_err() {
            tracing::debug!(%ino, "page cache invalidation is slow");
            log_notify_error(notifier.inval_attributes(convert::node(ino)).await);
        }
    }

    /// Sends invalidations until every page of `bytes` is invalidated or locked. If a request blocks one, it is left to
    /// finish by itself and new ones cover the pages around the request.
    async fn sweep(
        &self,
        notifier: &Notifier,
        ino: InodeId,
        bytes: Range<u64>,
        pending_invalidation: PendingInvalidation,
    ) {
        let (mut pieces, mut held) = (self.obstacles(ino).around(&bytes), 0);
        while let Some(piece) = pieces.pop() {
            let (mut notification, since) =
                (notifier.inval_pages(convert::node(ino), piece.clone()).await, Instant::now());
            while notification.unless_held().await.map(log_notify_error).is_none() {
                let obstacles = self.obstacles(ino);
                let rest = obstacles.around(&piece);
                let is_known = rest != std::slice::from_ref(&piece);
                if is_known && held < MAX_BLOCKED {
                    pieces.extend(rest);
                    held += 1;
                    break;
                }
                let others_wait = !(obstacles.empty.is_empty() && obstacles.written.is_empty());
                // The write is not the cause if a READ reply for the page is in flight, or was a moment ago.
                let is_written = obstacles.is_written(&piece) && notification.is_held();
                if is_known
                    || is_written
                    || since.elapsed() > if others_wait { BLOCKED_TIMEOUT } else { INVALIDATION_TIMEOUT }
                {
                    self.keep_pending_during(notification, pending_invalidation.clone());
                    break;
                }
            }
        }
    }

    fn obstacles(&self, ino: InodeId) -> LockedRanges {
        /// A write-back that takes longer than this may be waiting for another node.
        const WRITE_BACK: Duration = Duration::from_millis(20);
        let mut all = LockedRanges::default();
        for request in self.requests(ino) {
            let bytes = request.bytes.clone();
            match request.phase() {
                Phase::Waiting | Phase::Reading => all.empty.push(bytes),
                Phase::Writing => all.written.extend([bytes.end.saturating_sub(self.page_bytes)..bytes.end, bytes]),
                Phase::WritingBack if request.since.elapsed() > WRITE_BACK => all.written.push(bytes),
                Phase::Answering => all.answered.push(bytes),
                Phase::WritingBack => {}
            }
        }
        all
    }
}

impl Request {
    fn max_wait(&self) -> Duration {
        READ_TIMEOUT.saturating_mul(2u32.saturating_pow(self.lost.load(Ordering::Relaxed)))
    }

    fn phase(&self) -> Phase {
        let all = [Phase::Waiting, Phase::Reading, Phase::Answering, Phase::Writing, Phase::WritingBack];
        all[usize::from(self.phase.load(Ordering::SeqCst))]
    }

    /// Moves from `Reading` to `next`. Returns false if the request was no longer reading.
    fn end_reading(&self, next: Phase) -> bool {
        self.phase.compare_exchange(Phase::Reading as u8, next as u8, Ordering::SeqCst, Ordering::SeqCst).is_ok()
    }
}

impl InUse {
    /// Starts fetching data if `from_cache` returns cached attributes. The lease is then kept for the READ.
    pub fn begin_reading(&self, from_cache: impl FnOnce() -> Option<Attr>) -> Option<Attr> {
        // First, so that either the release of the lease finds this phase, or `from_cache` finds no lease.
        self.request.phase.store(Phase::Reading as u8, Ordering::SeqCst);
        let attr = from_cache();
        if attr.is_none() {
            self.end_reading(Phase::Waiting);
        }
        attr
    }

    /// Finishes fetching and moves to `next`. Returns false if the lease was released meanwhile, in which case the READ
    /// is waiting again.
    pub fn end_reading(&self, next: Phase) -> bool {
        let was = self.request.end_reading(next);
        if self.request.is_awaited.load(Ordering::SeqCst) {
            self.pages.has_read.of(self.ino).notify_waiters();
        }
        was
    }

    /// Whether the READ has lost so many leases that none will be kept long enough for it.
    pub fn is_too_slow(&self) -> bool {
        self.request.max_wait() > INVALIDATION_TIMEOUT
    }

    /// Has the request's pages invalidated right after its reply is sent.
    pub fn must_not_keep(&self) {
        self.confirms(self.pages.pending_invalidation(self.ino));
    }

    /// Like `must_not_keep`, but extends an existing pending invalidation, so that its waiters wait for this one too.
    pub fn confirms(&self, pending_invalidation: PendingInvalidation) {
        lock(&self.pending_invalidations).push(pending_invalidation);
    }
}

impl Drop for InUse {
    fn drop(&mut self) {
        if self.pages.records_use.load(Ordering::SeqCst) {
            lock(&self.pages.used).insert(self.ino);
        }
        let mut in_use = self.pages.in_use.lock(self.ino);
        if let Some(requests) = in_use.get_mut(&self.ino) {
            requests.retain(|request| !Arc::ptr_eq(request, &self.request));
            if requests.is_empty() {
                in_use.remove(&self.ino);
            }
        }
        drop(in_use);
        self.end_reading(Phase::Answering);
        let pending_invalidations =
            std::mem::take(self.pending_invalidations.get_mut().unwrap_or_else(PoisonError::into_inner));
        let Some(notifier) = self.pages.notifier.get().filter(|_| !pending_invalidations.is_empty()).cloned() else {
            return;
        };
        let (node, bytes) = (convert::node(self.ino), self.request.bytes.clone());
        self.pages.runtime.spawn(async move {
            log_notify_error(notifier.inval_pages(node, bytes).await.end().await);
            drop(pending_invalidations);
        });
    }
}

#[cfg(test)]
#[path = "pages_tests.rs"]
mod tests;
