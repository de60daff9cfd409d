//! `opt warm=yes`: reads a job's inputs into the node's caches while the job starts.
//!
//! A task walks an input in the order in which it was staged, and fetches the stripes of a batch of small files whole.
//! Threads then read those files through the dataset mount, which leaves their names, attributes and pages in the kernel.
//! When the page cache has had its share, files go only into the node's read cache, if there is one.

use std::collections::{HashMap, VecDeque};
use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use forebay_client::{ClientError, WalkPage};
use forebay_direct::Sizing;
use forebay_fuse::abi::NodeId;
use forebay_fuse::session::own_calls;
use forebay_types::{ByteRange, Errno, FileKind, InodeId};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};
use tokio::task::JoinSet;

use crate::Traffic;
use crate::accounting::DataPath;
use crate::datasets::files::Files;
use crate::datasets::index::Cached;
use crate::fuse::convert;

/// A batch ends at this many bytes or files.
const BATCH_BYTES: u64 = 8 << 20;
const BATCH_FILES: usize = 1024;
/// A larger file is read as a stream.
const SMALL_BYTES: u64 = 1 << 20;
/// The kernel reads at most this much for one piece of advice.
const PIECE_BYTES: u64 = 512 << 10;
/// The pieces of one batch that the kernel is reading. All batches together leave it room for the job's own reads.
const PIECES_IN_FLIGHT: usize = 12;
/// An input is not warmed again for this long, because the node cannot tell which of its pages the kernel has kept.
const WARM_FOR: Duration = Duration::from_secs(600);

/// The warming of one input. It stops when the last job that holds this has ended.
pub(crate) struct Warming;

enum State {
    Running(Weak<Warming>),
    Done(Instant),
}

/// Warms the inputs of a node's jobs.
#[derive(Clone)]
pub(super) struct Warmer {
    files: Arc<Files>,
    traffic: Arc<Traffic>,
    read_cache_bytes: u64,
    /// By the input's inode and the mount that shows it.
    inputs: Arc<Mutex<HashMap<(u64, u64), State>>>,
    /// Limits the batches in flight on the node.
    batches: Arc<Semaphore>,
    is_paused: Arc<AtomicBool>,
}

/// Keeps warming stopped until it is dropped.
pub(super) struct PausedWarming<'a>(&'a Warmer, Option<SemaphorePermit<'a>>);

impl Drop for PausedWarming<'_> {
    fn drop(&mut self) {
        self.0.is_paused.store(false, Relaxed);
    }
}

fn batches_at_once() -> usize {
    1 + Sizing::of_this_machine().fuse_readers
}

/// What is left of the caches for one job's inputs.
struct Room {
    page_cache_bytes: AtomicU64,
    read_cache_bytes: AtomicU64,
}

/// Takes `bytes` from a budget, if it has them.
fn take(budget: &AtomicU64, bytes: u64) -> bool {
    budget.try_update(Relaxed, Relaxed, |left| left.checked_sub(bytes)).is_ok()
}

/// The memory that is free or that the kernel could free.
fn available_memory_bytes() -> u64 {
    let meminfo = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let kib = meminfo.lines().find_map(|line| line.strip_prefix("MemAvailable:")?.split_whitespace().next());
    kib.and_then(|kib| kib.parse::<u64>().ok()).map_or(0, |kib| kib << 10)
}

/// Runs a system call on this daemon's own mount. A thread of the runtime would keep the daemon from exiting.
async fn on_own_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let (done, result) = oneshot::channel();
    std::thread::Builder::new().name("warm".into()).spawn(move || drop(done.send(own_calls::run(work)))).ok()?;
    result.await.ok()
}

type Batch = Vec<(PathBuf, Arc<Cached>)>;

/// One input's walk.
struct Walk {
    warmer: Warmer,
    wanted: Weak<Warming>,
    room: Arc<Room>,
    batch: Batch,
    batch_bytes: u64,
    /// The batches that are being read.
    reading: JoinSet<()>,
}

impl Warmer {
    pub fn new(files: Arc<Files>, traffic: Arc<Traffic>, read_cache_bytes: u64) -> Self {
        let batches = Arc::new(Semaphore::new(batches_at_once()));
        Self { files, traffic, read_cache_bytes, inputs: Arc::default(), batches, is_paused: Arc::default() }
    }

    /// Cuts the batches in flight short, and starts no others.
    pub async fn pause(&self) -> PausedWarming<'_> {
        let mut paused = PausedWarming(self, None);
        self.is_paused.store(true, Relaxed);
        paused.1 = self.batches.acquire_many(batches_at_once() as u32).await.ok();
        paused
    }

    fn goes_on(&self, wanted: &Weak<Warming>) -> bool {
        wanted.strong_count() > 0 && !self.is_paused.load(Relaxed)
    }

    fn inputs(&self) -> MutexGuard<'_, HashMap<(u64, u64), State>> {
        self.inputs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts warming the inputs at these paths of the dataset mount, for as long as the result exists.
    pub fn start(&self, paths: Vec<PathBuf>) -> Vec<Arc<Warming>> {
        let page_cache_bytes = AtomicU64::new(available_memory_bytes() / 2);
        let room = Arc::new(Room { page_cache_bytes, read_cache_bytes: AtomicU64::new(self.read_cache_bytes) });
        let start = |path| {
            let warming = Arc::new(Warming);
            let (warmer, wanted, room) = (self.clone(), Arc::downgrade(&warming), room.clone());
            tokio::spawn(
                Walk { warmer, wanted, room, batch: Vec::new(), batch_bytes: 0, reading: JoinSet::new() }.run(path),
            );
            warming
        };
        paths.into_iter().map(start).collect()
    }

    /// Claims an input. `None` while another job's walk has it, and false if it is warm.
    fn claim(&self, input: (u64, u64), wanted: &Weak<Warming>) -> Option<bool> {
        let mut inputs = self.inputs();
        inputs.retain(|_, state| match state {
            State::Running(wanted) => wanted.strong_count() > 0,
            State::Done(at) => at.elapsed() < WARM_FOR,
        });
        match inputs.get(&input) {
            Some(State::Running(_)) => None,
            Some(State::Done(_)) => Some(false),
            None => Some(inputs.insert(input, State::Running(wanted.clone())).is_none()),
        }
    }

    /// Has the kernel read files into its page cache, several at a time.
    fn read_through_kernel(&self, batch: &Batch, wanted: &Weak<Warming>) {
        let mut in_flight = VecDeque::new();
        // The job's own calls report an error.
        let wait = |(open, end): (Rc<File>, u64)| {
            // Reading the last byte of a piece waits for it.
            let _ = open.read_at(&mut [0], end - 1);
            // Its READ has expired the kernel's attributes, so the job's first `fstat` would ask the daemon.
            let _ = Rc::into_inner(open).map(|last| last.metadata());
        };
        for (path, file) in batch {
            let Ok(open) = File::open(path).map(Rc::new) else { continue };
            for offset in (0..file.attr.size).step_by(PIECE_BYTES as usize).take_while(|_| self.goes_on(wanted)) {
                let len = (file.attr.size - offset).min(PIECE_BYTES);
                self.traffic.expect_fill(DataPath::DatasetMount, convert::node(file.attr.ino), len);
                let _ = posix_fadvise(&*open, offset as i64, len as i64, PosixFadviseAdvice::POSIX_FADV_WILLNEED);
                in_flight.push_back((open.clone(), offset + len));
                if in_flight.len() == PIECES_IN_FLIGHT {
                    in_flight.drain(..PIECES_IN_FLIGHT / 2).for_each(wait);
                }
            }
        }
        in_flight.into_iter().for_each(wait);
    }

    /// Reads files without the kernel, which offers their data to the read cache.
    async fn read_past_kernel(&self, batch: &Batch, wanted: &Weak<Warming>) {
        for (_, file) in batch {
            for offset in (0..file.attr.size).step_by(SMALL_BYTES as usize).take_while(|_| self.goes_on(wanted)) {
                if self.files.read(file.clone(), ByteRange::new(offset, SMALL_BYTES)).await.is_err() {
                    break;
                }
            }
            self.files.reader.release(file.attr.ino);
        }
    }
}

impl Walk {
    async fn run(mut self, path: PathBuf) {
        let (began, looked_at) = (Instant::now(), path.clone());
        let Some(Ok(root)) = on_own_thread(move || std::fs::symlink_metadata(looked_at)).await else { return };
        let input = (root.ino(), root.dev());
        loop {
            match self.warmer.claim(input, &self.wanted) {
                Some(true) => break,
                // The other job may end first. No event says so.
                None if self.wanted.strong_count() > 0 => tokio::time::sleep(Duration::from_secs(1)).await,
                _ => return,
            }
        }
        let walked = self.walk(convert::inode(NodeId(root.ino())), &path).await;
        self.dispatch().await;
        while self.reading.join_next().await.is_some() {}
        if self.wanted.strong_count() == 0 {
            return;
        }
        match walked {
            Ok(()) => {
                self.warmer.inputs().insert(input, State::Done(Instant::now()));
                tracing::info!(input = %path.display(), seconds = began.elapsed().as_secs_f32(), "warmed");
            }
            Err(error) => {
                self.warmer.inputs().remove(&input);
                tracing::info!(input = %path.display(), %error, "warming has stopped");
            }
        }
    }

    async fn walk(&mut self, root: InodeId, path: &Path) -> Result<(), ClientError> {
        let files = self.warmer.files.clone();
        let top = files.inode(root).await?;
        if top.attr.kind != FileKind::Directory {
            self.visit(path.to_owned(), top).await;
            return Ok(());
        }
        let mut walk = files.reader.tree().walk(root, path.to_owned());
        while self.wanted.strong_count() > 0
            && let Some(WalkPage { dir, context: above, entries, .. }) = walk.next().await
        {
            for entry in entries? {
                let found = match files.lookup(dir, &entry.name).await {
                    // A job that started early has an input that is still being staged.
                    Err(ClientError::Posix(Errno::NoEntry)) => continue,
                    found => found?,
                };
                let path = above.join(OsStr::from_bytes(&entry.name));
                if found.attr.kind == FileKind::Directory {
                    walk.enter(found.attr.ino, path);
                } else if !self.visit(path, found).await {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Queues a file. Returns whether the walk goes on.
    async fn visit(&mut self, path: PathBuf, inode: Arc<Cached>) -> bool {
        // Reading cold data would recall it.
        if inode.attr.kind == FileKind::Regular && inode.attr.cold_bytes == 0 {
            self.batch_bytes += inode.attr.size;
            self.batch.push((path, inode));
        }
        let is_full = self.batch_bytes >= BATCH_BYTES || self.batch.len() >= BATCH_FILES;
        (!is_full || self.dispatch().await) && self.wanted.strong_count() > 0
    }

    /// Starts reading the batch. Returns false if no cache has room for it.
    async fn dispatch(&mut self) -> bool {
        let (batch, bytes) = (std::mem::take(&mut self.batch), std::mem::take(&mut self.batch_bytes));
        let (for_kernel, for_read_cache) =
            (take(&self.room.page_cache_bytes, bytes), take(&self.room.read_cache_bytes, bytes));
        let Ok(permit) = self.warmer.batches.clone().acquire_owned().await else { return false };
        if batch.is_empty() || !(for_kernel || for_read_cache) || self.wanted.strong_count() == 0 {
            return false;
        }
        let (warmer, wanted) = (self.warmer.clone(), self.wanted.clone());
        while self.reading.try_join_next().is_some() {}
        self.reading.spawn(async move {
            let small = batch.iter().filter(|(_, file)| file.attr.size <= SMALL_BYTES);
            let prefetched = warmer.files.reader.prefetch(small.filter_map(|(_, file)| file.extents()).flatten());
            if for_kernel {
                on_own_thread(move || warmer.read_through_kernel(&batch, &wanted)).await;
            } else {
                warmer.read_past_kernel(&batch, &wanted).await;
            }
            drop((prefetched, permit));
        });
        true
    }
}
