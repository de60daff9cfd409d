//! Whole copies of sealed files on a drive of this node, or in its memory, which the kernel reads by itself.
//!
//! [`Copies`] says which there are; here they are made. They have no names, and only the kernel holds them: nobody else finds them, and their
//! space is free when the mount ends, however it does. Nobody waits for a copy: a file that has none is read as any other.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use forebay_cache::{Copies, ToCopy};
use forebay_client::{ClientError, Filesystem};
use forebay_fuse::transport::{Backing, Backings};
use forebay_types::{Cred, Errno, InodeId};
use forebay_wire::node::PassthroughStatus;
use tokio::runtime::Handle;
use tokio::sync::Notify;

use crate::MountError;

/// Files that are copied at a time, and bytes of each.
const COPIERS: usize = 4;
const PIECE_BYTES: u32 = 4 << 20;
/// Pause of a copier after the node's drive has failed it, or was full.
const PAUSE: Duration = Duration::from_secs(60);

/// See the module.
pub struct Passthrough {
    fs: Filesystem,
    dir: PathBuf,
    backings: Backings,
    copies: Mutex<Copies<Backing>>,
    wanted: Notify,
}

/// Why a file has no copy.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Reading(#[from] ClientError),
    #[error(transparent)]
    Writing(#[from] io::Error),
}

impl Passthrough {
    /// Keeps so many bytes in a directory. Nothing is copied before [`Self::start`].
    pub(crate) fn new(fs: Filesystem, (dir, bytes): (PathBuf, u64), backings: Backings) -> Arc<Self> {
        Arc::new(Self { fs, dir, backings, copies: Mutex::new(Copies::new(bytes)), wanted: Notify::new() })
    }

    /// The kernel has agreed to passthrough. Fails where the directory cannot have such copies.
    pub(crate) fn start(self: &Arc<Self>, runtime: &Handle) -> Result<(), MountError> {
        let tried = nameless(&self.dir).and_then(|file| self.backings.add(&file));
        tried.map_err(|source| MountError::Passthrough { dir: self.dir.clone(), source })?;
        for _ in 0..COPIERS {
            runtime.spawn(self.clone().copy_wanted());
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Copies<Backing>> {
        self.copies.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The kernel is being told that a file is open; the number of the backing file that it is to read, if any.
    pub(crate) fn open(&self, ino: InodeId) -> Option<u32> {
        self.lock().open(ino).map(Backing::number)
    }

    /// The end of one [`Self::open`].
    pub(crate) fn release(&self, ino: InodeId) {
        self.lock().release(ino);
    }

    /// The kernel has asked for so many bytes of a file.
    pub(crate) fn read(&self, ino: InodeId, len: u64) {
        let Some(attr) = self.fs.believed(ino).filter(|attr| attr.sealed) else { return };
        if self.lock().read(ino, attr.size, len) {
            self.wanted.notify_one();
        }
    }

    /// See [`Copies::begin_job`].
    pub(crate) fn begin_job(&self) {
        self.lock().begin_job();
    }

    /// See [`Copies::usage`].
    pub(crate) fn usage(&self) -> PassthroughStatus {
        self.lock().usage()
    }

    async fn copy_wanted(self: Arc<Self>) {
        loop {
            let next = self.lock().begin();
            let Some(next) = next else {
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
                    tracing::warn!(%dir, %error, "no copy for passthrough: make room there, or mount with a smaller passthrough=");
                    // Nobody says when there is room again.
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }

    async fn copy(&self, ToCopy { ino, size, evicted }: ToCopy<Backing>) -> Result<Backing, Failure> {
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
        // What the drive refused later nobody would hear of, and readers would get zeros.
        Ok(blocking(move || file.sync_data().and_then(|()| backings.add(&file))).await?)
    }

    async fn fill(&self, mut file: File, ino: InodeId, size: u64) -> Result<File, Failure> {
        for offset in (0..size).step_by(PIECE_BYTES as usize) {
            // Nothing is recalled for the sake of a copy.
            if self.fs.getattr(ino).await?.cold_bytes > 0 {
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
