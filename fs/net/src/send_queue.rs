//! A connection's send queue. Frames are written in order and never interleaved.
//!
//! If the queue is idle, the caller writes its frame directly, which avoids waking a task. The connection's task
//! ([`SendQueue::run`]) writes whatever the socket did not accept, and frames queued meanwhile, in batches.
//!
//! Invariant: there is one writer at a time, the one that set `busy`.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;
use tokio::time::timeout;

use crate::frame_io::{FRAMES_PER_WRITE, Frame, SLICES_PER_WRITE, STALL, unwritten};
use crate::stream::WriteHalf;

/// An item in the send queue.
pub(crate) trait OutgoingFrame {
    /// The frame.
    fn frame(&self) -> &Frame;
    /// Called just before the frame is written. Returns false if it should no longer be sent.
    fn leave(&self) -> bool {
        true
    }
}

fn bytes_of(batch: &[impl OutgoingFrame]) -> usize {
    batch.iter().map(|item| item.frame().len()).sum()
}

struct State<T> {
    /// A partly written batch, and how many of its bytes have been written.
    begun: Option<(Vec<T>, usize)>,
    waiting: VecDeque<T>,
    busy: bool,
    closed: bool,
}

/// The send queue and write half of a connection.
pub(crate) struct SendQueue<T> {
    write: WriteHalf,
    state: Mutex<State<T>>,
    /// Wakes the connection's task.
    work: Notify,
}

impl<T> std::fmt::Debug for SendQueue<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SendQueue").finish_non_exhaustive()
    }
}

impl<T: OutgoingFrame> SendQueue<T> {
    pub fn new(write: WriteHalf) -> Self {
        let state = State { begun: None, waiting: VecDeque::new(), busy: false, closed: false };
        Self { write, state: Mutex::new(state), work: Notify::new() }
    }

    fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends or queues an item, after all earlier ones. Returns false if the connection has failed. Never blocks, so
    /// the caller must bound the queue.
    pub fn put(&self, item: T) -> bool {
        self.put_all(vec![item])
    }

    /// [`Self::put`] of several items, which share a write.
    pub fn put_all(&self, mut batch: Vec<T>) -> bool {
        {
            let mut state = self.lock();
            if state.closed {
                return false;
            }
            if state.busy {
                state.waiting.extend(batch);
                return true;
            }
            state.busy = true;
        }
        batch.retain(OutgoingFrame::leave);
        // Ignore an error here; the task gets it again.
        let written = if batch.is_empty() { 0 } else { self.try_write(&batch, 0).unwrap_or(0) };
        let is_unfinished = written < bytes_of(&batch) || self.write.has_unsent();
        let begun = is_unfinished.then_some((batch, written));
        let mut state = self.lock();
        state.begun = begun;
        state.busy = state.begun.is_some() || !state.waiting.is_empty();
        if state.busy {
            self.work.notify_one();
        }
        true
    }

    /// [`Self::put`] that always leaves the write to the connection's task. That runs after the tasks that are ready
    /// now, so it writes their items together.
    pub fn put_batched(&self, item: T) -> bool {
        let mut state = self.lock();
        if !state.closed {
            state.waiting.push_back(item);
            if !std::mem::replace(&mut state.busy, true) {
                self.work.notify_one();
            }
        }
        !state.closed
    }

    /// Drops the chosen items that are still queued.
    pub fn withdraw(&self, is_chosen: impl Fn(&T) -> bool) {
        self.lock().waiting.retain(|item| !is_chosen(item));
    }

    /// Number of queued items.
    pub fn backlog(&self) -> usize {
        self.lock().waiting.len()
    }

    /// Makes [`Self::run`] return when it has written all items. No put may be running.
    pub fn finish(&self) {
        self.lock().closed = true;
        self.work.notify_one();
    }

    /// The connection's task: writes queued frames until the connection fails or the queue is finished.
    pub async fn run(&self) -> io::Result<()> {
        loop {
            self.work.notified().await;
            let is_finished = self.lock().closed;
            while let Some((batch, written)) = self.next() {
                if let Err(error) = self.write_all(&batch, written).await {
                    let mut state = self.lock();
                    state.closed = true;
                    state.waiting.clear();
                    return Err(error);
                }
            }
            if is_finished {
                return Ok(());
            }
        }
    }

    /// Returns the next batch and how many of its bytes are already written. Clears `busy` if there is none.
    fn next(&self) -> Option<(Vec<T>, usize)> {
        loop {
            let mut state = self.lock();
            if let Some(begun) = state.begun.take() {
                return Some(begun);
            }
            let count = state.waiting.len().min(FRAMES_PER_WRITE);
            if count == 0 {
                state.busy = false;
                return None;
            }
            let mut batch: Vec<T> = state.waiting.drain(..count).collect();
            drop(state);
            batch.retain(OutgoingFrame::leave);
            if !batch.is_empty() {
                return Some((batch, 0));
            }
        }
    }

    async fn write_all(&self, batch: &[T], mut written: usize) -> io::Result<()> {
        let all = bytes_of(batch);
        while written < all || self.write.has_unsent() {
            let step = if written < all { self.try_write(batch, written) } else { self.write.try_flush().map(|()| 0) };
            match step {
                Ok(0) if written < all => return Err(io::ErrorKind::WriteZero.into()),
                Ok(more) => written += more,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    let stalled = |_| io::Error::new(io::ErrorKind::TimedOut, "the peer stopped accepting data");
                    timeout(STALL, self.write.writable()).await.map_err(stalled)??;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Writes as much of the batch as the socket accepts without blocking, starting at byte `from`.
    fn try_write(&self, batch: &[T], from: usize) -> io::Result<usize> {
        let mut slices = [IoSlice::new(&[]); SLICES_PER_WRITE];
        let frames = batch.iter().map(T::frame);
        self.write.try_write(unwritten(frames.clone(), from, &mut slices), frames.flat_map(Frame::buffers))
    }
}
