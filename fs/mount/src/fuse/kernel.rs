//! What the kernel is let believe, and how it is made to forget.
//!
//! The kernel may believe attributes for as long as this client's lease of them is good, names for less ([`NAME_LIFE`]) but for
//! those below, and bytes for as long as nobody tells it otherwise, while this client believes them itself. When the
//! client stops to, [`Kernel::forget`] first lets answers out that are on their way to the kernel, then has it forget.
//!
//! The kernel cannot be made to forget while it uses something: names while an operation in their directory is under
//! way, pages while they are read or written. Such an operation may itself wait for another node to forget, and a thread
//! that waits in the kernel for its end can wait for ever when the client is killed. So names are believed for so short a
//! time that forgetting them is to wait for that; and pages in use are forgotten when their request has been answered.
//!
//! In directories that are delegated to this client, operations wait for nobody. What it has made there itself may be
//! believed by name for seconds, while the lease is good. The kernel is made to forget these names while the directory is
//! still delegated ([`Kernel::forget_names`]); should it hold on to some, they are waited for as they are for the brief ones.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_client::{Beholder, Filesystem};
use forebay_fuse::session::Notifier;
use forebay_fuse::{Context, Errno};
use forebay_types::{Attr, FileKind, InodeId};
use futures::future::BoxFuture;
use rustc_hash::FxHashMap;
use tokio::runtime::Handle;
use tokio::sync::{Notify, OwnedRwLockReadGuard, RwLock};
use tokio::time::sleep_until;

use crate::fuse::convert;
use crate::fuse::locked::Locked;
use crate::fuse::places::Places;
use crate::fuse::told::{Names, Told};
use crate::fuse::under_way::{Begun, UnderWay};

/// How long the kernel may believe attributes of which this client has something to tell the shard still.
const UNTOLD_LIFE: Duration = Duration::from_secs(1);
/// How long it may believe a name that others may change, and so how long another node may have to wait that does.
const NAME_LIFE: Duration = Duration::from_millis(100);
/// How much less the kernel is told than is waited for: it counts in ticks of up to 10 ms, rounds up at both ends, and begins when the
/// program that asked runs again.
const LATE: Duration = Duration::from_millis(35);
/// Longest wait for the kernel to forget.
const PATIENCE: Duration = Duration::from_secs(2);
/// Longest wait for it to forget names while their directory is still delegated.
const WHILE_DELEGATED: Duration = Duration::from_millis(500);
/// How long pages are waited for that began to be used meanwhile: most are let go at once.
const MOMENT: Duration = Duration::from_millis(20);
/// Pages are locked in units of up to this many bytes, at multiples of their size: a request of a few bytes may hold so
/// many. No less than the largest request, which bounds the unit.
const FOLIO: u64 = 2 << 20;

/// What a name stands for.
type Target = Option<(InodeId, FileKind)>;

/// See the module.
pub(super) struct Kernel {
    fs: Filesystem,
    notifier: OnceLock<Notifier>,
    runtime: Handle,
    told: Arc<Mutex<Told>>,
    places: Mutex<Places>,
    locked: Locked,
    /// Ranges being read or written, whose pages are locked.
    in_use: Mutex<FxHashMap<InodeId, Vec<Arc<Range>>>>,
    more_in_use: Notify,
    /// Writes that may leave pages wrong, until the kernel has forgotten those.
    in_doubt: UnderWay,
    /// Read by answers on their way, written by who wants them to have arrived.
    on_their_way: Arc<RwLock<()>>,
}

/// Bytes of a file, in whole units of what is locked together.
#[derive(Debug)]
struct Range {
    from: u64,
    to: u64,
    /// The kernel must not keep them.
    stale: AtomicBool,
}

/// A range in use, to be held until its request is answered.
pub(super) struct InUse {
    kernel: Arc<Kernel>,
    ino: InodeId,
    range: Arc<Range>,
    doubt: Option<Begun>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Kernel {
    pub fn new(fs: Filesystem, runtime: Handle) -> Arc<Self> {
        let this = Arc::new(Self {
            fs: fs.clone(),
            notifier: OnceLock::new(),
            runtime,
            told: Arc::default(),
            places: Mutex::default(),
            locked: Locked::default(),
            in_use: Mutex::default(),
            more_in_use: Notify::new(),
            in_doubt: UnderWay::default(),
            on_their_way: Arc::default(),
        });
        fs.set_beholder(this.clone());
        this
    }

    /// From now on the kernel can be told; before, it is let believe nothing.
    pub fn reach_by(&self, notifier: Notifier) {
        // Once, when the mount begins.
        let _ = self.notifier.set(notifier);
    }

    /// An answer that the kernel may believe is on its way until the guard is dropped; `None` while somebody waits for such
    /// answers to have arrived.
    fn on_its_way(&self) -> Option<OwnedRwLockReadGuard<()>> {
        self.notifier.get()?;
        self.on_their_way.clone().try_read_owned().ok()
    }

    /// How long the kernel may believe attributes that it is being told.
    pub fn life_of(&self, at: &Context, attr: &Attr) -> Duration {
        let Some(guard) = self.on_its_way() else { return Duration::ZERO };
        let life = self.fs.believes(attr);
        at.hold(guard);
        // Nobody makes the kernel forget what the client itself changes by telling the shard.
        if life > UNTOLD_LIFE && self.fs.has_more_to_tell(attr.ino) { UNTOLD_LIFE } else { life }
    }

    /// How long the kernel may believe what a name stands for, which it is being told. A file's name it looks up each
    /// time, unless nobody else can change the file: with old attributes, which it would not ask for anew, it refuses a
    /// change that the owner may make.
    pub fn life_of_name(&self, at: &Context, dir: InodeId, name: &Bytes, target: Target) -> Duration {
        let Some(guard) = self.on_its_way() else { return Duration::ZERO };
        let is_file = target.is_some_and(|(_, kind)| kind != FileKind::Directory);
        let life = match self.long_life(dir, name, target) {
            Some(life) => life,
            None if is_file => Duration::ZERO,
            None => self.brief_life(dir, name, target),
        };
        at.hold(guard);
        life
    }

    /// The same of a name in a listing. Who lists a directory often looks at all that is in it at once, so files' names are
    /// believed for a moment too: whoever changes a file waits for it.
    pub fn life_of_listed(&self, at: &Context, dir: InodeId, name: &Bytes, target: Target) -> Duration {
        let Some(guard) = self.on_its_way() else { return Duration::ZERO };
        let life = self.long_life(dir, name, target).unwrap_or_else(|| self.brief_life(dir, name, target));
        at.hold(guard);
        life
    }

    /// For a name that nobody but this client changes.
    fn long_life(&self, dir: InodeId, name: &Bytes, target: Target) -> Option<Duration> {
        if !self.notifier.get()?.expires_names() {
            return None;
        }
        let life = self.fs.owns_name(dir, name, target).filter(|life| *life > NAME_LIFE)?;
        let mut told = lock(&self.told);
        let life = life.min(told.worth(dir));
        told.tell(dir, name, target.map(|(ino, _)| ino), Instant::now(), life).then_some(life - LATE)
    }

    fn brief_life(&self, dir: InodeId, name: &Bytes, target: Target) -> Duration {
        let life = self.fs.believes_name(dir, name, target).min(NAME_LIFE);
        if !life.is_zero() {
            lock(&self.told).tell_briefly(dir, target.map(|(ino, _)| ino), Instant::now(), life);
        }
        life.saturating_sub(LATE)
    }

    /// The kernel is being told where something is: it forgets first where else it has had that in mind.
    pub async fn place(&self, parent: InodeId, name: &Bytes, attr: &Attr) {
        let is_elsewhere = attr.kind == FileKind::Directory && lock(&self.places).tell(parent, name, attr.ino);
        if let (true, Some(notifier)) = (is_elsewhere, self.notifier.get()) {
            heard(notifier.prune(convert::node(attr.ino)).await);
        }
    }

    /// A program of this node has moved something from one of these names to the other, or exchanged them.
    pub fn moved(&self, from: (InodeId, &[u8]), to: (InodeId, &[u8])) {
        lock(&self.places).moved(from, to);
    }

    /// Does the work of a request for which the kernel has locked the directories of names, and those that they stand for.
    pub async fn changing<T>(&self, names: &[(InodeId, &[u8])], work: impl Future<Output = T>) -> T {
        let dirs = || {
            let places = lock(&self.places);
            names.iter().flat_map(|&(dir, name)| [Some(dir), places.at(dir, name)]).flatten().collect()
        };
        self.locked.during(dirs, work).await
    }

    /// Ends when names of a directory have ended that this client has stopped believing: a listing must not show what the kernel would deny.
    pub async fn catch_up(&self, dir: InodeId) {
        let end = lock(&self.told).ending(dir);
        if let Some(end) = end {
            // They end by time alone.
            sleep_until(end.into()).await;
        }
    }

    /// Whether the kernel has a directory in mind.
    pub fn has_directory(&self, ino: InodeId) -> bool {
        lock(&self.places).has(ino)
    }

    /// The kernel has forgotten an inode.
    pub fn forgotten(&self, ino: InodeId) {
        lock(&self.places).forget(ino);
    }

    /// A range is being read or written: for the request to hold until it is answered.
    pub fn uses(self: &Arc<Self>, ino: InodeId, offset: u64, len: u64) -> InUse {
        let (from, to) = (offset / FOLIO * FOLIO, (offset.saturating_add(len).div_ceil(FOLIO)).saturating_mul(FOLIO));
        let range = Arc::new(Range { from, to, stale: AtomicBool::new(false) });
        lock(&self.in_use).entry(ino).or_default().push(range.clone());
        self.more_in_use.notify_waiters();
        InUse { kernel: self.clone(), ino, range, doubt: None }
    }

    /// [`Self::uses`] by a write after which the pages may be wrong.
    pub fn uses_in_doubt(self: &Arc<Self>, ino: InodeId, offset: u64, len: u64) -> InUse {
        let mut pages = self.uses(ino, offset, len);
        pages.doubt = Some(self.in_doubt.begin(ino, 0..u64::MAX));
        pages
    }

    /// Ends when no write that has begun leaves a page of a file in doubt: with new attributes the kernel reads its pages unasked.
    pub async fn until_beyond_doubt(&self, ino: InodeId) {
        let _ = tokio::time::timeout(PATIENCE, self.in_doubt.until_over(ino, 0..u64::MAX)).await;
    }

    /// The names in a directory, and an inode's own.
    async fn forget_all_names(&self, ino: InodeId) {
        let (end, own) = {
            let mut told = lock(&self.told);
            (told.take_brief(ino), told.take_name_of(ino))
        };
        let brief = async {
            if let Some(end) = end {
                sleep_until(end.into()).await;
                lock(&self.told).ended_briefly(ino, end);
            }
        };
        // Only so that old attributes refuse nothing ([`Self::life_of_name`]): what the name stands for changes by way of its directory, which
        // waits for it in any case. Whoever has that locked may be waiting for this, by way of any number of others.
        let own = async {
            if let Some((dir, names)) = own {
                let _ = tokio::time::timeout(NAME_LIFE, self.expire_unless_locked(dir, names)).await;
            }
        };
        let names = lock(&self.told).names_in(ino);
        tokio::join!(brief, own, self.expire(ino, names));
    }

    /// Ends when the kernel asks for names again that it has been told for long. Once begun, it goes on if it is dropped.
    async fn expire(&self, dir: InodeId, names: Names) {
        let Some(notifier) = self.notifier.get().filter(|_| !names.is_empty()).cloned() else { return };
        let told = self.told.clone();
        let tell = self.runtime.spawn(async move {
            notifier.expire_names(convert::node(dir), names.clone()).await;
            lock(&told).ended(dir, &names);
        });
        // It is broken off only with the runtime, and the mount.
        let _ = tell.await;
    }

    /// [`Self::expire`], which is not waited for where that would be to wait for a request.
    async fn expire_unless_locked(&self, dir: InodeId, names: Names) {
        tokio::select! {
            biased;
            () = self.expire(dir, names) => {}
            () = self.locked.until(dir) => {}
        }
    }

    /// Ends when ranges of a file have been in use for a moment that were not before.
    async fn more_used(&self, ino: InodeId, before: &[Arc<Range>]) {
        loop {
            let more = self.more_in_use.notified();
            let new = |range: &Arc<Range>| !before.iter().any(|known| Arc::ptr_eq(known, range));
            if lock(&self.in_use).get(&ino).is_some_and(|ranges| ranges.iter().any(new)) {
                return tokio::time::sleep(MOMENT).await;
            }
            more.await;
        }
    }

    async fn forget_inode(&self, ino: InodeId) {
        let Some(notifier) = self.notifier.get() else { return };
        let in_use = lock(&self.in_use).get(&ino).cloned().unwrap_or_default();
        let mut ranges: Vec<(u64, u64)> = Vec::with_capacity(in_use.len());
        for range in &in_use {
            range.stale.store(true, Ordering::Release);
            ranges.push((range.from, range.to));
        }
        ranges.sort_unstable();
        let free = async {
            for (from, to) in gaps(&ranges) {
                heard(
                    notifier.inval_inode(convert::node(ino), from as i64, to.map_or(0, |to| (to - from) as i64)).await,
                );
            }
        };
        // It is being told in any case; what ends is only the wait for it.
        let enough = tokio::select! {
            () = free => false,
            () = self.more_used(ino, &in_use) => true,
            () = tokio::time::sleep(PATIENCE) => true,
        };
        if enough {
            tracing::debug!(%ino, "pages of the file are in use: the kernel forgets them when they are not");
        }
    }
}

impl Beholder for Kernel {
    fn forget(&self, ino: InodeId) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            // Answers that are on their way have been computed from what was believed; they take no time to arrive.
            drop(self.on_their_way.write().await);
            self.forget_all_names(ino).await;
            self.forget_inode(ino).await;
        })
    }

    fn forget_names(&self, dir: InodeId) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            drop(self.on_their_way.write().await);
            let names = lock(&self.told).names_in(dir);
            // What it has not heard by then is waited for by `forget`.
            let _ = tokio::time::timeout(WHILE_DELEGATED, self.expire_unless_locked(dir, names)).await;
        })
    }

    fn checks_permissions(&self) -> bool {
        true
    }
}

impl InUse {
    /// The kernel must not keep the bytes: it forgets them as soon as it has been given them.
    pub fn must_not_be_kept(&self) {
        self.range.stale.store(true, Ordering::Release);
    }
}

impl Drop for InUse {
    fn drop(&mut self) {
        let mut in_use = lock(&self.kernel.in_use);
        if let Some(ranges) = in_use.get_mut(&self.ino) {
            ranges.retain(|range| !Arc::ptr_eq(range, &self.range));
            if ranges.is_empty() {
                in_use.remove(&self.ino);
            }
        }
        drop(in_use);
        let Range { from, to, ref stale } = *self.range;
        if let (true, Some(notifier)) = (stale.load(Ordering::Acquire), self.kernel.notifier.get().cloned()) {
            let (node, doubt) = (convert::node(self.ino), self.doubt.take());
            self.kernel.runtime.spawn(async move {
                heard(notifier.inval_inode(node, from as i64, (to - from) as i64).await);
                drop(doubt);
            });
        }
    }
}

/// A mount that is over believes nothing.
fn heard(result: Result<(), Errno>) {
    if let Err(error) = result
        && error != Errno::ENODEV
    {
        tracing::debug!(%error, "the kernel was not told to forget");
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
#[path = "kernel_tests.rs"]
mod tests;
