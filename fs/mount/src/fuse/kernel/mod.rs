//! Keeps the kernel's attribute, dentry and page caches coherent with the client's leases.
//!
//! The kernel may cache attributes while the client's lease is valid, dentries for a shorter time ([`ENTRY_TIMEOUT`],
//! except as described below), and file data until it is invalidated. When the client invalidates an inode,
//! [`Kernel::forget`] first waits for replies in flight to reach the kernel, then invalidates the kernel's caches.
//!
//! The kernel cannot invalidate what it is using: dentries during an operation in their directory, or pages during a
//! read or write. That operation may itself be waiting for an invalidation on another node. Dentries therefore get a
//! timeout so short that the mount simply waits for it, and page invalidations skip pages in use ([`Pages`]).
//!
//! Operations in a directory delegated to this client never wait for other nodes. Dentries that the client created
//! there may be cached for seconds, within the lease. The mount expires them while it still holds the delegation
//! ([`Kernel::forget_names`]). If the kernel blocks that, the mount waits for their timeouts, as for short-lived
//! dentries.
//!
//! Dentries that were looked up in a [`quiet`] directory are cached for a second, and expired in the same way when its
//! lease is revoked. An operation that blocks this delays the other node by at most that second.
//!
//! [`dentry_expiry`], [`dir_parents`] and [`locked`] track the kernel's dentries; [`pages`] and [`sizes`] track its
//! files.

mod dentry_expiry;
mod dir_parents;
mod handover;
mod locked;
pub(super) mod pages;
mod quiet;
mod replies;
mod sizes;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_client::{ClientError, Filesystem, InvalidationListener, wall_clock};
use forebay_fuse::session::{Notifier, Probe};
use forebay_fuse::{Context, Errno};
use forebay_types::{Attr, FileKind, InodeId};
use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::time::sleep_until;

use crate::export_rule::admits_every_caller;
use crate::fuse::channel::open_files::OpenFiles;
use crate::fuse::inflight_ranges::InflightRanges;
use crate::fuse::{Outcome, convert};
use crate::takeover::notes::timeout_sent;
use dentry_expiry::{CarriedExpiry, DentryExpiry, Name, Names};
use dir_parents::DirParents;
use locked::Locked;
use pages::{INVALIDATION_TIMEOUT, Pages};
use quiet::{QuietDirs, is_old};
use replies::RepliesInFlight;
use sizes::{Sizes, announce};

/// Attribute timeout while the client has changes that it has not yet sent to the shard.
const UNREPORTED_ATTR_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of a dentry that other nodes may change, and so the longest that such a change waits for it.
const ENTRY_TIMEOUT: Duration = Duration::from_millis(100);
/// Timeout of a dentry in a quiet directory.
const QUIET_TIMEOUT: Duration = Duration::from_secs(1);
/// Margin subtracted from the timeouts sent to the kernel. The kernel counts in ticks of up to 10 ms, rounds up at both
/// ends, and starts the timeout only when the requesting thread runs again.
const LATE: Duration = Duration::from_millis(35);
/// Longest wait for the kernel to expire dentries while their directory is still delegated.
const WHILE_DELEGATED: Duration = Duration::from_millis(500);

/// How long a thread may wait to be scheduled after its reply arrives.
pub(super) const WAKING: Duration = Duration::from_millis(100);
/// Maximum number of consecutive `stat` calls made to get the kernel to accept a smaller size.
const MAX_PROBES: u32 = 16;
/// The generation of every inode, because the shards never reuse a number.
pub(super) const GENERATION: u64 = 1;
/// Reply to the mount's own size probe if the kernel's size is not too large.
pub(super) const NOT_SHORTER: Errno = Errno::EALREADY;

/// The inode that a dentry refers to; `None` for a negative dentry.
type Target = Option<(InodeId, FileKind)>;

/// Tracks what the kernel has cached, chooses its timeouts, and invalidates its caches.
pub(super) struct Kernel {
    fs: Filesystem,
    notifier: Arc<OnceLock<Notifier>>,
    probe: OnceLock<Arc<Probe>>,
    runtime: Handle,
    dentry_expiry: Arc<Mutex<DentryExpiry>>,
    dir_parents: Mutex<DirParents>,
    quiet_dirs: Mutex<QuietDirs>,
    locked: Locked,
    pub pages: Arc<Pages>,
    pub sizes: Sizes,
    pub open_files: Arc<OpenFiles>,
    /// The files that the kernel is about to extend too far.
    extending: InflightRanges,
    replies_in_flight: Arc<RepliesInFlight>,
    /// Whether all timeouts are zero, before a [`handover`].
    is_caching_stopped: AtomicBool,
    pub unknown_pages: handover::UnknownPages,
}

/// Whether a reply may give the kernel timeouts. See [`Kernel::begin_reply`].
#[derive(Clone, Copy)]
pub(super) struct Cacheable(bool);

/// Expires dentries when dropped, which happens with the reply to a rename. The notification blocks in the kernel until
/// the rename has created them.
struct Expiry {
    kernel: Arc<Kernel>,
    dir: InodeId,
    names: Names,
}

impl Drop for Expiry {
    fn drop(&mut self) {
        let (kernel, dir, names) = (self.kernel.clone(), self.dir, std::mem::take(&mut self.names));
        self.kernel.runtime.spawn(async move { kernel.expire(dir, names).await });
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Kernel {
    pub fn new(fs: Filesystem, runtime: Handle) -> Arc<Self> {
        let notifier = Arc::new(OnceLock::new());
        let pages = Pages::new(notifier.clone(), runtime.clone());
        let this = Arc::new(Self {
            fs: fs.clone(),
            open_files: Arc::new(OpenFiles::new(pages.page_bytes)),
            pages,
            notifier,
            probe: OnceLock::new(),
            runtime,
            dentry_expiry: Arc::default(),
            dir_parents: Mutex::default(),
            quiet_dirs: Mutex::default(),
            locked: Locked::default(),
            sizes: Sizes::default(),
            extending: InflightRanges::default(),
            replies_in_flight: Arc::default(),
            is_caching_stopped: AtomicBool::new(false),
            unknown_pages: handover::UnknownPages::default(),
        });
        fs.set_invalidation_listener(this.clone());
        this
    }

    /// Lowers the number of dentries that get a long timeout.
    pub fn limit_dentries(&self, count: usize) {
        lock(&self.dentry_expiry).limit(count);
    }

    /// Enables notifications to the kernel. Until this is called, all timeouts are zero.
    pub fn attach_notifier(&self, notifier: Notifier, probe: Arc<Probe>) {
        // Called once, at mount time.
        let _ = (self.notifier.set(notifier), self.probe.set(probe));
    }

    /// Marks a reply as in flight until it has been sent. It is not cacheable while an invalidation is waiting for such
    /// replies to arrive.
    pub fn begin_reply(&self, at: &Context) -> Cacheable {
        let guard = self.notifier.get().and_then(|_| self.replies_in_flight.begin());
        let guard = guard.filter(|_| !self.is_caching_stopped.load(Ordering::SeqCst));
        Cacheable(guard.map(|guard| at.hold(guard)).is_some())
    }

    /// Returns the timeout for attributes that are about to be sent to the kernel.
    pub fn attr_timeout_of(&self, reply: Cacheable, attr: &Attr) -> Duration {
        self.sizes.record_sent(attr);
        let life = if reply.0 { self.attr_ttl(attr) } else { Duration::ZERO };
        if life.is_zero() && attr.kind == FileKind::Regular {
            self.shared(attr.ino, Some(attr.size));
        }
        timeout_sent(Some(convert::node(attr.ino)), life)
    }

    fn attr_ttl(&self, attr: &Attr) -> Duration {
        let (life, has_unreported) = self.fs.attr_ttl_and_changes(attr);
        if self.pages.is_invalidating(attr) {
            return Duration::ZERO;
        }
        // No invalidation is sent when the client's own flush changes the attributes. An empty file has none to flush.
        if has_unreported { life.min(UNREPORTED_ATTR_TIMEOUT) } else { life }
    }

    /// Returns the timeout for a dentry that is about to be sent to the kernel.
    ///
    /// A file's dentry is not cached unless a change of the file expires it. Otherwise the kernel would check
    /// permissions against stale attributes, without refreshing them, and refuse a change that the owner may make.
    pub fn entry_timeout_of(
        self: &Arc<Self>,
        reply: Cacheable,
        dir: InodeId,
        name: &Bytes,
        found: Option<&Attr>,
    ) -> Duration {
        if !reply.0 {
            return Duration::ZERO;
        }
        let target = found.map(|attr| (attr.ino, attr.kind));
        let is_file = target.is_some_and(|(_, kind)| kind != FileKind::Directory);
        let life = match self.long_timeout(dir, name, target).or_else(|| self.quiet_timeout(dir, name, found)) {
            Some(life) => life,
            None if is_file => Duration::ZERO,
            None => self.short_timeout(dir, name, target),
        };
        timeout_sent(None, life)
    }

    /// Returns the timeout for a dentry in a listing. Applications often stat every entry right after listing, so
    /// files' dentries are cached briefly too. A change to such a file waits for the timeout.
    ///
    /// An export rule that treats callers differently must see each lookup: a listing needs no permission to search.
    pub fn listed_entry_timeout(&self, reply: Cacheable, dir: InodeId, name: &Bytes, target: Target) -> Duration {
        if !reply.0 || !admits_every_caller(&self.fs) {
            return Duration::ZERO;
        }
        let life = self.long_timeout(dir, name, target).unwrap_or_else(|| self.short_timeout(dir, name, target));
        timeout_sent(None, life)
    }

    /// Returns a long timeout if only this client can change the dentry.
    fn long_timeout(&self, dir: InodeId, name: &Bytes, target: Target) -> Option<Duration> {
        if !self.notifier.get()?.expires_names() {
            return None;
        }
        let life =
            self.fs.delegated_entry_ttl(dir, name, target.map(|(ino, _)| ino)).filter(|life| *life > ENTRY_TIMEOUT)?;
        let mut dentry_expiry = lock(&self.dentry_expiry);
        let life = life.min(dentry_expiry.next_timeout(dir));
        dentry_expiry.tell(dir, name, target.map(|(ino, _)| ino), Instant::now(), life).then_some(life - LATE)
    }

    /// Whether a directory is [`quiet`]. A split one never is: it is changed under the leases of its partitions.
    fn is_quiet(&self, dir: InodeId) -> bool {
        self.fs.cached_attr(dir).is_some_and(|attr| attr.parts == 0 && is_old(&attr, wall_clock()))
            && self.fs.has_lease(dir)
            && !self.fs.writes_behind(dir)
    }

    /// Returns a long timeout if the dentry is in a quiet directory, and its inode is leased too.
    fn quiet_timeout(self: &Arc<Self>, dir: InodeId, name: &Bytes, found: Option<&Attr>) -> Option<Duration> {
        // Only one dentry of an inode is expired when it changes, and the writer of a busy file must not wait for that.
        let suits = |attr: &Attr| attr.kind == FileKind::Directory || (attr.nlink == 1 && is_old(attr, wall_clock()));
        let is_wanted = self.notifier.get()?.expires_names() && found.is_none_or(suits) && self.is_quiet(dir);
        if !is_wanted || !admits_every_caller(&self.fs) {
            return None;
        }
        // The clock is read first, so that the dentry cannot outlast a lease.
        let (now, target) = (Instant::now(), found.map(|attr| (attr.ino, attr.kind)));
        let leased = found.map_or(QUIET_TIMEOUT, |attr| self.fs.attr_ttl(attr));
        let life = self.fs.entry_ttl(dir, name, target).min(leased).min(QUIET_TIMEOUT);
        // A copy, because the name is a slice of the kernel's request.
        let (name, ino) = (Bytes::copy_from_slice(name), found.map(|attr| attr.ino));
        if life <= ENTRY_TIMEOUT || !lock(&self.dentry_expiry).tell(dir, &name, ino, now, life) {
            return None;
        }
        if lock(&self.quiet_dirs).tell(dir, now, life) {
            self.runtime.spawn(self.clone().watch_quiet_dirs());
        }
        Some(life - LATE)
    }

    /// Expires the dentries of directories that have stopped being quiet, as soon as short-lived ones would time out.
    /// No invalidation reports the client's own changes, nor the leases that it drops because of them.
    async fn watch_quiet_dirs(self: Arc<Self>) {
        loop {
            tokio::time::sleep(ENTRY_TIMEOUT).await;
            let now = Instant::now();
            let reviewed = lock(&self.quiet_dirs).review(now);
            let Some([timed_out, quiet]) = reviewed else { return };
            for dir in timed_out {
                let mut dentry_expiry = lock(&self.dentry_expiry);
                let names = dentry_expiry.names_due(dir, now);
                dentry_expiry.ended(dir, &names);
            }
            for dir in quiet.into_iter().filter(|dir| !self.is_quiet(*dir)) {
                let Some(end) = lock(&self.quiet_dirs).disturb(dir) else { continue };
                let (kernel, names) = (self.clone(), lock(&self.dentry_expiry).names_due(dir, end));
                self.runtime.spawn(async move { kernel.expire(dir, names).await });
            }
        }
    }

    fn short_timeout(&self, dir: InodeId, name: &Bytes, target: Target) -> Duration {
        let life = self.fs.entry_ttl(dir, name, target).min(ENTRY_TIMEOUT);
        if !life.is_zero() {
            lock(&self.dentry_expiry).record_short_lived(dir, target.map(|(ino, _)| ino), Instant::now(), life);
        }
        life.saturating_sub(LATE)
    }

    /// Call before sending a dentry. If the kernel has this directory under another parent, prunes that dentry first.
    pub async fn place(&self, parent: InodeId, name: &Bytes, attr: &Attr) {
        let is_elsewhere = attr.kind == FileKind::Directory && {
            let mut dir_parents = lock(&self.dir_parents);
            let is_elsewhere = dir_parents.tell(parent, name, attr.ino);
            dir_parents.found(attr);
            is_elsewhere
        };
        if let (true, Some(notifier)) = (is_elsewhere, self.notifier.get()) {
            log_notify_error(notifier.prune(convert::node(attr.ino)).await);
        }
    }

    /// Records that a local application renamed `from` to `to`, or exchanged them.
    pub fn moved(self: &Arc<Self>, at: &Context, from: (InodeId, &Bytes), to: (InodeId, &Bytes), exchanged: bool) {
        lock(&self.dir_parents).moved((from.0, from.1), (to.0, to.1));
        let now = Instant::now();
        let [there, back] = [from, to].map(|(dir, name)| lock(&self.dentry_expiry).carried(dir, name, now));
        self.carry(at, to, there, now);
        if exchanged {
            self.carry(at, from, back, now);
        }
    }

    /// A renamed dentry keeps its timeout. Unless the new directory is delegated to this client, a change to it might
    /// trigger no invalidation, so the dentry is expired right after the rename.
    fn carry(self: &Arc<Self>, at: &Context, (dir, name): (InodeId, &Bytes), carried: CarriedExpiry, now: Instant) {
        // Record it first, so that any later release of the directory finds it.
        let is_noted = lock(&self.dentry_expiry).carry(dir, name, carried, now);
        let is_own = |long: &Name| is_noted && self.fs.delegated_entry_ttl(dir, name, long.target).is_some();
        let until = carried.long.filter(|long| !is_own(long)).map(|long| long.until).max(carried.brief);
        if let Some(until) = until.filter(|_| self.notifier.get().is_some_and(Notifier::expires_names)) {
            at.hold(Expiry { kernel: self.clone(), dir, names: vec![(name.clone(), until)] });
        }
    }

    /// Runs a request for which the kernel holds locks on the parents of `names` and on the directories they refer to.
    pub async fn changing<T>(&self, names: &[(InodeId, &[u8])], work: impl Future<Output = T>) -> T {
        let dirs = || {
            let dir_parents = lock(&self.dir_parents);
            names.iter().flat_map(|&(dir, name)| [Some(dir), dir_parents.at(dir, name)]).flatten().collect()
        };
        self.locked.during(dirs, work).await
    }

    /// Waits until the directory's invalidated dentries have expired in the kernel, so that a listing does not show an
    /// entry that a lookup would deny.
    pub async fn catch_up(&self, dir: InodeId) {
        let brief = lock(&self.dentry_expiry).ending(dir);
        let quiet = lock(&self.quiet_dirs).ending(dir);
        if let Some(end) = brief.max(quiet) {
            // They can only time out, because the listing holds the directory's lock.
            sleep_until(end.into()).await;
        }
    }

    /// Whether the kernel has this directory cached.
    pub fn has_directory(&self, ino: InodeId) -> bool {
        lock(&self.dir_parents).has(ino)
    }

    /// Handles FORGET: the kernel has dropped `lookups` references to the inode.
    pub fn forgotten(&self, ino: InodeId, lookups: u64) {
        lock(&self.dir_parents).forget(ino, lookups);
    }

    /// Returns attributes for GETATTR once it is safe to send them. After the reply, the kernel serves reads from its
    /// page cache, up to the size it has, with no further request. `reads` is true if the request precedes a read.
    pub async fn attributes(&self, ino: InodeId, thread: u32, reads: bool) -> Outcome<Attr> {
        let size = self.sizes.watch(ino);
        let attr = match self.fs.getattr(ino).await {
            Err(gone @ ClientError::Posix(forebay_types::Errno::NoEntry)) => {
                lock(&self.dir_parents).remains(ino).ok_or(gone)?
            }
            found => found?,
        };
        if attr.kind != FileKind::Regular {
            return Ok(attr);
        }
        let is_early = !reads && self.sizes.may_be_early(&attr, thread);
        if !(reads || is_early || self.pages.is_invalidating(&attr) || self.sizes.may_be_behind(&attr)) {
            return Ok(attr);
        }
        self.sizes.record_sent(&attr);
        let settled = Box::pin(async {
            self.pages.until_invalidated(ino).await;
            // Another node may have extended a file before this one acquired it.
            let is_own = || self.fs.is_delegated_file(ino) && !self.sizes.may_be_behind(&attr);
            let is_sure = !is_early && (attr.sealed || self.sizes.is_sure(&attr) || is_own());
            if let (false, Some(notifier)) = (is_sure, self.notifier.get()) {
                log_notify_error(size.tell(|notice| announce(notifier.clone(), ino, notice)).await);
            }
            if reads {
                self.shorten(&attr).await;
            }
        });
        if reads {
            settled.await;
        } else {
            let _ = tokio::time::timeout(INVALIDATION_TIMEOUT, settled).await;
        }
        Ok(attr)
    }

    /// Runs a request that changes a file's size.
    pub async fn resizing(&self, ino: InodeId, work: impl Future<Output = Outcome<Attr>>) -> Outcome<Attr> {
        self.sizes.cutting(ino, INVALIDATION_TIMEOUT);
        let attr = work.await?;
        let _ = tokio::time::timeout(INVALIDATION_TIMEOUT, self.sizes.cut(&attr)).await;
        self.sizes.cutting(ino, Duration::ZERO);
        Ok(attr)
    }

    /// Call before replying to a write. Another node may truncate the file before the kernel applies the new size.
    pub fn written(&self, ino: InodeId) {
        if !self.fs.writes_behind(ino) {
            self.sizes.unsteady(ino, WAKING);
        }
    }

    /// Call before replying to an append that landed before the kernel's offset, because another node has truncated the
    /// file. The kernel will extend the file to `end` when the writer runs again, and a read in progress would then take
    /// the padding of the last page for data. So [`Self::shorten`] waits for that.
    pub fn appended_after_truncation(self: &Arc<Self>, ino: InodeId, end: u64) {
        self.sizes.unsteady(ino, INVALIDATION_TIMEOUT);
        let (kernel, extending) = (self.clone(), self.extending.begin(ino, 0..1));
        self.runtime.spawn(async move {
            let _ = tokio::time::timeout(WAKING, kernel.until_extended(ino, end)).await;
            drop(extending);
        });
    }

    /// Waits until the kernel's size is at least `end`. Returns `None` if that size cannot be read.
    async fn until_extended(&self, ino: InodeId, end: u64) -> Option<()> {
        let generation = self.fs.getattr(ino).await.ok()?.generation;
        let file = self.probe.get()?.open(convert::node(ino), generation).await.ok()?;
        while file.size().ok()? < end {
            // The kernel does not report that it has completed a write.
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        Some(())
    }

    /// Makes the kernel fetch an inode's attributes again. This never waits for a request.
    pub async fn invalidate_attributes(&self, ino: InodeId) {
        if let Some(notifier) = self.notifier.get() {
            log_notify_error(notifier.inval_attributes(convert::node(ino)).await);
        }
    }

    /// Notifies the kernel of a write that bypassed it: the file may be longer, and its times have changed. The size is
    /// sent at once, because a mapping does not request it.
    ///
    /// Without a lease, asking for the size would end the range leases of all nodes. The kernel then gets the end of the
    /// write, as from a write of its own, unless `written_end` cannot vouch for that.
    pub async fn report_bypassed_write(&self, ino: InodeId, written_end: impl FnOnce() -> Option<u64>) {
        let Some(notifier) = self.notifier.get() else { return };
        let (size, node) = (self.sizes.watch(ino), convert::node(ino));
        let notice = self.fs.seen(ino).is_none().then(|| self.sizes.begin_notice(ino));
        if let Some((end, _notice)) = written_end().zip(notice) {
            log_notify_error(notifier.grow(node, end).await);
        } else if let Ok(attr) = self.fs.getattr(ino).await {
            self.sizes.record_sent(&attr);
            log_notify_error(size.tell(|notice| announce(notifier.clone(), ino, notice)).await);
        }
        log_notify_error(notifier.inval_attributes(node).await);
        self.written(ino);
    }

    /// The size that the kernel has for a file, unless that cannot be read. This needs no lease.
    pub async fn cached_size(&self, ino: InodeId) -> Option<u64> {
        let open = self.probe.get()?.open(convert::node(ino), GENERATION);
        Box::pin(tokio::time::timeout(INVALIDATION_TIMEOUT, open)).await.ok()?.ok()?.size().ok()
    }

    /// See [`Sizes::shared`].
    pub fn shared(&self, ino: InodeId, size: Option<u64>) {
        self.sizes.shared(ino, size, |ino| self.open_files.is_open(ino));
    }

    /// Call before filling pages with data up to `end`. If the kernel's size may be smaller, sends it the file's size and
    /// returns true.
    pub async fn lengthen(&self, ino: InodeId, end: u64) -> Outcome<bool> {
        let Some(notifier) = self.notifier.get().filter(|_| self.sizes.may_end_before(ino, end)) else {
            return Ok(false);
        };
        let size = self.sizes.watch(ino);
        self.sizes.record_sent(&Box::pin(self.fs.getattr(ino)).await?);
        let told = Box::pin(size.tell(|notice| announce(notifier.clone(), ino, notice))).await;
        log_notify_error(told);
        Ok(told.is_ok())
    }

    /// Call before a reply that makes the kernel extend a file to `size`. It would zero its last page from the size that
    /// it has, where another node's data may be.
    pub async fn extend_first(&self, ino: InodeId, size: u64) {
        if let Some(notifier) = self.notifier.get().filter(|_| self.sizes.may_end_before(ino, size)) {
            log_notify_error(Box::pin(notifier.grow(convert::node(ino), size)).await);
        }
    }

    /// Makes the kernel drop a size from before the file's last truncation. Returns false if the caller must retry,
    /// because the kernel accepts no size while a local application is changing it.
    pub async fn shorten(&self, attr: &Attr) -> bool {
        // A short reply to a READ shrinks the kernel's size too.
        self.sizes.record_sent(attr);
        if self.sizes.is_short_enough(attr) {
            return true;
        }
        self.extending.until_done(attr.ino, 0..1).await;
        let begun = Instant::now();
        match Box::pin(tokio::time::timeout(INVALIDATION_TIMEOUT, self.probe(attr))).await {
            Ok(Ok(()) | Err(NOT_SHORTER)) => self.sizes.shortened(attr, begun),
            Ok(Err(Errno::EBUSY)) => return false,
            failed => tracing::debug!(ino = %attr.ino, ?failed, "the kernel may have a stale, larger file size"),
        }
        true
    }

    async fn probe(&self, attr: &Attr) -> Result<(), Errno> {
        let (notifier, probe) = self.notifier.get().zip(self.probe.get()).ok_or(Errno::ENODEV)?;
        let file = probe.open(convert::node(attr.ino), attr.generation).await?;
        // After these two steps no older size can arrive: notifications have been delivered, and the kernel discards
        // replies still in flight.
        self.sizes.cut(attr).await;
        notifier.inval_attributes(convert::node(attr.ino)).await?;
        for _ in 0..MAX_PROBES {
            let found = file.size()?;
            if found <= attr.size {
                return Ok(());
            }
            // The kernel then zeroes the rest of the last page, which must not have received new data by then.
            let (pending_invalidation, mut asked) = (self.pages.pending_invalidation(attr.ino), file.ask(found));
            match asked.unless_held().await {
                Some(answered) => answered?,
                None => self.pages.keep_pending_during(asked, pending_invalidation),
            }
        }
        Err(Errno::EBUSY)
    }

    /// If the request comes from the mount's own size probe, returns the size that the probe found in the kernel.
    pub fn probed_size(&self, at: &Context) -> Option<u64> {
        self.probe.get()?.found_by(at.caller())
    }

    /// Expires the inode's own dentry and, for a directory, the dentries in it.
    async fn expire_all_dentries(&self, ino: InodeId) {
        let (end, own) = {
            let mut dentry_expiry = lock(&self.dentry_expiry);
            (dentry_expiry.take_short_lived(ino), dentry_expiry.take_name_of(ino))
        };
        let brief = async {
            if let Some(end) = end {
                sleep_until(end.into()).await;
                lock(&self.dentry_expiry).short_lived_expired(ino, end);
            }
        };
        // This only keeps stale attributes from failing a permission check ([`Self::entry_timeout_of`]). A change to the
        // dentry itself goes through its directory, which always waits for it. The wait is bounded because the holder
        // of the directory's lock may be waiting for this invalidation, through any number of other nodes.
        let own = async {
            if let Some((dir, names)) = own {
                let _ = tokio::time::timeout(ENTRY_TIMEOUT, self.expire_unless_locked(dir, names)).await;
            }
        };
        let names = lock(&self.dentry_expiry).names_in(ino);
        let quiet = lock(&self.quiet_dirs).begin_ending(ino);
        tokio::join!(brief, own, self.expire(ino, names));
        if let Some(end) = quiet {
            lock(&self.quiet_dirs).ended(ino, end);
        }
    }

    /// Expires long-lived dentries and waits until the kernel will revalidate them. Once started, it continues even if
    /// the future is dropped.
    async fn expire(&self, dir: InodeId, names: Names) {
        let Some(notifier) = self.notifier.get().filter(|_| !names.is_empty()).cloned() else { return };
        let dentry_expiry = self.dentry_expiry.clone();
        // A thread that revalidates a dentry holds no lock, and sets the timeout when it runs again. That would undo a
        // notification that overtook it.
        let sent = lock(&self.quiet_dirs).last_sent(dir);
        let woken = sent.map(|sent| sent + WAKING).filter(|woken| Instant::now() < *woken);
        let tell = self.runtime.spawn(async move {
            notifier.expire_names(convert::node(dir), names.clone()).await;
            if let Some(woken) = woken {
                sleep_until(woken.into()).await;
                notifier.expire_names(convert::node(dir), names.clone()).await;
            }
            lock(&dentry_expiry).ended(dir, &names);
        });
        // The task is cancelled only when the runtime, and so the mount, shuts down.
        let _ = tell.await;
    }

    /// Like [`Self::expire`], but stops waiting if a blocked request holds the directory's lock.
    async fn expire_unless_locked(&self, dir: InodeId, names: Names) {
        tokio::select! {
            biased;
            () = self.expire(dir, names) => {}
            () = self.locked.until(dir) => {}
        }
    }
}

impl InvalidationListener for Kernel {
    fn forget(&self, ino: InodeId) -> BoxFuture<'_, ()> {
        let pending_invalidation = self.pages.pending_invalidation(ino);
        self.shared(ino, self.fs.seen(ino).map(|attr| attr.size));
        Box::pin(async move {
            let _unlimited = crate::io_limit::LIMITS.invalidating(ino);
            // Replies in flight were built from the state being invalidated. They arrive quickly, so wait for them.
            self.replies_in_flight.until_arrived().await;
            self.expire_all_dentries(ino).await;
            self.pages.forget(ino, pending_invalidation).await;
        })
    }

    fn forget_names(&self, dir: InodeId) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let _unlimited = crate::io_limit::LIMITS.invalidating(dir);
            self.replies_in_flight.until_arrived().await;
            let names = lock(&self.dentry_expiry).names_in(dir);
            // `forget` waits for any dentries that have not expired by then.
            let _ = tokio::time::timeout(WHILE_DELEGATED, self.expire_unless_locked(dir, names)).await;
        })
    }

    fn checks_permissions(&self) -> bool {
        true
    }
}

/// Logs a failed notification. `ENODEV` is ignored, because an unmounted filesystem has no caches.
pub(super) fn log_notify_error(result: Result<(), Errno>) {
    if let Err(error) = result
        && error != Errno::ENODEV
    {
        tracing::debug!(%error, "cannot invalidate the kernel's cache");
    }
}
