//! What the kernel is let believe, and how it is made to forget.
//!
//! The kernel may believe attributes for as long as this client's lease of them is good, names for less ([`NAME_LIFE`]) but for
//! those below, and bytes for as long as nobody tells it otherwise, while this client believes them itself. When the
//! client stops to, [`Kernel::forget`] first lets answers out that are on their way to the kernel, then has it forget.
//!
//! The kernel cannot be made to forget while it uses something: names while an operation in their directory is under
//! way, pages while they are read or written. Such an operation may itself wait for another node to forget. So names are believed for so short a
//! time that forgetting them is to wait for that; and notices go around pages in use ([`Pages`]).
//!
//! In directories that are delegated to this client, operations wait for nobody. What it has made there itself may be
//! believed by name for seconds, while the lease is good. The kernel is made to forget these names while the directory is
//! still delegated ([`Kernel::forget_names`]); should it hold on to some, they are waited for as they are for the brief ones.
//!
//! What it is known to have is kept in a table each: [`told`], [`places`] and [`locked`] of names, [`pages`] and [`sizes`] of files.

mod locked;
pub(super) mod pages;
mod places;
mod sizes;
mod told;

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_client::{Beholder, ClientError, Filesystem};
use forebay_fuse::session::{Notifier, Probe};
use forebay_fuse::{Context, Errno};
use forebay_types::{Attr, FileKind, InodeId};
use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::{OwnedRwLockReadGuard, RwLock};
use tokio::time::sleep_until;

use crate::fuse::{Outcome, convert};
use locked::Locked;
use pages::{PATIENCE, Pages};
use places::Places;
use sizes::Sizes;
use told::{Carried, Name, Names, Told};

/// How long the kernel may believe attributes of which this client has something to tell the shard still.
const UNTOLD_LIFE: Duration = Duration::from_secs(1);
/// How long it may believe a name that others may change, and so how long another node may have to wait that does.
const NAME_LIFE: Duration = Duration::from_millis(100);
/// How much less the kernel is told than is waited for: it counts in ticks of up to 10 ms, rounds up at both ends, and begins when the
/// program that asked runs again.
const LATE: Duration = Duration::from_millis(35);
/// Longest wait for the kernel to forget names while their directory is still delegated.
const WHILE_DELEGATED: Duration = Duration::from_millis(500);

/// How long a program that has its answer may have to wait for a processor.
const WAKING: Duration = Duration::from_millis(100);
/// How often in a row the kernel is made to ask for a smaller size.
const QUESTIONS: u32 = 16;
/// The answer to the mount's own question where the kernel's size is not too large.
pub(super) const NOT_SHORTER: Errno = Errno::EALREADY;

/// What a name stands for.
type Target = Option<(InodeId, FileKind)>;

/// See the module.
pub(super) struct Kernel {
    fs: Filesystem,
    notifier: Arc<OnceLock<Notifier>>,
    probe: OnceLock<Arc<Probe>>,
    runtime: Handle,
    told: Arc<Mutex<Told>>,
    places: Mutex<Places>,
    locked: Locked,
    pub pages: Arc<Pages>,
    pub sizes: Sizes,
    /// Read by answers on their way, written by who wants them to have arrived.
    on_their_way: Arc<RwLock<()>>,
}

/// Names that expire when this is dropped, with the answer to a rename. The notice waits in the kernel until that has made them.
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
        let this = Arc::new(Self {
            fs: fs.clone(),
            pages: Pages::new(notifier.clone(), runtime.clone()),
            notifier,
            probe: OnceLock::new(),
            runtime,
            told: Arc::default(),
            places: Mutex::default(),
            locked: Locked::default(),
            sizes: Sizes::default(),
            on_their_way: Arc::default(),
        });
        fs.set_beholder(this.clone());
        this
    }

    /// From now on the kernel can be told; before, it is let believe nothing.
    pub fn reach_by(&self, notifier: Notifier, probe: Arc<Probe>) {
        // Once, when the mount begins.
        let _ = (self.notifier.set(notifier), self.probe.set(probe));
    }

    /// An answer that the kernel may believe is on its way until the guard is dropped; `None` while somebody waits for such
    /// answers to have arrived.
    fn on_its_way(&self) -> Option<OwnedRwLockReadGuard<()>> {
        self.notifier.get()?;
        self.on_their_way.clone().try_read_owned().ok()
    }

    /// How long the kernel may believe attributes that it is being told.
    pub fn life_of(&self, at: &Context, attr: &Attr) -> Duration {
        self.sizes.told(attr);
        let life = self.believes(at, attr);
        if life.is_zero() && attr.kind == FileKind::Regular {
            self.sizes.shared(attr.ino, attr.size);
        }
        life
    }

    fn believes(&self, at: &Context, attr: &Attr) -> Duration {
        let Some(guard) = self.on_its_way() else { return Duration::ZERO };
        let life = self.fs.believes(attr);
        if self.pages.doubts(attr) {
            return Duration::ZERO;
        }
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
        let life = self.fs.owns_name(dir, name, target.map(|(ino, _)| ino)).filter(|life| *life > NAME_LIFE)?;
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
        let is_elsewhere = attr.kind == FileKind::Directory && {
            let mut places = lock(&self.places);
            let is_elsewhere = places.tell(parent, name, attr.ino);
            places.found(attr);
            is_elsewhere
        };
        if let (true, Some(notifier)) = (is_elsewhere, self.notifier.get()) {
            heard(notifier.prune(convert::node(attr.ino)).await);
        }
    }

    /// A program of this node has moved something from one of these names to the other, or exchanged them.
    pub fn moved(self: &Arc<Self>, at: &Context, from: (InodeId, &Bytes), to: (InodeId, &Bytes), exchanged: bool) {
        lock(&self.places).moved((from.0, from.1), (to.0, to.1));
        let now = Instant::now();
        let [there, back] = [from, to].map(|(dir, name)| lock(&self.told).carried(dir, name, now));
        self.carry(at, to, there, now);
        if exchanged {
            self.carry(at, from, back, now);
        }
    }

    /// Unless its directory is this client's own, nobody may be going to say when a new name changes: the kernel is told to ask for it again.
    fn carry(self: &Arc<Self>, at: &Context, (dir, name): (InodeId, &Bytes), carried: Carried, now: Instant) {
        // Noted first: who gives the directory back from now on finds it.
        let is_noted = lock(&self.told).carry(dir, name, carried, now);
        let is_own = |long: &Name| is_noted && self.fs.owns_name(dir, name, long.target).is_some();
        let until = carried.long.filter(|long| !is_own(long)).map(|long| long.until).max(carried.brief);
        if let Some(until) = until.filter(|_| self.notifier.get().is_some_and(Notifier::expires_names)) {
            at.hold(Expiry { kernel: self.clone(), dir, names: vec![(name.clone(), until)] });
        }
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

    /// The kernel has forgotten so many of the times that it was told of an inode.
    pub fn forgotten(&self, ino: InodeId, lookups: u64) {
        lock(&self.places).forget(ino, lookups);
    }

    /// Attributes that the kernel has asked for, when it may have them: after that it reads from its pages unasked, as far as it takes the
    /// file to go. `reads`: that is what it has asked for.
    pub async fn attributes(&self, ino: InodeId, thread: u32, reads: bool) -> Outcome<Attr> {
        let size = self.sizes.watch(ino);
        let attr = match self.fs.getattr(ino).await {
            Err(gone @ ClientError::Posix(forebay_types::Errno::NoEntry)) => {
                lock(&self.places).remains(ino).ok_or(gone)?
            }
            found => found?,
        };
        if attr.kind != FileKind::Regular {
            return Ok(attr);
        }
        let is_early = !reads && self.sizes.may_be_early(&attr, thread);
        if !(reads || is_early || self.pages.doubts(&attr) || self.sizes.may_be_behind(&attr)) {
            return Ok(attr);
        }
        self.sizes.told(&attr);
        let settled = Box::pin(async {
            self.pages.until_beyond_doubt(ino).await;
            let is_sure = !is_early && (attr.sealed || self.sizes.is_sure(&attr) || self.fs.is_mirrored(ino));
            if let (false, Some(notifier)) = (is_sure, self.notifier.get()) {
                let notifier = notifier.clone();
                heard(size.tell(move |size| async move { notifier.grow(convert::node(ino), size).await }).await);
            }
            if reads {
                self.shorten(&attr).await;
            }
        });
        if reads {
            settled.await;
        } else {
            let _ = tokio::time::timeout(PATIENCE, settled).await;
        }
        Ok(attr)
    }

    /// Does the work of a request that gives a file another size.
    pub async fn resizing(&self, ino: InodeId, work: impl Future<Output = Outcome<Attr>>) -> Outcome<Attr> {
        self.sizes.cutting(ino, PATIENCE);
        let attr = work.await?;
        let _ = tokio::time::timeout(PATIENCE, self.sizes.cut(&attr)).await;
        self.sizes.cutting(ino, Duration::ZERO);
        Ok(attr)
    }

    /// A write is being answered. Another node may cut it off before the kernel has made the file as long.
    pub fn written(&self, ino: InodeId) {
        if !self.fs.writes_behind(ino) {
            self.sizes.unsteady(ino, WAKING);
        }
    }

    /// Tells the kernel of a write that bypassed it: the file may be longer, and its times have changed. The size is sent
    /// at once, because a mapping does not ask for it.
    pub async fn report_bypassed_write(&self, ino: InodeId) {
        let Some(notifier) = self.notifier.get() else { return };
        let (size, node) = (self.sizes.watch(ino), convert::node(ino));
        if let Ok(attr) = self.fs.getattr(ino).await {
            self.sizes.told(&attr);
            let notifier = notifier.clone();
            heard(size.tell(move |size| async move { notifier.grow(node, size).await }).await);
        }
        heard(notifier.inval_attributes(node).await);
        self.written(ino);
    }

    /// Has the kernel know that a file is not as long as it was before it was last cut off. False where that is to be tried again: it takes
    /// no size while a program of this node changes that.
    pub async fn shorten(&self, attr: &Attr) -> bool {
        if self.sizes.is_short_enough(attr) {
            return true;
        }
        let begun = Instant::now();
        match Box::pin(tokio::time::timeout(PATIENCE, self.probe(attr))).await {
            Ok(Ok(()) | Err(NOT_SHORTER)) => self.sizes.shortened(attr, begun),
            Ok(Err(Errno::EBUSY)) => return false,
            failed => tracing::debug!(ino = %attr.ino, ?failed, "the kernel may take the file to be longer than it is"),
        }
        true
    }

    async fn probe(&self, attr: &Attr) -> Result<(), Errno> {
        let (notifier, probe) = self.notifier.get().zip(self.probe.get()).ok_or(Errno::ENODEV)?;
        let file = probe.open(convert::node(attr.ino), attr.generation).await?;
        // No older size comes after these: notices have arrived, and answers on their way are dropped.
        self.sizes.cut(attr).await;
        notifier.inval_attributes(convert::node(attr.ino)).await?;
        for _ in 0..QUESTIONS {
            let found = file.size()?;
            if found <= attr.size {
                return Ok(());
            }
            // The kernel goes on to clear the rest of the last page, which must not have got more by then.
            let (doubt, mut asked) = (self.pages.doubt(attr.ino), file.ask(found));
            match asked.unless_held().await {
                Some(answered) => answered?,
                None => self.pages.doubt_during(asked, doubt),
            }
        }
        Err(Errno::EBUSY)
    }

    /// The size that the kernel was found to have, where a request is the mount's own question.
    pub fn probed_size(&self, at: &Context) -> Option<u64> {
        self.probe.get()?.found_by(at.caller())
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
}

impl Beholder for Kernel {
    fn forget(&self, ino: InodeId) -> BoxFuture<'_, ()> {
        let doubt = self.pages.doubt(ino);
        self.sizes.shared(ino, self.fs.seen(ino).map_or(0, |attr| attr.size));
        Box::pin(async move {
            // Answers that are on their way have been computed from what was believed; they take no time to arrive.
            drop(self.on_their_way.write().await);
            self.forget_all_names(ino).await;
            self.pages.forget(ino, doubt).await;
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

/// A mount that is over believes nothing.
pub(super) fn heard(result: Result<(), Errno>) {
    if let Err(error) = result
        && error != Errno::ENODEV
    {
        tracing::debug!(%error, "the kernel was not told to forget");
    }
}
