//! One io_uring for each worker thread of a tokio runtime, through which it reads from all drives.
//!
//! A request queues its read and wakes the ring's task. That task runs after the other requests that are ready, so it
//! submits their reads together. The runtime polls the ring like a socket.

use std::collections::HashMap;
use std::fs::File;
use std::io;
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

/// Maximum number of reads in flight on one ring.
const ENTRIES: u32 = 512;
/// With this many reads in flight, more are probably about to be queued.
const BUSY: usize = 4;

/// A drive's file, and a permit of that drive. A read keeps both until the kernel has finished it.
type Held = (Arc<File>, OwnedSemaphorePermit);

struct Read {
    buffer: AlignedBuffer,
    held: Held,
    done: oneshot::Sender<Bytes>,
}

struct State {
    uring: IoUring,
    /// The addresses of the registered buffer.
    registered: std::ops::Range<usize>,
    in_flight: HashMap<u64, Read>,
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
            let state = State { registered: register_pool(&uring), uring, in_flight: HashMap::new(), last_id: 0 };
            let ring = Arc::new(ReadRing { state: Mutex::new(state), queued: Notify::new() });
            // SAFETY: `Polled` keeps the ring, and so its descriptor, open and unchanged.
            tasks.spawn(serve(unsafe { AsyncFd::register_with_interest(Polled(ring.clone()), Interest::READABLE) }?));
            rings.push(ring);
        }
        Ok(Self { rings, _tasks: tasks })
    }

    /// Reads `len` bytes at `at`. Returns `None` if the read fails or is short, or if the ring is full.
    pub(super) async fn read(&self, held: Held, at: u64, len: usize) -> Option<Bytes> {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static THREAD: usize = THREADS.fetch_add(1, Relaxed));
        let ring = &self.rings[THREAD.with(|thread| thread % self.rings.len())];
        let (done, result) = oneshot::channel();
        ring.lock().queue(Read { buffer: BufferPool::global().take_for_overwrite(len), held, done }, at)?;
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
    fn queue(&mut self, mut read: Read, at: u64) -> Option<()> {
        if self.in_flight.len() >= ENTRIES as usize {
            return None;
        }
        let (fd, buffer) = (types::Fd(read.held.0.as_raw_fd()), read.buffer.as_mut());
        let (start, len) = (buffer.as_mut_ptr(), buffer.len());
        let entry = match self.registered.contains(&start.addr()) && start.addr() + len <= self.registered.end {
            true => opcode::ReadFixed::new(fd, start, len as u32, 0).offset(at).build(),
            false => opcode::Read::new(fd, start, len as u32).offset(at).build(),
        };
        self.last_id += 1;
        // SAFETY: `in_flight` keeps the buffer, whose memory does not move, and the file until the read has completed.
        // If the ring is dropped before then, the buffer is leaked.
        unsafe { self.uring.submission().push(&entry.user_data(self.last_id)) }.ok()?;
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
            let Some(Read { buffer, done, .. }) = self.in_flight.remove(&entry.user_data()) else { continue };
            if usize::try_from(entry.result()) == Ok(buffer.as_ref().len()) {
                // The caller may have stopped waiting.
                let _ = done.send(Bytes::from_owner(buffer));
            }
        }
    }
}

impl Drop for State {
    fn drop(&mut self) {
        // The kernel may still write into these.
        self.in_flight.drain().for_each(|(_, read)| std::mem::forget(read.buffer));
    }
}
