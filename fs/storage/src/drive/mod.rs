//! A drive on a file or a raw block device.
//!
//! This module does the I/O for [`forebay_drive::DriveCore`]. One thread per drive owns the core and accesses the
//! device through io_uring or blocking threads. Callers use it through [`Drive`], from any async runtime or none.
//! It knows nothing of clusters, networks or the meaning of chunks.
//!
//! [`create`] formats a drive, [`adopt`] assigns it to a cluster, and [`Drive::open`] scans it and starts its thread. A
//! put or delete returns when it is durable. Those that arrive during a flush share the next one, and reads continue
//! meanwhile. A tokio runtime can also [read by itself](inline), without waking the drive's thread.
//!
//! Invariants:
//!
//! * At most [`REQUESTS_MAX`] requests are in flight; further callers wait.
//! * Every request gets a reply. If the device does not respond within [`IO_DEADLINE`], the drive fails its requests until
//!   the device has caught up.
//! * The file is locked while it is open.
//! * Data is verified against its CRCs before it is stored and, except by the two kinds of fetch, before it is returned.

mod checksums;
mod device;
mod discard;
mod engine;
mod error;
mod file;
mod inline;
mod polled;
mod read_rings;
mod recover;
mod ring;
mod rows;
mod threads;
mod uring;
mod writes;

use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use forebay_drive::BlockSelection;
use forebay_env::Kv;
use forebay_erasure::crc;
use forebay_types::{DeviceTimes, PgId, Uuid};
use tokio::sync::{Semaphore, oneshot};

pub use device::IoEngine;
pub use error::{DriveError, OpenError};
pub use file::{NewDrive, SuperblockReader, adopt, check_unclaimed, create, inspect};
pub use forebay_drive::{ChunkInfo, ChunkKey, ChunkPut, CoreStats, RecoveryReport, Superblock};
pub use inline::InlineBatch;
pub use read_rings::ReadRings;
pub use rows::forget_rows;

use device::Device;
use engine::{Engine, Reply, Request};
use inline::DriveView;
use rows::{RowWriter, Rows};

/// Maximum number of requests in flight on one drive. Further callers wait.
pub const REQUESTS_MAX: usize = 256;
/// A drive counts as failed while a device operation has taken longer than this.
pub const IO_DEADLINE: Duration = Duration::from_secs(30);
/// Maximum number of keys in one delete or one page of a listing.
pub const KEYS_MAX: usize = 4096;

/// Which drive to open, and how.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OpenDrive {
    /// The file or block device.
    pub path: PathBuf,
    /// The cluster that the drive must belong to; `None` accepts any.
    pub cluster: Option<Uuid>,
    /// The I/O backend.
    pub engine: IoEngine,
}

/// Blocks read from a chunk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChunkRead {
    /// The data.
    pub payload: Bytes,
    /// The stored CRC32C of each block of `payload`.
    pub crcs: Vec<u32>,
    /// Metadata of the whole chunk.
    pub info: ChunkInfo,
}

/// Space and health of a drive.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DriveFigures {
    /// Space and operation counters of the drive core.
    pub core: CoreStats,
    /// The device's failure; empty if there is none.
    pub failure: String,
    /// Bytes of chunks by placement group.
    pub groups: Vec<(PgId, u64)>,
    /// Cumulative I/O counts and latencies since the drive was opened.
    pub times: DeviceTimes,
}

/// A handle to an open drive. Dropping the last clone closes the drive, as [`Drive::shutdown`] does.
#[derive(Clone)]
pub struct Drive {
    shared: Arc<Shared>,
}

struct Shared {
    path: PathBuf,
    superblock: Superblock,
    /// For [inline reads](inline). Both end with the drive's thread.
    view: Weak<DriveView>,
    file: Weak<File>,
    /// One permit per slot of the request channel, so sending never blocks.
    turns: Arc<Semaphore>,
    requests: Mutex<Option<SyncSender<Request>>>,
    waker: device::Waker,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Drive {
    /// Locks, validates and scans a drive, and starts its thread. `index` is a host store that caches the index of full
    /// segments, to speed up the next open.
    ///
    /// Blocks for about 6 s per million chunks that `index` covers and 40 s per million that must be scanned, as
    /// measured on a busy two-core machine.
    ///
    /// # Errors
    /// The drive is in use, is not a drive, belongs to another cluster, is truncated, or cannot be read.
    pub fn open(which: &OpenDrive, index: Option<Arc<dyn Kv>>) -> Result<(Self, RecoveryReport), OpenError> {
        let engine = which.engine;
        Self::open_by(which, index, move |file| device::start(file, engine))
    }

    /// Like [`Self::open`], with a caller-supplied device.
    fn open_by(
        which: &OpenDrive,
        index: Option<Arc<dyn Kv>>,
        start: impl FnOnce(Arc<File>) -> io::Result<Box<dyn Device>> + Send + 'static,
    ) -> Result<(Self, RecoveryReport), OpenError> {
        let path = which.path.clone();
        let (file, superblock) = file::open(&path, which.cluster)?;
        let failed = |action| {
            let path = path.clone();
            move |source| OpenError::Io { path, action, source }
        };
        let rows = index.map(|store| Rows::new(store, superblock.drive));
        let recovered = recover::recover(&file, &superblock, rows.as_ref());
        let (requests, inbox) = sync_channel(REQUESTS_MAX);
        let kind = path.clone();
        // Create the device on the thread that uses it, because an io_uring belongs to one thread.
        let (started, ready) = sync_channel(1);
        let file = Arc::new(file);
        let weak_file = Arc::downgrade(&file);
        let set_up = move || -> io::Result<_> {
            let device = start(file)?;
            let writer = rows.map(|rows| RowWriter::start(rows, device.waker())).transpose()?;
            Ok((device, writer))
        };
        let run = move || match set_up() {
            Err(error) => drop(started.send(Err(error))),
            Ok((device, writer)) => {
                let waker = device.waker();
                let (mut engine, report) = Engine::new(kind, device, inbox, writer, (recovered, superblock.starts));
                if started.send(Ok((waker, Arc::downgrade(&engine.view()), report))).is_ok() {
                    engine.run();
                }
            }
        };
        let name = format!("drive-{}", superblock.drive_id.0);
        let thread = thread::Builder::new().name(name).spawn(run).map_err(failed("start its thread"))?;
        let (waker, view, report) = match ready.recv() {
            Ok(Ok(started)) => started,
            Ok(Err(error)) => return Err(failed("set up its I/O")(error)),
            Err(_) => return Err(failed("start its thread")(io::Error::other("the thread exited immediately"))),
        };
        let shared = Shared {
            path,
            superblock,
            view,
            file: weak_file,
            turns: Arc::new(Semaphore::new(REQUESTS_MAX)),
            requests: Mutex::new(Some(requests)),
            waker,
            thread: Mutex::new(Some(thread)),
        };
        Ok((Self { shared: Arc::new(shared) }, report))
    }

    /// The drive's superblock, which holds its identity.
    #[must_use]
    pub fn superblock(&self) -> Superblock {
        self.shared.superblock
    }

    /// The path of the file or block device.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.shared.path
    }

    /// Makes the drive discard the segments that become free. It logs a warning if the device cannot.
    ///
    /// # Errors
    /// The drive is closed or busy, or no thread can be started.
    pub fn trim(&self) -> io::Result<()> {
        let Shared { path, superblock, file, waker, turns, requests, .. } = &*self.shared;
        let file = file.upgrade().ok_or(io::ErrorKind::NotConnected)?;
        let discarder = discard::Discarder::start(path.clone(), file, superblock.layout, waker.clone())?;
        let turn = turns.clone().try_acquire_owned().map_err(io::Error::other)?;
        let requests = requests.lock().unwrap_or_else(PoisonError::into_inner);
        let sent = requests.as_ref().and_then(|requests| requests.send(Request::Trim(discarder, turn)).ok());
        waker();
        Ok(sent.ok_or(io::ErrorKind::NotConnected)?)
    }

    /// Stores a chunk and returns when it is durable. Idempotent.
    ///
    /// # Errors
    /// See [`DriveError`]. After an error the chunk may or may not be stored.
    pub async fn put(&self, chunk: ChunkPut) -> Result<(), DriveError> {
        self.put_all(vec![chunk]).await.remove(0)
    }

    /// [`Self::put`] of several chunks, with a result for each. Those that become neighbours share one device write.
    pub async fn put_all(&self, chunks: Vec<ChunkPut>) -> Vec<Result<(), DriveError>> {
        let (count, closed) = (chunks.len(), || DriveError::Closed { path: self.shared.path.clone() });
        if count > REQUESTS_MAX {
            return vec![Err(DriveError::Invalid { reason: "more than 256 chunks in one request" }); count];
        }
        let mut turns = Arc::clone(&self.shared.turns).acquire_many_owned(count as u32).await.ok();
        let (mut puts, mut answers) = (Vec::with_capacity(count), Vec::with_capacity(count));
        for chunk in chunks {
            let (to, answer) = oneshot::channel();
            answers.push(answer);
            if crc::verify(&chunk.payload, &chunk.crcs).is_err() {
                drop(to.send(Err(DriveError::Invalid { reason: "the payload does not match its checksums" })));
            } else if let Some(turn) = turns.as_mut().and_then(|turns| turns.split(1)) {
                puts.push((chunk, Reply::new(to, turn)));
            }
        }
        if !puts.is_empty() {
            // A closed drive drops the replies.
            let _ = self.shared.send(Request::Put(puts));
        }
        let mut results = Vec::with_capacity(count);
        for answer in answers {
            results.push(answer.await.unwrap_or_else(|_| Err(closed())));
        }
        results
    }

    /// Reads `blocks` of a chunk and verifies them against their stored CRCs.
    ///
    /// # Errors
    /// See [`DriveError`]; `Corrupt` names the first bad block.
    pub async fn get(&self, key: ChunkKey, blocks: Range<u32>) -> Result<ChunkRead, DriveError> {
        self.ask(|reply| Request::Get(key, BlockSelection { blocks, checked: true }, reply)).await?
    }

    /// Like [`Self::get`], but leaves verifying the blocks to the receiver. After a mismatch, [`Self::get`] shows
    /// whether they are corrupt on the drive. The checksums may come from an earlier read of the chunk's header.
    ///
    /// # Errors
    /// See [`DriveError`]. `Corrupt` is returned only if the chunk's header is corrupt.
    pub async fn fetch(&self, key: ChunkKey, blocks: Range<u32>) -> Result<ChunkRead, DriveError> {
        self.ask(|reply| Request::Get(key, BlockSelection { blocks, checked: false }, reply)).await?
    }

    /// Deletes up to [`KEYS_MAX`] chunks and returns when that is durable. Missing chunks are ignored.
    ///
    /// # Errors
    /// See [`DriveError`]. After an error some of the chunks may have been deleted.
    pub async fn delete(&self, keys: Vec<ChunkKey>) -> Result<(), DriveError> {
        if keys.len() > KEYS_MAX {
            return Err(DriveError::Invalid { reason: "more than 4096 chunks in one deletion" });
        }
        self.ask(|reply| Request::Delete(keys, reply)).await?
    }

    /// Lists up to `limit` keys after `after`, in order, and returns whether the listing is complete. With `intact`,
    /// omits chunks that were found corrupt.
    ///
    /// # Errors
    /// The drive is closed or stalled.
    pub async fn list(
        &self,
        after: Option<ChunkKey>,
        limit: usize,
        intact: bool,
    ) -> Result<(Vec<ChunkKey>, bool), DriveError> {
        self.ask(|reply| Request::List(after, limit.min(KEYS_MAX), intact, reply)).await?
    }

    /// Returns a chunk's metadata, or `None` if the drive does not have the chunk.
    ///
    /// # Errors
    /// The drive is closed.
    pub async fn info(&self, key: ChunkKey) -> Result<Option<ChunkInfo>, DriveError> {
        self.ask(|reply| Request::Info(key, reply)).await
    }

    /// Returns the chunks that have been marked as damaged since the last call, and not rewritten. That includes the
    /// findings of the cleaner, and of reads whose caller has gone.
    #[must_use]
    pub fn take_damaged(&self) -> Vec<ChunkKey> {
        let Some(view) = self.shared.view.upgrade() else { return Vec::new() };
        let mut keys = std::mem::take(&mut *view.newly_damaged());
        keys.retain(|key| view.core().is_damaged(*key));
        keys
    }

    /// Returns the drive's space and health statistics.
    ///
    /// # Errors
    /// The drive is closed.
    pub async fn stats(&self) -> Result<DriveFigures, DriveError> {
        self.ask(Request::Stats).await
    }

    /// Finishes requests in flight, records a clean shutdown, and closes the drive. Later requests are rejected.
    /// Returns once the file is unlocked.
    ///
    /// # Errors
    /// The drive is already closed.
    pub async fn shutdown(&self) -> Result<(), DriveError> {
        let ended = self.ask(Request::Shutdown).await;
        // The thread only has to release the file now, so joining it is quick.
        self.shared.close();
        ended
    }

    async fn ask<T>(&self, request: impl FnOnce(Reply<T>) -> Request) -> Result<T, DriveError> {
        let closed = || DriveError::Closed { path: self.shared.path.clone() };
        let turn = Arc::clone(&self.shared.turns).acquire_owned().await.map_err(|_| closed())?;
        let (to, answer) = oneshot::channel();
        self.shared.send(request(Reply::new(to, turn))).map_err(|()| closed())?;
        answer.await.map_err(|_| closed())
    }
}

impl Shared {
    fn send(&self, request: Request) -> Result<(), ()> {
        let requests = self.requests.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(sender) = requests.as_ref() else {
            return Err(());
        };
        // Permits match the channel's capacity, so this fails only if the engine has stopped.
        sender.try_send(request).map_err(drop)?;
        (self.waker)();
        Ok(())
    }

    fn close(&self) {
        drop(self.requests.lock().unwrap_or_else(PoisonError::into_inner).take());
        (self.waker)();
        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(thread) = thread
            && thread.join().is_err()
        {
            tracing::error!(drive = %self.path.display(), "the drive's thread panicked");
        }
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.close();
    }
}

#[cfg(test)]
#[path = "drive_tests.rs"]
mod tests;

#[cfg(test)]
#[path = "block_device_tests.rs"]
mod block_device_tests;
