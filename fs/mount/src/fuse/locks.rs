//! File locks: translates FUSE lock requests into client calls.
//!
//! A process's `fcntl` locks are released when it closes any descriptor of the file, which the kernel reports by FLUSH
//! with the lock owner. Open file description locks and `flock` locks are released with the last descriptor of the open
//! file, which it reports by RELEASE with the handle. That can come late, so the mount [finds out](closes) when it matters.
//!
//! A lock protects other files too. A process's mapped stores are written back before it releases one, and each change
//! runs on behalf of [its process](processes), which the client fences if it loses one.

mod closes;
mod frozen;
mod processes;

use std::sync::{Arc, Weak};
use std::time::Duration;

use forebay_client::{Filesystem, Holders, LockListener, LostLock};
use forebay_fuse::Context;
use forebay_fuse::abi::{self, Handle, HeldLock, LockOwner, LockRange, LockRequest};
use forebay_fuse::session::{Control, Probe};
use forebay_types::{Errno, FileLock, InodeId, LockKind, LockMode};
use futures::future::{BoxFuture, join_all};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use self::closes::Closes;
pub(crate) use self::frozen::FrozenLocks;
use self::processes::{Device, Lineages, OpenFile};
use crate::fuse::inflight_ranges::InflightGuard;
use crate::fuse::kernel::GENERATION;
use crate::fuse::{Ops, Outcome, convert};

/// The handle of the mount's own [visits](Probe::is_visitor). No open file or directory has it.
pub(super) const VISIT: Handle = Handle(0);
/// Longest wait for `/proc`, which can wait for a request to this mount.
const PROC_TIMEOUT: Duration = Duration::from_secs(3);
/// Longest wait of an unlock for the pages of mappings that are gone. They may be another program's.
const UNMAPPED_TIMEOUT: Duration = Duration::from_secs(5);

/// What the mount knows about locks, besides what the client does.
#[derive(Default)]
pub(super) struct Locks {
    closes: Closes,
    lineages: Lineages,
    /// Set once the losses from before a restart are fenced.
    inherited: tokio::sync::OnceCell<()>,
}

impl Locks {
    pub fn attach(&self, probe: Arc<Probe>, control: Control) {
        // Called once, at mount time.
        let _ = self.closes.session.set((probe, control));
    }

    fn probe(&self) -> Option<&Arc<Probe>> {
        self.closes.session.get().map(|(probe, _)| probe)
    }

    fn device(&self) -> Option<Device> {
        processes::parse_device(self.probe()?.device(), 10)
    }

    /// Whether an OPEN or OPENDIR must return [`VISIT`].
    pub fn is_visit(&self, at: &Context) -> bool {
        self.probe().is_some_and(|probe| probe.is_visitor(at.caller()))
    }

    /// Handles the RELEASEDIR of a visit.
    pub fn end_visit(&self) {
        self.closes.visited.notify_waiters();
    }
}

/// Answers the client's questions.
pub(super) struct Listener(pub Weak<Ops>);

impl LockListener for Listener {
    fn finish_closes(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Some(ops) = self.0.upgrade() {
                ops.locks.closes.finish(&ops.kernel.pages).await;
            }
        })
    }

    fn is_used(&self, ino: InodeId, run: bool) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let Some(ops) = self.0.upgrade() else { return false };
            ops.is_used(ino, run).await
        })
    }

    fn holders(&self, lost: Vec<LostLock>) -> BoxFuture<'_, Vec<Holders>> {
        Box::pin(async move {
            let Some(ops) = self.0.upgrade() else { return vec![Holders::default(); lost.len()] };
            let files = Vec::from_iter(lost.into_iter().map(|lost| ops.open_file(lost)));
            let (asked, device) = (files.clone(), ops.locks.device());
            let search = spawn_blocking(move || Some(processes::holders(&asked, device?)));
            match timeout(PROC_TIMEOUT, search).await {
                Ok(Ok(Some(found))) => found,
                _ => files.iter().map(OpenFile::known_holders).collect(),
            }
        })
    }
}

impl Ops {
    /// Returns a lock that conflicts with `request`, if any.
    pub(super) async fn conflicting_lock(&self, ino: InodeId, request: &LockRequest) -> Outcome<Option<HeldLock>> {
        let Some(mode) = request.mode else { return Ok(None) };
        Ok(self.fs.conflicting_lock(ino, self.file_lock(request, mode)).await?.map(held))
    }

    /// Acquires or releases a lock. With `wait`, blocks until it is granted or the request is interrupted. An
    /// interrupted caller gets `EINTR` only once it is known which lock it holds.
    pub(super) async fn set_lock(&self, at: &Context, ino: InodeId, request: &LockRequest, wait: bool) -> Outcome<()> {
        let span = self.file_lock(request, abi::LockMode::Shared).span();
        let releases = match request.mode {
            None => self.fs.has_locks(ino),
            Some(abi::LockMode::Shared) => self.fs.locks_exclusively(ino, &span),
            Some(abi::LockMode::Exclusive) => false,
        };
        if releases {
            Box::pin(self.before_unlock(ino, Some(at.caller().pid), false)).await;
        }
        match request.mode {
            Some(mode) => {
                let (until_known, known) = tokio::sync::oneshot::channel::<()>();
                at.before_interruption(async move { drop(known.await) });
                self.fs.lock_until_known(ino, self.file_lock(request, mode), wait, until_known).await
            }
            None => {
                self.fs.unlock(ino, span).await?;
                self.check_lock(ino, request.handle)
            }
        }
    }

    /// Releases a process's `fcntl` locks when its `thread` closes a descriptor of the file.
    pub(super) async fn unlock_process(
        self: &Arc<Self>,
        (ino, handle): (InodeId, Handle),
        owner: LockOwner,
        thread: u32,
    ) -> Outcome<()> {
        if !self.fs.locks_through(ino, handle.0, owner.0) {
            return self.fs.unlock_all(ino, LockKind::Posix, owner.0).await;
        }
        let opener = self.open_files.openers(ino).into_iter().find(|(of, _)| *of == handle).and_then(|it| it.1);
        self.locks.closes.note_flush(ino, handle.0, opener);
        let this = self.clone();
        to_its_end(Box::pin(async move {
            this.before_unlock(ino, Some(thread), true).await;
            let unlocked = this.fs.unlock_all(ino, LockKind::Posix, owner.0).await;
            if !this.fs.locks_through(ino, handle.0, owner.0) {
                this.locks.closes.released(ino, handle.0);
            }
            unlocked
        }))
        .await
    }

    /// Call it for each RELEASE before any wait, and pass the result to [`Self::unlock_handle`].
    pub(super) fn begin_release(&self, ino: InodeId, handle: Handle) -> Option<InflightGuard> {
        self.locks.closes.begin_release(ino, handle.0, self.fs.locks_through(ino, handle.0, 0))
    }

    /// Releases an open file's locks when its last descriptor is closed.
    pub(super) async fn unlock_handle(
        self: &Arc<Self>,
        (ino, handle): (InodeId, Handle),
        flock: Option<LockOwner>,
        releasing: Option<InflightGuard>,
    ) -> Outcome<()> {
        let flock = flock.map(|owner| owner.0);
        let Some(releasing) = releasing else { return self.fs.close_locks(ino, handle.0, flock).await };
        let this = self.clone();
        to_its_end(Box::pin(async move {
            this.before_unlock(ino, None, true).await;
            // These stores must be refused before the fence ends, and must not stay visible.
            join_all(this.fs.fenced_mappings(ino, handle.0).into_iter().map(|ino| this.mapped.invalidate(ino))).await;
            let unlocked = this.fs.close_locks(ino, handle.0, flock).await;
            this.locks.closes.released(ino, handle.0);
            drop(releasing);
            unlocked
        }))
        .await
    }

    /// Makes the mapped stores of a thread's process visible to the next holder of a lock on `ino`. A close has written
    /// back that file's own.
    async fn before_unlock(&self, ino: InodeId, thread: Option<u32>, is_close: bool) {
        // After a timeout the lock is released all the same.
        let _ = self.fs.until_locks_known(ino).await;
        let mut files = Vec::from_iter((!is_close && self.mapped.has_had_stores(ino)).then_some(ino));
        if let Some(thread) = thread.filter(|_| self.mapped.has_pages_besides(is_close.then_some(ino))) {
            let device = self.locks.device();
            let found = timeout(PROC_TIMEOUT, spawn_blocking(move || processes::mapped_files(thread, device?))).await;
            let found = found.ok().and_then(Result::ok).flatten().unwrap_or_else(|| self.mapped.all());
            files.extend(found.into_iter().filter(|file| *file != ino || !is_close));
        }
        files.sort_unstable();
        files.dedup();
        join_all(files.into_iter().map(|file| self.publish(file))).await;
        let unmapped = join_all(self.fs.merging_files().into_iter().map(|file| self.fs.until_merged(file)));
        let _ = timeout(UNMAPPED_TIMEOUT, unmapped).await;
    }

    async fn publish(&self, ino: InodeId) {
        let is_written = match self.locks.probe() {
            Some(probe) => probe.visit_file(convert::node(ino), GENERATION).await.is_ok(),
            None => false,
        };
        // Pages whose stores are refused must not keep them.
        if !is_written || self.fs.check_mapped_stores(ino).is_err() {
            self.mapped.invalidate(ino).await;
        }
        self.fs.until_merged(ino).await;
    }

    fn open_file(&self, LostLock { ino, handle, taker }: LostLock) -> OpenFile {
        let (own, others): (Vec<_>, Vec<_>) = self.open_files.openers(ino).into_iter().partition(|it| it.0.0 == handle);
        let opener = own.first().and_then(|it| it.1).or_else(|| self.locks.closes.opener(ino, handle));
        let opener = opener.or_else(|| frozen::opener(handle));
        let other_openers = others.into_iter().map(|it| it.1).collect();
        OpenFile { ino, users: opener.into_iter().chain(taker).collect(), other_openers }
    }

    /// Waits until the handles of a file whose last `close` has returned are gone.
    pub(super) async fn until_released(&self, ino: InodeId) {
        self.locks.closes.until_released(&self.kernel.pages, &[ino], false).await;
    }

    /// After a restart, counts the frozen files that have locks as possibly closed again.
    pub(super) fn inherit_closes(&self) {
        for (ino, handle) in self.fs.lock_handles().into_iter().filter(|(_, it)| frozen::opener(*it).is_some()) {
            self.locks.closes.note_flush(ino, handle, None);
        }
    }

    pub(super) async fn fence_inherited(&self) {
        self.locks.inherited.get_or_init(|| self.fs.fence_lost_locks()).await;
    }

    /// Runs a change for a thread. It fails if the thread's process has lost a lock. Pass it pinned, to keep this future
    /// small.
    pub(super) async fn on_behalf_of<F: Future>(&self, thread: u32, change: F) -> F::Output {
        let caller = self.fs.uses_locks().then(|| self.locks.lineages.of(thread));
        if caller.is_some() && !self.locks.inherited.initialized() {
            Box::pin(self.fence_inherited()).await;
        }
        if caller.as_ref().is_some_and(|caller| self.fs.is_fenced(caller)) {
            // It may just have closed that lock's file.
            Box::pin(self.locks.closes.finish(&self.kernel.pages)).await;
        }
        Filesystem::on_behalf_of(caller, change).await
    }

    /// Fails an open for writing by a process that has lost a lock. No later check could refuse its mapping.
    pub(super) async fn check_writer(&self, thread: u32) -> Outcome<()> {
        let is_fenced = async { self.fs.uses_locks() && self.fs.is_fenced(&self.locks.lineages.of(thread)) };
        if self.on_behalf_of(thread, is_fenced).await { Err(Errno::Io.into()) } else { Ok(()) }
    }

    /// Fails a read of an open file that has lost its lock to another session, because the application assumes that it
    /// still holds it.
    pub(super) fn check_lock(&self, ino: InodeId, handle: Handle) -> Outcome<()> {
        if self.fs.has_lost_lock(ino, handle.0) { Err(Errno::Io.into()) } else { Ok(()) }
    }

    fn file_lock(&self, request: &LockRequest, mode: abi::LockMode) -> FileLock {
        let kind = match request.kind {
            abi::LockKind::Posix => LockKind::Posix,
            abi::LockKind::Flock => LockKind::Flock,
        };
        let mode = match mode {
            abi::LockMode::Shared => LockMode::Shared,
            abi::LockMode::Exclusive => LockMode::Exclusive,
        };
        let pid = request.pid | if self.programs.is_exported { FileLock::OF_GATEWAY } else { 0 };
        let (session, owner, handle) = (self.fs.session(), request.owner.0, request.handle.0);
        let LockRange { first, last } = request.range;
        FileLock { session, kind, owner, handle, first, last, mode, pid }
    }
}

/// Runs a release that must go on if its request is cancelled, because the kernel does not repeat that.
async fn to_its_end(release: BoxFuture<'static, Outcome<()>>) -> Outcome<()> {
    tokio::spawn(release).await.unwrap_or_else(|_| Err(Errno::Io.into()))
}

fn held(lock: FileLock) -> HeldLock {
    let mode = match lock.mode {
        LockMode::Shared => abi::LockMode::Shared,
        LockMode::Exclusive => abi::LockMode::Exclusive,
    };
    HeldLock { range: LockRange { first: lock.first, last: lock.last }, mode, pid: lock.process() }
}
