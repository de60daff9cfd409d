//! Cuts requests into pieces, and fetches those of a read together within a budget of the daemon's memory.
//!
//! Each piece counts against its channel's limit, and against either the channel's reserve or the memory that all channels
//! share. The reserve holds one piece, so reads that are stuck can slow other channels down but cannot stop them.

use std::mem::DropGuard;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use bytes::Bytes;
use forebay_channel::entry::Request;
use futures::StreamExt;
use futures::stream::FuturesOrdered;
use tokio::sync::Notify;

/// The size of every piece but a request's last.
pub(super) const PIECE_BYTES: u32 = 1 << 20;
/// The most bytes that one channel's reads can hold in the daemon.
pub(super) const CHANNEL_BYTES: u32 = 16 << 20;
/// The most bytes that the reads of all channels can hold beyond their reserves.
pub(super) const SHARED_BYTES: u32 = 512 << 20;

/// Bytes that reads take and give back. Unlike a semaphore, it takes no lock unless a task waits.
pub(super) struct Memory {
    free: AtomicUsize,
    waiters: AtomicUsize,
    freed: Notify,
}

/// Gives its bytes back on drop.
pub(super) struct Taken(Arc<Memory>, usize);

pub(super) type Permit = [Taken; 2];

impl Memory {
    pub fn new(bytes: usize) -> Arc<Self> {
        Arc::new(Self { free: AtomicUsize::new(bytes), waiters: AtomicUsize::new(0), freed: Notify::new() })
    }

    fn take_free(self: &Arc<Self>, bytes: u32) -> Option<Taken> {
        let bytes = bytes as usize;
        self.free.try_update(SeqCst, SeqCst, |free| free.checked_sub(bytes)).ok().map(|_| Taken(self.clone(), bytes))
    }

    /// Waiters come first.
    fn try_take(self: &Arc<Self>, bytes: u32) -> Option<Taken> {
        if self.waiters.load(SeqCst) == 0 { self.take_free(bytes) } else { None }
    }

    async fn take(self: &Arc<Self>, bytes: u32) -> Taken {
        self.waiters.fetch_add(1, SeqCst);
        let _waiting = DropGuard::new(&self.waiters, |waiters| _ = waiters.fetch_sub(1, SeqCst));
        loop {
            let freed = self.freed.notified();
            match self.take_free(bytes) {
                Some(taken) => return taken,
                None => freed.await,
            }
        }
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        self.0.free.fetch_add(self.1, SeqCst);
        if self.0.waiters.load(SeqCst) > 0 {
            self.0.freed.notify_waiters();
        }
    }
}

/// The memory that the reads of one channel may use.
pub(super) struct ReadBudget {
    limit: Arc<Memory>,
    reserve: Arc<Memory>,
    shared: Arc<Memory>,
}

impl ReadBudget {
    pub fn new(shared: Arc<Memory>) -> Self {
        let [limit, reserve] = [CHANNEL_BYTES, PIECE_BYTES].map(|bytes| Memory::new(bytes as usize));
        Self { limit, reserve, shared }
    }

    /// Takes up to [`PIECE_BYTES`] if they are free.
    pub fn try_take(&self, bytes: u32) -> Option<Permit> {
        Some([self.limit.try_take(bytes)?, self.reserve.try_take(bytes).or_else(|| self.shared.try_take(bytes))?])
    }

    /// Waits for up to [`PIECE_BYTES`].
    pub async fn take(&self, bytes: u32) -> Permit {
        let limit = self.limit.take(bytes).await;
        tokio::select! {
            biased;
            memory = self.reserve.take(bytes) => [limit, memory],
            memory = self.shared.take(bytes) => [limit, memory],
        }
    }
}

/// The piece of a request that follows its first `done` bytes.
pub(super) fn piece(request: Request, done: u32) -> Request {
    let (offset, len) = (request.offset + u64::from(done), (request.len - done).min(PIECE_BYTES));
    Request { offset, len, buffer: request.buffer + done, ..request }
}

/// The data of a piece.
pub(super) enum Fetched {
    Private(Vec<Bytes>),
    /// This many bytes are in the channel already.
    InPlace(u32),
}

impl From<Vec<Bytes>> for Fetched {
    fn from(parts: Vec<Bytes>) -> Self {
        Self::Private(parts)
    }
}

/// Fetches the pieces of a read, and passes their bytes to `deliver` in order, with their place in the data area. Returns
/// the bytes read. The first short or failed piece ends the read.
///
/// The caller has budget for one piece. Others join it while more is free, if they start before the file's `size`, which
/// may be stale. Only this future calls `deliver` and owns the fetches, so nothing reaches the channel once it has ended or is dropped.
pub(super) async fn read<E, P: Into<Fetched>, F: Future<Output = Result<P, E>>>(
    request: Request,
    size: u64,
    budget: &ReadBudget,
    fetch: impl Fn(Request) -> F,
    mut deliver: impl FnMut(u32, &[u8]),
) -> Result<u32, E> {
    // Returns the end of the piece's bytes.
    let mut accept = |fetched: P, mut done: u32| match fetched.into() {
        Fetched::InPlace(bytes) => done + bytes,
        Fetched::Private(parts) => {
            for part in parts {
                deliver(request.buffer + done, &part[..]);
                done += part.len() as u32;
            }
            done
        }
    };
    // A queue of futures wakes its task once more, which would cut a burst of small reads apart.
    if (1..=PIECE_BYTES).contains(&request.len) {
        return Ok(accept(fetch(request).await?, 0));
    }
    let mut permits: Vec<Permit> = Vec::new();
    let mut fetches = FuturesOrdered::<F>::new();
    let (mut asked, mut done) = (0, 0);
    loop {
        while asked < request.len {
            let next = piece(request, asked);
            if !fetches.is_empty() {
                let permit = if next.offset < size { budget.try_take(PIECE_BYTES) } else { None };
                let Some(permit) = permit else { break };
                permits.push(permit);
            }
            fetches.push_back(fetch(next));
            asked += next.len;
        }
        let Some(fetched) = fetches.next().await else { return Ok(done) };
        let end = done + piece(request, done).len;
        done = accept(fetched?, done);
        if done < end {
            return Ok(done);
        }
        permits.pop();
    }
}

#[cfg(test)]
#[path = "pieces_tests.rs"]
mod tests;
