//! The API's limits on size, time, connections and request rate. `docs/reference/api.md` states them.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Maximum size of a request's body.
pub const BODY_BYTES: usize = 64 << 10;
/// Maximum size of a request's line and headers.
pub const HEADER_BYTES: usize = 16 << 10;
/// Time allowed for each of the TLS handshake, the headers and the body. Idle connections end after it too.
pub const READ_TIME: Duration = Duration::from_secs(10);
/// Maximum number of open connections.
pub const CONNECTIONS: usize = 512;
/// Maximum number of open connections from one address.
pub const CONNECTIONS_PER_ADDRESS: usize = 64;
/// Maximum number of running queries, and separately of running changes.
pub const COMMANDS: usize = 8;
/// Time allowed for a query.
pub const QUERY_TIME: Duration = Duration::from_secs(300);

const WINDOW: Duration = Duration::from_secs(60);
/// Maximum number of addresses that are counted separately. Further ones share one count.
const CALLERS: usize = 4_096;

/// The party to which a request is counted.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Caller {
    Token(String),
    Address(IpAddr),
    Others,
}

/// Counts each caller's requests in windows of one minute.
pub struct RateLimit {
    pub per_minute: u32,
    windows: Mutex<HashMap<Caller, (Instant, u32)>>,
}

impl RateLimit {
    pub fn new(per_minute: u32) -> Self {
        Self { per_minute, windows: Mutex::default() }
    }

    /// Counts a request. If it is over the limit, returns the time until the caller's next window.
    pub fn admit(&self, mut caller: Caller, now: Instant) -> Result<(), Duration> {
        let mut windows = self.windows.lock().unwrap_or_else(PoisonError::into_inner);
        if matches!(caller, Caller::Address(_)) && windows.len() >= CALLERS && !windows.contains_key(&caller) {
            windows.retain(|_, (start, _)| now < *start + WINDOW);
            if windows.len() >= CALLERS {
                caller = Caller::Others;
            }
        }
        let (start, count) = windows.entry(caller).or_insert((now, 0));
        if now >= *start + WINDOW {
            (*start, *count) = (now, 0);
        }
        if *count >= self.per_minute {
            return Err(*start + WINDOW - now);
        }
        *count += 1;
        Ok(())
    }
}

/// The places of users' operations and of those that wait, which must not take the administrators' places.
pub struct Waiters {
    all: Arc<Semaphore>,
    by_caller: Mutex<HashMap<String, Arc<Semaphore>>>,
}

impl Default for Waiters {
    fn default() -> Self {
        Self { all: Arc::new(Semaphore::new(8 * COMMANDS)), by_caller: Mutex::default() }
    }
}

impl Waiters {
    /// Takes a place until the result is dropped. One caller gets at most [`COMMANDS`].
    pub fn admit(&self, caller: &str) -> Option<Vec<OwnedSemaphorePermit>> {
        let mut by_caller = self.by_caller.lock().unwrap_or_else(PoisonError::into_inner);
        by_caller.retain(|_, own| Arc::strong_count(own) > 1);
        let own = by_caller.entry(caller.to_owned()).or_insert_with(|| Arc::new(Semaphore::new(COMMANDS)));
        [own.clone(), self.all.clone()].into_iter().map(|places| places.try_acquire_owned().ok()).collect()
    }
}

#[cfg(test)]
#[path = "limits_tests.rs"]
mod tests;
