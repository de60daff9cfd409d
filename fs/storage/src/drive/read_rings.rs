//! One io_uring for each worker thread of a tokio runtime, through which it reads from all drives.
//!
//! A request queues its reads, from any number of drives, and wakes the ring's task. That task runs after the other
//! requests that are ready, so it submits their reads together. The runtime polls the ring like a socket, and one timer
//! for each ring finds the requests that are late.

use std::collections::hash_map::Entry;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use forebay_direct::{AlignedBuffer, BufferPool};
use io_uring::{IoUring, opcode, types};
use rustc_hash::FxHashMap;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::{Notify, OwnedSemaphorePermit, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::ring::register_pool;

/// Maximum number of device reads in flight on one ring.
const ENTRIES: u32 = 512;
/// With this many reads in flight, more are probably about to be queued.
const BUSY: usize = 4;
/// A request that takes longer is left to the drives' threads.
const TIMEOUT: Duration = Duration::from_secs(1);

/// What one drive contributes to a request.
pub(super) struct Source {
    /// Its file, and one of its permits, until the kernel has finished its reads. So a hung drive keeps no other's.
    held: Option<(Arc<File>, OwnedSemaphorePermit)>,
    /// Its device reads that have not completed.
    missing: u32,
    /// The number of those that have, and the sum of their times.
    pub reads: u64,
    pub time: Duration,
}

impl Source {
    pub fn new(file: Arc<File>, permit: OwnedSemaphorePermit) -> Self {
        Self { held: Some((file, permit)), missing: 0, reads: 0, time: Duration::ZERO }
    }
}

/// The bytes of a source from `at` on, which go to this part of a buffer.
pub(super) struct Part {
    pub source: u8,
    pub at: u64,
    pub to: Range<usize>,
}

impl Part {
    /// Whether `next` follows it on the device, so that one device read can serve both.
    pub fn is_followed_by(&self, next: &Self) -> bool {
        self.source == next.source && self.at + self.to.len() as u64 == next.at
    }
}

/// The iovecs of a [`Read`].
#[derive(Default)]
struct Vectors(Vec<libc::iovec>);

// SAFETY: only the kernel follows the pointers, into a buffer that stays in place when its `Read` moves.
unsafe impl Send for Vectors {}

/// The device reads that fill one buffer.
struct Read {
    buffer: AlignedBuffer,
    vectors: Vectors,
    sources: Vec<Source>,
    read_bytes: usize,
    since: Instant,
    /// `None` once it is late.
    done: Option<oneshot::Sender<(Bytes, Vec<Source>)>>,
}

struct State {
    uring: IoUring,
    /// The addresses of the registered buffer.
    registered: Range<usize>,
    /// An entry's user data is one of these ids, followed by a byte with the index of its source.
    in_flight: FxHashMap<u64, Read>,
    /// The sum of their [`Source::missing`].
    device_reads: usize,
    last_id: u64,
}

struct ReadRing {
    state: Mutex<State>,
    queued: Notify,
}

/// The rings of a runtime.
pub struct ReadRings {
    rings: Vec<Arc<ReadRing>>,
    _tasks: JoinSet<()>,
}

impl ReadRings {
    /// Starts a ring for each worker of the current runtime.
    ///
    /// # Errors
    /// The kernel refuses io_uring.
    pub fn start() -> io::Result<Self> {
        let (mut rings, mut tasks) = (Vec::new(), JoinSet::new());
        for _ in 0..tokio::runtime::Handle::current().metrics().num_workers() {
            let uring = IoUring::new(ENTRIES)?;
            let registered = register_pool(&uring);
            let state = State { registered, uring, in_flight: FxHashMap::default(), device_reads: 0, last_id: 0 };
            let ring = Arc::new(ReadRing { state: Mutex::new(state), queued: Notify::new() });
            // SAFETY: `Polled` keeps the ring, and so its descriptor, open and unchanged.
            tasks.spawn(serve(unsafe { AsyncFd::register_with_interest(Polled(ring.clone()), Interest::READABLE) }?));
            rings.push(ring);
        }
        Ok(Self { rings, _tasks: tasks })
    }

    /// Fills a buffer of `len` bytes, each of which must be in exactly one of `parts`. Returns `None` if a read fails, is
    /// short or is late, or if the ring is full.
    pub(super) async fn read(&self, sources: Vec<Source>, parts: &[Part], len: usize) -> Option<(Bytes, Vec<Source>)> {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static THREAD: usize = THREADS.fetch_add(1, Relaxed));
        let ring = &self.rings[THREAD.with(|thread| thread % self.rings.len())];
        let (done, result) = oneshot::channel();
        let (buffer, vectors) = (BufferPool::global().take_for_overwrite(len), Vectors::default());
        let read = Read { buffer, vectors, sources, read_bytes: 0, since: Instant::now(), done: Some(done) };
        ring.lock().queue(read, parts)?;
        ring.queued.notify_one();
        result.await.ok()
    }
}

impl ReadRing {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A ring as a descriptor, which is readable while it has completions.
struct Polled(Arc<ReadRing>);

impl AsRawFd for Polled {
    fn as_raw_fd(&self) -> i32 {
        self.0.lock().uring.as_raw_fd()
    }
}

async fn serve(polled: AsyncFd<Polled>) {
    let ring = &polled.get_ref().0;
    // Setting a timer takes a lock of the runtime, so it is left to expire when its request has ended.
    let (mut timer, mut is_set) = (pin!(tokio::time::sleep(TIMEOUT)), false);
    loop {
        tokio::select! {
            biased;
            () = &mut timer, if is_set => is_set = false,
            () = ring.queued.notified() => {
                if ring.lock().in_flight.len() >= BUSY {
                    tokio::task::yield_now().await;
                }
            }
            ready = polled.readable() => match ready {
                Ok(mut ready) => ready.clear_ready(),
                Err(_) => return,
            },
        }
        let mut state = ring.lock();
        state.submit_and_reap();
        if !is_set && let Some(deadline) = state.abandon_late() {
            timer.as_mut().reset(deadline);
            is_set = true;
        }
    }
}

impl State {
    fn queue(&mut self, mut read: Read, parts: &[Part]) -> Option<()> {
        let (start, len) = (read.buffer.as_mut().as_mut_ptr(), read.buffer.as_ref().len());
        if parts.is_empty() || parts.iter().any(|part| part.to.end > len) {
            return None;
        }
        let is_registered = self.registered.contains(&start.addr()) && start.addr() + len <= self.registered.end;
        let to_vector =
            |Part { to, .. }: &Part| libc::iovec { iov_base: start.wrapping_add(to.start).cast(), iov_len: to.len() };
        read.vectors.0.extend(parts.iter().map(to_vector));
        self.last_id += 1;
        let (mut entries, mut rest) = (Vec::with_capacity(parts.len()), &read.vectors.0[..]);
        for run in parts.chunk_by(Part::is_followed_by) {
            let (Part { source: index, at, .. }, source) = (&run[0], read.sources.get_mut(usize::from(run[0].source))?);
            let fd = types::Fd(source.held.as_ref()?.0.as_raw_fd());
            let entry = match rest.split_off(..run.len())? {
                [one] if is_registered => {
                    opcode::ReadFixed::new(fd, one.iov_base.cast(), one.iov_len as u32, 0).offset(*at).build()
                }
                vectors => opcode::Readv::new(fd, vectors.as_ptr(), vectors.len() as u32).offset(*at).build(),
            };
            entries.push(entry.user_data(self.last_id << 8 | u64::from(*index)));
            source.missing += 1;
        }
        if self.device_reads + entries.len() > ENTRIES as usize {
            return None;
        }
        // SAFETY: `in_flight` keeps the buffer and the vectors, whose memory does not move, until all these reads have
        // completed, and each file until its own have. If the ring is dropped before then, that memory is leaked. An error
        // queues none of them.
        unsafe { self.uring.submission().push_multiple(&entries) }.ok()?;
        self.device_reads += entries.len();
        self.in_flight.insert(self.last_id, read);
        Some(())
    }

    fn submit_and_reap(&mut self) {
        // After an error the entries stay queued for the next call, and their callers ask the drives' threads.
        if !self.uring.submission().is_empty()
            && let Err(error) = self.uring.submit()
        {
            tracing::debug!(%error, "cannot submit reads");
        }
        let mut now = None;
        for entry in self.uring.completion() {
            let Entry::Occupied(mut found) = self.in_flight.entry(entry.user_data() >> 8) else { continue };
            let read = found.get_mut();
            let source = &mut read.sources[usize::from(entry.user_data() as u8)];
            self.device_reads -= 1;
            read.read_bytes += entry.result().max(0) as usize;
            source.reads += 1;
            source.time += *now.get_or_insert_with(Instant::now) - read.since;
            source.missing -= 1;
            if source.missing > 0 {
                continue;
            }
            source.held = None;
            if read.sources.iter().all(|source| source.missing == 0)
                && let Read { buffer, sources, read_bytes, done: Some(done), .. } = found.remove()
                && read_bytes == buffer.as_ref().len()
            {
                // The caller may have stopped waiting.
                let _ = done.send((Bytes::from_owner(buffer), sources));
            }
        }
    }

    /// Fails the requests that are late, and returns when the next one will be.
    fn abandon_late(&mut self) -> Option<Instant> {
        let now = Instant::now();
        let deadline = |read: &mut Read| {
            read.done.take_if(|_| read.since + TIMEOUT <= now);
            read.done.is_some().then_some(read.since + TIMEOUT)
        };
        self.in_flight.values_mut().filter_map(deadline).min()
    }
}

impl Drop for State {
    fn drop(&mut self) {
        // The kernel may still write into these.
        self.in_flight.drain().for_each(|(_, read)| std::mem::forget((read.buffer, read.vectors)));
    }
}

#[cfg(test)]
#[path = "read_rings_tests.rs"]
mod tests;
