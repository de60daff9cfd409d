//! One io_uring for each worker thread of a tokio runtime, through which it reads from all drives.
//!
//! A request queues its read and wakes the ring's task. That task runs after the other requests that are ready, so it
//! submits their reads together. The runtime polls the ring like a socket.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use forebay_direct::{AlignedBuffer, BufferPool};
use io_uring::{IoUring, opcode, types};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::{Notify, OwnedSemaphorePermit, oneshot};
use tokio::task::JoinSet;

use super::ring::register_pool;

/// Maximum number of device reads in flight on one ring.
const ENTRIES: u32 = 512;
/// With this many reads in flight, more are probably about to be queued.
const BUSY: usize = 4;

/// A drive's file, and a permit of that drive. A read keeps both until the kernel has finished it.
type Held = (Arc<File>, OwnedSemaphorePermit);

/// Consecutive bytes of the device from `at` on, which go to these parts of a buffer.
pub(super) struct DeviceRead {
    pub at: u64,
    pub parts: Vec<Range<usize>>,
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
    /// The device reads that have not completed, and the bytes that the others have read.
    missing: usize,
    read_bytes: usize,
    held: Held,
    done: oneshot::Sender<Bytes>,
}

struct State {
    uring: IoUring,
    /// The addresses of the registered buffer.
    registered: Range<usize>,
    in_flight: HashMap<u64, Read>,
    /// The sum of their [`Read::missing`].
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
            let state = State { registered, uring, in_flight: HashMap::new(), device_reads: 0, last_id: 0 };
            let ring = Arc::new(ReadRing { state: Mutex::new(state), queued: Notify::new() });
            // SAFETY: `Polled` keeps the ring, and so its descriptor, open and unchanged.
            tasks.spawn(serve(unsafe { AsyncFd::register_with_interest(Polled(ring.clone()), Interest::READABLE) }?));
            rings.push(ring);
        }
        Ok(Self { rings, _tasks: tasks })
    }

    /// Fills a buffer of `len` bytes, each of which must be in exactly one part of `reads`. Returns `None` if a read
    /// fails or is short, or if the ring is full.
    pub(super) async fn read(&self, held: Held, reads: &[DeviceRead], len: usize) -> Option<Bytes> {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static THREAD: usize = THREADS.fetch_add(1, Relaxed));
        let ring = &self.rings[THREAD.with(|thread| thread % self.rings.len())];
        let (done, result) = oneshot::channel();
        let (buffer, vectors) = (BufferPool::global().take_for_overwrite(len), Vectors::default());
        ring.lock().queue(Read { buffer, vectors, missing: reads.len(), read_bytes: 0, held, done }, reads)?;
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
    loop {
        tokio::select! {
            biased;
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
        ring.lock().submit_and_reap();
    }
}

impl State {
    fn queue(&mut self, mut read: Read, reads: &[DeviceRead]) -> Option<()> {
        let (fd, buffer) = (types::Fd(read.held.0.as_raw_fd()), read.buffer.as_mut());
        let (start, len) = (buffer.as_mut_ptr(), buffer.len());
        let parts = || reads.iter().flat_map(|read| &read.parts);
        if reads.is_empty() || self.device_reads + reads.len() > ENTRIES as usize || parts().any(|it| it.end > len) {
            return None;
        }
        let is_registered = self.registered.contains(&start.addr()) && start.addr() + len <= self.registered.end;
        let to_vector =
            |part: &Range<usize>| libc::iovec { iov_base: start.wrapping_add(part.start).cast(), iov_len: part.len() };
        read.vectors.0.extend(parts().map(to_vector));
        self.last_id += 1;
        let (mut entries, mut rest) = (Vec::with_capacity(reads.len()), &read.vectors.0[..]);
        for DeviceRead { at, parts } in reads {
            let entry = match rest.split_off(..parts.len())? {
                [one] if is_registered => {
                    opcode::ReadFixed::new(fd, one.iov_base.cast(), one.iov_len as u32, 0).offset(*at).build()
                }
                vectors => opcode::Readv::new(fd, vectors.as_ptr(), vectors.len() as u32).offset(*at).build(),
            };
            entries.push(entry.user_data(self.last_id));
        }
        // SAFETY: `in_flight` keeps the buffer and the vectors, whose memory does not move, and the file until all these
        // reads have completed. If the ring is dropped before then, that memory is leaked. An error queues none of them.
        unsafe { self.uring.submission().push_multiple(&entries) }.ok()?;
        self.device_reads += reads.len();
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
        for entry in self.uring.completion() {
            let Entry::Occupied(mut read) = self.in_flight.entry(entry.user_data()) else { continue };
            self.device_reads -= 1;
            read.get_mut().missing -= 1;
            read.get_mut().read_bytes += entry.result().max(0) as usize;
            if read.get().missing > 0 {
                continue;
            }
            let Read { buffer, read_bytes, done, .. } = read.remove();
            if read_bytes == buffer.as_ref().len() {
                // The caller may have stopped waiting.
                let _ = done.send(Bytes::from_owner(buffer));
            }
        }
    }
}

impl Drop for State {
    fn drop(&mut self) {
        // The kernel may still write into these.
        self.in_flight.drain().for_each(|(_, read)| std::mem::forget((read.buffer, read.vectors)));
    }
}
