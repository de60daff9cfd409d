//! The kernel's pages of files: nobody finds one that is older than a write which ended before.
//!
//! Mappings and `splice` ask nobody, so pages are filled under a lease, and forgotten before that is given back. The kernel cannot forget those that a
//! request has locked, and that may wait for another node, which waits for this one. But nobody can read them either: notices go around them
//! ([`Pages::sweep`]), and what a READ has found under a lease that was given back is not told ([`Phase`]).
//!
//! Where that fails, a file is *in doubt*. Its attributes are not believed then, so the kernel asks for them before a `read`, and is answered when the
//! pages that were in doubt have been forgotten. Invariant: every page is as a lease says, or its file is in doubt.

use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use forebay_fuse::session::{Blocking, Notifier};
use forebay_types::{Attr, FileKind, InodeId};
use nix::unistd::{SysconfVar, sysconf};
use rustc_hash::FxHashMap;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::fuse::convert;
use crate::fuse::kernel::{heard, lock};
use crate::fuse::under_way::{Begun, UnderWay};

/// Longest wait for pages to be forgotten, by all but those who are going to read them.
pub(in crate::fuse) const PATIENCE: Duration = Duration::from_secs(2);
/// How long a lease is kept for a READ that has begun under it: beside a node that writes without pause none would end otherwise. It is twice as
/// long after each lease that the READ has lost so, until that is more than [`PATIENCE`].
const READ_PATIENCE: Duration = Duration::from_millis(100);
/// How long a notice may be held by what no request accounts for, while requests wait: by one that the kernel has not sent yet, or a large folio.
const UNKNOWN_PATIENCE: Duration = Duration::from_millis(200);
/// Notices of one sweep that may be left waiting in the kernel. Each has a thread.
const MOST_HELD: usize = 32;

/// A file is in doubt until the last clone of this is dropped.
pub(in crate::fuse) type Doubt = Arc<Begun>;

/// What a request is doing with pages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::fuse) enum Phase {
    /// A READ has nothing that it may tell.
    Waiting,
    /// It is finding bytes under a lease.
    Reading,
    /// Its answer is on the way.
    Answering,
    /// A program's WRITE. The last page is locked where the kernel does not have the rest of it.
    Writing,
    /// A WRITE of mapped pages, as notices themselves cause them.
    WritingBack,
}

/// See the module.
pub(in crate::fuse) struct Pages {
    notifier: Arc<OnceLock<Notifier>>,
    runtime: Handle,
    pub page_bytes: u64,
    in_use: Mutex<FxHashMap<InodeId, Vec<Arc<Request>>>>,
    /// A READ is not [`Phase::Reading`] any more.
    has_read: Notify,
    in_doubt: UnderWay,
}

struct Request {
    /// Whole pages.
    bytes: Range<u64>,
    since: Instant,
    phase: Mutex<Phase>,
    /// Leases that were given back while it was reading.
    lost: AtomicU32,
}

/// Pages in use, to be held until their request is answered.
pub(in crate::fuse) struct InUse {
    pages: Arc<Pages>,
    ino: InodeId,
    request: Arc<Request>,
    /// There where the kernel must not keep them.
    doubts: Mutex<Vec<Doubt>>,
}

/// Bytes whose pages requests may keep locked for long.
#[derive(Default, Debug)]
struct Obstacles {
    /// They have nothing that could be forgotten.
    empty: Vec<Range<u64>>,
    /// Only a notice finds out whether they are locked.
    written: Vec<Range<u64>>,
    /// They are locked for a moment, and can be read then.
    answered: Vec<Range<u64>>,
}

impl Obstacles {
    /// Whether it is a write that holds up a notice of a piece.
    fn is_written(&self, piece: &Range<u64>) -> bool {
        self.written.iter().any(|range| range.contains(&piece.start))
            && !self.answered.iter().any(|range| range.start < piece.end && piece.start < range.end)
    }

    /// What notices are sent of for some bytes, so that none is held up for others.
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
        let (in_use, has_read, in_doubt) = Default::default();
        Arc::new(Self { notifier, runtime, page_bytes, in_use, has_read, in_doubt })
    }

    /// Bytes are being read or written.
    pub fn uses(self: &Arc<Self>, ino: InodeId, bytes: &Range<u64>, phase: Phase) -> InUse {
        let bytes = self.whole(bytes);
        let request =
            Arc::new(Request { bytes, since: Instant::now(), phase: Mutex::new(phase), lost: AtomicU32::new(0) });
        lock(&self.in_use).entry(ino).or_default().push(request.clone());
        InUse { pages: self.clone(), ino, request, doubts: Mutex::default() }
    }

    fn requests(&self, ino: InodeId) -> Vec<Arc<Request>> {
        lock(&self.in_use).get(&ino).cloned().unwrap_or_default()
    }

    pub fn doubt(&self, ino: InodeId) -> Doubt {
        Arc::new(self.in_doubt.begin(ino, 0..u64::MAX))
    }

    /// A doubt lasts until the kernel has done something.
    pub fn doubt_during(&self, call: Blocking, doubt: Doubt) {
        self.runtime.spawn(async move {
            heard(call.end().await);
            drop(doubt);
        });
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

    /// Has the kernel forget the attributes and pages of an inode that is not believed any more.
    pub async fn forget(self: &Arc<Self>, ino: InodeId, doubt: Doubt) {
        self.forget_some(ino, 0..u64::MAX, doubt).await;
    }

    /// Has it forget the pages of some bytes, also those that are being filled with what was found by now. Once begun, it goes on if it is dropped.
    pub async fn forget_some(self: &Arc<Self>, ino: InodeId, bytes: Range<u64>, doubt: Doubt) {
        let (this, bytes) = (self.clone(), self.whole(&bytes));
        if self.requests(ino).is_empty() {
            return self.forget_bytes(ino, bytes, doubt).await;
        }
        let forget = self.runtime.spawn(async move {
            this.end_reading(ino, &bytes).await;
            this.forget_bytes(ino, bytes, doubt).await;
        });
        // It is broken off only with the runtime, and the mount.
        let _ = forget.await;
    }

    /// The pages that some bytes are in.
    fn whole(&self, bytes: &Range<u64>) -> Range<u64> {
        let end = bytes.end.checked_next_multiple_of(self.page_bytes).unwrap_or(u64::MAX);
        bytes.start / self.page_bytes * self.page_bytes..end
    }

    /// Has it forget what a program is writing without a lease. Of pages that it has not read it keeps those that are written whole.
    pub async fn forget_written(self: &Arc<Self>, ino: InodeId, bytes: &Range<u64>) {
        let whole = bytes.start.next_multiple_of(self.page_bytes)..bytes.end / self.page_bytes * self.page_bytes;
        if !whole.is_empty() {
            self.forget_bytes(ino, whole, self.doubt(ino)).await;
        }
    }

    /// READs of some bytes that have begun under the last lease end, or begin again under the next.
    async fn end_reading(&self, ino: InodeId, bytes: &Range<u64>) {
        let mut requests = self.requests(ino);
        requests.retain(|request| request.bytes.start < bytes.end && bytes.start < request.bytes.end);
        let Some(patience) = requests.iter().map(|request| request.patience()).max() else { return };
        let ended = async {
            loop {
                let has_read = self.has_read.notified();
                if requests.iter().all(|request| *lock(&request.phase) != Phase::Reading) {
                    return;
                }
                has_read.await;
            }
        };
        if timeout(patience.min(PATIENCE), ended).await.is_err() {
            for request in requests.iter().filter(|request| request.end_reading(Phase::Waiting)) {
                request.lost.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Where the kernel holds on to pages this ends all the same, and the doubt lasts. Once begun, it goes on if it is dropped.
    async fn forget_bytes(self: &Arc<Self>, ino: InodeId, bytes: Range<u64>, doubt: Doubt) {
        let Some(notifier) = self.notifier.get() else { return };
        let (this, by) = (self.clone(), notifier.clone());
        let sweep = self.runtime.spawn(async move { this.sweep(&by, ino, bytes, doubt).await });
        if timeout(PATIENCE, sweep).await.is_err() {
            tracing::debug!(%ino, "the kernel takes long to forget pages of the file");
            heard(notifier.inval_attributes(convert::node(ino)).await);
        }
    }

    /// Sends notices until every page of some bytes is forgotten or locked. One that a request holds up is left to itself, and others go around.
    async fn sweep(&self, notifier: &Notifier, ino: InodeId, bytes: Range<u64>, doubt: Doubt) {
        let (mut pieces, mut held) = (self.obstacles(ino).around(&bytes), 0);
        while let Some(piece) = pieces.pop() {
            let (mut notice, since) = (notifier.inval_pages(convert::node(ino), piece.clone()).await, Instant::now());
            while notice.unless_held().await.map(heard).is_none() {
                let obstacles = self.obstacles(ino);
                let rest = obstacles.around(&piece);
                let is_known = rest != std::slice::from_ref(&piece);
                if is_known && held < MOST_HELD {
                    pieces.extend(rest);
                    held += 1;
                    break;
                }
                let others_wait = !(obstacles.empty.is_empty() && obstacles.written.is_empty());
                // Not the write holds it where a READ of the page is being answered, or was a moment ago.
                let is_written = obstacles.is_written(&piece) && notice.is_held();
                if is_known || is_written || since.elapsed() > if others_wait { UNKNOWN_PATIENCE } else { PATIENCE } {
                    self.doubt_during(notice, doubt.clone());
                    break;
                }
            }
        }
    }

    fn obstacles(&self, ino: InodeId) -> Obstacles {
        /// Pages that are written back for longer may wait for another node.
        const WRITE_BACK: Duration = Duration::from_millis(20);
        let mut all = Obstacles::default();
        for request in self.requests(ino) {
            let bytes = request.bytes.clone();
            match *lock(&request.phase) {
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
    fn patience(&self) -> Duration {
        READ_PATIENCE.saturating_mul(2u32.saturating_pow(self.lost.load(Ordering::Relaxed)))
    }

    /// Whether it was reading still.
    fn end_reading(&self, next: Phase) -> bool {
        let mut phase = lock(&self.phase);
        let was = *phase == Phase::Reading;
        if was {
            *phase = next;
        }
        was
    }
}

impl InUse {
    /// A READ begins to find bytes, if the file is `believed`: its lease is kept for that.
    pub fn begin_reading(&self, believed: impl FnOnce() -> Option<Attr>) -> Option<Attr> {
        let mut phase = lock(&self.request.phase);
        believed().inspect(|_| *phase = Phase::Reading)
    }

    /// It has found them, and goes on as this says. False where the lease was given back meanwhile: then it is waiting again.
    pub fn end_reading(&self, next: Phase) -> bool {
        let was = self.request.end_reading(next);
        self.pages.has_read.notify_waiters();
        was
    }

    /// Whether no lease is kept for as long as the READ takes.
    pub fn is_too_slow(&self) -> bool {
        self.request.patience() > PATIENCE
    }

    /// The kernel must not keep the pages of the request: it forgets them as soon as that is answered.
    pub fn must_not_keep(&self) {
        self.confirms(self.pages.doubt(self.ino));
    }

    /// The same where they have been in doubt already: who waits for that waits for this too.
    pub fn confirms(&self, doubt: Doubt) {
        lock(&self.doubts).push(doubt);
    }
}

impl Drop for InUse {
    fn drop(&mut self) {
        let mut in_use = lock(&self.pages.in_use);
        if let Some(requests) = in_use.get_mut(&self.ino) {
            requests.retain(|request| !Arc::ptr_eq(request, &self.request));
            if requests.is_empty() {
                in_use.remove(&self.ino);
            }
        }
        drop(in_use);
        self.end_reading(Phase::Answering);
        let doubts = std::mem::take(&mut *lock(&self.doubts));
        let Some(notifier) = self.pages.notifier.get().filter(|_| !doubts.is_empty()).cloned() else { return };
        let (node, bytes) = (convert::node(self.ino), self.request.bytes.clone());
        self.pages.runtime.spawn(async move {
            heard(notifier.inval_pages(node, bytes).await.end().await);
            drop(doubts);
        });
    }
}

#[cfg(test)]
#[path = "pages_tests.rs"]
mod tests;
