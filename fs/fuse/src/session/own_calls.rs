//! Counts this process's system calls that may wait for one of its own mounts: notifications, and calls on its files.
//!
//! Such a wait can be uninterruptible, and `execve` waits for every thread to exit. So a process that has stopped
//! reading requests must have no such call running when it executes another program.

use std::mem::DropGuard;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Nothing signals that a call has blocked, so waits poll.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

struct Calls {
    running: usize,
    /// When `running` last rose from 0.
    busy_since: Option<Instant>,
    is_held: bool,
}

static CALLS: Mutex<Calls> = Mutex::new(Calls { running: 0, busy_since: None, is_held: false });
static RELEASED: Condvar = Condvar::new();

fn calls() -> MutexGuard<'static, Calls> {
    CALLS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs such a call. Blocks first while calls are [held back](hold).
pub fn run<T>(call: impl FnOnce() -> T) -> T {
    let mut before = RELEASED.wait_while(calls(), |calls| calls.is_held).unwrap_or_else(PoisonError::into_inner);
    before.running += 1;
    before.busy_since.get_or_insert_with(Instant::now);
    drop(before);
    let _running = DropGuard::new((), |()| {
        let mut calls = calls();
        calls.running -= 1;
        calls.busy_since = calls.busy_since.filter(|_| calls.running > 0);
    });
    call()
}

/// Holds new calls back until it is dropped.
#[must_use]
pub struct Hold(());

impl Drop for Hold {
    fn drop(&mut self) {
        calls().is_held = false;
        RELEASED.notify_all();
    }
}

/// Waits for a moment at which no call is running, and holds new ones back from then on.
pub async fn hold() -> Hold {
    loop {
        {
            let mut calls = calls();
            if calls.running == 0 && !calls.is_held {
                calls.is_held = true;
                return Hold(());
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns once calls have been running without a gap for `time`, counted from now at the earliest.
pub async fn until_busy_for(time: Duration) {
    let began = Instant::now();
    while calls().busy_since.is_none_or(|since| since.max(began).elapsed() < time) {
        tokio::time::sleep(POLL_INTERVAL * 5).await;
    }
}
