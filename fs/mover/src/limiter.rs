//! Bounds a host's transfers in one direction: the memory that they hold, and the requests in flight to each tier.
//!
//! A transfer reserves memory first and takes a request slot second, never the reverse, so the two cannot deadlock.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use forebay_tier::concurrency::{self, Concurrency};
use forebay_types::TierId;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::lock;

/// The most that one transfer holds. A larger one is streamed in parts.
const TRANSFER_MAX_BYTES: u64 = 40 << 20;

/// The limits of one direction.
pub(crate) struct Limiter {
    memory_kib: Semaphore,
    tiers: Mutex<HashMap<TierId, Arc<Requests>>>,
}

/// The request slots of one tier.
struct Requests {
    free: Semaphore,
    /// The latencies, and the number of slots that are free or taken.
    state: Mutex<(Concurrency, usize)>,
    started: Instant,
}

/// The right to have one request in flight. The time until it is dropped counts as the tier's latency.
pub(crate) struct Slot {
    requests: Arc<Requests>,
    taken: Option<Instant>,
}

impl Slot {
    /// Returns a slot in which no request was made.
    pub fn unused(mut self) {
        self.taken = None;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let (latencies, slots) = &mut *lock(&self.requests.state);
        let now_ms = self.requests.started.elapsed().as_millis() as u64;
        let limit = self.taken.map_or(*slots, |taken| latencies.record(now_ms, taken.elapsed().as_millis() as u64));
        let freed = limit.saturating_sub(*slots - 1);
        *slots = *slots - 1 + freed;
        self.requests.free.add_permits(freed);
        // A lower limit also withdraws slots that are free. The taken ones go as they are returned.
        *slots -= self.requests.free.forget_permits(slots.saturating_sub(limit));
    }
}

impl Limiter {
    /// Creates a limiter whose transfers hold at most `memory_bytes` of data.
    pub fn new(memory_bytes: u64) -> Self {
        let memory_kib = Semaphore::new((memory_bytes.max(TRANSFER_MAX_BYTES) >> 10) as usize);
        Self { memory_kib, tiers: Mutex::default() }
    }

    /// Waits for the memory of a transfer of this size.
    pub async fn reserve(&self, bytes: u64) -> SemaphorePermit<'_> {
        let kib = bytes.clamp(1, TRANSFER_MAX_BYTES).div_ceil(1024) as u32;
        self.memory_kib.acquire_many(kib).await.expect("the semaphore is never closed")
    }

    /// Waits until one more request may be sent to a tier.
    pub async fn slot(&self, tier: TierId) -> Slot {
        let new = || {
            let state = Mutex::new((Concurrency::default(), concurrency::LEAST));
            Arc::new(Requests { free: Semaphore::new(concurrency::LEAST), state, started: Instant::now() })
        };
        let requests = lock(&self.tiers).entry(tier).or_insert_with(new).clone();
        requests.free.acquire().await.expect("the semaphore is never closed").forget();
        Slot { requests, taken: Some(Instant::now()) }
    }

    /// [`Self::reserve`], then [`Self::slot`].
    pub async fn acquire(&self, tier: TierId, bytes: u64) -> (SemaphorePermit<'_>, Slot) {
        (self.reserve(bytes).await, self.slot(tier).await)
    }
}

#[cfg(test)]
#[path = "limiter_tests.rs"]
mod tests;
