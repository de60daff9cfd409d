//! FUSE passthrough: whole copies of immutable files, on a local drive or in memory, that the kernel reads directly.
//!
//! [`PassthroughCache`] decides which files to copy, and this module makes the copies. They are unnamed files that only the
//! kernel holds, so no other process can open them and their space is freed however the mount ends. Reads never wait
//! for a copy: a file without one is read normally.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use forebay_cache::{CopyJob, PassthroughCache};
use forebay_client::{ClientError, Filesystem};
use forebay_fuse::transport::{Backing, Backings};
use forebay_types::limits::BLOCK_BYTES;
use forebay_types::{Cred, Errno, InodeId};
use forebay_wire::stats::PassthroughStatus;
use tokio::runtime::Handle;
use tokio::sync::{Notify, RwLock, RwLockWriteGuard};

use crate::MountError;
use crate::restart::state::SavedPassthrough;
use crate::takeover::{Note, notes};

/// Number of files copied concurrently, and bytes per read.
const COPIERS: usize = 4;
const PIECE_BYTES: u32 = 4 << 20;
/// How long a copier pauses after a write to the local drive fails, for example because it is full.
const PAUSE: Duration = Duration::from_secs(60);

/// The passthrough cache and the tasks that fill it.
pub struct Passthrough {
    fs: Filesystem,
    dir: PathBuf,
    backings: Backings,
    copies: Mutex<PassthroughCache<LocalCopy>>,
    wanted: Notify,
    /// Read-locked while a copy is being made or evicted.
    copying: RwLock<()>,
    is_paused: AtomicBool,
}

/// The note goes first, because the kernel may give a closed backing file's id to another.
struct LocalCopy {
    _note: Option<forebay_direct::Record>,
    backing: Backing,
}

impl LocalCopy {
    fn new(ino: InodeId, bytes: u64, backing: Backing) -> Self {
        Self { _note: notes::keep(|| Note::Copy { ino, bytes, backing: backing.number() }), backing }
    }

    fn number(&self) -> u32 {
        self.backing.number()
    }
}

/// Keeps the copies as they are until it is dropped.
pub(crate) struct PausedCopies<'a>(&'a Passthrough, Option<RwLockWriteGuard<'a, ()>>);

impl Drop for PausedCopies<'_> {
    fn drop(&mut self) {
        self.0.is_paused.store(false, Relaxed);
    }
}

/// Why a copy failed.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Reading(#[from] ClientError),
    #[error(transparent)]
    Writing(#[from] io::Error),
}

impl Passthrough {
    /// Creates a cache of up to `bytes` in `dir`. Nothing is copied before [`Self::start`].
    pub(crate) fn new(fs: Filesystem, (dir, bytes): (PathBuf, u64), backings: Backings) -> Arc<Self> {
        let (copies, (wanted, copying, is_paused)) = (Mutex::new(PassthroughCache::new(bytes)), Default::default());
        Arc::new(Self { fs, dir, backings, copies, wanted, copying, is_paused })
    }

    /// Starts the copiers. Call once the kernel has agreed to passthrough. Fails if the directory cannot hold backing
    /// files.
    pub(crate) fn start(self: &Arc<Self>, runtime: &Handle) -> Result<(), MountError> {
        let tried = nameless(&self.dir).and_then(|file| self.backings.add(&file));
        tried.map_err(|source| MountError::Passthrough { dir: self.dir.clone(), source })?;
        self.start_copiers(runtime);
        Ok(())
    }

    fn start_copiers(self: &Arc<Self>, runtime: &Handle) {
        for _ in 0..COPIERS {
            runtime.spawn(self.clone().copy_wanted());
        }
    }

    /// Abandons the copies in progress, and makes no others.
    pub(crate) async fn pause(&self) -> PausedCopies<'_> {
        let mut paused = PausedCopies(self, None);
        self.is_paused.store(true, Relaxed);
        paused.1 = Some(self.copying.write().await);
        paused
    }

    /// Call it while [paused](Self::pause). The kernel keeps the copies and their ids through a restart.
    pub(crate) fn save(&self) -> SavedPassthrough {
        let cache = self.lock();
        let copies = cache.copies().map(|(ino, bytes, copy)| (ino, bytes, copy.number())).collect();
        SavedPassthrough { copies, open: cache.open_files().collect() }
    }

    /// [`Self::start`] with the copies of the previous program.
    pub(crate) fn resume(self: &Arc<Self>, saved: SavedPassthrough, runtime: &Handle) {
        let inherit = |(ino, bytes, number)| (ino, bytes, LocalCopy::new(ino, bytes, self.backings.inherit(number)));
        let copies = saved.copies.into_iter().map(inherit);
        self.lock().inherit(copies, saved.open);
        self.start_copiers(runtime);
    }

    fn lock(&self) -> MutexGuard<'_, PassthroughCache<LocalCopy>> {
        self.copies.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records an open. Returns the id of the backing file that the kernel should read, if any.
    pub(crate) fn open(&self, ino: InodeId) -> Option<u32> {
        self.lock().open(ino).map(LocalCopy::number)
    }

    /// Records the release that matches one [`Self::open`].
    pub(crate) fn release(&self, ino: InodeId) {
        self.lock().release(ino);
    }

    /// Records that the kernel read `len` bytes of a file, which may queue it for copying.
    pub(crate) fn read(&self, ino: InodeId, len: u64) {
        let Some(attr) = self.fs.cached_attr(ino).filter(|attr| attr.sealed) else { return };
        if self.lock().read(ino, attr.size, len) {
            self.wanted.notify_one();
        }
    }

    /// See [`PassthroughCache::begin_job`].
    pub(crate) fn begin_job(&self) {
        self.lock().begin_job();
    }

    /// See [`PassthroughCache::usage`].
    pub(crate) fn usage(&self) -> PassthroughStatus {
        self.lock().usage()
    }

    async fn copy_wanted(self: Arc<Self>) {
        loop {
            let copying = self.copying.read().await;
            let next = self.lock().begin();
            let Some(next) = next else {
                drop(copying);
                self.wanted.notified().await;
                continue;
            };
            let ino = next.ino;
            match self.copy(next).await {
                Ok(copy) => self.lock().end(ino, Some(copy)),
                Err(Failure::Reading(error)) => {
                    self.lock().end(ino, None);
                    tracing::debug!(%ino, %error, "no copy for passthrough");
                }
                Err(Failure::Writing(error)) => {
                    self.lock().end(ino, None);
                    let dir = self.dir.display();
                    tracing::warn!(%dir, %error, "no copy for passthrough: free some space there, or mount with a smaller passthrough=");
                    drop(copying);
                    // Nothing signals when space is free again, so retry later.
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }

    async fn copy(&self, CopyJob { ino, size, evicted }: CopyJob<LocalCopy>) -> Result<LocalCopy, Failure> {
        let dir = self.dir.clone();
        let make = move || {
            drop(evicted);
            nameless(&dir)
        };
        let file = blocking(make).await?;
        self.fs.open(&Cred::ROOT, ino, true, false).await?;
        let filled = self.fill(file, ino, size).await;
        self.fs.release(ino).await?;
        let (file, backings) = (filled?, self.backings.clone());
        // Sync first: a later write-back error would go unnoticed, and readers would get zeros.
        let backing = blocking(move || file.sync_data().and_then(|()| backings.add(&file))).await?;
        Ok(LocalCopy::new(ino, size.next_multiple_of(BLOCK_BYTES as u64), backing))
    }

    async fn fill(&self, mut file: File, ino: InodeId, size: u64) -> Result<File, Failure> {
        for offset in (0..size).step_by(PIECE_BYTES as usize) {
            // Do not recall cold data just to make a copy.
            if self.is_paused.load(Relaxed) || self.fs.getattr(ino).await?.cold_bytes > 0 {
                return Err(ClientError::Posix(Errno::Again).into());
            }
            let piece = self.fs.read(ino, offset, PIECE_BYTES).await?;
            if piece.len() as u64 != (size - offset).min(PIECE_BYTES.into()) {
                return Err(ClientError::UnexpectedReply { what: "a sealed file's bytes" }.into());
            }
            file = blocking(move || file.write_all(&piece).map(|()| file)).await?;
        }
        Ok(file)
    }
}

fn nameless(dir: &Path) -> io::Result<File> {
    File::options().read(true).write(true).mode(0o600).custom_flags(nix::libc::O_TMPFILE).open(dir)
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}
