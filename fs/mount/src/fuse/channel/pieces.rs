//! Cuts requests into pieces, and fetches those of a read together within a budget of the daemon's memory.
//!
//! Each piece counts against its channel's limit, and against either the channel's reserve or the memory that all channels
//! share. The reserve holds one piece, so reads that are stuck can slow other channels down but cannot stop them.

use std::sync::Arc;

use bytes::Bytes;
use forebay_channel::entry::Request;
use futures::StreamExt;
use futures::stream::FuturesOrdered;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The size of every piece but a request's last.
pub(super) const PIECE_BYTES: u32 = 1 << 20;
/// The most bytes that one channel's reads can hold in the daemon.
pub(super) const CHANNEL_BYTES: u32 = 16 << 20;
/// The most bytes that the reads of all channels can hold beyond their reserves.
pub(super) const SHARED_BYTES: u32 = 512 << 20;

/// Gives its bytes back to the budget on drop.
pub(super) type Permit = [OwnedSemaphorePermit; 2];

/// The memory that the reads of one channel may use.
pub(super) struct ReadBudget {
    limit: Arc<Semaphore>,
    reserve: Arc<Semaphore>,
    shared: Arc<Semaphore>,
}

impl ReadBudget {
    pub fn new(shared: Arc<Semaphore>) -> Self {
        let [limit, reserve] = [CHANNEL_BYTES, PIECE_BYTES].map(|bytes| Arc::new(Semaphore::new(bytes as usize)));
        Self { limit, reserve, shared }
    }

    /// Takes up to [`PIECE_BYTES`] if they are free.
    pub fn try_take(&self, bytes: u32) -> Option<Permit> {
        let from = |part: &Arc<Semaphore>| part.clone().try_acquire_many_owned(bytes).ok();
        Some([from(&self.limit)?, from(&self.reserve).or_else(|| from(&self.shared))?])
    }

    /// Waits for up to [`PIECE_BYTES`]. The semaphores are never closed, so the result is never `None`.
    pub async fn take(&self, bytes: u32) -> Option<Permit> {
        let limit = self.limit.clone().acquire_many_owned(bytes).await.ok()?;
        let memory = tokio::select! {
            biased;
            permit = self.reserve.clone().acquire_many_owned(bytes) => permit,
            permit = self.shared.clone().acquire_many_owned(bytes) => permit,
        };
        Some([limit, memory.ok()?])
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
        match fetched?.into() {
            Fetched::InPlace(bytes) => done += bytes,
            Fetched::Private(parts) => {
                for part in parts {
                    deliver(request.buffer + done, &part[..]);
                    done += part.len() as u32;
                }
            }
        }
        if done < end {
            return Ok(done);
        }
        permits.pop();
    }
}

#[cfg(test)]
#[path = "pieces_tests.rs"]
mod tests;
