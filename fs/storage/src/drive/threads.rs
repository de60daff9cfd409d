//! Blocking calls on threads, for kernels that refuse io_uring.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, IoSlice};
use std::os::unix::fs::FileExt;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use super::device::{Completion, Device, IN_FLIGHT_MAX, Io, Waker};

/// Enough threads for reads to continue while writes and a flush are in flight.
const FIRST_THREADS: usize = 6;
/// Further threads start while more operations are in flight, because an NVMe drive needs a deep queue.
const THREADS_MAX: usize = 64;

pub(super) struct Threads {
    file: Arc<File>,
    todo: Arc<Mutex<Receiver<(u64, Io)>>>,
    /// Set to `None` to stop the threads.
    work: Option<SyncSender<(u64, Io)>>,
    /// Operations that did not fit into the work channel; retried before every wait.
    backlog: VecDeque<(u64, Io)>,
    /// Completed operations. `None` is a wake-up.
    ended: Receiver<Option<Completion>>,
    wake: SyncSender<Option<Completion>>,
    threads: Vec<JoinHandle<()>>,
    under_way: usize,
}

impl Threads {
    pub(super) fn start(file: Arc<File>) -> io::Result<Self> {
        let (work, todo) = sync_channel::<(u64, Io)>(IN_FLIGHT_MAX);
        // Large enough for the completions of all queued work, so that no thread blocks on the engine.
        let (wake, ended) = sync_channel(4 * IN_FLIGHT_MAX);
        let (todo, threads) = (Arc::new(Mutex::new(todo)), Vec::new());
        let mut new =
            Self { file, todo, work: Some(work), backlog: VecDeque::new(), ended, wake, threads, under_way: 0 };
        (0..FIRST_THREADS).try_for_each(|_| new.add_thread())?;
        Ok(new)
    }

    fn add_thread(&mut self) -> io::Result<()> {
        let (file, todo, done) = (Arc::clone(&self.file), Arc::clone(&self.todo), self.wake.clone());
        let builder = thread::Builder::new().name(format!("drive-io-{}", self.threads.len()));
        self.threads.push(builder.spawn(move || work_through(&file, &todo, &done))?);
        Ok(())
    }

    fn hand_over(&mut self) {
        while let (Some(work), Some(next)) = (&self.work, self.backlog.pop_front()) {
            if let Err(TrySendError::Full(next)) = work.try_send(next) {
                self.backlog.push_front(next);
                return;
            }
        }
    }
}

fn work_through(file: &File, todo: &Mutex<Receiver<(u64, Io)>>, done: &SyncSender<Option<Completion>>) {
    loop {
        // The lock is held while waiting. Other threads then wait on the lock instead of the channel, which is
        // equivalent.
        let next = todo.lock().unwrap_or_else(PoisonError::into_inner).recv();
        let Ok((id, io)) = next else {
            return;
        };
        let result = match io {
            Io::Write { at, parts } => {
                let mut slices: Vec<_> = parts.iter().map(|part| IoSlice::new(part)).collect();
                forebay_direct::write_parts_at(file, &mut slices, at).map(|()| None)
            }
            Io::Read { at, mut buffer } => file.read_exact_at(buffer.as_mut(), at).map(|()| Some(buffer)),
            Io::Flush => file.sync_data().map(|()| None),
        };
        if done.send(Some(Completion { id, result })).is_err() {
            return;
        }
    }
}

impl Device for Threads {
    fn begin(&mut self, id: u64, io: Io) {
        self.under_way += 1;
        if self.threads.len() < self.under_way.min(THREADS_MAX) {
            // After a failure, the other threads do the work.
            let _ = self.add_thread();
        }
        self.backlog.push_back((id, io));
        self.hand_over();
    }

    fn wait(&mut self, most: Duration, ended: &mut Vec<Completion>) -> io::Result<()> {
        self.hand_over();
        let before = ended.len();
        match self.ended.recv_timeout(most) {
            Ok(first) => ended.extend(first),
            Err(RecvTimeoutError::Timeout) => return Ok(()),
            Err(RecvTimeoutError::Disconnected) => return Err(io::Error::other("every I/O thread has ended")),
        }
        while let Ok(next) = self.ended.try_recv() {
            ended.extend(next);
        }
        self.under_way -= ended.len() - before;
        self.hand_over();
        Ok(())
    }

    fn waker(&self) -> Waker {
        let wake = self.wake.clone();
        // If the channel is full, the engine is awake anyway.
        Arc::new(move || drop(wake.try_send(None)))
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.work = None;
        // A thread stuck in the kernel must not block closing the drive, so detach the threads if I/O is in flight.
        for thread in self.threads.drain(..) {
            if self.under_way == 0 && thread.join().is_err() {
                tracing::error!("an I/O thread of a drive panicked");
            }
        }
    }
}
